//! Tests of the text format: round trips, and the messages for invalid input.

mod commands;
mod reference;
mod templates;

use super::*;

/// Contains every directive and every action.
const EVERYTHING: &str = r##"ios-scenario 1
expect violation agreement
CLUSTER
seed 20931
network delay=2ms drop=1000 duplicate=20 reorder=3 late=4 late_by=1s..2s damage=5 queue=64
client-network delay=1ms..2ms
order priorities links step=20ms
disk latency=1ms..2ms lost=0 torn=1000000 slow=7 slow_by=9ms
clocks n0=200 n4=-300
WORKLOAD
at 1ms c0 put k1 a
at 1ms c2 put "\x00 \"\\\n\xff" ""
at 1ms c1 participant get k1
at 1ms c1 stale count ; get k1
at 1ms c0 ls k --limit 5; put j {"a": "b # expect c"}; if value(prefix "a b") = 'x "y' then incr n
after c0.1 c1 cas k1 a b ; get k1 ; exists "#" ; count ; delete ";"
at 12ms partition n0 c0 | n2 n3 n4 oneway for=10ms
at 13ms partition n0 | n1 | n2
when n3 sends Prepare crash n3 power
before any sends Chosen to=n1 view=3.n0 index=7 nth=2 in=5ms crash it process for=80ms
when leader receives Accepted from=n2 pause leader for=1ms
when any leads nth=2 isolate it for=9ms
when any outputs nth=100 crash all power for=1s
at 20ms crash all process
at 20ms stop leader for=5ms
at 20ms transfer leader
at 20ms transfer n1 n2
at 20ms restart n1
at 20ms pause n2
at 20ms resume n2
at 20ms pause c0 for=20ms
at 20ms disconnect c1
at 20ms crash c2
at 20ms close c1
at 20ms cut n0>c1
at 20ms cut n0>n1 for=1ms
at 20ms cut n0>n1 n1>n0 n2>c0 for=1ms times=3 gap=2ms
at 20ms partition n0 | n1 oneway for=1ms times=3 gap=2ms
at 20ms isolate n1 for=1ms times=20 gap=1ms
at 20ms clog n0>n1
at 20ms clog n0>n1 c2>n0 for=1ms times=2 gap=1ms
at 20ms rerank
at 20ms rot n4 body index=7 bit
at 20ms rot n4 slot whole
at 20ms rot n4 identity zero
at 20ms rot n4 body misdirected
at 20ms rot n4 snapshot unreadable
at 20ms full n1 for=30ms
at 20ms full n1 blocked
at 20ms wipe n0
at 20ms fail n1 for=10ms
at 20ms mend n1
at 20ms upgrade n1
at 20ms downgrade n1
at 20ms lie n1
at 20ms copy n1
at 20ms restore n1
at 20ms clone leader
at 20ms skew n3 -400
at 20ms jump n3 2s
at 20ms jump leader -500us for=7ms
at 20ms jump n0 1s for=7ms times=5 gap=3ms
at 20ms date -45s n0 n1 for=1s
at 20ms inspect n2
at 20ms miscount leader for=7ms
at 20ms flip leader
at 20ms outbid 65534
at 20ms reject leader
at 20ms echo Promise
at 21ms change leader quorum=fixed:2 window=4 lease=300ms/500ppm
at 22ms change n1 lease=off
at 22ms change n1 window=3 level=2
at 23ms replace n0 for=10ms times=3 gap=10ms
at 23ms replace auto n1 200ms
at 24ms members n0 n2 for=1ms times=3 gap=10ms
at 25ms reconfigure until=2 every=10ms window=3
at 20ms slow n3 disk 40ms for=2s
at 20ms slow leader links 4ms
at 20ms hold
at 20ms load writes=20 value=4000 over=1s
at 20ms narrow leader links 50000 for=1s
at 80ms heal
partition leader follower follower c0 | rest
at 90ms wait 1s
at 90ms expect leader n0 n1 within=1s
expect leader new
c0 get k expect "ok" within=5ms
c0 get k expect missing
c0 lock x ttl=1s expect fail
c0 unlock x
set delay n1>n4 Accept view=1.n0 index=7 40ms
set drop any>n2 any nth=3
set duplicate c0>any Request 1s
set sync n2 nth=9 lost
set sync n2 nth=10 40ms
set sync n2 nth=11 torn
set sync n2 nth=12 kept
run 3s
liveness core=n1,n2,n3,n4 within=5s
"##;

/// The lines `CLUSTER` and `WORKLOAD` are too long for the text above. They replace the placeholders of the same name.
const CLUSTER: &str = "cluster nodes=5 quorum=fixed:2 window=1 clients=3 \
    known_members=2 session_ttl=500ms client_retry=100ms client_deadline=1s heartbeat=20ms \
    election_timeout=200ms max_batch=1 max_batch_bytes=512 batch_interval=1ms elect_at_bootstrap=off \
    explicit_commit=off \
    thrifty=on delegate=2 participant=forward participant_read=on queue_max=4 reads_max=5 \
    segment_bytes=65535 segment_records=64 seal=eager seal_idle=7ms";

const WORKLOAD: &str = "workload ops=200 keys=8 reads=10% participant=20% stale=30% deletes=0% cas=20% multi=0% \
    value=1 think=0s..20ms in_flight=64";

#[test]
fn scenario_with_every_directive_round_trips() {
    let text = EVERYTHING.replace("CLUSTER", CLUSTER).replace("WORKLOAD", WORKLOAD);
    let scenario: Scenario = text.parse().unwrap();
    assert_eq!(scenario.to_string(), text);
    let operator = "at 1s start n0 new n0 n1 token=7 opening=2s moved renamed force repeat\n\
         at 1s add n1\nat 1s add-learner n1\n\
         at 1s takeover n0\nat 1s backup n0\nat 1s unpack n0\nat 1s lose-network n0\n";
    let printed = format!("lifecycle\n{operator}").parse::<Scenario>().unwrap().to_string();
    assert!(printed.contains(operator), "{printed}");
    let text = text + operator;
    for name in faults::NAMES {
        let form = name.replace("cX", "c");
        assert!(text.lines().any(|line| format!("{line} ").contains(&format!(" {form}"))), "no line uses {name}");
    }
    let others = [
        "cluster lease=100ms/500ppm\nseed 0",
        "seed 0\norder priorities nodes step=7us",
        "seed 0\norder slow-link n2>n0 40ms",
    ];
    for lines in others {
        let text = format!("ios-scenario 1\nexpect ok\n{lines}\nrun 2s\n");
        assert_eq!(text.parse::<Scenario>().unwrap().to_string(), text);
    }
}

#[test]
fn gap_of_repeated_fault_defaults_to_its_duration() {
    let text = "ios-scenario 1\norder independent\nat 1ms cut n0>n1 times=3 for=5ms";
    let scenario: Scenario = text.parse().unwrap();
    assert_eq!(scenario.plan[0].to_string(), "at 1ms cut n0>n1 for=5ms times=3 gap=5ms");
    assert_eq!(scenario.order, Order::Independent);
}

#[test]
fn whitespace_comments_and_explicit_defaults_are_ignored() {
    let verbose = "\n# A story.\nios-scenario 1 # the first\n\n  expect ok\ncluster nodes=3   quorum=majority # three\n\
                   seed 0x10\n\
                   when any leads nth=1 crash it power\nrun 2s\nliveness within=20s\n";
    let plain = "ios-scenario 1\nexpect ok\nseed 16\nwhen any leads crash it power\nrun 2s\n";
    let scenario: Scenario = verbose.parse().unwrap();
    assert_eq!(scenario.to_string(), plain);
    assert_eq!(Ok(scenario), plain.parse());
    assert_eq!("ios-scenario 1".parse(), Ok(Scenario::default()));
}

/// Asserts that parsing the header followed by `lines` fails with the message `problem`.
#[track_caller]
fn assert_rejected(lines: &str, problem: &str) {
    let error = format!("ios-scenario 1\n{lines}").parse::<Scenario>().unwrap_err();
    assert_eq!(error.to_string(), problem);
}

#[test]
fn misspelt_words_are_rejected_with_their_line_and_a_suggestion() {
    assert_rejected("seed 1\nclutser nodes=3", "line 3: unknown directive \"clutser\"; did you mean \"cluster\"?");
    assert_rejected("cluster nodse=3", "line 2: unknown key \"nodse\"; did you mean \"nodes\"?");
    assert_rejected("cluster application=none", "line 2: unknown key \"application\"; see docs/reference/scenarios.md");
    assert_rejected("at 1ms crahs n1 power", "line 2: unknown action \"crahs\"; did you mean \"crash\"?");
    assert_rejected("at 1ms crash n1 pwoer", "line 2: unknown kind of crash \"pwoer\"; did you mean \"power\"?");
    assert_rejected("when n1 sneds Prepare crash n1 power", "line 2: unknown event \"sneds\"; did you mean \"sends\"?");
    assert_rejected(
        "when n1 sends prepar crash n1 power",
        "line 2: unknown kind of message \"prepar\"; did you mean \"Prepare\"?",
    );
    assert_rejected("at 1ms clgo n0>n1", "line 2: unknown action \"clgo\"; did you mean \"clog\"?");
    assert_rejected("at 1ms cut n0>n1 tmies=4", "line 2: unknown key \"tmies\"; did you mean \"times\"?");
    assert_rejected(
        "order prioritise links step=1ms",
        "line 2: unknown order \"prioritise\"; did you mean \"priorities\"?",
    );
    assert_rejected(
        "order priorities lniks step=1ms",
        "line 2: unknown priority scope \"lniks\"; did you mean \"links\"?",
    );
    assert_rejected("at 1ms c0 pu k v", "line 2: unknown command \"pu\"; did you mean \"put\"?");
    assert_rejected("expect violation agremeent", "line 2: unknown oracle \"agremeent\"; did you mean \"agreement\"?");
    assert_rejected("set dlay n0>n1 Accept 4ms", "line 2: unknown decision \"dlay\"; did you mean \"delay\"?");
}

#[test]
fn a_natural_guess_gets_a_hint_with_or_without_a_condition() {
    let error = "line 2: unknown action \"kill\"; to kill a member's process, write: crash leader";
    assert_rejected("kill leader", error);
    assert_rejected("at 1s kill n0", error);
    assert_rejected("put k a", "line 2: unknown action \"put\"; to send a request, begin with a client: c0 put k a");
}

#[test]
fn malformed_lines_are_rejected() {
    assert_rejected("cluster nodes=x", "line 2: nodes: \"x\" is not a whole number from 0 to 255");
    assert_rejected("cluster nodes=3 nodes=4", "line 2: nodes is set twice");
    assert_rejected(
        "seed -1",
        "line 2: \"-1\" is not a seed: expected a whole number below 2^64, such as 42 or 0x51c3",
    );
    assert_rejected("seed 1\nseed 2", "line 3: \"seed\" may occur only once, and is already in line 2");
    assert_rejected(
        "at 5 heal",
        "line 2: \"5\": a duration is a whole number and a unit, such as 50ms; units are s, ms, us, ns",
    );
    assert_rejected("at 5ms", "line 2: expected an action, found the end of the line");
    for timer in ["heartbeat", "scrub_pause", "clock_comparison"] {
        assert_rejected(&format!("cluster {timer}=1ns"), &format!("line 2: {timer}=1ns is shorter than 1ms"));
    }
    assert_rejected("c0 get k expect fail within=0s", "line 2: within=0s leaves no time for a reply");
    assert_rejected(
        "crash n0 for=1s times=2",
        "line 2: this action does not support times=; write the line several times instead",
    );
    assert_rejected("c0 lock \"\"", "line 2: a lock needs a name");
    assert_rejected("at 5ms heal now", "line 2: unexpected word: now");
    assert_rejected("at 5ms \"heal\"", "line 2: \"heal\" must not be quoted; expected an action");
    assert_rejected("network delay=5ms..1ms", "line 2: delay: the range 5ms..1ms begins above its end");
    assert_rejected("workload reads=30", "line 2: reads: \"30\" is not a percentage such as 30%");
    assert_rejected("at 1ms c0 put k \"v", "line 2: the quote \" is not closed");
    assert_rejected("at 1ms clog n0", "line 2: \"n0\" is not a link, such as n0>n1");
    assert_rejected("at 1ms cut for=1ms", "line 2: \"for=1ms\" is not a link, such as n0>n1");
    assert_rejected(
        "at 1ms reconfigure window=2",
        "line 2: expected until=EPOCH every=TIME, in this order and before the settings",
    );
    assert_rejected("at 1ms cut n0>n1 times=2", "line 2: times=K needs for=TIME, the duration of each repetition");
    assert_rejected(
        "at 1ms isolate n0 for=1ms gap=2ms",
        "line 2: gap=TIME is the pause between repetitions, so it needs times=K",
    );
    assert_rejected(
        "at 1ms jump n0 +2",
        "line 2: \"+2\": a duration is a whole number and a unit, such as 50ms; units are s, ms, us, ns",
    );
    assert_rejected(
        "order priorities links",
        "line 2: expected step=TIME, the difference in delay between adjacent priorities",
    );
    assert_rejected("after c0 heal", "line 2: \"c0\" is not an operation of a client, such as c0.1");
    assert_rejected(
        "when n1 sends Prepare view=3 heal",
        "line 2: \"3\" is not a view, such as 3.n0, or 1:3.n0 in epoch 1",
    );
    assert_rejected("set sync n1 lost", "line 2: expected nth=K after the node, to select its K-th disk operation");
    assert_rejected("ios-scenario 1", "line 2: \"ios-scenario 1\" must be the first directive, and occur only once");
    assert_eq!(
        "ios-scenario 2".parse::<Scenario>().unwrap_err().to_string(),
        "line 1: format 2 is unknown; this version of the simulator reads format 1"
    );
    assert_eq!(
        "# nothing".parse::<Scenario>().unwrap_err().to_string(),
        "line 1: the scenario is empty; try the line: c0 put k a"
    );
}

#[test]
fn contradictory_settings_are_rejected_at_their_line() {
    assert_rejected("cluster nodes=0", "line 2: nodes=0 is not within 1 to 16");
    assert_rejected(
        "cluster nodes=5 quorum=fixed:6",
        "line 2: quorum system fixed:6 of 5 members is impossible: no phase 2 quorum can have that many \
         members, so nothing could ever be chosen; K must be from 1 to 5",
    );
    assert_rejected("cluster heartbeat=0s", "line 2: option heartbeat: must be longer than zero");
    assert_rejected("cluster window=0", "line 2: window 0 is not within 1 to 4096");
    assert_rejected("network drop=1000001", "line 2: drop=1000001 is above 1000000; the unit is parts per million");
    assert_rejected("clocks n0=1 n0=2", "line 2: the clock of n0 is set twice");
    assert_rejected("workload ops=9 deletes=60% cas=60%", "line 2: deletes and cas add up to more than 100%");
    assert_rejected("workload ops=9 focus=leases", "line 2: this focus needs random_clients");
    assert_rejected(
        "cluster request_keys=2\nworkload ops=9",
        "line 3: a lowered request_keys needs multi=0%, because the check of linearizability does not model that limit",
    );
}

#[test]
fn impossible_plans_are_rejected_at_their_line() {
    assert_rejected("\nat 1ms crash n3 power", "line 3: there is no n3: the cluster has 3 members, counted from n0");
    assert_rejected(
        "at 1ms c2 get k\ncluster clients=2",
        "line 2: there is no c2: the cluster has 2 clients, counted from c0",
    );
    assert_rejected(
        "at 1ms crash it power",
        "line 2: \"it\" names the member that had the triggering event, so it needs \"when\" or \"before\"",
    );
    assert_rejected("at 3s heal\nrun 2s", "line 2: 3s is after the end of the run, 2s");
    assert_rejected("at 1ms partition n0 n1", "line 2: a partition needs at least two groups, as in n0 n1 | n2");
    assert_rejected("at 1ms partition n0 n1 | n1 n2", "line 2: n1 is in two groups");
    assert_rejected("at 1ms cut n0>n0", "line 2: n0 has no link to itself");
    assert_rejected("at 1ms clog n0>n1 n1>n0 n0>n1", "line 2: n0>n1 is listed twice");
    assert_rejected("at 1ms cut n0>n1 for=1ms times=1", "line 2: times=1 is not within 2 to 1000");
    assert_rejected(
        "at 1ms cut n0>n1 for=0s times=2 gap=1ms",
        "line 2: a repeated fault needs for=TIME and gap=TIME above zero",
    );
    assert_rejected("at 1ms reconfigure until=1 every=0s", "line 2: every=0s is shorter than 1ms");
    assert_rejected(
        "at 1ms reconfigure until=0 every=1ms",
        "line 2: a cluster begins in epoch 0, so until must be at least 1",
    );
    assert_rejected("network queue=0", "line 2: queue=0 is not within 1 to 4096");
    assert_rejected("order slow-link n0>n7 1ms", "line 2: there is no n7: the cluster has 3 members, counted from n0");
    assert_rejected("order slow-link n0>n0 1ms", "line 2: n0 has no link to itself");
    assert_rejected(
        "at 1ms rerank",
        "line 2: there are no priorities to change: this needs a line such as \"order priorities links step=20ms\"",
    );
    assert_rejected(
        "cluster lease=100ms/500ppm\nat 1ms jump n0 2s",
        "line 3: leases assume that clocks do not jump, so a jump needs lease=off or \"unsafe\"",
    );
    assert_rejected("at 1ms cut c0>c1", "line 2: clients have no links to each other, so there is no c0>c1");
    assert_rejected("when n0 leads nth=0 heal", "line 2: nth is counted from 1");
    assert_rejected(
        "when n0 sends Response to=n1 heal",
        "line 2: to= and from= apply only to messages between members",
    );
    assert_rejected(
        "when n0 sends Request heal",
        "line 2: members receive Requests and send Responses, not the other way round",
    );
    assert_rejected(
        "at 1ms wipe n0\nliveness within=9s",
        "line 2: n0 cannot recover from a wipe, so it must not be a stable member (liveness core=...)",
    );
    assert_rejected(
        "disk beyond=on",
        "line 2: beyond=on allows more disk corruption than the protocol survives, so it needs \"liveness off\"",
    );
    assert_rejected("at 1ms rot n0 identity index=1 bit", "line 2: an identity file has no index");
    assert_rejected(
        "at 1ms skew n0 200000",
        "line 2: a clock's rate error is at most 100000 ppm, or 999000 with \"unsafe\"",
    );
    assert_rejected(
        "liveness core=n0",
        "line 2: the stable members {n0} (liveness core=...) must contain a phase 1 and a phase 2 quorum",
    );
    assert_rejected("set drop n0>n9 any", "line 2: there is no n9: the cluster has 3 members, counted from n0");
    assert_rejected(
        "run 2x",
        "line 2: \"2x\": a duration is a whole number and a unit, such as 50ms; units are s, ms, us, ns",
    );
    assert_rejected("run 2h", "line 2: 7200s exceeds the maximum for a time in a scenario, 3600s");
    assert_rejected("run 9999s", "line 2: 9999s exceeds the maximum for a time in a scenario, 3600s");
}

#[test]
fn what_a_cluster_cannot_survive_needs_the_line_unsafe() {
    for lines in ["disk sync=off", "cluster quorum=explicit:q2=0/q1=1", "wipe n0\nwipe n1", "skew n0 -500000"] {
        assert!(lines.parse::<Scenario>().unwrap_err().message.contains("\"unsafe\""), "{lines}");
        let scenario: Scenario = format!("{lines}\nunsafe").parse().unwrap();
        assert_eq!(scenario.to_string().parse(), Ok(scenario));
    }
}

#[test]
fn the_plan_implies_clients_length_and_stable_members() {
    let plan = "at 5s c3 update A 1\nat 5s crash n1 for=1s\nat 1s wipe n4\ncluster";
    let explicit = format!("{plan} nodes=5 clients=4\nrun 8s\nliveness core=n0,n1,n2,n3").parse::<Scenario>().unwrap();
    assert_eq!(format!("{plan} members=5").parse(), Ok(explicit));
}

#[test]
fn workload_is_deterministic_and_within_bounds() {
    let workload = Workload { ops: 10, keys: 3, ..Workload::default() };
    let chooser = crate::choice::Chooser::new(5);
    assert_eq!((0..3).map(|client| workload.operation_count(client, 3)).collect::<Vec<_>>(), [4, 3, 3]);
    assert_eq!(workload.operation_count(0, 0), 0);
    let operations: Vec<Operation> = (1..=400).map(|number| workload.operation(chooser, 1, number)).collect();
    assert_eq!(operations[0], workload.operation(chooser, 1, 1));
    let count = |test: &dyn Fn(&StoreCommand) -> bool| {
        operations.iter().flat_map(|op| &op.commands).filter(|command| test(command)).count()
    };
    assert!(count(&|command| matches!(command, StoreCommand::Get(_))) > 50);
    assert!(count(&|command| matches!(command, StoreCommand::Put(..))) > 100);
    assert!(count(&|command| matches!(command, StoreCommand::Cas(..))) > 10);
    assert!(count(&|command| matches!(command, StoreCommand::Delete(_))) > 5);
    assert!(operations.iter().any(|operation| operation.commands.len() > 1));
}
