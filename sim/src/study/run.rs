//! A single measured run: the simulator's members and clients, on the network of [`super::wires`]. Each client sends
//! one request at a time.
//!
//! During [`WARM_UP`] the cluster is bootstrapped, elects a leader and opens sessions. Then the fault occurs and the
//! measurement begins, both at the same instant, so that the figures include the first effects of the fault.

use super::{
    meter::{Figures, Meter},
    setup::{Fault, SLOWDOWN_FACTOR, Setup},
    wires::Wires,
};
use iosdb_core::{NodeId, Span, Time, client::OperationId};
use iosdb_sim::{
    Counter,
    internals::{
        choice::{Chooser, Stream},
        world::{Bench, BenchEvent, Class, EventQueue, Frame},
    },
};
use iosdb_store::Operation;
use std::mem;

const WARM_UP: Span = Span::secs(4);
/// Maximum pause of a client between two requests. Without a random pause, clients would fall into lockstep and stay
/// there, and the figures would describe that pattern instead of the cluster.
const THINK_TIME_MAX: Span = Span::millis(5);

enum Scheduled {
    AtSwitch(Frame),
    AtReceiver(Frame),
    Request { client: u8 },
}

pub(super) struct MeasuredRun<'a> {
    setup: &'a Setup,
    pub(super) bench: Bench,
    queue: EventQueue<Scheduled>,
    wires: Wires,
    /// For each client: the number of its latest request, and when that began.
    requests: Vec<(u64, Time)>,
    meter: Meter,
    /// The leader at the end of the warm-up.
    leader: NodeId,
}

/// Runs a setup from beginning to end.
pub fn run(setup: &Setup) -> Figures {
    MeasuredRun::warm_up(setup).measure(Time::ZERO + WARM_UP + setup.conditions.duration, u64::MAX)
}

impl<'a> MeasuredRun<'a> {
    /// Runs up to and including the fault.
    pub(super) fn warm_up(setup: &'a Setup) -> Self {
        let conditions = &setup.conditions;
        let (nodes, clients) = (usize::from(setup.nodes), usize::from(conditions.clients));
        // The latency varies from 0.5 to 1.5 times the average, so that clients do not settle into a fixed cycle.
        let disk_latency = (Span(conditions.sync.0 / 2), Span(conditions.sync.0 / 2 * 3));
        let mut run = Self {
            setup,
            bench: Bench::new(setup.cluster(), disk_latency, setup.seed),
            queue: EventQueue::default(),
            wires: Wires::new(nodes + clients, conditions.bits_per_second, conditions.hop_latency),
            requests: vec![(0, Time::ZERO); clients],
            meter: Meter::new(nodes),
            leader: NodeId(0),
        };
        // The first requests are sent after a leader is elected. An earlier request would be refused, and its client
        // would move to another member and stay there.
        let earliest = Span(WARM_UP.0 / 2);
        (0..conditions.clients).for_each(|client| run.think(client, (earliest, earliest + Span::millis(40))));
        while run.step(Time::ZERO + WARM_UP) {}
        run.inject_fault();
        run
    }

    /// Measures up to the time `until`, or until `requests` are answered.
    pub(super) fn measure(&mut self, until: Time, requests: u64) -> Figures {
        let elections = |bench: &Bench| bench.outcome().counters.get(Counter::ViewChanges);
        let elections_before = elections(&self.bench);
        self.meter.begin(self.bench.now());
        while self.meter.answered() < requests && self.step(until) {}
        let meter = mem::replace(&mut self.meter, Meter::new(self.setup.nodes.into()));
        let (elections, digest) = (elections(&self.bench) - elections_before, self.bench.outcome().digest);
        meter.finish(self.bench.now(), self.leader.0.into(), elections, digest)
    }

    /// Returns false if nothing more happens up to `until`.
    fn step(&mut self, until: Time) -> bool {
        match self.bench.advance(self.queue.next_time().min(until)) {
            Some(BenchEvent::Sent(frame)) => self.send(frame),
            Some(BenchEvent::DiskOperation) => self.meter.count_disk_operation(),
            Some(BenchEvent::RequestEnded { client, is_done }) => {
                if is_done {
                    self.meter.count_answer(self.requests[usize::from(client)].1, self.bench.now());
                } else {
                    self.meter.count_failure();
                }
                self.think(client, (Span::ZERO, THINK_TIME_MAX));
            }
            None => match self.queue.take(until) {
                Some(Scheduled::AtSwitch(frame)) => self.forward(frame),
                Some(Scheduled::AtReceiver(frame)) => {
                    self.meter.count_received(frame.to.into(), frame.bytes);
                    self.bench.deliver(frame);
                }
                Some(Scheduled::Request { client }) => self.submit(client),
                None => return false,
            },
        }
        true
    }

    fn send(&mut self, frame: Frame) {
        if let Some(kind) = frame.kind {
            self.meter.count_message(kind, frame.bytes);
        }
        let Some(at) = self.wires.send(self.bench.now(), frame.from.into(), frame.bytes) else {
            return self.bench.lose(frame);
        };
        self.meter.count_sent(frame.from.into(), frame.bytes);
        self.queue.put(at, Class::Ready, Scheduled::AtSwitch(frame));
    }

    fn forward(&mut self, frame: Frame) {
        match self.wires.forward(self.bench.now(), frame.from.into(), frame.to.into(), frame.bytes) {
            Some(at) => _ = self.queue.put(at, Class::Ready, Scheduled::AtReceiver(frame)),
            None => self.bench.lose(frame),
        }
    }

    fn think(&mut self, client: u8, range: (Span, Span)) {
        let rng_key = [client.into(), self.requests[usize::from(client)].0];
        let pause = Chooser::new(self.setup.seed).span(range, Stream::Think, &rng_key);
        self.queue.put(self.bench.now() + pause, Class::Ready, Scheduled::Request { client });
    }

    fn submit(&mut self, client: u8) {
        let request = &mut self.requests[usize::from(client)];
        *request = (request.0 + 1, self.bench.now());
        let (key, value) = ([b'k', client], vec![b'x'; self.setup.conditions.payload]);
        let payload = iosdb_store::encode(&[Operation::put(&key, &value)]).expect("one operation is a request");
        self.bench.submit(client, OperationId(request.0), payload);
    }

    fn inject_fault(&mut self) {
        // If no member leads, member 0 is treated as the leader. The choice does not matter, because the figures will
        // show that there was no leader.
        self.leader = self.bench.leader().unwrap_or(NodeId(0));
        let Setup { nodes, fault, .. } = *self.setup;
        // The member `offset` places after the leader, in the order of ids.
        let nth = |offset: u8| NodeId((self.leader.0 + offset) % nodes);
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            if from != to && fault.cuts(from, to, nodes) {
                self.wires.cut(usize::from(nth(from).0), usize::from(nth(to).0));
            }
        }
        match fault {
            Fault::LeaderKilled => self.bench.crash(self.leader, false),
            Fault::LeaderSilent => self.bench.crash(self.leader, true),
            Fault::FollowerDead => self.bench.crash(nth(1), true),
            Fault::FollowerSlow => {
                self.wires.slow_down(usize::from(nth(1).0), SLOWDOWN_FACTOR);
                self.bench.slow_down_disk(nth(1), self.setup.conditions.sync.times(SLOWDOWN_FACTOR - 1));
            }
            _ => {}
        }
    }
}
