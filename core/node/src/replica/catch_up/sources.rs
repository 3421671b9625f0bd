//! Replaces a slow source of a snapshot or of batches with a much faster one.
//!
//! A member cannot tell from one transfer whether the source is slow or its own link is. So if a transfer takes long,
//! the member requests a *sample* from another peer while the transfer goes on: one block of that peer's snapshot, or
//! the batches that it is fetching anyway. It switches only if the sample shows that the peer is
//! [`FASTER_SOURCE_FACTOR`] times as fast. If the member's own link is the bottleneck, the sample is as slow as the
//! transfer, and nothing changes.
//!
//! Samples take bandwidth, so only a few are in flight, and a peer is sampled less often the slower it is. They use the
//! ordinary requests, so a peer needs no support for them.
//!
//! The snapshots of two members usually differ, and then a switch starts the transfer again. Three rules keep that
//! from wasting progress. The estimate for the peer includes the blocks that would be transferred again. The source
//! must be slow both before and after the sample, so that a change of the member's own link is not blamed on it. And
//! each switch doubles the required speedup.
//!
//! # Why it is safe
//! Every peer sends only committed batches and durable snapshots, so the choice of the source affects only the speed. A
//! sampled block is discarded. A switch takes the same path as the replacement of a source that has stalled. A lost,
//! late or repeated sample can at worst prevent a switch, or cause an unnecessary one.

use super::{CatchUp, fetch::Fetch, peers::ring_rank};
use crate::{
    ids::{Index, NodeId, NodeSet},
    journal::SnapshotMeta,
    replica::{
        member::Member,
        peers::{
            avoidance::AvoidedPeers,
            thresholds::{AVOID_SAMPLE_FACTOR, AVOID_SAMPLE_TIMEOUTS, FASTER_SOURCE_FACTOR},
        },
        step_context::StepContext,
    },
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

/// The maximum number of samples in flight. With two, one slow peer does not delay the discovery of a fast one.
const SAMPLES_MAX: usize = 2;
/// Measured times below the heartbeat interval divided by this number are rounded up, because they say more about
/// scheduling than about a link.
const RESOLUTION_DIVISOR: u64 = 10;
/// The largest sample of batches, in chunks. With default settings, that is the size of a snapshot's block.
const SAMPLE_CHUNKS_MAX: u8 = 8;

/// The time that a sample is assumed to have taken, if it was measured as `measured`.
fn sample_time(member: &Member, measured: Nanos) -> Nanos {
    measured.max(Nanos(member.options.heartbeat.0 / RESOLUTION_DIVISOR))
}

fn pause_after_sample(member: &Member, sample_time: Nanos) -> Nanos {
    sample_time.times(AVOID_SAMPLE_FACTOR).max(member.timeout().times(AVOID_SAMPLE_TIMEOUTS))
}

// ---- Snapshots.

/// The search for a faster source during the transfer of a snapshot.
#[derive(Clone, Debug)]
pub(super) struct SnapshotSearch {
    /// How often this transfer has replaced its source.
    switches: u32,
    period: MeasurementPeriod,
    next_check_at: Time,
    peers: BTreeMap<NodeId, Sample>,
}

/// The period over which the speed of the source is measured.
#[derive(Clone, Copy, Debug)]
struct MeasurementPeriod {
    start: Time,
    /// The blocks that have arrived. Samples count too, because they may have taken the source's bandwidth.
    blocks: u64,
    /// How long no block was requested, because this member's disk was behind.
    idle: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The source's time per block in the period before this sample.
    source_block_time: Nanos,
    stage: SampleStage,
}

#[derive(Clone, Copy, Debug)]
enum SampleStage {
    AwaitingOffer,
    AwaitingBlock { meta: SnapshotMeta, requested_at: Time },
    Measured { meta: SnapshotMeta, block_time: Nanos, valid_until: Time },
}

/// What the receiver of a snapshot should do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SourceDecision {
    Continue,
    /// Ask this peer to offer its snapshot.
    Sample(NodeId),
    Switch(NodeId, SnapshotMeta),
}

impl MeasurementPeriod {
    fn starting_at(start: Time) -> Self {
        Self { start, blocks: 0, idle: Nanos::ZERO }
    }

    /// A lower bound on the source's time per block. It is zero if this member's disk is the bottleneck.
    fn block_time(&self, now: Time) -> Nanos {
        let length = now.since(self.start);
        if self.idle.times(FASTER_SOURCE_FACTOR) > length {
            return Nanos::ZERO;
        }
        // One more block may have nearly arrived.
        Nanos((length.0 - self.idle.0) / (self.blocks + 1))
    }
}

impl SnapshotSearch {
    pub(super) fn new(member: &Member, now: Time) -> Self {
        let period = MeasurementPeriod::starting_at(now);
        Self { switches: 0, period, next_check_at: now + member.timeout(), peers: BTreeMap::new() }
    }

    /// The search that continues after this one has found a faster source.
    pub(super) fn after_switch(&self, member: &Member, now: Time) -> Self {
        Self { switches: self.switches + 1, ..Self::new(member, now) }
    }

    pub(super) fn record_block(&mut self) {
        self.period.blocks += 1;
    }

    pub(super) fn record_idle(&mut self, idle: Nanos) {
        self.period.idle = self.period.idle + idle;
    }

    /// Records the offer of a peer that is not the source. Returns whether to request its first block as a sample.
    pub(super) fn record_offer(&mut self, now: Time, peer: NodeId, offered: SnapshotMeta) -> bool {
        let Some(Sample { stage, .. }) = self.peers.get_mut(&peer) else { return false };
        let is_wanted = match *stage {
            SampleStage::AwaitingOffer => true,
            SampleStage::AwaitingBlock { meta, .. } => meta != offered,
            SampleStage::Measured { .. } => false,
        };
        if is_wanted {
            *stage = SampleStage::AwaitingBlock { meta: offered, requested_at: now };
        }
        is_wanted
    }

    /// Records a first block from a peer that is not the source. Returns whether it was requested as a sample.
    pub(super) fn record_sample(&mut self, member: &Member, now: Time, peer: NodeId, received: SnapshotMeta) -> bool {
        if let Some(Sample { stage, .. }) = self.peers.get_mut(&peer)
            && let SampleStage::AwaitingBlock { meta, requested_at } = *stage
            && meta == received
        {
            let block_time = sample_time(member, now.since(requested_at));
            *stage =
                SampleStage::Measured { meta, block_time, valid_until: now + pause_after_sample(member, block_time) };
            self.record_block();
            return true;
        }
        false
    }

    /// The peers whose samples are in flight, with the times of the requests.
    pub(super) fn samples_in_flight(&self) -> impl Iterator<Item = (NodeId, Time)> {
        self.peers.iter().filter_map(|(peer, sample)| match sample.stage {
            SampleStage::AwaitingBlock { requested_at, .. } => Some((*peer, requested_at)),
            SampleStage::AwaitingOffer | SampleStage::Measured { .. } => None,
        })
    }

    pub(super) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Decides how to continue the transfer of `current`, of which `missing` blocks have not arrived. `others` are the
    /// peers that could replace the source.
    pub(super) fn decide(
        &mut self,
        member: &Member,
        now: Time,
        current: &SnapshotMeta,
        missing: u64,
        others: NodeSet,
    ) -> SourceDecision {
        if now < self.next_check_at {
            return SourceDecision::Continue;
        }
        self.next_check_at = now + member.timeout();
        self.peers.retain(|peer, sample| {
            others.contains(*peer)
                && !matches!(sample.stage, SampleStage::Measured { valid_until, .. } if valid_until <= now)
        });
        let source_block_time = self.period.block_time(now);
        let speedup = FASTER_SOURCE_FACTOR << self.switches.min(u32::BITS);
        let is_beatable = source_block_time > sample_time(member, Nanos::ZERO).times(speedup);
        if !is_beatable || source_block_time.times(missing) < member.timeout() {
            self.period = MeasurementPeriod::starting_at(now);
            return SourceDecision::Continue;
        }
        let faster = self.peers.iter().filter_map(|(peer, sample)| {
            let SampleStage::Measured { meta, block_time, .. } = sample.stage else { return None };
            let peer_time = block_time.times(if meta == *current { missing } else { meta.blocks() });
            let source_time = source_block_time.min(sample.source_block_time).times(missing);
            (peer_time.times(speedup) < source_time).then_some((peer_time, *peer, meta))
        });
        if let Some((_, peer, meta)) = faster.min() {
            return SourceDecision::Switch(peer, meta);
        }
        let Some(peer) = self.next_to_sample(member, others) else { return SourceDecision::Continue };
        self.peers.insert(peer, Sample { source_block_time, stage: SampleStage::AwaitingOffer });
        self.period = MeasurementPeriod::starting_at(now);
        SourceDecision::Sample(peer)
    }

    fn next_to_sample(&mut self, member: &Member, others: NodeSet) -> Option<NodeId> {
        if self.samples_in_flight().count() >= SAMPLES_MAX {
            return None;
        }
        let untried = others.iter().filter(|peer| !self.peers.contains_key(peer));
        let next = untried.min_by_key(|peer| ring_rank(member, *peer));
        if next.is_none() {
            // A peer without a usable snapshot takes one when it gets a request, so it is worth trying that peer again.
            self.peers.retain(|_, sample| !matches!(sample.stage, SampleStage::AwaitingOffer));
        }
        next
    }
}

// ---- Batches.

/// The search for a faster source of batches.
#[derive(Clone, Debug, Default)]
pub(super) struct FetchSearch {
    /// The index that this member wants to reach. If it has not reached it by `next_sample_at`, it requests a sample.
    target_index: Index,
    next_sample_at: Time,
    recently_sampled: AvoidedPeers,
    /// The peer that has proved much faster. All fetches go to that peer until it fails to deliver.
    pub(super) faster_peer: Option<NodeId>,
}

impl FetchSearch {
    /// Records that the batches up to `last` are being fetched.
    pub(super) fn record_target_index(&mut self, member: &Member, now: Time, last: Index) {
        if self.target_index <= member.commit_index() {
            self.target_index = last;
            self.next_sample_at = now + member.timeout();
        }
    }
}

impl CatchUp {
    /// If catching up takes long, sends the outstanding fetch to a second peer as a sample.
    pub(super) fn sample_batches(&mut self, context: &mut StepContext, member: &Member) {
        let Some(source) = self.fetches.awaited_peer else { return };
        let Fetch { sent_at, to, chunks, .. } = self.fetches.outstanding[&source];
        let search = &self.fetches.search;
        let is_behind = member.commit_index() < search.target_index.min(to) && context.now >= search.next_sample_at;
        let in_flight = self.fetches.outstanding.values().filter(|fetch| fetch.source_time.is_some()).count();
        if !is_behind || chunks == 0 || in_flight >= SAMPLES_MAX || self.is_snapshot_arriving() {
            return;
        }
        // The timeout is twice the time of the last response.
        let response_time = context.now.since(sent_at).max(Nanos(self.fetches.fetch_timeout.0 / 2));
        let sample_chunks = chunks.min(SAMPLE_CHUNKS_MAX);
        let source_time = Nanos(response_time.0 / u64::from(chunks)).times(sample_chunks.into());
        if source_time <= sample_time(member, Nanos::ZERO).times(FASTER_SOURCE_FACTOR) {
            return;
        }
        let is_due = |peer: &NodeId| !search.recently_sampled.contains(*peer, context.now);
        let candidates = self.idle_sources(member);
        let Some(peer) = candidates.iter().filter(is_due).min_by_key(|peer| ring_rank(member, *peer)) else { return };
        self.fetches.search.next_sample_at = context.now + member.timeout();
        self.fetches.search.recently_sampled.avoid(peer, context.now + pause_after_sample(member, Nanos::ZERO));
        self.send_fetch(context, member, peer, to, sample_chunks, Some(source_time));
    }

    /// Whether the outstanding fetch from `peer` is a sample, and the current source has not timed out.
    pub(super) fn is_sampling_batches_of(&self, peer: NodeId) -> bool {
        self.fetches.awaited_peer.is_some()
            && self.fetches.outstanding.get(&peer).is_some_and(|fetch| fetch.source_time.is_some())
    }

    /// Evaluates the response to a sample. Returns whether `peer` replaces the source. If it does not, the sample is
    /// forgotten.
    pub(super) fn evaluate_sample(&mut self, member: &Member, now: Time, peer: NodeId, has_batches: bool) -> bool {
        let Fetch { sent_at, source_time, .. } = self.fetches.outstanding[&peer];
        let peer_time = sample_time(member, now.since(sent_at));
        let is_faster = has_batches && source_time.is_some_and(|time| peer_time.times(FASTER_SOURCE_FACTOR) < time);
        self.fetches.search.recently_sampled.avoid(peer, now + pause_after_sample(member, peer_time));
        if is_faster {
            self.fetches.search.faster_peer = Some(peer);
        } else {
            self.fetches.forget_fetch_from(peer);
        }
        is_faster
    }
}
