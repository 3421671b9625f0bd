//! Fuzz targets: properties that must hold for *any* bytes that reach the system from outside, with one target per kind
//! of input.
//!
//! | target | input | property |
//! | --- | --- | --- |
//! | `peer_frame` | a peer link | never panics; yields the same messages and the same error, no matter how the bytes are split; a decoded message can be encoded and decoded again |
//! | `client_frame` | a client connection, in both directions | the same properties as `peer_frame` |
//! | `conversation` | the links of a running node | never panics on messages of peers and clients; all of its replies fit a frame |
//! | `etcd_connection` | an etcd client's connection | never panics; the connection eventually becomes idle |
//! | `etcd_websocket` | the frames of a WebSocket | never panics; becomes idle; sends only valid frames and valid JSON; frees its call and its memory |
//! | `service_request` | a client's payload, a user's command line, a reply | two equal stores stay equal after the same request; an accepted read changes nothing; replies can be decoded |
//! | `journal_image` | a data directory | opens, or is rejected with a reason; recovering twice gives the same result; records written after a recovery are recovered too |
//! | `snapshot_stream` | a snapshot from a peer | is rejected or produces a state with the claimed hash, no matter how the bytes are split; a new snapshot of that state restores the same state |
//! | `etcd_database` | a snapshot, database or WAL of etcd | is rejected or produces a state that can be restored; the snapshot that Ios writes of that state gives the same state |
//! | `scenario_text` | a scenario file | is rejected with a line number and a reason, or can be printed and parsed again |
//!
//! A target panics if its property is violated. The same functions run under `cargo fuzz`
//! (`fuzz_targets/`, see the README) and in `tests/replay.rs`. The fuzzer searches for new code paths. The test works
//! on the stable toolchain, and runs the committed corpora and a fixed number of [`mutation`]s of them.

pub mod frame;
pub mod conversation;
pub mod etcd;
pub mod websocket;
pub mod database;
pub mod service;
pub mod journal;
pub mod snapshot;
pub mod scenario;
pub mod directory;
pub mod cluster;
pub mod mutation;
mod websocket_client;

/// A fuzz target with valid examples of its input.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the `cargo fuzz` target and of its corpus directory.
    pub name: &'static str,
    /// The function that must not panic.
    pub check: fn(&[u8]),
    /// The number of inputs that `tests/replay.rs` generates, chosen so that they take about a second.
    pub mutation_count: u32,
    /// Returns valid inputs with their names, to seed the corpus. The result is deterministic.
    pub samples: fn() -> Vec<(&'static str, Vec<u8>)>,
}

pub const TARGETS: [Target; 10] = [
    Target { name: "peer_frame", check: frame::peer_frame, mutation_count: 20_000, samples: frame::peer_samples },
    Target { name: "client_frame", check: frame::client_frame, mutation_count: 20_000, samples: frame::client_samples },
    Target {
        name: "conversation",
        check: conversation::conversation,
        mutation_count: 20_000,
        samples: conversation::samples,
    },
    Target { name: "etcd_connection", check: etcd::etcd_connection, mutation_count: 10_000, samples: etcd::samples },
    Target {
        name: "etcd_websocket",
        check: websocket::etcd_websocket,
        mutation_count: 5_000,
        samples: websocket::samples,
    },
    Target {
        name: "etcd_database",
        check: database::etcd_database,
        mutation_count: 20_000,
        samples: database::samples,
    },
    Target {
        name: "service_request",
        check: service::service_request,
        mutation_count: 20_000,
        samples: service::samples,
    },
    Target { name: "journal_image", check: journal::journal_image, mutation_count: 3_000, samples: journal::samples },
    Target {
        name: "snapshot_stream",
        check: snapshot::snapshot_stream,
        mutation_count: 20_000,
        samples: snapshot::samples,
    },
    Target {
        name: "scenario_text",
        check: scenario::scenario_text,
        mutation_count: 20_000,
        samples: scenario::samples,
    },
];
