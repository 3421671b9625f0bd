//! Tests of [`Links`] without sockets. The simulator's profile `lifecycle` tests them together with nodes.

use super::{connection::CONNECT_TIMEOUT, *};
use crate::{
    Addresses, ClusterId, Nanos,
    lifecycle::{Contact, Probe},
    message::MemberState,
};
use alloc::{collections::VecDeque, format, string::ToString, vec};
use core::net::SocketAddr;

const PEER: NodeId = NodeId(0);

struct AdmitAll;

impl HandshakePolicy for AdmitAll {
    fn greet(&self, _: DialTarget, _: &str) -> Option<Handshake> {
        Some(Handshake::default())
    }

    fn respond(&self, _: &Handshake) -> Option<Handshake> {
        Some(Handshake::default())
    }

    fn receive(&mut self, _: Contact<'_>) -> bool {
        true
    }
}

/// The links of one member, by default of member 1.
struct Member {
    links: Links,
    now: Time,
    next_socket: u64,
}

fn with_urls(urls: &[&str]) -> Addresses {
    let peer = urls[0].split_once("://").map(|(_, address)| address.to_string());
    Addresses { peer, peer_urls: urls.iter().map(ToString::to_string).collect(), ..Addresses::default() }
}

/// The name `both:1` has two addresses.
fn resolve(name: &str) -> Result<Vec<SocketAddr>, String> {
    match name {
        "both:1" => Ok(vec!["10.0.8.1:1".parse().unwrap(), "10.0.9.1:1".parse().unwrap()]),
        _ => Err(format!("{name} is unknown")),
    }
}

impl Member {
    fn new(topology: Topology) -> Self {
        Self::with_id(NodeId(1), topology)
    }

    fn with_id(id: NodeId, topology: Topology) -> Self {
        let settings =
            LinkSettings { peers: &BTreeMap::new(), members: &BTreeMap::new(), admit_hosts: &[], listens_on: None };
        let mut member = Self { links: Links::new(id, &settings), now: Time(1), next_socket: 0 };
        member.step(LinkInput::Topology(Box::new(topology)));
        member
    }

    fn with_peer(urls: &[&str]) -> Self {
        Self::new(Topology { members: [(PEER, with_urls(urls))].into(), is_voter: true, ..Topology::default() })
    }

    fn step(&mut self, input: LinkInput) -> Vec<LinkOutput> {
        let mut out = Vec::new();
        self.links.step(self.now, input, &mut NoTls, &mut out);
        self.links.exchange_handshakes(self.now, &mut AdmitAll, &mut NoTls, &mut out);
        out
    }

    fn wait_for_deadline(&mut self) -> Vec<LinkOutput> {
        self.now = self.now.max(self.links.deadline().expect("something is planned"));
        self.step(LinkInput::Wake)
    }

    /// Waits for the next attempt, and gives it a socket.
    fn next_attempt(&mut self) -> (SocketId, Attempt) {
        loop {
            let mut outputs = self.wait_for_deadline();
            if let Some(LinkOutput::Resolve { target, name }) = outputs.first().cloned() {
                outputs = self.step(LinkInput::Resolved { target, addresses: resolve(&name), name });
            }
            if let Some(LinkOutput::Dial(attempt)) = outputs.into_iter().next() {
                self.next_socket += 1;
                let socket = SocketId(self.next_socket);
                self.step(LinkInput::Dialed { attempt: attempt.clone(), socket: Ok(socket) });
                return (socket, attempt);
            }
        }
    }

    /// Lets the next attempt fail, and returns its address.
    fn reject_next_attempt(&mut self) -> String {
        let (socket, attempt) = self.next_attempt();
        self.step(LinkInput::Closed { socket, reason: "refused".into() });
        attempt.remote.to_string()
    }

    fn complete_next_attempt(&mut self) -> SocketId {
        let (socket, _) = self.next_attempt();
        self.step(LinkInput::Connected { socket });
        self.step(LinkInput::Secured { socket });
        let response = Handshake { node: PEER, ..Handshake::default() }.into_message();
        self.step(LinkInput::Frame { socket, message: PeerMessage::ClusterQuery(Box::new(response)) });
        assert_eq!(self.links.socket_of(PEER), Some(socket));
        socket
    }
}

#[test]
fn every_address_of_every_url_is_dialed_in_turn() {
    let mut member =
        Member::with_peer(&["http://10.0.1.1:1", "http://unknown:1", "http://both:1/", "http://0.0.0.0:1"]);
    let dialed: Vec<String> = (0..4).map(|_| member.reject_next_attempt()).collect();
    assert_eq!(dialed, ["10.0.1.1:1", "10.0.8.1:1", "10.0.9.1:1", "10.0.1.1:1"]);
}

#[test]
fn a_url_that_does_not_respond_delays_the_next_one_only_by_the_timeout() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1", "http://10.0.2.1:1"]);
    member.next_attempt();
    let began_at = member.now;
    assert_eq!(member.next_attempt().1.peer.address, "10.0.2.1:1");
    assert_eq!(member.now, began_at + CONNECT_TIMEOUT);
}

#[test]
fn the_url_of_a_lost_link_is_tried_last() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1", "http://10.0.2.1:1"]);
    let socket = member.complete_next_attempt();
    member.step(LinkInput::Closed { socket, reason: "reset".into() });
    assert_eq!([member.reject_next_attempt(), member.reject_next_attempt()], ["10.0.2.1:1", "10.0.1.1:1"]);
}

#[test]
fn a_usable_hint_is_dialed_once_with_the_port_of_the_members_name() {
    let moved = NodeId(1);
    let mut topology =
        Topology { members: [(PEER, with_urls(&["http://10.0.1.1:1"]))].into(), is_voter: true, ..Topology::default() };
    let mut member = Member::with_id(NodeId(2), topology.clone());
    let socket = member.complete_next_attempt();
    topology.members.insert(moved, with_urls(&["http://moved:2380"]));
    member.step(LinkInput::Topology(Box::new(topology)));
    let mut dialed_after_hint = |ip: &str| -> Vec<String> {
        let hints = ClusterQueryMessage::Hints(vec![(moved, ip.parse().unwrap())]);
        let frame = LinkInput::Frame { socket, message: PeerMessage::ClusterQuery(Box::new(hints)) };
        let outputs = [frame, LinkInput::Wake, LinkInput::Wake].into_iter().flat_map(|input| member.step(input));
        let address = |output| match output {
            LinkOutput::Dial(attempt) => Some(attempt.remote.to_string()),
            _ => None,
        };
        outputs.filter_map(address).collect()
    };
    assert!(dialed_after_hint("127.0.0.1").is_empty(), "that is the loopback of another machine");
    assert!(dialed_after_hint("0.0.0.0").is_empty());
    assert_eq!(dialed_after_hint("10.0.7.7"), ["10.0.7.7:2380"]);
}

#[test]
fn a_failure_is_reported_with_the_earlier_failures_of_its_round() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1", "http://10.0.2.1:1"]);
    member.reject_next_attempt();
    member.next_attempt();
    let reason = "10.0.1.1:1: refused; 10.0.2.1:1: no response".to_string();
    assert!(member.wait_for_deadline().contains(&LinkOutput::Event(LinkEvent::DialFailed { peer: PEER, reason })));
}

#[test]
fn no_url_of_a_member_whose_first_url_is_https_is_dialed_without_tls() {
    let schemes = |urls| {
        let member = Member::with_peer(urls);
        member.links.targets().flat_map(|(_, addresses)| addresses).map(|peer| peer.is_https).collect::<Vec<_>>()
    };
    assert_eq!(schemes(&["https://a:1", "http://b:1"]), [Some(true), Some(true)]);
    assert_eq!(schemes(&["http://a:1", "https://b:1"]), [Some(false), Some(true)]);
}

#[test]
fn a_takeover_waits_until_each_address_of_a_name_has_been_tried() {
    let probe = Probe::frequent(PeerAddress { address: "both:1".into(), is_https: None });
    let mut member = Member::new(Topology::without_node(vec![probe]));
    member.next_attempt();
    member.next_attempt();
    assert!(!member.links.has_listened_enough(CONNECT_TIMEOUT, false));
    member.wait_for_deadline();
    assert!(member.links.has_listened_enough(CONNECT_TIMEOUT.times(2), false));
    assert!(!member.links.has_listened_enough(Nanos::secs(1), false));
}

#[test]
fn isolation_closes_the_links_and_ends_the_dialing() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1"]);
    let socket = member.complete_next_attempt();
    let isolated = Topology { is_isolated: true, ..member.links.topology().clone() };
    let outputs = member.step(LinkInput::Topology(Box::new(isolated)));
    assert_eq!(outputs.first(), Some(&LinkOutput::Close { socket }));
    assert_eq!(outputs.last(), Some(&LinkOutput::Node(Input::Link { peer: PEER, up: false })));
    assert_eq!(member.links.deadline(), None);
}

/// A driver relies on this when it bypasses the links.
#[test]
fn a_protocol_message_on_a_link_is_only_passed_to_the_node() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1"]);
    let socket = member.complete_next_attempt();
    let messages: Vec<_> = crate::wire::samples::peer_messages().into_iter().filter(is_protocol_message).collect();
    assert!(!messages.is_empty());
    for message in messages {
        let outputs = member.step(LinkInput::Frame { socket, message: message.clone() });
        assert_eq!(outputs, [LinkOutput::Node(Input::Peer { from: PEER, message })]);
        assert_eq!(member.links.deadline(), None);
    }
}

const CLUSTER: Option<ClusterId> = Some(ClusterId(7));

impl Member {
    fn request_search(&mut self, learners: &[&str]) {
        let learners = learners.iter().map(|address| PeerAddress { address: address.to_string(), is_https: None });
        self.step(LinkInput::Search(SearchRequest { number: 1, cluster: CLUSTER, learners: learners.collect() }));
    }

    /// Runs until the search ends, and returns its duration and the addresses that it has dialed. `respond` gives the
    /// behavior of an address at some time: no response, a closed port, or a handshake.
    fn run_search(&mut self, respond: impl Fn(&str, Nanos) -> Option<Option<Handshake>>) -> (Nanos, Vec<String>) {
        let began_at = self.now;
        let mut dialed = Vec::new();
        loop {
            let mut outputs = VecDeque::from(self.wait_for_deadline());
            while let Some(output) = outputs.pop_front() {
                match output {
                    LinkOutput::Node(Input::SuccessorSearchEnded { number: 1 }) => {
                        return (self.now.since(began_at), dialed);
                    }
                    LinkOutput::Resolve { target: target @ DialTarget::Search(_), name } => {
                        outputs.extend(self.step(LinkInput::Resolved { target, addresses: resolve(&name), name }));
                    }
                    LinkOutput::Dial(attempt @ Attempt { target: DialTarget::Search(_), .. }) => {
                        let address = attempt.remote.to_string();
                        self.perform_attempt(attempt, respond(&address, self.now.since(began_at)));
                        dialed.push(address);
                    }
                    _ => {}
                }
            }
        }
    }

    fn perform_attempt(&mut self, attempt: Attempt, behavior: Option<Option<Handshake>>) {
        self.next_socket += 1;
        let socket = SocketId(self.next_socket);
        self.step(LinkInput::Dialed { attempt, socket: Ok(socket) });
        match behavior {
            None => {}
            Some(None) => _ = self.step(LinkInput::Closed { socket, reason: "refused".into() }),
            Some(Some(response)) => {
                self.step(LinkInput::Connected { socket });
                self.step(LinkInput::Secured { socket });
                let message = PeerMessage::ClusterQuery(Box::new(response.into_message()));
                self.step(LinkInput::Frame { socket, message });
            }
        }
    }
}

fn handshake_in(state: MemberState) -> Handshake {
    Handshake { node: PEER, cluster: CLUSTER, state, ..Handshake::default() }
}

#[test]
fn a_search_dials_all_addresses_at_once_even_of_a_linked_member_and_waits_for_a_second() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1", "http://unknown:1", "http://both:1"]);
    let link = member.complete_next_attempt();
    member.request_search(&["10.0.5.1:1"]);
    let (duration, dialed) = member.run_search(|_, _| None);
    assert_eq!(dialed, ["10.0.1.1:1", "10.0.5.1:1", "10.0.8.1:1", "10.0.9.1:1"]);
    assert_eq!(duration, Nanos::secs(1));
    assert_eq!(member.links.socket_of(PEER), Some(link));
}

#[test]
fn a_search_ends_as_soon_as_each_member_has_responded_or_has_only_closed_ports() {
    let mut member = Member::with_peer(&["http://10.0.1.1:1", "http://10.0.2.1:1"]);
    member.request_search(&["10.0.5.1:1"]);
    let (duration, _) = member.run_search(|address, _| match address {
        "10.0.1.1:1" => None,
        "10.0.2.1:1" => Some(Some(handshake_in(MemberState::Voter))),
        _ => Some(None),
    });
    assert_eq!(duration, Nanos::ZERO);
}

#[test]
fn a_search_waits_for_the_outcome_of_a_takeover_but_not_for_ever() {
    let duration_with = |respond: &dyn Fn(u64) -> Option<Handshake>| {
        let mut member = Member::with_peer(&["http://10.0.1.1:1"]);
        member.request_search(&[]);
        member.run_search(|_, elapsed| Some(respond(elapsed.0 / 1_000_000))).0
    };
    let rejected_takeover = |millis| match millis {
        ..2000 => Some(handshake_in(MemberState::TakingOver)),
        2000..2300 => None,
        _ => Some(handshake_in(MemberState::Voter)),
    };
    assert_eq!(duration_with(&rejected_takeover), Nanos::millis(2300));
    assert_eq!(duration_with(&|_| Some(handshake_in(MemberState::TakingOver))), Nanos::secs(5));
}
