//! The share of seeds in which each oracle must check something. An oracle whose conditions hardly ever hold passes
//! every sweep and proves little.

use crate::report::Summary;
use iosdb_sim::Oracle;

/// The floor in percent. It leaves room for changes of the generator, which draw other seeds.
fn floor_percent(oracle: Oracle) -> f64 {
    match oracle {
        Oracle::Availability => 70.0,
        Oracle::Wakeup => 50.0,
        Oracle::Lock => 20.0,
        Oracle::Exclusivity => 15.0,
        Oracle::Watch => 30.0,
        Oracle::Etcd => 33.4,
        // Only seeds with a load and without lost messages.
        Oracle::Stability | Oracle::Resumption | Oracle::Amplification => 4.0,
        Oracle::Goodput | Oracle::Memory => 0.7,
        // Checked in a sample of the seeds, because they double the cost.
        Oracle::Determinism => 1.0,
        Oracle::Encoding => 10.0,
        _ => 70.0,
    }
}

/// A table of each oracle's share of seeds, and whether all shares reach their floor. Profiles exercise different
/// oracles, so the report with the highest share counts.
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
