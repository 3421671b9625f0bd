//! Generates rolling upgrades of a service under test: an operator upgrades the members and raises the service's
//! version.

use super::sampler::{Sampler, Substream};
use crate::{
    scenario::{
        Action, Call, Condition, Line, Scenario, Target, check,
        faults::{Crash, CrashKind, Downgrade, Stop, Upgrade},
    },
    system_under_test::RAISE_KEYWORD,
};
use iosdb_core::{Nanos, NodeId, Time, service::Access};

/// How often the operator repeats a request to raise the version, because any request may be rejected or lost.
const RAISE_ATTEMPTS: usize = 3;

/// Adds the operator's actions to a generated scenario. The seed chooses the time of each step, the order of the
/// members, and how each of them is restarted. Returns the scenario unchanged if the result would be invalid.
pub(crate) fn with_upgrade_actions(scenario: &Scenario, old_version: Option<u32>, version: u32) -> Scenario {
    let rng = Sampler::substream(scenario.seed, Substream::UpgradeSteps);
    let mut operator = Operator { rng, scenario: scenario.clone() };
    let first_version = old_version.unwrap_or(version);
    // Only a new cluster gets its version automatically.
    if first_version > 1 && scenario.cluster.restored {
        operator.raise(first_version, (5, 45));
    }
    if old_version.is_some() {
        let upgraded_at = operator.rng.range(30, 65);
        operator.replace_binaries(upgraded_at);
        if version > first_version {
            // An impatient operator tries before all members have the new binary.
            let earliest = if operator.rng.one_in(3) { 5 } else { upgraded_at };
            operator.raise(version, (earliest, 85));
            // One member is downgraded again. Its old binary then encounters the new version, unless the leader learns
            // of the downgrade before it raises the version.
            let at = operator.time_between((upgraded_at, 90));
            let node = *operator.rng.pick(&scenario.cluster.members());
            operator.install(at, node, false);
        }
    }
    if check::first_error(&operator.scenario).is_none() { operator.scenario } else { scenario.clone() }
}

struct Operator {
    rng: Sampler,
    scenario: Scenario,
}

impl Operator {
    /// A time between two percentages of the run.
    fn time_between(&mut self, (low, high): (u64, u64)) -> Time {
        let percent = self.scenario.run.0 / 100;
        Time(self.rng.uniform_nanos(percent * low, percent * high))
    }

    fn add(&mut self, at: Time, action: Action) {
        self.scenario.plan.push(Line { condition: Condition::At(at), action });
    }

    fn raise(&mut self, version: u32, percents: (u64, u64)) {
        let call = Call { access: Access::Write, arguments: vec![RAISE_KEYWORD.into(), version.to_string().into()] };
        for _ in 0..RAISE_ATTEMPTS {
            let at = self.time_between(percents);
            self.add(at, Action::Call { client: 0, call: call.clone(), expect: None });
        }
    }

    /// Gives every member the new binary by `end_percent` of the run. Before that, some or all members usually get the
    /// new binary and are rolled back.
    fn replace_binaries(&mut self, end_percent: u64) {
        let mut tried = self.shuffled_members();
        if self.rng.coin() {
            tried.truncate(self.rng.range(0, tried.len() as u64) as usize);
        }
        let mut steps: Vec<_> = tried.iter().map(|node| (*node, true)).collect();
        steps.extend(self.shuffled_members().into_iter().filter(|node| tried.contains(node)).map(|node| (node, false)));
        steps.extend(self.shuffled_members().into_iter().map(|node| (node, true)));
        let mut times: Vec<Time> = steps.iter().map(|_| self.time_between((5, end_percent))).collect();
        times.sort();
        for (at, (node, is_new)) in times.into_iter().zip(steps) {
            self.install(at, node, is_new);
        }
    }

    fn shuffled_members(&mut self) -> Vec<NodeId> {
        let mut members = self.scenario.cluster.members();
        members.sort_by_cached_key(|_| self.rng.range(0, u64::MAX));
        members
    }

    fn install(&mut self, at: Time, node: NodeId, is_new: bool) {
        let node = Target::Node(node);
        self.add(at, if is_new { Upgrade { node }.into() } else { Downgrade { node }.into() });
        let restart_after = Some(Nanos(self.rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(60).0)));
        let restart = if self.rng.one_in(3) {
            Crash { node, crash_kind: CrashKind::power_loss_if(self.rng.coin()), restart_after }.into()
        } else {
            Stop { node, restart_after }.into()
        };
        self.add(at, restart);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_differ_in_the_time_and_the_member_of_the_first_step() {
        let first_step = |seed| {
            let scenario = with_upgrade_actions(&Scenario { seed, ..Scenario::default() }, Some(1), 2);
            let Line { condition: Condition::At(at), action: Action::Upgrade(Upgrade { node }) } = scenario.plan[0]
            else {
                panic!("{scenario}")
            };
            (at, node)
        };
        let steps: Vec<_> = (0..10).map(first_step).collect();
        assert!(steps.iter().any(|step| step.0 != steps[0].0) && steps.iter().any(|step| step.1 != steps[0].1));
    }
}
