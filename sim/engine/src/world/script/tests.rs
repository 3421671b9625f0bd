//! Tests of handwritten scenarios with assertions.

use crate::{Oracle, world::run};

#[test]
fn true_assertions_pass() {
    for text in [
        "cluster members=5\npartition leader follower c0 | rest\nc0 put k a expect fail\nexpect leader new",
        "at 1s c0 put k a\nat 1s partition leader | rest for=1s\nat 2s c0 get k expect a",
        "c0 lock x\nc1 lock x expect fail within=1s\nc1 lock y expect ok\nc0 unlock x\nc1 lock x expect ok",
        "network drop=1%\nat 1.5s c0 update A 1; get A expect 1\npartition leader|rest",
        "c0 put k a\ncrash all for=7s\nc0 get k expect a within=10s",
        "unsafe\nc0 put k a\ncrash all power\npartition c0 | rest",
        "c0 lock x ttl=1s\ncrash c0\nc1 lock x expect ok\nc1 put k a\nc1 count expect 2",
        "c0 put k a\nwipe leader\nexpect leader new within=3s\nc1 get k expect a",
        "c0 put k a\nreplace follower for=100ms times=5\nwait 2s\ncrash leader\nc1 get k expect a",
        "c0 put k a\nreplace auto leader 200ms\nwait 4s\ncrash leader\nc1 get k expect a",
        "c0 put account/a 1\nc0 put guarded 2\nc0 put guarded 1\nc1 count expect 2",
        "unsafe\ndisk sync=off\nc0 put k a\ncrash all for=1s\nc1 get k expect a",
    ] {
        let outcome = run(&text.parse().unwrap());
        assert_eq!(outcome.violation, None, "{text}");
        assert_eq!(outcome.checks.get(Oracle::Assertion), text.matches("expect").count() as u64, "{text}");
    }
}

#[test]
fn false_assertions_and_idle_lines_are_violations() {
    for (text, fact) in [
        ("c0 put k a\nc0 get k expect b", "the reply is \"a\""),
        ("c0 put k a expect fail", "is acknowledged"),
        ("c0 put k a within=1ms", "no reply in time"),
        ("c0 cas k a b expect ok", "the reply is \"false\""),
        ("pause c0\nc0 get k expect missing", "no reply in time"),
        ("crash leader power\nexpect leader within=10ms", "no member leads"),
        ("crash follower\nexpect leader new within=1s", " leads"),
        ("crash n0\nwait 2s\ntransfer leader n0", "it was rejected"),
        ("wipe leader\nwipe leader", "add the line \"unsafe\""),
        ("wipe follower\nreplace leader", "add the line \"unsafe\""),
        ("heal", "no link is cut"),
        ("partition c0 | c1", "clients have no links"),
        ("isolate leader for=0s", "its duration is zero"),
        ("slow leader disk 0s", "its delay is zero"),
        ("jump leader 0s", "its delay is zero"),
        ("skew leader 0", "this rate already"),
        ("restart n0", "the member is running"),
        ("lie n0", "add the line \"unsafe\""),
        ("c0 unlock x", "has not requested the lock"),
        ("after c0.1 c1 get k expect a", "never happened"),
    ] {
        let violation = run(&text.parse().unwrap()).violation.expect(text);
        assert!(violation.oracle == Oracle::Assertion && violation.text.contains(fact), "{text}: {violation}");
    }
}

#[test]
fn an_unsafe_run_fails_without_an_assertion() {
    for (lines, oracle) in [
        ("c0 put k a\nwipe n0\nwipe n1", Oracle::Liveness),
        ("c0 put k a\ncrash all power for=1s", Oracle::Linearizability),
        ("c0 lock x ttl=60s\ncrash all power for=1s\nc1 lock x", Oracle::Lock),
        ("cluster capacities=off\nc0 lock x ttl=60s\ncrash all power for=1s\nc1 get k", Oracle::Read),
    ] {
        let violation = run(&format!("unsafe\ndisk sync=off\n{lines}").parse().unwrap()).violation.expect(lines);
        assert_eq!(violation.oracle, oracle, "{violation}");
    }
}

#[test]
fn expectations_see_nested_conditions_late_events_and_failed_openings() {
    for (lines, holds) in [
        ("c0 if version(k) = 0 then cas k a b expect ok", false),
        ("c0 watch k expect fail\ncrash c0", false),
        ("c0 watch k expect ok\ncrash c0", true),
        ("c0 put k a\ncrash all\nc0 watch k expect not-done", true),
        (
            "c0 lease grant 5s as $a\nc0 put k a --lease $a\nc2 watch j expect 0\nc1 watch k expect 0\n\
             partition c2 | rest\nc0 put j a",
            false,
        ),
    ] {
        let violation = run(&lines.parse().unwrap()).violation;
        assert_eq!(violation.map(|violation| violation.oracle.name()), (!holds).then_some("assertion"), "{lines}");
    }
}
