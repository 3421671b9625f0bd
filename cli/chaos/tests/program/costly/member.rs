//! A real member that runs in this process and holds a hostile state.

use super::gauge::{self, Cost};
use iosdb_chaos::{Caller, Case, Effect, Exchange, Ports, Sender, State, StateBuilder, User, add_users, pause};
use iosdb_config::ClusterFile;
use iosdb_core::{Nanos, NodeId, permissions::UserLimits};
use iosdb_harness::{Addresses, configuration, unique_loopback_address};
use iosdb_net::clock::Clock;
use iosdb_server::{ClientLimits, Persistence, Server, ServerConfig};
use iosdb_store::{Operation, archive::BackupRequest};

/// The member's setting `memory`.
pub const MEMORY_BUDGET: u64 = 256 << 20;
const QUOTA: u64 = 40 << 20;
const RETAINED_BYTES_MIN: u64 = 32 << 10;
const TIMEOUT: Nanos = Nanos::secs(120);
/// A client disconnects from a member that works this long on its requests, however short the steps are.
const CLIENT_TIMEOUT: Nanos = Nanos::secs(5);
/// For each unit of the state's size, the client reads this many bytes of the responses. Then it disconnects.
const READ_BYTES: usize = 256;

pub struct Member {
    server: Option<Server>,
    ports: Ports,
    state: &'static State,
    builder: StateBuilder,
    senders: [Sender; 3],
    is_destroyed: bool,
    _directory: tempfile::TempDir,
}

impl Member {
    pub fn start(state: &'static State, size: usize) -> Self {
        gauge::install();
        let node = NodeId(0);
        let addresses = Addresses::on_host(unique_loopback_address());
        let ports = Ports { client: addresses.client, metrics: addresses.http };
        // The segments are small only to make the start fast.
        let settings =
            format!("[node]\nmemory = {MEMORY_BUDGET}\n[journal]\nsegment_bytes = \"4MiB\"\nsegment_records = 4096\n");
        let file = ClusterFile::parse("ios.toml", &configuration(&settings, &[addresses])).unwrap();
        let reserved = file.reservations().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let peers = [(node, addresses.peer.to_string())].into();
        let data = directory.path().join("n0");
        let mut config = ServerConfig {
            options: reserved.options.clone(),
            // Disable the limit on resident memory, because the search tests the member's own accounting, and shares
            // its process with the member.
            limits: ClientLimits { resident_memory: u64::MAX, ..reserved.clients },
            persistence: Persistence::None,
            ..ServerConfig::new(node, file.configuration.clone(), peers, ports.client.to_string(), data)
        };
        config.clients.metrics = vec![iosdb_server::Port::tcp(ports.metrics.to_string())];
        iosdb_server::format(&config.data, node, &config.configuration).unwrap();
        let config = iosdb_store_server::Protocols::of(&file, &reserved).added_to(config);
        let server = Some(Server::start(config, iosdb_store_server::store(&reserved)).unwrap());
        User::new(None, ports).unwrap().write(&[Operation::Backup(BackupRequest::Follow)]).unwrap();
        add_users(ports, QUOTA, UserLimits::default()).unwrap();
        let senders = Caller::ALL.map(|caller| Sender::new(caller, ports).unwrap());
        let builder = StateBuilder::new(ports, size).unwrap();
        Self { server, ports, state, builder, senders, is_destroyed: true, _directory: directory }
    }

    /// Sends `copies` of the request together, and returns their cost. Also returns the rejection, if none of them
    /// succeeded.
    pub fn measure(&mut self, case: Case, copies: usize) -> (Cost, Option<String>) {
        let (mut cost, rejection) = self.send(case, copies);
        // Memory that only the first request retains is harmless, because buffers and caches fill only once. Memory
        // that a second request retains too may add up in a batch.
        if case.request.effect >= Effect::Destroys || cost.retained_bytes < RETAINED_BYTES_MIN {
            cost.retained_bytes = 0;
        } else if cost.peak_bytes < MEMORY_BUDGET / 2 && copies == 1 {
            let live = gauge::live_bytes();
            self.send(case, 1);
            cost.retained_bytes = cost.retained_bytes.min(gauge::live_bytes().saturating_sub(live));
        }
        (cost, rejection)
    }

    fn send(&mut self, case: Case, copies: usize) -> (Cost, Option<String>) {
        let name = format!("{}, {case}", self.state.name);
        if self.is_destroyed {
            self.builder.build(self.state).unwrap_or_else(|error| panic!("before {name}: {error}"));
        }
        let encoded = case.request.encode(&self.builder.parameters, case.shape);
        let prepared = self.senders[case.caller as usize].prepare(self.ports, &encoded, copies);
        let mut exchange = prepared.unwrap_or_else(|error| panic!("{name}: {error}"));
        let mut rejection = None;
        self.run_until_idle(&name, &mut Exchange::default(), false);
        let cost = gauge::measure(|| {
            let waits = case.request.effect == Effect::Waits;
            self.run_until_idle(&name, &mut exchange, !waits);
            if waits {
                // Once a later write has completed, the writes of the request have completed too.
                self.builder.advance_revision().unwrap();
                self.run_until_idle(&name, &mut exchange, false);
            }
            rejection = exchange.rejection.take().filter(|_| exchange.successes == 0);
            drop(exchange);
            self.run_until_idle(&name, &mut Exchange::default(), false);
        });
        self.is_destroyed = case.request.effect == Effect::Destroys && rejection.is_none();
        (cost, rejection)
    }

    /// Alternates between the client and the member until neither has anything to do. The client reads only while the
    /// member is idle, so it is the slowest possible reader.
    fn run_until_idle(&self, name: &str, exchange: &mut Exchange, needs_responses: bool) {
        let mut clock = Clock::default();
        let start = clock.now();
        while exchange.received_bytes < (self.builder.parameters.size * READ_BYTES).max(64 << 10) {
            let waited = clock.now().since(start);
            assert!(waited < TIMEOUT, "{name}: no answer, or the member stays busy");
            if gauge::is_node_idle() {
                if gauge::with_node_blocked(|| exchange.run_iteration()) {
                    continue;
                } else if !needs_responses || exchange.has_all_responses() {
                    return;
                }
            } else if needs_responses && waited > CLIENT_TIMEOUT {
                return;
            }
            pause(Nanos(waited.0 / 16).min(Nanos::millis(2)));
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let server = self.server.take().unwrap();
        server.stopper().stop();
        assert!(server.join().is_ok() || std::thread::panicking(), "the member has panicked");
    }
}
