//! Peak memory growth of processes on this machine, read from `/proc`.

use std::{collections::BTreeSet, fs};

/// Pairs of a process id and that process's resident memory in bytes.
pub struct Baseline(Vec<(u32, u64)>);

/// Reads the current memory of processes and resets their peaks. Processes that cannot be read are left out.
pub fn take_baseline(pids: &BTreeSet<u32>) -> Baseline {
    let readings = pids.iter().filter_map(|pid| {
        // Writing 5 resets the peak. If that is not permitted, the peak covers the process's lifetime, so the growth is
        // an upper bound.
        let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
        Some((*pid, read_status_bytes(*pid, "VmRSS:")?))
    });
    Baseline(readings.collect())
}

impl Baseline {
    /// How far the peak of each process exceeds its baseline, in bytes. Sorted in ascending order.
    pub fn growth(&self) -> Vec<u64> {
        let increases = self.0.iter().filter_map(|(pid, bytes)| Some(peak(*pid)?.saturating_sub(*bytes)));
        let mut increases: Vec<u64> = increases.collect();
        increases.sort_unstable();
        increases
    }
}

/// The highest resident memory of a process in bytes. `None` once the process has ended.
pub fn peak(pid: u32) -> Option<u64> {
    read_status_bytes(pid, "VmHWM:")
}

fn read_status_bytes(pid: u32, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kb| kb << 10)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn growth_includes_memory_that_was_freed_again() {
        let baseline = take_baseline(&BTreeSet::from([std::process::id()]));
        drop(std::hint::black_box(vec![1u8; 64 << 20]));
        let increases = baseline.growth();
        assert!(increases.len() == 1 && increases[0] > 32 << 20, "{increases:?}");
        assert!(take_baseline(&BTreeSet::from([u32::MAX])).growth().is_empty());
    }
}
