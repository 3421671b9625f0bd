//! `ios lock --once-per`: a key records the last successful run. The key is read and written while the lock is held.
//!
//! The cluster measures the period with two clocks, so the hosts' clocks do not matter. The period is over as soon as
//! either clock says so, because a job must tolerate an extra run anyway, whereas nobody notices a skipped one.
//!
//! - The cluster's time of day keeps running during an outage, and across a restore or an import. It is also the clock
//!   that cron follows when it is set forward.
//! - The key's lease expires even if the time of day is unknown, or has been set back. The lease alone would last too
//!   long, because log time stands still without a leader, and a restore restarts every TTL.
//!
//! Both clocks start before the run, so that the length of a run does not delay the next one.

use crate::{
    connection::grant_lease,
    exit::{CommandError, Exit},
    process::output::print_notice,
};
use iosdb_client::{LeaseId, Store, StoreError};
use iosdb_config::shell_commands::quoted;
use iosdb_core::{Nanos, UnixTime};
use iosdb_store::{ChangeQuery, Keys, Operation, OperationReply, TimestampedEvent, encode_list};
use serde_json::{Map, Value};

/// The key prefix for records of successful runs. The records must be outside the lock's prefix `NAME/`, because every
/// key there counts as a holder of the lock.
const RECORD_PREFIX: &[u8] = b".ios/once-per/";
/// The field of a record that holds the start of its period, by the cluster's time of day.
const START_FIELD: &str = "period_started";
/// A period is shortened by 10%, but by no more than this (see [`shortened`]).
const TOLERANCE_MAX: Nanos = Nanos::secs(600);

/// A period in which the command has not succeeded yet.
pub struct Period {
    key: Vec<u8>,
    lease: LeaseId,
    started: UnixTime,
}

/// The record of the last successful run.
struct Record {
    value: Vec<u8>,
    lease: LeaseId,
    /// The start of the record's period. It is unknown if the cluster did not know the time of day.
    started: UnixTime,
}

impl Period {
    /// Fails with [`Exit::False`] if the command has already succeeded within the period.
    pub fn begin(store: &Store, name: &[u8], length: Nanos) -> Result<Self, CommandError> {
        let key = [RECORD_PREFIX, name].concat();
        let length = shortened(length);
        let (record, now) = read_record(store, &key)?;
        if let Some(record) = record
            && record.prevents_run(store, length, now)?
        {
            let message = format!(
                "not run: the command has already succeeded in this period: {}\nto allow another run: ios delete {}",
                super::printable(&record.value),
                quoted(&String::from_utf8_lossy(&key))
            );
            return Err(CommandError::new(Exit::False, message));
        }
        Ok(Self { key, lease: grant_lease(store, length)?, started: now })
    }

    /// Records a successful run. `holder` is a JSON object that describes the process that held the lock.
    pub fn record_success(self, store: &Store, holder: &[u8]) -> Result<(), CommandError> {
        let mut fields: Map<String, Value> = serde_json::from_slice(holder).unwrap_or_default();
        if self.started.is_known() {
            fields.insert(START_FIELD.to_owned(), self.started.to_string().into());
        }
        match store.put_with_lease(&self.key, Value::Object(fields).to_string(), self.lease).map_err(CommandError::from)
        {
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

impl Record {
    fn of(change: TimestampedEvent<'_>) -> Self {
        let pair = change.event.pair;
        Self {
            value: pair.value.to_vec(),
            lease: pair.metadata.lease,
            started: start_of_period(pair.value, change.timestamp.time),
        }
    }

    /// Whether this record prevents a run with a period of `length` at the time of day `now`.
    fn prevents_run(&self, store: &Store, length: Nanos, now: UnixTime) -> Result<bool, CommandError> {
        if self.lease == LeaseId::NONE {
            return Ok(true);
        }
        let Some(lease) = store.lease(self.lease)? else { return Ok(false) };
        // The recorded run may have had a different `--once-per`. The shorter of the two applies.
        let length = length.min(lease.ttl.into());
        let lease_age = Nanos::from(lease.ttl.saturating_sub(lease.remaining));
        let is_over_by_time_of_day = self.started.is_known() && now.since(self.started) >= length;
        Ok(lease_age < length && !is_over_by_time_of_day)
    }
}

/// The start of the period of a record with this value, which was written at the time `written`.
///
/// A period starts before its record is written. So `written` stands in for a start that the record lacks, or that
/// comes from a clock which was ahead. The cluster corrects `written` when such a clock is set back again.
fn start_of_period(value: &[u8], written: UnixTime) -> UnixTime {
    let fields: Value = serde_json::from_slice(value).unwrap_or_default();
    let recorded = fields[START_FIELD].as_str().and_then(|time| time.parse::<UnixTime>().ok());
    recorded.into_iter().chain([written]).filter(|time| time.is_known()).min().unwrap_or(UnixTime::UNKNOWN)
}

/// Reads the record, if there is one, and the time of day of the cluster's last write. That time is recent, because
/// acquiring the lock has taken a write.
fn read_record(store: &Store, key: &[u8]) -> Result<(Option<Record>, UnixTime), StoreError> {
    // Unlike a plain read, the history has both times. It always includes the last write of an existing key.
    let last_change = ChangeQuery { newest_first: true, limit: 1, previous: false, ..ChangeQuery::new(Keys::One(key)) };
    let reply = store.send(encode_list(&[Operation::Changes(last_change)]))?;
    let OperationReply::Changes(page) = reply.outcome()? else { return Err(StoreError::UnexpectedReply) };
    let record = page.changes.items().next().filter(|change| !change.event.deleted).map(Record::of);
    Ok((record, page.now))
}

/// The time for which a run prevents further runs, slightly less than the period. With the full length, a daily job
/// would be skipped whenever it started slightly earlier than on the day before.
fn shortened(period: Nanos) -> Nanos {
    Nanos(period.0 - (period.0 / 10).min(TOLERANCE_MAX.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_before_the_next_start_by_cron() {
        assert_eq!(shortened(Nanos::secs(60)), Nanos::secs(54));
        assert_eq!(shortened(Nanos::secs(24 * 3600)), Nanos::secs(24 * 3600 - 600));
    }

    #[test]
    fn a_period_starts_no_later_than_its_record_was_written() {
        let time = |text: &str| text.parse::<UnixTime>().unwrap();
        let record = br#"{"period_started":"2027-01-02T03:00:00.000Z"}"#;
        let started = time("2027-01-02T03:00:00Z");
        let earlier = time("2027-01-01T03:00:00Z");
        assert_eq!(start_of_period(record, time("2027-01-02T05:00:00Z")), started);
        assert_eq!(start_of_period(record, UnixTime::UNKNOWN), started);
        assert_eq!(start_of_period(record, earlier), earlier);
        for other_value in [&b"{}"[..], b"[1]", b"\xff", br#"{"period_started":"soon"}"#] {
            assert_eq!(start_of_period(other_value, earlier), earlier);
            assert_eq!(start_of_period(other_value, UnixTime::UNKNOWN), UnixTime::UNKNOWN);
        }
    }
}
