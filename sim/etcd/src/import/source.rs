//! A model of the etcd from which the import copies. It keeps all changes, and replays them for each read.
//!
//! Each put writes a value of its own, so a value in Ios shows which put it came from.

use bytes::Bytes;
use iosdb_gateway::{
    client::CallError,
    messages::{
        etcdserverpb::{
            AuthRoleListResponse, AuthStatusResponse, AuthUserListResponse, LeaseLeasesResponse, LeaseStatus,
            LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader,
            StatusResponse, WatchResponse,
        },
        mvccpb::{Event, KeyValue, event::EventType},
    },
};
use prost::Message;
use std::collections::BTreeMap;

/// The data of an etcd cluster. A backup is a clone.
#[derive(Clone, Debug)]
pub struct Source {
    pub cluster: u64,
    pub revision: i64,
    /// The oldest revision that can be read, or 0.
    pub compacted: i64,
    log_index: u64,
    /// All changes, including the compacted ones. A deletion has no value.
    changes: Vec<KeyValue>,
    /// The TTL of each lease, in seconds.
    pub leases: BTreeMap<i64, i64>,
}

/// A put, or a deletion if the value is empty.
pub struct Write {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: i64,
}

impl Write {
    pub fn deletion(key: Bytes) -> Self {
        Self { key, value: Bytes::new(), lease: 0 }
    }
}

impl Source {
    pub fn new(cluster: u64) -> Self {
        Self { cluster, revision: 1, compacted: 0, log_index: 1, changes: Vec::new(), leases: BTreeMap::new() }
    }

    /// A restore starts a new Raft log.
    pub fn restored(&self) -> Self {
        Self { log_index: 1, ..self.clone() }
    }

    pub fn changes(&self) -> &[KeyValue] {
        &self.changes
    }

    pub fn entries(&self) -> BTreeMap<Bytes, KeyValue> {
        self.entries_at(self.revision)
    }

    fn entries_at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut entries = BTreeMap::new();
        for change in self.changes.iter().take_while(|change| change.mod_revision <= revision) {
            if change.value.is_empty() {
                entries.remove(&change.key);
            } else {
                entries.insert(change.key.clone(), change.clone());
            }
        }
        entries
    }

    /// Executes writes of different keys as one transaction.
    pub fn write(&mut self, mut writes: Vec<Write>) {
        let entries = self.entries();
        writes.retain(|write| !write.value.is_empty() || entries.contains_key(&write.key));
        self.log_index += 1;
        self.revision += i64::from(!writes.is_empty());
        for Write { key, value, lease } in writes {
            self.changes.push(KeyValue { key, value, lease, mod_revision: self.revision, ..KeyValue::default() });
        }
    }

    pub fn grant(&mut self, lease: i64, ttl: i64) {
        self.log_index += 1;
        self.leases.insert(lease, ttl);
    }

    /// The lease expires or is revoked.
    pub fn end_lease(&mut self, lease: i64) {
        self.leases.remove(&lease);
        let attached = self.entries().into_values().filter(|entry| entry.lease == lease);
        self.write(attached.map(|entry| Write::deletion(entry.key)).collect());
    }

    pub fn compact(&mut self, revision: i64) {
        self.log_index += 1;
        self.compacted = self.compacted.max(revision);
    }

    /// Responds to a unary call. The model has no users.
    pub fn call(&self, path: &str, message: Bytes) -> Result<Bytes, CallError> {
        let reply = match path {
            "/etcdserverpb.KV/Range" => self.range(&decode(message))?.encode_to_vec(),
            "/etcdserverpb.Maintenance/Status" => {
                StatusResponse { raft_index: self.log_index, ..Default::default() }.encode_to_vec()
            }
            "/etcdserverpb.Lease/LeaseLeases" => {
                let leases = self.leases.keys().map(|&id| LeaseStatus { id }).collect();
                LeaseLeasesResponse { leases, ..Default::default() }.encode_to_vec()
            }
            "/etcdserverpb.Lease/LeaseTimeToLive" => {
                let LeaseTimeToLiveRequest { id, .. } = decode(message);
                let ttl = self.leases.get(&id).copied().unwrap_or(-1);
                LeaseTimeToLiveResponse { id, ttl, granted_ttl: ttl.max(0), ..Default::default() }.encode_to_vec()
            }
            "/etcdserverpb.Auth/AuthStatus" => AuthStatusResponse::default().encode_to_vec(),
            "/etcdserverpb.Auth/UserList" => AuthUserListResponse::default().encode_to_vec(),
            "/etcdserverpb.Auth/RoleList" => AuthRoleListResponse::default().encode_to_vec(),
            _ => panic!("the model of etcd lacks the method {path}"),
        };
        Ok(reply.into())
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, CallError> {
        let revision = if request.revision == 0 { self.revision } else { request.revision };
        // etcd uses the same code for a future revision.
        if !(self.compacted..=self.revision).contains(&revision) {
            return Err(CallError::compacted());
        }
        let is_selected = |entry: &KeyValue| match &request.range_end[..] {
            b"" => entry.key == request.key,
            b"\0" => entry.key >= request.key,
            end => entry.key >= request.key && entry.key < *end,
        };
        let mut kvs: Vec<KeyValue> = self.entries_at(revision).into_values().filter(is_selected).collect();
        let count = kvs.len() as i64;
        let more = request.limit > 0 && count > request.limit;
        if request.count_only {
            kvs.clear();
        } else if more {
            kvs.truncate(request.limit as usize);
        }
        let header = ResponseHeader { cluster_id: self.cluster, revision: self.revision, ..Default::default() };
        Ok(RangeResponse { header: Some(header), kvs, more, count })
    }

    /// The position in [`Source::changes`] at which a watch from `revision` starts.
    pub fn first_change_from(&self, revision: i64) -> usize {
        self.changes.partition_point(|change| change.mod_revision < revision)
    }

    /// A watch response with up to `count` changes from `position` on. It is a fragment if it ends inside a revision.
    pub fn watch_response(&self, position: usize, count: usize) -> Result<Option<WatchResponse>, CallError> {
        let rest = &self.changes[position..];
        let Some(first) = rest.first() else { return Ok(None) };
        if first.mod_revision < self.compacted {
            return Err(CallError::compacted());
        }
        let (sent, unsent) = rest.split_at(count.min(rest.len()));
        let fragment =
            sent.last().zip(unsent.first()).is_some_and(|(last, next)| last.mod_revision == next.mod_revision);
        let event = |change: &KeyValue| {
            let kind = if change.value.is_empty() { EventType::Delete } else { EventType::Put };
            Event { r#type: kind.into(), kv: Some(change.clone()), prev_kv: None }
        };
        Ok(Some(WatchResponse { events: sent.iter().map(event).collect(), fragment, ..Default::default() }))
    }
}

fn decode<M: Message + Default>(message: Bytes) -> M {
    M::decode(message).expect("the import sends valid messages")
}
