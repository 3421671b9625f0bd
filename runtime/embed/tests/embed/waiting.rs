//! Tests of deadlines, waits and local reads, mostly with the job queue.

use crate::{Site, assert_fails, eventually};
use iosdb_embed::{Client, Config, Context, Nanos, Start, StateMachine, Time};
use iosdb_sim::{Applied, News, Random, Request, Simulation};
use queue::{Command, Queue, Reply, simulation::simulation};
use serde::{Deserialize, Serialize};
use std::{fs, sync::mpsc, thread, time::Duration};

const LONG: Duration = Duration::from_secs(60);

/// A bug: all claims expire at the first deadline.
const EARLY_TIMEOUT: u8 = 0;
/// A bug: claims never expire.
pub const NO_TIMEOUT: u8 = 1;
/// A bug: the acknowledgement of an earlier attempt is accepted.
const STALE_ACK: u8 = 2;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Buggy<const BUG: u8>(Queue);

impl<const BUG: u8> StateMachine for Buggy<BUG> {
    const NAME: &str = "queue";
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type QueryReply = usize;

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        match command {
            Command::Ack { id, attempt } if BUG == STALE_ACK => (attempt..attempt + 9)
                .map(|attempt| self.0.apply(Command::Ack { id, attempt }, context))
                .find(|reply| matches!(reply, Reply::Done))
                .unwrap_or(Reply::TooLate),
            command => self.0.apply(command, context),
        }
    }

    fn query(&self, (): ()) -> usize {
        self.0.query(())
    }

    fn deadline(&self) -> Option<Time> {
        self.0.deadline().filter(|_| BUG != NO_TIMEOUT)
    }

    fn expire(&mut self, context: &Context) {
        self.0.expire(&Context { time: if BUG == EARLY_TIMEOUT { Time::NEVER } else { context.time }, ..*context });
    }
}

#[test]
fn bugs_in_the_timeout_and_in_the_acknowledgement_are_found() {
    find_bugs_and_shrink(&[EARLY_TIMEOUT]);
}

#[test]
#[ignore = "nightly"]
fn bugs_in_the_timeout_and_in_the_acknowledgement_shrink_to_a_few_requests() {
    find_bugs_and_shrink(&[EARLY_TIMEOUT, NO_TIMEOUT, STALE_ACK]);
}

/// Checks that the simulator finds every bug, and that the failures of `bugs_to_shrink` shrink to a few requests.
fn find_bugs_and_shrink(bugs_to_shrink: &[u8]) {
    for (bug, simulation) in [
        (EARLY_TIMEOUT, simulation::<Buggy<EARLY_TIMEOUT>>()),
        (NO_TIMEOUT, simulation::<Buggy<NO_TIMEOUT>>()),
        (STALE_ACK, simulation::<Buggy<STALE_ACK>>()),
    ] {
        let failure = simulation.find(0..5).expect("the simulator finds the bug");
        if !bugs_to_shrink.contains(&bug) {
            continue;
        }
        let simulation = simulation.shrinking_for(Duration::MAX);
        let shrunk = simulation.shrink(&failure.scenario).expect("the scenario fails");
        let text = shrunk.scenario.to_string();
        println!("{}\n{text}", shrunk.violation);
        assert!((1..=6).contains(&text.matches(" propose ").count()), "{text}");
        let violation = simulation.run(&text.parse().expect("a valid scenario")).violation.expect("it still fails");
        assert!(
            ["claimed twice", "misjudged", "withheld"].iter().any(|message| violation.text.contains(message)),
            "{violation}"
        );
    }
}

#[test]
#[ignore = "nightly"]
fn the_queue_passes_many_seeds() {
    simulation::<Queue>().check(0..100);
}

/// Counts the calls of `expire`. A command sets the period. With a period of zero, the deadline never advances.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Metronome {
    next: Option<(Time, Nanos)>,
    beats: u64,
}

impl StateMachine for Metronome {
    const NAME: &str = "metronome";
    type Command = Nanos;
    type Reply = (u64, Time);
    type Query = ();
    type QueryReply = u64;

    fn apply(&mut self, period: Nanos, context: &Context) -> (u64, Time) {
        self.next = Some((context.time + period, period));
        (self.beats, context.time)
    }

    fn query(&self, (): ()) -> u64 {
        self.beats
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.next?.0)
    }

    fn expire(&mut self, context: &Context) {
        self.beats += 1;
        self.next = self.next.map(|(_, period)| (context.time + period, period));
    }
}

#[test]
fn the_simulator_accepts_a_deadline_that_never_ends_and_names_one_that_does_not_advance() {
    let simulation = |period| {
        let mut beats = 0;
        let mut time = Time::ZERO;
        let client = move |random: &mut Random, news: News<Metronome>| {
            beats = news.query_replies.iter().fold(beats, |most, (_, reply)| most.max(*reply));
            assert!(std::mem::replace(&mut time, news.time) <= time && time > Time::ZERO);
            if beats == 0 && random.below(2) == 0 { Request::Write(period) } else { Request::Read(()) }
        };
        Simulation::interactive(client, |applied: Applied<Metronome>| assert_eq!(applied.reply.1, applied.context.time))
    };
    simulation(Nanos::millis(300)).check(0..3);
    let violation = simulation(Nanos::ZERO).run(&"workload ops=9".parse().unwrap()).violation.unwrap();
    assert!(violation.text.contains("leaves a deadline that has passed"), "{violation}");
}

#[test]
fn a_deadline_that_does_not_advance_is_served_once_a_second() {
    let site = Site::new(1, "");
    let member = site.start::<Metronome>(0, Start::Bootstrap).unwrap();
    let (_, begin) = member.propose(Nanos::ZERO).unwrap();
    member.query_until((), LONG, |beats| *beats >= 3).unwrap().unwrap();
    let (beats, end) = member.propose(Nanos::FOREVER).unwrap();
    assert!(beats >= 3 && Nanos::secs(beats - 1) <= end.since(begin), "{beats} from {begin} to {end}");
    assert!(member.members().unwrap().commit_index.0 < 20 + 2 * beats);
}

/// Starts a thread that waits for a job, and returns once it has seen an empty queue. The thread panics if it sees an
/// empty queue again, which would mean that it polls.
fn await_job(client: Client<Queue>) -> thread::JoinHandle<Result<Option<usize>, iosdb_embed::Error>> {
    let (queried, has_queried) = mpsc::channel();
    let mut queried = Some(queried);
    let is_ready = move |ready: &usize| *ready > 0 || queried.take().expect("it polls").send(()).is_err();
    let waiter = thread::spawn(move || client.query_until((), LONG, is_ready));
    has_queried.recv().unwrap();
    waiter
}

#[test]
fn waits_and_claims_outlast_a_failover_and_a_restore() {
    let site = Site::new(3, "");
    let members = [0, 1, 2].map(|id| site.start::<Queue>(id, Start::Bootstrap).unwrap());
    let outsider = Client::<Queue>::new(&site.config).unwrap();
    assert_eq!(outsider.query_until((), Duration::from_millis(50), |ready| *ready > 0).unwrap(), None);
    let leader = usize::from(members[0].leaders().flatten().next().unwrap().0);
    let old = &members[leader];
    let other = &members[(leader + 1) % 3];
    let [at_old, rest @ ..] = [old, other, &outsider].map(|client: &Client<Queue>| await_job(client.clone()));
    old.stop().unwrap();
    assert_fails(at_old.join().unwrap(), "this member has stopped");
    assert_fails(old.query_local(()), "this member has stopped");
    other.propose(Command::Push("job".into())).unwrap();
    rest.into_iter().for_each(|waiter| assert_eq!(waiter.join().unwrap().unwrap(), Some(1)));

    // No command follows the claim, so only its deadline can end these waits.
    assert!(matches!(other.propose(Command::Claim(Nanos::secs(2))), Ok(Reply::Claimed(_))));
    other.backup(site.path("backup")).unwrap();
    let copy = Site::new(1, "");
    let restored = copy.start::<Queue>(0, Start::Restore(site.path("backup"))).unwrap();
    for client in [&outsider, &*restored] {
        assert_eq!(client.query_until((), LONG, |ready| *ready > 0).unwrap(), Some(1));
    }

    eventually(|| (other.query_local(()).unwrap() == 1).then_some(()));
    members[(leader + 2) % 3].stop().unwrap();
    assert_eq!(other.query_local(()).unwrap(), 1);
    let impatient = Client::<Queue>::new(&Config { timeout: Duration::from_millis(300), ..site.config }).unwrap();
    assert!(impatient.query_until((), Duration::from_millis(50), |_| false).is_err(), "there is no quorum");
}

#[test]
fn a_change_just_after_a_response_wakes_its_waiter_and_many_others() {
    let site = Site::new(1, "");
    let member = site.start::<Queue>(0, Start::Bootstrap).unwrap();
    let push = || member.propose(Command::Push("job".into())).is_err();
    assert_eq!(member.query_until((), LONG, |ready| *ready > 0 || push()).unwrap(), Some(1));

    let tokio = tokio::runtime::Runtime::new().unwrap();
    let (queried, has_queried) = mpsc::channel();
    let wait = |_| {
        let client = member.clone();
        let queried = queried.clone();
        tokio.spawn(async move { client.query_until_async((), |ready| *ready > 1 || queried.send(()).is_err()).await })
    };
    let waiters: Vec<_> = (0..500).map(wait).collect();
    (0..500).for_each(|_| has_queried.recv_timeout(LONG).unwrap());
    push();
    waiters.into_iter().for_each(|waiter| assert_eq!(tokio.block_on(waiter).unwrap().unwrap(), 2));
}

#[test]
fn auto_start_bootstraps_only_with_a_marker_and_then_restarts_or_rejoins() {
    let site = Site::new(3, "[node]\nreplace = \"auto\"\nreplace_after = \"100ms\"\n");
    let start = |id| site.start::<Queue>(id, Start::Auto).unwrap();
    for name in ["n0", "n1", "n2"] {
        fs::create_dir(site.path(name)).unwrap();
        fs::write(site.path(name).join("bootstrap"), "").unwrap();
    }
    let members = [0, 1, 2].map(start);
    members[0].propose(Command::Push("job".into())).unwrap();
    let directory_id = |client: &Client<Queue>| client.members().unwrap().voters[&iosdb_embed::NodeId(2)].nonce;
    let old_directory_id = directory_id(&members[0]);
    assert!(!site.path("n0/bootstrap").exists());
    drop(members);
    fs::remove_dir_all(site.path("n2")).unwrap();
    let members = [0, 1, 2].map(start);
    eventually(|| (directory_id(&members[0]) != old_directory_id).then_some(()));
    assert_eq!(members[2].query(()).unwrap(), 1);

    assert_fails(Site::new(1, "").start::<Queue>(0, Start::Auto), "an empty file `bootstrap`");
}
