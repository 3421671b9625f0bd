//! `--archive`: instead of querying the cluster, the command replays an archive into an in-memory store, and reads from
//! that store. An archive consists of *bases* (full backups) and *segments* (files with the changes after a base).

use super::{
    arguments::{FromArchive, History, KvCommand},
    dump, get,
    history::Printer,
};
use crate::{
    connection::point_in_time::PointInTime,
    exit::{CommandError, Exit},
    options::Global,
    process::output::print_notice,
};
use iosdb_backup::{Archive, file::Backup};
use iosdb_client::{PastChange, Store};
use iosdb_core::{
    Revision, UnixTime,
    service::{Costs, Watchable},
};
use iosdb_store::{
    ChangeQuery,
    archive::{Catalog, Period, Point, ReplayLimit},
};
use std::os::unix::ffi::OsStrExt;

/// The archive is replayed in several parts, each starting at a base. If one replay yields fewer bytes of history than
/// this, the next one covers twice as many bases.
const SMALL_HISTORY_BYTES: u64 = 16 << 20;

/// Runs `command` on the archive of `--archive`. Returns `None` for a command without that option.
pub fn run(global: &Global, command: &KvCommand) -> Result<Option<Exit>, CommandError> {
    let source = match command {
        KvCommand::Get { source, .. } | KvCommand::Export { source, .. } => source,
        KvCommand::History(history) => &history.source,
        _ => return Ok(None),
    };
    let Some(archive) = source.open()? else { return Ok(None) };
    let mut command = command.clone();
    let result = match &mut command {
        KvCommand::Get { selection, .. } => {
            get(&in_memory_client(archive.state_at(selection.at.take().map(ReplayLimit::from))?), global, &command)
        }
        KvCommand::Export { prefix, at, .. } => {
            let backup = archive.state_at(at.map(ReplayLimit::from))?;
            let cluster = backup.head.cluster;
            let prefix = prefix.as_deref().unwrap_or_default().as_bytes();
            dump::export_with_cluster_id(cluster, &in_memory_client(backup), prefix, None)
        }
        KvCommand::History(arguments) => print_history(global, &archive, arguments),
        _ => unreachable!("no other command is matched above"),
    };
    result.map(Some)
}

impl FromArchive {
    pub(super) fn open(&self) -> Result<Option<Archive>, CommandError> {
        if self.archive.is_none() && self.identity.timeline.is_some() {
            return Err(CommandError::new(Exit::Usage, "--timeline needs --archive TARGET"));
        }
        self.archive.as_ref().map(|target| self.identity.open(target)).transpose()
    }
}

/// A client that reads from the state of `backup` in memory.
pub(super) fn in_memory_client(mut backup: Backup) -> Store {
    Store::from_state(std::mem::take(backup.state.service_mut()))
}

/// Prints the history of an archive, newest first.
struct HistorySearch<'a> {
    archive: &'a Archive,
    catalog: &'a Catalog,
    /// The lower bound from `--from`: only changes after this point are printed.
    from: Option<ReplayLimit>,
    /// `--from`, converted to the steady time of `catalog`.
    after: Option<ReplayLimit>,
    /// `--to`, converted in the same way.
    until: ReplayLimit,
    query: ChangeQuery<'a>,
    printer: Printer<'a>,
}

fn print_history(global: &Global, archive: &Archive, arguments: &History) -> Result<Exit, CommandError> {
    let timeline_catalogs = archive.timeline_catalogs()?;
    let Some(catalog) = timeline_catalogs.last() else {
        let message =
            format!("{} has no history; only an archive from `ios backup --follow` has one", archive.location);
        return Err(CommandError::new(Exit::Usage, message));
    };
    let after = arguments.from.map(|from| match from {
        PointInTime::Revision(first) => ReplayLimit::Revision(Revision(first.0.saturating_sub(1))),
        PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time) => ReplayLimit::Time(time),
    });
    let mut range_end = Vec::new();
    let printer = Printer::new(global, arguments);
    let query = printer.query(&mut range_end)?;
    let until = arguments.to.map_or(ReplayLimit::Revision(Revision(u64::MAX)), ReplayLimit::from);
    let mut search = HistorySearch { archive, catalog, from: after, after, until, query, printer };
    for catalog in timeline_catalogs.iter().rev() {
        if timeline_catalogs.len() > 1 {
            print_notice(format_args!("the timeline of the cluster {}:", catalog.cluster));
        }
        search.catalog = catalog;
        search.after = after.map(|after| archive.resolve(catalog, after)).transpose()?;
        search.until = archive.resolve(catalog, until)?;
        search.print_timeline()?;
        if search.printer.is_full() {
            print_notice("there may be older changes; raise --limit to see them");
            break;
        }
    }
    if search.printer.is_empty {
        print_notice("no change found");
    }
    Ok(if search.printer.is_empty { Exit::False } else { Exit::Ok })
}

impl HistorySearch<'_> {
    fn print_timeline(&mut self) -> Result<(), CommandError> {
        let catalog = self.catalog;
        let gaps = self.catalog.gaps();
        for (number, period) in catalog.restorable_periods().into_iter().enumerate().rev() {
            if let Some(gap) = gaps.get(number).filter(|gap| self.may_have_wanted_changes(**gap)) {
                print_notice(format_args!("warning: the archive has a gap from {gap}, whose changes are not shown"));
            }
            self.print_period(period)?;
            self.printer.finish()?;
        }
        if let Some(end) = catalog.end().filter(|end| self.until.reaches(*end)) {
            print_notice(format_args!("the archive ends at {}, with revision {}", end.wall_clock_time(), end.revision));
        }
        let first = catalog.bases.first().filter(|first| !self.after.is_some_and(|after| after.reaches(**first)));
        if let Some(first) = first.filter(|_| !self.printer.is_full()) {
            print_notice(format_args!(
                "the archive begins at {}, with revision {}",
                first.wall_clock_time(),
                first.revision
            ));
        }
        Ok(())
    }

    /// Whether this period may hold changes that are still to be printed.
    fn may_have_wanted_changes(&self, Period { start, end }: Period) -> bool {
        !self.printer.is_full() && self.until.reaches(start) && !self.after.is_some_and(|after| after.reaches(end))
    }

    /// Prints the changes of one period, going backwards from base to base. For a key that changes often, the newest
    /// segments are enough to reach the limit. For a key that rarely changes, each replay spans twice as many bases as
    /// the previous one, so only a few bases are loaded.
    fn print_period(&mut self, Period { start, mut end }: Period) -> Result<(), CommandError> {
        let after = self.after;
        let mut bases_per_replay = 1;
        let mut bases: Vec<_> =
            self.catalog.bases.range(start..=end).filter(|base| self.until.reaches(**base)).collect();
        bases.drain(
            ..bases.iter().rposition(|base| after.is_some_and(|after_bound| after_bound.reaches(**base))).unwrap_or(0),
        );
        while let Some(&start) = bases.drain(bases.len().saturating_sub(bases_per_replay)..).next()
            && self.may_have_wanted_changes(Period { start, end })
        {
            let until = if self.until.reaches(end) { ReplayLimit::Revision(end.revision) } else { self.until };
            bases_per_replay =
                if self.print_changes_after(start, until)? < SMALL_HISTORY_BYTES { bases_per_replay * 2 } else { 1 };
            end = start;
        }
        Ok(())
    }

    /// Prints the changes after `base`, and returns their size in bytes. To save memory, a replay may compact away its
    /// older changes. In that case the replay is repeated, and stops before the oldest change already printed, so that
    /// the older changes can be printed too.
    fn print_changes_after(&mut self, base: Point, mut until: ReplayLimit) -> Result<u64, CommandError> {
        let mut bytes = 0;
        let mut needs_older = true;
        while needs_older && !self.printer.is_full() {
            let backup = self.archive.replay(&self.catalog.plan_from(base, until), Some(self.query.keys))?;
            let oldest = backup.state.service().oldest_revision();
            bytes += backup.state.service().history_size();
            needs_older = oldest > base.revision;
            let first = match needs_older {
                true => oldest,
                // A base also records the last write of each key. No segment holds the writes before the first base,
                // so the query starts at revision 0 to get those writes from the first base.
                false if self.catalog.bases.first() == Some(&base) => Revision(0),
                false => base.revision.next(),
            };
            // The replay may end during a period in which a clock was wrong, and its times of day are then wrong too.
            // So the lower bound is looked up by steady time.
            let after = self.after.map(|after| match after {
                ReplayLimit::Time(time) => ReplayLimit::Revision(backup.state.service().revision_at_steady_time(time)),
                revision => revision,
            });
            for page in in_memory_client(backup).changes(ChangeQuery { first, ..self.query }) {
                let changes = page?.changes;
                let is_in_range = |past: &PastChange| {
                    let after = if past.change.revision > base.revision { after } else { self.from };
                    !after.is_some_and(|after| {
                        after.includes(past.unix_time().unwrap_or(UnixTime::UNKNOWN), past.change.revision)
                    })
                };
                let (in_range, too_old) = changes.split_at(changes.partition_point(is_in_range));
                needs_older &= too_old.is_empty();
                self.printer.add(in_range)?;
                if self.printer.is_full() {
                    break;
                }
            }
            until = ReplayLimit::Revision(Revision(oldest.0.saturating_sub(1)));
        }
        Ok(bytes)
    }
}
