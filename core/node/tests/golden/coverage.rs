//! Finds what no golden script covers: trace events, and reasons for which a node ignores an input ([`Ignored`]).

use iosdb_core::{Ignored, NodeEvent};

macro_rules! names {
    ($all:ident, $type:ident { $($variant:ident $fields:tt),* } $(except { $($other:ident),* })?) => {
        const $all: &[&str] = &[$(stringify!($variant)),*];
        const _: fn(&$type) = |value| match value {
            // Exhaustive, so that a new variant must be added to the list.
            $($type::$variant $fields => {})*
            $($($type::$other { .. } => {})*)?
        };
    };
}

names!(EVENTS, NodeEvent {
    Opened { .. }, Bootstrapped { .. }, Verified { .. }, LinkRejected { .. }, Ignored(..), PreVoteStarted { .. },
    Candidate { .. }, Leading { .. }, WindowOpened { .. }, SteppedDown { .. }, Promised { .. }, Proposed { .. },
    Accepted { .. }, Chosen { .. }, Committed { .. }, Applied { .. }, Executed { .. }, Repeated { .. }, Expired { .. },
    ReadQueued { .. }, Repaired { .. }, LogRepaired {}, Fetching { .. }, Retransmitted { .. },
    ForwardQueued { .. }, ForwardProposed { .. }, Widened { .. }, Reassigned { .. }, QuorumReadConfirmed { .. },
    SnapshotBegun { .. }, SnapshotTaken { .. }, SnapshotLost { .. }, BatchUnreadable { .. },
    LogIncomparable { .. },
    Restored { .. }, Receiving { .. },
    Installed { .. }, TransferAborted { .. }, StateDiffers { .. }, LeaseRead { .. }, LeaseExpired { .. },
    Entered { .. }, ReadIndexServed { .. }, DiskFull { .. }, Slow { .. }, Shed {},
    Admin { .. }, LimitReached(..), TimeOfDayBatch { .. }, LastRoundDamaged(..)
} except {
    // Golden scripts have no users. The integration tests check these events in a member's log.
    Audit, AuditedRead, Denied,
    // The simulator checks the scrubber.
    Corrupted,
    // The tests in `core/node/tests/capacities/` count this one.
    CapacitiesBatch,
    // The tests in `core/node/tests/snapshot_memory/` count this one.
    StateDropped,
    // The tests in `core/node/tests/copies/` and the simulator check copies.
    CopyConfirmed, CopyResolved,
    // `scenarios/roles/` has the handovers.
    HandingOver,
    // A quarantine after a copied disk needs the simulator's machines, so the simulator checks it.
    Quarantined
});

names!(REASONS, Ignored {
    NotRunning {}, Unverified {}, NotAMember {}, Unsolicited {}, OldView {}, NotProposed {}, Impostor {}, OutOfRange {},
    Duplicate {}, OtherIncarnation {}, UnknownOp {}, Incomplete {}, Leased {}
});

/// The names of the trace events and `Ignored` reasons that no node reports in any script. `text` is the concatenation
/// of all scripts.
pub fn unreported_events(text: &str) -> Vec<String> {
    let events: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("    n"))
        .filter_map(|line| Some(line.split_once(' ')?.1))
        .collect();
    let unseen = |name: &str| !events.iter().any(|event| *event == name || event.starts_with(&format!("{name} ")));
    let reasons = REASONS.iter().map(|reason| format!("Ignored {reason}"));
    EVENTS.iter().map(ToString::to_string).chain(reasons).filter(|name| unseen(name)).collect()
}
