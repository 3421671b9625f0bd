//! `ios clients` lists the client connections and the watches of all members. Each connection shows its sessions.

use super::{
    cell,
    cluster_query::{ClusterQueryClient, missing_to_json, report_missing},
    format_size, is_json, table, with_bytes,
};
use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::output::{data, line},
};
use iosdb_core::message::Topic;
use iosdb_gateway::messages::iospb::{ClientConnection, ClientWatch, ClientsResponse};
use serde_json::{Value, json};

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let all: ClientsResponse = ClusterQueryClient::new(global)?.send_request(Topic::Clients)?;
    if is_json(global) {
        line(json!({
            "connections": Value::from_iter(all.connections.iter().map(connection_to_json)),
            "watches": Value::from_iter(all.watches.iter().map(watch_to_json)),
            "connection_count": all.connection_count,
            "watch_count": all.watch_count,
            "missing": missing_to_json(&all.missing),
        }))?;
    } else {
        let heading = ["AT", "USER", "ADDRESS", "PROGRAM", "PROTOCOL", "AGE", "IDLE", "UNSENT", "WATCHES", "SESSIONS"];
        let connections = table(&heading, all.connections.iter().map(connection_row), all.connection_count as usize);
        let heading = ["AT", "USER", "ADDRESS", "PROGRAM", "BEHIND", "WATCH"];
        let watches = table(&heading, all.watches.iter().map(watch_row), all.watch_count as usize);
        data(format!("{connections}\n{watches}").as_bytes())?;
    }
    Ok(report_missing(&all.missing))
}

fn connection_row(it: &ClientConnection) -> Vec<String> {
    let names = [&it.member, &it.user, &it.address, &it.program, &it.protocol].map(cell);
    let [age, idle] = [it.age_ms, it.idle_ms].map(|ms| match ms / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds => format!("{}h", seconds / 3600),
    });
    [names, [age, idle, format_size(it.unsent_bytes), it.watches.to_string(), cell(it.sessions.join(","))]].concat()
}

fn watch_row(it: &ClientWatch) -> Vec<String> {
    let keys = match (it.is_hidden, it.is_range) {
        (true, _) => "(not readable)".to_owned(),
        (_, true) => cell([&it.key[..], b"..."].concat()),
        _ => cell(&it.key),
    };
    [&[&it.member, &it.user, &it.address, &it.program].map(cell)[..], &[it.behind.to_string(), keys]].concat()
}

fn connection_to_json(it: &ClientConnection) -> Value {
    json!({
        "member": it.member, "user": it.user, "address": it.address, "program": it.program, "protocol": it.protocol,
        "age_ms": it.age_ms, "idle_ms": it.idle_ms, "unsent_bytes": it.unsent_bytes, "sessions": it.sessions,
        "watches": it.watches,
    })
}

fn watch_to_json(it: &ClientWatch) -> Value {
    let object = json!({
        "member": it.member, "user": it.user, "address": it.address, "program": it.program, "behind": it.behind,
        "is_range": it.is_range,
    });
    if it.is_hidden { object } else { with_bytes(object, "key", &it.key) }
}
