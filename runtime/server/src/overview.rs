//! The reports and loads of all members, for the overview of the console.
//!
//! Each member [queries](crate::cluster_query) the others periodically, so that the console's charts also cover the
//! minutes before somebody opens the console. The reports of one query are from the same point in time, which makes
//! their log indexes comparable.

use crate::cluster_query::{MemberReplies, MemberReply, NoReplyReason};
use iosdb_core::{Histogram, Latencies, Nanos, NodeId, Time, message::Report};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, OnceLock},
};

const INTERVAL: Nanos = Nanos::secs(2);
/// The timeline covers five minutes.
const TIMELINE_POINTS: usize = 150;

/// Diagnoses the cluster. The function runs on an event loop and must not block.
pub type DoctorFn = fn(&Overview) -> DoctorReport;

/// What `ios doctor` would say about an [`Overview`].
#[derive(Default)]
pub struct DoctorReport {
    /// The diagnostics, as `ios doctor --json` prints them.
    pub diagnostics: Vec<serde_json::Value>,
    /// Sentences that say whether writes work, and which further failures would stop them.
    pub notes: Vec<String>,
}

/// The result of one cluster-wide query.
#[derive(Debug)]
pub struct Overview {
    /// The report of this member, which ran the query. It is taken when the query finishes.
    pub own: Report,
    pub duration: Nanos,
    /// Each member's reply, or the reason why there is none. This member is included.
    pub members: BTreeMap<NodeId, Result<OverviewReply, NoReplyReason>>,
    /// The loads in this query and in earlier ones, oldest first.
    pub timeline: VecDeque<Arc<TimelinePoint>>,
    pub doctor: DoctorFn,
    /// The rendered overview. It is cached, so that all callers share one rendering.
    pub rendered: OnceLock<bytes::Bytes>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct OverviewReply {
    pub load: Load,
    pub report: Report,
}

/// One point of the timeline: the load of each member that replied to a query.
#[derive(Debug)]
pub struct TimelinePoint {
    pub unix_ns: u64,
    pub by_member: Vec<(NodeId, Load)>,
}

/// The load on one member. The member measures it itself, over the time between the starts of its last two queries.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct Load {
    pub writes: Rate,
    pub reads: Rate,
    pub resident_bytes: u64,
}

/// The throughput and the mean latency of one kind of request.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Rate {
    pub per_second: f64,
    pub mean_latency: Nanos,
}

impl Rate {
    fn between(earlier: &Histogram, later: &Histogram, elapsed: Nanos) -> Self {
        let count = later.count() - earlier.count();
        let mean_ns = (later.sum_ns() - earlier.sum_ns()) / u128::from(count.max(1));
        Self { per_second: count as f64 * 1e9 / elapsed.0.max(1) as f64, mean_latency: Nanos(mean_ns as u64) }
    }
}

/// Schedules the overview queries of this member, and builds an [`Overview`] from the replies to each.
pub(crate) struct OverviewCollector {
    doctor: DoctorFn,
    /// The start of the last query, and the node's latencies at that time.
    started: (Time, Latencies),
    /// When [`OverviewCollector::start`] is due. `None` while a query is running.
    pub(crate) deadline: Option<Time>,
    load: Load,
    pub(crate) latest: Option<Arc<Overview>>,
}

impl OverviewCollector {
    pub(crate) fn new(doctor: DoctorFn) -> Self {
        let started = (Time::ZERO, Latencies::default());
        Self { doctor, started, deadline: Some(Time::ZERO), load: Load::default(), latest: None }
    }

    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Measures the load of this member at the start of a query.
    pub(crate) fn start(&mut self, now: Time, latencies: &Latencies, resident_bytes: u64) {
        let (previous_start, earlier) = std::mem::replace(&mut self.started, (now, latencies.clone()));
        self.deadline = None;
        self.load = Load {
            writes: Rate::between(&earlier.writes, &latencies.writes, now.since(previous_start)),
            reads: Rate::between(&earlier.reads, &latencies.reads, now.since(previous_start)),
            resident_bytes,
        };
    }

    /// This member's part of the result of a query: its encoded [`OverviewReply`].
    pub(crate) fn encode_reply(&self, mut report: Report) -> Vec<u8> {
        // `member_startup_options` holds the startup options of this member and its peers. Send only its own: the
        // querying member already knows those of the peers, and they would make up most of the report.
        report.member_startup_options.retain(|node, _| *node == report.status.node);
        postcard::to_vec(&OverviewReply { report, load: self.load }).expect("serializing into a vector cannot fail")
    }

    pub(crate) fn finish(&mut self, now: Time, own: Report, parts: MemberReplies) {
        let decode =
            |part: MemberReply| postcard::from_bytes::<OverviewReply>(&part?).map_err(|_| NoReplyReason::OtherVersion);
        let mut members: BTreeMap<_, _> = parts.into_iter().map(|(node, part)| (node, decode(part))).collect();
        // A query goes only to the members of the configuration. If this member is a learner, it is not among them, so
        // its own reply is added here.
        members.entry(own.status.node).or_insert_with(|| Ok(OverviewReply { report: own.clone(), load: self.load }));
        let loads = members.iter().filter_map(|(node, reply)| Some((*node, reply.as_ref().ok()?.load)));
        let mut timeline = self.latest.as_ref().map(|latest| latest.timeline.clone()).unwrap_or_default();
        if timeline.len() == TIMELINE_POINTS {
            timeline.pop_front();
        }
        timeline.push_back(Arc::new(TimelinePoint { unix_ns: own.host.unix_ns, by_member: loads.collect() }));
        let duration = now.since(self.started.0);
        let doctor = self.doctor;
        let rendered = OnceLock::new();
        self.latest = Some(Arc::new(Overview { own, duration, members, timeline, doctor, rendered }));
        self.deadline = Some(self.started.0 + INTERVAL);
    }
}
