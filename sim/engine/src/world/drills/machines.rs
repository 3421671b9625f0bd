//! A cluster with connections, in which several machines may run the same member. It treats connections as the real
//! driver does. Messages and disks take no time.

use crate::subject::AnyService;
use iosdb_core::{
    Configuration, ConnectionId, DiskNonce, Fault, Input, Node, NodeConfig, NodeId, NodeSet, Note, OpenError, Options,
    Output, RamDisk, Start, Time, journal,
    message::{ClientRequest, ClientResponse, Hello, PeerMessage},
};
use std::collections::{BTreeMap, VecDeque};

pub(super) struct Machine {
    pub id: NodeId,
    pub disk: RamDisk,
    pub node: Option<Node<AnyService>>,
    /// Why the latest process has stopped itself, and its last state.
    pub fault: Option<(Fault, Node<AnyService>)>,
    /// Messages pass only between machines on the same side.
    pub side: u8,
    /// The socket that carries the messages of each peer.
    links: BTreeMap<NodeId, usize>,
}

/// One end of a connection. The number of the other end differs in the lowest bit.
struct Socket {
    machine: usize,
    is_open: bool,
    hello: Option<Box<Hello>>,
}

pub(super) struct Machines {
    /// The first machines have the addresses of the members. Nobody dials the others.
    pub all: Vec<Machine>,
    pub has_reported_fork: bool,
    configuration: Configuration,
    options: Options,
    now: Time,
    starts: u64,
    sockets: Vec<Socket>,
    /// Each message with the socket that receives it. `None` closes the socket.
    in_transit: VecDeque<(usize, Option<PeerMessage>)>,
    requests: u64,
    response: Option<ClientResponse>,
}

impl Machines {
    pub fn formatted(configuration: Configuration, options: Options) -> Self {
        let (all, sockets, in_transit) = Default::default();
        let mut machines = Self {
            all,
            configuration,
            options,
            now: Time::ZERO,
            has_reported_fork: false,
            starts: 0,
            sockets,
            in_transit,
            requests: 0,
            response: None,
        };
        for id in machines.members().iter() {
            let mut disk = RamDisk::default();
            for action in journal::format(id, DiskNonce(u128::from(id.0) + 1), &machines.configuration) {
                disk.perform(&action);
            }
            machines.add(id, disk);
        }
        machines
    }

    fn members(&self) -> NodeSet {
        self.configuration.quorums().members()
    }

    pub fn add(&mut self, id: NodeId, disk: RamDisk) -> usize {
        self.all.push(Machine { id, disk, node: None, fault: None, side: 0, links: BTreeMap::new() });
        self.all.len() - 1
    }

    pub fn start(&mut self, machine: usize) -> Result<(), OpenError> {
        self.starts += 1;
        let Machine { id, disk, node, fault, .. } = &mut self.all[machine];
        let config = NodeConfig { node: *id, configuration: self.configuration.clone(), options: self.options.clone() };
        (*node, *fault) = (Some(Node::open(config, AnyService::default(), self.starts, self.now, disk)?), None);
        self.step(machine, Input::Wake);
        Ok(())
    }

    /// If `is_silent`, the peers keep half-open connections for ever, as behind a proxy.
    pub fn stop(&mut self, machine: usize, is_silent: bool) {
        self.all[machine].node = None;
        self.all[machine].links.clear();
        for (number, socket) in self.sockets.iter_mut().enumerate() {
            if socket.machine == machine && std::mem::take(&mut socket.is_open) && !is_silent {
                self.in_transit.push_back((number ^ 1, None));
            }
        }
    }

    pub fn run_for_timeouts(&mut self, timeouts: u64) {
        let until = self.now + self.options.election_timeout.times(timeouts);
        while self.now < until {
            self.tick();
        }
    }

    /// Waits for the answer for one election timeout.
    pub fn request(&mut self, machine: usize, request: ClientRequest) -> Option<ClientResponse> {
        self.all[machine].node.as_ref()?;
        self.requests += 1;
        self.response = None;
        let (connection, until) = (ConnectionId(self.requests), self.now + self.options.election_timeout);
        self.step(machine, Input::Client { connection, request });
        self.settle();
        while self.response.is_none() && self.now < until {
            self.tick();
        }
        self.step(machine, Input::ClientClosed { connection });
        self.response.take()
    }

    pub fn tick(&mut self) {
        self.now = self.now + self.options.heartbeat;
        for machine in 0..self.all.len() {
            self.members().without(self.all[machine].id).iter().for_each(|peer| self.dial(machine, peer));
            self.step(machine, Input::Wake);
            self.settle();
        }
    }

    fn dial(&mut self, machine: usize, peer: NodeId) {
        let (from, to) = (&self.all[machine], &self.all[usize::from(peer.0)]);
        if from.node.is_some() && to.node.is_some() && from.side == to.side && !from.links.contains_key(&peer) {
            self.sockets.extend([machine, peer.0.into()].map(|machine| Socket { machine, is_open: true, hello: None }));
            self.link_up(self.sockets.len() - 2);
        }
    }

    /// The machine of a socket, and the member at the other end.
    fn ends(&self, socket: usize) -> (usize, NodeId) {
        (self.sockets[socket].machine, self.all[self.sockets[socket ^ 1].machine].id)
    }

    fn link_up(&mut self, socket: usize) {
        let (machine, peer) = self.ends(socket);
        if let Some(&old) = self.all[machine].links.get(&peer) {
            self.close(old);
        }
        self.all[machine].links.insert(peer, socket);
        self.step(machine, Input::Link { peer, up: true });
        if let Some(hello) = self.sockets[socket].hello.clone() {
            self.step(machine, Input::Peer { from: peer, message: PeerMessage::Hello(hello) });
        }
    }

    fn close(&mut self, socket: usize) {
        let (machine, peer) = self.ends(socket);
        self.sockets[socket].is_open = false;
        self.in_transit.push_back((socket ^ 1, None));
        if self.all[machine].links.get(&peer) == Some(&socket) {
            self.all[machine].links.remove(&peer);
            self.step(machine, Input::Link { peer, up: false });
        }
    }

    fn settle(&mut self) {
        while let Some((socket, message)) = self.in_transit.pop_front() {
            let side = |socket: usize| self.all[self.sockets[socket].machine].side;
            match message {
                _ if !self.sockets[socket].is_open => {}
                None => self.close(socket),
                Some(message) if side(socket) == side(socket ^ 1) => self.deliver(socket, message),
                Some(_) => {}
            }
        }
    }

    fn deliver(&mut self, socket: usize, message: PeerMessage) {
        let (machine, from) = self.ends(socket);
        let link = self.all[machine].links.get(&from).copied();
        if let PeerMessage::Hello(hello) = &message {
            self.sockets[socket].hello = Some(hello.clone());
        }
        match message {
            _ if link == Some(socket) => self.step(machine, Input::Peer { from, message }),
            PeerMessage::Hello(hello) => match link.and_then(|link| self.sockets[link].hello.as_ref()) {
                Some(linked) if hello.competes_with(linked) => {
                    self.step(machine, Input::Newcomer { peer: from, start: hello.start() });
                }
                _ => self.link_up(socket),
            },
            _ => {}
        }
    }

    fn answer_newcomer(&mut self, (machine, peer): (usize, NodeId), start: Start, refusal: Option<Box<PeerMessage>>) {
        let held = (0..self.sockets.len()).find(|number| {
            let Socket { is_open, hello, .. } = &self.sockets[*number];
            *is_open
                && self.ends(*number) == (machine, peer)
                && self.all[machine].links.get(&peer) != Some(number)
                && hello.as_ref().is_some_and(|hello| hello.start() == start)
        });
        match (held, refusal) {
            (Some(socket), Some(refusal)) => self.in_transit.push_back((socket ^ 1, Some(*refusal))),
            (Some(socket), None) => self.link_up(socket),
            (None, _) => {}
        }
    }

    /// Feeds an input, and runs the node until it has to wait.
    fn step(&mut self, machine: usize, input: Input) {
        let (mut inputs, mut outputs) = (VecDeque::from([input]), Vec::new());
        while let Some(node) = &mut self.all[machine].node {
            let wake = || node.deadline().filter(|(time, _)| *time <= self.now).map(|_| Input::Wake);
            let Some(input) = inputs.pop_front().or_else(wake) else { return };
            node.step(self.now, input, &mut outputs);
            for output in outputs.drain(..) {
                let Machine { disk, links, fault, node, .. } = &mut self.all[machine];
                match output {
                    Output::Send { to, message } => {
                        let sockets = to.iter().filter_map(|peer| links.get(&peer));
                        self.in_transit.extend(sockets.map(|socket| (socket ^ 1, Some(message.clone()))));
                    }
                    Output::Disk { op, action } => inputs.push_back(Input::Disk { op, result: disk.perform(&action) }),
                    Output::Reply { connection, response } if connection.0 == self.requests => {
                        self.response = Some(response);
                    }
                    Output::Newcomer { peer, start, refusal } => self.answer_newcomer((machine, peer), start, refusal),
                    Output::Note(Note::StateDiffers { .. }) => self.has_reported_fork = true,
                    Output::Fence(why) => {
                        *fault = node.take().map(|node| (why, node));
                        self.stop(machine, false);
                    }
                    _ => {}
                }
            }
        }
    }
}
