//! One client lives through many changes of members. Members are replaced or move, and their addresses
//! die, or go to a new member or another cluster. Followers may name each other as the leader. After each change, the
//! client must reach the leader. It must never send a request to another cluster.
//!
//! Only the client is real. The members answer from a table.

use super::*;
use crate::message::ANNOUNCEMENT;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

const MEMBERS: u8 = 3;
const ROUND_TRIP: Nanos = Nanos::millis(1);
const TIMEOUT: Nanos = Nanos::secs(30);

#[derive(Default)]
struct Network {
    now: Time,
    members: BTreeMap<NodeId, String>,
    /// The leader that each member names.
    leaders: BTreeMap<NodeId, NodeId>,
    /// The addresses of another cluster.
    foreign: BTreeSet<String>,
    addresses: BTreeMap<EndpointId, String>,
    /// The address to which each open connection was made.
    connections: BTreeMap<EndpointId, String>,
    inputs: VecDeque<(EndpointId, ClientInput)>,
}

#[test]
fn a_client_follows_members_that_move_to_old_and_new_addresses() {
    (0..40).for_each(run);
}

fn run(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut below = |limit: u8| random_below(&mut rng, limit.into()) as u8;
    let address = |number: u8| format!("host{number}:1");
    let members = (0..MEMBERS).map(|id| (NodeId(id), address(id))).collect();
    let mut network = Network { members, foreign: [address(MEMBERS)].into(), ..Network::default() };
    let given: Vec<_> = (0..=below(MEMBERS + 1)).map(address).collect();
    network.addresses = (0..).map(EndpointId).zip(given.clone()).collect();
    let mut options = ClientOptions::default();
    options.backoff_max = [options.backoff_min, options.backoff_max][usize::from(below(2))];
    options.check().unwrap();
    let mut client = Client::new(given, options, seed, network.now);
    for number in MEMBERS + 1..NodeId::LIMIT {
        let mut ids: Vec<_> = network.members.keys().copied().collect();
        ids.rotate_left(below(MEMBERS).into());
        let named = if below(4) == 0 { [0, 2, 1] } else { [0; 3] };
        network.leaders = ids.iter().copied().zip(named.map(|position| ids[position])).collect();
        network.read(&mut client, OperationId(number.into()));

        let old = ids[usize::from(below(MEMBERS))];
        let freed = network.members.remove(&old).expect("it is a member");
        network.close(&freed);
        network.foreign.extend((below(3) == 0).then_some(freed));
        let reused = Some(address(below(number))).filter(|it| !network.listens_at(it));
        let new = reused.filter(|_| below(2) == 0).unwrap_or(address(number));
        network.members.insert(if below(4) == 0 { old } else { NodeId(number) }, new);
        for endpoint in network.connections.clone().into_keys() {
            network.respond(endpoint, ClientRequest::new(ANNOUNCEMENT, Body::Members));
        }
    }
}

impl Network {
    fn member_at(&self, address: &str) -> Option<NodeId> {
        self.members.iter().find(|(_, own)| *own == address).map(|(id, _)| *id)
    }

    fn listens_at(&self, address: &str) -> bool {
        self.member_at(address).is_some() || self.foreign.contains(address)
    }

    fn close(&mut self, address: &str) {
        for (endpoint, _) in self.connections.extract_if(.., |_, other| other == address) {
            self.inputs.push_back((endpoint, ClientInput::Disconnected { endpoint }));
        }
    }

    fn read(&mut self, client: &mut Client, operation: OperationId) {
        let execution_mode = ExecutionMode::Read(ReadMode::Leader);
        let deadline = self.now + TIMEOUT;
        let caller = Default::default();
        let payload = Bytes::from_static(b"read");
        let mut input = ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent: false };
        loop {
            let mut outputs = Vec::new();
            client.step(self.now, input, &mut outputs);
            outputs.into_iter().for_each(|output| self.perform(output));
            (self.now, input) = match self.inputs.pop_front() {
                Some((_, input)) => (self.now + ROUND_TRIP, input),
                None if client.outstanding() == 0 => return,
                None => (client.deadline().unwrap_or(deadline).max(self.now), ClientInput::Wake),
            };
        }
    }

    fn perform(&mut self, output: ClientOutput) {
        match output {
            ClientOutput::Learned { endpoint, address } => _ = self.addresses.insert(endpoint, address),
            ClientOutput::Connect { endpoint } if self.listens_at(&self.addresses[&endpoint]) => {
                self.connections.insert(endpoint, self.addresses[&endpoint].clone());
                self.inputs.push_back((endpoint, ClientInput::Connected { endpoint }));
            }
            ClientOutput::Connect { endpoint } => {
                self.inputs.push_back((endpoint, ClientInput::Disconnected { endpoint }))
            }
            ClientOutput::Disconnect { endpoint } => {
                self.connections.remove(&endpoint);
                self.inputs.retain(|(other, _)| *other != endpoint);
            }
            ClientOutput::Send { endpoint, request } => self.respond(endpoint, request),
            ClientOutput::Complete { outcome: Outcome::NotDone { why }, .. } => {
                let Self { members, leaders, addresses, .. } = self;
                panic!("{members:?} follow {leaders:?}; a client with {addresses:?} says: {why}");
            }
            _ => {}
        }
    }

    fn respond(&mut self, endpoint: EndpointId, request: ClientRequest) {
        let (Some(address), tag) = (self.connections.get(&endpoint), request.tag) else { return };
        let members_of = |id, node, members: BTreeMap<_, _>| {
            let cluster = ClusterInfo { id, members: members.len() as u8, quorum: members.len() as u8 / 2 + 1 };
            ClientResponse::Members { tag, node, cluster: Some(cluster), members, offer: None }
        };
        let response = match (&request.body, self.member_at(address)) {
            (Body::Members, Some(node)) => members_of(ClusterId(1), node, self.members.clone()),
            (Body::Members, None) => members_of(ClusterId(2), NodeId(0), [(NodeId(0), address.clone())].into()),
            (_, None) => panic!("a client sends a request to another cluster"),
            (Body::Read { .. }, Some(node)) => match self.leaders[&node] {
                leader if leader == node => ClientResponse::Read { tag, revision: Revision(1), payload: Bytes::new() },
                leader => ClientResponse::Rejected {
                    request: request.key(),
                    rejection: Rejection::NotLeader { leader: Some(leader) },
                },
            },
            _ => ClientResponse::Done { tag },
        };
        self.inputs.push_back((endpoint, ClientInput::Received { endpoint, response }));
    }
}
