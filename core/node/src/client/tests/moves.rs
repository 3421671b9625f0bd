//! Tests one client across many membership changes. Members are replaced or move, and their addresses become
//! unreachable, or go to a new member or another cluster. Followers may name each other as the leader. After each
//! change, the client must reach the leader. It must never send a request to another cluster.
//!
//! Only the client is real. The members are simulated, and respond from a table.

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
    foreign_addresses: BTreeSet<String>,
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
    let mut random = |limit: u8| random_below(&mut rng, limit.into()) as u8;
    let address = |number: u8| format!("host{number}:1");
    let members = (0..MEMBERS).map(|id| (NodeId(id), address(id))).collect();
    let mut network = Network { members, foreign_addresses: [address(MEMBERS)].into(), ..Network::default() };
    let given: Vec<_> = (0..=random(MEMBERS + 1)).map(address).collect();
    network.addresses = (0..).map(EndpointId).zip(given.clone()).collect();
    let mut options = ClientOptions::default();
    options.backoff_max = [options.backoff_min, options.backoff_max][usize::from(random(2))];
    options.check().unwrap();
    let mut client = Client::new(given, options, seed, network.now);
    for number in MEMBERS + 1..NodeId::LIMIT {
        let mut ids: Vec<_> = network.members.keys().copied().collect();
        ids.rotate_left(random(MEMBERS).into());
        let leader_positions = if random(4) == 0 { [0, 2, 1] } else { [0; 3] };
        network.leaders = ids.iter().copied().zip(leader_positions.map(|position| ids[position])).collect();
        network.read(&mut client, OperationId(number.into()));

        let old_id = ids[usize::from(random(MEMBERS))];
        let freed_address = network.members.remove(&old_id).expect("it is a member");
        network.close(&freed_address);
        network.foreign_addresses.extend((random(3) == 0).then_some(freed_address));
        let reused_address = Some(address(random(number))).filter(|candidate| !network.listens_at(candidate));
        let new_address = reused_address.filter(|_| random(2) == 0).unwrap_or(address(number));
        network.members.insert(if random(4) == 0 { old_id } else { NodeId(number) }, new_address);
        for endpoint in network.connections.clone().into_keys() {
            network.respond(endpoint, ClientRequest::new(ANNOUNCEMENT, Body::Members));
        }
    }
}

impl Network {
    fn member_at(&self, address: &str) -> Option<NodeId> {
        self.members.iter().find(|(_, member_address)| *member_address == address).map(|(id, _)| *id)
    }

    fn listens_at(&self, address: &str) -> bool {
        self.member_at(address).is_some() || self.foreign_addresses.contains(address)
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
            if let Some((_, next_input)) = self.inputs.pop_front() {
                self.now = self.now + ROUND_TRIP;
                input = next_input;
            } else if client.outstanding() == 0 {
                return;
            } else {
                self.now = client.deadline().unwrap_or(deadline).max(self.now);
                input = ClientInput::Wake;
            }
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
            ClientOutput::Complete { outcome: Outcome::NotDone { reason }, .. } => {
                let Self { members, leaders, addresses, .. } = self;
                panic!("{members:?} follow {leaders:?}; a client with {addresses:?} says: {reason}");
            }
            _ => {}
        }
    }

    fn respond(&mut self, endpoint: EndpointId, request: ClientRequest) {
        let Some(address) = self.connections.get(&endpoint) else { return };
        let tag = request.tag;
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
