//! What the services count while they serve calls, for metrics.

use iosdb_core::Histogram;

/// Cumulative counts of one gateway, or the sum of several.
#[derive(Clone, Debug, Default)]
pub struct ServiceCounts {
    /// The ranges, puts and deletions that transactions have executed, in this order.
    pub nested_operations: [u64; 3],
    /// Linearizable reads for which a call has waited long, whatever their outcome.
    pub slow_reads: u64,
    /// Linearizable reads that the cluster has not confirmed in time.
    pub failed_reads: u64,
    pub sent_events: u64,
    /// How long watch streams have taken to pass a response to the transport. These durations consist of waits for the
    /// client or for other calls, because the clock advances only between two iterations of the gateway.
    pub event_sends: Histogram,
    /// The durations of `event_sends`, each divided by its number of events.
    pub sends_per_event: Histogram,
    /// Like `event_sends`, for responses that create or cancel a watch.
    pub control_sends: Histogram,
    /// Like `event_sends`, for progress notifications.
    pub progress_sends: Histogram,
}

impl ServiceCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.nested_operations.iter_mut().zip(other.nested_operations).for_each(|(sum, count)| *sum += count);
        self.slow_reads += other.slow_reads;
        self.failed_reads += other.failed_reads;
        self.sent_events += other.sent_events;
        self.event_sends.add(&other.event_sends);
        self.sends_per_event.add(&other.sends_per_event);
        self.control_sends.add(&other.control_sends);
        self.progress_sends.add(&other.progress_sends);
    }
}
