//! Tests of the report's text, and of the verdict on a history with a lost write.

use super::*;
use expect_test::expect;
use iosdb_checker::history::{CommandReply, Outcome, StoreCommand};

fn example_report() -> Report {
    let injection = |fault, began_at, outcome| FaultRecord {
        fault,
        began_at: Time(began_at),
        recovered_at: Time(began_at + 5),
        outcome,
    };
    Report {
        seed: 7,
        nodes: 3,
        duration: Nanos::secs(61),
        faults: vec![Fault::Kill, Fault::SlowNetwork, Fault::ClockJump, Fault::BitFlip],
        injections: vec![
            injection(Fault::Kill, 10, FaultOutcome::TookEffect("n0 was down".to_owned())),
            injection(Fault::SlowNetwork, 20, FaultOutcome::NoEffect("nothing was sent".to_owned())),
            injection(Fault::ClockJump, 30, FaultOutcome::Skipped("there is no library".to_owned())),
        ],
        counts: OutcomeCounts { done: 900, done_through_etcd: 440, not_done: 2, unknown: 3 },
        longest_gap: (Nanos::millis(1234), Time(17)),
        longest_recovery: Nanos::millis(456),
        write_once_keys: 45,
        watched_changes: 900,
        locks_and_leases: LockAndLeaseCounts { lock_holds: 80, rejected_writes: 70, leases: 60 },
        linearizability: "905 operations are linearizable, by revision".to_owned(),
        soak: None,
        versions: None,
        verdict: RunVerdict::Ok,
        saved_directory: None,
    }
}

#[test]
fn a_report_counts_effective_faults_and_lists_the_others() {
    expect![[r#"
        FAULT       TRIED  TOOK EFFECT  LAST OUTCOME
        kill        1      1            n0 was down
        slow        1      0            nothing was sent
        clock-jump  0      0            there is no library
        flip        0      0            not reached

        3 members, 2 faults in 61.0 s, seed 7
        operations: 900 completed, 2 failed, 3 with an unknown outcome
        operations completed through the etcd API: 440
        longest time without a reply: 1.2 s, during the fault kill; longest recovery after a fault: 0.5 s
        write-once keys whose put was acknowledged: 45
        changes that every watch received: 900
        locks taken: 80; writes under a released lock, all rejected: 70; leases: 60
        history: 905 operations are linearizable, by revision
        verdict: ok
    "#]]
    .assert_eq(&example_report().to_text());
    let ineffective_faults = ["slow (nothing was sent)", "clock-jump (there is no library)", "flip (not reached)"];
    assert_eq!(example_report().ineffective_faults(), ineffective_faults);
    let value = example_report().to_json();
    assert_eq!((&value["verdict"], &value["faults"][0]["took_effect"]), (&"ok".into(), &1.into()));
}

#[test]
fn a_lost_acknowledged_write_is_a_violation() {
    let mut history = History::new();
    let put = history.invoke(1, 0, vec![StoreCommand::Put { key: "k".into(), value: "v".into() }]);
    history.end(
        2,
        put,
        Outcome::Done { revision: Some(1), answers: vec![CommandReply::Written { modified: Some(1) }] },
    );
    assert_eq!(check_history(&history), Ok("1 operations are linearizable, by revision".to_owned()));
    let get = history.invoke(3, 1, vec![StoreCommand::Get { key: "k".into() }]);
    history.end(4, get, Outcome::Done { revision: Some(1), answers: vec![CommandReply::Missing] });
    let error = check_history(&history).unwrap_err();
    assert!(error.starts_with("the history is not linearizable: ") && error.contains("process 1 asks"), "{error}");
}
