//! Drills: scripted tests that take place after some runs, on a separate small cluster. The correct result of a drill
//! is known exactly.
//!
//! The oracles of a run assume one cluster, whose members have correct states and durable disks, and whose operator
//! requests only safe changes. Most drills break one of these assumptions. A drill's cluster has no random delays, and
//! no faults except those that the drill chooses, so the expected result follows from the drill's own steps.
//!
//! The model of the store and the ghost follow only the run's own cluster, so they never see a drill.
//!
//! `moves`, `reservations`, `restore` and `salvage` are plain tests on such a cluster. No seed draws them.
//!
//! Each drill draws its own options, such as when a journal record counts as durable ([`Seal`]).

mod change;
mod clocks;
mod costs;
mod divergence;
mod endpoints;
#[cfg(test)]
mod moves;
mod requests;
#[cfg(test)]
mod reservations;
#[cfg(test)]
mod restore;
#[cfg(test)]
mod salvage;
mod scrub;
mod space;

use super::{World, addresses_of, users};
use crate::{
    choice::Stream,
    oracle::Oracle,
    scenario::{Cluster, MessageKind, event::Subject},
    subject::{AnyService, Random},
};
use bytes::Bytes;
use iosdb_core::{
    Caller, Configuration, ConfigurationDraft, ConnectionId, Fault, Index, Input, InstantDisk, Node, NodeConfig,
    NodeId, NodeSet, NodeStep, Options, Output, QuorumSpec, RamCluster, RamDisk, Revision, Seal, Sequence, SessionId,
    Span, StepObserver,
    audit::{self, AuditResult, Inconsistency},
    journal,
    message::{Admin, Body, ClientRequest, ClientResponse, DurableSnapshot, PeerMessage, Role},
};
use iosdb_store::Operation;
use std::collections::BTreeSet;

/// Probabilities, per million, of the drills.
const CHANGE_PPM: u32 = 50_000;
const DIVERGENCE_PPM: u32 = 25_000;
const REQUESTS_PPM: u32 = 50_000;
const SPACE_PPM: u32 = 25_000;
const COSTS_PPM: u32 = 50_000;
const SCRUB_PPM: u32 = 50_000;
const CLOCKS_PPM: u32 = 50_000;
const ENDPOINTS_PPM: u32 = 25_000;

/// The maximum number of members in a drill's cluster.
const MEMBERS_MAX: u8 = 5;
/// How often a drill polls while it waits for a leader, and after how many election timeouts it gives up.
const POLL_INTERVAL: Span = Span::millis(10);
const ELECTION_TIMEOUTS_MAX: u64 = 40;

impl World {
    pub(super) fn run_drills(&mut self) {
        // Drills need the store, so there are none if the members run another service.
        if self.subject.is_some() || !self.scenario.workload.drills {
            return;
        }
        let choose = self.choose;
        let draw = |ppm, number: u32| {
            choose.chance(ppm, Stream::Drill, &[number.into()]).then(|| Random::new(choose, u8::MAX, number))
        };
        if let Some(mut random) = draw(CHANGE_PPM, 1) {
            let options = draw_options(&mut random);
            self.record_drill(Oracle::Change, change::run(options, &mut random));
        }
        if let Some(mut random) = draw(DIVERGENCE_PPM, 2) {
            let options = draw_options(&mut random);
            self.record_drill(Oracle::Divergence, divergence::run(&self.scenario.cluster, options, &mut random));
        }
        if let Some(mut random) = draw(REQUESTS_PPM, 3) {
            let options = draw_options(&mut random);
            self.record_drill(Oracle::Requests, requests::run(options, &mut random));
        }
        if let Some(mut random) = draw(SCRUB_PPM, 33) {
            self.record_drill(Oracle::Scrub, scrub::run(&mut random));
        }
        if let Some(mut random) = draw(SPACE_PPM, 17) {
            self.record_drill(Oracle::Space, space::run(&mut random));
        }
        if let Some(mut random) = draw(COSTS_PPM, 4) {
            self.record_drill(Oracle::Costs, costs::run(&mut random));
        }
        if let Some(mut random) = draw(CLOCKS_PPM, 29) {
            self.record_drill(Oracle::Model, clocks::run(&mut random));
        }
        if let Some(mut random) = draw(ENDPOINTS_PPM, 50) {
            self.record_drill(Oracle::Client, endpoints::run(&mut random));
        }
    }

    fn record_drill(&mut self, oracle: Oracle, result: AuditResult) {
        self.outcome.checks.count(oracle);
        if let Err(problem) = result {
            self.report_violation(oracle, format!("in a drill after the run, {problem}"));
        }
    }
}

fn draw_options(random: &mut Random) -> Options {
    let mut options = Cluster::minimal().options;
    options.heartbeat = Span::millis(100);
    options.journal.seal = *random.pick(&[Seal::Lazy, Seal::Eager]);
    options.length = *random.pick(&[64, options.length]);
    options.snapshot_interval = *random.pick(&[32, options.snapshot_interval]);
    options.snapshot_block = *random.pick(&[512, options.snapshot_block]);
    options.addresses = (0..=MEMBERS_MAX).map(|id| (NodeId(id), addresses_of(NodeId(id)))).collect();
    options
}

fn configuration_of(members: u8, quorum: QuorumSpec) -> Configuration {
    let draft = ConfigurationDraft { members: (0..members).map(NodeId).collect(), quorum, ..Default::default() };
    Configuration::new(draft).expect("the quorum system suits the members")
}

fn encode(operations: &[Operation<'_>]) -> Bytes {
    iosdb_store::encode(operations).expect("the requests of a drill are valid")
}

/// Records the outputs of a drill's members.
#[derive(Default)]
struct Observer {
    faults: Vec<(NodeId, Fault)>,
    /// The members that a leader has told to stop, because their state has diverged.
    told_to_stop: NodeSet,
    sent_kinds: BTreeSet<MessageKind>,
    responses: Vec<(ConnectionId, ClientResponse)>,
}

impl StepObserver for Observer {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Fence(fault) => self.faults.push((step.node, fault.clone())),
                Output::Send { to, message } => {
                    self.sent_kinds.insert(Subject::of(message).kind);
                    if let PeerMessage::Diverged { .. } = message {
                        self.told_to_stop = self.told_to_stop.union(*to);
                    }
                }
                Output::Reply { connection, response } => self.responses.push((*connection, response.clone())),
                _ => {}
            }
        }
    }
}

/// A cluster and its only client.
struct Drill<D = RamDisk> {
    cluster: RamCluster<AnyService, Observer, D>,
    caller: Caller,
    /// The client's session, and its last sequence number.
    session: Option<(SessionId, Sequence)>,
    /// The wall-clock time on all machines, in nanoseconds since 1970.
    unix_ns: u64,
}

impl Drill {
    /// A cluster whose disks are formatted and whose members have not started.
    fn new(configuration: Configuration, options: Options) -> Self {
        let cluster = RamCluster::formatted(configuration, options, AnyService::default(), Observer::default());
        Self { cluster, caller: users::certified(0), session: None, unix_ns: 0 }
    }
}

impl<D: InstantDisk> Drill<D> {
    fn start(&mut self, id: NodeId, service: AnyService) -> AuditResult {
        let cluster = &mut self.cluster;
        let (configuration, options, now) = (cluster.configuration.clone(), cluster.options.clone(), cluster.now);
        let member = cluster.member(id);
        member.pending.clear();
        let node =
            Node::open(NodeConfig { node: id, configuration, options }, service, id.0.into(), now, &mut member.disk);
        member.node = Some(node.map_err(|error| Inconsistency(format!("{id} does not open: {error}")))?);
        cluster.step(id, Input::TimeOfDay { unix_ns: self.unix_ns });
        for peer in cluster.ids().without(id).iter() {
            if cluster.node(peer).is_some() {
                cluster.step(id, Input::Link { peer, up: true });
                cluster.step(peer, Input::Link { peer: id, up: true });
            }
        }
        Ok(())
    }

    /// Starts a learner on a new disk, and lets it catch up.
    fn join(&mut self, id: NodeId) -> AuditResult {
        self.start_learner(id)?;
        self.run_for_timeouts(1);
        Ok(())
    }

    fn start_learner(&mut self, id: NodeId) -> AuditResult {
        let bootstrap = self.leader()?.roster().bootstrapped.expect("a cluster with a leader is bootstrapped");
        let actions = journal::format_to_join(id, 100, &self.cluster.configuration, bootstrap);
        self.cluster.replace_disk(id, actions.expect("the bootstrap record matches the drill's configuration"));
        self.start(id, AnyService::default())
    }

    fn start_all(&mut self) -> AuditResult {
        self.cluster.ids().iter().try_for_each(|id| self.start(id, AnyService::default()))
    }

    fn run_for_timeouts(&mut self, election_timeouts: u64) {
        self.cluster.run_for(self.cluster.options.election_timeout.times(election_timeouts));
    }

    /// Waits until a member leads.
    fn leader(&mut self) -> Result<&Node<AnyService>, Inconsistency> {
        let deadline = self.cluster.now + self.cluster.options.election_timeout.times(ELECTION_TIMEOUTS_MAX);
        let leads = |node: &&Node<AnyService>| node.status().role == Role::Leader;
        while self.cluster.now < deadline && !self.cluster.nodes().any(|node| leads(&node)) {
            self.cluster.run_for(POLL_INTERVAL);
        }
        self.cluster.nodes().find(leads).ok_or_else(|| Inconsistency("no member leads".into()))
    }

    /// Sends a request to the leader, as `root`.
    fn request(&mut self, body: impl Into<Body>) -> Result<ClientResponse, Inconsistency> {
        let leader = self.leader()?.status().node;
        let response = self.cluster.request(leader, ClientRequest::new(1, body.into()).by(self.caller.clone()));
        response.ok_or_else(|| Inconsistency("the leader does not answer".into()))
    }

    /// Executes a write, and returns its revision and its reply.
    fn write(&mut self, operations: &[Operation<'_>]) -> Result<(Revision, Bytes), Inconsistency> {
        let (session, acked) = match self.session {
            Some(session) => session,
            None => match self.request(Body::Register)? {
                ClientResponse::Registered { session, .. } => (session, Sequence(0)),
                other => return Err(Inconsistency(format!("a registration is answered with {other}"))),
            },
        };
        let (sequence, payload) = (Sequence(acked.0 + 1), encode(operations));
        self.session = Some((session, sequence));
        match self.request(Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload })? {
            ClientResponse::Written { revision, payload, .. } => Ok((revision, payload)),
            other => Err(Inconsistency(format!("a write is answered with {other}"))),
        }
    }

    /// Makes the leader take a new snapshot. Returns the snapshot's blocks, and the last log index that it covers.
    fn copy_snapshot(&mut self) -> Result<(Vec<Bytes>, Index), Inconsistency> {
        let above = self.leader()?.applied();
        let deadline = self.cluster.now + self.cluster.options.election_timeout.times(ELECTION_TIMEOUTS_MAX);
        let snapshot = loop {
            if let ClientResponse::Snapshot { snapshot: Some(snapshot), .. } =
                self.request(Admin::Snapshot { above })?
            {
                break snapshot;
            }
            audit::require(self.cluster.now < deadline, "the leader takes no snapshot")?;
            self.cluster.run_for(POLL_INTERVAL);
        };
        let (DurableSnapshot { meta, .. }, mut blocks) = (*snapshot, Vec::new());
        for number in 0..meta.blocks() {
            match self.request(Admin::SnapshotBlock { meta, number })? {
                ClientResponse::SnapshotBlock { payload, .. } => blocks.push(payload),
                other => return Err(Inconsistency(format!("a request for a block is answered with {other}"))),
            }
        }
        Ok((blocks, meta.index))
    }

    /// Audits the members that still run.
    fn audit(&mut self) -> AuditResult {
        self.cluster.members.iter_mut().try_for_each(|member| {
            let files = member.disk.files().expect("a disk in memory can be listed");
            let files: Vec<_> = files.into_iter().map(|(file, _)| file).collect();
            member.node.as_ref().map_or(Ok(()), |node| node.audit(&files))
        })
    }
}
