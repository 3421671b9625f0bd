//! Tests of the log lines about unreachable members.

use super::*;
use std::{fmt::Debug, sync::Mutex};
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

/// The log lines of this thread at level `info` and above.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl Log {
    fn take(&self) -> String {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let mut log = self.0.lock().unwrap();
        event.record(&mut |field: &Field, value: &dyn Debug| log.push_str(&format!("{field}={value:?} ")));
        log.push('\n');
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Advances the time in steps, and runs one iteration of the event loop after each step.
fn run_for(side: &mut PeerSide, now: &mut Time, length: Nanos) {
    let until = *now + length;
    while *now < until {
        *now = *now + Nanos::millis(500);
        side.run_iteration(*now);
    }
}

#[test]
fn an_unreachable_member_is_logged_with_address_and_reason() {
    let (mut low, mut high) = pair();
    let addresses = [&mut low, &mut high].map(|side| side.peers.listener().address().unwrap());
    drop(low);
    let log = Log::default();
    let _guard = tracing::subscriber::set_default(log.clone());
    let mut now = Time(1);
    run_for(&mut high, &mut now, Nanos::secs(9));
    assert_eq!(log.take(), "", "nothing is logged during the grace period for restarts");
    run_for(&mut high, &mut now, Nanos::secs(6));
    let lines = log.take();
    assert!(lines.contains("a member cannot be reached") && lines.lines().count() == 1, "{lines}");
    assert!(lines.contains(&addresses[0].to_string()) && lines.contains("Connection refused"), "{lines}");

    let listener = Listener::bind(&addresses[0].to_string(), "peers").unwrap().listen(None).unwrap();
    let mut low = PeerSide::new(0, &(0..).map(NodeId).zip(addresses).collect(), listener);
    run(&mut [&mut low, &mut high], &mut now, |_| log.0.lock().unwrap().contains("a member is reachable again"));
}

#[test]
fn a_member_that_does_not_connect_is_logged_and_so_is_a_wrong_address() {
    let [mut low, mut high, third] = members();
    let log = Log::default();
    let _guard = tracing::subscriber::set_default(log.clone());
    run_for(&mut low, &mut Time(1), Nanos::secs(11));
    let lines = log.take();
    assert!(lines.lines().count() == 2 && lines.contains("peer=n1 ") && lines.contains("peer=n2 "), "{lines}");
    assert!(lines.contains("its configuration has an address for this member that is reachable"), "{lines}");

    // n2 is configured to reach n0 at the address of n1, and n1 responds with its own id.
    let address = high.peers.listener().address().unwrap();
    drop(third);
    let (own_listener, own_address) = listener();
    let mut misconfigured = PeerSide::new(2, &[(NodeId(0), address), (NodeId(2), own_address)].into(), own_listener);
    let mut now = Time(1);
    while now < Time(1) + Nanos::secs(15) {
        now = now + Nanos::millis(300);
        [&mut high, &mut misconfigured].into_iter().for_each(|side| side.run_iteration(now));
    }
    let lines = log.take();
    assert!(lines.contains("n1 responds at the address of n0"), "{lines}");
}
