//! Runs the member processes of `ios dev` and the links between them, and injects faults into both.

use super::parser::{MemberFault, ProcessAction, Target};
use crate::{exit::CommandError, process::output::print_notice, server::fault_variable};
use iosdb_client::driver::send_request;
use iosdb_core::{
    Nanos, Time,
    message::{Body, ClientRequest, ClientResponse},
};
use iosdb_gateway::faults::LOG_TARGET;
use iosdb_harness::{
    LocalCluster, describe_exit,
    relay::{Delivery, LinkConditions, Relay},
};
use iosdb_net::clock::Clock;
use rustix::process::Signal;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::process::CommandExt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long a fault waits for a leader, or for a member that it has started.
const WAIT_MAX: Nanos = Nanos::secs(20);
const RESPONSE_TIMEOUT: Nanos = Nanos::millis(500);
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How the members are run.
pub struct MemberOptions {
    pub log: String,
    /// The control socket of `ios dev`. The members name it in the commands that `ios doctor` prints.
    pub socket: PathBuf,
    /// The faults of calls, as the value of the members' environment variable.
    pub faults: Option<String>,
    /// Whether Ctrl-C and Ctrl-Z reach the members. They must not if `ios dev` runs a user's command, because that
    /// command needs its cluster until it has cleaned up.
    pub shares_terminal: bool,
    /// Set by a stop signal. It aborts any wait for a leader or a member.
    pub has_stop_signal: Arc<AtomicBool>,
}

/// A member that is paused or has no process.
struct Outage {
    is_pause: bool,
    /// How the fault command has named the member, for example as `leader`.
    target: Target,
    until: Time,
}

pub struct Members {
    pub cluster: LocalCluster,
    options: MemberOptions,
    peers: Vec<SocketAddr>,
    relay: Relay,
    outages: BTreeMap<u8, Outage>,
    /// Until when each link is cut.
    links_cut_until: BTreeMap<(u8, u8), Time>,
    /// The first member that has exited with an error, other than by an injected fault.
    pub first_failed: Option<u8>,
    pub clock: Clock,
}

impl Members {
    /// `peers` has the peer address of each member of `cluster`.
    pub fn start(cluster: LocalCluster, peers: Vec<SocketAddr>, options: MemberOptions) -> Result<Self, CommandError> {
        let relay = Relay::start(&peers, Ipv4Addr::LOCALHOST, 0);
        let relay = relay.map_err(|error| CommandError::system("start the relay", error))?;
        let outages = BTreeMap::new();
        let cuts = BTreeMap::new();
        let first_failed = None;
        let clock = Clock::default();
        let mut members = Self { cluster, options, peers, relay, outages, links_cut_until: cuts, first_failed, clock };
        members.cluster.ids().try_for_each(|id| members.spawn(id))?;
        Ok(members)
    }

    fn spawn(&mut self, id: u8) -> Result<(), CommandError> {
        let mut command = self.cluster.get(id).serve_command();
        let mut log = self.options.log.clone();
        if let Some(faults) = &self.options.faults {
            command.env(fault_variable::VARIABLE, faults);
            log += &format!(",{LOG_TARGET}=warn");
        }
        command.args(["--init", "--log", &log, "--dev-socket"]).arg(&self.options.socket);
        for (other, peer) in (0..).zip(&self.peers).filter(|(other, _)| *other != id) {
            command.arg(format!("--detour={peer}={}", self.relay.address(id, other)));
        }
        if !self.options.shares_terminal {
            command.process_group(0);
        }
        self.cluster.get_mut(id).spawn(&mut command)?;
        self.outages.remove(&id);
        Ok(())
    }

    /// Heals the faults whose time is up, and reports each member that has exited by itself.
    pub fn advance(&mut self) {
        let now = self.clock.now();
        for id in self.cluster.ids() {
            let member = self.cluster.get_mut(id);
            if let Some(status) = member.exit_status() {
                let exit_description = describe_exit(status);
                let log = member.log_file.display();
                print_notice(format_args!("n{id} has stopped ({exit_description}); its log is {log}"));
                if status.code().is_some_and(|code| code != 0) {
                    print_notice(format_args!("  {}", member.last_log_line()));
                }
                print_notice(format_args!("to start it again:  ios dev fault restart n{id}"));
                self.first_failed = self.first_failed.or((!status.success()).then_some(id));
                self.outages.insert(id, Outage { is_pause: false, target: Target::Member(id), until: Time::NEVER });
            } else if let Some(outage) = self.outages.get_mut(&id).filter(|outage| outage.until <= now) {
                outage.until = Time::NEVER;
                if let Err(error) = self.end_outage(id) {
                    print_notice(format_args!("ios: {error}"));
                }
            }
        }
        for ((from, to), _) in self.links_cut_until.extract_if(.., |_, until| *until <= now) {
            self.relay.set(from, to, LinkConditions::default());
        }
    }

    fn end_outage(&mut self, id: u8) -> Result<(), CommandError> {
        if self.cluster.get(id).pid().is_none() {
            return self.spawn(id);
        }
        self.outages.remove(&id);
        Ok(self.cluster.get(id).signal(Signal::CONT)?)
    }

    /// Whether all members run and no link is cut.
    pub fn has_no_faults(&self) -> bool {
        self.outages.is_empty() && self.links_cut_until.is_empty()
    }

    pub fn running(&self) -> impl Iterator<Item = u8> {
        self.cluster.ids().filter(|id| !self.outages.contains_key(id))
    }

    /// The leader that member `id` knows, if any. The outer `None` means that the member does not respond. This uses
    /// `Hello`, because unlike a status request it needs no login.
    fn leader_known_to(&self, id: u8) -> Option<Option<u8>> {
        match send_request(self.cluster.get(id).target(), &ClientRequest::new(1, Body::Hello), RESPONSE_TIMEOUT) {
            Ok(ClientResponse::Welcome { leader, .. }) => Some(leader.map(|leader| leader.0)),
            _ => None,
        }
    }

    /// The leader with the most followers, and whether all running members follow it.
    pub fn leader(&self) -> Option<(u8, bool)> {
        let known_leaders = BTreeMap::from_iter(self.running().map(|id| (id, self.leader_known_to(id).flatten())));
        let leaders = known_leaders.iter().filter(|(id, leader)| **leader == Some(**id));
        let follower_counts =
            leaders.map(|(id, leader)| (known_leaders.values().filter(|followed| *followed == leader).count(), *id));
        follower_counts.max().map(|(count, id)| (id, count == known_leaders.len()))
    }

    fn wait_for<T>(&mut self, failure: &str, probe: impl Fn(&Self) -> Option<T>) -> Result<T, String> {
        let deadline = self.clock.now() + WAIT_MAX;
        loop {
            self.advance();
            if let Some(found) = probe(self) {
                return Ok(found);
            }
            let is_hopeless =
                self.running().next().is_none() && self.outages.values().all(|outage| outage.until == Time::NEVER);
            if is_hopeless || self.options.has_stop_signal.load(Ordering::Acquire) || self.clock.now() > deadline {
                return Err(failure.to_owned());
            }
            #[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The members that `target` stands for. `rest` and `follower` exclude those in `assigned`, which are already
    /// named.
    fn resolve_target(&mut self, target: Target, assigned: &BTreeSet<u8>) -> Result<Vec<u8>, String> {
        let leader = match target {
            Target::Member(id) => return Ok(vec![id]),
            Target::Others => return Ok(self.cluster.ids().filter(|id| !assigned.contains(id)).collect()),
            _ => self.wait_for("the cluster has no leader; name a member instead, such as n0", Self::leader)?.0,
        };
        let follower = self.running().find(|id| *id != leader && !assigned.contains(id));
        Ok(vec![if target == Target::Leader { leader } else { follower.ok_or("no other follower is running")? }])
    }

    /// Injects a fault. Returns once it has begun, with a description of what was done.
    pub fn inject(&mut self, fault: &MemberFault) -> Result<String, String> {
        self.advance();
        let (description, fault_duration) = match *fault {
            MemberFault::Heal => {
                self.links_cut_until.clear();
                self.relay.heal();
                ("healed".to_owned(), None)
            }
            MemberFault::Partition(ref groups, fault_duration) => {
                (self.partition(groups, fault_duration)?, fault_duration)
            }
            MemberFault::Process(action @ (ProcessAction::Restart | ProcessAction::Resume), target, _) => {
                (self.resume_or_restart(action == ProcessAction::Resume, target)?, None)
            }
            MemberFault::Process(action, target, fault_duration) => {
                (self.take_down(action, target, fault_duration)?, fault_duration)
            }
        };
        Ok(fault_duration.map_or(description.clone(), |fault_duration| format!("{description} for {fault_duration}")))
    }

    fn fault_end_time(&mut self, fault_duration: Option<Nanos>) -> Time {
        fault_duration.map_or(Time::NEVER, |fault_duration| self.clock.now() + fault_duration)
    }

    fn take_down(
        &mut self,
        action: ProcessAction,
        target: Target,
        fault_duration: Option<Nanos>,
    ) -> Result<String, String> {
        let mut ids = self.resolve_target(target, &BTreeSet::new())?;
        let named = member_names(&ids);
        ids.retain(|id| self.outages.get(id).is_none_or(|outage| outage.is_pause && action == ProcessAction::Crash));
        for &id in &ids {
            let member = self.cluster.get_mut(id);
            match action {
                ProcessAction::Crash => _ = member.kill(),
                ProcessAction::Stop => _ = member.stop(),
                _ => member.signal(Signal::STOP).map_err(|error| error.to_string())?,
            }
            let until = self.fault_end_time(fault_duration);
            self.outages.insert(id, Outage { is_pause: action == ProcessAction::Pause, target, until });
        }
        match action {
            _ if ids.is_empty() => Err(format!("{named}: already down or paused")),
            ProcessAction::Crash => Ok(format!("{} crashed", member_names(&ids))),
            ProcessAction::Stop => Ok(format!("{} stopped", member_names(&ids))),
            _ => Ok(format!("{} paused", member_names(&ids))),
        }
    }

    /// Resumes paused members if `is_pause` is set, and otherwise restarts stopped ones. A role such as `leader` means
    /// the member that was taken down under that name.
    fn resume_or_restart(&mut self, is_pause: bool, target: Target) -> Result<String, String> {
        let outages = self.outages.iter().filter(|(_, outage)| outage.is_pause == is_pause);
        let candidates = Vec::from_iter(outages.map(|(id, _)| *id));
        let is_selected = |id: &u8| [Target::Others, Target::Member(*id), self.outages[id].target].contains(&target);
        let ids = Vec::from_iter(candidates.iter().copied().filter(is_selected));
        if ids.is_empty() {
            let state = if is_pause { "paused" } else { "down" };
            return Err(match candidates.is_empty() {
                true => format!("no member is {state}"),
                false => format!("that member is not {state}. These are: {}", member_names(&candidates)),
            });
        }
        for &id in &ids {
            let address = self.cluster.get(id).client;
            if !is_pause && TcpStream::connect(address).is_ok() {
                return Err(format!(
                    "another process is listening at {address}, perhaps n{id} started by hand; stop that process first"
                ));
            }
            self.end_outage(id).map_err(|error| error.message)?;
        }
        for &id in &ids {
            let has_settled = |members: &Self| {
                (members.outages.contains_key(&id) || members.leader_known_to(id).is_some()).then_some(())
            };
            if self.wait_for("", has_settled).is_err() || self.outages.contains_key(&id) {
                return Err(format!("n{id} does not respond: {}", self.cluster.get(id).last_log_line()));
            }
        }
        Ok(format!("{} {}", member_names(&ids), if is_pause { "resumed" } else { "restarted" }))
    }

    fn partition(&mut self, groups: &[Vec<Target>], fault_duration: Option<Nanos>) -> Result<String, String> {
        let targets =
            groups.iter().enumerate().flat_map(|(side, group)| group.iter().map(move |target| (side, *target)));
        let mut targets = Vec::from_iter(targets);
        let mut sides = vec![Vec::new(); groups.len()];
        // Resolve `follower` after the named members and `rest` last, because both exclude the members already taken.
        targets.sort_by_key(|(_, target)| (*target == Target::Others, *target == Target::Follower));
        let mut assigned = BTreeSet::new();
        for (side, target) in targets {
            for id in self.resolve_target(target, &assigned)? {
                if !assigned.insert(id) {
                    return Err(format!("n{id} is named twice"));
                }
                sides[side].push(id);
            }
        }
        if sides.iter().any(Vec::is_empty) {
            return Err("no member is left for `rest`".to_owned());
        }
        let until = self.fault_end_time(fault_duration);
        for side in &sides {
            for (&from, &to) in side.iter().flat_map(|from| assigned.iter().map(move |to| (from, to))) {
                if !side.contains(&to) {
                    self.links_cut_until.entry((from, to)).and_modify(|end| *end = until.max(*end)).or_insert(until);
                    self.relay.set(from, to, LinkConditions { delivery: Delivery::Drop, ..LinkConditions::default() });
                }
            }
        }
        Ok(format!("partitioned {}", Vec::from_iter(sides.iter().map(|side| member_names(side))).join(" | ")))
    }

    /// Stops all members in an orderly way.
    pub fn stop(&mut self) {
        self.relay.heal();
        self.cluster.members().iter().for_each(|member| _ = member.signal(Signal::CONT));
        for id in self.cluster.ids() {
            let has_failed = self.cluster.get_mut(id).stop().is_some_and(|status| !status.success());
            self.first_failed = self.first_failed.or(has_failed.then_some(id));
        }
    }
}

fn member_names(ids: &[u8]) -> String {
    Vec::from_iter(ids.iter().map(|id| format!("n{id}"))).join(" ")
}
