//! Tests of the search: small searches from end to end, the oracles, and the text format of trails. A trail is a
//! list of steps that leads to one state.

use super::{
    Explored, Limits, Program, Setup, Trail, Verdict,
    canonical::IGNORED_FIELDS,
    explore,
    member::{Event, Finding},
    oracles::first_violation,
    search::{Report, Search},
    setup::InitialCluster,
};
use crate::{oracle::Oracle, scenario::Cluster};
use iosdb_core::{Digest, Index, NodeId, View};

fn setup(view_count: u64, crashes: u8) -> Setup {
    let views = (1..=view_count).map(|round| View { round, node: NodeId(0) }).collect();
    Setup { cluster: Cluster::default(), views, indexes: 1, crashes, reads: 0, program: Program::default() }
}

fn run_search(setup: &Setup, jobs: usize) -> Report {
    let Explored { report, verdict } = explore(setup, Limits { states: u64::MAX, time: None, jobs }).unwrap();
    assert!(matches!(verdict, Verdict::Holds { merged_pairs: 1.., pruned_messages: 1.., .. }));
    report
}

#[test]
fn search_result_is_independent_of_thread_count() {
    let setup = setup(1, 1);
    let report = run_search(&setup, 1);
    assert_eq!((report.unexpanded_states, &report.counterexample), (0, &None));
    assert!(report.states > 100, "{report}");
    assert_eq!(report, run_search(&setup, 3));
}

#[test]
fn membership_change_search_reaches_new_voters() {
    let cluster = Cluster { nodes: 4, spares: 1, window: 1, ..Cluster::default() };
    let mut search = Search::new(&Setup { cluster, indexes: 2, ..setup(1, 0) }, 1).unwrap();
    assert_eq!(search.run(&|report| report.states > 50_000).counterexample, None);
    let histories = |id| search.tables.members.iter().filter(move |it| it.id() == NodeId(id)).map(|it| &it.history);
    let accepts_index_2 =
        |id| histories(id).any(|history| history.accepted.iter().any(|(index, ..)| *index == Index(2)));
    assert_eq!([0, 1, 2, 3].map(accepts_index_2), [true, true, false, true]);
    assert!(histories(0).any(|history| history.executed.contains_key(&Index(2))));
}

#[test]
#[ignore = "nightly"]
fn search_with_a_read_reaches_a_pending_read_at_a_deposed_leader() {
    let views = Vec::from([View { round: 1, node: NodeId(0) }, View { round: 2, node: NodeId(1) }]);
    let mut search = Search::new(&Setup { views, reads: 1, ..setup(0, 0) }, 1).unwrap();
    assert_eq!(search.run(&|_| false).counterexample, None);
    assert!(search.tables.members.iter().any(|member| member.id() == NodeId(0) && member.has_pending_read()));
}

#[test]
fn oracles_check_all_past_acceptances() {
    let InitialCluster { mut members, env } = setup(2, 0).bootstrap().unwrap();
    let view = |round| View { round, node: NodeId(0) };
    let mut violation_in = |accepted: &[(usize, u64, u64)], committed: &[u64]| -> Option<Finding> {
        for member in &mut members {
            member.history = Default::default();
        }
        for (member, round, digest) in accepted {
            members[*member].history.accepted.insert((Index(1), view(*round), Digest(*digest)));
        }
        members[0].history.committed = committed.iter().map(|digest| (Index(1), Digest(*digest))).collect();
        first_violation(&members.iter().collect::<Vec<_>>(), &env.quorums)
    };
    assert_eq!(violation_in(&[(0, 1, 7), (1, 1, 7), (2, 2, 8)], &[7]), None);
    assert_eq!(violation_in(&[(0, 1, 7), (1, 1, 7), (1, 2, 8), (2, 2, 8)], &[]).unwrap().0, Oracle::Agreement);
    assert_eq!(violation_in(&[(0, 1, 7), (1, 2, 7)], &[7]).unwrap().0, Oracle::Commit);
}

#[test]
fn trail_round_trips_and_replays() {
    let text = "ios-exploration 1\nexpect ok\ncluster explicit_commit=on\ncrashes 1\nstand 1.n0\nsync n0\n\
                deliver n0>n2 Prepare view=1.n0 index=1\nsync n2\ndeliver n2>n0 Promise view=1.n0 index=1\nwrite n0\n\
                deliver n0>n2 Accept view=1.n0 index=1 late\ncrash n2 variant=1\nsync n0\n\
                deliver n2>n0 Accepted view=1.n0 index=1\n";
    let trail: Trail = text.parse().unwrap();
    assert_eq!(trail.to_string(), text);
    let replayed = trail.replay(&Program::default()).unwrap();
    assert_eq!(replayed.finding, None);
    let commits = replayed.trace.iter().filter(|(_, event)| event.to_string().contains("commit")).count();
    assert!(commits > 0, "{:#?}", replayed.trace);
    let without_sync: Trail = text.replace("sync n2\n", "").parse().unwrap();
    assert!(without_sync.replay(&Program::default()).unwrap_err().contains("no such message was sent"));
    assert!("ios-exploration 1\nstand 1.m0\n".parse::<Trail>().unwrap_err().starts_with("line 2: "));
}

#[test]
fn ignored_fields_exist_in_node() {
    let InitialCluster { members, env } = setup(1, 0).bootstrap().unwrap();
    let leader =
        &members[0].successors_unguarded(&Event::Campaign { view: View { round: 1, node: NodeId(0) } }, &env)[0].0;
    let text = leader.text();
    for (name, _) in IGNORED_FIELDS {
        assert!(text.contains(&format!(" {name}: ")), "no field of a node is called {name} any more");
    }
}
