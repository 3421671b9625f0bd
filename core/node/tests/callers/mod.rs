//! Tests that the service on every member learns who sent a request, even if the request is forwarded, or is replayed
//! after a restart.

use bytes::Bytes;
use iosdb_core::{
    Caller, CallerRef, Configuration, ConfigurationSpec, ConnectionId, Input, Nanos, NodeId, Options, Participant,
    RamCluster, Revision, Sequence,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Rejection},
    permissions::{Action, Denial},
    service::{
        Access, ApplyContext, Captured, Costs, Integrity, KeyRange, Permissions, RequestError, Service, Timed,
        Watchable,
    },
    wire::{Encoder, decode_frame},
};

/// Records the caller of each write. A caller without a user name may send only the request `public`.
#[derive(Clone, Debug, Default)]
struct CallerRecorder(Vec<String>);

impl Service for CallerRecorder {
    fn apply(&mut self, context: &ApplyContext, _: &[u8], _: &mut Vec<u8>) {
        self.0.push(context.caller.to_string());
    }
    fn write_reply_summary(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn check(&self, _: Access, _: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }
    fn fingerprint(&self) -> u64 {
        0
    }
    fn snapshot_begin(&mut self) {}
    fn snapshot_next(&mut self, _: &mut Vec<u8>) -> Captured {
        Captured::End
    }
    fn snapshot_end(&mut self) {}
    fn blank(&self) -> Self {
        Self::default()
    }
    fn restore(&mut self, _: &[u8]) -> bool {
        false
    }
}

impl Watchable for CallerRecorder {
    fn watched_keys(&self, _: &[u8]) -> Result<KeyRange, RequestError> {
        Ok(KeyRange { first: Vec::new(), end: None })
    }
}

impl Permissions for CallerRecorder {
    fn authorize(&self, caller: CallerRef<'_>, action: Action<'_>) -> Result<(), Denial> {
        if caller.user().is_some() || action == Action::Request(b"public") { Ok(()) } else { Err(Denial::NoUser) }
    }
}

impl Costs for CallerRecorder {}
impl Timed for CallerRecorder {}
impl Integrity for CallerRecorder {}

const FOLLOWER: NodeId = NodeId(1);

fn cluster() -> RamCluster<CallerRecorder> {
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let options = Options { participant: Participant::Forward, ..Options::default() };
    let mut cluster = RamCluster::formatted(Configuration::new(spec).unwrap(), options, CallerRecorder::default(), ());
    cluster.start_all();
    assert!(cluster.elect(NodeId(0)));
    cluster
}

fn guest_caller() -> Caller {
    Caller::from_address("10.0.0.7:4100".parse().unwrap())
}

fn ada_caller() -> Caller {
    guest_caller().with_user("ada").unwrap().with_program("ios")
}

#[test]
fn every_member_applies_a_write_with_its_caller() {
    let mut cluster = cluster();
    let session = cluster.register(FOLLOWER);
    let callers = [ada_caller(), ada_caller(), Caller::ANONYMOUS, guest_caller(), ada_caller()];
    let write = |(sequence, caller): (u64, &Caller)| {
        let sequence = Sequence(sequence);
        let acked = Sequence(0);
        let payload = Bytes::from_static(b"public");
        ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload })
            .with_caller(caller.clone())
    };
    // All writes go into one batch, and a retry by another caller changes nothing.
    for request in (1..).zip(&callers).map(write) {
        cluster.feed(FOLLOWER, Input::Client { connection: ConnectionId(1), request });
    }
    cluster.finish_iteration(FOLLOWER);
    cluster.run_for(Nanos::secs(1));
    cluster.request(FOLLOWER, write((1, &guest_caller()))).unwrap();
    // The writes of one user leave the fair queue together, so Ada's three writes come first.
    let expected = [0, 1, 4, 2, 3].map(|index| callers[index].to_string());
    for phase in ["first execution", "replayed from the journal"] {
        cluster.run_for(Nanos::secs(3));
        (0..3).for_each(|id| assert_eq!(cluster.node(NodeId(id)).unwrap().service().0, expected, "{phase}"));
        (0..3).for_each(|id| cluster.stop(NodeId(id)));
        cluster.start_all();
    }
}

#[test]
fn the_service_sees_the_caller_of_reads_and_watches() {
    let mut cluster = cluster();
    let read = |mode| Body::Read { mode, payload: Bytes::new() };
    let watch = Body::Watch { from: Revision(1), credit: 100, payload: Bytes::new() };
    for body in [read(ReadMode::Leader), read(ReadMode::Stale), watch] {
        let mut rejection = |caller| match cluster
            .request(FOLLOWER, ClientRequest::new(1, body.clone()).with_caller(caller))
            .unwrap()
        {
            ClientResponse::Rejected { rejection, .. } => Some(rejection),
            _ => None,
        };
        assert_eq!(rejection(guest_caller()), Some(Rejection::Denied(Denial::NoUser)), "{body:?}");
        assert_eq!(rejection(ada_caller()), None, "{body:?}");
    }
}

#[test]
fn client_cannot_claim_user_or_address() {
    let mut connection_caller = Caller::from_address("192.0.2.1:9".parse().unwrap());
    for claimed in [ada_caller(), Caller::ANONYMOUS] {
        let frame =
            Encoder::default().encode(&ClientRequest::new(1, Body::Members).with_caller(claimed)).unwrap().concat();
        let mut request: ClientRequest = decode_frame(&frame.into()).unwrap();
        request.set_caller(&mut connection_caller);
        // Only the claimed program name is accepted, and the connection keeps that name for its later requests.
        assert_eq!(request.caller.to_string(), "192.0.2.1:9 (ios)");
    }
}
