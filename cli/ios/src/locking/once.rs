//! `ios lock --once-per`: a key records the last successful run. The key's lease expires when the period is over.
//!
//! The cluster thus measures the period, and the hosts' clocks do not matter. The key is read and written while the
//! lock is held. The lease is granted before the run, so that the length of a run does not delay the next one.

use crate::{
    connection::grant_lease,
    exit::{CommandError, Exit},
    process::output::print_notice,
};
use iosdb_client::{LeaseId, Store};
use iosdb_config::shell_commands::quoted;
use iosdb_core::Nanos;

/// The key prefix for records of successful runs. The records must be outside the lock's prefix `NAME/`, because every
/// key there counts as a holder of the lock.
const RECORD_PREFIX: &[u8] = b".ios/once-per/";
/// A period's lease is shorter than the period by 10%, but by no more than this (see [`period_lease_ttl`]).
const TOLERANCE_MAX: Nanos = Nanos::secs(600);

/// A period in which the command has not succeeded yet.
pub struct Period {
    key: Vec<u8>,
    lease: LeaseId,
}

impl Period {
    /// Fails with [`Exit::False`] if the command has already succeeded within the period.
    pub fn begin(store: &Store, name: &[u8], length: Nanos) -> Result<Self, CommandError> {
        let key = [RECORD_PREFIX, name].concat();
        // An earlier run with a longer `--once-per` may have left a record that outlives this period. So a record
        // prevents the run only if the record is younger than this period, or has no lease.
        if let Some(record) = store.get(&key)?
            && (record.lease == LeaseId::NONE
                || lease_age(store, record.lease)?.is_some_and(|age| age < period_lease_ttl(length)))
        {
            let message = format!(
                "not run: the command has already succeeded in this period: {}\nto allow another run: ios delete {}",
                super::printable(&record.bytes),
                quoted(&String::from_utf8_lossy(&key))
            );
            return Err(CommandError::new(Exit::False, message));
        }
        Ok(Self { key, lease: grant_lease(store, period_lease_ttl(length))? })
    }

    /// Records a successful run. `holder` describes the process that held the lock.
    pub fn record_success(self, store: &Store, holder: &[u8]) -> Result<(), CommandError> {
        match store.put_with_lease(&self.key, holder, self.lease).map_err(CommandError::from) {
            Ok(_) => Ok(()),
            Err(error) if error.exit == Exit::False => {
                print_notice("the command has run for longer than --once-per, so the next run may begin at once");
                Ok(())
            }
            Err(error) => {
                let message = format!(
                    "the command has succeeded, but its success could not be recorded, so it may run again: \
                         {error}"
                );
                Err(CommandError::new(Exit::Unknown, message))
            }
        }
    }

    /// Gives up the period after a failed run, without leaving a record.
    pub fn cancel(self, store: &Store) {
        // If revoking fails, no harm is done: the lease has no key, and it expires.
        let _ = store.revoke(self.lease);
    }
}

/// The time since a lease was granted, or `None` if the lease no longer exists.
fn lease_age(store: &Store, lease: LeaseId) -> Result<Option<Nanos>, CommandError> {
    Ok(store.lease(lease)?.map(|lease| lease.ttl.saturating_sub(lease.remaining).into()))
}

/// The TTL of a period's lease, slightly shorter than the period. With the full length, a daily job would be skipped
/// whenever it started slightly earlier than on the day before.
fn period_lease_ttl(period: Nanos) -> Nanos {
    Nanos(period.0 - (period.0 / 10).min(TOLERANCE_MAX.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_before_the_next_start_by_cron() {
        assert_eq!(period_lease_ttl(Nanos::secs(60)), Nanos::secs(54));
        assert_eq!(period_lease_ttl(Nanos::secs(24 * 3600)), Nanos::secs(24 * 3600 - 600));
    }
}
