//! Tests of how the client finds a working endpoint: connection races, referrals to the leader, and load balancers.

use super::*;
use crate::message::ANNOUNCEMENT;
use expect_test::expect;

fn racing_harness(endpoints: usize) -> Harness {
    Harness::with_options(endpoints, ClientOptions { race_after: Nanos::millis(50), ..options() })
}

#[test]
fn a_slow_endpoint_is_overtaken_and_dropped_after_a_success() {
    let mut harness = racing_harness(3);
    harness.read(0).advance_time(Nanos::millis(50)).connect(2).reply_read(2, 0);
    harness.check(expect![[r#"
        > submit o0 Read
          connect e0
        > 50ms pass
          connect e1
          connect e2
          (Moved { to: EndpointId(1), redirected: false })
        > e2 is up as n2
          (Moved { to: EndpointId(2), redirected: false })
          e2 <- read (1): p0
          disconnect e1
        > e2 says o0 read
          o0 done at 9: v
          disconnect e0
    "#]]);
}

#[test]
fn a_slow_endpoint_takes_over_from_a_member_that_serves_nothing() {
    let mut harness = racing_harness(2);
    harness
        .read(0)
        .advance_time(Nanos::millis(50))
        .connect(1)
        .connect(0)
        .reject_read(1, 0, NO_LEADER)
        .advance_to_next_action();
    harness.check(expect![[r#"
        > submit o0 Read
          connect e0
        > 50ms pass
          connect e1
          (Moved { to: EndpointId(1), redirected: false })
        > e1 is up as n1
          e1 <- read (1): p0
        > e0 is up as n0
          (Moved { to: EndpointId(0), redirected: false })
        > e1 says refused: no leader is known
          disconnect e1
        > wake
          (Retried { operation: OperationId(0), attempt: 2 })
          e0 <- read (1): p0
    "#]]);
}

#[test]
fn a_refused_endpoint_is_tried_again_while_all_others_are_slow() {
    let mut harness = racing_harness(2);
    harness.read(0).advance_time(Nanos::millis(50)).advance_time(Nanos::millis(50)).disconnect(1);
    harness.check(expect![[r#"
        > submit o0 Read
          connect e0
        > 50ms pass
          connect e1
          (Moved { to: EndpointId(1), redirected: false })
        > 50ms pass
          (Moved { to: EndpointId(0), redirected: false })
        > e1 is down
          (Moved { to: EndpointId(1), redirected: false })
          connect e1
    "#]]);
}

#[test]
fn a_referred_client_moves_only_when_the_leader_has_responded() {
    let referral = ClientResponse::Welcome { tag: ANNOUNCEMENT, node: NodeId(0), leader: Some(NodeId(1)) };
    let mut harness = racing_harness(1);
    harness.set_reported_members(&[(0, "a0"), (1, "a1")]).start_session();
    harness.receive(0, "n1 leads", referral.clone()).read(1).disconnect(1).reply_read(0, 1);
    harness.receive(0, "n1 leads", referral.clone()).connect_as(1, 2);
    harness.receive(0, "n1 leads", referral).connect(1).write(2).reply_written(0, 1, 1);
    harness.check(expect![[r#"
        > e0 says n1 leads
          connect e1
        > submit o1 Read
          e0 <- read (4): p1
        > e1 is down
        > e0 says o1 read
          o1 done at 9: v
        > e0 says n1 leads
          connect e1
        > e1 is up as n2
          disconnect e1
        > e0 says n1 leads
          connect e1
        > e1 is up as n1
          (Moved { to: EndpointId(1), redirected: true })
        > submit o2 Write
          e1 <- write 1/0 #2 acked 0: p2
        > e0 says written 1/0 #1
          o0 done at 1: OK
          disconnect e0
    "#]]);
}

#[test]
fn a_balancer_gets_a_new_connection_if_its_member_keeps_rejecting() {
    let mut harness = racing_harness(1);
    harness.set_reported_members(&[(0, "a0"), (1, "a0")]).read(0).connect(0).reject_read(0, 0, NO_LEADER);
    harness.advance_time(Nanos::secs(1)).reject_read(0, 0, NO_LEADER).await_connect(0);
    harness.check(expect![[r#"
        > submit o0 Read
          connect e0
        > e0 is up as n0
          e0 <- read (1): p0
        > e0 says refused: no leader is known
        > 1s pass
          (Retried { operation: OperationId(0), attempt: 2 })
          e0 <- read (1): p0
        > e0 says refused: no leader is known
          disconnect e0
        > wake
          connect e0
    "#]]);
}

#[test]
fn a_balancer_gets_a_new_connection_if_its_member_serves_only_reads() {
    let mut harness = racing_harness(1);
    harness.set_reported_members(&[(0, "a0"), (1, "a0")]).start_session();
    harness.reject_write(0, 1, NO_LEADER).read(1).reply_read(0, 1);
    harness.advance_time(Nanos::secs(1)).reject_write(0, 1, NO_LEADER);
    harness.check(expect![[r#"
        > e0 says refused: no leader is known
        > submit o1 Read
          e0 <- read (4): p1
        > e0 says o1 read
          o1 done at 9: v
        > 1s pass
          (Retried { operation: OperationId(0), attempt: 2 })
          e0 <- write 1/0 #1 acked 0: p0
        > e0 says refused: no leader is known
          disconnect e0
    "#]]);
}
