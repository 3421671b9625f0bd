//! The metrics of a member's gateways. Each thread that serves clients has a gateway, which keeps its own counters. The
//! threads publish copies here, and a scrape adds them up.

use super::http::ProbeMetrics;
use iosdb_gateway::{CallCounts, CompactionCause, Gateway, Limit, REJECTIONS_METRIC, Rejections};
use iosdb_server::metrics::{Counter, Family, Gauge, Registry};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
};

const COMPACTION_CAUSES: [(&str, CompactionCause); 2] =
    [("age", CompactionCause::Age), ("memory", CompactionCause::Memory)];

struct Counts {
    connections: u64,
    watches: u64,
    pending_events: u64,
    responses: BTreeMap<u16, u64>,
    compactions: [u64; COMPACTION_CAUSES.len()],
    compaction_threshold: Option<u64>,
    rejections: Rejections,
    calls: CallCounts,
}

#[derive(Clone)]
pub(crate) struct GatewayMetrics {
    registry: Registry,
    pub(crate) probes: ProbeMetrics,
    counts_by_thread: Arc<Mutex<BTreeMap<usize, Counts>>>,
    connections: Gauge,
    watches: Gauge,
    pending_events: Gauge,
    responses: Family<[(&'static str, u16); 1], Counter>,
    compactions: Family<[(&'static str, &'static str); 1], Counter>,
    compaction_threshold: Gauge,
    rejections: Family<[(&'static str, &'static str); 1], Counter>,
}

impl GatewayMetrics {
    pub(crate) fn new(metrics: &Registry) -> Self {
        Self {
            registry: metrics.clone(),
            probes: ProbeMetrics::new(metrics),
            counts_by_thread: Arc::default(),
            connections: metrics.gauge("ios_http_connections", "Client connections that speak HTTP or gRPC"),
            watches: metrics.gauge("ios_etcd_watches", "Open watches of etcd clients"),
            pending_events: metrics.gauge(
                "etcd_debugging_mvcc_pending_events_total",
                "Events that were read from the history and wait for the stream of an etcd client",
            ),
            responses: metrics.declare("ios_http_responses_total", "HTTP responses by status", Family::default()),
            compactions: metrics.declare(
                "ios_automatic_compactions_total",
                "Compactions by this member. The cause `memory` means that the history is shorter than `history_time`",
                Family::default(),
            ),
            compaction_threshold: metrics.gauge(
                "ios_history_compaction_threshold_bytes",
                "The size of the history above which this member compacts it, because of its memory or its quota",
            ),
            rejections: metrics.declare(
                REJECTIONS_METRIC,
                "Calls and watches of etcd clients that failed because of a limit. Most label values are the name of \
                 the setting for that limit",
                Family::default(),
            ),
        }
    }

    /// All metrics of the member.
    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(crate) fn publish_metrics(&self, thread: usize, gateway: &Gateway) {
        let counts = Counts {
            connections: gateway.connections() as u64,
            watches: gateway.watches() as u64,
            pending_events: gateway.pending_events(),
            responses: gateway.responses().clone(),
            compactions: COMPACTION_CAUSES.map(|(_, cause)| gateway.compactions(cause)),
            compaction_threshold: gateway.compaction_threshold(),
            rejections: gateway.rejections(),
            calls: gateway.call_counts(),
        };
        self.counts_by_thread.lock().unwrap_or_else(PoisonError::into_inner).insert(thread, counts);
    }

    /// Sets the metrics in the registry to their sums over all threads. Returns the summed call counts.
    pub(crate) fn sum(&self) -> CallCounts {
        let threads = self.counts_by_thread.lock().unwrap_or_else(PoisonError::into_inner);
        let sum = |count: &dyn Fn(&Counts) -> u64| threads.values().map(count).sum::<u64>();
        let store = |counter: &Counter, count| counter.inner().store(count, Ordering::Relaxed);
        self.connections.set(sum(&|counts| counts.connections));
        self.watches.set(sum(&|counts| counts.watches));
        self.pending_events.set(sum(&|counts| counts.pending_events));
        let thresholds = threads.values().filter_map(|counts| counts.compaction_threshold);
        self.compaction_threshold.set(thresholds.min().unwrap_or(0));
        for code in threads.values().flat_map(|counts| counts.responses.keys()) {
            let count = sum(&|counts| counts.responses.get(code).copied().unwrap_or(0));
            store(&self.responses.get_or_create(&[("code", *code)]), count);
        }
        for (position, (name, _)) in COMPACTION_CAUSES.into_iter().enumerate() {
            store(&self.compactions.get_or_create(&[("cause", name)]), sum(&|counts| counts.compactions[position]));
        }
        for (position, limit) in Limit::ALL.into_iter().enumerate() {
            store(
                &self.rejections.get_or_create(&[("limit", limit.name())]),
                sum(&|counts| counts.rejections[position]),
            );
        }
        let mut calls = CallCounts::default();
        threads.values().for_each(|counts| calls.add(&counts.calls));
        calls
    }
}
