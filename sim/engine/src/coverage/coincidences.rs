//! Pairs of a rare event at a member and a kind of work that is pending there. Each pair is a coverage goal.
//!
//! Code for a rare event must finish, reject or keep each kind of pending work, and it is easy to forget one.

use iosdb_core::{NodeId, Time};

macro_rules! named {
    ($(#[doc = $doc:literal])* $kind:ident { $($(#[doc = $about:literal])* $name:ident = $text:literal,)* }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $kind {
            $($(#[doc = $about])* $name,)*
        }

        impl $kind {
            pub const ALL: &'static [$kind] = &[$($kind::$name,)*];

            fn name(self) -> &'static str {
                match self { $($kind::$name => $text,)* }
            }
        }
    };
}

named! {
    /// Something that a member does rarely.
    RareEvent {
        /// It frees its state, to make room for a peer's snapshot.
        DropsState = "drops_state",
        ReplacesState = "replaces_state",
        Quarantine = "quarantine",
        BecomesUnavailable = "becomes_unavailable",
        HandsOver = "hands_over",
        EntersEpoch = "enters_epoch",
        RaisesVersion = "raises_version",
        /// It runs out of disk space, or reaches a limit of the code.
        ReachesLimit = "reaches_limit",
    }
}

named! {
    /// Work that a member has begun and not finished.
    PendingWork {
        Read = "read",
        /// A read that the member holds back, because its client takes no responses.
        HeldRead = "held_read",
        /// A watch has received a part of the events of a revision.
        WatchInRevision = "watch_in_revision",
        /// It is pending both at the follower and at the leader.
        ForwardedWrite = "forwarded_write",
        LockWaiter = "lock_waiter",
        /// A client or a peer reads the member's snapshot.
        Download = "download",
        /// The refresh of a lease that expires within an election timeout.
        LateRefresh = "late_refresh",
    }
}

/// The pairs that no run has to reach, each with the reason.
pub const EXEMPT_COINCIDENCES: &[(&str, &str)] = &[
    ("drops_state/late_refresh", REJECTED_EARLIER),
    ("replaces_state/late_refresh", REJECTED_EARLIER),
    ("quarantine/late_refresh", "simulated clients see only the quarantine of a member that has had no leader"),
];
const REJECTED_EARLIER: &str =
    "a member that needs a snapshot has become unavailable before, and rejected its refreshes";

pub(super) const COUNT: usize = RareEvent::ALL.len() * PendingWork::ALL.len();

pub(super) fn position(rare_event: RareEvent, work: PendingWork) -> usize {
    rare_event as usize * PendingWork::ALL.len() + work as usize
}

/// The names of all pairs in the order of their positions, such as `hands_over/read`.
pub(super) fn names() -> impl Iterator<Item = String> {
    let pairs = RareEvent::ALL.iter().flat_map(|event| PendingWork::ALL.iter().map(move |work| (event, work)));
    pairs.map(|(rare_event, work)| format!("{}/{}", rare_event.name(), work.name()))
}

/// When each rare event last happened at each member.
#[derive(Default)]
pub struct RareEvents(Vec<(NodeId, RareEvent, Time)>);

impl RareEvents {
    pub fn record(&mut self, id: NodeId, rare_event: RareEvent, now: Time) {
        self.0.retain(|(other, other_event, _)| (*other, *other_event) != (id, rare_event));
        self.0.push((id, rare_event, now));
    }

    /// The rare events of a member after the given time.
    #[inline]
    pub fn since(&self, id: NodeId, since: Time) -> impl Iterator<Item = RareEvent> {
        let recent = self.0.iter().rev().take_while(move |(.., time)| *time > since);
        recent.filter(move |(member, ..)| *member == id).map(|(_, rare_event, _)| *rare_event)
    }
}
