//! Checks the code and the sessions shown in `docs/recipes/your-own-service.md`. The script `examples/bank/try` also
//! builds the bank outside the workspace.

use crate::{
    Site, assert_fails, eventually, transfer,
    waiting::{Buggy, NO_TIMEOUT},
};
use bank::Bank;
use iosdb_embed::{Client, CodecError, Context, NodeId, Saved, Start, StateMachine, decode, encode};
use iosdb_sim::{News, Random, Request, Simulation};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    env, fs,
    io::{BufRead, BufReader, Lines, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    process::{Child, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

const PAGE: &str = include_str!("../../../../docs/recipes/your-own-service.md");
/// If this environment variable is set, the test binary runs an example's `main` instead of the test.
pub const MEMBER_VARIABLE: &str = "EXAMPLE_MEMBER";

/// The code block that contains `text`.
fn block(text: &str) -> &'static str {
    PAGE.split("```").skip(1).step_by(2).find(|block| block.contains(text)).unwrap().split_once('\n').unwrap().1
}

#[test]
fn the_page_shows_the_bank_and_it_is_short() {
    let bank = block("fn main");
    let simulation = block("#[test]");
    assert_eq!(bank, include_str!("../../../../examples/bank/src/main.rs"));
    assert_eq!(simulation, include_str!("../../../../examples/bank/src/simulation.rs"));
    assert_eq!(block("[[member]]"), include_str!("../../../../examples/bank/ios.toml"));
    assert!(bank.lines().count() <= 60 && simulation.lines().count() <= 20);
}

/// A process of an example. Dropping it kills the process.
pub struct Process(Child, Lines<BufReader<ChildStdout>>);

impl Process {
    pub fn start(site: &Site, id: usize, start: &str) -> Self {
        Self::of(&mut Self::command(site, id, start))
    }

    pub fn command(site: &Site, id: usize, start: &str) -> Command {
        // The child process runs only the current test. The test harness treats the example's arguments as further test
        // names, which match nothing.
        let test = &thread::current().name().unwrap().to_owned();
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([&id.to_string(), start, test, "--exact", "--nocapture", "--quiet"]).env(MEMBER_VARIABLE, "");
        command.current_dir(&site.root);
        command
    }

    pub fn of(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        output.find(|line| line.as_ref().unwrap().starts_with("running"));
        Self(child, output)
    }

    /// Lets a process that reads its input until the end stop cleanly.
    pub fn close_input_and_wait(mut self) {
        drop(self.0.stdin.take());
        self.0.wait().unwrap();
    }

    pub fn send_request(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_ref().unwrap(), "{line}").unwrap();
        self.1.next().unwrap().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[test]
fn three_processes_survive_a_killed_leader_and_a_replaced_disk() {
    if env::var_os(MEMBER_VARIABLE).is_some() {
        return bank::main().unwrap();
    }
    let site = Site::new(3, "");
    let client = Client::<Bank>::new(&site.config).unwrap();
    let mut members = [0, 1, 2].map(|id| Some(Process::start(&site, id, "bootstrap")));
    let send_request = |member: &mut Option<Process>, line: &str| {
        // The bank has a short timeout, so this client waits for the election.
        client.query(0).unwrap();
        member.as_mut().unwrap().send_request(line)
    };
    for [line, expected] in block("0 bootstrap").lines().skip(1).collect::<Vec<_>>().as_chunks().0 {
        assert_eq!(send_request(&mut members[0], line), *expected);
    }

    let leader = usize::from(eventually(|| client.members().ok()?.leader).0);
    let directory_id = || client.members().unwrap().voters[&NodeId(leader as u8)].nonce;
    let old_directory_id = directory_id();
    let other = (leader + 1) % 3;
    members[leader] = None;
    assert_eq!(send_request(&mut members[other], "1 2 5"), "balance 65");

    fs::remove_dir_all(site.path(&format!("n{leader}"))).unwrap();
    members[leader] = Some(Process::start(&site, leader, "join"));
    assert_eq!(send_request(&mut members[leader], "2"), "balance 135");
    assert_ne!(directory_id(), old_directory_id);
    // With the other member killed, every write needs the member that has just joined.
    members[other] = None;
    assert_eq!(send_request(&mut members[leader], "1 2 5"), "balance 60");

    drop(members);
    let mut members = [leader, other].map(|id| Some(Process::start(&site, id, "restart")));
    assert_eq!(send_request(&mut members[1], "2"), "balance 140");
}

#[test]
fn a_process_of_the_queue_waits_for_a_job_and_for_its_timeout() {
    if env::var_os(MEMBER_VARIABLE).is_some() {
        return queue::run().unwrap();
    }
    let site = Site::new(1, "");
    let mut member = Process::start(&site, 0, "bootstrap");
    Client::<queue::Queue>::new(&site.config).unwrap().query(()).unwrap();
    for [line, expected] in block("take 1s").lines().skip(1).collect::<Vec<_>>().as_chunks().0 {
        assert_eq!(member.send_request(line), *expected);
    }

    // The replay after a kill must expire the job at the same log position. A type that does not fails the replay
    // check.
    drop(member);
    assert_fails(site.start::<Buggy<NO_TIMEOUT>>(0, Start::Restart), "executes the log differently");
    assert_eq!(site.start::<queue::Queue>(0, Start::Auto).unwrap().query(()).unwrap(), 0);
}

#[test]
fn the_page_quotes_the_queue() {
    let queue = include_str!("../../../../examples/queue/src/lib.rs");
    assert!(queue.contains(block("fn deadline")) && queue.contains(block("async fn take")));
}

/// The bank with the bug that the guide describes (a transfer to the same account), and with its snapshot in parts.
#[derive(Clone, Default, Serialize, Deserialize)]
struct BuggyBank(BTreeMap<u64, u64>);

impl StateMachine for BuggyBank {
    const NAME: &str = "bank";
    type Command = bank::Order;
    type Reply = Result<u64, String>;
    type Query = u64;
    type QueryReply = u64;

    fn apply(&mut self, bank::Order::Transfer { from, to, amount }: bank::Order, _: &Context) -> Self::Reply {
        let rest = self.query(from).checked_sub(amount).ok_or("too poor")?;
        self.0.insert(to, self.query(to) + amount);
        self.0.insert(from, rest);
        Ok(self.query(from))
    }

    fn query(&self, account: u64) -> u64 {
        self.0.get(&account).copied().unwrap_or(100)
    }

    fn save(&mut self, part: &mut Vec<u8>) -> Result<Saved, CodecError> {
        encode(&self.0.pop_first(), part)?;
        Ok(if self.0.is_empty() { Saved::All } else { Saved::Partly })
    }

    fn load(&mut self, part: &[u8]) -> Result<(), CodecError> {
        decode(part).map(|account: Option<(u64, u64)>| self.0.extend(account))
    }
}

/// Senders are the accounts 0 to 3. If `first_receiver` is 4, no account pays itself, so the bug never shows.
fn simulation(first_receiver: u64) -> Simulation {
    let request = move |random: &mut Random| match random.below(3) {
        0 => Request::Read(random.below(4)),
        _ => Request::Write(transfer(random.below(4), first_receiver + random.below(4), random.below(80))),
    };
    Simulation::typed(request, |bank: &BuggyBank| bank.0.values().sum::<u64>() == 100 * bank.0.len() as u64)
}

#[test]
fn the_simulator_shrinks_the_bug_to_one_typed_command() {
    let simulation = simulation(0).shrinking_for(Duration::MAX);
    let shrunk = simulation.shrink(&"workload ops=30".parse().unwrap()).unwrap();
    let text = shrunk.scenario.to_string();
    assert_eq!(text.matches("propose Transfer from=").count(), 1, "{text}");
    assert!(simulation.run(&text.parse().unwrap()).violation.unwrap().text.contains("the invariant is false"));
    assert!(simulation.diagram(&shrunk.scenario).contains(r#""asked":"propose Transfer from="#));
}

#[test]
fn shrinking_has_a_time_limit_and_the_failure_still_shows_the_requests() {
    let simulation = simulation(0).shrinking_for(Duration::ZERO);
    let shrunk = simulation.shrink(&"workload ops=30".parse().unwrap()).unwrap();
    assert!(shrunk.is_budget_exhausted && shrunk.runs <= 4, "{} runs", shrunk.runs);
    assert!(simulation.run(&shrunk.scenario).violation.is_some());
    let panic = catch_unwind(AssertUnwindSafe(|| simulation.check(0..5))).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains(" propose Transfer from="), "{message}");
}

/// The failure is in the simulated client, so it does not occur with explicit requests.
#[test]
fn a_slow_search_shows_its_progress_and_random_requests_are_listed() {
    if env::var_os(MEMBER_VARIABLE).is_some() {
        let client = |random: &mut Random, news: News<Bank>| {
            thread::sleep(Duration::from_millis(if news.replies.is_empty() { 0 } else { 300 }));
            assert!(news.replies.is_empty(), "a client has got a reply");
            Request::Write(transfer(random.below(4), 9, 1))
        };
        return Simulation::interactive(client, |_| {}).shrinking_for(Duration::from_secs(4)).check(0..1);
    }
    let output = Process::command(&Site::new(1, ""), 0, "none").current_dir(".").output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    for expected in ["shrinking it for at most 4s", " runs, the failing scenario has ", "\n# at ", " propose Transfer "]
    {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn scenarios_have_typed_commands_and_replies() {
    let simulation = simulation(4);
    let text = block("expect \"Ok");
    assert_eq!(simulation.run(&text.parse().unwrap()).violation, None);
    for (right, wrong, error) in [
        ("Ok 70", "Ok 71", "the reply is \"Ok 70\""),
        ("130", "131", "the reply is \"130\""),
        ("Transfer", "Steal", "unknown variant `Steal`"),
        ("amount=", "sum=1 amount=", "unknown field `sum`"),
    ] {
        let violation = simulation.run(&text.replace(right, wrong).parse().unwrap()).violation.unwrap();
        assert!(violation.text.contains(error), "{violation}");
    }
}

#[test]
fn a_snapshot_in_parts_survives_faults() {
    assert!(include_str!("page.rs").contains(block("fn save")));
    let text = "cluster snapshot_interval=4\nworkload ops=60\nat 1s crash all power for=100ms";
    assert_eq!(simulation(4).run(&text.parse().unwrap()).violation, None);
}

#[test]
#[ignore = "nightly"]
fn a_correct_type_passes_many_seeds() {
    simulation(4).check(0..200);
}
