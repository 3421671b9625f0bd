//! A replicated counter that runs as three real processes, and a client for it. `docs/recipes/your-own-service.md`
//! describes the counter, and says how to run this example.

use iosdb_client::driver::{Driver, DriverOptions};
use iosdb_core::{Configuration, ConfigurationDraft, NodeId, Span, client::Outcome, service::*};
use iosdb_server::{Server, ServerConfig};
use std::error::Error;

/// Sums the lengths of all write requests, and remembers the largest length.
#[derive(Clone, Debug, Default)]
struct Counter {
    total: u64,
    largest: u64,
    snapshot: Option<[u64; 2]>,
}

impl Service for Counter {
    fn apply(&mut self, _: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        self.total += request.len() as u64;
        self.largest = self.largest.max(request.len() as u64);
        self.query(request, reply);
    }
    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(format!("total {}, largest {}", self.total, self.largest).bytes());
    }
    fn check(&self, _: Access, _: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }
    fn write_brief_reply(&self, reply: &[u8], brief: &mut Vec<u8>) {
        brief.extend(reply);
    }
    fn fingerprint(&self) -> u64 {
        self.total
    }
    fn snapshot_begin(&mut self) {
        self.snapshot = Some([self.total, self.largest]);
    }
    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        let Some(numbers) = self.snapshot.take() else { return Captured::End };
        part.extend(word_bytes(numbers).as_flattened());
        Captured::Taken
    }
    fn snapshot_end(&mut self) {
        self.snapshot = None;
    }
    fn blank(&self) -> Self {
        Self::default()
    }
    fn restore(&mut self, part: &[u8]) -> bool {
        let ([total, largest], []) = part.as_chunks() else { return false };
        (self.total, self.largest) = (u64::from_le_bytes(*total), u64::from_le_bytes(*largest));
        true
    }
}

impl Watchable for Counter {}
impl Rights for Counter {}
impl Costs for Counter {}
impl Timed for Counter {}
impl Integrity for Counter {}

/// The settings of a member. Member 0 runs on the first host, and so on.
fn member(hosts: &[String], id: &str, data: &str) -> Result<ServerConfig, Box<dyn Error>> {
    let ids = (0..hosts.len() as u8).map(NodeId);
    // The name keeps other programs, such as `ios serve`, out of this cluster and its directories.
    let application = "counter".to_owned();
    let draft = ConfigurationDraft { members: ids.clone().collect(), application, ..Default::default() };
    let peers = ids.zip(hosts).map(|(id, host)| (id, format!("{host}:7100"))).collect();
    let id: u8 = id.parse()?;
    let client = format!("{}:7200", hosts.get(usize::from(id)).ok_or("no member has this id")?);
    Ok(ServerConfig::new(NodeId(id), Configuration::new(draft)?, peers, client, data.into()))
}

/// Finds the leader, and retries after a failover. A write is executed at most once.
fn call(hosts: &[String], access: Access, request: Vec<u8>) -> Result<String, Box<dyn Error>> {
    let addresses: Vec<String> = hosts.iter().map(|host| format!("{host}:7200")).collect();
    let mut client = Driver::new(&addresses, DriverOptions::default())?;
    let outcome = client.call(access, request.into(), Span::secs(20))?;
    let deadline = client.now() + Span::secs(1);
    client.close(deadline)?;
    match outcome {
        Outcome::Done { reply, .. } => Ok(String::from_utf8(reply.to_vec())?),
        Outcome::NotDone { why } => Err(format!("not done: {why}").into()),
        Outcome::Unknown { why } => Err(format!("the outcome is unknown: {why}").into()),
    }
}

pub fn run(hosts: &[String], arguments: &[&str]) -> Result<String, Box<dyn Error>> {
    match *arguments {
        // Run `init` only once per member. If it is run again after a disk is lost, the member forgets the promises
        // that it has made, and may break them.
        ["init", id, data] => {
            let config = member(hosts, id, data)?;
            iosdb_server::format(&config.data, config.node, &config.configuration)?;
            Ok(format!("formatted {data}"))
        }
        ["serve", id, data] => {
            let server = Server::start(member(hosts, id, data)?, Counter::default())?;
            let end = server.join().map_err(|_| "the member has panicked")?;
            Err(format!("the member has stopped: {end:?}").into())
        }
        ["add", number] => call(hosts, Access::Write, b"+".repeat(number.parse::<u8>()?.into())),
        ["get"] => call(hosts, Access::Read, b"?".to_vec()),
        _ => Err("usage: replicated_counter init ID DIR | serve ID DIR | add NUMBER | get".into()),
    }
}

#[allow(dead_code, reason = "a test includes this file and does not call `main`")]
fn main() -> Result<(), Box<dyn Error>> {
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"].map(String::from);
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    println!("{}", run(&hosts, &arguments.iter().map(String::as_str).collect::<Vec<_>>())?);
    Ok(())
}
