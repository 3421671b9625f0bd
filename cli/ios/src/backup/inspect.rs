//! `ios backup inspect` reads every byte of a backup or an archive, and prints a summary of the contents.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_count, print_bytes, print_line},
};
use iosdb_backup::{Archive, BackupError, Defect, Inspection, PlainBackup, etcd, file};
use iosdb_store::{
    archive::{Period, Point},
    files::backup::Head,
};
use serde_json::json;

pub fn run(global: &Global, archive: &Archive) -> Result<Exit, CommandError> {
    if archive.location.is_directory() { inspect_directory(global, archive) } else { inspect_file(global, archive) }
}

fn inspect_file(global: &Global, archive: &Archive) -> Result<Exit, CommandError> {
    let backup = archive.read_backup(&archive.location)?;
    let stale_since = backup.stale_since();
    let file::Backup { head, bytes, state, configuration, .. } = backup;
    let file::BackupCounts { keys, leases, leased_keys } = file::BackupCounts::of(&state);
    let members: Vec<String> = configuration.members.iter().map(ToString::to_string).collect();
    let Head { cluster, member, time, revision, index, .. } = &head;
    let mut report = json!({
        "cluster": "etcd", "revision": revision.0, "keys": keys, "leases": leases, "leased_keys": leased_keys,
        "bytes": bytes,
    });
    let mut source = "etcd".to_owned();
    if *cluster != etcd::CLUSTER {
        source = format!("{cluster}, members {}\ntaken     {time} from {member}", members.join(" "));
        report["cluster"] = cluster.to_string().into();
        report["members"] = configuration.members.iter().map(|member| member.0).collect();
        report["member"] = member.0.into();
        report["time"] = time.as_str().into();
        report["index"] = index.0.into();
    }
    if let Some(since) = stale_since {
        source += &format!("\nstale     taken without a quorum, so writes after {since:.0} may be missing");
        report["stale_since"] = format!("{since:.0}").into();
    }
    let leased_keys = format_count(leased_keys, "key");
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => print_line(report)?,
        Format::Simple | Format::Table | Format::Wide => print_bytes(
            format!(
                "cluster   {source}\nrevision  {revision}\nkeys      {keys}, {bytes} bytes\n\
                 leases    {leases}, with {leased_keys}\nstate     complete and intact\n"
            )
            .as_bytes(),
        )?,
    }
    Ok(Exit::Ok)
}

fn inspect_directory(global: &Global, archive: &Archive) -> Result<Exit, CommandError> {
    let Inspection { backups: plain_backups, timeline_catalogs, corruption } = archive.inspect()?;
    let mut text = String::new();
    let mut backups = Vec::new();
    for PlainBackup { name, head, keys, stale_since } in plain_backups {
        text += &format!("backup    {name}: revision {}, {}", head.revision, format_count(keys, "key"));
        let mut backup = json!({ "file": name, "time": head.time, "revision": head.revision.0, "keys": keys });
        if let Some(since) = stale_since {
            text += &format!(", may be stale since {since:.0}");
            backup["stale_since"] = format!("{since:.0}").into();
        }
        text += "\n";
        backups.push(backup);
    }
    let mut report = json!({ "backups": backups });
    let mut has_gaps = false;
    let mut archives = Vec::new();
    for (catalog, intact) in timeline_catalogs {
        let cluster = catalog.cluster;
        let bases = catalog.bases.len();
        let segments = catalog.segments.len();
        let contents = format!("{}, {}", format_count(bases, "base"), format_count(segments, "segment"));
        text += &format!("cluster   {cluster}\narchive   {contents}\n");
        let covered = intact.restorable_periods();
        let gaps = intact.gaps();
        for (number, period) in covered.iter().enumerate() {
            text += &format!("covers    {period}\n");
            text.extend(gaps.get(number).map(|gap| format!("gap       {gap}\n")));
        }
        has_gaps |= !gaps.is_empty();
        let point = |point: Point| json!({ "time": point.wall_clock_time().to_string(), "revision": point.revision.0 });
        let period = |period: &Period| json!({ "from": point(period.start), "to": point(period.end) });
        let [covered, gaps] = [covered, gaps].map(|periods| periods.iter().map(period).collect::<Vec<_>>());
        archives.push(json!({
            "cluster": cluster.to_string(), "bases": bases, "segments": segments, "covers": covered, "gaps": gaps,
        }));
    }
    if let Some(newest) = archives.pop() {
        report["archive"] = newest;
        report["earlier_timelines"] = archives.into();
    }
    text.extend(corruption.iter().map(|message| format!("damage    {message}\n")));
    let (state, exit) = match (corruption.is_empty(), has_gaps) {
        (true, false) => ("complete and intact", Exit::Ok),
        (true, true) => ("intact, but points in time within a gap cannot be restored", Exit::NotDone),
        _ if matches!(corruption[..], [BackupError::Defective { defect: Defect::TwoClusters(..), .. }]) => {
            ("no file is corrupted, but they belong to several clusters, so a restore needs --timeline", Exit::NotDone)
        }
        _ if matches!(corruption[..], [BackupError::Defective { defect: Defect::AheadOfLast, .. }]) => {
            ("no file is corrupted, but a restore needs the path of a single backup file", Exit::NotDone)
        }
        (false, _) => ("corrupted. Move the corrupted files away, so that a restore uses the others", Exit::NotDone),
    };
    report["damage"] = corruption.iter().map(ToString::to_string).collect();
    print_line(if global.output == Some(Format::Json) {
        report.to_string()
    } else {
        format!("{text}state     {state}")
    })?;
    Ok(exit)
}
