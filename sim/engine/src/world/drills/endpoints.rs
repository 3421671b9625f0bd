//! One client lives through more changes of members than a run has. Members are replaced or move, and their addresses
//! die, or go to a new member or another cluster. Followers may name each other as the leader. After each change, the
//! client must reach the leader. It must never send a request to another cluster.
//!
//! Only the client is real. The members answer from a table.

use crate::subject::Random;
use bytes::Bytes;
use iosdb_core::{
    ClusterId, NodeId, Revision, Span, Time,
    audit::{AuditResult, Inconsistency},
    client::{Client, ClientInput, ClientOptions, ClientOutput, EndpointId, ExecutionMode, OperationId, Outcome},
    message::{ANNOUNCEMENT, Body, ClientRequest, ClientResponse, ClusterInfo, ReadMode, Refusal},
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const MEMBERS: u8 = 3;
const ROUND_TRIP: Span = Span::millis(1);
const TIMEOUT: Span = Span::secs(30);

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

pub(super) fn run(random: &mut Random) -> AuditResult {
    let address = |number: u8| format!("host{number}:1");
    let members = (0..MEMBERS).map(|id| (NodeId(id), address(id))).collect();
    let mut network = Network { members, foreign: [address(MEMBERS)].into(), ..Network::default() };
    let given: Vec<_> = (0..=random.below(u64::from(MEMBERS) + 1) as u8).map(address).collect();
    network.addresses = (0..).map(EndpointId).zip(given.clone()).collect();
    let mut options = ClientOptions::default();
    options.backoff_max = *random.pick(&[options.backoff_min, options.backoff_max]);
    options.check().map_err(|error| Inconsistency(format!("valid options are refused: {error}")))?;
    let mut client = Client::new(given, options, random.below(u64::MAX), network.now);
    for number in MEMBERS + 1..NodeId::LIMIT {
        let mut ids: Vec<_> = network.members.keys().copied().collect();
        ids.rotate_left(random.below(MEMBERS.into()) as usize);
        let named = if random.one_in(4) { [0, 2, 1] } else { [0; 3] };
        network.leaders = ids.iter().copied().zip(named.map(|position| ids[position])).collect();
        network.read(&mut client, OperationId(number.into()))?;

        let old = *random.pick(&ids);
        let freed = network.members.remove(&old).expect("it is a member");
        network.close(&freed);
        network.foreign.extend(random.one_in(3).then_some(freed));
        let reused = Some(address(random.below(number.into()) as u8)).filter(|it| !network.listens_at(it));
        let new = reused.filter(|_| random.one_in(2)).unwrap_or(address(number));
        network.members.insert(if random.one_in(4) { old } else { NodeId(number) }, new);
        for endpoint in network.connections.clone().into_keys() {
            network.answer(endpoint, ClientRequest::new(ANNOUNCEMENT, Body::Members))?;
        }
    }
    Ok(())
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

    fn read(&mut self, client: &mut Client, operation: OperationId) -> AuditResult {
        let (execution_mode, deadline) = (ExecutionMode::Read(ReadMode::Leader), self.now + TIMEOUT);
        let (caller, payload) = (Default::default(), Bytes::from_static(b"read"));
        let mut input = ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent: false };
        loop {
            let mut outputs = Vec::new();
            client.step(self.now, input, &mut outputs);
            outputs.into_iter().try_for_each(|output| self.perform(output))?;
            (self.now, input) = match self.inputs.pop_front() {
                Some((_, input)) => (self.now + ROUND_TRIP, input),
                None if client.outstanding() == 0 => return Ok(()),
                None => (client.deadline().unwrap_or(deadline).max(self.now), ClientInput::Wake),
            };
        }
    }

    fn perform(&mut self, output: ClientOutput) -> AuditResult {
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
            ClientOutput::Send { endpoint, request } => self.answer(endpoint, request)?,
            ClientOutput::Complete { outcome: Outcome::NotDone { why }, .. } => {
                let Self { members, leaders, addresses, .. } = self;
                return Err(Inconsistency(format!(
                    "{members:?} follow {leaders:?}; a client with {addresses:?} says: {why}"
                )));
            }
            _ => {}
        }
        Ok(())
    }

    fn answer(&mut self, endpoint: EndpointId, request: ClientRequest) -> AuditResult {
        let (Some(address), tag) = (self.connections.get(&endpoint), request.tag) else { return Ok(()) };
        let members_of = |id, node, members: BTreeMap<_, _>| {
            let cluster = ClusterInfo { id, members: members.len() as u8, quorum: members.len() as u8 / 2 + 1 };
            ClientResponse::Members { tag, node, cluster: Some(cluster), members, offer: None }
        };
        let response = match (&request.body, self.member_at(address)) {
            (Body::Members, Some(node)) => members_of(ClusterId(1), node, self.members.clone()),
            (Body::Members, None) => members_of(ClusterId(2), NodeId(0), [(NodeId(0), address.clone())].into()),
            (_, None) => return Err(Inconsistency("a client sends a request to another cluster".into())),
            (Body::Read { .. }, Some(node)) => match self.leaders[&node] {
                leader if leader == node => ClientResponse::Read { tag, revision: Revision(1), payload: Bytes::new() },
                leader => ClientResponse::Refused {
                    request: request.key(),
                    refusal: Refusal::NotLeader { leader: Some(leader) },
                },
            },
            _ => ClientResponse::Done { tag },
        };
        self.inputs.push_back((endpoint, ClientInput::Received { endpoint, response }));
        Ok(())
    }
}
