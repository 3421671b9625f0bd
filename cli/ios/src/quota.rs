//! Checks that data fits into the quota before a restore or an import changes anything. Otherwise the operator would
//! learn about the limit only from a cluster that rejects writes.

use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::{
        nonblocking_output,
        output::{format_size, print_notice},
    },
};
use iosdb_client::driver::query_report;
use iosdb_config::ClusterFile;
use iosdb_core::{LeaseId, backup::RestoredLeases, diagnosis::conditions::WARN_PERCENT, message::Utilization};
use iosdb_server::{Directory, anonymous_bytes, memory_limit};
use iosdb_store::Store;
use std::{
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

/// Set to `true`, this variable has the effect of `ios restore --ignore-quota`, also for `ios etcd`.
pub const IGNORE_VARIABLE: &str = "IOS_IGNORE_QUOTA";
/// How often the memory is checked while a backup is loaded. In this time, loading takes a few MiB.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// An amount of memory or disk space that a member needs, in bytes.
#[derive(Clone, Copy)]
pub struct Need {
    /// With less, the state exceeds the quota.
    pub minimum: u64,
    /// With less, the member warns that the quota is nearly full.
    pub recommended: u64,
}

impl Need {
    pub fn of_memory(file: &ClusterFile, state_bytes: u64) -> Self {
        Self { minimum: file.memory_needed(state_bytes), recommended: file.memory_needed(with_headroom(state_bytes)) }
    }

    pub fn of_disk(file: &ClusterFile, state_bytes: u64) -> Self {
        Self { minimum: file.disk_needed(state_bytes), recommended: file.disk_needed(with_headroom(state_bytes)) }
    }
}

/// The smallest quota that is not nearly full with this state.
fn with_headroom(state_bytes: u64) -> u64 {
    state_bytes.saturating_mul(100).div_ceil(WARN_PERCENT)
}

/// How a state fits into the quota of a member.
pub struct Fit {
    pub quota: u64,
    pub is_exceeded: bool,
    /// If the quota is exceeded or nearly full: a description, followed by one line for each limit to raise.
    pub problem: Option<String>,
}

impl Fit {
    /// Fails if a member cannot start with the settings of `file`.
    pub fn of(file: &ClusterFile, state_bytes: u64) -> Result<Self, CommandError> {
        let quota_of = |file: &ClusterFile| match file.reservations() {
            Ok(reserved) => Ok(reserved.store.quota_bytes),
            Err(error) => Err(CommandError::new(Exit::Usage, error.to_string())),
        };
        let quota = quota_of(file)?;
        let wanted = with_headroom(state_bytes);
        let is_exceeded = state_bytes > quota;
        if wanted <= quota {
            return Ok(Self { quota, is_exceeded, problem: None });
        }
        let [state, quota_text] = [state_bytes, quota].map(format_size);
        let mut problem = if is_exceeded {
            format!("the data takes {state}, but the quota is {quota_text}, so Ios would reject writes (NOSPACE)")
        } else {
            format!("the data takes {state}, which nearly fills the quota of {quota_text}")
        };
        if file.max_state_bytes.is_some_and(|setting| setting < wanted) {
            problem += &format!("\nraise --quota-backend-bytes or `max_state_bytes` to {wanted}, or remove it");
        }
        let by_memory = quota_of(&ClusterFile { disk: None, max_state_bytes: None, ..file.clone() });
        if by_memory.unwrap_or(0) < wanted {
            let memory = Need::of_memory(file, state_bytes).recommended >> 20;
            problem += &format!("\ngive each member {memory}MiB of memory");
            problem.extend(file.memory.map(|_| ", and raise or remove the setting `memory` if it has one"));
        }
        let disk = Need::of_disk(file, state_bytes).recommended;
        if file.disk.is_some_and(|space| space < disk) {
            problem += &format!("\ngive each member {}MiB of disk space", disk >> 20);
        }
        Ok(Self { quota, is_exceeded, problem: Some(problem) })
    }
}

/// The check of a restore, for the member that will run on this machine with the settings of `file`.
pub struct RestoreCheck<'a> {
    pub file: &'a ClusterFile,
    pub data: &'a Path,
    /// Whether the operator wants to restore even if the data does not fit.
    pub ignores_quota: bool,
    /// How the operator can say so.
    pub override_hint: &'a str,
}

impl RestoreCheck<'_> {
    /// Runs `load`, which reads a backup into memory and changes nothing. If the memory is about to run out, exits
    /// with an explanation, because the system would kill the process without one.
    pub fn guard_memory<T>(&self, load: impl FnOnce() -> T) -> T {
        if self.ignores_quota {
            return load();
        }
        let limit = memory_limit();
        watch_memory(ClusterFile::default_memory_budget(limit), load, || {
            print_notice(format_args!(
                "ios: nothing was changed: the data does not fit into the {} of memory of this machine or container\n\
                 for a snapshot of etcd, `ios preflight FILE` shows how much it needs\nto try anyway, {}",
                format_size(limit),
                self.override_hint
            ));
            nonblocking_output::exit(Exit::NotDone as i32);
        })
    }

    /// Fails if the restored state would exceed the quota. Returns a warning if the state nearly fills the quota, or if
    /// the operator has accepted that it does not fit.
    pub fn check(&self, store: &Store, leases: RestoredLeases) -> Result<Option<String>, CommandError> {
        let disk = self.file.disk.or_else(|| Directory::free_space(self.data));
        let file = ClusterFile { disk, ..self.file.clone() };
        let (is_exceeded, problem) = match Fit::of(&file, restored_bytes(store, leases)) {
            Ok(fit) => (fit.is_exceeded, fit.problem),
            Err(error) => (true, Some(error.message)),
        };
        match problem {
            Some(problem) if is_exceeded && !self.ignores_quota => {
                let hint = self.override_hint;
                let message = format!("nothing was changed: {problem}\nto restore anyway and then delete keys, {hint}");
                Err(CommandError::new(Exit::NotDone, message))
            }
            warning => Ok(warning),
        }
    }
}

/// Runs `work`. Calls `on_exceeded` from another thread if this process meanwhile uses more than `limit` bytes.
fn watch_memory<T>(limit: u64, work: impl FnOnce() -> T, on_exceeded: impl FnOnce() + Send) -> T {
    thread::scope(|scope| {
        let (_is_working, work_ends) = mpsc::channel::<()>();
        // If the thread cannot be started, the work runs without the check.
        let _ = thread::Builder::new().name("memory check".to_owned()).spawn_scoped(scope, move || {
            while work_ends.recv_timeout(MEMORY_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if anonymous_bytes() > limit {
                    return on_exceeded();
                }
            }
        });
        work()
    })
}

/// The size of a backup's state after a restore, which drops the expired leases with their keys, or all leases.
fn restored_bytes(store: &Store, leases: RestoredLeases) -> u64 {
    let kept_leases: Vec<LeaseId> = if leases == RestoredLeases::Keep { store.leases().collect() } else { Vec::new() };
    let mut bytes = kept_leases.len() as u64 * Store::LEASE_BYTES;
    for pair in store.iter() {
        let has_lease = pair.metadata.lease != LeaseId::NONE;
        if !has_lease || kept_leases.binary_search(&pair.metadata.lease).is_ok() {
            bytes += Store::entry_bytes(pair.key.len() + pair.value.len(), has_lease);
        }
    }
    bytes
}

/// The size of a running cluster's state, and its quota. `None` if no member tells them, for example because the user
/// lacks the permission to monitor the cluster.
pub fn query_utilization(global: &Global) -> Option<Utilization> {
    let cluster = global.cluster();
    for address in cluster.addresses().ok()? {
        match query_report(cluster.at(&address), cluster.member_timeout()) {
            // A member without a leader may have an old state. The limit 0 means that there is no quota.
            Ok(report) if report.status.leader.is_some() => {
                return Some(report.usage.state).filter(|state| state.limit > 0);
            }
            Err(error) if error.is_denial() => return None,
            _ => {}
        }
    }
    None
}

/// Fails if an import would grow the state from `current` to `state_bytes`, and that exceeds the quota.
pub fn check_import(current: Utilization, state_bytes: u64) -> Result<(), CommandError> {
    if state_bytes <= current.limit.max(current.used) {
        return Ok(());
    }
    let file = ClusterFile::default();
    let message = format!(
        "nothing was written: the data would take {}, but the quota of the cluster is {}\nwith default settings, \
         each member needs {}MiB of memory and {}MiB of disk space\nadd memory or disk space, and raise \
         `max_state_bytes` or --quota-backend-bytes if it is set; then restart the members one by one",
        format_size(state_bytes),
        format_size(current.limit),
        Need::of_memory(&file, state_bytes).recommended >> 20,
        Need::of_disk(&file, state_bytes).recommended >> 20,
    );
    Err(CommandError::new(Exit::NotDone, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_that_is_too_low_gets_a_line_whose_size_is_enough() {
        let state_bytes = 300 << 20;
        let small = ClusterFile { memory: Some(256 << 20), disk: Some(1 << 30), ..ClusterFile::default() };
        let fit = Fit::of(&small, state_bytes).unwrap();
        let memory = Need::of_memory(&small, state_bytes).recommended;
        let disk = Need::of_disk(&small, state_bytes).recommended;
        let problem = fit.problem.unwrap();
        assert!(fit.is_exceeded && problem.lines().count() == 3, "{problem}");
        assert!(problem.contains(&format!("{}MiB of memory", memory >> 20)), "{problem}");
        assert!(problem.contains(&format!("{}MiB of disk", disk >> 20)), "{problem}");

        let enough =
            ClusterFile { memory: Some(ClusterFile::default_memory_budget(memory)), disk: Some(disk), ..small };
        assert!(Fit::of(&enough, state_bytes).unwrap().problem.is_none());
        let nearly_full = Fit::of(&ClusterFile { max_state_bytes: Some(state_bytes), ..enough }, state_bytes).unwrap();
        let problem = nearly_full.problem.unwrap();
        assert!(!nearly_full.is_exceeded && problem.lines().count() == 2 && problem.contains("max_state"), "{problem}");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn work_above_the_memory_limit_is_noticed_while_it_runs() {
        let (sender, exceeded) = mpsc::channel();
        assert!(watch_memory(1, || exceeded.recv_timeout(Duration::from_secs(30)), || _ = sender.send(())).is_ok());
        assert!(
            watch_memory(u64::MAX, || exceeded.recv_timeout(4 * MEMORY_CHECK_INTERVAL), || _ = sender.send(()))
                .is_err()
        );
    }
}
