//! The processes of the members and the links between them, and what faults do to both.

use super::parser::{DevCommand, MemberFault, Target};
use crate::{exit::CommandError, process::output::notice, server::fault_variable};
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
    /// The faults of calls.
    pub faults: Option<String>,
    /// Whether Ctrl-C and Ctrl-Z reach the members. A command needs its cluster until it has cleaned up.
    pub shares_terminal: bool,
    /// Ends the wait of a fault.
    pub has_stop_signal: Arc<AtomicBool>,
}

/// A member that is paused or has no process.
struct Outage {
    is_pause: bool,
    /// The word that has named the member.
    target: Target,
    until: Time,
}

pub struct Members {
    pub cluster: LocalCluster,
    startup_options: MemberOptions,
    peers: Vec<SocketAddr>,
    relay: Relay,
    outages: BTreeMap<u8, Outage>,
    /// Until when each link is cut.
    cuts: BTreeMap<(u8, u8), Time>,
    /// The first member that has ended uncleanly, other than by a fault.
    pub first_failed: Option<u8>,
    pub clock: Clock,
}

impl Members {
    /// `peers` has the peer address of each member of `cluster`.
    pub fn start(
        cluster: LocalCluster,
        peers: Vec<SocketAddr>,
        startup_options: MemberOptions,
    ) -> Result<Self, CommandError> {
        let relay = Relay::start(&peers, Ipv4Addr::LOCALHOST, 0);
        let relay = relay.map_err(|error| CommandError::system("start the relay", error))?;
        let (outages, cuts, first_failed, clock) = Default::default();
        let mut members = Self { cluster, startup_options, peers, relay, outages, cuts, first_failed, clock };
        members.cluster.ids().try_for_each(|id| members.spawn(id))?;
        Ok(members)
    }

    fn spawn(&mut self, id: u8) -> Result<(), CommandError> {
        let mut command = self.cluster.get(id).serve_command();
        let mut log = self.startup_options.log.clone();
        if let Some(faults) = &self.startup_options.faults {
            command.env(fault_variable::VARIABLE, faults);
            log += &format!(",{LOG_TARGET}=warn");
        }
        command.args(["--init", "--log", &log]);
        for (other, peer) in (0..).zip(&self.peers).filter(|(other, _)| *other != id) {
            command.arg(format!("--detour={peer}={}", self.relay.address(id, other)));
        }
        if !self.startup_options.shares_terminal {
            command.process_group(0);
        }
        self.cluster.get_mut(id).spawn(&mut command)?;
        self.outages.remove(&id);
        Ok(())
    }

    /// Ends the faults that are due, and reports each member that has ended by itself.
    pub fn advance(&mut self) {
        let now = self.clock.now();
        for id in self.cluster.ids() {
            let member = self.cluster.get_mut(id);
            if let Some(status) = member.exit_status() {
                let how = describe_exit(status);
                let log = member.log_file.display();
                notice(format_args!("n{id} has stopped ({how}); its log is {log}"));
                if status.code().is_some_and(|code| code != 0) {
                    notice(format_args!("  {}", member.last_log_line()));
                }
                notice(format_args!("to start it again:  ios dev fault restart n{id}"));
                self.first_failed = self.first_failed.or((!status.success()).then_some(id));
                self.outages.insert(id, Outage { is_pause: false, target: Target::Member(id), until: Time::NEVER });
            } else if let Some(outage) = self.outages.get_mut(&id).filter(|outage| outage.until <= now) {
                outage.until = Time::NEVER;
                if let Err(error) = self.end_outage(id) {
                    notice(format_args!("ios: {error}"));
                }
            }
        }
        for ((from, to), _) in self.cuts.extract_if(.., |_, until| *until <= now) {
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

    pub fn is_whole(&self) -> bool {
        self.outages.is_empty() && self.cuts.is_empty()
    }

    pub fn running(&self) -> impl Iterator<Item = u8> {
        self.cluster.ids().filter(|id| !self.outages.contains_key(id))
    }

    /// Whom a member follows, if it answers. Unlike a request for the status, this needs no login.
    fn leader_of(&self, id: u8) -> Option<Option<u8>> {
        match send_request(self.cluster.get(id).target(), &ClientRequest::new(1, Body::Hello), RESPONSE_TIMEOUT) {
            Ok(ClientResponse::Welcome { leader, .. }) => Some(leader.map(|leader| leader.0)),
            _ => None,
        }
    }

    /// The leader with the most followers, and whether all running members follow it.
    pub fn leader(&self) -> Option<(u8, bool)> {
        let opinions = BTreeMap::from_iter(self.running().map(|id| (id, self.leader_of(id).flatten())));
        let leaders = opinions.iter().filter(|(id, leader)| **leader == Some(**id));
        let counted = leaders.map(|(id, leader)| (opinions.values().filter(|it| *it == leader).count(), *id));
        counted.max().map(|(count, id)| (id, count == opinions.len()))
    }

    fn wait_for<T>(&mut self, failure: &str, probe: impl Fn(&Self) -> Option<T>) -> Result<T, String> {
        let deadline = self.clock.now() + WAIT_MAX;
        loop {
            self.advance();
            if let Some(found) = probe(self) {
                return Ok(found);
            }
            let is_hopeless =
                self.running().next().is_none() && self.outages.values().all(|it| it.until == Time::NEVER);
            if is_hopeless
                || self.startup_options.has_stop_signal.load(Ordering::Acquire)
                || self.clock.now() > deadline
            {
                return Err(failure.to_owned());
            }
            #[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The members that a word means, if those in `taken` are named already.
    fn resolve(&mut self, target: Target, taken: &BTreeSet<u8>) -> Result<Vec<u8>, String> {
        let leader = match target {
            Target::Member(id) => return Ok(vec![id]),
            Target::Others => return Ok(self.cluster.ids().filter(|id| !taken.contains(id)).collect()),
            _ => self.wait_for("no member leads; name one, such as n0", Self::leader)?.0,
        };
        let follower = self.running().find(|id| *id != leader && !taken.contains(id));
        Ok(vec![if target == Target::Leader { leader } else { follower.ok_or("no further follower runs")? }])
    }

    /// Returns when the fault has begun, and says what it has done.
    pub fn inject(&mut self, fault: &MemberFault) -> Result<String, String> {
        self.advance();
        let (done, length) = match *fault {
            MemberFault::Heal => {
                self.cuts.clear();
                self.relay.heal();
                ("healed".to_owned(), None)
            }
            MemberFault::Partition(ref groups, length) => (self.partition(groups, length)?, length),
            MemberFault::Process(verb @ (DevCommand::Restart | DevCommand::Resume), target, _) => {
                (self.bring_back(verb == DevCommand::Resume, target)?, None)
            }
            MemberFault::Process(verb, target, length) => (self.take_down(verb, target, length)?, length),
        };
        Ok(length.map_or(done.clone(), |length| format!("{done} for {length}")))
    }

    fn end_of(&mut self, length: Option<Nanos>) -> Time {
        length.map_or(Time::NEVER, |length| self.clock.now() + length)
    }

    fn take_down(&mut self, verb: DevCommand, target: Target, length: Option<Nanos>) -> Result<String, String> {
        let mut ids = self.resolve(target, &BTreeSet::new())?;
        let named = names(&ids);
        ids.retain(|id| self.outages.get(id).is_none_or(|outage| outage.is_pause && verb == DevCommand::Crash));
        for &id in &ids {
            let member = self.cluster.get_mut(id);
            match verb {
                DevCommand::Crash => _ = member.kill(),
                DevCommand::Stop => _ = member.stop(),
                _ => member.signal(Signal::STOP).map_err(|error| error.to_string())?,
            }
            let until = self.end_of(length);
            self.outages.insert(id, Outage { is_pause: verb == DevCommand::Pause, target, until });
        }
        match verb {
            _ if ids.is_empty() => Err(format!("{named}: down or paused already")),
            DevCommand::Crash => Ok(format!("{} crashed", names(&ids))),
            DevCommand::Stop => Ok(format!("{} stopped", names(&ids))),
            _ => Ok(format!("{} paused", names(&ids))),
        }
    }

    /// A role means the member that had it when it went down.
    fn bring_back(&mut self, is_pause: bool, target: Target) -> Result<String, String> {
        let outages = self.outages.iter().filter(|(_, outage)| outage.is_pause == is_pause);
        let candidates = Vec::from_iter(outages.map(|(id, _)| *id));
        let is_meant = |id: &u8| [Target::Others, Target::Member(*id), self.outages[id].target].contains(&target);
        let ids = Vec::from_iter(candidates.iter().copied().filter(is_meant));
        if ids.is_empty() {
            let state = if is_pause { "paused" } else { "down" };
            return Err(match candidates.is_empty() {
                true => format!("no member is {state}"),
                false => format!("that member is not {state}. These are: {}", names(&candidates)),
            });
        }
        for &id in &ids {
            let address = self.cluster.get(id).client;
            if !is_pause && TcpStream::connect(address).is_ok() {
                return Err(format!("another process listens at {address}, perhaps n{id} started by hand; stop it"));
            }
            self.end_outage(id).map_err(|error| error.message)?;
        }
        for &id in &ids {
            let has_settled = |it: &Self| (it.outages.contains_key(&id) || it.leader_of(id).is_some()).then_some(());
            if self.wait_for("", has_settled).is_err() || self.outages.contains_key(&id) {
                return Err(format!("n{id} does not answer: {}", self.cluster.get(id).last_log_line()));
            }
        }
        Ok(format!("{} {}", names(&ids), if is_pause { "resumed" } else { "restarted" }))
    }

    fn partition(&mut self, groups: &[Vec<Target>], length: Option<Nanos>) -> Result<String, String> {
        let words = groups.iter().enumerate().flat_map(|(side, group)| group.iter().map(move |word| (side, *word)));
        let mut words = Vec::from_iter(words);
        let mut sides = vec![Vec::new(); groups.len()];
        words.sort_by_key(|(_, word)| (*word == Target::Others, *word == Target::Follower));
        let mut taken = BTreeSet::new();
        for (side, word) in words {
            for id in self.resolve(word, &taken)? {
                if !taken.insert(id) {
                    return Err(format!("n{id} is named twice"));
                }
                sides[side].push(id);
            }
        }
        if sides.iter().any(Vec::is_empty) {
            return Err("no member is left for `rest`".to_owned());
        }
        let until = self.end_of(length);
        for side in &sides {
            for (&from, &to) in side.iter().flat_map(|from| taken.iter().map(move |to| (from, to))) {
                if !side.contains(&to) {
                    self.cuts.entry((from, to)).and_modify(|end| *end = until.max(*end)).or_insert(until);
                    self.relay.set(from, to, LinkConditions { delivery: Delivery::Drop, ..LinkConditions::default() });
                }
            }
        }
        Ok(format!("partitioned {}", Vec::from_iter(sides.iter().map(|side| names(side))).join(" | ")))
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

fn names(ids: &[u8]) -> String {
    Vec::from_iter(ids.iter().map(|id| format!("n{id}"))).join(" ")
}
