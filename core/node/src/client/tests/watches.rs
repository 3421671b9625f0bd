//! Tests of watches: one unbroken stream of events across connections and members.

use super::*;
use crate::client::{WatchId, watches::PING_INTERVAL_FACTOR};
use expect_test::expect;

impl Harness {
    fn watch(&mut self, watch: u64, from: u64) -> &mut Self {
        let payload = Bytes::from(format!("k{watch}"));
        let input = ClientInput::Watch { watch: WatchId(watch), payload, from: Revision(from) };
        self.step(&format!("watch w{watch} from {from}"), input)
    }

    fn unwatch(&mut self, watch: u64) -> &mut Self {
        self.step(&format!("unwatch w{watch}"), ClientInput::Unwatch { watch: WatchId(watch) })
    }

    fn consume(&mut self, watch: u64, bytes: usize) -> &mut Self {
        let input = ClientInput::Consumed { watch: WatchId(watch), bytes };
        self.step(&format!("consumed {bytes} bytes of w{watch}"), input)
    }

    fn watch_tag(&self, endpoint: usize, watch: u64) -> u64 {
        self.last_tag(endpoint, |request| match request {
            ClientRequest { tag, body: Body::Watch { payload, .. }, .. } if *payload == format!("k{watch}") => {
                Some(*tag)
            }
            _ => None,
        })
    }

    fn send_watch_events(&mut self, endpoint: usize, watch: u64, (from, next): (u64, u64), text: &str) -> &mut Self {
        let tag = self.watch_tag(endpoint, watch);
        let payload = Bytes::copy_from_slice(text.as_bytes());
        let response = ClientResponse::Events { tag, from: Revision(from), next: Revision(next), payload };
        self.receive(endpoint, &format!("w{watch} from {from} to {next}: {text}"), response)
    }

    fn reject_watch(&mut self, endpoint: usize, watch: u64, rejection: Rejection) -> &mut Self {
        let tag = self.watch_tag(endpoint, watch);
        self.reject(endpoint, RequestKey::Tag(tag), rejection)
    }
}

#[test]
fn watch_resumes_at_another_member_from_its_revision() {
    let mut harness = Harness::new(2);
    harness
        .watch(1, 5)
        .connect(0)
        .send_watch_events(0, 1, (5, 5), "")
        .send_watch_events(0, 1, (5, 9), "abc")
        .disconnect(0)
        .await_and_accept(1)
        .send_watch_events(1, 1, (9, 12), "d");
    harness.reject_watch(1, 1, NO_LEADER).await_and_accept(0);
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > e0 says w1 from 5 to 5: 
          w1 events before 5: 
        > e0 says w1 from 5 to 9: abc
          w1 events before 9: abc
        > e0 is down
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
        > e1 is up as n1
          e1 <- watch (4) from 9, credit 1048573: k1
        > e1 says w1 from 9 to 12: d
          w1 events before 12: d
        > e1 says refused: no leader is known
          (Moved { to: EndpointId(0), redirected: false })
          disconnect e1
        > wake
          connect e0
        > e0 is up as n0
          e0 <- watch (6) from 12, credit 1048572: k1
    "#]]);
}

#[test]
fn a_watch_ends_only_if_no_member_can_serve_it() {
    let mut harness = Harness::new(1);
    harness.watch(1, 5).connect(0).reject_watch(0, 1, Rejection::OVERLOADED).advance_to_next_action();
    harness.reject_watch(0, 1, Rejection::Compacted { oldest: Revision(8) });
    harness.watch(2, 1).close();
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > e0 says refused: overloaded: too many requests are waiting
        > wake
          e0 <- watch (3) from 5, credit 1048576: k1
        > e0 says refused: events before revision 8 are compacted; read the keys again, then watch
          w1 ended: events before revision 8 are compacted; read the keys again, then watch
        > watch w2 from 1
          e0 <- watch (4) from 1, credit 1048576: k2
        > close
          e0 <- unwatch (4)
          w2 ended: the client is closing
          disconnect e0
          closed
    "#]]);
}

#[test]
fn cancelled_watch_reports_nothing() {
    let mut harness = Harness::new(1);
    harness.watch(1, 5).connect(0).unwatch(1).send_watch_events(0, 1, (5, 9), "late").unwatch(1);
    let tag = harness.watch_tag(0, 1);
    harness.receive(0, "done", ClientResponse::Done { tag }).send_watch_events(0, 1, (9, 10), "later still");
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > unwatch w1
          e0 <- unwatch (2)
        > e0 says w1 from 5 to 9: late
        > unwatch w1
        > e0 says done
        > e0 says w1 from 9 to 10: later still
          (Ignored(Unsolicited))
    "#]]);
}

#[test]
fn credit_is_granted_in_large_steps_as_the_application_consumes_events() {
    let mut harness = Harness::with_options(1, ClientOptions { watch_credit: 100, ..options() });
    let text = "x".repeat(60);
    harness
        .watch(1, 5)
        .connect(0)
        .send_watch_events(0, 1, (5, 6), &text)
        .consume(1, 40)
        .consume(1, 1000)
        .send_watch_events(0, 1, (6, 7), &text);
    harness.disconnect(0).await_and_accept(0).consume(1, 60);
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 100: k1
        > e0 says w1 from 5 to 6: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
          w1 events before 6: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        > consumed 40 bytes of w1
        > consumed 1000 bytes of w1
          e0 <- credit (2) 60
        > e0 says w1 from 6 to 7: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
          w1 events before 7: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        > e0 is down
        > wake
          connect e0
        > e0 is up as n0
          e0 <- watch (4) from 7, credit 40: k1
        > consumed 60 bytes of w1
          e0 <- credit (4) 60
    "#]]);
}

#[test]
fn a_dead_connection_with_only_watches_is_noticed() {
    let mut harness = Harness::new(2);
    harness.watch(1, 5).connect(0).send_watch_events(0, 1, (5, 5), "");
    let start = harness.now;
    harness.await_and_accept(1);
    assert!(harness.now.since(start) <= options().try_timeout.times(PING_INTERVAL_FACTOR + 2));
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > e0 says w1 from 5 to 5: 
          w1 events before 5: 
        > wake
          e0 <- credit (2) 0
        > wake
          (TimedOut { endpoint: EndpointId(0) })
          disconnect e0
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
        > e1 is up as n1
          e1 <- watch (4) from 5, credit 1048576: k1
    "#]]);
}

#[test]
fn watches_keep_their_connection_when_operations_move_to_the_leader() {
    let mut harness = Harness::new(2);
    harness.set_reported_members(&[(0, "a0"), (1, "a1")]).watch(1, 5).connect(0).send_watch_events(0, 1, (5, 5), "");
    harness
        .read(1)
        .reject_read(0, 1, leader_is(1))
        .connect(1)
        .reply_read(1, 1)
        .send_watch_events(0, 1, (5, 6), "e")
        .watch(2, 6);
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > e0 says w1 from 5 to 5: 
          w1 events before 5: 
        > submit o1 Read
          e0 <- read (3): p1
        > e0 says refused: not the leader; n1 leads
          (Moved { to: EndpointId(1), redirected: true })
          connect e1
        > e1 is up as n1
          (Retried { operation: OperationId(1), attempt: 2 })
          e1 <- read (3): p1
        > e1 says o1 read
          o1 done at 9: v
        > e0 says w1 from 5 to 6: e
          w1 events before 6: e
        > watch w2 from 6
          e1 <- watch (5) from 6, credit 1048576: k2
    "#]]);
}

#[test]
fn watch_restarts_at_the_gap_after_a_lost_response() {
    let mut harness = Harness::new(1);
    harness
        .watch(1, 5)
        .connect(0)
        .send_watch_events(0, 1, (5, 6), "a")
        .send_watch_events(0, 1, (8, 9), "c")
        .send_watch_events(0, 1, (6, 9), "bc");
    harness.send_watch_events(0, 1, (6, 9), "bc again");
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > e0 says w1 from 5 to 6: a
          w1 events before 6: a
        > e0 says w1 from 8 to 9: c
          e0 <- unwatch (2)
          e0 <- watch (3) from 6, credit 1048575: k1
        > e0 says w1 from 6 to 9: bc
          w1 events before 9: bc
        > e0 says w1 from 6 to 9: bc again
          (Ignored(Unsolicited))
    "#]]);
}

#[test]
fn revision_fragments_are_joined_and_dropped_on_disconnect() {
    let mut harness = Harness::new(2);
    harness.watch(1, 5).connect(0).send_watch_events(0, 1, (5, 5), "a").disconnect(0).await_and_accept(1);
    harness
        .send_watch_events(1, 1, (5, 5), "a")
        .send_watch_events(1, 1, (5, 5), "bb")
        .send_watch_events(1, 1, (5, 5), "")
        .send_watch_events(1, 1, (5, 6), "c");
    harness.check(expect![[r#"
        > watch w1 from 5
          connect e0
        > e0 is up as n0
          e0 <- watch (2) from 5, credit 1048576: k1
        > e0 says w1 from 5 to 5: a
          e0 <- credit (2) 1
        > e0 is down
          (Moved { to: EndpointId(1), redirected: false })
        > wake
          connect e1
        > e1 is up as n1
          e1 <- watch (4) from 5, credit 1048576: k1
        > e1 says w1 from 5 to 5: a
          e1 <- credit (4) 1
        > e1 says w1 from 5 to 5: bb
          e1 <- credit (4) 2
        > e1 says w1 from 5 to 5: 
          w1 events before 5: 
        > e1 says w1 from 5 to 6: c
          w1 events before 6: abbc
    "#]]);
}

#[test]
fn every_request_of_a_watch_needs_a_response_within_the_timeout() {
    let requests: [fn(&mut Harness) -> &mut Harness; 4] = [
        |harness| harness.watch(2, 5),
        |harness| harness.consume(1, 2),
        |harness| harness.send_watch_events(0, 1, (6, 6), "fragment"),
        |harness| harness.unwatch(1),
    ];
    for request in requests {
        let mut harness = Harness::with_options(1, ClientOptions { watch_credit: 4, ..options() });
        request(harness.watch(1, 5).connect(0).send_watch_events(0, 1, (5, 6), "ab"))
            .advance_time(options().try_timeout);
        assert!(harness.transcript.contains("disconnect e0"), "{}", harness.transcript);
    }
}

#[test]
fn done_does_not_end_a_watch_that_was_not_cancelled() {
    let mut harness = Harness::new(1);
    let tag = harness.watch(1, 5).connect(0).watch_tag(0, 1);
    harness.receive(0, "done", ClientResponse::Done { tag }).send_watch_events(0, 1, (5, 6), "a");
    assert!(harness.transcript.ends_with("w1 events before 6: a\n"), "{}", harness.transcript);
}

#[test]
fn fragments_of_more_than_a_gibibyte_end_the_watch() {
    let mut harness = Harness::new(1);
    harness.watch(1, 5).connect(0).send_watch_events(0, 1, (5, 5), "a");
    assert!(!harness.transcript.contains("w1 ended"));
    // Nothing touches these zeros, so they need no real memory.
    let tag = harness.watch_tag(0, 1);
    let payload = Bytes::from(alloc::vec![0_u8; 1 << 30]);
    harness.receive(0, "1 GiB", ClientResponse::Events { tag, from: Revision(5), next: Revision(5), payload });
    assert!(
        harness.transcript.contains("w1 ended") && harness.transcript.contains("e0 <- unwatch"),
        "{}",
        harness.transcript
    );
}
