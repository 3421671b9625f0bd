//! Tests of the choice of endpoints: redirects, dead endpoints, overloaded nodes.
//!
//! `e1` is an endpoint and `n1` is a node. The *ring* is the cyclic order in which the client tries the endpoints.

use super::*;
use crate::message::ANNOUNCEMENT;
use expect_test::expect;

#[test]
fn redirect_moves_all_operations_to_the_leader() {
    let mut harness = Harness::new(3);
    // The client learns that n2 is at e1. Later e2 redirects the client to n2.
    harness
        .read(1)
        .connect(0)
        .disconnect(0)
        .advance_to_next_action()
        .advance_to_next_action()
        .connect_as(1, 2)
        .reply_read(1, 1)
        .disconnect(1)
        .read(2)
        .read(3)
        .advance_to_next_action()
        .connect(2);
    harness.transcript.clear();
    harness.reject_read(2, 2, leader_is(2)).connect(1).read(4).reject_read(2, 3, leader_is(2));
    harness.check(expect![[r#"
        > e2 says refused: not the leader; n2 leads
          (Moved { to: EndpointId(1), redirected: true })
          connect e1
        > e1 is up as n1
          (Retried { operation: OperationId(2), attempt: 2 })
          e1 <- read (4): p2
        > submit o4 Read
          e1 <- read (8): p4
        > e2 says refused: not the leader; n2 leads
          (Retried { operation: OperationId(3), attempt: 2 })
          e1 <- read (5): p3
          disconnect e2
    "#]]);
}

/// Runs a client with one read. Only the endpoint `leader` serves the read. The node at any other endpoint `i` always
/// rejects the read with `responses[i]`, or stays silent if `responses[i]` is `None`. Returns the number of rejections
/// before the leader is found.
fn rejections_until_leader(responses: &[Option<Rejection>], leader: usize) -> usize {
    let mut harness =
        Harness::with_options(responses.len(), ClientOptions { try_timeout: Nanos::millis(100), ..options() });
    harness.submit(1, Access::Read, Nanos::secs(3600));
    let mut connects = 1;
    let mut rejections = 0;
    while harness.client.outstanding() > 0 && connects < 100 {
        let lines: Vec<String> = harness.transcript.lines().map(String::from).collect();
        harness.transcript.clear();
        for line in lines {
            if let Some(endpoint) = line.strip_prefix("  connect e") {
                connects += 1;
                harness.connect_without_handshake(endpoint.parse().unwrap());
            } else if let Some((endpoint, request)) = line.trim().split_once(" <- ") {
                let endpoint: usize = endpoint[1..].parse().unwrap();
                match (&responses[endpoint], request) {
                    (None, _) => {}
                    (Some(_), text) if text.starts_with("members") => {
                        harness.reply_members(endpoint, &[]);
                    }
                    _ if endpoint == leader => {
                        harness.reply_read(endpoint, 1);
                    }
                    (Some(rejection), _) => {
                        rejections += 1;
                        harness.reject_read(endpoint, 1, rejection.clone());
                    }
                }
            }
        }
        if !harness.transcript.contains("connect e")
            && !harness.transcript.contains(" <- ")
            && harness.client.outstanding() > 0
        {
            harness.advance_to_next_action();
        }
    }
    assert_eq!(harness.client.outstanding(), 0, "the leader is never found in {connects} connection attempts");
    rejections
}

#[test]
fn leader_is_found_despite_wrong_redirects() {
    let no_leader = || Some(NO_LEADER);
    let redirect = |node| Some(leader_is(node));
    assert_eq!(rejections_until_leader(&[no_leader(), no_leader(), no_leader(), no_leader(), no_leader()], 4), 4);
    // Two nodes that redirect to each other come first in the ring.
    assert!(rejections_until_leader(&[redirect(1), redirect(0), no_leader(), no_leader(), no_leader()], 4) <= 10);
    // Nodes redirect to a node that knows no leader. That node is second in the ring in one case, first in the other.
    assert!(rejections_until_leader(&[redirect(1), no_leader(), redirect(1), redirect(1), no_leader()], 4) <= 10);
    assert!(rejections_until_leader(&[no_leader(), redirect(0), redirect(0), redirect(0), no_leader()], 4) <= 10);
    // One node redirects to a node whose endpoint is unknown. The endpoints that might belong to that node are dead.
    assert!(rejections_until_leader(&[redirect(9), no_leader(), None, None, no_leader()], 1) <= 3);
    assert!(rejections_until_leader(&[redirect(2), redirect(2), None, redirect(2), no_leader()], 4) <= 10);
}

#[test]
fn two_nodes_that_name_each_other_as_leader_cause_no_busy_loop() {
    let mut harness = Harness::new(2);
    harness.start_session();
    harness.reject_write(0, 1, leader_is(1)).connect(1).reject_write(1, 1, leader_is(0)).connect(0);
    assert_eq!(harness.transcript.matches("<- write").count(), 1, "{}", harness.transcript);
    harness.advance_to_next_action();
    assert_eq!(harness.transcript.matches("<- write").count(), 2, "{}", harness.transcript);
}

/// Most elections are short, so the first retries are frequent. During a long election, frequent retries would overload
/// the cluster.
#[test]
fn without_a_leader_attempts_back_off() {
    let mut harness = Harness::new(1);
    harness.submit(1, Access::Read, Nanos::secs(3600)).connect(0);
    let attempts = |harness: &Harness| harness.transcript.matches("<- read").count();
    let mut measure_wait = || {
        let before = attempts(&harness);
        let rejected_at = harness.now;
        harness.reject_read(0, 1, NO_LEADER);
        while attempts(&harness) == before {
            harness.advance_to_next_action();
        }
        harness.now.since(rejected_at)
    };
    let waits: Vec<Nanos> = (0..22).map(|_| measure_wait()).collect();
    let ClientOptions { backoff_min, backoff_max, .. } = options();
    assert!(waits[..15].iter().all(|wait| *wait <= backoff_min.times(4)), "{waits:?}");
    assert!(waits[21] >= Nanos(backoff_max.0 / 2), "{waits:?}");
    // The first redirect is followed at once, no matter how long the cluster had no leader.
    let before = attempts(&harness);
    harness.reject_read(0, 1, leader_is(1)).reply_members(0, &[(0, "x0"), (1, "x1")]);
    while attempts(&harness) == before {
        harness.advance_to_next_action();
    }
    let before = attempts(&harness);
    harness.reject_read(0, 1, leader_is(1)).connect(2);
    assert_eq!(attempts(&harness), before + 1, "{}", harness.transcript);
}

#[test]
fn one_endpoint_is_enough_to_find_the_leader_and_its_successor() {
    let mut harness = Harness::new(1);
    let members = [(0, "a0"), (1, "far1"), (2, "far2")];
    harness.write(1).set_reported_members(&members).connect(0);
    let tag = harness.last_tag(0, |request| {
        if let ClientRequest { tag, body: Body::Register, .. } = request { Some(*tag) } else { None }
    });
    harness.reject(0, RequestKey::Tag(tag), leader_is(2)).connect(2).reply_registered(2, 1);
    harness.reply_written(2, 1, 1).read(2).disconnect(2).advance_to_next_action();
    harness.check(expect![[r#"
        > submit o1 Write
          connect e0
        > e0 is up as n0
          e1 is at far1
          e2 is at far2
          e0 <- register (2)
        > e0 says refused: not the leader; n2 leads
          (Moved { to: EndpointId(2), redirected: true })
          connect e2
          disconnect e0
        > e2 is up as n2
          e2 <- register (2)
        > e2 says registered 1/0
          (Registered { session: 1/0 })
          e2 <- write 1/0 #1 acked 0: p1
        > e2 says written 1/0 #1
          o1 done at 1: OK
        > submit o2 Read
          e2 <- read (5): p2
        > e2 is down
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
    "#]]);
}

#[test]
fn reported_members_are_bounded_and_accepted_once_for_each_connection() {
    let mut harness = Harness::new(1);
    harness.read(1).connect_without_handshake(0);
    harness.transcript.clear();
    let long_address = "x".repeat(262);
    harness
        .reply_members(0, &[(1, "far1"), (2, ""), (3, "with space"), (4, &long_address), (5, "\u{1b}[2J"), (6, "a0")]);
    harness.reply_members(0, &[(1, "elsewhere")]);
    // The client tries the reported address of n1, and then returns to e0. Now e0 reports a new address for n1.
    harness
        .disconnect(0)
        .advance_to_next_action()
        .disconnect(1)
        .set_reported_members(&[(1, "moved1")])
        .await_and_accept(0)
        .disconnect(0);
    harness.check(expect![[r#"
        > e0 says n0 of cluster 1 of 3
          (Identified { endpoint: EndpointId(0), node: n0 })
          e1 is at far1
          (Ignored(BadAddress))
          (Ignored(BadAddress))
          (Ignored(BadAddress))
          (Ignored(BadAddress))
          e0 <- read (1): p1
        > e0 says n0 of cluster 1 of 3
          (Ignored(Unsolicited))
        > e0 is down
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
        > e1 is down
          (Moved { to: EndpointId(0), redirected: false })
        > wake
        > wake
          connect e0
        > e0 is up as n0
          e1 is at moved1
          (Retried { operation: OperationId(1), attempt: 2 })
          e0 <- read (1): p1
        > e0 is down
          (Moved { to: EndpointId(1), redirected: false })
    "#]]);
    harness.transcript.clear();
    harness.reported_members = (0..40).map(|node| (node, format!("b{node}"))).collect();
    harness.await_and_accept(1);
    let counts = [" is at ", "BadAddress"].map(|pattern| harness.transcript.matches(pattern).count());
    assert_eq!(counts, [16, 24], "{}", harness.transcript);
}

#[test]
fn an_announced_address_is_used_when_the_connection_breaks() {
    let mut harness = Harness::new(1);
    harness.read(1).connect(0);
    harness.transcript.clear();
    let members = [(NodeId(0), "a0".into()), (NodeId(3), "new3".into())].into();
    let response = ClientResponse::Members {
        tag: ANNOUNCEMENT,
        node: NodeId(0),
        cluster: Some(OWN_CLUSTER),
        members,
        offer: None,
    };
    harness.receive(0, "n3 is a member", response).disconnect(0).advance_to_next_action();
    harness.check(expect![[r#"
        > e0 says n3 is a member
          e1 is at new3
        > e0 is down
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
    "#]]);
}

#[test]
fn a_dead_learned_address_does_not_keep_the_client_from_the_given_ones() {
    let mut harness = Harness::new(2);
    harness.submit(1, Access::Read, Nanos::secs(3600)).set_reported_members(&[(0, "x0"), (1, "x1")]).connect(0);
    // The leader n1 is reachable at e1, not at its reported address.
    harness.reject_read(0, 1, leader_is(1));
    assert_eq!(harness.client.links.current(), EndpointId(3));
    harness.disconnect(3).await_and_accept(1).reply_read(1, 1);
    harness.transcript.clear();
    // From now on n1's endpoint is known, and the ring skips the reported address.
    harness.read(2).reject_read(1, 2, NO_LEADER).await_and_accept(0).advance_to_next_action();
    harness.reject_read(0, 2, NO_LEADER).await_and_accept(1);
    harness.check(expect![[r#"
        > submit o2 Read
          e1 <- read (4): p2
        > e1 says refused: no leader is known
          (Moved { to: EndpointId(0), redirected: false })
          connect e0
          disconnect e1
        > e0 is up as n0
        > wake
          (Retried { operation: OperationId(2), attempt: 2 })
          e0 <- read (4): p2
        > e0 says refused: no leader is known
          (Moved { to: EndpointId(1), redirected: false })
          connect e1
          disconnect e0
        > e1 is up as n1
    "#]]);
}

/// A client must not be stuck with the only member that it knows, even if the leader changes or the response to
/// `Members` is lost.
#[test]
fn the_client_asks_again_if_the_leaders_address_is_unknown() {
    let mut harness = Harness::new(1);
    harness.submit(1, Access::Read, Nanos::secs(3600)).connect(0);
    assert_eq!(harness.members_request_count(0), 1, "asked once the connection exists");
    harness.reject_read(0, 1, leader_is(1)).reject_read(0, 1, leader_is(1));
    assert_eq!(harness.members_request_count(0), 2, "not asked again while the answer may be in transit");
    let mut rejections = 0;
    while harness.members_request_count(0) == 2 && rejections < 99 {
        harness.advance_to_next_action().reject_read(0, 1, leader_is(1));
        rejections += 1;
    }
    assert_eq!(harness.members_request_count(0), 3, "asked again, because no answer came");
    harness.reply_members(0, &[(0, "x0"), (1, "x1")]).advance_to_next_action().reject_read(0, 1, leader_is(1));
    assert_eq!(harness.client.links.current(), EndpointId(2));
    assert_eq!(harness.members_request_count(0), 3, "the address is known now");
}

/// A `Members` request that got no response is repeated even while the node knows no leader, because another member
/// might know one.
#[test]
fn members_request_without_a_response_is_repeated_while_no_leader_is_known() {
    let mut harness = Harness::new(1);
    harness.submit(1, Access::Read, Nanos::secs(3600)).connect(0);
    let nobody_leads = Rejection::NotLeader { leader: None };
    harness.reject_read(0, 1, leader_is(1));
    let mut rejections = 0;
    while harness.members_request_count(0) == 2 && rejections < 99 {
        harness.advance_to_next_action().reject_read(0, 1, nobody_leads.clone());
        rejections += 1;
    }
    assert_eq!(harness.members_request_count(0), 3, "asked again, because no answer came");
    harness.reply_members(0, &[(0, "x0"), (1, "x1")]).advance_to_next_action().reject_read(0, 1, nobody_leads);
    assert_ne!(harness.client.links.current(), EndpointId(0));
}

#[test]
fn self_redirect_moves_to_next_endpoint() {
    let mut harness = Harness::new(2);
    harness.start_session();
    harness.reject_write(0, 1, leader_is(0));
    assert_eq!(harness.client.links.current(), EndpointId(1));
}

#[test]
fn overloaded_leader_is_retried_before_other_endpoints() {
    let mut harness = Harness::new(2);
    harness.start_session();
    for _ in 0..3 {
        harness.reject_write(0, 1, Rejection::OVERLOADED).advance_to_next_action();
    }
    assert_eq!((harness.client.links.current(), harness.transcript.matches("<- write").count()), (EndpointId(0), 3));
    harness.reject_write(0, 1, Rejection::OVERLOADED);
    assert_eq!(harness.client.links.current(), EndpointId(1));
}

#[test]
fn operations_time_out_as_not_done_if_all_endpoints_are_dead() {
    let mut harness = Harness::new(3);
    harness.submit(1, Access::Write, Nanos::millis(20)).submit(2, Access::Read, Nanos::millis(20));
    harness.disconnect(0).advance_to_next_action().disconnect(1).advance_time(Nanos::millis(20));
    harness.check(expect![[r#"
        > submit o1 Write
          connect e0
        > submit o2 Read
        > e0 is down
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
        > e1 is down
          (Moved { to: EndpointId(2), redirected: false })
        > 20ms pass
          o1 not done: no member responded in time
          o2 not done: no member responded in time
    "#]]);
    assert_eq!(harness.client.deadline(), None, "nothing is left to wait for");
}

#[test]
fn hanging_connection_attempts_time_out_and_back_off() {
    let mut harness = Harness::new(3);
    harness.submit(1, Access::Read, Nanos::secs(3600));
    for _ in 0..200 {
        harness.advance_to_next_action();
    }
    let disconnects = harness.transcript.matches("  disconnect").count();
    assert_eq!((harness.transcript.matches("  connect").count(), disconnects), (101, 100));
    assert!(harness.now > Time::ZERO + Nanos::secs(100) + Nanos::millis(250 * 90), "too fast: {}", harness.now);
}

#[test]
fn attempt_timeout_grows_for_a_slow_node() {
    let mut harness = Harness::with_options(1, ClientOptions { try_timeout: Nanos::millis(100), ..options() });
    harness.submit(1, Access::Read, Nanos::secs(10)).connect(0);
    // The node's responses to reads take 700 ms, and responses in transit are lost when the connection is closed.
    let mut timeouts = Vec::new();
    // The client's next deadline is for sending `Inquire`. That happens after half of the timeout, so the timeout is
    // twice the time until the deadline.
    let timeout = |harness: &Harness| harness.client.deadline().unwrap().since(harness.now).times(2);
    while harness.client.outstanding() > 0 {
        let sent_at = harness.now;
        let attempt_timeout = timeout(&harness);
        assert_eq!(harness.transcript.matches(": p1\n").count(), timeouts.len() + 1);
        timeouts.push(attempt_timeout);
        if attempt_timeout > Nanos::millis(700) {
            harness.now = sent_at + Nanos::millis(700);
            harness.reply_read(0, 1);
        } else {
            // Wait for the timeout, then for the backoffs before connecting and before the next attempt.
            while harness.transcript.matches(": p1\n").count() == timeouts.len() {
                harness.advance_to_next_action();
                if harness.transcript.ends_with("  connect e0\n") {
                    harness.connect(0);
                }
            }
        }
    }
    assert_eq!(timeouts, [100, 200, 400, 800].map(Nanos::millis));
    // The timeout is now twice the latency of this response.
    harness.read(2);
    assert_eq!(timeout(&harness), Nanos::millis(1400));
    harness.reply_read(0, 2).read(3);
    assert_eq!(timeout(&harness), Nanos::millis(700));
}

#[test]
fn silent_node_causes_failover_even_if_deadlines_are_shorter_than_the_timeout() {
    let mut harness = Harness::with_options(2, ClientOptions { try_timeout: Nanos::millis(100), ..options() });
    harness.read(0).connect(0).reply_read(0, 0);
    harness.transcript.clear();
    for operation in 1..=3 {
        harness.submit(operation, Access::Read, Nanos::millis(40)).advance_time(Nanos::millis(40));
    }
    harness.check(expect![[r#"
        > submit o1 Read
          e0 <- read (3): p1
        > 40ms pass
          (Moved { to: EndpointId(1), redirected: false })
          o1 not done: no member responded in time
          disconnect e0
        > submit o2 Read
          connect e1
        > 40ms pass
          o2 not done: no member responded in time
        > submit o3 Read
        > 40ms pass
          o3 not done: no member responded in time
    "#]]);
}

/// Otherwise a client with short deadlines could move after every connect, and never use an established connection.
#[test]
fn an_operation_that_has_spent_its_time_waiting_for_a_connection_does_not_move_the_client() {
    let mut harness = Harness::new(2);
    harness.submit(0, Access::Read, Nanos::millis(40)).advance_time(Nanos::millis(36)).connect(0);
    harness.transcript.clear();
    harness.advance_time(Nanos::millis(4));
    harness.check(expect![[r#"
        > 4ms pass
          o0 not done: no member responded in time
    "#]]);
}
