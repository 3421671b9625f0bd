//! The profile `lifecycle`: one or two stories of an operator's mistakes and disasters, amid crashes and partitions.

use super::Sampler;
use crate::scenario::Scenario;
use std::fmt::Display;

/// Milliseconds after which a start has listened, or a takeover has asked.
const LISTEN: u64 = 2500;

/// Writes the lines of a plan.
struct Author<'d> {
    rng: &'d mut Sampler,
    /// The names of the first machines, in random order.
    members: Vec<String>,
    spare: String,
    /// In milliseconds.
    now: u64,
    text: String,
}

pub(super) fn lifecycle(rng: &mut Sampler, seed: u64) -> Scenario {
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
    let mut author = Author { rng, members, spare: format!("n{size}"), now: LISTEN, text };
    let is_first_start_hit = author.rng.one_in(6);
    if is_first_start_hit {
        author.wipe_during_bootstrap();
    }
    for _ in u64::from(is_first_start_hit)..*author.rng.pick(&[1, 1, 2]) {
        author.pause(500, 2000);
        match author.rng.range(0, 9) {
            0 => author.rebuild_one_by_one(),
            1 => author.old_machine_returns(),
            2 => author.roll_back(),
            3 => author.fork(),
            4 => author.clone_machine(),
            5 | 6 => author.lose_site(),
            7 => author.force_all(),
            8 => author.restore_backup(),
            _ => author.change_member(),
        }
    }
    let run = author.now + 1000;
    (0..author.rng.range(0, 3)).for_each(|_| author.usual_fault(run));
    format!("{}run {run}ms", author.text).parse().expect("the lines are valid")
}

impl Author<'_> {
    fn line(&mut self, action: impl Display) {
        self.text += &format!("at {}ms {action}\n", self.now);
    }

    fn pause(&mut self, min: u64, max: u64) {
        self.now += self.rng.range(min / 10, max / 10) * 10;
    }

    fn any(&mut self) -> String {
        self.rng.pick(&self.members).clone()
    }

    fn word(&mut self, words: &[&'static str]) -> &'static str {
        self.rng.pick::<&str>(words)
    }

    /// A line for each of these machines, which stands in place of `@`.
    fn each(&mut self, machines: &[String], action: &str, pause_max: u64) {
        for machine in machines {
            action.split(';').for_each(|action| self.line(action.replace('@', machine)));
            self.pause(0, pause_max);
        }
    }

    fn usual_fault(&mut self, run: u64) {
        self.now = self.rng.range(LISTEN, run);
        let machine = self.any();
        let time = self.rng.log_uniform(20, 4000);
        let fault = self.word(&["crash @", "crash @ power", "isolate @", "crash all power"]).replace('@', &machine);
        if self.rng.coin() {
            return self.line(format!("{fault} for={time}ms"));
        }
        let event = self.word(&["syncs", "writes", "sends Hello"]);
        let nth = self.rng.range(1, 40);
        self.text += &format!("when {machine} {event} nth={nth} {fault} for={time}ms\n");
    }

    fn wipe_during_bootstrap(&mut self) {
        let late = self.any();
        let wiped = self.any();
        if self.rng.coin() {
            let nth = self.rng.range(1, 8);
            return self.text += &format!("when {wiped} sends Hello nth={nth} wipe it\n");
        }
        self.line(format!("isolate {late} for=1s"));
        self.pause(300, 1200);
        self.line(format!("wipe {wiped}"));
    }

    fn rebuild_one_by_one(&mut self) {
        let action = self.word(&["wipe @", "crash @ power;wipe @;restart @", "wipe @;start @ new token=1"]);
        let count = self.rng.range(1, 5).min(self.members.len() as u64) as usize;
        self.each(&self.members.clone()[..count], action, 3000);
    }

    /// A cluster is built again, without one machine or as a cluster of one. Then that machine is switched on.
    fn old_machine_returns(&mut self) {
        let mut others = self.members.clone();
        others.sort();
        let old = if self.rng.coin() { others.remove(others.len() - 1) } else { others.remove(0) };
        self.line("crash all");
        others.push(self.spare.clone());
        others.truncate(if self.rng.one_in(3) { 1 } else { others.len() });
        let token = self.word(&["", " token=1"]);
        self.each(&others, &format!("wipe @;start @ new {}{token}", others.join(" ")), 100);
        self.pause(1000, 5000);
        self.line(format!("restart {old}"));
        self.pause(1000, 2000);
        if self.rng.one_in(3) {
            self.each(&others, "resume @", 100);
        }
    }

    fn roll_back(&mut self) {
        let count = self.rng.range(1, 6).min(self.members.len() as u64) as usize;
        let machines = &self.members.clone()[..count];
        let action = self.word(&["copy @", "copy @;crash @ for=50ms", "copy @;crash leader for=50ms"]);
        self.each(machines, action, 2500);
        self.each(machines, "restore @", 50);
    }

    /// An old copy meets only members that have missed what it has forgotten.
    fn fork(&mut self) {
        if self.members.len() < 3 {
            return self.roll_back();
        }
        let victim = self.members[0].clone();
        let minority = self.members[1..=self.members.len() / 2].join(" ");
        self.line(format!("partition {minority} | rest"));
        self.line(format!("copy {victim}"));
        self.pause(1500, 2500);
        self.each(&[victim], &format!("crash @;heal;partition @ {minority} | rest;restore @;restart @"), 0);
        self.pause(3000, 6000);
        self.line("heal");
    }

    fn clone_machine(&mut self) {
        let action = self.word(&[
            "clone @",
            "clone @;crash @ for=300ms",
            "isolate @ for=5s;clone @",
            "isolate # for=3s;clone @;takeover #",
        ]);
        let original = self.any();
        self.each(&[original], &action.replace('#', &self.spare), 0);
        self.pause(1000, 5000);
    }

    fn lose_site(&mut self) {
        let members = self.members.clone();
        let (left, lost) = members.split_at(self.rng.range(1, members.len().div_ceil(2) as u64) as usize);
        match self.rng.coin() {
            true => self.line(format!("partition {} | rest", left.join(" "))),
            false => self.each(lost, "crash @ power", 0),
        }
        self.pause(0, 1500);
        let action = self.word(&["takeover @", "start @ new force"]);
        let count = if self.rng.one_in(4) { left.len() } else { 1 };
        self.each(&left[..count], action, 0);
        let crash_max = *self.rng.pick(&[80, 2000]);
        self.pause(LISTEN, LISTEN + crash_max);
        if self.rng.coin() {
            self.each(&left[..1], "crash @ power for=100ms", 0);
        }
        self.pause(500, 1500);
        self.line("heal");
        self.each(lost, "restart @", 300);
        if self.rng.one_in(4) {
            self.pause(1000, 2000);
            self.each(lost, "resume @", 300);
        }
    }

    fn force_all(&mut self) {
        if self.rng.coin() {
            self.line("crash all");
        }
        let pause_max = *self.rng.pick(&[0, 500, 4000]);
        self.each(&self.members.clone(), "start @ new force", pause_max);
        self.pause(LISTEN, 4000);
    }

    fn restore_backup(&mut self) {
        let source = self.any();
        self.line(format!("backup {source}"));
        for _ in 0..self.rng.range(1, 2) {
            self.pause(1500, 2500);
            match self.rng.one_in(3) {
                true => self.line(format!("unpack {source}")),
                false => self.each(&self.members.clone(), "unpack @", 300),
            }
        }
    }

    /// A machine joins. Later, a first member may lose its disk, and start as the founder that it once was.
    fn change_member(&mut self) {
        let machine = self.any();
        let spare = self.spare.clone();
        let action = self.word(&["add #;start # existing token=2", "start # existing;add #", "wipe @;start @ auto"]);
        self.each(&[machine], &action.replace('#', &spare), 0);
        self.pause(500, 3000);
        if self.rng.one_in(3) {
            let founder = self.any();
            self.each(&[founder], "wipe @;start @ new @", 0);
        }
    }
}
