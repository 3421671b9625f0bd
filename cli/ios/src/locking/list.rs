//! `ios lock ls`: the holders and waiters of all locks, elections and semaphores.

use super::printable;
use crate::{
    connection::{point_in_time::clock_error, with_store},
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{columns, data, line},
};
use iosdb_core::{Nanos, UnixTime};
use iosdb_net::clock::unix_ns;
use iosdb_store::{
    files::export::insert_bytes,
    locks::{LockListing, Participant, Queue},
};
use serde_json::{Value, json};

const HEADING: [&str; 11] =
    ["NAME", "KIND", "STATE", "AGE", "HOST", "PROCESS", "PROGRAM", "USER", "TOKEN", "LEASE", "VALUE"];

pub fn run(global: &Global, prefix: &[u8]) -> Result<Exit, CommandError> {
    let mut listing = LockListing::new(prefix);
    with_store(global, |store| {
        while let Some(request) = listing.request() {
            let answer = store.send(request).map_err(CommandError::from).map_err(|mut error| {
                if prefix.is_empty() && error.is_denial() {
                    error.message += "; if you may read only some keys, add --prefix PREFIX";
                }
                error
            })?;
            listing.on_reply(&answer.reply)?;
        }
        Ok(())
    })?;
    let now = UnixTime::from_nanos(unix_ns()).shifted(clock_error(global)?);
    let rows = || listing.queues(b"").flat_map(|queue| rows(&queue, now)).collect::<Vec<_>>();
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(json!({ "locks": listing.queues(b"").map(|it| to_json(&it, now)).collect::<Vec<_>>() }))?,
        Format::Simple => rows().iter().try_for_each(|row| line(row.join(", ")))?,
        Format::Table | Format::Wide => data(columns(&HEADING, &rows()).as_bytes())?,
    }
    Ok(Exit::Ok)
}

fn age(participant: &Participant<'_>, now: UnixTime) -> Option<Nanos> {
    (participant.since != UnixTime::UNKNOWN).then(|| now.since(participant.since))
}

/// Formats an age in its two largest units, such as `3h5m`.
fn format_age(age: Nanos) -> String {
    match age.0 / Nanos::secs(1).0 {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        seconds @ 3600..86400 => format!("{}h{}m", seconds / 3600, seconds % 3600 / 60),
        seconds => format!("{}d{}h", seconds / 86400, seconds % 86400 / 3600),
    }
}

fn rows(queue: &Queue<'_>, now: UnixTime) -> Vec<Vec<String>> {
    let cell = |text: Option<String>| text.map_or("-".to_owned(), |text| printable(text.as_bytes()));
    let kind = if queue.permits == 1 { queue.kind.to_owned() } else { format!("{}({})", queue.kind, queue.permits) };
    let row = |(position, it): (usize, Participant<'_>)| {
        vec![
            printable(queue.name),
            kind.clone(),
            if position < queue.holder_count { "holds" } else { "waits" }.to_owned(),
            cell(age(&it, now).map(format_age)),
            cell(it.host.or(it.owner.address().map(|address| address.to_string()))),
            cell(it.process.map(|process| process.to_string())),
            cell(it.program),
            cell(it.owner.user().map(str::to_owned)),
            it.token.to_string(),
            it.lease.to_string(),
            printable(it.value),
        ]
    };
    queue.participants().enumerate().map(row).collect()
}

fn to_json(queue: &Queue<'_>, now: UnixTime) -> Value {
    let with_bytes = |mut value: Value, name, bytes: &[u8]| {
        insert_bytes(value.as_object_mut().expect("the value is a JSON object"), name, bytes);
        value
    };
    let participant = |it: Participant<'_>| {
        let age = age(&it, now);
        let object = json!({
            "host": it.host, "process": it.process, "program": it.program, "user": it.owner.user(),
            "address": it.owner.address(), "token": it.token.0, "lease": it.lease.to_string(),
            "since": age.map(|_| it.since.to_string()), "age_ns": age.map(|age| age.0),
        });
        with_bytes(with_bytes(object, "key", it.key), "value", it.value)
    };
    let participants: Vec<Value> = queue.participants().map(participant).collect();
    let (holders, waiters) = participants.split_at(queue.holder_count);
    let object = json!({"kind": queue.kind, "permits": queue.permits, "holders": holders, "waiters": waiters});
    with_bytes(object, "name", queue.name)
}
