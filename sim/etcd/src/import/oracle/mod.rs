//! The oracle `import`. It sees what happens to both stores and what the operator does, but none of the import's
//! requests or reasoning. The cluster is called the *target* here.
//!
//! 1. **The import never overwrites or deletes what another client has written to the target.** A deletion counts as a
//!    write until the target compacts it or is empty, because nothing shows it afterwards.
//! 2. **The import copies no loss of data.** It deletes a value only if a client of the source has deleted that key
//!    since. It replaces a value only with a later one, and not if the source has lost the first in between. Values
//!    with a lease are exempt, because they would expire anyway.
//! 3. **"Safe to switch" means that the target equals the source.** Both had the same keys, values and leases at the
//!    reported revision, after the cutover had begun and the source had been unchanged for the quiet period. The import
//!    has changed nothing since.
//! 4. **The import does not report a loss or a difference if there was none.**
//!
//! With `--accept-loss`, the operator waives the first two rules for everything that has happened before.
//!
//! Rule 2 has one more exception. Once the source has compacted its history, a loss can look just like ordinary
//! changes, and then it is excused: see [`LostValue::may_go_unnoticed`].

#[cfg(test)]
mod tests;

use super::source::Source;
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision, Time};
use iosdb_import::{Conflict, Summary};
use iosdb_sim::{
    Oracle,
    internals::oracles::{Event, Verdict},
};
use std::collections::{BTreeMap, BTreeSet};

type Entry = (Bytes, LeaseId);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writer {
    Import,
    OtherClient,
    LeaseExpiry,
}

pub struct TargetChange {
    pub revision: Revision,
    pub key: Bytes,
    /// `None` for a deletion.
    pub entry: Option<Entry>,
    pub writer: Writer,
    /// The oldest revision of the target that is not compacted.
    pub oldest_revision: Revision,
}

/// How the source has lost data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// It has restarted without data, and has the same cluster id.
    Emptied,
    /// It has restarted from an older backup.
    Restored,
    /// Another cluster has taken its address.
    Replaced,
}

/// A value that a client has written to the source.
struct SourceValue {
    key: Bytes,
    /// How many values were written before it.
    number: usize,
    revision: i64,
    /// Whether the source has deleted the key at any later time.
    is_deleted_later: bool,
    lost: Option<LostValue>,
}

/// The loss of a value, and what has happened since.
struct LostValue {
    loss: Loss,
    /// The number of the first value that was written after the loss.
    next_number: usize,
    is_accepted: bool,
    is_history_compacted: bool,
    /// Whether the source has reached the revision of the value again.
    is_overtaken: bool,
    has_new_run: bool,
}

impl LostValue {
    /// Whether the source may look as if it had changed the key in a part of its history that it has compacted.
    ///
    /// A run that has copied the value knows its revision, so the source must have reached that again. A later run does
    /// not know it. A source that has no data in common with the target is no reason to delete anything.
    fn may_go_unnoticed(&self, is_deletion: bool) -> bool {
        let looks_like_same_source = match self.loss {
            Loss::Restored => true,
            Loss::Emptied => !is_deletion,
            Loss::Replaced => false,
        };
        looks_like_same_source && self.is_history_compacted && (self.is_overtaken || self.has_new_run)
    }
}

#[derive(Default)]
pub struct ImportCheck {
    quiet_period: Nanos,
    source: BTreeMap<Bytes, Entry>,
    source_revision: i64,
    source_changed_at: Time,
    values: BTreeMap<Bytes, SourceValue>,
    target: BTreeMap<Bytes, Entry>,
    /// The keys that another client has changed last, each with the revision of that change.
    protected_keys: BTreeMap<Bytes, Revision>,
    /// Whether another client has ever written to the target, or the source has ever lost data.
    has_cause_for_conflict: bool,
    has_source_compacted: bool,
    cutover_began_at: Option<Time>,
    /// The revisions of the source for which rule 3 holds.
    agreed_revisions: BTreeSet<i64>,
    /// Whether the last run has said that it is safe to switch.
    is_switched: bool,
}

impl ImportCheck {
    pub fn new(quiet_period: Nanos) -> Self {
        Self { quiet_period, source_revision: 1, ..Self::default() }
    }

    // ---- The source.

    /// The source has made the changes from the position `first_change` on.
    pub fn on_source_changes(&mut self, now: Time, source: &Source, first_change: usize) {
        if first_change == source.changes().len() {
            return;
        }
        for change in &source.changes()[first_change..] {
            if change.value.is_empty() {
                let earlier_values = self.values.values_mut().filter(|value| value.key == change.key);
                earlier_values.for_each(|value| value.is_deleted_later = true);
            } else {
                let value = SourceValue {
                    key: change.key.clone(),
                    number: self.values.len(),
                    revision: change.mod_revision,
                    is_deleted_later: false,
                    lost: None,
                };
                self.values.insert(change.value.clone(), value);
            }
        }
        self.update_source(now, source);
    }

    pub fn on_source_loss(&mut self, now: Time, source: &Source, loss: Loss) {
        self.has_cause_for_conflict = true;
        let kept: BTreeSet<&Bytes> = source.changes().iter().map(|change| &change.value).collect();
        let next_number = self.values.len();
        for (_, value) in self.values.iter_mut().filter(|(bytes, _)| !kept.contains(bytes)) {
            value.lost.get_or_insert(LostValue {
                loss,
                next_number,
                is_accepted: false,
                is_history_compacted: source.compacted > 0,
                is_overtaken: false,
                has_new_run: false,
            });
        }
        self.update_source(now, source);
    }

    pub fn on_source_compacted(&mut self) {
        self.has_source_compacted = true;
        self.lost_values().for_each(|lost| lost.is_history_compacted = true);
    }

    fn update_source(&mut self, now: Time, source: &Source) {
        self.record_agreement(now);
        let entries = source.entries().into_iter();
        self.source = entries.map(|(key, entry)| (key, (entry.value, LeaseId(entry.lease.cast_unsigned())))).collect();
        self.source_revision = source.revision;
        self.source_changed_at = now;
        for SourceValue { revision, lost, .. } in self.values.values_mut() {
            lost.iter_mut().for_each(|lost| lost.is_overtaken |= source.revision >= *revision);
        }
    }

    fn lost_values(&mut self) -> impl Iterator<Item = &mut LostValue> {
        self.values.values_mut().filter_map(|value| value.lost.as_mut())
    }

    // ---- The operator.

    pub fn on_run_started(&mut self) {
        self.cutover_began_at = None;
        self.agreed_revisions.clear();
        self.is_switched = false;
        self.lost_values().for_each(|lost| lost.has_new_run = true);
    }

    pub fn on_loss_accepted(&mut self) {
        self.protected_keys.clear();
        self.lost_values().for_each(|lost| lost.is_accepted = true);
    }

    pub fn on_cutover(&mut self, now: Time) {
        self.cutover_began_at = Some(now);
    }

    pub fn on_safe_to_switch(&mut self, event: &Event<'_>, summary: &Summary) -> Verdict {
        event.count_check(Oracle::Import);
        self.record_agreement(event.now);
        self.is_switched = true;
        if self.agreed_revisions.contains(&summary.etcd_revision) {
            return Ok(());
        }
        let text = format!(
            "the import says that it is safe to switch, but the stores were not equal at the end of a quiet period at \
             revision {} of etcd",
            summary.etcd_revision
        );
        event.violation(Oracle::Import, text)
    }

    pub fn on_conflict(&self, event: &Event<'_>, conflict: &Conflict) -> Verdict {
        event.count_check(Oracle::Import);
        // These conflicts claim only that a proof is missing.
        let is_doubt = match conflict {
            Conflict::UnknownKey { .. } => self.has_source_compacted,
            // The target may have compacted the traces of a run, and a late write of a killed run is not recognized.
            Conflict::NoPreviousRun | Conflict::OtherWriter(_) => true,
            _ => false,
        };
        if is_doubt || self.has_cause_for_conflict {
            return Ok(());
        }
        let text =
            format!("the import stops with `{conflict:?}`, although nobody else has written and no data is lost");
        event.violation(Oracle::Import, text)
    }

    /// Must be called before either store changes.
    fn record_agreement(&mut self, now: Time) {
        let is_quiet = |began_at: Time| now >= began_at.max(self.source_changed_at) + self.quiet_period;
        if self.cutover_began_at.is_some_and(is_quiet) && self.source == self.target {
            self.agreed_revisions.insert(self.source_revision);
        }
    }

    // ---- The target.

    pub fn on_target_change(&mut self, event: &Event<'_>, change: TargetChange) -> Verdict {
        self.record_agreement(event.now);
        let mut verdict = Ok(());
        match change.writer {
            Writer::Import => {
                event.count_check(Oracle::Import);
                self.agreed_revisions.clear();
                if let Some(mistake) = self.find_mistake(&change) {
                    let verb = if change.entry.is_some() { "writes" } else { "deletes" };
                    let text = format!("the import {verb} \"{}\" {mistake}", change.key.escape_ascii());
                    verdict = event.violation(Oracle::Import, text);
                }
                self.protected_keys.remove(&change.key);
            }
            Writer::OtherClient => {
                self.has_cause_for_conflict = true;
                self.protected_keys.insert(change.key.clone(), change.revision);
            }
            Writer::LeaseExpiry => {}
        }
        match change.entry {
            Some(entry) => self.target.insert(change.key, entry),
            None => self.target.remove(&change.key),
        };
        if self.target.is_empty() {
            self.protected_keys.clear();
        }
        verdict
    }

    /// Says why the import must not make this change.
    fn find_mistake(&self, change: &TargetChange) -> Option<String> {
        let old_entry = self.target.get(&change.key);
        if let Some(revision) = self.protected_keys.get(&change.key)
            && (old_entry.is_some() || *revision >= change.oldest_revision)
        {
            return Some(format!("after another client has changed that key at revision {revision}"));
        }
        if self.is_switched {
            return Some("after it has said that it is safe to switch".into());
        }
        let (old_bytes, LeaseId::NONE) = old_entry? else { return None };
        let old = self.values.get(old_bytes)?;
        let lost = old.lost.as_ref();
        if lost.is_some_and(|lost| lost.is_accepted || lost.may_go_unnoticed(change.entry.is_none())) {
            return None;
        }
        let is_justified = match &change.entry {
            None => old.is_deleted_later,
            Some((new_bytes, _)) => {
                let end = lost.map_or(usize::MAX, |lost| lost.next_number);
                self.values.get(new_bytes).is_some_and(|new| (old.number..end).contains(&new.number))
            }
        };
        let old_text = old_bytes.escape_ascii();
        match lost {
            _ if is_justified => None,
            Some(lost) => Some(format!("because etcd has lost its value \"{old_text}\" (`{:?}`)", lost.loss)),
            None => Some(format!("although etcd has made no such change after its value \"{old_text}\"")),
        }
    }
}
