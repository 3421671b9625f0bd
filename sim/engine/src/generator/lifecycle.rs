//! The profile `lifecycle`: one or two sequences of disasters and operator mistakes, mixed with crashes and partitions.

use super::Sampler;
use crate::scenario::Scenario;
use std::fmt::Display;

/// The milliseconds that a starting member needs to listen for an existing cluster, and that a takeover needs to query
/// the other members.
const LISTEN_MILLIS: u64 = 2500;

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
    let text = format!(
        "lifecycle\nseed {seed}\ncluster nodes={} spares=1 clients=1 window=8 heartbeat=125ms scrub_pause=0s \
         participant_read={}\nnetwork delay=1ms..{}ms\ndisk latency=100us..{}ms\n",
        size + 1,
        rng.pick(&["off", "off", "on"]),
        rng.log_uniform(2, 30),
        rng.log_uniform(1, 10),
    );
    let mut writer = PlanWriter { rng, members, spare: format!("n{size}"), now: LISTEN_MILLIS, text };
    let disturbs_bootstrap = writer.rng.one_in(6);
    if disturbs_bootstrap {
        writer.wipe_during_bootstrap();
    }
    for _ in u64::from(disturbs_bootstrap)..*writer.rng.pick(&[1, 1, 2]) {
        writer.advance_time(500, 2000);
        match writer.rng.range(0, 9) {
            0 => writer.rebuild_one_by_one(),
            1 => writer.old_machine_returns(),
            2 => writer.roll_back(),
            3 => writer.fork_from_old_copy(),
            4 => writer.clone_machine(),
            5 | 6 => writer.lose_site(),
            7 => writer.force_new_cluster_on_all(),
            8 => writer.restore_backup(),
            _ => writer.change_member(),
        }
    }
    let run = writer.now + 1000;
    (0..writer.rng.range(0, 3)).for_each(|_| writer.crash_or_isolation(run));
    format!("{}run {run}ms", writer.text).parse().expect("the lines are valid")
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
            match self.rng.one_in(3) {
                true => self.write_line(format!("unpack {source}")),
                false => self.for_each_machine(&self.members.clone(), "unpack @", 300),
            }
        }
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
