//! What a process does before its node opens. Each step changes the directory atomically, and takes time.

use super::{Directory, Driver, FleetStep, STEP_TIME, TICK, addresses_of, rules::Past};
use crate::{
    choice::Stream,
    coverage::CoveragePoint,
    oracle::Oracle,
    scenario::faults::{CommandLine, Mode},
    system_under_test::AnyService,
    world::{World, trace_event::TraceEvent},
};
use iosdb_core::{
    Configuration, ConfigurationSpec, DataDirectoryId, DiskAction, Input, Membership, Nanos, Node, NodeConfig, NodeId,
    Options,
    backup::{Restoration, RestoredLeases},
    journal::{self, UnsealedDisk},
    lifecycle::{Contents, Gate, Intent, Joiner, Metadata, Startup, Step, Survivor, WhenEmpty},
    message::Handshake,
    recover::{SurvivingDisk, identity_in},
    service::Machine,
};
use std::{collections::BTreeMap, mem};

/// For how long a founder listens, and a survivor asks its peers.
const LISTEN_TIME: Nanos = Nanos::millis(2500);
const REPLACE_AFTER: Nanos = Nanos::secs(1);

#[derive(Default)]
pub(super) struct Start {
    startup: Startup,
    pub stage: Stage,
    /// The latest introduction from each machine in this stage.
    pub heard: BTreeMap<NodeId, Handshake>,
}

#[derive(Default)]
pub(super) enum Stage {
    #[default]
    Deciding,
    Listening,
    Requesting(Box<Survivor<AnyService>>),
    Sealed(Box<Survivor<AnyService>>),
}

fn genesis_of(metadata: &Metadata) -> Configuration {
    Configuration::decode(&metadata.genesis).expect("the metadata has the first configuration")
}

impl World {
    pub(super) fn start_with(&mut self, at: NodeId, command: CommandLine) {
        self.kill(at, false, None);
        let image = &mut self.fleet.machines[usize::from(at.0)].image;
        let members = if command.members.is_empty() { image.command.members } else { command.members };
        image.command = CommandLine { members, ..command };
        if image.directory.metadata.is_none() {
            image.address = at;
        }
        self.launch(at);
    }

    /// Starts a process, unless one runs.
    pub(super) fn launch(&mut self, at: NodeId) -> bool {
        let has_begun = self.begin_process(at);
        if has_begun {
            self.after(STEP_TIME, at, FleetStep::Startup);
        }
        has_begun
    }

    fn begin_process(&mut self, at: NodeId) -> bool {
        if self.has_process(at) {
            return false;
        }
        let CommandLine { mode, members, token, is_forced } = self.machine(at).image.command;
        let startup = Startup::new(Intent {
            first_members: Some(members.to_string()),
            when_empty: match mode {
                Mode::New => WhenEmpty::Bootstrap,
                Mode::Existing => WhenEmpty::Join,
                Mode::Auto => WhenEmpty::Rejoin,
            },
            is_first_start: false,
            token: token.map(|token| token.to_string()),
            default_token: Some("0".into()),
            forces_new_cluster: is_forced,
        });
        let start = Start { startup, ..Start::default() };
        self.fleet.machines[usize::from(at.0)].driver = Some(Driver { start, ..Driver::default() });
        self.processes[usize::from(at.0)].incarnation += 1;
        self.trace(TraceEvent::Started { node: at, incarnation: self.incarnation_of(at) });
        self.after(TICK, at, FleetStep::Tick);
        true
    }

    /// `ios recover takeover` with any loss accepted, and then the usual start.
    pub(super) fn command_takeover(&mut self, at: NodeId) {
        self.kill(at, false, None);
        self.begin_process(at);
        let delay = self.begin_takeover(at);
        self.after(delay, at, FleetStep::Startup);
    }

    pub(super) fn continue_startup(&mut self, at: NodeId) {
        self.close_sockets(at, false);
        let start = &mut self.driver(at).start;
        let heard: Vec<_> = mem::take(&mut start.heard).into_values().collect();
        match mem::take(&mut start.stage) {
            Stage::Deciding => return self.take_startup_step(at),
            Stage::Listening => start.startup.heard(heard),
            Stage::Requesting(survivor) => self.decide_takeover(at, survivor, &heard),
            Stage::Sealed(survivor) => self.commit_takeover(at, *survivor),
        }
        self.after(STEP_TIME, at, FleetStep::Startup);
    }

    fn take_startup_step(&mut self, at: NodeId) {
        let identity = identity_in(&mut self.processes[usize::from(at.0)].disk).ok().map(Box::new);
        let contents = match self.directory(at) {
            Directory { metadata: Some(metadata), .. } => Contents::Disk(identity, Box::new(metadata.clone())),
            Directory { backup: Some(_), .. } => Contents::Backup,
            _ => Contents::Empty,
        };
        let now = self.unix_time();
        let mut delay = STEP_TIME;
        match self.driver(at).start.startup.next_step(&contents, now) {
            Err(rejection) => return self.reject_start(at, format!("its directory {rejection}")),
            Ok(Step::Start) => return self.open_node(at),
            Ok(Step::Bootstrap(metadata) | Step::Restore(metadata)) => self.install_first_disk(at, metadata),
            Ok(Step::Join(metadata)) => self.try_to_join(at, metadata),
            Ok(Step::Wait) => delay = TICK,
            Ok(Step::TakeOver) => {
                self.check_force(at);
                delay = self.begin_takeover(at);
            }
            Ok(Step::IgnoreForce) => {
                self.outcome.coverage.insert(CoveragePoint::ForceIgnored);
                self.tell(at, "flag ignored", || "ignores --force-new-cluster, which its previous start had".into());
            }
            Ok(Step::Listen) => {
                self.driver(at).start.stage = Stage::Listening;
                delay = LISTEN_TIME;
            }
            Ok(Step::Store(metadata)) => {
                let is_forced = self.machine(at).image.command.is_forced;
                let directory = self.directory(at);
                directory.metadata = Some(metadata);
                directory.past.was_forced &= is_forced;
            }
        }
        self.after(delay, at, FleetStep::Startup);
    }

    fn reject_start(&mut self, at: NodeId, why: String) {
        self.trace(TraceEvent::StartRejected { node: at, why });
        self.end_process(at, false);
    }

    fn generate_nonce(&self, at: NodeId) -> u128 {
        let half = |half| u128::from(self.choose.u64(Stream::DataDirectoryId, &[at.0.into(), self.now().0, half]));
        half(0) << 64 | half(1)
    }

    fn install(&mut self, at: NodeId, actions: Vec<DiskAction>, metadata: Metadata, past: Past) {
        let disk = &mut self.processes[usize::from(at.0)].disk;
        disk.wipe();
        actions.into_iter().for_each(|action| disk.apply_now(action));
        *self.directory(at) = Directory { metadata: Some(metadata), backup: None, past };
    }

    fn restoration(
        &self,
        at: NodeId,
        id: NodeId,
        genesis: &Configuration,
        state: Machine<AnyService>,
    ) -> Vec<DiskAction> {
        let restoration = Restoration::new(id, genesis, state, RestoredLeases::Keep, self.generate_nonce(at) as u64);
        restoration.expect("the counters of a short run cannot overflow").collect()
    }

    /// As with etcd's flags, the id of a first member is its position in the list.
    fn install_first_disk(&mut self, at: NodeId, metadata: Metadata) {
        let image = &self.machine(at).image;
        let machines = image.command.members.with(image.address);
        let addresses: BTreeMap<_, _> = (0..).map(NodeId).zip(machines.iter().map(addresses_of)).collect();
        let id = NodeId(machines.rank(image.address) as u8);
        let settings = self.config.as_ref().expect("set before any node starts").configuration.spec().clone();
        let draft = ConfigurationSpec { members: addresses.keys().copied().collect(), ..settings };
        let genesis = Configuration::new(draft).expect("a majority suits any members");
        let backup = self.directory(at).backup.take();
        let past = self.past_of_state(backup.as_ref());
        let contents = backup.as_ref().map_or("no data", |_| "a backup");
        let actions = match backup {
            Some(state) => self.restoration(at, id, &genesis, state),
            None => journal::format(id, DataDirectoryId(self.generate_nonce(at)), &genesis),
        };
        self.install(at, actions, metadata.of_cluster(&genesis, addresses), past);
        self.tell(at, "new disk", || format!("installs a disk with {contents}, as member {} of {machines}", id.0));
    }

    fn try_to_join(&mut self, at: NodeId, metadata: Metadata) {
        let image = &self.machine(at).image;
        let asked = image.command.members.iter().filter(|other| self.are_connected(at, *other));
        let nodes: Vec<_> = asked.filter_map(|other| Some((other, self.active_node(other)?))).collect();
        let memberships: Vec<Membership> = nodes.iter().map(|(_, node)| node.membership()).collect();
        let own = addresses_of(image.address);
        let listed =
            memberships.iter().flat_map(|it| &it.voters).find(|(_, disk)| disk.addresses.shares_peer_with(&own));
        let joiner = match listed.filter(|_| image.command.mode == Mode::Auto) {
            Some((&id, _)) => {
                Joiner::Id { id, is_linked: nodes.iter().any(|(_, node)| node.status().reachable.contains(&id)) }
            }
            None => Joiner::Address(own.clone()),
        };
        let Ok((id, membership)) = joiner.find_join_target(&memberships) else { return };
        let source = nodes[memberships.iter().position(|it| it == membership).expect("it is one of them")].0;
        let genesis = Configuration::new(membership.genesis.clone()).expect("a member reports a valid configuration");
        let bootstrap = membership.bootstrapped.clone().expect("a cluster with a place is bootstrapped");
        let actions = journal::format_to_join(id, self.generate_nonce(at), &genesis, bootstrap).expect("they match");
        let addresses = membership.voters.iter().map(|(id, disk)| (*id, disk.addresses.clone())).chain([(id, own)]);
        let past = self.directory(source).past.of_joiner();
        self.install(at, actions, metadata.of_cluster(&genesis, addresses.collect()), past);
        self.tell(at, "joins", || format!("installs an empty disk, to join {source} as member {}", id.0));
    }

    pub(super) fn survivor(&mut self, at: NodeId) -> Option<Survivor<AnyService>> {
        let metadata = self.directory(at).metadata.clone()?;
        let genesis = genesis_of(&metadata);
        let disk = &mut self.processes[usize::from(at.0)].disk;
        let disk = SurvivingDisk::read(&genesis, &self.scenario.cluster.options, AnyService::default(), disk);
        Survivor::new(disk.expect("an undamaged disk can be read"), &genesis, metadata).ok()
    }

    /// Returns the time until the next step.
    fn begin_takeover(&mut self, at: NodeId) -> Nanos {
        let Some(survivor) = self.survivor(at) else {
            self.tell(at, "no takeover", || "has no cluster to take over".into());
            return STEP_TIME;
        };
        self.driver(at).start.stage = Stage::Requesting(Box::new(survivor));
        self.tell(at, "asks", || "asks the other members whether it may take over".into());
        LISTEN_TIME
    }

    fn decide_takeover(&mut self, at: NodeId, survivor: Box<Survivor<AnyService>>, answers: &[Handshake]) {
        if let Err(rejection) = survivor.check(answers, survivor.missing) {
            self.outcome.coverage.insert(CoveragePoint::TakeoverRefused);
            self.driver(at).observed = Default::default();
            return self.tell(at, "no takeover", || format!("refuses to take over: {rejection}"));
        }
        self.check_seal(at);
        let disk = &mut self.processes[usize::from(at.0)].disk;
        journal::seal(disk).expect("the disk is undamaged").into_iter().for_each(|action| disk.apply_now(action));
        self.driver(at).start.stage = Stage::Sealed(survivor);
        self.tell(at, "sealed", || "seals its disk".into());
    }

    fn commit_takeover(&mut self, at: NodeId, survivor: Survivor<AnyService>) {
        let Handshake { node, cluster, .. } = survivor.handshake.clone();
        let warns = survivor.missing.is_some();
        let (genesis, state, metadata) = survivor.into_successor();
        let past = self.check_takeover(at, cluster.expect("a survivor has a cluster"), &state, warns);
        let was_forced = self.machine(at).image.command.is_forced;
        self.install(at, self.restoration(at, node, &genesis, state), Metadata { was_forced, ..metadata }, past);
        let loss = if warns { "writes may be lost" } else { "no write is lost" };
        self.tell(at, "takes over", || format!("takes over as a cluster of one, and says that {loss}"));
    }

    pub(super) fn is_sealed(&mut self, at: NodeId) -> bool {
        UnsealedDisk::new(&mut self.processes[usize::from(at.0)].disk).is_sealed()
    }

    fn open_node(&mut self, at: NodeId) {
        let metadata = self.directory(at).metadata.clone().expect("only a disk starts");
        let command = self.machine(at).image.command;
        let own = addresses_of(self.machine(at).image.address);
        self.directory(at).past.was_forced = command.is_forced;
        let now = self.now();
        let seed = self.generate_nonce(at) as u64;
        let is_sealed = self.is_sealed(at);
        let process = &mut self.processes[usize::from(at.0)];
        let id = identity_in(&mut process.disk).expect("the disk is undamaged").node;
        let mut addresses = BTreeMap::from([(id, own)]);
        metadata.complete_addresses(id, &mut addresses);
        let replace_after = (command.mode == Mode::Auto).then_some(REPLACE_AFTER);
        let options = Options { addresses, replace_after, ..self.scenario.cluster.options.clone() };
        let config = NodeConfig { node: id, configuration: genesis_of(&metadata), options };
        match Node::open(config, AnyService::default(), seed, process.clock.read(now), &mut process.disk) {
            Err(error) if is_sealed => self.reject_start(at, error.to_string()),
            Err(error) => self.report_violation(Oracle::Health, format!("{at} does not open: {error}")),
            Ok(_) if is_sealed => self.report_violation(Oracle::Lifecycle, format!("{at} opens a sealed disk")),
            Ok(node) => {
                process.node = Some(node);
                let quarantine = metadata.quarantine.clone();
                self.driver(at).gate = Some(Gate::new(metadata));
                self.feed(at, Input::Quarantine(quarantine));
                self.check_opened(at);
                self.tend_sockets(at, true);
            }
        }
    }
}
