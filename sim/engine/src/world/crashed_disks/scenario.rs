//! Turns a generated scenario into one whose disks a real binary of the previous release must be able to open.

use crate::scenario::{
    Action, Condition, Line, Scenario, Target, check,
    faults::{Change, Downgrade, Reconfigure, Retry, Settings},
};
use iosdb_core::{Epoch, Limits, Nanos, NodeId, PREVIOUS_FEATURE_LEVEL, Time};
use iosdb_store::WorkLimits;

/// In one seed out of this many, the operator does not raise the new cluster to the previous release's version.
const FIRST_LEVEL_ONE_IN: u64 = 4;

/// The members still run today's code, so they write what this version writes during a rolling upgrade. Returns `None`
/// if the scenario is unsuitable.
pub fn before_upgrade(mut scenario: Scenario) -> Option<Scenario> {
    if scenario.is_fleet || scenario.cluster.is_unsafe {
        return None;
    }
    // Some limits decide how the log is executed, and a real member always has the defaults.
    let cluster = &mut scenario.cluster;
    let snapshot_memory_bytes = cluster.options.limits.snapshot_memory_bytes;
    cluster.options.limits = Limits { snapshot_memory_bytes, ..Limits::DEFAULT };
    cluster.store_limits = WorkLimits::DEFAULT;
    // Varied arguments would store invented host names, to which a real member would try to connect.
    scenario.workload.varies_arguments = false;

    for line in &mut scenario.plan {
        if let Action::Change(Change { settings, .. }) | Action::Reconfigure(Reconfigure { settings, .. }) =
            &mut line.action
        {
            settings.level = settings.level.min(Some(PREVIOUS_FEATURE_LEVEL));
        }
    }
    // Members that announce the previous release's level never raise the cluster version beyond it.
    let machines = (0..scenario.cluster.nodes).map(|id| Target::Node(NodeId(id)));
    let mut actions: Vec<Action> = machines.map(|node| Downgrade { node }.into()).collect();
    if !scenario.seed.is_multiple_of(FIRST_LEVEL_ONE_IN) {
        let retry = Retry { until: Epoch(1), every: Nanos::millis(20) };
        let settings = Settings { level: Some(PREVIOUS_FEATURE_LEVEL), ..Settings::default() };
        actions.push(Reconfigure { retry, settings }.into());
    }
    scenario.plan.extend(actions.into_iter().map(|action| Line { condition: Condition::At(Time::ZERO), action }));
    check::first_error(&scenario).is_none().then_some(scenario)
}
