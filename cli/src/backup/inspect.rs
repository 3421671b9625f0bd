//! `ios backup inspect` reads every byte of a backup or an archive, and prints a summary of the contents.

use super::{archive::Archive, file, input};
use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    output::{data, line},
};
use iosdb_core::ClusterId;
use iosdb_store::{
    archive::{Catalog, Object, Period, Plan, Point, Replay, Until},
    files::backup::Head,
};
use serde_json::json;
use std::collections::BTreeSet;

pub fn run(global: &Global, archive: &Archive) -> Result<Exit, CommandError> {
    if archive.location.is_folder() { inspect_folder(global, archive) } else { inspect_file(global, archive) }
}

fn inspect_file(global: &Global, archive: &Archive) -> Result<Exit, CommandError> {
    let file::Backup { head, bytes, state, configuration } = archive.read_backup(&archive.location)?;
    let file::Contents { keys, leases, leased_keys } = file::Contents::of(&state);
    let members: Vec<String> = configuration.members.iter().map(ToString::to_string).collect();
    let Head { cluster, member, time, revision, index, .. } = &head;
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => line(json!({
            "cluster": cluster.to_string(), "member": member.0, "time": time, "revision": revision.0,
            "index": index.0, "keys": keys, "leases": leases, "leased_keys": leased_keys, "bytes": bytes,
            "members": configuration.members.iter().map(|member| member.0).collect::<Vec<_>>(),
        }))?,
        Format::Simple | Format::Table | Format::Wide => data(
            format!(
                "cluster   {cluster}, members {}\ntaken     {time} from {member}\nrevision  {revision}\n\
                 keys      {keys}, {bytes} bytes\nleases    {leases}, with {leased_keys} keys\n\
                 state     whole and undamaged\n",
                members.join(" ")
            )
            .as_bytes(),
        )?,
    }
    Ok(Exit::Ok)
}

/// The messages about damaged files.
#[derive(Default)]
struct Damage(Vec<String>);

impl Damage {
    /// If `result` reports a damaged file, records the message and returns `None`. Passes on every other error, such as
    /// a wrong key or a broken connection.
    fn check<T>(&mut self, result: Result<T, CommandError>) -> Result<Option<T>, CommandError> {
        match result {
            Err(error) if error.exit == Exit::NotDone => {
                self.0.push(error.message);
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}

fn verify(archive: &Archive, cluster: ClusterId, object: Object) -> Result<(), CommandError> {
    match object {
        Object::Base(base) => {
            let plan = Plan { cluster, base, segments: Vec::new(), until: Until::Revision(base.revision) };
            archive.replay(&plan, None).map(drop)
        }
        Object::Segment(segment) => {
            let file = archive.location.join(&object.name(cluster));
            Replay::verify(cluster, segment, &archive.read_segment(&file)?).map(drop).map_err(|_| input::damaged(&file))
        }
    }
}

/// Returns a catalog of the archive's undamaged objects, that is, its bases and segments. `ios backup --follow` may
/// delete an old object before this function reads it. That is not an error; the object is left out.
fn intact_objects(archive: &Archive, catalog: &Catalog, damage: &mut Damage) -> Result<Catalog, CommandError> {
    let (bases, segments) = (catalog.bases.iter().copied(), catalog.segments.iter().copied());
    let mut unread: BTreeSet<_> = bases.map(Object::Base).chain(segments.map(Object::Segment)).collect();
    let mut intact = Vec::new();
    while let Some(object) = unread.pop_first() {
        match damage.check(verify(archive, catalog.cluster, object)) {
            Ok(verified) => intact.extend(verified.map(|()| object)),
            Err(error) => {
                let names = archive.location.list()?;
                let still_present: BTreeSet<_> = names.iter().filter_map(|name| Some(Object::parse(name)?.1)).collect();
                if still_present.contains(&object) {
                    return Err(error);
                }
                unread.retain(|object| still_present.contains(object));
                intact.retain(|object| still_present.contains(object));
            }
        }
    }
    Ok(Catalog::new(catalog.cluster, intact))
}

fn inspect_folder(global: &Global, archive: &Archive) -> Result<Exit, CommandError> {
    let (mut damage, mut text, mut backups) = (Damage::default(), String::new(), Vec::new());
    for name in &archive.backups {
        if let Some(file::Backup { head, state, .. }) =
            damage.check(archive.read_backup(&archive.location.join(name)))?
        {
            let keys = file::Contents::of(&state).keys;
            text += &format!("backup    {name}: revision {}, {keys} keys\n", head.revision);
            backups.push(json!({ "file": name, "time": head.time, "revision": head.revision.0, "keys": keys }));
        }
    }
    let (mut report, mut has_gaps) = (json!({ "backups": backups }), false);
    if let Some(catalog) = &archive.catalog {
        let intact = intact_objects(archive, catalog, &mut damage)?;
        let (cluster, bases, segments) = (catalog.cluster, catalog.bases.len(), catalog.segments.len());
        text += &format!("cluster   {cluster}\narchive   {bases} bases, {segments} segments\n");
        let (covered, gaps) = (intact.covered(), intact.gaps());
        for (number, period) in covered.iter().enumerate() {
            text += &format!("covers    {period}\n");
            text.extend(gaps.get(number).map(|gap| format!("gap       {gap}\n")));
        }
        damage.0.extend(covered.is_empty().then(|| format!("{} has no usable base", archive.location)));
        has_gaps = !gaps.is_empty();
        let point = |point: Point| json!({ "time": point.time.to_string(), "revision": point.revision.0 });
        let period = |period: &Period| json!({ "from": point(period.start), "to": point(period.end) });
        let [covered, gaps] = [covered, gaps].map(|periods| periods.iter().map(period).collect::<Vec<_>>());
        report["archive"] = json!({
            "cluster": cluster.to_string(), "bases": bases, "segments": segments, "covers": covered, "gaps": gaps,
        });
    }
    text.extend(damage.0.iter().map(|message| format!("damage    {message}\n")));
    let (state, exit) = match (damage.0.is_empty(), has_gaps) {
        (true, false) => ("whole and undamaged", Exit::Ok),
        (true, true) => ("undamaged, but no moment in a gap can be restored", Exit::NotDone),
        (false, _) => ("damaged. Move the damaged files away, so that a restore uses the others", Exit::NotDone),
    };
    report["damage"] = damage.0.into();
    line(if global.output == Some(Format::Json) { report.to_string() } else { format!("{text}state     {state}") })?;
    Ok(exit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::arguments::Identity;
    use iosdb_core::{Revision, UnixTime};
    use std::fs;

    #[test]
    fn an_object_that_is_pruned_meanwhile_is_neither_an_error_nor_damage() {
        let (root, mut damage) = (tempfile::tempdir().unwrap(), Damage::default());
        let [pruned, damaged] = [1, 2].map(|position| {
            let name = Object::Base(Point { position, time: UnixTime(1), revision: Revision(1) }).name(ClusterId(7));
            fs::write(root.path().join(&name), b"").unwrap();
            name
        });
        let archive = Archive::open(root.path(), &Identity::default()).unwrap();
        fs::remove_file(root.path().join(pruned)).unwrap();
        intact_objects(&archive, archive.catalog.as_ref().unwrap(), &mut damage).unwrap();
        assert!(matches!(&damage.0[..], [message] if message.contains(&damaged)), "{:?}", damage.0);
    }
}
