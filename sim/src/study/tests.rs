//! Tests with small studies: determinism, the published results, and every output format.

use super::{
    findings::{Finding, findings},
    setup::MODES,
    *,
};
use iosdb_core::Span;

fn small_plan(parts: &[Part], nodes: &[u8]) -> Plan {
    Plan {
        parts: parts.to_vec(),
        nodes: nodes.to_vec(),
        modes: MODES.to_vec(),
        tries: 1,
        conditions: Conditions { duration: Span::secs(2), ..Conditions::default() },
        seed: 7,
    }
}

#[test]
#[ignore = "nightly"]
fn study_depends_on_seed_but_not_on_thread_count() {
    let plan = small_plan(&[Part::Grid], &[3]);
    let one_thread = plan.clone().run(1, &|| {});
    assert_eq!(one_thread, plan.clone().run(3, &|| {}));
    assert_ne!(one_thread.digest(), Plan { seed: 8, ..plan }.run(1, &|| {}).digest());
}

#[test]
#[ignore = "nightly"]
fn results_match_published_quorum_thrifty_and_delegation_claims() {
    let study = small_plan(&[Part::Grid], &[3, 5, 9]).run(2, &|| {});
    let majority = |nodes, mode| study.cell(nodes, Setup::majority(nodes), mode).unwrap();
    for mode in MODES {
        // Five nodes, with a phase 2 quorum of one node or of three.
        let (q2_of_1, q2_of_3) = (study.cell(5, 1, mode).unwrap(), majority(5, mode));
        assert!(q2_of_1.throughput() > q2_of_3.throughput(), "{}", mode.name);
        assert!(q2_of_1.latency[0] < q2_of_3.latency[0], "{}", mode.name);
    }
    let [simple, thrifty, delegated] = [MODES[0], MODES[1], MODES[2]];
    let median_ms = table::millis(majority(5, simple).latency[0]);
    assert!((40.0..60.0).contains(&median_ms), "two round trips plus transmission time, not {median_ms} ms");
    // The bytes that the leader sends per commit. The payload of a request has 464 bytes.
    let leader_bytes = |nodes, mode| majority(nodes, mode).per_commit(majority(nodes, mode).leader_sent_bytes);
    assert!(
        (4.0 * 464.0..5.0 * 600.0).contains(&leader_bytes(5, simple)),
        "four copies of the value, not {}",
        leader_bytes(5, simple)
    );
    assert!(
        (4.0 * 464.0..5.0 * 600.0).contains(&leader_bytes(9, thrifty)),
        "four copies, not {}",
        leader_bytes(9, thrifty)
    );
    assert!(majority(9, thrifty).throughput() > majority(9, simple).throughput());
    assert!((464.0..2.0 * 464.0).contains(&leader_bytes(9, delegated)), "one copy, not {}", leader_bytes(9, delegated));
    assert!(findings(&study).iter().all(|finding| finding.holds), "{:?}", findings(&study));
}

#[test]
fn failed_claim_is_reported() {
    let mut study = small_plan(&[Part::Grid], &[3]).run(2, &|| {});
    study.runs.iter_mut().for_each(|run| run.figures.commits = 5);
    let findings: Vec<Finding> = findings(&study);
    assert!(!findings[0].holds, "{findings:?}");
    assert!(table::text(&study, &findings).contains("FAILS"));
    assert!(page::html(&study, &findings).contains("fails"));
}

#[test]
#[ignore = "nightly"]
fn clients_are_answered_again_after_the_leader_is_lost() {
    let plan = Plan {
        modes: vec![MODES[0]],
        conditions: Conditions { duration: Span::secs(5), ..Conditions::default() },
        ..small_plan(&[Part::Outages, Part::Followers], &[])
    };
    let study = plan.run(2, &|| {});
    let leader_lost = |run: &&Run| matches!(run.setup.fault, Fault::LeaderKilled | Fault::LeaderMute);
    assert!(study.part(Part::Outages).filter(leader_lost).all(|run| run.figures.elections > 0), "no new leader");
    assert!(findings(&study).iter().all(|finding| finding.holds), "{:?}", findings(&study));
}

#[test]
#[ignore = "nightly"]
fn text_csv_and_html_contain_every_run() {
    let study = small_plan(&[Part::Grid, Part::Followers], &[3, 4]).run(2, &|| {});
    let findings = findings(&study);
    let text = table::text(&study, &findings);
    assert!(text.contains("commits/s") && text.contains("healthy") && text.contains("digest"), "{text}");
    let csv = table::csv(&study);
    let columns = |line: &str| line.split(',').count();
    assert_eq!(csv.lines().count(), 1 + study.runs.len());
    assert!(csv.lines().all(|line| columns(line) == columns(csv.lines().next().unwrap())), "{csv}");
    let page = page::html(&study, &findings);
    assert!(page.contains("<svg") && page.contains("<table>") && !page.contains("http"), "{page}");
    assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
}
