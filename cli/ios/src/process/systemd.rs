//! Tells systemd that a member or an archive has started, for units with `Type=notify`.
//!
//! A member never waits for other members. Otherwise the first member to start, in a new cluster or after a power
//! failure, would block `systemctl start` and the boot. To wait for the whole cluster, use `ios health --wait`.

use sd_notify::NotifyState;

/// `status` appears in `systemctl status`. Without `NOTIFY_SOCKET`, nothing is sent.
pub fn notify_ready(status: &str) {
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(status)]) {
        tracing::warn!(%error, "cannot tell the service manager at NOTIFY_SOCKET that this process has started");
    }
}
