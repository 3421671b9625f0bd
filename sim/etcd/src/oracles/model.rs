//! A naive model of etcd's key-value API. It works on the simulator's own list of all changes of the store, so it
//! can read at any revision. It follows etcd's specification, and shares no code with the gateway or the store.

use bytes::Bytes;
use iosdb_gateway::messages::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
        ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::{Event, KeyValue, event::EventType},
};
use iosdb_store::Pair;
use std::{cmp::Ordering, collections::BTreeMap};

/// Every change of the store, in etcd's form.
#[derive(Default)]
pub struct Revisions {
    /// In the order of execution, each with the previous entry of its key.
    events: Vec<Event>,
    /// For each key, the positions of its events in `events`.
    positions: BTreeMap<Bytes, Vec<usize>>,
}

/// The entry that an event writes. For a deletion, the entry has only the key and the revision.
pub fn entry_of(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("an event has an entry")
}

/// Whether `key` is in the etcd key range from `first` to `end` (etcd's `range_end`).
pub fn contains(first: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        b"" => key == first,
        b"\0" => key >= first,
        _ => key >= first && key < end,
    }
}

impl Revisions {
    pub fn record(&mut self, event: &iosdb_store::Event<'_>) {
        let convert = |Pair { key, value, metadata }: Pair<'_>| KeyValue {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
            create_revision: metadata.created.0.cast_signed(),
            mod_revision: metadata.modified.0.cast_signed(),
            version: metadata.version.cast_signed(),
            lease: metadata.lease.0.cast_signed(),
        };
        let mut kind = EventType::Put;
        let mut entry = convert(event.pair);
        if event.deleted {
            let mod_revision = event.revision.0.cast_signed();
            kind = EventType::Delete;
            entry = KeyValue { key: entry.key, mod_revision, ..KeyValue::default() };
        }
        self.positions.entry(entry.key.clone()).or_default().push(self.events.len());
        self.events.push(Event { r#type: kind.into(), kv: Some(entry), prev_kv: event.previous.map(convert) });
    }

    /// The events of the revisions from `first` to `last`.
    pub fn events(&self, first: i64, last: i64) -> &[Event] {
        let events = &self.events[self.events.partition_point(|event| entry_of(event).mod_revision < first)..];
        &events[..events.partition_point(|event| entry_of(event).mod_revision <= last)]
    }

    /// One revision for each distinct state of the store from `first` to `last`. Callers cannot simply try every
    /// revision, because a restore skips a huge number of them.
    pub fn distinct_revisions(&self, first: i64, last: i64) -> impl Iterator<Item = i64> {
        std::iter::once(first).chain(self.events(first + 1, last).iter().map(|event| entry_of(event).mod_revision))
    }

    /// The entries of a range at a revision, in the order of their keys.
    pub fn entries(&self, first: &[u8], end: &[u8], revision: i64) -> impl Iterator<Item = &KeyValue> {
        self.positions.iter().filter(move |(key, _)| contains(first, end, key)).filter_map(move |(_, positions)| {
            let count = positions.partition_point(|at| entry_of(&self.events[*at]).mod_revision <= revision);
            let event = &self.events[*positions[..count].last()?];
            (event.r#type() == EventType::Put).then(|| entry_of(event))
        })
    }
}

/// The execution of one request, starting from the store's state at a given revision.
pub struct Execution<'a> {
    revisions: &'a Revisions,
    /// The revision before the request.
    base_revision: i64,
    /// The entries that the request has written so far, by key; `None` for a deletion.
    pub writes: BTreeMap<Bytes, Option<KeyValue>>,
}

impl<'a> Execution<'a> {
    pub fn new(revisions: &'a Revisions, base: i64) -> Self {
        Self { revisions, base_revision: base, writes: BTreeMap::new() }
    }

    /// Returns `None` if a put sets `ignore_value` or `ignore_lease` for a key that does not exist.
    pub fn execute(&mut self, request: &Request) -> Option<Response> {
        Some(match request {
            Request::RequestRange(range) => Response::ResponseRange(self.range(range)),
            Request::RequestPut(put) => Response::ResponsePut(self.put(put)?),
            Request::RequestDeleteRange(delete) => Response::ResponseDeleteRange(self.delete(delete)),
            Request::RequestTxn(transaction) => Response::ResponseTxn(self.transaction(transaction)?),
        })
    }

    /// The header of an operation within a transaction.
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.base_revision + i64::from(!self.writes.is_empty()), ..Default::default() })
    }

    /// The entries of a range after the writes so far.
    fn current_entries(&self, first: &[u8], end: &[u8]) -> Vec<KeyValue> {
        let old = self
            .revisions
            .entries(first, end, self.base_revision)
            .filter(|entry| !self.writes.contains_key(&entry.key));
        let new = self.writes.values().flatten().filter(|entry| contains(first, end, &entry.key));
        let mut entries: Vec<KeyValue> = old.chain(new).cloned().collect();
        entries.sort_by(|left, right| left.key.cmp(&right.key));
        entries
    }

    fn range(&self, range: &RangeRequest) -> RangeResponse {
        let mut kvs = match range.revision {
            ..=0 => self.current_entries(&range.key, &range.range_end),
            revision => self.revisions.entries(&range.key, &range.range_end, revision).cloned().collect(),
        };
        let count = kvs.len() as i64;
        let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        kvs.retain(|entry| {
            !range.count_only
                && is_within(entry.mod_revision, range.min_mod_revision, range.max_mod_revision)
                && is_within(entry.create_revision, range.min_create_revision, range.max_create_revision)
        });
        // Without a sort order or a filter, etcd sorts only the first `limit + 1` keys.
        let filters =
            [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
        if range.limit > 0 && range.sort_order == 0 && filters == [0; 4] {
            kvs.truncate(range.limit as usize + 1);
        }
        kvs.sort_by(|left, right| {
            let order = match range.sort_target() {
                SortTarget::Key => left.key.cmp(&right.key),
                SortTarget::Version => left.version.cmp(&right.version),
                SortTarget::Create => left.create_revision.cmp(&right.create_revision),
                SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
                SortTarget::Value => left.value.cmp(&right.value),
            };
            if range.sort_order() == SortOrder::Descend { order.reverse() } else { order }
        });
        let more = range.limit > 0 && kvs.len() as i64 > range.limit;
        if more {
            kvs.truncate(range.limit as usize);
        }
        kvs.iter_mut().filter(|_| range.keys_only).for_each(|entry| entry.value.clear());
        RangeResponse { header: self.header(), kvs, more, count }
    }

    fn put(&mut self, put: &PutRequest) -> Option<PutResponse> {
        let old = self.current_entries(&put.key, b"").pop();
        let revision = self.base_revision + 1;
        let entry = KeyValue {
            key: put.key.clone(),
            value: if put.ignore_value { old.as_ref()?.value.clone() } else { put.value.clone() },
            lease: if put.ignore_lease { old.as_ref()?.lease } else { put.lease },
            create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.as_ref().map_or(0, |old| old.version) + 1,
        };
        self.writes.insert(put.key.clone(), Some(entry));
        Some(PutResponse { header: self.header(), prev_kv: old.filter(|_| put.prev_kv) })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let old = self.current_entries(&delete.key, &delete.range_end);
        self.writes.extend(old.iter().map(|entry| (entry.key.clone(), None)));
        let deleted = old.len() as i64;
        DeleteRangeResponse { header: self.header(), deleted, prev_kvs: if delete.prev_kv { old } else { Vec::new() } }
    }

    fn transaction(&mut self, transaction: &TxnRequest) -> Option<TxnResponse> {
        let succeeded = transaction.compare.iter().all(|compare| self.holds(compare));
        let mut responses = Vec::new();
        for operation in if succeeded { &transaction.success } else { &transaction.failure } {
            responses.push(ResponseOp { response: Some(self.execute(operation.request.as_ref()?)?) });
        }
        Some(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
    }

    /// Whether a comparison holds. Every comparison, even in a nested transaction, sees the state before the request.
    /// If the range has no entries, a comparison of the value fails, and any other field counts as 0. If
    /// `compare.target` is an unknown enum value, the two sides count as equal. If `compare.result` is an unknown enum
    /// value, the comparison holds.
    fn holds(&self, compare: &Compare) -> bool {
        let target = compare.target_union.as_ref().expect("every compare of a simulated client has an operand");
        let holds_for = |entry: &KeyValue| {
            let order = match target {
                _ if CompareTarget::try_from(compare.target).is_err() => Ordering::Equal,
                TargetUnion::Version(version) => entry.version.cmp(version),
                TargetUnion::CreateRevision(revision) => entry.create_revision.cmp(revision),
                TargetUnion::ModRevision(revision) => entry.mod_revision.cmp(revision),
                TargetUnion::Value(value) => entry.value.cmp(value),
                TargetUnion::Lease(lease) => entry.lease.cmp(lease),
            };
            match compare.result() {
                _ if CompareResult::try_from(compare.result).is_err() => true,
                CompareResult::Equal => order == Ordering::Equal,
                CompareResult::NotEqual => order != Ordering::Equal,
                CompareResult::Less => order == Ordering::Less,
                CompareResult::Greater => order == Ordering::Greater,
            }
        };
        let mut entries = self.revisions.entries(&compare.key, &compare.range_end, self.base_revision).peekable();
        match entries.peek() {
            Some(_) => entries.all(holds_for),
            None => compare.target() != CompareTarget::Value && holds_for(&KeyValue::default()),
        }
    }
}
