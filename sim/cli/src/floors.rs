//! Each oracle has a *floor*: the minimum share of seeds in which it must check something. An oracle whose
//! preconditions hardly ever hold passes every sweep and proves little.

use crate::report::Summary;
use iosdb_sim::Oracle;

/// The floors are lower than the shares that sweeps reach, because those shares vary: a change to the scenario
/// generator gives each seed a different scenario.
fn floor_percent(oracle: Oracle) -> f64 {
    match oracle {
        Oracle::Availability => 70.0,
        Oracle::Wakeup => 50.0,
        Oracle::Lock => 20.0,
        Oracle::Watch => 30.0,
        Oracle::Lease | Oracle::Permissions | Oracle::Roles | Oracle::Scrub => 10.0,
        Oracle::Undo => 1.5,
        Oracle::Survival | Oracle::Connections => 1.0,
        Oracle::Handover => 0.5,
        Oracle::Etcd => 33.4,
        // Counted only in seeds that put the cluster under load and lose no messages.
        Oracle::Stability | Oracle::Resumption | Oracle::Amplification => 4.0,
        Oracle::Goodput | Oracle::Memory => 3.0,
        // Checked only in a sample of the seeds, because these checks double the cost of a run.
        Oracle::Determinism => 1.0,
        Oracle::Encoding => 10.0,
        // The following oracles are checked only in seeds that contain the fault or the operator's request that they
        // are about.
        Oracle::Restore | Oracle::Copies => 3.0,
        Oracle::Lifecycle | Oracle::Advice => 5.0,
        Oracle::Import => 2.0,
        Oracle::Change => 30.0,
        Oracle::Divergence => 0.6,
        // Assertions occur only in handwritten scenarios, never in generated ones.
        Oracle::Assertion => 0.0,
        _ => 70.0,
    }
}

/// Returns a table, and whether every oracle reaches its floor. The table shows the share of seeds in which each oracle
/// checked something. Different profiles of the scenario generator exercise different oracles, so each oracle is judged
/// by its highest share in any report.
pub fn table(reports: &[Summary]) -> (String, bool) {
    let mut text = format!("{:<18}{:>16}{:>9}\n", "oracle", "checked in seeds", "floor");
    let mut reaches_all = true;
    for oracle in Oracle::ALL {
        let percent = reports.iter().map(|report| report.checked_percent(*oracle)).fold(0.0, f64::max);
        let floor = floor_percent(*oracle);
        reaches_all &= percent >= floor;
        let verdict = if percent < floor { "  TOO RARE" } else { "" };
        text += &format!("{oracle:<18}{percent:>14.1} %{floor:>7.1} %{verdict}\n");
    }
    (text, reaches_all)
}
