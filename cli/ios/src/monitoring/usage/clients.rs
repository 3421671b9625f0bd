//! `ios clients` lists the client connections and the watches of all members. Each connection shows its sessions.

use super::{
    cell,
    cluster_query::{ClusterQueryClient, missing_to_json, report_missing},
    format_size, is_json, table, with_bytes_field,
};
use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::output::{print_bytes, print_line},
};
use iosdb_core::message::Topic;
use iosdb_gateway::messages::iospb::{ClientConnection, ClientWatch, ClientsResponse};
use serde_json::{Value, json};

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let response: ClientsResponse = ClusterQueryClient::new(global)?.send_request(Topic::Clients)?;
    if is_json(global) {
        print_line(json!({
            "connections": Value::from_iter(response.connections.iter().map(connection_to_json)),
            "watches": Value::from_iter(response.watches.iter().map(watch_to_json)),
            "connection_count": response.connection_count,
            "watch_count": response.watch_count,
            "missing": missing_to_json(&response.missing),
        }))?;
    } else {
        let heading = ["AT", "USER", "ADDRESS", "PROGRAM", "PROTOCOL", "AGE", "IDLE", "UNSENT", "WATCHES", "SESSIONS"];
        let connections =
            table(&heading, response.connections.iter().map(connection_row), response.connection_count as usize);
        let heading = ["AT", "USER", "ADDRESS", "PROGRAM", "BEHIND", "WATCH"];
        let watches = table(&heading, response.watches.iter().map(watch_row), response.watch_count as usize);
        print_bytes(format!("{connections}\n{watches}").as_bytes())?;
    }
    Ok(report_missing(&response.missing))
}

fn connection_row(connection: &ClientConnection) -> Vec<String> {
    let names = [&connection.member, &connection.user, &connection.address, &connection.program, &connection.protocol]
        .map(cell);
    let [age, idle] = [connection.age_ms, connection.idle_ms].map(|ms| match ms / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds => format!("{}h", seconds / 3600),
    });
    [
        names,
        [
            age,
            idle,
            format_size(connection.unsent_bytes),
            connection.watches.to_string(),
            cell(connection.sessions.join(",")),
        ],
    ]
    .concat()
}

fn watch_row(watch: &ClientWatch) -> Vec<String> {
    let keys = match (watch.is_hidden, watch.is_range) {
        (true, _) => "(not readable)".to_owned(),
        (_, true) => cell([&watch.key[..], b"..."].concat()),
        _ => cell(&watch.key),
    };
    [&[&watch.member, &watch.user, &watch.address, &watch.program].map(cell)[..], &[watch.behind.to_string(), keys]]
        .concat()
}

fn connection_to_json(connection: &ClientConnection) -> Value {
    json!({
        "member": connection.member,
        "user": connection.user,
        "address": connection.address,
        "program": connection.program,
        "protocol": connection.protocol,
        "age_ms": connection.age_ms,
        "idle_ms": connection.idle_ms,
        "unsent_bytes": connection.unsent_bytes,
        "sessions": connection.sessions,
        "watches": connection.watches,
    })
}

fn watch_to_json(watch: &ClientWatch) -> Value {
    let object = json!({
        "member": watch.member,
        "user": watch.user,
        "address": watch.address,
        "program": watch.program,
        "behind": watch.behind,
        "is_range": watch.is_range,
    });
    if watch.is_hidden { object } else { with_bytes_field(object, "key", &watch.key) }
}
