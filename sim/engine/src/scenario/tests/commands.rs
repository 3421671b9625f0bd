//! Tests of the interactive client's commands in scenarios.

use super::assert_rejected;
use crate::{
    Oracle, Scenario,
    explanation::narrate,
    shrink::{SHRINK_BUDGET_EVENTS, shrink},
    world::{World, run},
};
use iosdb_store::text;

/// The name of each command, an example, and the text for `docs/reference/scenarios.md`.
pub(super) const COMMANDS: &[(&str, &str, &str)] = &[
    ("put", "c0 put k a expect ok", "Writes a value. Accepts `--lease` and `--sequential`."),
    ("update", "c0 update A 1 expect ok", "Is another name for `put`."),
    ("get", "c0 get k expect missing", "Returns the value. `--at REVISION` reads the value at an earlier revision."),
    (
        "delete",
        "c0 delete k expect false",
        "Deletes the key, and returns whether it existed. With `--prefix`, returns the number of deleted keys.",
    ),
    ("exists", "c0 exists k expect false", "Returns `true` or `false`."),
    ("cas", "c0 cas k a b expect false", "Writes `b` if the value is `a`. Returns whether it wrote."),
    ("incr", "c0 incr n 5 expect 5", "Adds to a number, and returns the sum."),
    (
        "if",
        "c0 if version(k) = 0 then put k a else get k expect true",
        "Runs a transaction, and returns whether its conditions were true.",
    ),
    ("count", "c0 count --prefix app/ expect 0", "Returns the number of keys."),
    (
        "ls",
        "c0 ls app/ --limit 10 expect 0",
        "Reads the keys with a prefix and their values. Returns the number of keys.",
    ),
    (
        "print",
        "c0 put a 1; put b 2\nc0 print expect \"a, 1 | b, 2\"",
        "Reads all keys and their values, like `ls` without a prefix.",
    ),
    ("compact", "c0 put k a\nc0 compact 2 expect ok", "Discards the history before a revision."),
    ("watch", "c1 watch k expect 1\nc0 put k a", "[Watches](#watches-and-leases) a prefix, or one `--key`."),
    ("lease grant", "c0 lease grant 2s as $job expect ok", "Creates [a lease](#watches-and-leases), and names it."),
    (
        "lease refresh",
        "c0 lease grant 2s as $a\nc0 lease refresh $a expect ok",
        "Renews the lease once. Fails if the lease has expired or was revoked.",
    ),
    (
        "lease keep",
        "c0 lease grant 2s as $a\nc0 lease keep $a expect ok",
        "Keeps renewing the lease until the client crashes.",
    ),
    (
        "lease revoke",
        "c0 lease grant 2s as $a\nc1 lease revoke $a expect ok",
        "Revokes the lease, and deletes its keys.",
    ),
    (
        "lease show",
        "c0 lease grant 2s as $a\nc1 lease show $a expect ok",
        "Looks up the lease. Fails if the lease has expired or was revoked.",
    ),
    ("lease ls", "c0 lease ls expect 0", "Returns the number of leases."),
    (
        "lock",
        "c0 lock x ttl=1s expect ok",
        "Waits for [a lock](../recipes/locks.md), and keeps it alive. `ttl` is 3s by default.",
    ),
    ("unlock", "c0 lock x\nc0 unlock x expect ok", "Releases the lock. Fails if the client has already lost the lock."),
];

fn parse(text: &str) -> Scenario {
    let scenario: Scenario = format!("{text}\nliveness off").parse().unwrap_or_else(|error| panic!("{text}: {error}"));
    assert_eq!(scenario.to_string().parse().as_ref(), Ok(&scenario));
    scenario
}

#[test]
fn every_command_of_the_client_is_printed_explained_and_checked() {
    for command in text::COMMANDS {
        assert!(COMMANDS.iter().any(|row| row.0 == command.name), "add an example of {}", command.name);
    }
    for (name, example, _) in COMMANDS {
        let line = example.lines().find(|line| line[3..].starts_with(name)).expect(name);
        let explanation = narrate(&mut World::default(), "a test", &parse(example), None);
        assert!(explanation.outcome.violation.is_none() && explanation.text.contains(line), "{}", explanation.text);
        assert!(explanation.outcome.checks.get(Oracle::Model) > 0, "{name}");
        let reversed = example.replace(&line[line.find(" expect ").expect(name)..], " expect fail");
        assert_eq!(
            run(&parse(&reversed)).violation.map(|violation| violation.oracle),
            Some(Oracle::Assertion),
            "{reversed}"
        );
    }
}

#[test]
fn commands_mix_with_each_other_with_faults_and_with_workloads() {
    for text in [
        "c0 put k {\"a\": \"b # c\"}\nc1 get k expect {\"a\": \"b # c\"} within=1s # a comment",
        "c0 put k '$a b'\nc1 get k expect '$a b'\nc1 if version(k) = 0 then incr n else get k expect 'false; $a b'",
        "c0 incr n expect 1\nwhen leader chooses index=2 crash it power\nc1 incr n expect 2\nc1 get n expect 2",
        "c0 put q/ a --sequential\nc1 put q/ b --sequential\nc0 delete --prefix q/ expect 2\nc1 ls expect \"\"",
        "c0 put k a\nc0 put k b\nc0 get k --at 2 expect a\nc0 compact 3\nc1 watch k --from=2 expect fail",
        "c0 lease grant 1h as $a\nc0 put k a --lease=$a\nc1 if lease(k) = $a then delete k expect true",
        "c0 lease grant 100ms as $a\nwait 1s\nc0 lease refresh $a expect fail\nc0 put k a --lease $a expect fail",
        "c1 watch --key k expect \"put k, a\" within=1s\nc0 put k a; put k2 a\nwait 2s\nc0 put k b",
        "at 1s c0 watch k expect 1\npartition c0 | rest for=5s\nc1 put k a",
        "c0 lock x ttl=1s\nc1 watch x/ expect 1\nc1 ls x/ expect 1\ncrash c0\nwait 2s",
        "at 1s c0 incr n expect unknown\nat 1001ms crash c0",
        "workload ops=30 watches=1\nc0 delete --prefix k\nc0 put z 1; get z expect \"OK; 1\"",
    ] {
        let outcome = run(&text.parse().unwrap());
        assert_eq!(outcome.violation, None, "{text}");
        let assertions = parse(text).plan.iter().filter(|line| line.action.expectation().is_some()).count();
        assert_eq!(outcome.checks.get(Oracle::Assertion), assertions as u64, "{text}");
    }
}

#[test]
fn a_failure_with_a_lease_shrinks_to_the_lines_that_it_needs() {
    let needed = "c0 lease grant 9s as $a\nc0 put k 1 --lease $a\nc0 incr k expect 3\n";
    let scenario = parse(&format!("c1 watch\nc1 incr other\n{needed}"));
    let shrunk = shrink(&scenario, SHRINK_BUDGET_EVENTS, &mut World::default()).unwrap();
    assert_eq!(shrunk.scenario.plan, parse(needed).plan);
}

#[test]
fn mistakes_in_commands_are_rejected_with_hint() {
    for (line, problem) in [
        ("wacth k", "unknown command \"wacth\"; did you mean \"watch\"?"),
        ("put k expect ok", "put takes 2 words, [key] [value], not 1; for an empty word, write \"\""),
        ("put k a --lease $job", "no line grants $job; add \"c0 lease grant 2s as $job\""),
        ("lease keep job", "\"job\" is not the id of a lease; after \"lease grant 2s as $job\", write $job"),
        ("lease grant 2s as job", "a lease is named as in \"lease grant 2s as $job\""),
        ("delete --all", "a scenario has no option --all; quote it if it is data"),
        ("get k --read stale", "the kind of read comes first, as in \"c0 stale get k\""),
        ("stale incr n", "\"incr n\" writes, so it cannot be a stale read"),
        ("incr n; put n 1", "one request cannot write a key twice; give each write its own line"),
        ("incr n expect true", "this request can expect a number, ok, fail, not-done or unknown"),
        ("watch k expect put k, a", "expect takes one word; put a value with spaces in quotes"),
        ("watch a b", "expected watch [PREFIX] or watch --key KEY, and perhaps --from REVISION"),
        ("get {a expect \"\\x7d\"", "quote the word that begins with a bracket"),
    ] {
        assert_rejected(&format!("c0 {line}"), &format!("line 2: {problem}"));
    }
    let too_early = run(&parse("c0 put k a --lease $a\nc0 lease grant 1s as $a")).violation.unwrap();
    assert!(too_early.text.contains("has not been granted"), "{too_early}");
}
