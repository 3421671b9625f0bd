//! `ios dev --faults`: schedules random faults of members, collects the faults of calls from the members' logs, and
//! prints a summary of both.

use crate::{
    exit::{CommandError, Exit},
    server::fault_variable::{self, VARIABLE},
};
use clap::Args;
use iosdb_config::shell_commands::{program, quoted};
use iosdb_core::{Nanos, Time};
use iosdb_gateway::faults::{Kind, LOG_TARGET, Plan};
use iosdb_harness::LocalCluster;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead, BufReader, Seek, SeekFrom},
};

/// Each kind of fault of a member, with the `ios dev fault` command that injects it.
const MEMBER_FAULTS: [(&str, &str); 3] = [
    ("crash", "crash leader for=1s"),
    ("pause", "pause leader for=2s"),
    ("partition", "partition leader | rest for=2s"),
];
/// The pause before each fault of a member is random, between this duration and twice as long.
const MEMBER_FAULT_INTERVAL: Nanos = Nanos::secs(5);

#[derive(Args, Clone, Debug)]
pub struct FaultOptions {
    /// Inject faults into requests and members, to test how a client handles them. KINDS is `all`, or a comma-separated
    /// list of lost-reply, late-write, refusal, broken-watch, compacted-watch, late-events, stale-read, expired-lease,
    /// expired-token, crash, pause and partition. Faults are allowed only with temporary data
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true, default_missing_value = "all")]
    // This conflicts with `--data`, because a directory that is kept may hold real data.
    #[arg(conflicts_with = "data")]
    faults: Option<String>,
    /// Choose faults with this random seed. To repeat the choices of an earlier run, give the seed that it printed
    /// [default: random]
    #[arg(long, value_name = "N", requires = "faults")]
    seed: Option<u64>,
    /// Inject faults only into requests for keys with this prefix. With this option, --faults=all does not include
    /// crashes, pauses or partitions
    #[arg(long, value_name = "KEY", requires = "faults")]
    prefix: Option<String>,
}

pub struct Faults {
    /// The faults of calls. It has no kinds if only members fail.
    call_fault_plan: Plan,
    member_faults: Vec<(&'static str, &'static str)>,
    has_own_seed: bool,
    /// The state of the random number generator for faults of members.
    rng_state: u64,
    /// When the next fault of a member is due, counted from the start of the service.
    next_member_fault_at: Time,
    /// The log of each member, and its last line if that is incomplete.
    logs: Vec<(BufReader<File>, Vec<u8>)>,
    counts: BTreeMap<String, u64>,
}

impl Faults {
    pub fn new(options: &FaultOptions, nodes: u8) -> Result<Option<Self>, CommandError> {
        let reject = |message: String| CommandError::new(Exit::Usage, message);
        if fault_variable::value().is_some() {
            return Err(reject(format!(
                "{VARIABLE} applies only to a single member. Unset it, and use:  ios dev --faults"
            )));
        }
        let Some(names) = &options.faults else { return Ok(None) };
        let seed = options.seed.map_or_else(fault_variable::random_seed, Ok)?;
        let mut plan = Plan { kinds: [].into(), seed, prefix: options.prefix.clone().unwrap_or_default() };
        let mut member_faults = Vec::new();
        for name in names.split(',') {
            match MEMBER_FAULTS.into_iter().find(|(kind, _)| *kind == name) {
                Some(("partition", _)) if nodes == 1 => return Err(reject("a partition needs -n 2 or more".into())),
                None if name.contains(' ') => return Err(reject("--faults: use commas, --seed and --prefix".into())),
                Some(kind) => member_faults.push(kind),
                None => {
                    let unknown_kind = |reason| {
                        reject(format!("--faults: {reason}, {}", MEMBER_FAULTS.map(|fault| fault.0).join(", ")))
                    };
                    plan.kinds.extend(Plan::parse(name, seed).map_err(unknown_kind)?.kinds);
                }
            }
            if name == "all" && plan.prefix.is_empty() {
                member_faults.extend(MEMBER_FAULTS.into_iter().filter(|(kind, _)| *kind != "partition" || nodes > 1));
            }
        }
        let logs = Vec::new();
        let counts = BTreeMap::new();
        let has_own_seed = options.seed.is_some();
        let mut faults = Self {
            call_fault_plan: plan,
            member_faults,
            has_own_seed,
            rng_state: seed,
            next_member_fault_at: Time::ZERO,
            logs,
            counts,
        };
        faults.schedule_member_fault(Time::ZERO);
        Ok(Some(faults))
    }

    /// The value of [`VARIABLE`] for the members.
    pub fn variable_value(&self) -> Option<String> {
        (!self.call_fault_plan.kinds.is_empty()).then(|| self.call_fault_plan.to_string())
    }

    /// Opens the members' logs at their ends, so that [`Faults::next_logged_call_fault`] finds what is logged from now
    /// on.
    pub fn open_logs(&mut self, cluster: &LocalCluster) -> Result<(), CommandError> {
        for member in cluster.members() {
            let log = File::open(&member.log_file).and_then(|mut log| log.seek(SeekFrom::End(0)).map(|_| log));
            let log =
                log.map_err(|error| CommandError::system(&format!("read {}", member.log_file.display()), error))?;
            self.logs.push((BufReader::new(log), Vec::new()));
        }
        Ok(())
    }

    /// The next fault of a call that a member has logged.
    pub fn next_logged_call_fault(&mut self) -> Option<String> {
        for id in 0..self.logs.len() {
            while let (log, line) = &mut self.logs[id]
                && log.read_until(b'\n', line).is_ok()
                && line.ends_with(b"\n")
            {
                let entry: serde_json::Value = serde_json::from_slice(&std::mem::take(line)).unwrap_or_default();
                if let Some(text) = entry["fields"]["message"].as_str().filter(|_| entry["target"] == LOG_TARGET) {
                    self.count(text.split(':').next().unwrap_or_default());
                    return Some(format!("n{id} {text}"));
                }
            }
        }
        None
    }

    /// The kind and the command of a fault of members, if one is due.
    pub fn due_member_fault(&mut self, now: Time) -> Option<(&'static str, &'static str)> {
        if now < self.next_member_fault_at || self.member_faults.is_empty() {
            return None;
        }
        self.schedule_member_fault(now);
        let choice = self.random_below(self.member_faults.len() as u64);
        Some(self.member_faults[choice as usize])
    }

    fn schedule_member_fault(&mut self, now: Time) {
        self.next_member_fault_at = now + MEMBER_FAULT_INTERVAL + Nanos(self.random_below(MEMBER_FAULT_INTERVAL.0));
    }

    /// A random number below `limit`. SplitMix64 is implemented here, so that a seed keeps its meaning in later
    /// versions.
    fn random_below(&mut self, limit: u64) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.rng_state ^ self.rng_state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % limit
    }

    pub fn count(&mut self, kind: &str) {
        *self.counts.entry(kind.to_owned()).or_default() += 1;
    }

    pub fn seed(&self) -> u64 {
        self.call_fault_plan.seed
    }

    pub fn summary(&self, has_failed: bool) -> String {
        let kinds = Kind::all().map(Kind::name).chain(MEMBER_FAULTS.map(|(kind, _)| kind));
        let kinds = Vec::from_iter(kinds.filter(|kind| self.counts.contains_key(*kind)));
        let counts = Vec::from_iter(kinds.iter().map(|kind| format!("{} {kind}", self.counts[*kind])));
        let counts = if counts.is_empty() {
            "none occurred, so this run did not test how the client handles faults".to_owned()
        } else {
            counts.join(", ")
        };
        let given = Vec::from_iter(std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()));
        let mut arguments = Vec::from_iter(given.iter().map(|argument| quoted(argument)));
        if let Some(position) = given.iter().position(|argument| argument.starts_with("--faults"))
            && !self.has_own_seed
        {
            arguments.insert(position + 1, format!("--seed {}", self.call_fault_plan.seed));
        }
        let hint = (has_failed && kinds.len() > 1)
            .then(|| format!("\nto find the cause, try --faults=KIND with each of these: {}", kinds.join(", ")));
        let seed = self.call_fault_plan.seed;
        let ios = quoted(&program());
        format!("faults (seed {seed}): {counts}\nagain:  {ios} {}{}", arguments.join(" "), hint.unwrap_or_default())
    }
}
