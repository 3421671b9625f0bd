//! Finds writes that have an unknown outcome and make no difference to the other operations. Such writes can be left
//! out of a [contradiction](super::contradiction), the small set of operations that shows a violation.
//!
//! An *unknown write* is a write with an unknown outcome. Among the valid linearizations of a history, consider one in
//! which the fewest unknown writes take effect. Each of these writes is then *used*: before the key is written again,
//! some operation observes the written value, or a compare-and-swap fails because the key does not have the expected
//! value. Therefore a write can be left out in three cases:
//! - No operation uses its value.
//! - The write begins after the end of every operation that could use it.
//! - There are enough other, equal writes for all uses, and none of them began after this write. Each use needs only
//!   one write, and a write that began earlier can replace a later one.
//!
//! This argument applies to a key if each operation on it is a single get, put or compare-and-swap. For keys with
//! appends, the module leaves out each append whose bytes occur in no observed value, and each put whose value is not a
//! prefix of any observed value. A key with any other kind of operation keeps all its writes.

use super::contradiction::Inclusion;
use crate::history::{CommandReply, Data, History, Operation, Outcome, StoreCommand};
use std::collections::{BTreeMap, BTreeSet};

/// An observed value longer than this many bytes is not searched. It is assumed to contain the bytes of every append.
const SEARCHED_BYTES_MAX: usize = 1 << 12;

/// What an operation observes and writes on one key.
struct Access<'h> {
    id: usize,
    is_unknown: bool,
    began: u64,
    deadline: u64,
    /// The observed value; `Some(None)` is a missing key. If `observes_mismatch` is set, the meaning is reversed: the
    /// operation saw that the key does not have this value.
    observes: Option<Option<&'h Data>>,
    observes_mismatch: bool,
    writes: Option<&'h Data>,
    appends: bool,
}

/// The operations on one key.
#[derive(Default)]
struct KeyAccesses<'h> {
    accesses: Vec<Access<'h>>,
    /// Whether the key has operations of a kind that this module does not analyse.
    has_unsupported_operations: bool,
}

/// Leaves out unknown writes that make no difference.
pub fn leave_out_unseen(history: &History, inclusions: &mut [Inclusion]) {
    let mut keys: BTreeMap<&Data, KeyAccesses<'_>> = BTreeMap::new();
    for (id, operation) in
        history.operations().iter().enumerate().filter(|(id, _)| inclusions[*id] != Inclusion::LeftOut)
    {
        let has_one_command = operation.request.len() == 1;
        for command in &operation.request {
            // A count or list request reads many keys. If the history contains one, no write is left out.
            let Some(name) = command.key() else { return };
            let key = keys.entry(name).or_default();
            match access(id, operation, command, inclusions[id] == Inclusion::Unknown).filter(|_| has_one_command) {
                Some(access) => key.accesses.push(access),
                None => key.has_unsupported_operations = true,
            }
        }
    }
    for key in keys.values_mut().filter(|key| !key.has_unsupported_operations) {
        let has_appends = key.accesses.iter().any(|access| access.appends);
        while match has_appends {
            true => key.leave_out_appends(inclusions),
            false => key.leave_out_unused(inclusions),
        } {}
    }
}

fn access<'h>(id: usize, operation: &'h Operation, command: &'h StoreCommand, is_unknown: bool) -> Option<Access<'h>> {
    let observed = match &operation.outcome {
        Outcome::Done { answers: replies, .. } if !is_unknown => replies.first()?,
        _ => &CommandReply::Unrecorded,
    };
    let deadline = if is_unknown { u64::MAX } else { operation.deadline() };
    let began = operation.earliest();
    let base = Access {
        id,
        is_unknown,
        began,
        deadline,
        observes: None,
        observes_mismatch: false,
        writes: None,
        appends: false,
    };
    match (command, observed) {
        (StoreCommand::Get { .. }, CommandReply::Value { value, .. }) => {
            Some(Access { observes: Some(Some(value)), ..base })
        }
        (StoreCommand::Get { .. }, CommandReply::Missing) => Some(Access { observes: Some(None), ..base }),
        (StoreCommand::Put { value, .. }, _) => Some(Access { writes: Some(value), ..base }),
        (StoreCommand::Append { value, .. }, _) => Some(Access { writes: Some(value), appends: true, ..base }),
        (StoreCommand::Cas { expected, .. }, CommandReply::NotSwapped { .. }) => {
            Some(Access { observes: Some(expected.as_ref()), observes_mismatch: true, ..base })
        }
        (StoreCommand::Cas { expected, value, .. }, observed)
            if is_unknown || matches!(observed, CommandReply::Swapped { .. }) =>
        {
            Some(Access { observes: Some(expected.as_ref()), writes: Some(value), ..base })
        }
        _ => None,
    }
}

impl<'h> KeyAccesses<'h> {
    /// Leaves out unused writes. Returns whether there were any.
    fn leave_out_unused(&mut self, inclusions: &mut [Inclusion]) -> bool {
        let mismatches = || self.accesses.iter().filter(|access| access.observes_mismatch);
        let mismatch_count = mismatches().count();
        let last_mismatch_deadline = mismatches().map(|access| access.deadline).max().unwrap_or(0);
        let last_uses = self.last_uses(last_mismatch_deadline);
        let mut use_counts: BTreeMap<Option<&Data>, usize> = BTreeMap::new();
        for access in self.accesses.iter().filter(|access| !access.observes_mismatch) {
            access.observes.into_iter().for_each(|value| *use_counts.entry(value).or_default() += 1);
        }
        let observed_values: BTreeSet<Option<&Data>> =
            self.accesses.iter().filter_map(|access| access.observes).collect();
        let mut equal_writes: BTreeMap<(Option<Option<&Data>>, Option<&Data>), usize> = BTreeMap::new();
        let old_len = self.accesses.len();
        // The accesses are sorted by start time.
        self.accesses.retain(|access| {
            let Some(value) = access.writes.filter(|_| access.is_unknown) else { return true };
            // Values that no operation reads or expects are interchangeable, so they are counted together.
            let value = Some(value).filter(|value| observed_values.contains(&Some(value)));
            let last_use = value.map_or(last_mismatch_deadline, |value| {
                last_uses.get(&Some(value)).copied().unwrap_or(last_mismatch_deadline)
            });
            let uses_max = mismatch_count + value.map_or(0, |value| use_counts.get(&Some(value)).copied().unwrap_or(0));
            let count = equal_writes.entry((access.observes, value)).or_default();
            *count += 1;
            let is_kept = access.began <= last_use && *count <= uses_max;
            if !is_kept {
                inclusions[access.id] = Inclusion::LeftOut;
            }
            is_kept
        });
        self.accesses.len() < old_len
    }

    /// Maps each value to the last event at which the value could be used. The use may be indirect: a compare-and-swap
    /// with an unknown outcome may turn the value into another value that is used.
    fn last_uses(&self, last_mismatch_deadline: u64) -> BTreeMap<Option<&'h Data>, u64> {
        let mut last_uses: BTreeMap<Option<&Data>, u64> = BTreeMap::new();
        for access in &self.accesses {
            if let Some(value) = access.observes {
                let direct_use = if access.is_unknown || access.observes_mismatch { 0 } else { access.deadline };
                let last_use = last_uses.entry(value).or_insert(last_mismatch_deadline);
                *last_use = (*last_use).max(direct_use);
            }
        }
        loop {
            let mut changed = false;
            for access in self.accesses.iter().filter(|access| access.is_unknown) {
                let (Some(value), Some(written)) = (access.observes, access.writes) else { continue };
                let indirect_use = last_uses.get(&Some(written)).copied().unwrap_or(last_mismatch_deadline);
                let last_use = last_uses.entry(value).or_insert(last_mismatch_deadline);
                changed |= *last_use < indirect_use;
                *last_use = (*last_use).max(indirect_use);
            }
            if !changed {
                return last_uses;
            }
        }
    }

    /// For keys with appends: leaves out writes whose bytes occur in no observed value. Returns whether there were any.
    fn leave_out_appends(&mut self, inclusions: &mut [Inclusion]) -> bool {
        if self
            .accesses
            .iter()
            .any(|access| access.observes.is_some() && access.writes.is_some() || access.observes_mismatch)
        {
            return false;
        }
        let reads = || self.accesses.iter().filter(|access| access.observes.is_some());
        let last_read_deadline = reads().map(|access| access.deadline).max().unwrap_or(0);
        let seen: BTreeSet<&[u8]> =
            reads().filter_map(|access| access.observes.flatten()).map(|value| &value.0[..]).collect();
        // A long value is assumed to contain everything, because searching it would take too long.
        let contains = |value: &[u8], part: &[u8]| {
            part.is_empty()
                || value.len() > SEARCHED_BYTES_MAX
                || value.windows(part.len()).any(|window| window == part)
        };
        let has_no_reads = reads().next().is_none();
        let old_len = self.accesses.len();
        self.accesses.retain(|access| {
            let Some(written) = access.writes.filter(|_| access.is_unknown) else { return true };
            let is_seen = match access.appends {
                true => seen.iter().any(|value| contains(value, &written.0)),
                false => seen.iter().any(|value| value.starts_with(&written.0)),
            };
            // An empty append has an effect too: it creates the key if the key is missing.
            let is_kept = !has_no_reads
                && access.began <= last_read_deadline
                && (is_seen || access.appends && written.0.is_empty());
            if !is_kept {
                inclusions[access.id] = Inclusion::LeftOut;
            }
            is_kept
        });
        self.accesses.len() < old_len
    }
}
