//! Kubernetes objects with the sizes that kube-apiserver 1.34 writes. Keys and values are generated on demand.

use super::Options;
use crate::etcd::messages::RangeRequest;
use std::time::Duration;
use tokio::sync::Mutex;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectKind {
    /// The `Lease` object that a Kubernetes node renews to show that it is alive. It is not a lease of etcd.
    Heartbeat,
    Node,
    Pod,
    Event,
}

struct ObjectLayout {
    prefix: &'static str,
    key_len: usize,
    value_len: usize,
}

impl ObjectKind {
    pub const ALL: [ObjectKind; 4] = [ObjectKind::Heartbeat, ObjectKind::Node, ObjectKind::Pod, ObjectKind::Event];

    fn layout(self) -> ObjectLayout {
        let (prefix, key_len, value_len) = match self {
            ObjectKind::Heartbeat => ("/registry/leases/kube-node-lease/", 74, 567),
            ObjectKind::Node => ("/registry/minions/", 59, 5115),
            ObjectKind::Pod => ("/registry/pods/", 43, 3674),
            ObjectKind::Event => ("/registry/events/", 62, 554),
        };
        ObjectLayout { prefix, key_len, value_len }
    }

    /// The size of a key with its value.
    pub fn bytes(self) -> u64 {
        (self.layout().key_len + self.layout().value_len) as u64
    }

    /// A request for all objects of this kind.
    pub fn range(self) -> RangeRequest {
        let prefix = self.layout().prefix;
        // The end of the prefix range: '0' follows '/' in ASCII.
        let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
        RangeRequest { key: prefix.into(), range_end, ..Default::default() }
    }

    pub fn key(self, id: u64) -> Vec<u8> {
        let ObjectLayout { prefix, key_len, .. } = self.layout();
        // Scramble the id: real names have random parts, so writes do not arrive in key order.
        let mut key = format!("{prefix}{:016x}", id.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into_bytes();
        key.resize(key_len, b'x');
        key
    }

    /// Generates a value of pseudo-random bytes that depend on the object. Two versions of one object differ at three
    /// positions, in 8 bytes each. The first position holds `sent_at`.
    pub fn value(self, id: u64, version: u64, sent_at: Duration) -> Vec<u8> {
        let length = self.layout().value_len;
        let mut value = vec![0; length];
        let mut rng = fastrand::Rng::with_seed(id << 2 | self as u64).fork();
        rng.fill(&mut value);
        let mut changes = fastrand::Rng::with_seed(rng.u64(..) ^ version);
        for offset in [length / 3, length - 40] {
            changes.fill(&mut value[offset..offset + 8]);
        }
        value[..8].copy_from_slice(&(sent_at.as_micros() as u64).to_le_bytes());
        value
    }
}

/// Extracts the timestamp from a value made by [`ObjectKind::value`].
pub fn sent_at(value: &[u8]) -> Option<Duration> {
    Some(Duration::from_micros(u64::from_le_bytes(*value.first_chunk()?)))
}

/// What the client knows of an object.
#[derive(Default)]
pub struct Object {
    /// Determines the key. A replacement pod gets a new id.
    pub id: u64,
    /// The number of writes so far.
    pub version: u64,
    /// The revision of the last write, or 0 if the object does not exist.
    pub revision: i64,
}

/// The client's state of all objects. Events are not tracked, because each event is written only once.
///
/// A write locks its object, so writes never race. The revision check in a write's transaction therefore fails only if
/// the write sends a stale revision on purpose, or is retried.
pub struct Objects([Vec<Mutex<Object>>; 4]);

impl Objects {
    pub fn new(options: &Options) -> Self {
        let nodes = if options.no_node_objects { 0 } else { options.nodes };
        let counts = [options.nodes, nodes, options.pods.unwrap_or(10 * options.nodes), 0];
        Self(counts.map(|count| (0..count).map(|id| Mutex::new(Object { id, ..Default::default() })).collect()))
    }

    pub fn of_kind(&self, kind: ObjectKind) -> &[Mutex<Object>] {
        &self.0[kind as usize]
    }

    pub fn bytes(&self) -> u64 {
        ObjectKind::ALL.iter().map(|kind| self.of_kind(*kind).len() as u64 * kind.bytes()).sum()
    }
}
