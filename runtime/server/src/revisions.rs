//! Warnings about the revisions of a restored cluster, which [come from the clock](iosdb_core::backup::RevisionClock).

use iosdb_core::{
    UnixTime,
    backup::{LONG_REVISION_MIN, Origin, first_number_from_clock},
};
use iosdb_net::clock::unix_ns;

/// Returns a warning if this machine's clock is unsuitable for deriving the first revision of a restored cluster.
pub fn clock_warning(origin: Origin) -> Option<String> {
    let Origin::Waiting { highest } = origin else { return None };
    let now = unix_ns();
    first_number_from_clock(highest, now).is_none().then(|| {
        format!(
            "the clock of this machine shows {:.0}, which is wrong, or behind the revisions of the backup. New \
             revisions still continue above the backup, but may repeat those of another restore. Check the clock \
             before the cluster starts",
            UnixTime::from_nanos(now)
        )
    })
}

/// Returns a warning if `revision` has too many digits for some clients.
pub fn long_revisions_warning(revision: u64) -> Option<&'static str> {
    (revision >= LONG_REVISION_MIN).then_some(
        "the revisions of this data have more than 14 digits, and revisions can never decrease. Clients written in \
         Lua, such as APISIX, round such revisions and silently miss changes. Other clients are not affected. If \
         you have Lua clients, see \"Revisions with 16 digits\" in the documentation of backups",
    )
}
