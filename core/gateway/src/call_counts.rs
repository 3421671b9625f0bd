//! Counts calls by method and status code, for metrics. Counting a call allocates nothing.

use crate::{
    error::{self, Error},
    service_counts::ServiceCounts,
    services::METHODS,
};
use iosdb_core::{Histogram, Time};

/// The number of status codes of gRPC, including `OK`.
pub const CODE_COUNT: usize = 17;

/// The methods that count as writes.
const WRITE_METHODS: [&str; 6] = [
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
];
/// These errors end a call without a response from the cluster.
const NO_RESPONSE_ERRORS: [error::Kind; 3] =
    [error::Kind::NoResponse, error::Kind::Rejected, error::Kind::TooManyRequests];

/// Cumulative call counts for all supported methods, over both gRPC and JSON.
#[derive(Clone, Debug)]
pub struct CallCounts {
    /// The counts of each method, in the order of [`METHODS`].
    methods: Vec<MethodCounts>,
    /// The time of the most recent call of `Gateway::run_iteration`, which does the gateway's pending work.
    pub(crate) now: Time,
    /// Writes that were cancelled, that timed out, or that were rejected because of overload or the lack of a leader.
    pub failed_writes: u64,
    /// Bytes of messages from clients, in uncompressed protobuf.
    pub received_bytes: u64,
    /// Bytes of messages to clients, in protobuf.
    pub sent_bytes: u64,
    pub services: ServiceCounts,
}

#[derive(Clone, Debug, Default)]
pub struct MethodCounts {
    pub started: u64,
    pub received_messages: u64,
    pub sent_messages: u64,
    /// Number of finished calls, indexed by status code.
    pub ended: [u64; CODE_COUNT],
    /// Element `n` counts the started calls whose client has named its version as 3.`n`.
    pub started_by_minor_version: [u64; 10],
    /// Latency of successful calls. The clock for this measurement advances only with each call of
    /// `Gateway::run_iteration`.
    pub success_durations: Histogram,
    pub failure_durations: Histogram,
}

impl MethodCounts {
    /// Latency of all calls.
    pub fn durations(&self) -> Histogram {
        let mut durations = self.success_durations.clone();
        durations.add(&self.failure_durations);
        durations
    }
}

/// A call that is counted as started, but not yet as ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartedCall {
    /// Index into [`METHODS`]. `None` for an unknown method, so that clients cannot create arbitrary metric series.
    method: Option<usize>,
    started_at: Time,
}

impl Default for CallCounts {
    fn default() -> Self {
        let methods = vec![MethodCounts::default(); METHODS.len()];
        Self {
            methods,
            now: Time::ZERO,
            failed_writes: 0,
            received_bytes: 0,
            sent_bytes: 0,
            services: ServiceCounts::default(),
        }
    }
}

impl CallCounts {
    /// Adds the counts of another gateway.
    pub fn add(&mut self, other: &Self) {
        self.failed_writes += other.failed_writes;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.services.add(&other.services);
        for (sum, counts) in self.methods.iter_mut().zip(&other.methods) {
            sum.started += counts.started;
            sum.received_messages += counts.received_messages;
            sum.sent_messages += counts.sent_messages;
            sum.ended.iter_mut().zip(counts.ended).for_each(|(sum, count)| *sum += count);
            let versions = sum.started_by_minor_version.iter_mut().zip(counts.started_by_minor_version);
            versions.for_each(|(sum, count)| *sum += count);
            sum.success_durations.add(&counts.success_durations);
            sum.failure_durations.add(&counts.failure_durations);
        }
    }

    /// The path and the counts of each method that has been called.
    pub fn methods(&self) -> impl Iterator<Item = (&'static str, &MethodCounts)> {
        METHODS.iter().copied().zip(&self.methods).filter(|(_, counts)| counts.started > 0)
    }

    /// The counts of the method at `path`, which must be one of [`METHODS`].
    pub fn method(&self, path: &str) -> &MethodCounts {
        &self.methods[METHODS.iter().position(|served| *served == path).expect("the method is served")]
    }

    /// `minor_version` is the single digit after `3.` in the client's version, if the client has sent one.
    pub(crate) fn start(&mut self, path: &str, minor_version: Option<u8>) -> StartedCall {
        let method = METHODS.iter().position(|served| *served == path);
        if let Some(method) = method {
            self.methods[method].started += 1;
            if let Some(minor_version) = minor_version {
                self.methods[method].started_by_minor_version[usize::from(minor_version)] += 1;
            }
        }
        StartedCall { method, started_at: self.now }
    }

    /// The counts of the call's method, or `None` for an unknown method.
    pub(crate) fn counts_of(&mut self, call: StartedCall) -> Option<&mut MethodCounts> {
        self.methods.get_mut(call.method?)
    }

    /// Counts a finished call and records its latency. `error` is `None` if the call has succeeded.
    pub(crate) fn end(&mut self, call: StartedCall, error: Option<&Error>) {
        let Some(method) = call.method else { return };
        let counts = &mut self.methods[method];
        counts.ended[error.map_or(0, |error| error.code as usize)] += 1;
        let durations = if error.is_none() { &mut counts.success_durations } else { &mut counts.failure_durations };
        durations.record(self.now.since(call.started_at));
        if error.is_some_and(|error| NO_RESPONSE_ERRORS.contains(&error.kind))
            && WRITE_METHODS.contains(&METHODS[method])
        {
            self.failed_writes += 1;
        }
    }
}
