//! The faults and their order: each cycle contains every fault once, in an order set by the seed.

use iosdb_config::closest_name;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use std::fmt;

/// The chosen faults, without duplicates and in the order of [`Fault::ALL`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Faults(pub Vec<Fault>);

macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident $name:literal,)+) => {
        /// A fault that is injected into real processes, networks, files, disks or clocks.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Fault {
            $($(#[$doc])* $fault,)+
        }

        impl Fault {
            pub const ALL: [Fault; [$($name),+].len()] = [$($fault),+];

            /// The name on the command line and in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $($fault => $name,)+
                }
            }
        }
    };
}

faults! {
    /// One process is killed with SIGKILL and restarted.
    Kill "kill",
    /// All processes are killed at once and restarted.
    KillAll "kill-all",
    /// One process is paused with SIGSTOP.
    Pause "pause",
    /// One process is stopped gracefully and restarted.
    Stop "stop",
    /// The network is split into two groups.
    Partition "partition",
    /// One member cannot send to others, or cannot receive from them.
    OneWay "one-way",
    /// All messages between members are held back and arrive late.
    NetworkStall "stall",
    /// Links have delay, jitter and low bandwidth.
    SlowNetwork "slow",
    /// Connections between members are closed repeatedly.
    ConnectionReset "reset",
    /// Bits in the files of a stopped member are flipped.
    BitFlip "flip",
    /// A log file of a stopped member is deleted.
    LostSegment "lost-segment",
    /// The directory of a member is replaced by an old copy.
    OldCopy "old-copy",
    /// The directory of a member is missing, empty or newly formatted.
    EmptyDirectory "emptied",
    /// The directory of a member is deleted, and the member rejoins as a voter with an empty directory.
    LostDisk "lost-disk",
    /// The disk of a member is full.
    FullDisk "full-disk",
    /// A write or a sync of a member fails.
    DiskError "disk-error",
    /// Each sync of a member takes more than a second.
    StuckSync "stuck-sync",
    /// The clock of the leader jumps forward or back.
    ClockJump "clock-jump",
    /// Many large values are written at once.
    Burst "burst",
    /// Many large values are written at once, over throttled links.
    NarrowLink "narrow-link",
    /// Many large values are written at once, to throttled disks.
    SlowDisk "slow-disk",

    // All further faults need `--deployed`.
    /// A copy of a running member starts on another host.
    ClonedMachine "clone",
    /// The last writes to the log of a stopped member become zeros.
    ZeroedLogTail "zeroed-end",
    /// A bit flips in a file of a running member.
    BitRot "rot",
    /// The leader's time of day is wrong for a while.
    WrongDate "wrong-date",
    /// The process that writes the archive is killed and restarted.
    KillArchiver "kill-archiver",
    /// All members are restarted, one by one.
    RollingRestart "rolling",
    /// The leadership moves to another member.
    Transfer "transfer",
    /// A member restarts with an empty data directory, and the operator makes it a voter again.
    ReplaceDisk "replace-disk",
    /// Members are added and removed.
    ChangeMembers "members",
    /// Members and users get new certificates.
    RenewCertificates "renew",
    /// The certificate authorities are replaced.
    ChangeAuthorities "change-ca",
    /// A user whose clients are running gets a new password.
    ChangePassword "password",
    /// A new cluster from a backup replaces the cluster.
    RestoreBackup "restore",
    /// A new cluster from a past state in the archive replaces the cluster.
    RestoreArchive "restore-at",
    /// `ios doctor` must pass its security checks, and must find a dead member.
    Doctor "doctor",
}

use Fault::*;

impl Fault {
    pub fn needs_deployment(self) -> bool {
        self >= ClonedMachine
    }

    /// Whether a soak may use the fault. It must be able to spare one member, which a soak never restarts, and must
    /// work with the file sizes of the default settings.
    pub fn suits_a_soak(self) -> bool {
        matches!(self, Kill | Pause | Stop | Partition | OneWay | NetworkStall | SlowNetwork | ConnectionReset)
            || matches!(self, KillArchiver | Transfer | ReplaceDisk | RenewCertificates | ChangePassword | Doctor)
    }

    /// Whether the fault can be combined with a slow network: it does not change the network itself, and needs no
    /// transfer of the whole state.
    pub fn suits_a_slow_network(self) -> bool {
        matches!(self, Kill | KillAll | Pause | Stop)
            || matches!(self, ClonedMachine | WrongDate | RollingRestart | ChangeAuthorities | ChangePassword | Doctor)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Parses a comma-separated list of names, or `all`.
pub fn parse_faults(text: &str) -> Result<Faults, String> {
    if text == "all" {
        return Ok(Faults(Fault::ALL.to_vec()));
    }
    let mut faults = Vec::new();
    for name in text.split(',') {
        let Some(fault) = Fault::ALL.into_iter().find(|fault| fault.name() == name) else {
            let names = Fault::ALL.map(Fault::name);
            let hint = closest_name(name, names).map_or(String::new(), |closest| format!(" Did you mean {closest}?"));
            return Err(format!("unknown fault \"{name}\".{hint} Choose \"all\", or some of: {}", names.join(", ")));
        };
        faults.push(fault);
    }
    faults.sort();
    faults.dedup();
    Ok(Faults(faults))
}

/// Yields the faults in shuffled cycles.
#[derive(Debug)]
pub struct Plan {
    faults: Vec<Fault>,
    remaining_in_cycle: Vec<Fault>,
    /// The number of cycles that may still begin; `None` for no limit.
    remaining_cycles: Option<u32>,
}

impl Plan {
    /// A plan with the given number of cycles, or an endless plan if `cycles` is `None`.
    pub fn new(faults: &Faults, cycles: Option<u32>) -> Self {
        Self { faults: faults.0.clone(), remaining_in_cycle: Vec::new(), remaining_cycles: cycles }
    }

    /// The next fault; `None` after the last cycle.
    pub fn next(&mut self, rng: &mut ChaCha8Rng) -> Option<Fault> {
        if self.remaining_in_cycle.is_empty() {
            if let Some(cycles) = &mut self.remaining_cycles {
                *cycles = cycles.checked_sub(1)?;
            }
            self.remaining_in_cycle = self.faults.clone();
            self.remaining_in_cycle.shuffle(rng);
        }
        self.remaining_in_cycle.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_chacha::rand_core::SeedableRng;

    fn generate_faults(seed: u64, count: usize) -> Vec<Fault> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut plan = Plan::new(&Faults(Fault::ALL.to_vec()), None);
        (0..count).map(|_| plan.next(&mut rng).unwrap()).collect()
    }

    #[test]
    fn a_cycle_has_every_fault_once_in_seeded_order() {
        let faults = generate_faults(3, 2 * Fault::ALL.len());
        for cycle in faults.chunks(Fault::ALL.len()) {
            let mut cycle = cycle.to_vec();
            cycle.sort();
            assert_eq!(cycle, Fault::ALL);
        }
        assert_eq!(faults, generate_faults(3, 2 * Fault::ALL.len()));
        assert_ne!(faults, generate_faults(4, 2 * Fault::ALL.len()));
    }

    #[test]
    fn a_plan_ends_after_its_cycles() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut plan = Plan::new(&parse_faults("kill,slow,kill").unwrap(), Some(2));
        let mut faults = Vec::from_iter(std::iter::from_fn(|| plan.next(&mut rng)));
        faults.sort();
        assert_eq!(faults, [Kill, Kill, SlowNetwork, SlowNetwork]);
    }

    #[test]
    fn a_misspelt_fault_is_reported_with_a_suggestion() {
        let error = parse_faults("kill,partitoin").unwrap_err();
        assert!(
            error.contains("\"partitoin\"") && error.contains("mean partition?") && error.contains("clock-jump"),
            "{error}"
        );
        assert_eq!(parse_faults("all"), Ok(Faults(Fault::ALL.to_vec())));
    }
}
