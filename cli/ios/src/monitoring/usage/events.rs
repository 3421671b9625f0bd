//! `ios events` lists what has happened to the members.

use super::{
    cluster_query::{ClusterQueryClient, missing_to_json},
    is_json,
};
use crate::{
    connection::point_in_time::{PointInTime, format_local_time, resolve_ages_by_cluster_clock},
    exit::{CommandError, Exit},
    options::Global,
    process::output::{format_table, is_unprintable, print_bytes, print_line, print_notice},
};
use iosdb_core::{UnixTime, message::Topic};
use iosdb_gateway::messages::iospb::{EventsResponse, MemberEvent, MissingMember};
use iosdb_store::archive::ReplayLimit;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const DEFAULT_ROWS: usize = 50;

pub fn run(
    global: &Global,
    mut period: [Option<PointInTime>; 2],
    only_errors: bool,
    limit: Option<usize>,
) -> Result<Exit, CommandError> {
    period.into_iter().flatten().for_each(PointInTime::announce_assumptions);
    resolve_ages_by_cluster_clock(global, period.each_mut().map(Option::as_mut))?;
    let [from, to] = period.map(|point| match point.map(ReplayLimit::from) {
        None => Ok(None),
        Some(ReplayLimit::Time(time)) => Ok(Some(time.0)),
        Some(_) => Err(CommandError::new(Exit::Usage, "events have no revisions; give an age such as 15m, or a time")),
    });
    let times = from?.unwrap_or(0)..=to?.unwrap_or(u64::MAX);
    let EventsResponse { mut events, missing } = ClusterQueryClient::new(global)?.send_request(Topic::Events)?;
    if only_errors {
        // Keep each error, and the first `ok` event of the same member and kind after it, which shows when it was
        // resolved.
        let mut open_errors = BTreeSet::new();
        events.retain(|MemberEvent { member, kind, level, .. }| {
            let problem = (member.clone(), kind.clone());
            open_errors.extend((level == "error").then(|| problem.clone()));
            level == "error" || level == "ok" && open_errors.remove(&problem)
        });
    }
    events.retain(|event| times.contains(&event.time_ms));
    let limit = limit.unwrap_or(if is_json(global) || period[0].is_some() { usize::MAX } else { DEFAULT_ROWS });
    let (older, shown) = events.split_at(events.len().saturating_sub(limit));
    if is_json(global) {
        print_line(
            json!({"events": Value::from_iter(shown.iter().map(to_json)), "missing": missing_to_json(&missing)}),
        )?;
    } else {
        print_bytes(
            format_table(&["TIME", "AT", "LEVEL", "KIND", "EVENT"], &Vec::from_iter(shown.iter().map(event_row)))
                .as_bytes(),
        )?;
    }
    if !older.is_empty() {
        print_notice(format_args!(
            "these are the last {limit} of {} events; see --errors, --from and --limit",
            events.len()
        ));
    }
    for MissingMember { name, reason } in &missing {
        print_notice(format_args!("the events of {name} are missing: {reason}; see `ios doctor`"));
    }
    Ok(if missing.is_empty() { Exit::Ok } else { Exit::Unhealthy })
}

fn event_row(MemberEvent { time_ms, member, kind, level, text }: &MemberEvent) -> Vec<String> {
    [&format_local_time(UnixTime(*time_ms)), member, level, kind, text]
        .map(|cell| cell.replace(is_unprintable, "?"))
        .into()
}

fn to_json(MemberEvent { time_ms, member, kind, level, text }: &MemberEvent) -> Value {
    json!({"time": UnixTime(*time_ms).to_string(), "member": member, "kind": kind, "level": level, "text": text})
}
