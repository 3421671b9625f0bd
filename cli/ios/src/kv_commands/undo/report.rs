//! Prints the plan of an undo, and the result of applying it. In JSON, each step is a line, and the last line has the
//! totals.

use super::spool::Spool;
use crate::{
    exit::{CommandError, Exit},
    kv_commands::{arguments::UndoOptions, insert_bytes},
    options::{Format, Global},
    process::output::{format_cell, print_bytes, print_line, print_notice},
};
use indicatif::ProgressBar;
use iosdb_core::Revision;
use iosdb_store::{
    List,
    undo::{Action, Applier, Counts, REPLACED_BYTES_MAX, Step},
};
use serde_json::{Map, Value, json};

/// Text output lists at most this many writes, unless `--dry-run` is given. Keys that are left alone are always listed.
const SHOWN_WRITES_MAX: u64 = 20;
/// At most this many bytes of a value are shown. This limit is less than [`REPLACED_BYTES_MAX`], the length to which a
/// step truncates the replaced value. So a value that the step has truncated is always shown with `...`.
const SHOWN_BYTES_MAX: usize = REPLACED_BYTES_MAX / 2;

pub struct Report {
    is_json: bool,
    is_dry_run: bool,
    /// The planned counts until writing begins, and then the actual ones.
    counts: Counts,
    has_leased_keys: bool,
    /// The number of transactions that a revert has planned.
    transaction_count: Option<usize>,
    revision: Option<Revision>,
    /// Set when writing begins.
    progress: Option<ProgressBar>,
}

impl Report {
    pub fn new(global: &Global, options: &UndoOptions) -> Self {
        let is_json = global.output == Some(Format::Json);
        let is_dry_run = options.dry_run;
        Self {
            is_json,
            is_dry_run,
            counts: Counts::default(),
            has_leased_keys: false,
            transaction_count: None,
            revision: None,
            progress: None,
        }
    }

    fn shows_all_writes(&self) -> bool {
        self.is_json || self.is_dry_run || self.counts.written() <= SHOWN_WRITES_MAX
    }

    /// Prints the steps and the totals of `plan`. Returns whether it writes anything.
    pub fn show_plan(&mut self, plan: &Spool) -> Result<bool, CommandError> {
        for page in plan.pages() {
            self.add_planned(List::new(&page?).items())?;
        }
        self.end_plan()?;
        Ok(self.counts.written() > 0)
    }

    pub fn set_transaction_count(&mut self, count: usize) {
        self.transaction_count = Some(count);
    }

    fn add_planned<'a>(&mut self, steps: impl Iterator<Item = Step<'a>>) -> Result<(), CommandError> {
        let mut lines = String::new();
        for step in steps {
            self.counts.add(step.action);
            self.has_leased_keys |= step.action == Action::Leased;
            if !step.action.writes() || self.shows_all_writes() {
                lines += &self.format_step(step);
            }
        }
        print_bytes(lines.as_bytes())
    }

    /// Prints the totals of the plan, unless the output is JSON.
    fn end_plan(&self) -> Result<(), CommandError> {
        let counts @ Counts { restored, deleted, existing, .. } = self.counts;
        if !self.shows_all_writes() {
            print_line(format_args!("and {} more; --dry-run lists all", counts.written() - SHOWN_WRITES_MAX))?;
        }
        if !self.is_json {
            let kept = if existing > 0 { format!(", {existing} to keep") } else { String::new() };
            print_line(format_args!(
                "{restored} to restore, {deleted} to delete, {} to leave alone{kept}",
                counts.skipped_count()
            ))?;
        }
        if self.has_leased_keys {
            print_notice("--with-leases includes the keys whose lease still exists");
        }
        Ok(())
    }

    pub fn begin_writing(&mut self) {
        self.progress = Some(ProgressBar::new(self.counts.written()));
        self.counts = Counts { restored: 0, deleted: 0, ..self.counts };
    }

    /// Counts the results of the planned writes of one page, and prints each write that has failed.
    pub fn add_applied(&mut self, applier: &Applier) -> Result<(), CommandError> {
        let mut lines = String::new();
        for step in applier.planned_writes() {
            self.counts.add(step.action);
            if !step.action.writes() {
                lines += &self.format_step(step);
            }
        }
        self.revision = applier.revision().or(self.revision);
        let progress = self.progress.as_ref().expect("writing has begun");
        progress.set_position(self.counts.written());
        progress.suspend(|| print_bytes(lines.as_bytes()))
    }

    pub fn finish(self) -> Result<Exit, CommandError> {
        let Counts { restored, deleted, conflicts, leased, too_large, existing } = self.counts;
        let left_alone = self.counts.skipped_count();
        self.progress.iter().for_each(ProgressBar::finish_and_clear);
        if self.is_json {
            print_line(json!({
                "dry_run": self.is_dry_run, "restored": restored, "deleted": deleted, "conflicts": conflicts,
                "leased": leased, "too_large": too_large, "revision": self.revision.map(|revision| revision.0),
                "existing": existing, "planned_transactions": self.transaction_count,
            }))?;
        } else if self.progress.is_some() {
            let revision_text = self.revision.map_or(String::new(), |revision| format!("; now at revision {revision}"));
            print_line(format_args!("{restored} restored, {deleted} deleted, {left_alone} left alone{revision_text}"))?;
        }
        Ok(if left_alone > 0 { Exit::False } else { Exit::Ok })
    }

    fn format_step(&self, Step { key, action, wanted, replaced, .. }: Step<'_>) -> String {
        let wanted = wanted.map(|content| content.value);
        if self.is_json {
            let mut object = Map::from_iter([("action".to_owned(), action.name().into())]);
            insert_bytes(&mut object, "key", key);
            wanted.into_iter().for_each(|value| insert_bytes(&mut object, "value", value));
            return format!("{}\n", Value::Object(object));
        }
        match action.skip_reason() {
            Some(reason) if action == Action::Exists => format!("keep     {}: {reason}\n", format_cell(key)),
            Some(obstacle) => format!("leave    {}: {obstacle}\n", format_cell(key)),
            None => {
                format!("{:<8} {}: {} -> {}\n", action.name(), format_cell(key), excerpt(replaced), excerpt(wanted))
            }
        }
    }
}

fn excerpt(value: Option<&[u8]>) -> String {
    let Some(value) = value else { return "absent".to_owned() };
    let (start, rest) = value.split_at(value.len().min(SHOWN_BYTES_MAX));
    format!("{:?}{}", String::from_utf8_lossy(start), if rest.is_empty() { "" } else { "..." })
}
