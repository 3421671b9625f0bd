//! Metrics for Prometheus.
//!
//! A component gets the [`Registry`] in its constructor, declares its metrics there, and keeps the handles:
//! ```text
//! dropped: registry.counter("ios_peer_messages_dropped_total", "Messages to other members that were dropped"),
//! self.dropped.inc();
//! ```
//! Counters and gauges are atomics. Values that the node reports need no handle: they are rows of the table in
//! [`status`].
//!
//! Names follow the conventions of Prometheus: they end with the unit (`_seconds`, `_bytes`), and counters end with
//! `_total`. Alerts and dashboards rely on the names, so a metric that changes its meaning gets a new name. The help
//! text is also the metric's entry in `docs/operations/monitoring.md`:
//! `UPDATE_EXPECT=1 cargo test -p iosdb --test program metrics` regenerates those entries.
//!
//! Names that begin with `etcd_` or `grpc_` serve the alerts and dashboards that were written for etcd. Such a metric
//! exists only if Ios has a quantity with the same meaning as in etcd. A few of etcd's counters lack the suffix
//! `_total`, which the encoder adds to every counter. They are declared as gauges, which queries treat alike.

mod status;

pub use prometheus_client::{
    encoding::prometheus_text::CONTENT_TYPE,
    metrics::{counter::Counter, family::Family, histogram::Histogram},
};

use crate::seam::Diagnostics;
use iosdb_core::{Nanos, NodeId};
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text},
    metrics::{MetricType, TypedMetric, gauge},
    registry::{self, Metric},
};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
};

pub type Gauge = gauge::Gauge<u64, AtomicU64>;

/// A metric with one series for each peer. The label is `To` or `From`, and its value a [`peer_label`].
pub(crate) type ByPeer<M> = Family<[(&'static str, String); 1], M>;

/// The id of a member as `etcdctl member list` shows it.
pub(crate) fn peer_label(member: NodeId) -> String {
    format!("{:x}", iosdb_core::member_id(member))
}

/// The metrics of one member. Clones share the same metrics, and can be used on any thread. The lock is taken only to
/// declare a metric or to render the page.
#[derive(Clone, Debug, Default)]
pub struct Registry(Arc<Mutex<registry::Registry>>);

impl Registry {
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        self.declare(name, help, Counter::default())
    }

    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        self.declare(name, help, Gauge::default())
    }

    /// Declares a metric of any type, and returns its handle. `name` is the complete name, and `help` has no final
    /// period. [`Histogram`] and [`Family`] take a lock at each use, so they do not belong on the path of a request.
    pub fn declare<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        self.add(name, help, metric.clone());
        metric
    }

    /// Declares a metric with one label. All values of the label are known in advance, so updating a series needs no
    /// lookup by label.
    pub fn declare_labeled<M: Metric + TypedMetric>(
        &self,
        name: &str,
        help: &str,
        label: &'static str,
        series: impl IntoIterator<Item = (impl ToString, M)>,
    ) {
        let series = series.into_iter().map(|(value, metric)| (vec![(label, value.to_string())], metric));
        self.add(name, help, LabeledSeries(series.collect()));
    }

    /// Declares a metric that is computed at each scrape, by calling `sample`.
    pub(crate) fn declare_sampled<M: EncodeMetric + TypedMetric>(
        &self,
        name: &str,
        help: &str,
        sample: impl Fn() -> M + Send + Sync + 'static,
    ) {
        self.add(name, help, Sampled(sample));
    }

    /// The page `/metrics`, in the format [`CONTENT_TYPE`]. `computed` holds further metrics that the caller has
    /// computed for this scrape.
    pub fn render(&self, diagnostics: &Diagnostics, computed: &Registry) -> String {
        let mut page = String::with_capacity(16 << 10);
        for registry in [&diagnostics.metrics(), computed, self] {
            prometheus_text::encode(&mut page, &registry.lock()).expect("writing to a string cannot fail");
        }
        page
    }

    /// Like [`Registry::declare`], for a metric that needs no handle.
    pub fn add(&self, name: &str, help: &str, metric: impl Metric) {
        // The encoder appends `_total` to the name of a counter. Declared names include the suffix anyway, so that a
        // search for the full name finds the declaration.
        let name = match metric.metric_type() {
            MetricType::Counter => name.strip_suffix("_total").expect("the name of a counter ends with _total"),
            _ => name,
        };
        self.lock().register(name, help, metric);
    }

    fn lock(&self) -> MutexGuard<'_, registry::Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A duration in seconds, the unit that Prometheus expects.
pub(crate) fn seconds(duration: Nanos) -> f64 {
    duration.0 as f64 / 1e9
}

/// A histogram with the buckets of the node's latency histograms, plus two buckets for shorter times. Prometheus never
/// reports a quantile above the last bucket's bound. That bound must therefore exceed the threshold of every alert, or
/// the alert could never fire.
pub(crate) fn duration_histogram() -> Histogram {
    let latencies = iosdb_core::Histogram::default();
    let bounds = [Nanos::micros(25), Nanos::micros(50)].into_iter().chain(latencies.buckets().map(|(bound, _)| bound));
    Histogram::new(bounds.map(seconds))
}

pub type Labels = Vec<(&'static str, String)>;

/// The series of a metric with labels, in a fixed order.
#[derive(Debug)]
pub struct LabeledSeries<M>(pub Vec<(Labels, M)>);

impl<M: EncodeMetric + TypedMetric> EncodeMetric for LabeledSeries<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

struct Sampled<F>(F);

impl<F> fmt::Debug for Sampled<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sampled")
    }
}

impl<M: EncodeMetric + TypedMetric, F: Fn() -> M> EncodeMetric for Sampled<F> {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0().encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

/// A latency histogram recorded by the node or the gateway.
#[derive(Debug)]
pub struct Latency(pub iosdb_core::Histogram);

impl TypedMetric for Latency {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Latency {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let buckets: Vec<_> = self.0.buckets().map(|(bound, count)| (seconds(bound), count)).collect();
        encoder.encode_histogram::<NoLabelSet>(self.0.sum_ns() as f64 / 1e9, self.0.count(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
