//! Decides which calls get a fault, when a member injects faults to test client applications. `calls/injection/`
//! performs the faults, and `docs/recipes/testing.md` explains how each kind can happen with real etcd.
//!
//! Each decision is a hash of the seed, the member, the kind of fault, the call's name, its key, and the number of
//! earlier calls with that name and key. So calls for other keys do not affect the decision. Two rules ensure that
//! clients make progress: two consecutive calls with the same name and key never both get a fault, and each kind of
//! fault pauses for a while after it was injected. Only the pauses depend on time.

use iosdb_core::{Nanos, NodeId, Time};
use std::{collections::BTreeSet, fmt};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The target of the log lines that report faults. The first line of each fault begins with its kind and a colon.
pub const LOG_TARGET: &str = "faults";
/// Each kind of fault that applies to a call is injected with a probability of one in this number.
const ONE_FAULT_IN: u64 = 6;
/// The number of call counters. Each pair of a call's name and key is hashed to one of them.
const CALL_COUNTERS: usize = 1 << 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    LostReply,
    LateWrite,
    Refusal,
    BrokenWatch,
    CompactedWatch,
    LateEvents,
    StaleRead,
    ExpiredLease,
    ExpiredToken,
}

/// Each kind with its name, and the pause after it in milliseconds.
const KINDS: [(Kind, &str, u64); 9] = [
    (Kind::LostReply, "lost-reply", 1000),
    (Kind::LateWrite, "late-write", 2000),
    (Kind::Refusal, "refusal", 1000),
    (Kind::BrokenWatch, "broken-watch", 3000),
    (Kind::CompactedWatch, "compacted-watch", 6000),
    (Kind::LateEvents, "late-events", 6000),
    (Kind::StaleRead, "stale-read", 500),
    (Kind::ExpiredLease, "expired-lease", 5000),
    (Kind::ExpiredToken, "expired-token", 5000),
];

impl Kind {
    pub fn all() -> impl Iterator<Item = Self> {
        KINDS.into_iter().map(|(kind, ..)| kind)
    }

    pub fn name(self) -> &'static str {
        KINDS[self as usize].1
    }
}

/// Which faults a member injects. Its text form is `KIND,KIND [seed=N] [prefix=KEY]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub kinds: BTreeSet<Kind>,
    pub seed: u64,
    /// Unless this is empty, only calls about keys with this prefix get a fault.
    pub prefix: String,
}

impl Plan {
    /// Parses the text form. `seed` is the default for a text without `seed=`.
    pub fn parse(text: &str, seed: u64) -> Result<Self, String> {
        let (text, prefix) = text.split_once(" prefix=").unwrap_or((text, ""));
        let (names, seed) = match text.split_once(" seed=") {
            Some((names, seed)) => (names, seed.parse().map_err(|_| format!("the seed `{seed}` is not a number"))?),
            None if prefix.contains(" seed=") => return Err("write seed= before prefix=".to_owned()),
            None => (text, seed),
        };
        let mut kinds = BTreeSet::new();
        for name in names.split(',') {
            let named = Vec::from_iter(Kind::all().filter(|kind| name == "all" || name == kind.name()));
            if named.is_empty() {
                let known = Vec::from_iter(Kind::all().map(Kind::name)).join(", ");
                return Err(format!("`{name}` is not among the kinds of faults here. Choose from: all, {known}"));
            }
            kinds.extend(named);
        }
        Ok(Self { kinds, seed, prefix: prefix.to_owned() })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.kinds.iter().map(|kind| kind.name())).join(",");
        write!(f, "{names} seed={}", self.seed)?;
        if self.prefix.is_empty() { Ok(()) } else { write!(f, " prefix={}", self.prefix) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Fault {
    pub kind: Kind,
    /// Two random bits that choose among the variants of the fault, for example a timeout or a broken connection.
    pub random_bits: [bool; 2],
}

pub(crate) struct FaultDecider {
    plan: Plan,
    /// For each hash of a call's name and key: the number of such calls so far, and whether the last one got a fault.
    counters: Vec<(u32, bool)>,
    paused_until: [Time; KINDS.len()],
}

impl FaultDecider {
    pub fn new(plan: Plan, member: NodeId) -> Self {
        // Each member has its own seed. Otherwise a client that retries at the next member would get the same fault
        // there.
        let seed = xxh3_64_with_seed(&[member.0], plan.seed);
        Self {
            plan: Plan { seed, ..plan },
            counters: vec![(0, false); CALL_COUNTERS],
            paused_until: [Time::ZERO; KINDS.len()],
        }
    }

    pub fn matches_prefix(&self, key: &[u8]) -> bool {
        key.starts_with(self.plan.prefix.as_bytes())
    }

    /// Decides on the fault for a call, if any. `possible_kinds` lists the kinds that apply to the call.
    pub fn decide(&mut self, now: Time, call: &str, key: &[u8], possible_kinds: &[Kind]) -> Option<Fault> {
        if !self.matches_prefix(key) {
            return None;
        }
        // Ignore the key for lease faults, because the key of a lock contains its lease id, which differs from run to
        // run.
        let key = if possible_kinds == [Kind::ExpiredLease] { &[] } else { key };
        let call_hash = xxh3_64_with_seed(key, xxh3_64_with_seed(call.as_bytes(), self.plan.seed));
        let (count, had_fault) = &mut self.counters[call_hash as usize % CALL_COUNTERS];
        *count = count.wrapping_add(1);
        let sample_for = |kind: Kind| xxh3_64_with_seed(&count.to_le_bytes(), call_hash ^ kind as u64);
        let is_ready = |kind: &Kind| self.plan.kinds.contains(kind) && now >= self.paused_until[*kind as usize];
        let mut ready = possible_kinds.iter().copied().filter(is_ready).map(|kind| (kind, sample_for(kind)));
        let chosen = ready.find(|(_, sample)| sample.is_multiple_of(ONE_FAULT_IN)).filter(|_| !*had_fault);
        *had_fault = chosen.is_some();
        let (kind, sample) = chosen?;
        self.pause(kind, now);
        Some(Fault { kind, random_bits: [sample & (1 << 16) != 0, sample & (1 << 17) != 0] })
    }

    /// Restarts the pause of `kind`, so that it begins at `end`, the time at which the current fault ends.
    pub fn pause(&mut self, kind: Kind, end: Time) {
        self.paused_until[kind as usize] = end + Nanos::millis(KINDS[kind as usize].2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE_FAULTS: [Kind; 3] = [Kind::LostReply, Kind::LateWrite, Kind::Refusal];

    /// The faults of 1000 puts of `app/a`, which come `interval` apart. Each follows a put of `other`.
    fn faults(plan: &str, interval: Nanos, other: &[u8]) -> Vec<Option<Kind>> {
        let mut decider = FaultDecider::new(Plan::parse(plan, 0).unwrap(), NodeId(0));
        let put = |number: u64| {
            decider.decide(Time::ZERO + interval.times(2 * number), "Put", other, &WRITE_FAULTS);
            decider
                .decide(Time::ZERO + interval.times(2 * number + 1), "Put", b"app/a", &WRITE_FAULTS)
                .map(|fault| fault.kind)
        };
        (0..1000).map(put).collect()
    }

    #[test]
    fn the_faults_of_a_key_depend_on_the_seed_but_not_on_other_keys() {
        let faults_of = |plan, other| faults(plan, Nanos::secs(5), other);
        assert_eq!(faults_of("all seed=7", b"b"), faults_of("all seed=7", b"c"));
        assert_ne!(faults_of("all seed=7", b"b"), faults_of("all seed=8", b"b"));
    }

    #[test]
    fn faults_are_separated_by_pauses() {
        let slow = faults("all", Nanos::secs(5), b"b");
        assert!((250..350).contains(&slow.iter().flatten().count()));
        assert!(slow.windows(2).all(|pair| pair.contains(&None)));
        // These calls take ten seconds in total, and this kind of fault pauses for one second.
        assert_eq!(faults("lost-reply prefix=app/", Nanos::millis(5), b"b").iter().flatten().count(), 10);
    }

    #[test]
    fn only_the_chosen_kinds_are_injected_and_only_under_the_prefix() {
        let kinds =
            |plan| Vec::from_iter(BTreeSet::from_iter(faults(plan, Nanos::secs(5), b"b").into_iter().flatten()));
        assert_eq!(kinds("all prefix=app/"), WRITE_FAULTS);
        assert_eq!(kinds("refusal,stale-read"), [Kind::Refusal]);
        assert!(kinds("all prefix=b").is_empty() && kinds("stale-read").is_empty());
    }

    #[test]
    fn a_plan_round_trips_through_its_text_form() {
        let text = "lost-reply,expired-token seed=7 prefix=a seed=b";
        assert_eq!(Plan::parse(text, 0).unwrap().to_string(), text);
        assert!(Kind::all().enumerate().all(|(position, kind)| kind as usize == position));
        assert!(Plan::parse("refusal,lost", 0).unwrap_err().contains("all, lost-reply, late-write,"));
        assert!(Plan::parse("all seed=x", 0).is_err() && Plan::parse("all prefix=a seed=1", 0).is_err());
    }
}
