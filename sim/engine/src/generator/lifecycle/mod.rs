//! The profile `lifecycle`: one or two sequences of disasters and operator mistakes, mixed with crashes and partitions.

mod decisions;

use super::{SLOW_BACKOFF, Sampler, clients::add_clients, cluster::generate_workload, sampler::Substream};
use crate::scenario::{Cluster, Scenario};
use std::fmt::Display;

/// The milliseconds that a starting member needs to listen for an existing cluster, and that a takeover needs to query
/// the other members.
const LISTEN_MILLIS: u64 = 2500;

/// How long a plan sometimes stays in its final state, so that the oracles see whether two clusters go on serving.
const LINGER_MILLIS: u64 = 17_000;

/// The number of plain operations of all clients together.
const OPERATIONS: u64 = 60;

/// Writes the lines of a plan as text, in the syntax of scenario files.
struct PlanWriter<'d> {
    rng: &'d mut Sampler,
    /// The names of the first machines, in random order.
    members: Vec<String>,
    spare: String,
    /// The time of the next line, in milliseconds.
    now: u64,
    text: String,
}

pub(super) fn lifecycle_scenario(rng: &mut Sampler, seed: u64) -> Scenario {
    let size = *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 5]);
    let mut members = Vec::new();
    (0..size).for_each(|id| members.insert(rng.range(0, id) as usize, format!("n{id}")));
    let is_slow = rng.one_in(5);
    let roles = match size {
        3.. if rng.one_in(4) => format!(" roles=n{}:{}", size - 1, rng.pick(&["reader", "tiebreaker", "preferred"])),
        _ => String::new(),
    };
    let text = format!(
        "lifecycle\nseed {seed}\ncluster nodes={} spares=1 clients=1 window=8 heartbeat=125ms scrub_pause=0s \
         participant_read={}{roles}\nnetwork delay={}\ndisk latency=100us..{}ms\n",
        size + 1,
        rng.pick(&["off", "off", "on"]),
        if is_slow { format!("30ms..{}ms", rng.range(40, 120)) } else { format!("1ms..{}ms", rng.log_uniform(2, 30)) },
        rng.log_uniform(1, if is_slow { 100 } else { 10 }),
    );
    let mut writer = PlanWriter { rng, members, spare: format!("n{size}"), now: LISTEN_MILLIS, text };
    let disturbs_bootstrap = writer.rng.one_in(6);
    if disturbs_bootstrap {
        writer.wipe_during_bootstrap();
    }
    let has_conflicting_decisions = size > 1 && Sampler::substream(seed, Substream::Decisions).one_in(4);
    if has_conflicting_decisions {
        writer.decide_in_conflict();
    }
    let has_returning_members =
        !has_conflicting_decisions && Sampler::substream(seed, Substream::ReturningMembers).one_in(6);
    if has_returning_members {
        writer.return_after_takeover();
    }
    let disasters = [disturbs_bootstrap, has_conflicting_decisions, has_returning_members];
    let mut disasters = disasters.map(u64::from).iter().sum();
    if disasters == 0 && size >= 3 && Sampler::substream(seed, Substream::PartialRollback).one_in(10) {
        writer.roll_back_around_minority();
        disasters += 1;
    }
    for _ in disasters..*writer.rng.pick(&[1, 1, 2]) {
        writer.advance_time(500, 2000);
        match writer.rng.range(0, 14) {
            0 => writer.rebuild_one_by_one(),
            1 => writer.old_machine_returns(),
            2 => writer.roll_back(),
            3 => writer.fork_from_old_copy(),
            4 => writer.clone_machine(),
            5 | 6 => writer.lose_site(),
            7 => writer.force_new_cluster_on_all(),
            8 => writer.restore_backup(),
            9 => writer.force_copy(),
            10 => writer.take_over_during_slow_start(),
            11 => writer.take_over_on_learner(),
            12 => writer.take_over_twice(),
            13 => writer.abandon_takeover(),
            _ => writer.change_member(),
        }
    }
    let run = writer.now + 1000;
    (0..writer.rng.range(0, 3)).for_each(|_| writer.crash_or_isolation(run));
    if writer.rng.one_in(4) {
        writer.lose_first_network(run);
    }
    let mut scenario = format!("{}run {run}ms", writer.text).parse().expect("the lines are valid");
    add_fleet_clients(seed, &mut scenario);
    scenario
}

/// Gives two seeds of three the clients of the other profiles, except those that would disturb the fleet's probes or
/// its operator.
fn add_fleet_clients(seed: u64, scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(seed, Substream::FleetClients);
    if rng.one_in(3) {
        return;
    }
    scenario.cluster.clients = rng.range(1, 3) as u8;
    scenario.cluster.client_backoff = SLOW_BACKOFF;
    scenario.workload = generate_workload(rng, &scenario.cluster, scenario.run, OPERATIONS);
    add_clients(seed, false, scenario);
    let workload = &mut scenario.workload;
    workload.random_clients = 0;
    workload.shared_keys = false;
    workload.alarms = false;
    workload.etcd.changes_members = false;
    scenario.cluster.quota_bytes = Cluster::default().quota_bytes;
}

impl PlanWriter<'_> {
    fn write_line(&mut self, action: impl Display) {
        self.text += &format!("at {}ms {action}\n", self.now);
    }

    /// Advances the time of the next line by `min` to `max` milliseconds.
    fn advance_time(&mut self, min: u64, max: u64) {
        self.now += self.rng.range(min / 10, max / 10) * 10;
    }

    fn any_member(&mut self) -> String {
        self.rng.pick(&self.members).clone()
    }

    fn pick_text(&mut self, options: &[&'static str]) -> &'static str {
        self.rng.pick::<&str>(options)
    }

    /// Adds `action` for each of the machines, with the machine's name in place of `@`. A `;` separates several
    /// actions. Up to `pause_max` milliseconds pass after each machine.
    fn for_each_machine(&mut self, machines: &[String], action: &str, pause_max: u64) {
        for machine in machines {
            action.split(';').for_each(|action| self.write_line(action.replace('@', machine)));
            self.advance_time(0, pause_max);
        }
    }

    fn crash_or_isolation(&mut self, run: u64) {
        self.now = self.rng.range(LISTEN_MILLIS, run);
        let machine = self.any_member();
        let time = self.rng.log_uniform(20, 4000);
        let fault =
            self.pick_text(&["crash @", "crash @ power", "isolate @", "crash all power"]).replace('@', &machine);
        if self.rng.coin() {
            return self.write_line(format!("{fault} for={time}ms"));
        }
        let event = self.pick_text(&["syncs", "writes", "sends Hello"]);
        let nth = self.rng.range(1, 40);
        self.text += &format!("when {machine} {event} nth={nth} {fault} for={time}ms\n");
    }

    /// Some machines can be reached only at their second peer URL from now on.
    fn lose_first_network(&mut self, run: u64) {
        self.now = self.rng.range(0, run);
        let count = self.rng.range(1, self.members.len() as u64) as usize;
        self.for_each_machine(&self.members.clone()[..count], "lose-network @", 0);
    }

    fn wipe_during_bootstrap(&mut self) {
        let late = self.any_member();
        let wiped = self.any_member();
        if self.rng.coin() {
            let nth = self.rng.range(1, 8);
            return self.text += &format!("when {wiped} sends Hello nth={nth} wipe it\n");
        }
        self.write_line(format!("isolate {late} for=1s"));
        self.advance_time(300, 1200);
        self.write_line(format!("wipe {wiped}"));
    }

    fn rebuild_one_by_one(&mut self) {
        let action = self.pick_text(&["wipe @", "crash @ power;wipe @;restart @", "wipe @;start @ new token=1"]);
        let count = self.rng.range(1, 5).min(self.members.len() as u64) as usize;
        self.for_each_machine(&self.members.clone()[..count], action, 3000);
    }

    /// The cluster is bootstrapped again, without one of its machines or with a single member. Then the machine that
    /// was left out is restarted with its old data.
    fn old_machine_returns(&mut self) {
        let mut others = self.members.clone();
        others.sort();
        let old = if self.rng.coin() { others.remove(others.len() - 1) } else { others.remove(0) };
        self.write_line("crash all");
        others.push(self.spare.clone());
        others.truncate(if self.rng.one_in(3) { 1 } else { others.len() });
        let token = self.pick_text(&["", " token=1"]);
        self.for_each_machine(&others, &format!("wipe @;start @ new {}{token}", others.join(" ")), 100);
        self.advance_time(1000, 5000);
        self.write_line(format!("restart {old}"));
        self.advance_time(1000, 2000);
        if self.rng.one_in(3) {
            self.for_each_machine(&others, "resume @", 100);
        }
    }

    fn roll_back(&mut self) {
        let count = self.rng.range(1, 6).min(self.members.len() as u64) as usize;
        let machines = &self.members.clone()[..count];
        let action = self.pick_text(&["copy @", "copy @;crash @ for=50ms", "copy @;crash leader for=50ms"]);
        self.for_each_machine(machines, action, 2500);
        self.for_each_machine(machines, "restore @", 50);
    }

    /// A minority goes down, and the others continue. Then they are rolled back to that moment, so the intact disks
    /// know nothing of the lost writes either.
    fn roll_back_around_minority(&mut self) {
        let members = self.members.clone();
        let (minority, majority) = members.split_at(members.len() / 2);
        self.advance_time(1500, 4000);
        self.for_each_machine(minority, "crash @", 0);
        let pause_max = *self.rng.pick(&[0, 300]);
        self.for_each_machine(majority, "copy @", pause_max);
        self.advance_time(1500, 3000);
        self.for_each_machine(majority, "crash @;restore @", 0);
        self.for_each_machine(&members, "restart @", 200);
        self.advance_time(2000, 4000);
    }

    /// A member is restored from an old copy of its disk. It can then reach only a minority that was cut off while the
    /// member made the writes that it has now lost.
    fn fork_from_old_copy(&mut self) {
        if self.members.len() < 3 {
            return self.roll_back();
        }
        let victim = self.members[0].clone();
        let minority = self.members[1..=self.members.len() / 2].join(" ");
        self.write_line(format!("partition {minority} | rest"));
        self.write_line(format!("copy {victim}"));
        self.advance_time(1500, 2500);
        self.for_each_machine(&[victim], &format!("crash @;heal;partition @ {minority} | rest;restore @;restart @"), 0);
        self.advance_time(3000, 6000);
        self.write_line("heal");
    }

    fn clone_machine(&mut self) {
        let action = self.pick_text(&[
            "clone @",
            "clone @;crash @ for=300ms",
            "isolate @ for=5s;clone @",
            "isolate # for=3s;clone @;takeover #",
        ]);
        let original = self.any_member();
        self.for_each_machine(&[original], &action.replace('#', &self.spare), 0);
        self.advance_time(1000, 5000);
    }

    fn lose_site(&mut self) {
        let members = self.members.clone();
        let (survivors, lost) = members.split_at(self.rng.range(1, members.len().div_ceil(2) as u64) as usize);
        match self.rng.coin() {
            true => self.write_line(format!("partition {} | rest", survivors.join(" "))),
            false => self.for_each_machine(lost, "crash @ power", 0),
        }
        self.advance_time(0, 1500);
        let action = self.pick_text(&["takeover @", "start @ new force"]);
        let count = if self.rng.one_in(4) { survivors.len() } else { 1 };
        self.for_each_machine(&survivors[..count], action, 0);
        let crash_max = *self.rng.pick(&[80, 2000]);
        self.advance_time(LISTEN_MILLIS, LISTEN_MILLIS + crash_max);
        if self.rng.coin() {
            self.for_each_machine(&survivors[..1], "crash @ power for=100ms", 0);
        }
        self.advance_time(500, 1500);
        self.write_line("heal");
        self.for_each_machine(lost, "restart @", 300);
        if self.rng.one_in(4) {
            self.advance_time(1000, 2000);
            self.for_each_machine(lost, "resume @", 300);
        }
        self.sometimes_linger();
    }

    /// All members but one are frozen, or cut off from each other, and that one takes over. Then the others return at
    /// about the same time, and may still have their links and their leader.
    fn return_after_takeover(&mut self) {
        let members = self.members.clone();
        let (survivor, others) = members.split_first().expect("there is a member");
        self.advance_time(1500, 4000);
        let absence = self.rng.range(LISTEN_MILLIS, 7000);
        let returns_at = self.now + absence;
        let fault = self.pick_text(&["pause", "pause", "isolate"]);
        self.for_each_machine(others, &format!("{fault} @ for={absence}ms"), 20);
        self.advance_time(0, 500);
        self.take_over(survivor);
        self.now = returns_at;
        self.advance_time(1000, 3000);
    }

    fn sometimes_linger(&mut self) {
        if self.rng.coin() {
            self.now += LINGER_MILLIS;
        }
    }

    fn take_over(&mut self, machine: &str) {
        let action = self.pick_text(&["takeover @", "start @ new force", "start @ new force repeat"]);
        self.write_line(action.replace('@', machine));
    }

    /// A copy of a member is started on the spare machine with `--force-new-cluster`, as people do to make a test
    /// system. The operator may forget to change the name.
    fn force_copy(&mut self) {
        let original = self.any_member();
        let spare = self.spare.clone();
        if self.rng.one_in(4) {
            self.write_line(format!("start {original} new force"));
            self.advance_time(LISTEN_MILLIS, 4000);
        }
        let downtime = self.rng.log_uniform(20, 8000);
        let fault = self.pick_text(&["crash @", "crash @", "crash all"]).replace('@', &original);
        let flags = self.pick_text(&["moved renamed force", "moved renamed force", "moved force"]);
        self.write_line(format!("{fault} for={downtime}ms"));
        self.write_line(format!("clone {original}"));
        self.write_line(format!("start {spare} new {spare} token=3 {flags}"));
        self.advance_time(4000, 9000);
    }

    /// One member falls behind. Then all machines lose power, and that member starts with `--force-new-cluster` while
    /// the others are still reading their disks.
    fn take_over_during_slow_start(&mut self) {
        let members = self.members.clone();
        let (stale, others) = members.split_first().expect("there is a member");
        self.advance_time(2000, 4000);
        self.write_line(format!("crash {stale}"));
        self.advance_time(1500, 3000);
        self.write_line("crash all power");
        let opening = self.rng.range(1000, 7000);
        self.for_each_machine(others, &format!("start @ new opening={opening}ms"), 200);
        self.take_over(stale);
        self.advance_time(LISTEN_MILLIS, 8000);
    }

    /// All voters are lost or cut off, and a learner takes over. Then the voters return.
    fn take_over_on_learner(&mut self) {
        let spare = self.spare.clone();
        self.for_each_machine(std::slice::from_ref(&spare), "add-learner @;start @ existing", 0);
        self.advance_time(2000, 7000);
        let fault = self.pick_text(&["crash all power", "partition @ | rest"]);
        self.write_line(fault.replace('@', &spare));
        self.write_line(format!("takeover {spare}"));
        self.advance_time(LISTEN_MILLIS, 5000);
        self.write_line("heal");
        self.for_each_machine(&self.members.clone(), "restart @", 300);
        self.sometimes_linger();
    }

    /// Two members take over while they cannot reach each other, and one of them may add a voter. Then they meet.
    fn take_over_twice(&mut self) {
        let [first, second, ..] = &self.members.clone()[..] else { return self.lose_site() };
        self.advance_time(2000, 4000);
        self.write_line("crash all");
        self.write_line(format!("partition {second} | rest"));
        self.take_over(first);
        self.advance_time(LISTEN_MILLIS + 500, 4000);
        if self.rng.coin() {
            let spare = self.spare.clone();
            self.for_each_machine(&[spare], &format!("wipe @;add @;start @ existing {first}"), 0);
            self.advance_time(500, 3000);
        }
        self.take_over(second);
        self.advance_time(LISTEN_MILLIS + 500, 4000);
        self.write_line("heal");
        if self.rng.one_in(3) {
            self.advance_time(2000, 4000);
            let resumed = if self.rng.coin() { first } else { second };
            self.write_line(format!("resume {resumed}"));
        }
        self.sometimes_linger();
    }

    /// A takeover turns out to be a mistake. The operator resumes some of the old members, and may forget to stop the
    /// survivor.
    fn abandon_takeover(&mut self) {
        let members = self.members.clone();
        let (survivor, others) = members.split_first().expect("there is a member");
        self.advance_time(0, 4000);
        self.write_line("crash all");
        self.take_over(survivor);
        self.advance_time(4000, 5000);
        self.for_each_machine(others, "restart @", 300);
        self.advance_time(1000, 2000);
        if !self.rng.one_in(3) {
            self.write_line(format!("crash {survivor}"));
        }
        let resumed = if others.len() > 2 && self.rng.coin() { &others[1..] } else { others };
        self.for_each_machine(resumed, "resume @", 1000);
        self.advance_time(3000, 6000);
        self.write_line(format!("restart {survivor}"));
        self.sometimes_linger();
    }

    fn force_new_cluster_on_all(&mut self) {
        if self.rng.coin() {
            self.write_line("crash all");
        }
        let pause_max = *self.rng.pick(&[0, 500, 4000]);
        self.for_each_machine(&self.members.clone(), "start @ new force", pause_max);
        self.advance_time(LISTEN_MILLIS, 4000);
    }

    fn restore_backup(&mut self) {
        let source = self.any_member();
        self.write_line(format!("backup {source}"));
        for _ in 0..self.rng.range(1, 2) {
            self.advance_time(1500, 2500);
            match self.rng.range(0, 3) {
                0 => self.write_line(format!("unpack {source}")),
                1 => self.restore_without_one_machine(),
                _ => self.for_each_machine(&self.members.clone(), "unpack @", 300),
            }
        }
    }

    /// The backup is restored while one machine is down. The operator then shortens the list of members, but may leave
    /// out too many, or give only one member a token.
    fn restore_without_one_machine(&mut self) {
        let mut present = self.members.clone();
        present.truncate((present.len() - 1).max(1));
        self.write_line("crash all");
        let token = self.pick_text(&["", " token=4"]);
        self.for_each_machine(&present[..1], &format!("unpack @;start @ new{token}"), 300);
        self.for_each_machine(&present[1..], "unpack @;start @ new", 300);
        self.advance_time(500, 2000);
        let list = if self.rng.one_in(4) { "@".to_owned() } else { present.join(" ") };
        self.for_each_machine(&present, &format!("start @ new {list}"), 1000);
        self.advance_time(1000, 3000);
    }

    /// A machine joins. Later, an initial member may lose its disk, and restart with flags that bootstrap a new
    /// single-member cluster.
    fn change_member(&mut self) {
        let machine = self.any_member();
        let spare = self.spare.clone();
        let action =
            self.pick_text(&["add #;start # existing token=2", "start # existing;add #", "wipe @;start @ auto"]);
        self.for_each_machine(&[machine], &action.replace('#', &spare), 0);
        self.advance_time(500, 3000);
        if self.rng.one_in(3) {
            let initial_member = self.any_member();
            self.for_each_machine(&[initial_member], "wipe @;start @ new @", 0);
        }
    }
}
