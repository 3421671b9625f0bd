//! The caller of a request reaches the service on every member: through forwarding, and after a restart.

use bytes::Bytes;
use iosdb_core::{
    Node, NodeConfig,
    caller::{Caller, CallerRef},
    configuration::{Configuration, ConfigurationDraft},
    ids::{ConnectionId, DiskNonce, NodeId, Revision, Sequence},
    interface::{Input, Output},
    journal,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Refusal, Role},
    options::{Options, Participant},
    ram_disk::RamDisk,
    service::{Access, Applied, Captured, KeyRange, Objection, Service},
    time::{Span, Time},
    wire::{Encoder, decode_frame},
};

/// Records the caller of each write. Only users may read and watch.
#[derive(Clone, Debug, Default)]
struct Recorder(Vec<String>);

impl Service for Recorder {
    fn apply(&mut self, at: &Applied, _: &[u8], _: &mut Vec<u8>) {
        self.0.push(at.caller.to_string());
    }
    fn authorize_read(&self, caller: CallerRef<'_>, _: &[u8]) -> Result<(), Objection> {
        caller.user().map(drop).ok_or_else(|| Objection::Invalid(format!("{caller} has no user")))
    }
    fn authorize_watch(&self, caller: CallerRef<'_>, watch: &[u8]) -> Result<(), Objection> {
        self.authorize_read(caller, watch)
    }
    fn watched_keys(&self, _: &[u8]) -> Result<KeyRange, Objection> {
        Ok(KeyRange { first: Vec::new(), end: None })
    }
    fn revision(&self) -> Revision {
        Revision(0)
    }
    fn abridge(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn check(&self, _: Access, _: &[u8]) -> Result<(), Objection> {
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

struct Cluster {
    nodes: Vec<Node<Recorder>>,
    disks: Vec<RamDisk>,
    inputs: Vec<(usize, Input)>,
    now: Time,
}

impl Cluster {
    /// Starts three members, and formats their disks unless there are `disks`.
    fn start(disks: Option<Vec<RamDisk>>) -> Self {
        let members: Vec<NodeId> = (0..3).map(NodeId).collect();
        let draft = ConfigurationDraft { members: members.clone(), ..Default::default() };
        let configuration = Configuration::new(draft).unwrap();
        let format = |node: &NodeId| {
            let mut disk = RamDisk::default();
            journal::format(*node, DiskNonce(node.0.into()), &configuration).iter().for_each(|it| _ = disk.perform(it));
            disk
        };
        let mut disks = disks.unwrap_or_else(|| members.iter().map(format).collect());
        let open = |(node, disk): (&NodeId, &mut RamDisk)| {
            let options = Options { participant: Participant::Forward, ..Options::default() };
            let config = NodeConfig { node: *node, configuration: configuration.clone(), options };
            Node::open(config, Recorder::default(), node.0.into(), Time::ZERO, disk).unwrap()
        };
        let nodes = members.iter().zip(&mut disks).map(open).collect();
        let link = |n: usize| members.iter().map(move |peer| (n, Input::Link { peer: *peer, up: true }));
        let mut cluster = Self { nodes, disks, inputs: (0..3).flat_map(link).collect(), now: Time::ZERO };
        cluster.run();
        cluster
    }

    /// Runs for three seconds. Returns the responses.
    fn run(&mut self) -> Vec<ClientResponse> {
        let Self { nodes, disks, inputs, now } = self;
        let (end, mut out, mut responses) = (*now + Span::secs(3), Vec::new(), Vec::new());
        while *now < end {
            let due = |n: &usize| nodes[*n].deadline().filter(|(time, _)| inputs.is_empty() || *time <= *now);
            if let Some((n, (time, _))) = (0..3).filter_map(|n| Some((n, due(&n)?))).min_by_key(|(_, due)| *due) {
                *now = time.max(*now);
                inputs.push((n, Input::Wake));
            }
            for (n, input) in std::mem::take(inputs) {
                nodes[n].step(*now, input, &mut out);
                for output in out.drain(..) {
                    let from = NodeId(n as u8);
                    match output {
                        Output::Send { to, message } => {
                            inputs.extend(
                                to.iter().map(|to| (to.0.into(), Input::Peer { from, message: message.clone() })),
                            );
                        }
                        Output::Disk { op, action } => {
                            inputs.push((n, Input::Disk { op, result: disks[n].perform(&action) }))
                        }
                        Output::Reply { response, .. } => responses.push(response),
                        _ => {}
                    }
                }
            }
        }
        responses
    }

    /// Sends requests to a follower, all in one iteration of its loop.
    fn ask(&mut self, requests: impl IntoIterator<Item = ClientRequest>) -> Vec<ClientResponse> {
        let follower = self.nodes.iter().position(|node| node.status().role == Role::Follower).unwrap();
        let input = |request| (follower, Input::Client { connection: ConnectionId(1), request });
        self.inputs.extend(requests.into_iter().map(input));
        self.run()
    }
}

fn guest() -> Caller {
    Caller::at("10.0.0.7:4100".parse().unwrap())
}

fn ada() -> Caller {
    guest().with_user("ada").unwrap().with_program("ios")
}

#[test]
fn every_member_applies_a_write_with_its_caller() {
    let mut cluster = Cluster::start(None);
    let [ClientResponse::Registered { session, .. }] = cluster.ask([ClientRequest::new(1, Body::Register)])[..] else {
        panic!("no session");
    };
    let callers = [ada(), ada(), Caller::ANONYMOUS, guest(), ada()];
    let write = |(sequence, caller): (u64, &Caller)| {
        let (sequence, acked, payload) = (Sequence(sequence), Sequence(0), Bytes::new());
        ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload })
            .by(caller.clone())
    };
    assert_eq!(cluster.ask((1..).zip(&callers).map(write)).len(), callers.len());
    cluster.ask([write((1, &guest()))]);
    let expected = callers.map(|caller| caller.to_string());
    cluster.nodes.iter().for_each(|node| assert_eq!(node.service().0, expected));
    let restarted = Cluster::start(Some(cluster.disks));
    restarted.nodes.iter().for_each(|node| assert_eq!(node.service().0, expected, "replayed from the journal"));
}

#[test]
fn the_service_sees_the_caller_of_reads_and_watches() {
    let mut cluster = Cluster::start(None);
    let read = |mode| Body::Read { mode, payload: Bytes::new() };
    let watch = Body::Watch { from: Revision(1), credit: 100, payload: Bytes::new() };
    for body in [read(ReadMode::Leader), read(ReadMode::Stale), watch] {
        let mut refusal = |caller| match cluster.ask([ClientRequest::new(1, body.clone()).by(caller)]).remove(0) {
            ClientResponse::Refused { refusal, .. } => Some(refusal),
            _ => None,
        };
        assert_eq!(refusal(guest()), Some(Refusal::Invalid("10.0.0.7:4100 has no user".into())), "{body:?}");
        assert_eq!(refusal(ada()), None, "{body:?}");
    }
}

#[test]
fn a_client_names_only_its_program() {
    let mut connection = Caller::at("192.0.2.1:9".parse().unwrap());
    for claimed in [ada(), Caller::ANONYMOUS] {
        let frame = Encoder::default().encode(&ClientRequest::new(1, Body::Members).by(claimed)).unwrap().concat();
        let mut request: ClientRequest = decode_frame(&frame.into()).unwrap();
        request.set_caller(&mut connection);
        assert_eq!(request.caller.to_string(), "192.0.2.1:9 (ios)");
    }
}
