//! Varies the scenarios of the *corpus*, which reach code that few seeds reach.
//!
//! The oracles of progress rely on how the generator has matched timeouts, limits and faults. So a variation keeps all
//! settings, and brings in no new kind of fault. It only moves, repeats or removes faults that end by themselves.

use super::draw::Draw;
use crate::scenario::{Action, Condition, Line, Scenario};
use iosdb_core::Time;

const CORPUS: &str = include_str!("corpus.txt");
const CHANGES_MAX: u64 = 3;

fn texts() -> Vec<&'static str> {
    CORPUS.split("\n\n").collect()
}

pub(super) fn variation(draw: &mut Draw, seed: u64) -> Scenario {
    let original: Scenario = draw.pick(&texts()).parse().expect("the corpus holds valid scenarios");
    let mut scenario = original.clone();
    for _ in 0..draw.range(1, CHANGES_MAX) {
        change_fault(draw, &mut scenario);
    }
    // With its old seed, the run repeats the original's coincidences up to the first change.
    if scenario == original || draw.coin() {
        scenario.seed = seed;
    }
    scenario
}

fn change_fault(draw: &mut Draw, Scenario { plan, run, cluster, .. }: &mut Scenario) {
    let positions: Vec<usize> = (0..plan.len()).filter(|position| ends_by_itself(&plan[*position].action)).collect();
    if positions.is_empty() {
        return;
    }
    let position = *draw.pick(&positions);
    let Line { mut condition, action } = plan[position].clone();
    let distance = draw.log_uniform_nanos(10_000, cluster.options.election_timeout.0 * 2);
    match &mut condition {
        Condition::At(Time(at)) if *at + distance < run.0 && draw.coin() => *at += distance,
        Condition::At(Time(at)) => *at -= distance.min(*at / 2),
        Condition::Event(trigger) => trigger.nth = draw.range(1, u64::from(trigger.nth) * 2) as u32,
        Condition::Next | Condition::After { .. } => {}
    }
    match draw.range(0, 4) {
        0 => drop(plan.remove(position)),
        1 | 2 => plan[position].condition = condition,
        _ => plan.push(Line { condition, action }),
    }
}

fn ends_by_itself(action: &Action) -> bool {
    match action {
        Action::Crash(crash) => crash.restart_after.is_some(),
        Action::CrashAll(crash) => crash.restart_after.is_some(),
        Action::Pause(pause) => pause.fault_duration.time.is_some(),
        Action::Isolate(isolate) => isolate.fault_duration.time.is_some(),
        Action::Partition(partition) => partition.fault_duration.time.is_some(),
        Action::Transfer(_) | Action::Inspect(_) | Action::Disconnect(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variations_are_valid_and_new_and_keep_the_settings() {
        let corpus: Vec<Scenario> = texts().iter().map(|text| text.parse().expect(text)).collect();
        for seed in u64::MAX - 100..u64::MAX {
            let varied = variation(&mut Draw::new(seed), seed);
            assert_eq!(varied.to_string().parse().as_ref(), Ok(&varied));
            assert!(!corpus.contains(&varied));
            assert!(corpus.iter().any(|it| *it == Scenario { seed: it.seed, plan: it.plan.clone(), ..varied.clone() }));
        }
    }
}
