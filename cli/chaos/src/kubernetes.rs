//! The load of a Kubernetes cluster with 750 nodes: about 100 writes a second, lists, and compactions.
//!
//! As in the API server, each write is a transaction that compares the revision of its key. Every object has one
//! writer. So if a compare fails, and no earlier attempt of the same write explains that, a write was lost.

use crate::{access::Access, etcd_client::FailoverClient, lock_rules::KUBERNETES_PREFIX};
use bytes::Bytes;
use iosdb::{EtcdClient, exit::CommandError};
use iosdb_core::{Nanos, Time};
use iosdb_gateway::{
    client::CallError,
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
        PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
};
use iosdb_net::clock::{Clock, until};
use rand::{RngExt, distr::Alphanumeric};
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::{
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::JoinHandle,
};

const WRITERS: usize = 3;
const NODES_PER_WRITER: usize = 250;
const WRITE_INTERVAL: Nanos = Nanos::millis(30);
const CALL_TIMEOUT: Nanos = Nanos::secs(5);
/// The request timeout of the API server. It covers all attempts of a call.
const REQUEST_TIMEOUT: Nanos = Nanos::secs(60);
/// With this number, a run of two hours compacts every five minutes, as Kubernetes does.
const COMPACTIONS_PER_RUN: u64 = 24;

/// A directory below [`KUBERNETES_PREFIX`], and the size of a value as kube-apiserver 1.34 writes it.
type ObjectKind = (&'static str, usize);
const HEARTBEAT: ObjectKind = ("leases/kube-node-lease", 567);
const NODE: ObjectKind = ("minions", 5115);
const POD: ObjectKind = ("pods", 3674);
const EVENT: ObjectKind = ("events", 554);

/// The running clients.
#[derive(Debug)]
pub struct KubernetesClients {
    threads: Vec<JoinHandle<Result<(), String>>>,
    /// Dropping the senders stops the clients.
    stop_senders: Vec<Sender<()>>,
    /// The duration of each write, with all its attempts.
    pub latencies: Receiver<Nanos>,
}

impl KubernetesClients {
    pub fn start(access: &Access, length: Nanos, seed: u64) -> Result<Self, CommandError> {
        let (latency_sender, latencies) = channel();
        let mut threads = Vec::new();
        let mut stop_senders = Vec::new();
        for number in 0..=WRITERS {
            let (stop_sender, stop_signal) = channel();
            stop_senders.push(stop_sender);
            let mut access = access.for_client(number);
            let latencies = latency_sender.clone();
            // API servers authenticate with certificates, not with passwords.
            access.sends_password = false;
            let work = move || {
                let server = ApiServer {
                    client: FailoverClient::new(access),
                    connection: None,
                    clock: Clock::default(),
                    rng: ChaCha8Rng::seed_from_u64(seed.wrapping_add(number as u64)),
                    compaction_interval: Nanos(length.0 / COMPACTIONS_PER_RUN).max(Nanos::secs(30)),
                    event_lease: (0, Time::ZERO),
                    latencies,
                    stop_signal,
                };
                if number < WRITERS { server.write_objects() } else { server.list_and_compact() }
            };
            let spawned = std::thread::Builder::new().name(format!("kubernetes-{number}")).spawn(work);
            threads.push(spawned.map_err(|error| CommandError::system("start a thread", error))?);
        }
        Ok(Self { threads, stop_senders, latencies })
    }

    pub fn has_exited(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Stops the clients, which then check all their objects. An error is a violation.
    pub fn finish(self) -> Result<(), String> {
        drop(self.stop_senders);
        let results = Vec::from_iter(self.threads.into_iter().map(JoinHandle::join));
        results.into_iter().try_for_each(|result| result.map_err(|_| "a client of Kubernetes' load has panicked")?)
    }
}

struct Object {
    key: Bytes,
    size: usize,
    /// The revision of the last write, or 0 if the object does not exist.
    revision: i64,
}

struct ApiServer {
    client: FailoverClient,
    /// The current connection. It stays open until a call fails.
    connection: Option<EtcdClient>,
    clock: Clock,
    rng: ChaCha8Rng,
    compaction_interval: Nanos,
    /// The id of the lease that new events share, and the time at which a new lease replaces it.
    event_lease: (i64, Time),
    latencies: Sender<Nanos>,
    stop_signal: Receiver<()>,
}

impl ApiServer {
    fn write_objects(mut self) -> Result<(), String> {
        let [mut heartbeats, mut nodes, mut pods] = [(HEARTBEAT, 1), (NODE, 1), (POD, 10)]
            .map(|(kind, per_node)| Vec::from_iter((0..per_node * NODES_PER_WRITER).map(|_| self.new_object(kind))));
        for object in heartbeats.iter_mut().chain(&mut nodes).chain(&mut pods) {
            if !self.sleep_until(Time::ZERO) {
                break;
            }
            self.put(object, 0)?;
        }
        let mut due = self.clock.now();
        while self.sleep_until(due) {
            let started_at = self.clock.now();
            let node = self.rng.random_range(0..nodes.len());
            let pod = self.rng.random_range(0..pods.len());
            match self.rng.random_range(0..40) {
                0..30 => self.put(&mut heartbeats[node], 0)?,
                30 => self.put(&mut nodes[node], 0)?,
                31..35 => self.put(&mut pods[pod], 0)?,
                35 => {
                    self.write(&mut pods[pod], None)?;
                    pods[pod] = self.new_object(POD);
                    self.put(&mut pods[pod], 0)?;
                }
                _ => self.put_kubernetes_event()?,
            }
            due = started_at + WRITE_INTERVAL;
        }
        heartbeats.iter().chain(&nodes).chain(&pods).try_for_each(|object| {
            let get = RangeRequest { key: object.key.clone(), keys_only: true, ..Default::default() };
            let response: RangeResponse = self.call(|member| member.call("/etcdserverpb.KV/Range", &get))?;
            check_revision(object, &response)
        })
    }

    /// Lists all keys five times per compaction interval. Each compaction goes up to the revision that was current at
    /// the time of the previous compaction.
    fn list_and_compact(mut self) -> Result<(), String> {
        let mut earlier_revision = None;
        for iteration in 0.. {
            let due = self.clock.now() + Nanos(self.compaction_interval.0 / 5);
            if !self.sleep_until(due) {
                break;
            }
            let revision = self.call(EtcdClient::revision)?;
            let mut from = Bytes::from(KUBERNETES_PREFIX);
            while let (page, true) = self.call(|member| member.read_page(&from, revision))? {
                from = [&page.last().ok_or("a page is empty, but more follow")?.key, &b"\0"[..]].concat().into();
            }
            if iteration % 5 == 0
                && let Some(revision) = earlier_revision.replace(revision)
            {
                let request = CompactionRequest { revision, physical: false };
                self.call(|member| match member.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &request) {
                    Err(error) if !error.is_compacted() => Err(error),
                    _ => Ok(()),
                })?;
            }
        }
        Ok(())
    }

    fn new_object(&mut self, (directory, size): ObjectKind) -> Object {
        let name = format!("{directory}/{:032x}", self.rng.random::<u128>());
        Object { key: [KUBERNETES_PREFIX, name.as_bytes()].concat().into(), size, revision: 0 }
    }

    /// Writes an event. It lives for two compaction intervals instead of an hour, so that the amount of data soon
    /// becomes steady.
    fn put_kubernetes_event(&mut self) -> Result<(), String> {
        if self.event_lease.1 <= self.clock.now() {
            let ttl = self.compaction_interval.times(2) + REQUEST_TIMEOUT;
            let request = LeaseGrantRequest { ttl: (ttl.0 / Nanos::secs(1).0).cast_signed(), id: 0 };
            let lease: LeaseGrantResponse =
                self.call(|member| member.call("/etcdserverpb.Lease/LeaseGrant", &request))?;
            self.event_lease = (lease.id, self.clock.now() + Nanos(self.compaction_interval.0 / 5));
        }
        let mut event = self.new_object(EVENT);
        self.put(&mut event, self.event_lease.0)
    }

    fn put(&mut self, object: &mut Object, lease: i64) -> Result<(), String> {
        let value = Bytes::from_iter((&mut self.rng).sample_iter(Alphanumeric).take(object.size));
        self.write(object, Some(PutRequest { key: object.key.clone(), value, lease, ..Default::default() }))
    }

    /// Puts the object, or deletes it if `put` is `None`.
    fn write(&mut self, object: &mut Object, put: Option<PutRequest>) -> Result<(), String> {
        let key = &object.key;
        let value = put.as_ref().map(|put| put.value.clone());
        let delete = Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
        let get = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
        let [success, failure] =
            [put.map_or(delete, Request::RequestPut), get].map(|request| vec![RequestOp { request: Some(request) }]);
        let target = CompareTarget::Mod.into();
        let target_union = Some(TargetUnion::ModRevision(object.revision));
        let compare = vec![Compare { key: key.clone(), target, target_union, ..Default::default() }];
        let request = TxnRequest { compare, success, failure };
        let mut attempts = 0;
        let started_at = self.clock.now();
        let response: TxnResponse = self.call(|member| {
            attempts += 1;
            member.call("/etcdserverpb.KV/Txn", &request)
        })?;
        // The error is ignored, because the receiver is gone once the run has finished.
        _ = self.latencies.send(self.clock.now().since(started_at));
        object.revision = match response.responses.first().and_then(|first| first.response.as_ref()) {
            Some(Response::ResponsePut(_)) => response.header.unwrap_or_default().revision,
            Some(Response::ResponseDeleteRange(_)) => 0,
            Some(Response::ResponseRange(found))
                if attempts > 1 && found.kvs.first().map(|pair| &pair.value) == value.as_ref() =>
            {
                revision_of_response(found)
            }
            _ => {
                return Err(format!(
                    "a compare of {} with revision {} has failed",
                    key.escape_ascii(),
                    object.revision
                ));
            }
        };
        Ok(())
    }

    /// Repeats a call at other members until it succeeds.
    fn call<R>(&mut self, mut call: impl FnMut(&mut EtcdClient) -> Result<R, CallError>) -> Result<R, String> {
        let deadline = self.clock.now() + REQUEST_TIMEOUT;
        loop {
            let connection = self.connection.take().or_else(|| self.client.connect(REQUEST_TIMEOUT));
            let mut connection = connection.ok_or("no member responds to a client of Kubernetes' load")?;
            connection.set_timeout(CALL_TIMEOUT);
            match call(&mut connection) {
                Ok(response) => {
                    self.connection = Some(connection);
                    return Ok(response);
                }
                Err(error) if error.is_unavailable() && self.clock.now() < deadline => {}
                Err(error) => return Err(format!("a call of Kubernetes' load has failed: {}", error.text)),
            }
        }
    }

    /// Returns false if the client must stop.
    fn sleep_until(&mut self, due: Time) -> bool {
        self.stop_signal.recv_timeout(until(self.clock.now(), due)) == Err(RecvTimeoutError::Timeout)
    }
}

fn revision_of_response(response: &RangeResponse) -> i64 {
    response.kvs.first().map_or(0, |pair| pair.mod_revision)
}

fn check_revision(Object { key, revision, .. }: &Object, found: &RangeResponse) -> Result<(), String> {
    match revision_of_response(found) {
        found if found == *revision => Ok(()),
        found => Err(format!("{} was written at revision {revision}, but has {found}", key.escape_ascii())),
    }
}
