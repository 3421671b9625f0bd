//! `ios lock ls`: the holders and waiters of all locks, elections and semaphores.

use super::printable;
use crate::{
    connection::{point_in_time::cluster_clock_offset_ms, with_store},
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_table, print_bytes, print_line},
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
            let response = store.send(request).map_err(CommandError::from).map_err(|mut error| {
                if prefix.is_empty() && error.is_denial() {
                    error.message += "; if you have permission to read only some keys, add --prefix PREFIX";
                }
                error
            })?;
            listing.on_reply(&response.reply)?;
        }
        Ok(())
    })?;
    let now = UnixTime::from_nanos(unix_ns()).shifted(cluster_clock_offset_ms(global)?);
    let rows = || listing.queues(b"").flat_map(|queue| queue_rows(&queue, now)).collect::<Vec<_>>();
    match global.output.unwrap_or(Format::Table) {
        Format::Json => {
            let locks: Vec<Value> = listing.queues(b"").map(|queue| to_json(&queue, now)).collect();
            print_line(json!({ "locks": locks }))?
        }
        Format::Simple => rows().iter().try_for_each(|row| print_line(row.join(", ")))?,
        Format::Table | Format::Wide => print_bytes(format_table(&HEADING, &rows()).as_bytes())?,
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

fn queue_rows(queue: &Queue<'_>, now: UnixTime) -> Vec<Vec<String>> {
    let cell = |text: Option<String>| text.map_or("-".to_owned(), |text| printable(text.as_bytes()));
    let kind = if queue.permits == 1 { queue.kind.to_owned() } else { format!("{}({})", queue.kind, queue.permits) };
    let row = |(position, participant): (usize, Participant<'_>)| {
        vec![
            printable(queue.name),
            kind.clone(),
            if position < queue.holder_count { "holds" } else { "waits" }.to_owned(),
            cell(age(&participant, now).map(format_age)),
            cell(participant.host.or(participant.owner.address().map(|address| address.to_string()))),
            cell(participant.process.map(|process| process.to_string())),
            cell(participant.program),
            cell(participant.owner.user().map(str::to_owned)),
            participant.token.to_string(),
            participant.lease.to_string(),
            printable(participant.value),
        ]
    };
    queue.participants().enumerate().map(row).collect()
}

fn to_json(queue: &Queue<'_>, now: UnixTime) -> Value {
    let with_bytes = |mut value: Value, name, bytes: &[u8]| {
        insert_bytes(value.as_object_mut().expect("the value is a JSON object"), name, bytes);
        value
    };
    let participant_json = |participant: Participant<'_>| {
        let age = age(&participant, now);
        let object = json!({
            "host": participant.host,
            "process": participant.process,
            "program": participant.program,
            "user": participant.owner.user(),
            "address": participant.owner.address(),
            "token": participant.token.0,
            "lease": participant.lease.to_string(),
            "since": age.map(|_| participant.since.to_string()),
            "age_ns": age.map(|age| age.0),
        });
        with_bytes(with_bytes(object, "key", participant.key), "value", participant.value)
    };
    let participants: Vec<Value> = queue.participants().map(participant_json).collect();
    let (holders, waiters) = participants.split_at(queue.holder_count);
    let object = json!({"kind": queue.kind, "permits": queue.permits, "holders": holders, "waiters": waiters});
    with_bytes(object, "name", queue.name)
}
