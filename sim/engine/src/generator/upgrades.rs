//! Generates rolling upgrades of a service under test: an operator upgrades the members and raises the service's
//! version.

use crate::{
    scenario::{
        Action, Call, Condition, Line, Scenario, Target, check,
        faults::{Crash, CrashKind, Downgrade, Stop, Upgrade},
    },
    system_under_test::RAISE_KEYWORD,
};
use iosdb_core::{Nanos, Time, service::Access};

const DOWNTIME: Nanos = Nanos::millis(10);

/// Adds the operator's actions to a generated scenario. Any request may be rejected or lost, so each is repeated.
/// Returns the scenario unchanged if the result would be invalid.
pub(crate) fn with_upgrade_actions(scenario: &Scenario, old_version: Option<u32>, version: u32) -> Scenario {
    let at = |percent: u64, action| Line { condition: Condition::At(Time(scenario.run.0 / 100 * percent)), action };
    let raises = |percents: [u64; 3], version: u32| {
        let call = Call { access: Access::Write, arguments: vec![RAISE_KEYWORD.into(), version.to_string().into()] };
        percents.map(|percent| at(percent, Action::Call { client: 0, call: call.clone(), expect: None }))
    };
    let install = |percent: u64, node: Target, is_new: bool| {
        let restart_after = Some(DOWNTIME);
        let restart = match (scenario.seed ^ percent).is_multiple_of(3) {
            true => Crash { node, crash_kind: CrashKind::Process, restart_after }.into(),
            false => Stop { node, restart_after }.into(),
        };
        [at(percent, if is_new { Upgrade { node }.into() } else { Downgrade { node }.into() }), at(percent, restart)]
    };
    let mut extended = scenario.clone();
    let first_version = old_version.unwrap_or(version);
    // Only a new cluster gets its version automatically.
    if first_version > 1 && scenario.cluster.restored {
        extended.plan.extend(raises([10, 25, 40], first_version));
    }
    if old_version.is_some() {
        let nodes: Vec<_> = scenario.cluster.members().into_iter().map(Target::Node).collect();
        let steps: Vec<_> = [true, false, true].iter().flat_map(|new| nodes.iter().map(|node| (*node, *new))).collect();
        for (step, (node, is_new)) in (0..).zip(&steps) {
            extended.plan.extend(install(10 + 45 * step / steps.len() as u64, *node, *is_new));
        }
        if version > first_version {
            extended.plan.extend(raises([60, 70, 80], version));
            // One member is downgraded again. Its old binary then encounters the new version, unless the leader learns
            // of the downgrade before it raises the version.
            extended.plan.extend(install(80, nodes[0], false));
        }
    }
    if check::first_error(&extended).is_none() { extended } else { scenario.clone() }
}
