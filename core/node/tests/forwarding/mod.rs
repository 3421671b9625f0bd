//! Tests forwarded writes. A write that was rejected must never be executed, so the leader must not accept a duplicate
//! of its message.

use bytes::Bytes;
use iosdb_core::{
    Configuration, ConfigurationSpec, ConnectionId, Envelope, Input, Nanos, NodeEvent, NodeId, NodeStep, Options,
    Output, Participant, RamCluster, Sequence, StepObserver,
    message::{Body, ClientRequest, ClientResponse, PeerMessage, Rejection},
    service::{Access, ApplyContext, Captured, Costs, Integrity, Permissions, RequestError, Service, Timed, Watchable},
};

/// Responds to the request `long` with a reply that uses up the size limit for all replies of one batch.
#[derive(Clone, Debug)]
struct LongReplyService;

impl Service for LongReplyService {
    fn apply(&mut self, _: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        reply.resize(
            reply.len() + if request == b"long" { iosdb_core::Limits::DEFAULT.batch_reply_bytes } else { 1 },
            0,
        );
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
        LongReplyService
    }
    fn restore(&mut self, _: &[u8]) -> bool {
        false
    }
}

impl Watchable for LongReplyService {}
impl Permissions for LongReplyService {}
impl Costs for LongReplyService {}
impl Timed for LongReplyService {}
impl Integrity for LongReplyService {}

/// Collects the rejections that the client gets, and panics if the second write is executed.
struct Rejections(Vec<Rejection>);

impl StepObserver for Rejections {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Event(NodeEvent::Executed { sequence: Sequence(2), .. }) => {
                    panic!("a rejected write was executed")
                }
                Output::Reply { response: ClientResponse::Rejected { rejection, .. }, .. } => {
                    self.0.push(rejection.clone())
                }
                _ => {}
            }
        }
    }
}

#[test]
fn duplicate_of_rejected_write_is_not_executed() {
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let options = Options { participant: Participant::Forward, ..Options::default() };
    let mut cluster: RamCluster<_, _> =
        RamCluster::formatted(Configuration::new(spec).unwrap(), options, LongReplyService, Rejections(Vec::new()));
    cluster.start_all();
    assert!(cluster.elect(NodeId(0)));
    let follower = NodeId(1);
    let session = cluster.register(follower);
    for (sequence, text) in [(1, "long"), (2, "short")] {
        let sequence = Sequence(sequence);
        let acked = Sequence(0);
        let payload = Bytes::from(text);
        let request = ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload });
        cluster.feed(follower, Input::Client { connection: ConnectionId(1), request });
    }
    cluster.finish_iteration(follower);
    let has_both =
        |envelope: &&Envelope| matches!(&envelope.message, PeerMessage::Forward { batch, .. } if batch.len() == 2);
    let copy = cluster.network.iter().find(has_both).expect("both writes are forwarded together").clone();
    cluster.run_for(Nanos::millis(200));
    assert_eq!(cluster.observer.0, [Rejection::OVERLOADED]);
    cluster.deliver(copy);
    cluster.run_for(Nanos::secs(10));
}

#[test]
fn write_at_a_follower_waits_for_no_timer() {
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let options = Options { participant: Participant::Forward, ..Options::default() };
    let mut cluster: RamCluster<_, _> =
        RamCluster::formatted(Configuration::new(spec).unwrap(), options, LongReplyService, Rejections(Vec::new()));
    cluster.start_all();
    assert!(cluster.elect(NodeId(0)));
    cluster.run_for(Nanos::secs(1));
    let before = cluster.now;
    cluster.write(NodeId(1), Bytes::from("short"));
    assert_eq!(cluster.now, before);
}
