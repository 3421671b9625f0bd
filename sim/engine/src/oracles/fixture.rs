//! A cluster that never runs, for the unit tests of oracles. Each test constructs the events itself.

use super::{
    Event, Kind, OracleDependencies, Tally, Verdict,
    availability::Availability,
    model_check::ModelCheck,
    view::{ClusterView, Member, OperationRecord},
};
use crate::{oracle::Oracle, oracles::ghost::Ghost, scenario::Scenario, system_under_test::AnyService};
use bytes::Bytes;
use iosdb_checker::history::History;
use iosdb_core::{
    ConnectionId, DataDirectoryId, Index, Node, NodeConfig, NodeId, RamDisk, ReadDisk, SYNTHETIC_FEATURE_LEVEL,
    Sequence, SessionId, Time, View, client::Client, journal,
};
use std::cell::RefCell;

pub struct Fixture {
    pub now: Time,
    pub scenario: Scenario,
    pub leader: NodeId,
    pub model: ModelCheck,
    pub history: History,
    /// All of these operations count as pending.
    pub records: Vec<OperationRecord>,
    pub tally: RefCell<Tally>,
    /// The members, opened from newly formatted disks.
    pub nodes: Vec<Node<AnyService>>,
    client: Client,
    pub ghost: Ghost,
    availability: Availability,
}

/// The oracle that has reported a violation, if any.
pub fn violated_oracle_of(verdict: Verdict) -> Option<Oracle> {
    verdict.err().map(|violation| violation.oracle)
}

impl Fixture {
    /// Creates a fixture for the scenario whose text, without the header, is `lines`.
    pub fn new(lines: &str) -> Self {
        let scenario: Scenario = format!("ios-scenario 1\n{lines}\n").parse().unwrap();
        let cluster = &scenario.cluster;
        let configuration = scenario.cluster.configuration().unwrap();
        let open = |&node: &NodeId| {
            let mut disk = RamDisk::default();
            journal::format(node, DataDirectoryId(1), &configuration)
                .iter()
                .for_each(|action| _ = disk.perform(action));
            let config = NodeConfig { node, configuration: configuration.clone(), options: cluster.options.clone() };
            Node::open(config, AnyService::Store(Default::default()), 0, Time::ZERO, &mut disk).unwrap()
        };
        Self {
            now: Time::ZERO,
            leader: NodeId(0),
            model: ModelCheck::new(&scenario, true),
            history: History::new(),
            records: Vec::new(),
            tally: RefCell::default(),
            nodes: configuration.members().iter().map(open).collect(),
            client: Client::new(vec!["n0".into()], cluster.client_options(), 0, Time::ZERO),
            ghost: Ghost::new(&configuration, cluster.nodes, &cluster.options, 0),
            availability: Availability::new(&scenario),
            scenario,
        }
    }

    /// Starts the model from a backup.
    pub fn restore(&mut self, index: Index, requests: &[Bytes]) {
        let mut model = ModelCheck::new(&self.scenario, true);
        let mut backup = model.model.clone();
        requests.iter().for_each(|request| _ = backup.write(index, 0, request));
        model.observe(&self.event(Kind::Restored { index, model: &backup })).unwrap();
        self.model = model;
    }

    /// Tells the oracle `availability` that a fault hits the member now.
    pub fn disturb(&mut self, id: NodeId) {
        let mut availability = std::mem::replace(&mut self.availability, Availability::new(&self.scenario));
        availability.observe(&self.event(Kind::Disturbed(id))).unwrap();
        self.availability = availability;
    }

    pub fn event<'a>(&'a self, kind: Kind<'a>) -> Event<'a> {
        let Self { now, scenario, ghost, tally, model, availability, .. } = self;
        let dependencies = OracleDependencies { model: Some(model), availability: Some(availability) };
        Event { kind, now: *now, is_safety_phase: true, scenario, cluster: self, ghost, dependencies, tally }
    }
}

impl ClusterView for Fixture {
    fn member(&self, id: NodeId) -> Member<'_> {
        Member {
            id,
            node: self.nodes.get(usize::from(id.0)),
            led_view: (id == self.leader).then_some(View { round: 1, node: id }),
            max_feature_level: SYNTHETIC_FEATURE_LEVEL,
            paused: false,
            is_stopping: false,
            has_flipped_bit: false,
            awaits_vote: false,
            is_impaired: false,
            disk_delay: Default::default(),
            link_throttle: 0,
            disk_throttle: 0,
        }
    }

    fn local_time(&self, _: NodeId) -> Time {
        self.now
    }

    fn is_clock_frozen(&self, _: NodeId) -> bool {
        false
    }

    fn is_disk_idle(&self, _: NodeId) -> bool {
        true
    }

    fn disk(&self, _: NodeId) -> Box<dyn ReadDisk + '_> {
        Box::new(RamDisk::default())
    }

    fn is_cut(&self, _: u8, _: u8) -> bool {
        false
    }

    fn client(&self, _: u8) -> &Client {
        &self.client
    }

    fn is_client_paused(&self, _: ConnectionId) -> Option<bool> {
        Some(false)
    }

    fn working_connections(&self, _: u8) -> Option<Vec<(ConnectionId, NodeId)>> {
        Some(Vec::new())
    }

    fn history(&self) -> &History {
        &self.history
    }

    fn records(&self) -> &[OperationRecord] {
        &self.records
    }

    fn pending_load_write(&self, key: (SessionId, Sequence)) -> Option<&OperationRecord> {
        self.records.iter().find(|record| record.key == Some(key))
    }
}
