//! Tests of sessions: opening, the limit on writes in flight, the advance of `acked`, expiry, keep-alives, and closing.
//!
//! A test name that begins with `f19` or `f20` refers to the fault with that number in
//! `docs/internals/prototype-faults.md`.

use super::*;
use expect_test::expect;

#[test]
fn the_first_write_opens_a_session_and_a_read_needs_none() {
    let mut harness = Harness::new(3);
    harness.read(1).connect(0).reply_read(0, 1);
    harness.write(2).reply_registered(0, 1).reply_written(0, 1, 1);
    harness.check(expect![[r#"
        > submit o1 Read
          connect e0
        > e0 is up as n0
          e0 <- read (1): p1
        > e0 says o1 read
          o1 done at 9: v
        > submit o2 Write
          e0 <- register (4)
        > e0 says registered 1/0
          (Registered { session: 1/0 })
          e0 <- write 1/0 #1 acked 0: p2
        > e0 says written 1/0 #1
          o2 done at 1: OK
    "#]]);
}

#[test]
fn writes_beyond_the_in_flight_limit_wait_and_acked_advances_without_gaps() {
    let mut harness = Harness::new(1);
    harness.start_session();
    harness.write(1).write(2).reply_written(0, 1, 2).reply_written(0, 1, 1).write(3);
    harness.check(expect![[r#"
        > submit o1 Write
          e0 <- write 1/0 #2 acked 0: p1
        > submit o2 Write
        > e0 says written 1/0 #2
          o1 done at 2: OK
        > e0 says written 1/0 #1
          o0 done at 1: OK
          e0 <- write 1/0 #3 acked 2: p2
        > submit o3 Write
          e0 <- write 1/0 #4 acked 2: p3
    "#]]);
}

#[test]
fn sixty_four_in_flight_complete_in_any_order() {
    let mut harness = Harness::with_options(1, ClientOptions { in_flight_max: 64, operations_max: 65, ..options() });
    harness.start_session();
    for operation in 1..=64 {
        harness.write(operation);
    }
    let sent = harness.transcript.matches("<- write").count();
    assert_eq!(sent, 63, "o0 is in flight too, so o64 has to wait");
    for sequence in (0..65).map(|step| step * 27 % 65 + 1).filter(|sequence| *sequence <= 64) {
        harness.reply_written(0, 1, sequence);
    }
    harness.reply_written(0, 1, 65);
    let done = (0..=64).filter(|operation| harness.transcript.contains(&format!("  o{operation} done"))).count();
    assert_eq!((done, harness.client.outstanding()), (65, 0));
    harness.transcript.clear();
    harness.write(65);
    harness.check(expect![[r#"
        > submit o65 Write
          e0 <- write 1/0 #66 acked 65: p65
    "#]]);
}

#[test]
fn a_registration_is_retried_under_a_new_tag_and_only_the_response_to_the_retry_counts() {
    let mut harness = Harness::new(2);
    harness.write(1).connect(0).advance_to_next_action().advance_to_next_action().connect(1).receive(
        1,
        "registered 1/0",
        late_response_to_first_registration(),
    );
    harness.reply_registered(1, 2).reply_registered(1, 3);
    harness.check(expect![[r#"
        > submit o1 Write
          connect e0
        > e0 is up as n0
          e0 <- register (2)
        > wake
          (TimedOut { endpoint: EndpointId(0) })
          disconnect e0
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
        > e1 is up as n1
          e1 <- register (4)
        > e1 says registered 1/0
          (Ignored(Unsolicited))
        > e1 says registered 2/0
          (Registered { session: 2/0 })
          e1 <- write 2/0 #1 acked 0: p1
        > e1 says registered 3/0
          (Ignored(Unsolicited))
    "#]]);
}

fn late_response_to_first_registration() -> ClientResponse {
    ClientResponse::Registered { tag: 2, session: session_id(1), ttl: TTL }
}

#[test]
fn pending_registration_is_kept_for_later_writes() {
    let mut harness = Harness::with_options(1, ClientOptions { try_timeout: Nanos::secs(2), ..options() });
    harness
        .submit(1, Access::Write, Nanos::secs(1))
        .connect(0)
        .advance_to_next_action()
        .reply_registered(0, 1)
        .write(2);
    harness.check(expect![[r#"
        > submit o1 Write
          connect e0
        > e0 is up as n0
          e0 <- register (2)
        > wake
          o1 not done: no member responded in time
          e0 <- inquire tag=2
        > e0 says registered 1/0
          (Registered { session: 1/0 })
        > submit o2 Write
          e0 <- write 1/0 #1 acked 0: p2
    "#]]);
}

#[test]
fn a_write_that_waited_for_a_session_reports_why_registration_was_rejected() {
    let mut harness = Harness::new(1);
    harness.submit(1, Access::Write, Nanos::millis(20)).connect(0);
    let registration = RequestKey::Tag(harness.session_request_tag(0));
    harness.reject(0, registration, Rejection::OVERLOADED).advance_time(Nanos::millis(20));
    harness.check(expect![[r#"
        > submit o1 Write
          connect e0
        > e0 is up as n0
          e0 <- register (2)
        > e0 says refused: overloaded: too many requests are waiting
        > 20ms pass
          o1 not done: no member accepted it in time; last rejection: overloaded: too many requests are waiting
    "#]]);
}

#[test]
fn after_expiry_sent_writes_are_unknown_and_unsent_ones_continue() {
    let mut harness = Harness::with_options(1, ClientOptions { in_flight_max: 3, ..options() });
    // When the session expires, o0 and o2 have been sent, o1 was rejected and waits for a retry, and o3 is queued.
    harness.start_session().write(1).write(2).write(3).reject_write(0, 2, NO_LEADER);
    harness
        .reject_write(0, 3, Rejection::Expired)
        .reply_registered(0, 8)
        .reply_written(0, 1, 1)
        .reply_written(0, 8, 1)
        .reply_written(0, 8, 2);
    harness.check(expect![[r#"
        > submit o1 Write
          e0 <- write 1/0 #2 acked 0: p1
        > submit o2 Write
          e0 <- write 1/0 #3 acked 0: p2
        > submit o3 Write
        > e0 says refused: no leader is known
        > e0 says refused: the session has expired
          (GaveUpSession { session: 1/0, expired: true })
          o0 unknown: it was sent, but the session expired before a response arrived
          o2 unknown: it was sent, but the session expired before a response arrived
          e0 <- register (7)
        > e0 says registered 8/0
          (Registered { session: 8/0 })
          (Retried { operation: OperationId(1), attempt: 2 })
          e0 <- write 8/0 #1 acked 0: p1
          e0 <- write 8/0 #2 acked 0: p3
        > e0 says written 1/0 #1
          (Ignored(Unsolicited))
        > e0 says written 8/0 #1
          o1 done at 1: OK
        > e0 says written 8/0 #2
          o3 done at 2: OK
    "#]]);
}

#[test]
fn an_idle_session_is_kept_alive() {
    let mut harness = Harness::new(1);
    harness.start_session().reply_written(0, 1, 1);
    harness.advance_to_next_action().reply_done(0).advance_to_next_action();
    harness.check(expect![[r#"
        > e0 says written 1/0 #1
          o0 done at 1: OK
        > wake
          e0 <- keep alive 1/0 (4)
        > e0 says done
        > wake
          e0 <- keep alive 1/0 (5)
    "#]]);
    assert_eq!(harness.now, Time::ZERO + Nanos::millis(19_800), "two keep-alive intervals of 33% of the lifetime");
}

#[test]
fn no_keep_alive_is_sent_while_a_write_is_waiting() {
    let mut harness = Harness::new(1);
    harness.start_session().reply_written(0, 1, 1);
    // A keep-alive is due by now, but a write is waiting, which keeps the session alive too. Later, the client
    // registers a new session for another write, and the response comes late. That write is waiting too, so again no
    // keep-alive is sent.
    harness.now = Time::ZERO + Nanos::millis(9_900);
    harness
        .disconnect(0)
        .write(1)
        .advance_to_next_action()
        .connect(0)
        .reply_written(0, 1, 2)
        .advance_time(Nanos::secs(60))
        .write(2)
        .advance_time(Nanos::millis(900))
        .reply_registered(0, 2);
    assert!(!harness.transcript.contains("keep alive"), "{}", harness.transcript);
}

#[test]
fn a_session_that_could_not_be_kept_alive_is_not_reused() {
    let mut harness = Harness::new(1);
    harness.start_session().reply_written(0, 1, 1).disconnect(0).advance_time(Nanos::secs(29)).write(1).connect(0);
    harness.check(expect![[r#"
        > e0 says written 1/0 #1
          o0 done at 1: OK
        > e0 is down
        > 29s pass
          (GaveUpSession { session: 1/0, expired: false })
        > submit o1 Write
          connect e0
        > e0 is up as n0
          e0 <- register (5)
    "#]]);
}

#[test]
fn a_session_that_may_have_expired_takes_no_new_writes() {
    let mut harness = Harness::with_options(1, ClientOptions { try_timeout: Nanos::secs(60), ..options() });
    harness.submit(0, Access::Write, Nanos::secs(40)).connect(0).reply_registered(0, 1).advance_time(Nanos::secs(29));
    harness.submit(1, Access::Write, Nanos::secs(60));
    harness.advance_time(Nanos::secs(11)).reply_registered(0, 2);
    harness.check(expect![[r#"
        > submit o0 Write
          connect e0
        > e0 is up as n0
          e0 <- register (2)
        > e0 says registered 1/0
          (Registered { session: 1/0 })
          e0 <- write 1/0 #1 acked 0: p0
        > 29s pass
        > submit o1 Write
        > 11s pass
          o0 unknown: it was sent, but no response arrived in time
          (GaveUpSession { session: 1/0, expired: false })
          e0 <- register (5)
        > e0 says registered 2/0
          (Registered { session: 2/0 })
          e0 <- write 2/0 #1 acked 0: p1
    "#]]);
}

#[test]
fn a_session_lost_while_idle_is_replaced_only_when_a_write_needs_it() {
    let mut harness = Harness::new(1);
    harness.start_session().reply_written(0, 1, 1).advance_to_next_action();
    let keep_alive = RequestKey::Tag(harness.session_request_tag(0));
    harness.reject(0, keep_alive, Rejection::Expired);
    assert_eq!(harness.client.deadline(), None);
    harness.write(1);
    harness.check(expect![[r#"
        > e0 says written 1/0 #1
          o0 done at 1: OK
        > wake
          e0 <- keep alive 1/0 (4)
        > e0 says refused: the session has expired
          (GaveUpSession { session: 1/0, expired: true })
        > submit o1 Write
          e0 <- register (6)
    "#]]);
}

#[test]
fn closing_finishes_outstanding_operations_and_then_closes_the_session() {
    let mut harness = Harness::new(1);
    harness.start_session().close().write(1).reply_written(0, 1, 1).reply_done(0).write(2).connect(0);
    harness.check(expect![[r#"
        > close
        > submit o1 Write
          o1 not done: the client is closing
        > e0 says written 1/0 #1
          o0 done at 1: OK
          e0 <- close 1/0 (4)
          e0 <- inquire tag=4
        > e0 says done
          disconnect e0
          closed
        > submit o2 Write
          o2 not done: the client is closing
        > e0 is up
          (Ignored(NotConnected))
          disconnect e0
    "#]]);
    assert_eq!(harness.client.deadline(), None);
}

#[test]
fn closing_ends_at_its_deadline_whatever_the_nodes_do() {
    let mut harness = Harness::new(1);
    harness.start_session().close().advance_time(Nanos::secs(5));
    harness.check(expect![[r#"
        > close
        > 5s pass
          (TimedOut { endpoint: EndpointId(0) })
          disconnect e0
          o0 unknown: it was sent, but no response arrived in time
          closed
    "#]]);
    let mut silent_node = Harness::new(1);
    silent_node.start_session().reply_written(0, 1, 1).close().advance_time(Nanos::secs(5));
    silent_node.check(expect![[r#"
        > e0 says written 1/0 #1
          o0 done at 1: OK
        > close
          e0 <- close 1/0 (4)
          e0 <- inquire tag=4
        > 5s pass
          (TimedOut { endpoint: EndpointId(0) })
          disconnect e0
          closed
    "#]]);
    let mut unused_client = Harness::new(1);
    unused_client.close();
    unused_client.check(expect![[r#"
        > close
          closed
    "#]]);
}

#[test]
fn operations_beyond_the_count_or_size_limit_are_rejected_before_anything_is_sent() {
    let mut harness = Harness::with_options(1, ClientOptions { operations_max: 2, payload_max: 2, ..options() });
    harness.write(1).read(2).read(3).advance_time(Nanos::secs(20)).write(10);
    harness.check(expect![[r#"
        > submit o1 Write
          connect e0
        > submit o2 Read
        > submit o3 Read
          o3 not done: 2 operations are in progress, which is the maximum; wait for some of them
        > 20s pass
          o1 not done: no member responded in time
          o2 not done: no member responded in time
          disconnect e0
        > submit o10 Write
          o10 not done: 3 bytes are over the limit of 2
    "#]]);
}

#[test]
fn invalid_options_are_reported_by_name() {
    let good = ClientOptions::default;
    assert_eq!(good().check(), Ok(()));
    assert_eq!(ClientOptions { backoff_max: good().backoff_min, ..good() }.check(), Ok(()));
    for (name, bad) in [
        ("try_timeout", ClientOptions { try_timeout: Nanos::ZERO, ..good() }),
        ("backoff_min", ClientOptions { backoff_min: Nanos::ZERO, ..good() }),
        ("backoff_max", ClientOptions { backoff_max: Nanos::millis(1), ..good() }),
        ("in_flight_max", ClientOptions { in_flight_max: 65, ..good() }),
        ("operations_max", ClientOptions { operations_max: 0, ..good() }),
        ("payload_max", ClientOptions { payload_max: 0, ..good() }),
        ("keep_alive_percent", ClientOptions { keep_alive_percent: 51, ..good() }),
    ] {
        assert_eq!(bad.check().map_err(|error| error.name), Err(name));
    }
}

#[test]
fn f19_the_first_write_of_every_session_is_number_one() {
    let mut harness = Harness::new(1);
    harness.write(0).connect(0).reply_registered(0, 1).reply_written(0, 1, 0).reply_written(0, 1, 1);
    // The session is lost, and the next one starts with the same sequence number.
    harness.write(1).reject_write(0, 2, Rejection::Expired).write(2).reply_registered(0, 5).reply_written(0, 5, 1);
    harness.check(expect![[r#"
        > submit o0 Write
          connect e0
        > e0 is up as n0
          e0 <- register (2)
        > e0 says registered 1/0
          (Registered { session: 1/0 })
          e0 <- write 1/0 #1 acked 0: p0
        > e0 says written 1/0 #0
          (Ignored(Unsolicited))
        > e0 says written 1/0 #1
          o0 done at 1: OK
        > submit o1 Write
          e0 <- write 1/0 #2 acked 1: p1
        > e0 says refused: the session has expired
          (GaveUpSession { session: 1/0, expired: true })
          o1 unknown: it was sent, but the session expired before a response arrived
        > submit o2 Write
          e0 <- register (6)
        > e0 says registered 5/0
          (Registered { session: 5/0 })
          e0 <- write 5/0 #1 acked 0: p2
        > e0 says written 5/0 #1
          o2 done at 1: OK
    "#]]);
}

#[test]
fn f20_a_client_that_comes_back_opens_a_session_of_its_own() {
    let mut previous_run = Harness::new(1);
    previous_run.start_session().check(expect![""]);
    // The next run of the client has the same seed, tags and sequence numbers, and remembers nothing. Responses to the
    // previous run might still arrive, but they refer to the old session.
    let mut harness = Harness::new(1);
    harness
        .write(9)
        .connect(0)
        .reply_written(0, 1, 1)
        .reply_registered(0, 7)
        .reply_written(0, 1, 1)
        .reply_written(0, 7, 1);
    harness.check(expect![[r#"
        > submit o9 Write
          connect e0
        > e0 is up as n0
          e0 <- register (2)
        > e0 says written 1/0 #1
          (Ignored(Unsolicited))
        > e0 says registered 7/0
          (Registered { session: 7/0 })
          e0 <- write 7/0 #1 acked 0: p9
        > e0 says written 1/0 #1
          (Ignored(Unsolicited))
        > e0 says written 7/0 #1
          o9 done at 1: OK
    "#]]);
}

#[test]
fn a_response_to_a_registration_that_was_not_sent_is_ignored() {
    let mut harness = Harness::new(2);
    // The second read keeps e0 connected, while the registration waits for e1.
    harness.read(1).read(2).connect(0).reject_read(0, 1, NO_LEADER).write(3);
    for tag in 1..=8 {
        harness.receive(0, "registered", ClientResponse::Registered { tag, session: session_id(1), ttl: TTL });
    }
    assert_eq!(harness.transcript.matches("Ignored(Unsolicited)").count(), 8, "{}", harness.transcript);
}

#[test]
fn the_latency_of_a_session_request_sets_the_timeout() {
    let mut harness = Harness::new(1);
    harness.write(0).connect(0).advance_time(Nanos::millis(600)).reply_registered(0, 1);
    assert_eq!(harness.client.links.timeout(EndpointId(0)), Nanos::millis(1200));
    harness.reply_written(0, 1, 1).advance_to_next_action().advance_time(Nanos::millis(700)).reply_done(0);
    assert_eq!(harness.client.links.timeout(EndpointId(0)), Nanos::millis(1400), "{}", harness.transcript);
}

/// Submits two writes, and connects to a member that offers a session.
fn harness_with_offer() -> (Harness, SessionId) {
    let mut harness = Harness::with_options(1, ClientOptions { takes_offers: true, ..options() });
    let node = NodeId(0);
    let session = SessionId::offered(Index(1), node, crate::ids::Incarnation(0), 0).unwrap();
    let tag = harness.write(0).write(1).connect_without_handshake(0).last_tag(0, |request| Some(request.tag));
    let offer = Some(SessionOffer { session, ttl: TTL }.into());
    harness.transcript.clear();
    harness.receive(
        0,
        "an offer",
        ClientResponse::Members { tag, node, cluster: Some(OWN_CLUSTER), members: [].into(), offer },
    );
    (harness, session)
}

#[test]
fn writes_continue_in_a_registered_session_if_the_offer_is_rejected() {
    let (mut harness, session) = harness_with_offer();
    harness.reject(0, RequestKey::Write(session, Sequence(1)), Rejection::Expired).reply_registered(0, 2);
    harness.check(expect![[r#"
        > e0 says an offer
          (Identified { endpoint: EndpointId(0), node: n0 })
          (Registered { session: 1/2147483648 })
          e0 <- write 1/2147483648 #1 acked 0: p0
        > e0 says refused: the session has expired
          (GaveUpSession { session: 1/2147483648, expired: true })
          e0 <- register (5)
        > e0 says registered 2/0
          (Registered { session: 2/0 })
          (Retried { operation: OperationId(0), attempt: 2 })
          e0 <- write 2/0 #1 acked 0: p0
          e0 <- write 2/0 #2 acked 0: p1
    "#]]);
}

#[test]
fn a_write_with_a_lost_attempt_is_unknown_if_the_offer_is_rejected() {
    let (mut harness, session) = harness_with_offer();
    let write = RequestKey::Write(session, Sequence(1));
    harness.reject(0, write, Rejection::Deposed { leader: None }).advance_to_next_action().reject(
        0,
        write,
        Rejection::Expired,
    );
    harness.check(expect![[r#"
        > e0 says an offer
          (Identified { endpoint: EndpointId(0), node: n0 })
          (Registered { session: 1/2147483648 })
          e0 <- write 1/2147483648 #1 acked 0: p0
        > e0 says refused: leader stepped down; outcome unknown
        > wake
          (Retried { operation: OperationId(0), attempt: 2 })
          e0 <- write 1/2147483648 #1 acked 0: p0
        > e0 says refused: the session has expired
          (GaveUpSession { session: 1/2147483648, expired: true })
          o0 unknown: it was sent, but the session expired before a response arrived
          e0 <- register (5)
    "#]]);
}

#[test]
fn closing_does_not_wait_for_a_commit() {
    let mut harness = Harness::new(1);
    harness.start_session().reply_written(0, 1, 1).close().reply_progress(0, true);
    assert!(harness.transcript.ends_with("> e0 says pending\n  disconnect e0\n  closed\n"), "{}", harness.transcript);
}
