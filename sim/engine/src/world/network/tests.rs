//! Tests of when and whether messages arrive.

use super::*;

fn scenario() -> Scenario {
    let mut scenario = Scenario { seed: 7, ..Scenario::default() };
    scenario.cluster.nodes = 3;
    scenario.cluster.clients = 1;
    scenario
}

fn network(scenario: &Scenario) -> Network {
    let mut network = Network::default();
    network.reset(scenario);
    network
}

fn accept(index: u64) -> MessageKey {
    let view = Some(View { round: 1, node: NodeId(0) });
    MessageKey { fields: MessageFields { kind: MessageKind::Accept, view, index: Some(Index(index)) }, number: 0 }
}

fn send(network: &mut Network, now: u64, link: (u8, u8), index: u64) -> Vec<Time> {
    network.send(Time(now), link, accept(index), &mut Counters::default(), &mut []).iter().collect()
}

#[test]
fn delivery_is_independent_of_other_messages() {
    let mut scenario = scenario();
    scenario.network.drop = 300_000;
    scenario.network.duplicate = 300_000;
    scenario.network.reorder = 1_000_000;
    let mut first = network(&scenario);
    let mut second = network(&scenario);
    let all: Vec<_> = (0..50).map(|index| send(&mut first, 0, (0, 1), index)).collect();
    for index in (0..50).step_by(2) {
        send(&mut second, 0, (2, 1), index);
        assert_eq!(send(&mut second, 0, (0, 1), index), all[index as usize], "message {index}");
    }
    assert!(all.iter().any(Vec::is_empty) && all.iter().any(|times| times.len() == 2));
    let again: Vec<_> = (0..50).map(|index| send(&mut first, 0, (0, 1), index)).collect();
    assert_ne!(all, again, "the random decisions are made anew for a resent message");
}

#[test]
fn link_is_fifo_by_default() {
    let mut network = network(&scenario());
    let times: Vec<_> = (0..100).flat_map(|index| send(&mut network, index, (0, 1), index)).collect();
    assert!(times.is_sorted() && times.len() == 100);
}

#[test]
fn client_stream_neither_duplicates_nor_reorders() {
    let mut scenario = scenario();
    let links = &mut scenario.client_network;
    links.duplicate = 500_000;
    links.reorder = 500_000;
    links.late = 100_000;
    let mut network = network(&scenario);
    let times: Vec<_> = (0..100).flat_map(|index| send(&mut network, index, (3, 1), index)).collect();
    assert!(times.is_sorted() && times.len() == 100);
}

#[test]
fn overlapping_blocks_end_independently() {
    let mut network = network(&scenario());
    let first = BlockId(0);
    let second = BlockId(1);
    network.block(first, &[(0, 1), (0, 2)], false);
    assert_eq!((network.is_blocked(0, 2), network.is_blocked(2, 0), network.is_blocked(1, 2)), (true, false, false));
    network.block(second, &[(2, 0), (0, 2), (2, 1), (1, 2), (2, 3), (3, 2)], false);
    network.unblock(first);
    assert_eq!((network.is_blocked(0, 1), network.is_blocked(0, 2)), (false, true));
    assert!(network.is_blocked(3, 2), "the client's link is blocked too");
    assert!(send(&mut network, 0, (0, 2), 1).is_empty());
    network.heal_permanently([NodeId(0), NodeId(2)].into_iter().collect());
    assert!(!network.is_blocked(0, 2));
    network.unblock(second);
    assert_eq!(send(&mut network, 0, (0, 1), 1).len(), 1);
}

#[test]
fn block_can_be_toggled_until_removed() {
    let mut network = network(&scenario());
    let cut = BlockId(0);
    let clog = BlockId(1);
    network.block(cut, &[(0, 1)], false);
    network.block(clog, &[(0, 1)], true);
    assert_eq!((network.is_clog(cut), network.is_clog(clog)), (false, true));
    assert!(
        network.set_block_active(cut, false) && network.set_block_active(cut, false),
        "a second deactivation changes nothing"
    );
    assert_eq!((network.is_blocked(0, 1), network.is_clogged(0, 1), network.is_clogged(1, 0)), (false, true, false));
    assert!(network.set_block_active(cut, true) && network.is_blocked(0, 1));
    network.unblock(cut);
    assert!(!network.set_block_active(cut, true) && !network.is_blocked(0, 1));
    network.heal();
    assert!(!network.is_clogged(0, 1) && !network.has_clogged_link());
}

#[test]
fn low_priority_links_are_delayed_and_priorities_change() {
    let mut scenario = scenario();
    scenario.network.delay = (Nanos::millis(1), Nanos::millis(1));
    let delays = |scenario: &Scenario, rankings: usize| {
        let mut network = network(scenario);
        (1..rankings).for_each(|_| network.assign_priorities());
        [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1), (3, 0)]
            .map(|link| send(&mut network, 0, link, 1)[0].0 / 1_000_000)
    };
    let step = Nanos::millis(100);
    scenario.order = Order::Priorities { ranked_by: RankedBy::Links, step };
    let first = delays(&scenario, 1);
    assert!(first[..6].iter().all(|delay| delay % 100 == 1 && *delay <= 301), "{first:?}");
    assert!(first[..6].iter().any(|delay| *delay > 1) && first[6] < 10, "{first:?}: client links get no extra delay");
    assert_ne!(first, delays(&scenario, 2));
    scenario.order = Order::Priorities { ranked_by: RankedBy::Nodes, step };
    for rankings in 1..4 {
        let [a, b, c, d, e, f, _] = delays(&scenario, rankings);
        assert_eq!((a, c, e), (b, d, f), "all links of a sender have the same delay");
    }
    scenario.order = Order::SlowLink { from: NodeId(1), to: NodeId(2), delay: step };
    assert_eq!(delays(&scenario, 1)[..6], [1, 1, 1, 101, 1, 1]);
}

#[test]
fn queue_limit_applies_only_until_the_network_is_healed_permanently() {
    let mut scenario = scenario();
    scenario.network.queue = 2;
    let mut network = network(&scenario);
    let mut counters = Counters::default();
    let mut send =
        |network: &mut Network| network.send(Time(0), (0, 1), accept(1), &mut counters, &mut []).is_link_full;
    assert_eq!([send(&mut network), send(&mut network), send(&mut network)], [false, false, true]);
    network.record_arrival(0, 1);
    assert_eq!([send(&mut network), send(&mut network)], [false, true]);
    network.heal_permanently([NodeId(2)].into_iter().collect());
    assert!(!send(&mut network), "the queue limit ends even on a link that was not healed");
    assert_eq!((counters.get(Counter::MessagesOverflowed), counters.get(Counter::MessagesDropped)), (2, 0));
}

#[test]
fn each_override_counts_its_matches_and_the_first_that_applies_decides() {
    let mut scenario = scenario();
    let rule = |nth, effect| Override::Message {
        from: Some(Endpoint::Node(NodeId(0))),
        to: None,
        kind: Some(MessageKind::Accept),
        view: None,
        index: None,
        nth,
        effect,
    };
    scenario.overrides = vec![rule(Some(2), Delivery::Drop), rule(None, Delivery::Duplicate(Nanos::millis(500)))];
    let mut network = network(&scenario);
    let mut used = [false; 2];
    let mut counters = Counters::default();
    let mut count = |link| network.send(Time(0), link, accept(1), &mut counters, &mut used).iter().count();
    assert_eq!((count((0, 1)), count((0, 2)), count((1, 2))), (2, 0, 1));
    assert_eq!(used, [true, true]);
}

#[test]
fn full_link_queue_drops_messages() {
    let mut network = network(&scenario());
    for index in 0..u64::from(QUEUE_MAX) {
        assert_eq!(send(&mut network, 0, (0, 1), index).len(), 1);
    }
    assert!(send(&mut network, 0, (0, 1), 9).is_empty());
    network.record_arrival(0, 1);
    assert_eq!(send(&mut network, 0, (0, 1), 9).len(), 1);
}
