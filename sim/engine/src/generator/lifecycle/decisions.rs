//! Plans in which the operator decides for one cluster of a family, and then for another one.

use super::{LINGER_MILLIS, LISTEN_MILLIS, PlanWriter};

impl PlanWriter<'_> {
    pub(super) fn decide_in_conflict(&mut self) {
        // The members must have stored each other's addresses.
        self.advance_time(3500, 5000);
        let members = self.members.clone();
        let (first, others) = members.split_first().expect("there is a member");
        match self.rng.range(0, 4) {
            0 => self.remove_survivor(first),
            1 => self.restore_on_one_member(first, others),
            2 => self.take_over_in_abandoned_cluster(first, others),
            3 => self.resume_and_take_over(first, &others[0]),
            _ => self.resume_both(first, &others[0]),
        }
        self.sometimes_linger();
    }

    /// A member is cut off and takes over, while the other side removes it.
    fn remove_survivor(&mut self, survivor: &str) {
        self.write_line(format!("crash {survivor}"));
        self.write_line(format!("partition {survivor} | rest"));
        self.advance_time(1500, 3000);
        self.write_line(format!("add {survivor}"));
        self.take_over(survivor);
        self.advance_time(4000, 7000);
        self.write_line("heal");
        if self.rng.one_in(3) {
            self.advance_time(2000, 4000);
            self.write_line(format!("resume {survivor}"));
            self.now += LINGER_MILLIS;
        }
    }

    /// A backup is restored as a cluster of one. The other members have kept running, or return later.
    fn restore_on_one_member(&mut self, member: &str, others: &[String]) {
        self.write_line(format!("backup {member}"));
        self.advance_time(0, 1500);
        if self.rng.coin() {
            self.write_line("crash all");
        }
        self.write_line(format!("unpack {member}"));
        self.write_line(format!("start {member} new {member}"));
        self.advance_time(LISTEN_MILLIS, 7000);
        self.for_each_machine(others, "restart @", 300);
        self.advance_time(1000, 3000);
        match self.rng.range(0, 3) {
            0 => self.write_line(format!("resume {member}")),
            1 => self.for_each_machine(others, "resume @", 300),
            _ => {}
        }
    }

    /// Lets `survivor` take over and serve, and puts the members in `returning` in quarantine.
    fn take_over_before_return(&mut self, survivor: &str, returning: &[String]) {
        self.write_line("crash all");
        self.write_line(format!("takeover {survivor}"));
        self.advance_time(5000, 7000);
        self.for_each_machine(returning, "restart @", 300);
        self.advance_time(1000, 2000);
    }

    fn take_over_in_abandoned_cluster(&mut self, survivor: &str, others: &[String]) {
        self.take_over_before_return(survivor, others);
        let spare = self.spare.clone();
        self.for_each_machine(std::slice::from_ref(&spare), &format!("wipe @;add @;start @ existing {survivor}"), 0);
        self.advance_time(1500, 3000);
        self.for_each_machine(&[survivor.to_owned(), spare], "crash @", 0);
        self.for_each_machine(others, "resume @", 300);
        self.advance_time(2000, 4000);
        if self.rng.coin() {
            self.write_line(format!("isolate {survivor} for=7s"));
        }
        self.take_over(survivor);
        self.advance_time(7000, 9000);
    }

    /// The only old member that is left has to be resumed before it can take over. Then the first survivor returns.
    fn resume_and_take_over(&mut self, first: &str, second: &String) {
        self.take_over_before_return(first, std::slice::from_ref(second));
        self.write_line(format!("crash {first}"));
        self.write_line(format!("resume {second}"));
        self.advance_time(100, 1000);
        self.take_over(second);
        self.advance_time(5000, 7000);
        self.write_line(format!("restart {first}"));
    }

    /// Two successors stop each other, and the operator resumes both.
    fn resume_both(&mut self, first: &str, second: &str) {
        self.write_line("crash all");
        self.write_line(format!("partition {second} | rest"));
        self.take_over(first);
        self.take_over(second);
        self.advance_time(5000, 7000);
        self.write_line("heal");
        self.advance_time(2000, 4000);
        if self.rng.coin() {
            self.write_line(format!("isolate {second} for=4s"));
        }
        self.for_each_machine(&[first.to_owned(), second.to_owned()], "resume @", 2000);
        self.advance_time(2000, 5000);
    }
}
