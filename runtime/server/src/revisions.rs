//! Warnings about the revisions of a restored cluster, which [come from the clock](iosdb_core::backup::RevisionClock).

use iosdb_core::{
    UnixTime,
    backup::{LONG_REVISION_MIN, Origin, first_number_from_clock},
};
use iosdb_net::clock::unix_ns;

/// Describes the problem if this machine's clock precedes the time that is `recorded` in some data.
pub fn describe_early_clock(recorded: Option<UnixTime>) -> Option<String> {
    let now = UnixTime::from_nanos(unix_ns());
    let recorded = recorded.filter(|recorded| now.is_clearly_before(*recorded))?;
    Some(format!("the clock of this machine shows {now:.0}, but the data was written at {recorded:.0}"))
}

/// Returns a warning if a cluster with data of the `recorded` time has to wait for this machine's clock.
pub fn early_clock_warning(recorded: Option<UnixTime>) -> Option<String> {
    describe_early_clock(recorded).map(|problem| {
        format!(
            "{problem}. The cluster derives its next revision from the clock, so it serves no client until the clock \
             is right. Set the clock. If the time in the data is wrong instead, start the members once with \
             IOS_NODE_IGNORE_CLOCK=true. Fencing tokens may then be lower than those that clients have seen"
        )
    })
}

/// Returns a warning if the first revision of a restored cluster cannot be this machine's reading of the clock,
/// although the clock does not precede the time that is `recorded` in the data.
pub fn clock_warning(origin: Origin, recorded: Option<UnixTime>) -> Option<String> {
    let Origin::Waiting { highest } = origin else { return None };
    let now = unix_ns();
    (first_number_from_clock(highest, now).is_none() && describe_early_clock(recorded).is_none()).then(|| {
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
