//! Collects the facts about an etcd, from its snapshot and, if it runs, from its HTTP pages.

use crate::{
    connection::stream::{Stream, Tls},
    exit::CommandError,
    kv_commands::{
        arguments::Etcd,
        etcd::{load_tls, measure},
    },
    options::Global,
    process::temp_dir::large_file,
};
use iosdb_backup::{BackupError, Location, etcd};
use iosdb_client::driver::connect;
use iosdb_core::{Nanos, Time};
use iosdb_gateway::database::Inventory;
use iosdb_net::clock::until;
use serde_json::Value;
use std::{
    io::{Read, Write},
    path::Path,
};

/// A longer page is cut off. etcd's metrics take about 200 KiB.
const PAGE_BYTES_MAX: u64 = 8 << 20;

#[derive(Default)]
pub struct Source {
    pub inventory: Inventory,
    /// `None` for a file.
    pub server: Option<Server>,
}

/// What only a running etcd tells. A field is `None` if etcd does not serve its page at this address.
#[derive(Default)]
pub struct Server {
    /// The command line, without the name of the binary.
    pub flags: Option<Vec<String>>,
    /// An upper bound on the client connections of this member.
    pub open_files: Option<u64>,
    pub watches: Option<u64>,
    /// Whether API v2 has keys. `None` if that API is off.
    pub has_v2_keys: Option<bool>,
}

impl Source {
    pub fn of_file(path: &Path) -> Result<Self, CommandError> {
        let database = path.join("member").join(etcd::DATABASE);
        let file = Location::of(if database.is_file() { &database } else { path }).map_err(BackupError::from)?;
        Ok(Self { inventory: etcd::inventory(&file, large_file)?, server: None })
    }

    pub fn of_server(global: &Global, url: &str, options: &Etcd) -> Result<Self, CommandError> {
        let inventory = measure(global, url, options)?;
        let tls = load_tls(url, options, b"http/1.1")?;
        let get = |path| get_page(url, path, &tls, global.timeout);
        let get_json = |path| serde_json::from_str::<Value>(&get(path)?).ok();
        let metrics = get("/metrics").unwrap_or_default();
        let command_line = get_json("/debug/vars")
            .and_then(|page| serde_json::from_value::<Vec<String>>(page["cmdline"].clone()).ok());
        let server = Server {
            flags: command_line.map(|arguments| arguments.into_iter().skip(1).collect()),
            open_files: metric(&metrics, "process_open_fds"),
            watches: metric(&metrics, "etcd_debugging_mvcc_watcher_total"),
            has_v2_keys: get_json("/v2/keys").map(|page| page["node"]["nodes"].is_array()),
        };
        Ok(Self { inventory, server: Some(server) })
    }
}

/// The body of a page, or `None` if it is not served.
fn get_page(url: &str, path: &str, tls: &Tls, timeout: Nanos) -> Option<String> {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let socket = connect(address, timeout).ok()?;
    socket.set_read_timeout(Some(until(Time::ZERO, Time::ZERO + timeout))).ok()?;
    let mut stream = Stream::new(socket, address, tls).ok()?;
    // With HTTP/1.0, the body is not chunked, and ends with the connection.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).ok()?;
    let mut response = Vec::new();
    // A server may close the connection without ending TLS. So an error leaves the bytes that have arrived valid.
    let _ = stream.take(PAGE_BYTES_MAX).read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
}

/// The value of a metric without labels. Large values have an exponent.
fn metric(page: &str, name: &str) -> Option<u64> {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.parse::<f64>().ok().map(|value| value as u64)
}
