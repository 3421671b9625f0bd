//! Prints the plan of an undo, and the result of applying it. In JSON, each step is a line, and the last line has the
//! totals.

use crate::{
    exit::{CommandError, Exit},
    kv_commands::{arguments::UndoOptions, insert_bytes},
    options::{Format, Global},
    process::output::{format_cell, print_bytes, print_line, print_notice},
};
use indicatif::ProgressBar;
use iosdb_core::Revision;
use iosdb_store::undo::{Action, Applier, Counts, REPLACED_BYTES_MAX, Step};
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
    revision: Option<Revision>,
    /// Set when writing begins.
    progress: Option<ProgressBar>,
}

impl Report {
    pub fn new(global: &Global, options: &UndoOptions) -> Self {
        let is_json = global.output == Some(Format::Json);
        let is_dry_run = options.dry_run;
        Self { is_json, is_dry_run, counts: Counts::default(), has_leased_keys: false, revision: None, progress: None }
    }

    fn shows_all_writes(&self) -> bool {
        self.is_json || self.is_dry_run || self.counts.written() <= SHOWN_WRITES_MAX
    }

    pub fn add_planned<'a>(&mut self, steps: impl Iterator<Item = Step<'a>>) -> Result<(), CommandError> {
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

    /// Prints the totals of the plan, unless the output is JSON. Returns whether the plan writes anything.
    pub fn end_plan(&self) -> Result<bool, CommandError> {
        let counts @ Counts { restored, deleted, .. } = self.counts;
        if !self.shows_all_writes() {
            print_line(format_args!("and {} more; --dry-run lists all", counts.written() - SHOWN_WRITES_MAX))?;
        }
        if !self.is_json {
            print_line(format_args!(
                "{restored} to restore, {deleted} to delete, {} to leave alone",
                counts.skipped_count()
            ))?;
        }
        if self.has_leased_keys {
            print_notice("--with-leases includes the keys whose lease still exists");
        }
        Ok(counts.written() > 0)
    }

    pub fn begin_writing(&mut self) {
        self.progress = Some(ProgressBar::new(std::mem::take(&mut self.counts).written()));
    }

    /// Counts the applied steps of one page, and prints each step whose outcome differs from the plan.
    pub fn add_applied<'a>(
        &mut self,
        planned: impl Iterator<Item = Step<'a>>,
        applier: &Applier,
    ) -> Result<(), CommandError> {
        let mut lines = String::new();
        for (planned, step) in planned.zip(applier.steps()) {
            self.counts.add(step.action);
            if step.action != planned.action {
                lines += &self.format_step(step);
            }
        }
        self.revision = applier.revision().or(self.revision);
        let progress = self.progress.as_ref().expect("writing has begun");
        progress.set_position(self.counts.written());
        progress.suspend(|| print_bytes(lines.as_bytes()))
    }

    /// Converts an error that has interrupted the writing into one that tells the user how to continue.
    pub fn interruption_error(&self, error: CommandError) -> CommandError {
        // `Exit::NotDone` would be wrong, because an earlier request of this undo may have written keys.
        let exit = if error.exit == Exit::Unknown { Exit::Unknown } else { Exit::Error };
        let message = format!(
            "{error}. Some keys may have been written; for the others, run it again with the same revision or time"
        );
        CommandError::new(exit, message)
    }

    pub fn finish(self) -> Result<Exit, CommandError> {
        let Counts { restored, deleted, conflicts, leased, too_large } = self.counts;
        let left_alone = self.counts.skipped_count();
        self.progress.iter().for_each(ProgressBar::finish_and_clear);
        if self.is_json {
            print_line(json!({
                "dry_run": self.is_dry_run, "restored": restored, "deleted": deleted, "conflicts": conflicts,
                "leased": leased, "too_large": too_large, "revision": self.revision.map(|revision| revision.0),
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
