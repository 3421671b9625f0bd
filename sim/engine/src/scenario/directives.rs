//! The table of directives. A line begins with a directive or with an action.

/// The name, an example, and the text for `docs/reference/scenarios.md`.
pub(super) const DIRECTIVES: &[(&str, &str, &str)] = &[
    ("cluster", "cluster members=5 quorum=fixed:2", "Members, clients and [their settings](#cluster)."),
    ("at", "at 1s crash n0", "Acts at this time. `n0` usually leads within 50ms."),
    (
        "after",
        "at 1s c0 put k a\nafter c0.1 c1 get k",
        "Acts when this request of the client has ended, counted from 1.",
    ),
    ("when", "when any leads in=5ms crash it", "Acts just after [an event](#events)."),
    ("before", "before any sends Promise crash it", "Acts just before an event."),
    (
        "expect",
        "expect ok",
        "The verdict that `sim replay` demands: `ok`, which is the default, or `violation ORACLE`.",
    ),
    (
        "reaches",
        "transfer leader\nreaches transfers view_changes=2",
        "[Asserts](#assertions) that the run reaches these situations, or counts at least this many.",
    ),
    ("unsafe", "unsafe", "Allows [more than a cluster survives](#more-than-a-cluster-survives)."),
    ("lifecycle", "lifecycle", "Gives machines [command lines and an operator](#starts-and-disasters)."),
    (
        "seed",
        "seed 42",
        "Decides all that the text leaves open, such as delays and who wins an election. The default is 0.",
    ),
    (
        "run",
        "run 3s",
        "How long the lines act: by default 2s, or 2s past a later `at`. A script takes longer if it must.",
    ),
    ("workload", "workload ops=10 reads=50%", "[Random requests](#workload) beside yours."),
    ("network", "network delay=5ms..20ms drop=1%", "[The links](#network) between members."),
    ("client-network", "client-network delay=10ms", "The links of clients, with the same settings."),
    (
        "zones",
        "zones east=n0,n1,c0 west=n2\ncrash west power for=1s",
        "Puts members and clients into [zones](#zones). It comes before the lines that name them.",
    ),
    (
        "round-trips",
        "zones east=n0,n1 west=n2\nround-trips east/west=60ms",
        "Each message between the two zones takes half of this time longer.",
    ),
    ("syncs", "zones west=n2\nsyncs west=5ms", "The `latency` of the disks in a zone."),
    ("disk", "disk latency=1ms..5ms", "[The disks](#disk)."),
    ("processor", "processor message=50us", "[The time](#processor) that a member needs for a message."),
    ("clocks", "clocks n0=200 n1=-300", "Clocks that run fast or slow, in parts per million."),
    (
        "order",
        "order slow-link n0>n1 40ms",
        "Delays one link. `order priorities links step=20ms`, or `nodes`, ranks all at random.",
    ),
    (
        "set",
        "set drop any>any Heartbeat nth=3",
        "Decides the fate of [a message or a sync](#single-messages-and-syncs).",
    ),
    (
        "liveness",
        "liveness core=n0,n1 within=10s",
        "Who must recover after the run, and how soon: by default all, in 20s. Or `liveness off`.",
    ),
    ("calm", "calm", "Adds two timed failovers and a quiet period at the very end."),
    ("refinement", "refinement on", "Checks the run against [the proved model](../internals/protocol.md#the-proof)."),
    ("generated", "generated", "Marks what `sim show` prints or a sweep saves. Its lines need not have an effect."),
    ("ios-scenario", "ios-scenario 1", "The version of the format. Optional, but first."),
];
