//! Scenarios with the directive `lifecycle`: machines with addresses, command lines and data directories.
//!
//! Such a run may have several clusters, forked logs, and two processes of one member. The ghost and the fault budget
//! assume one log, so they are off. Queue, disks, partitions, plan and trace are those of every run. `n2` names a
//! machine, and is its address. The member that runs there may have another id.
//!
//! | file | contents |
//! | --- | --- |
//! | `startup` | performs the steps of [`Startup`](iosdb_core::lifecycle::Startup), and takeovers |
//! | `sockets` | connections, as the real driver makes them with its [`Gate`] |
//! | `node` | the loop around a node, and its client |
//! | `operator` | brings service back after the plan, from what members report |
//! | `rules` | the oracles |

mod node;
mod operator;
mod rules;
mod sockets;
mod startup;

use super::{
    World,
    disk::SimDisk,
    scheduled::Scheduled,
    trace_event::{FaultText, MessageId, TraceEvent},
};
use crate::{
    choice::Stream,
    outcome::Counter,
    scenario::{
        Action, Liveness,
        faults::{CommandLine, Mode},
        parse,
    },
    system_under_test::AnyService,
};
use iosdb_core::{
    Addresses, Input, Nanos, Node, NodeId, NodeSet, Time, UnixTime,
    lifecycle::{Gate, Metadata},
    recover::identity_in,
    service,
};
use std::collections::{BTreeMap, BTreeSet};

/// How often a process dials, and checks its connections.
const TICK: Nanos = Nanos::millis(250);
const TICKS_PER_SECOND: u64 = 4;
/// The time for one change of a directory, or for a supervisor's restart. A crash may fall between any two.
const STEP_TIME: Nanos = Nanos::millis(20);
/// The time of day at which a run begins.
const FIRST_UNIX_NS: u64 = 1_800_000_000_000_000_000;

#[derive(Default)]
pub(super) struct Fleet {
    machines: Vec<Machine>,
    sockets: Vec<sockets::Socket>,
    backup: Option<service::Machine<AnyService>>,
    truth: rules::Truth,
}

/// What a machine has beside its [`Process`](super::process::Process), which holds the node and the journal.
struct Machine {
    image: Image,
    copy: Option<(Image, SimDisk)>,
    /// `None` while no process runs.
    driver: Option<Driver>,
}

/// What a snapshot of a machine holds, apart from the journal.
#[derive(Clone)]
struct Image {
    /// The address that the member announces. A clone announces that of its original.
    address: NodeId,
    command: CommandLine,
    directory: Directory,
}

#[derive(Clone, Default)]
struct Directory {
    metadata: Option<Metadata>,
    backup: Option<service::Machine<AnyService>>,
    past: rules::Past,
}

#[derive(Default)]
struct Driver {
    start: startup::Start,
    /// Present once the node is open.
    gate: Option<Gate>,
    sockets: BTreeSet<usize>,
    links: BTreeMap<NodeId, usize>,
    /// The machine at the address of each other member, and when there last was a link to that member.
    peers: BTreeMap<NodeId, (NodeId, Time)>,
    ticks: u64,
    observed: rules::Observed,
}

#[derive(Clone, Debug)]
pub enum FleetStep {
    Startup,
    Tick,
    StoreMetadata,
    Arrive { socket: usize, message_id: MessageId, frame: Box<sockets::Frame> },
}

fn addresses_of(machine: NodeId) -> Addresses {
    Addresses { peer: Some(machine.to_string()), name: Some(machine.to_string()), ..Addresses::default() }
}

fn machine_at(addresses: &Addresses) -> Option<NodeId> {
    parse::node(addresses.peer.as_ref()?).ok()
}

impl World {
    pub(super) fn run_fleet(&mut self) {
        let members: NodeSet = self.scenario.cluster.initial_members().into_iter().collect();
        let machine = |address| {
            let command = CommandLine { members, ..CommandLine::of(Mode::New) };
            Machine { image: Image { address, command, directory: Directory::default() }, copy: None, driver: None }
        };
        self.fleet = Fleet { machines: self.machine_names().map(machine).collect(), ..Fleet::default() };
        while self.outcome.violation.is_none() {
            if !(self.advance_fleet(self.script.deadline()) || self.script.is_active && self.on_script_deadline()) {
                break;
            }
            self.advance_script();
        }
        if let Liveness::Core { within, .. } = self.scenario.liveness
            && self.outcome.violation.is_none()
            && !self.is_recording_only()
        {
            self.restore_service(within);
        }
    }

    /// Processes the next item. Returns false if none is due by `until`.
    fn advance_fleet(&mut self, until: Time) -> bool {
        let Some(item) = self.queue.take(until) else {
            self.queue.skip_to(until);
            return false;
        };
        if self.is_stale(&item) {
            return true;
        }
        self.outcome.events += 1;
        assert!(self.outcome.events <= self.events_max(), "too many events per simulated second");
        self.fold_digest(self.now().0 ^ item.fingerprint());
        match item {
            Scheduled::Line { line, it } => self.run_plan_line(line, it),
            Scheduled::Fault { occurrence, begins } => self.begin_or_end_fault(occurrence, begins),
            Scheduled::Start { node, incarnation } if self.incarnation_of(node) == incarnation => _ = self.launch(node),
            Scheduled::EndOfIteration { node } | Scheduled::Timer { node } => self.feed(node, Input::Wake),
            Scheduled::DiskDone { node, op } => self.complete_disk_operation(node.0, op),
            Scheduled::Fleet { node: (at, incarnation), step } => match step {
                FleetStep::Arrive { socket, message_id, frame } => self.arrive(socket, message_id, *frame),
                _ if self.incarnation_of(at) != incarnation || !self.has_process(at) => {}
                FleetStep::Startup => self.continue_startup(at),
                FleetStep::Tick => self.tick(at),
                FleetStep::StoreMetadata => {
                    self.directory(at).metadata = self.driver(at).gate.as_ref().map(|gate| gate.metadata.clone());
                }
            },
            _ => {}
        }
        true
    }

    fn tick(&mut self, at: NodeId) {
        self.after(TICK, at, FleetStep::Tick);
        self.driver(at).ticks += 1;
        self.check_machine(at);
        let is_second = self.driver(at).ticks.is_multiple_of(TICKS_PER_SECOND);
        self.tend_sockets(at, is_second);
        if is_second {
            self.read_and_write(at);
        }
    }

    /// Performs a line of the plan, and returns whether it had an effect. `None` if it acts as in every run.
    pub(super) fn act_on_fleet(&mut self, action: &Action, target: Option<NodeId>) -> Option<bool> {
        if let Action::CrashAll(all) = action {
            return Some(self.machine_names().filter(|at| self.kill(*at, all.power.0, all.restart_after)).count() > 0);
        }
        let at = target?;
        let position = usize::from(at.0);
        match action {
            Action::Crash(crash) => return Some(self.kill(at, crash.power.0, crash.restart_after)),
            Action::Restart(_) => return Some(self.launch(at)),
            Action::Resume(_) => return Some(self.lift_quarantine(at)),
            Action::AddMember(_) => return Some(self.resolve_leader().is_some_and(|by| self.free_capacity(by, at))),
            Action::StartMember(start) => self.start_with(at, start.command),
            Action::TakeOver(_) => self.command_takeover(at),
            Action::WipeDisk(_) => self.wipe_directory(at),
            Action::SaveBackup(_) => {
                self.fleet.backup = self.survivor(at).map(|survivor| survivor.into_successor().1);
                return Some(self.fleet.backup.is_some());
            }
            Action::UnpackBackup(_) if self.fleet.backup.is_none() => return Some(false),
            Action::UnpackBackup(_) => {
                self.wipe_directory(at);
                self.directory(at).backup = self.fleet.backup.clone();
            }
            Action::CopyDisk(_) => self.fleet.machines[position].copy = Some(self.take_image(at)),
            Action::RestoreDisk(_) => {
                return Some(self.machine(at).copy.clone().map(|copy| self.put_image(at, copy)).is_some());
            }
            Action::CloneMember(_) => {
                let last = NodeId(self.scenario.cluster.nodes - 1);
                self.put_image(last, self.take_image(at));
                self.launch(last);
            }
            _ => return None,
        }
        Some(true)
    }

    fn take_image(&self, at: NodeId) -> (Image, SimDisk) {
        let mut disk = self.processes[usize::from(at.0)].disk.clone();
        disk.crash_process(|_, steps| steps);
        (self.machine(at).image.clone(), disk)
    }

    fn put_image(&mut self, at: NodeId, (image, mut disk): (Image, SimDisk)) {
        self.kill(at, true, Some(STEP_TIME));
        self.fleet.truth.copied_disks.extend(identity_in(&mut disk).map(|identity| identity.nonce));
        let original = image.address;
        self.fleet.machines[usize::from(at.0)].image = image;
        self.processes[usize::from(at.0)].disk = disk;
        self.tell(at, "copy", || format!("gets a copy of the directory and the command line of {original}"));
    }

    fn wipe_directory(&mut self, at: NodeId) {
        self.kill(at, false, Some(STEP_TIME));
        self.processes[usize::from(at.0)].disk.wipe();
        *self.directory(at) = Directory::default();
        self.outcome.counters.count(Counter::DisksWiped);
        self.tell(at, "wiped", || "loses its data directory".into());
    }

    fn kill(&mut self, at: NodeId, lost_power: bool, restart_after: Option<Nanos>) -> bool {
        let had_process = self.has_process(at);
        if had_process {
            self.outcome.counters.count(if lost_power { Counter::CrashesPower } else { Counter::CrashesProcess });
            self.trace(TraceEvent::Crashed { node: at, lost_power });
            self.end_process(at, lost_power);
            self.schedule_after(restart_after, Scheduled::Start { node: at, incarnation: self.incarnation_of(at) });
        }
        had_process
    }

    fn end_process(&mut self, at: NodeId, lost_power: bool) {
        let choose = self.choose;
        let process = &mut self.processes[usize::from(at.0)];
        process.node = None;
        process.deadline = None;
        process.leading = None;
        process.device_reads.clear();
        if lost_power {
            self.lose_power(at);
        } else {
            process.disk.crash_process(|unsynced, steps| {
                choose.between(0, steps as u64, Stream::Tear, &Self::unsynced_key(at, unsynced)) as usize
            });
        }
        self.close_sockets(at, lost_power);
        self.fleet.machines[usize::from(at.0)].driver = None;
    }

    fn after(&mut self, delay: Nanos, at: NodeId, step: FleetStep) {
        self.schedule_after(Some(delay), Scheduled::Fleet { node: (at, self.incarnation_of(at)), step });
    }

    /// Traces a sentence that begins with the name of the machine.
    fn tell(&mut self, at: NodeId, label: &'static str, text: impl Fn() -> String) {
        self.describe(at, || FaultText { label, trace: text(), story: format!("{at} {}.", text()) });
    }

    fn unix_time(&self) -> UnixTime {
        UnixTime::from_nanos(FIRST_UNIX_NS + self.now().0)
    }

    fn machine_names(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.scenario.cluster.nodes).map(NodeId)
    }

    fn incarnation_of(&self, at: NodeId) -> u32 {
        self.processes[usize::from(at.0)].incarnation
    }

    fn node_at(&self, at: NodeId) -> Option<&Node<AnyService>> {
        self.processes[usize::from(at.0)].node.as_ref()
    }

    fn machine(&self, at: NodeId) -> &Machine {
        &self.fleet.machines[usize::from(at.0)]
    }

    fn has_process(&self, at: NodeId) -> bool {
        self.machine(at).driver.is_some()
    }

    fn directory(&mut self, at: NodeId) -> &mut Directory {
        &mut self.fleet.machines[usize::from(at.0)].image.directory
    }

    fn driver(&mut self, at: NodeId) -> &mut Driver {
        self.fleet.machines[usize::from(at.0)].driver.as_mut().expect("a process runs")
    }
}
