//! Three nodes agree on a command. This loop is their network, their disks and their clock.

use iosdb_core::{
    Configuration, ConfigurationSpec, ConnectionId, DataDirectoryId, Input, Nanos, Node, NodeConfig, NodeId, Options,
    Output, RamDisk, Sequence, Time, journal,
    message::{Body, ClientRequest, ClientResponse},
};
use iosdb_typed::{Context, Request, StateMachine, Typed};
use std::{collections::VecDeque, error::Error};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Sum(u64);

impl StateMachine for Sum {
    const NAME: &str = "sum";
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type QueryReply = u64;

    fn apply(&mut self, number: u64, _: &Context) -> u64 {
        self.0 = self.0.saturating_add(number);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let ids = [0, 1, 2].map(NodeId);
    let spec = ConfigurationSpec { members: ids.into(), application: Sum::NAME.into(), ..Default::default() };
    let configuration = Configuration::new(spec)?;
    let mut now = Time::ZERO;
    let mut members = Vec::new();
    let mut inputs = VecDeque::new();
    for id in ids {
        // A real driver takes the id of the data directory and the seed from a source of random numbers.
        let mut disk = RamDisk::default();
        let directory_id = DataDirectoryId(u128::from(id.0) + 1);
        let seed = u64::from(id.0);
        journal::format(id, directory_id, &configuration).iter().for_each(|action| drop(disk.perform(action)));
        // A restart then checks that the log is executed as before, which matters once `apply` changes.
        let options = Options { check_replay: true, ..Options::default() };
        let config = NodeConfig { node: id, configuration: configuration.clone(), options };
        members.push((Node::open(config, Typed::new(Sum(0)), seed, now, &mut disk)?, disk));
        inputs.extend(ids.into_iter().filter(|peer| *peer != id).map(|peer| (id, Input::Link { peer, up: true })));
    }

    let from_client = |body| Input::Client { connection: ConnectionId(1), request: ClientRequest::new(0, body) };
    let mut first_request = Some(from_client(Body::Register));
    let mut outputs = Vec::new();
    while members.iter().any(|(node, _)| node.service().state().0 != 5) {
        // When no input is ready, time jumps to the next deadline.
        let (id, input) = inputs.pop_front().unwrap_or_else(|| {
            let deadlines = members.iter().filter_map(|(node, _)| Some((node.deadline()?.0, node.id())));
            let (deadline, id) = deadlines.min().expect("a running node has a timer");
            now = now.max(deadline);
            (id, Input::Wake)
        });
        let (node, disk) = &mut members[usize::from(id.0)];
        node.step(now, input, &mut outputs);
        inputs.extend(first_request.take_if(|_| node.leader() == Some(id)).map(|request| (id, request)));
        for output in outputs.drain(..) {
            match output {
                Output::Send { to, message } => {
                    inputs.extend(to.iter().map(|peer| (peer, Input::Peer { from: id, message: message.clone() })));
                }
                Output::Disk { op, action } => {
                    inputs.push_back((id, Input::Disk { op, result: disk.perform(&action) }))
                }
                Output::Reply { response: ClientResponse::Registered { session, .. }, .. } => {
                    let payload = Request::<Sum>::Command(5).encode()?.into();
                    let sequence = Sequence(1);
                    let acked = Sequence(0);
                    let timeout = Nanos::FOREVER;
                    inputs.push_back((id, from_client(Body::Write { session, sequence, acked, timeout, payload })));
                }
                Output::Reply { response: ClientResponse::Rejected { rejection, .. }, .. } => {
                    Err(rejection.to_string())?
                }
                Output::Fence(fault) => Err(fault.to_string())?,
                _ => {}
            }
        }
    }
    println!("the sum is 5 at all three nodes");
    Ok(())
}

/// `docs/recipes/your-own-service.md` describes this example.
#[test]
fn nodes_agree_in_a_loop_of_their_own() {
    main().unwrap();
}
