//! Checks every row of the table, and the cost of starting and of idling.

use super::*;
use crate::choice::Chooser;

/// The digits of a latency show its three parts.
const DELAYS: Delays = Delays { client: Span::micros(100), member: Span::millis(10), sync: Span::micros(1) };
const SETUP: Setup = Setup { members: 3, has_users: false, heartbeat_factor: 100, delays: DELAYS };

fn problem(setup: Setup, row: &Row) -> Option<String> {
    setup.check(row, &mut Random::new(Chooser::new(1), 0, 0)).err().map(|problem| problem.0)
}

#[test]
fn each_operation_costs_what_the_table_says() {
    let setups = [SETUP, Setup { heartbeat_factor: 1, ..SETUP }, Setup { members: 5, has_users: true, ..SETUP }];
    let problems = TABLE.iter().flat_map(|row| setups.into_iter().filter_map(|setup| problem(setup, row)));
    let problems = problems.collect::<Vec<_>>().join("\n");
    assert!(problems.is_empty(), "{problems}");
}

#[test]
fn row_that_is_off_by_one_sync_fails() {
    for syncs in [0, 2] {
        let problem = problem(SETUP, &Row(Kind::Put, "put", [WRITE[0], Cost(2, 4, syncs), WRITE[2]], None));
        assert!(problem.unwrap().contains("at a follower"));
    }
}

#[test]
fn docs_show_the_table() {
    let cells = |costs: Costs| {
        let [leader, of_three, of_five] =
            costs.map(|Cost(client, member, syncs)| format!("{client}, {member}, {syncs}"));
        format!("{leader} | {of_three}{}", if of_three == of_five { String::new() } else { format!(" ({of_five})") })
    };
    let rows = TABLE.map(|Row(_, name, native, etcd)| {
        format!("| {name} | {} | {} |\n", cells(native), etcd.map_or("none | none".into(), cells))
    });
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/benchmarks.md"));
    assert!(page.unwrap().contains(&rows.concat()), "the page must have these rows:\n{}", rows.concat());
}

#[test]
fn idle_cluster_with_clients_and_leases_rarely_writes_and_knows_the_time() -> Checked {
    let cluster = &mut SETUP.start(Kind::Put);
    let leader = cluster.leader()?;
    let mut native = Native::connect(cluster, leader, false)?;
    let mut etcd = Etcd::connect(cluster, NodeId((leader.0 + 1) % 3), false)?;
    cluster.run_for(Span::secs(600));
    cluster.syncs = 0;
    for _ in 0..36 {
        cluster.run_for(Span::secs(100));
        native.perform(cluster, Kind::TimeToLive)?;
        etcd.perform(cluster, Kind::TimeToLive)?;
    }
    // A tick every five minutes, and its seal.
    audit::compare("syncs of a member in an hour", cluster.syncs / 3, 24)
}

#[test]
fn new_cluster_waits_for_no_election_timeout() -> Checked {
    let cluster = &mut SETUP.start(Kind::Put);
    cluster.leader()?;
    audit::require(cluster.now < Time::ZERO + DELAYS.member.times(10), "the first election is late")
}
