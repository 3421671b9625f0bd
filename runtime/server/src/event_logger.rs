//! Counts and logs the trace events ([`NodeEvent`]) of a node. The more frequent a kind is, the lower its log level.

use crate::metrics::{Counter, Registry};
use iosdb_core::{Nanos, NodeEvent, NodeId, Time};
use iosdb_net::LogLimiter;
use std::{collections::BTreeMap, sync::atomic::Ordering};

/// Rate limiting begins after this many log lines of one kind. The limit allows a burst, because an election or a
/// member's start causes several such lines at once.
const LOG_BURST: u32 = 10;

/// Declares the counted kinds of trace events and their names.
macro_rules! kinds {
    ($($kind:ident $name:literal,)+) => {
        #[derive(Clone, Copy)]
        enum Kind {
            $($kind,)+
        }

        const NAMES: &[&str] = &[$($name,)+];

        fn kind(event: &NodeEvent) -> Kind {
            match event {
                $(NodeEvent::$kind { .. } => Kind::$kind,)+
            }
        }
    };
}

kinds! {
    Opened "opened",
    LastRoundDamaged "last_round_damaged",
    Bootstrapped "bootstrapped",
    Verified "verified",
    LinkRejected "refused_link",
    Quarantined "quarantined",
    Ignored "ignored",
    PreVoteStarted "pre_vote_started",
    Candidate "candidate",
    Leading "leading",
    WindowOpened "window_opened",
    SteppedDown "stepped_down",
    Promised "promised",
    Proposed "proposed",
    Accepted "accepted",
    Chosen "chosen",
    Committed "committed",
    Applied "applied",
    Executed "executed",
    Repeated "repeated",
    Expired "expired",
    ReadQueued "read_noted",
    QuorumReadConfirmed "quorum_read_confirmed",
    LeaseRead "lease_read",
    LeaseExpired "lease_lapsed",
    Repaired "repaired",
    LogRepaired "repair_complete",
    DiskFull "disk_full",
    Fetching "fetching",
    Retransmitted "retransmitted",
    ForwardQueued "forward_taken",
    ForwardProposed "forward_proposed",
    HandingOver "handing_over",
    Widened "widened",
    Reassigned "reassigned",
    Shed "shed",
    SnapshotBegun "snapshot_begun",
    SnapshotTaken "snapshot_taken",
    SnapshotLost "snapshot_lost",
    StateDropped "state_dropped",
    LogIncomparable "log_incomparable",
    CopyConfirmed "copy_confirmed",
    CopyResolved "copy_resolved",
    BatchUnreadable "batch_unreadable",
    Corrupted "damaged",
    Restored "restored",
    Receiving "receiving",
    Installed "installed",
    TransferAborted "transfer_given_up",
    StateDiffers "state_differs",
    Entered "epoch_entered",
    ReadIndexServed "read_index_answered",
    Slow "slow",
    Admin "admin",
    Audit "audit",
    AuditedRead "audited_read",
    Denied "denied",
    TimeOfDayBatch "timed",
    CapacitiesBatch "resized",
    LimitReached "limit_reached",
}

/// Warns that the configured heartbeat interval is too long for the leader's lease. `heartbeat` is the shorter interval
/// that the node uses instead. If it is `None`, the configured interval fits, and nothing is logged.
pub(crate) fn log_shortened_heartbeat(heartbeat: Option<Nanos>) {
    if let Some(heartbeat) = heartbeat {
        tracing::warn!(
            "`heartbeat` is too long for the lease of the cluster, so this member uses {heartbeat} while it leads. \
             Shorten the heartbeat interval (`heartbeat` in [timing], or --heartbeat-interval), or set a longer \
             lease with `ios cluster set`"
        );
    }
}

/// Counts trace events and writes them to the log. Events for operators are logged at `info` or above, with a rate
/// limit. Events that explain a view change or a repair are logged at `debug`, and events that occur for every request
/// at `trace`.
#[derive(Debug)]
pub(crate) struct NodeEventLogger {
    /// Indexed by [`Kind`].
    counts: [Counter; NAMES.len()],
    /// One limiter per event kind and, for events about a link, per peer. So the number of limiters is bounded.
    limiters: BTreeMap<(usize, Option<NodeId>), LogLimiter>,
}

impl NodeEventLogger {
    pub(crate) fn new(registry: &Registry) -> Self {
        let counts: [Counter; NAMES.len()] = std::array::from_fn(|_| Counter::default());
        let help = "Trace events inside the member, for developers. Their names may change";
        registry.declare_labeled("ios_events_total", help, "event", NAMES.iter().zip(counts.clone()));
        let declare = |kind: Kind, name, help| _ = registry.declare(name, help, counts[kind as usize].clone());
        declare(Kind::Promised, "ios_elections_total", "Elections that this member has taken part in");
        let help = "Comparisons in which the state of another member differed from this member's";
        declare(Kind::StateDiffers, "ios_state_mismatches_total", help);
        let help = "Writes rejected because of overload: the queue was full, or they waited in the queue for too long";
        declare(Kind::Shed, "ios_requests_shed_total", help);
        Self { counts, limiters: BTreeMap::new() }
    }

    /// The counts that are not zero, as `name=count name=count`.
    pub(crate) fn summary(&self) -> String {
        let counts = NAMES.iter().zip(&self.counts).filter(|(_, count)| count.get() > 0);
        counts.map(|(name, count)| format!("{name}={}", count.get())).collect::<Vec<_>>().join(" ")
    }

    /// Counts an event, and logs it unless the rate limit of its kind suppresses it. `is_voter` is false on a learner.
    pub(crate) fn record(&mut self, now: Time, event: &NodeEvent, is_voter: bool) {
        let kind = kind(event) as usize;
        // Every request causes several events. Only one thread writes the counter, so the costly atomic addition is not
        // needed.
        let count = self.counts[kind].inner();
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        if log_if_verbose(event) {
            return;
        }
        let link_peer = match event {
            NodeEvent::Verified { peer, .. } | NodeEvent::LinkRejected { peer, .. } => Some(*peer),
            _ => None,
        };
        let limiter = self.limiters.entry((kind, link_peer)).or_insert_with(|| LogLimiter::with_burst(LOG_BURST));
        if let Some(suppressed) = limiter.record(now) {
            if suppressed > 0 {
                tracing::info!(
                    note = NAMES[kind],
                    suppressed,
                    "similar log messages were suppressed; the next line \
                    is an example"
                );
            }
            log(event, is_voter);
        }
    }
}

/// If the event is too frequent or too detailed for operators, logs it below `info` and returns true. Returns false for
/// all other events, without logging.
fn log_if_verbose(event: &NodeEvent) -> bool {
    match event {
        // `DiskFull` repeats at every write attempt. Operators learn of a full disk from [`crate::conditions`].
        NodeEvent::DiskFull { .. }
        | NodeEvent::Ignored(_)
        | NodeEvent::PreVoteStarted { .. }
        | NodeEvent::Candidate { .. }
        | NodeEvent::Promised { .. }
        | NodeEvent::Repeated { .. }
        | NodeEvent::TimeOfDayBatch { .. }
        | NodeEvent::CapacitiesBatch { .. }
        | NodeEvent::Repaired { .. }
        | NodeEvent::Fetching { .. }
        | NodeEvent::SnapshotBegun { .. }
        | NodeEvent::TransferAborted { .. }
        | NodeEvent::Retransmitted { .. }
        | NodeEvent::ForwardQueued { .. }
        | NodeEvent::ForwardProposed { .. }
        | NodeEvent::Widened { .. }
        | NodeEvent::LimitReached(_)
        | NodeEvent::Expired { .. }
        | NodeEvent::Reassigned { .. } => tracing::debug!(note = ?event),
        // [`crate::slow`] logs slow requests.
        NodeEvent::Slow { .. } => {}
        // [`crate::audit_log`] logs the following events.
        NodeEvent::Audit { .. }
        | NodeEvent::AuditedRead { .. }
        | NodeEvent::Admin { .. }
        | NodeEvent::Denied { .. } => {}
        NodeEvent::Proposed { .. }
        | NodeEvent::Accepted { .. }
        | NodeEvent::Chosen { .. }
        | NodeEvent::Committed { .. }
        | NodeEvent::Applied { .. }
        | NodeEvent::Executed { .. }
        | NodeEvent::ReadQueued { .. }
        | NodeEvent::QuorumReadConfirmed { .. }
        | NodeEvent::ReadIndexServed { .. }
        | NodeEvent::LeaseRead { .. }
        | NodeEvent::LeaseExpired { .. } => tracing::trace!(note = ?event),
        _ => return false,
    }
    true
}

/// Logs an event for operators.
fn log(event: &NodeEvent, is_voter: bool) {
    match event {
        NodeEvent::Opened { incarnation, promised, unknown, loss } => {
            tracing::info!(%incarnation, %promised, unknown, loss, "opened");
            if *loss || *unknown > 0 {
                tracing::warn!(unknown, loss, "the disk lost records; only other members can repair them");
            }
        }
        NodeEvent::LastRoundDamaged(round) => {
            for sentence in round.describe() {
                tracing::warn!("the last write to the log: {sentence}");
            }
        }
        NodeEvent::Bootstrapped { cluster } if !is_voter => {
            tracing::info!(%cluster, "joined the cluster, as a learner")
        }
        NodeEvent::Bootstrapped { cluster } => tracing::info!(%cluster, "the cluster is bootstrapped"),
        NodeEvent::Verified { peer, incarnation } => tracing::info!(%peer, %incarnation, "connected to peer"),
        NodeEvent::LinkRejected { peer, reason } => {
            tracing::warn!(%peer, why = %reason, "a connection between this member and a peer was rejected")
        }
        NodeEvent::Leading { view, recovered } => tracing::info!(%view, %recovered, "leading"),
        NodeEvent::WindowOpened { view, commit_index } => tracing::info!(%view, %commit_index, "taking requests"),
        NodeEvent::SteppedDown { view, reason } => tracing::info!(%view, why = ?reason, "stepped down"),
        NodeEvent::HandingOver { to } => tracing::info!(%to, "transferring the leadership to a member whose \
            configured role makes it a better leader"),
        NodeEvent::Entered { epoch, first } => tracing::info!(%epoch, %first, "a new cluster configuration has taken \
            effect"),
        NodeEvent::Quarantined(reason) => tracing::error!("this member is in quarantine: {reason}"),
        NodeEvent::Shed => {
            tracing::warn!("overloaded: a write was rejected, because it could not be committed in time")
        }
        NodeEvent::LogRepaired => tracing::info!("all lost records are repaired"),
        NodeEvent::SnapshotTaken { index, .. } => tracing::info!(%index, "took a snapshot"),
        NodeEvent::BatchUnreadable { index } => {
            tracing::warn!(%index, "a record of the log is corrupted; a snapshot will replace it. Check the disk");
        }
        NodeEvent::Corrupted { file } => {
            tracing::warn!(%file, "a file is corrupted or missing; replacing it. Check the disk")
        }
        NodeEvent::SnapshotLost { index } => {
            tracing::warn!(%index, "a snapshot on the disk is lost; replacing it from memory or from another member");
        }
        NodeEvent::StateDropped { index } => tracing::info!(
            %index,
            "discarding the old data to load a peer's snapshot, because the two do not fit into memory together; this \
             member serves no reads until the snapshot is loaded"
        ),
        NodeEvent::CopyConfirmed { resumes: false, .. } => {
            tracing::info!("enough members with intact data directories have responded; repairing the copy from them")
        }
        NodeEvent::CopyConfirmed { resumes: true, .. } => tracing::warn!(
            "continuing with a copy that no other member can vouch for. Writes after the copy was made may be lost, so \
             the cluster skips to a much higher revision"
        ),
        NodeEvent::CopyResolved => tracing::info!("the copy is up to date, and replaces its original for good"),
        NodeEvent::Restored { index, .. } => tracing::info!(%index, "loaded the state from a snapshot"),
        NodeEvent::Receiving { from, index, number } => tracing::info!(%from, %index, number, "receiving a snapshot"),
        NodeEvent::Installed { index, .. } => tracing::info!(%index, "installed a peer's snapshot"),
        NodeEvent::StateDiffers { from, index } => {
            tracing::error!(
                %from, %index,
                "the data of a peer differs from this member's. Keep copies of both data directories"
            );
        }
        _ => tracing::info!(note = ?event),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{Ignored, Nanos, message::LinkRejection};

    #[test]
    fn events_for_operators_are_rate_limited_per_peer() {
        let mut logger = NodeEventLogger::new(&Registry::default());
        let rejected = |peer| NodeEvent::LinkRejected { peer: NodeId(peer), reason: LinkRejection::Cluster };
        for ms in 0..5000 {
            logger.record(Time(1) + Nanos::millis(ms), &rejected(1), true);
            logger.record(Time(1) + Nanos::millis(ms), &NodeEvent::Ignored(Ignored::NotAMember), true);
        }
        logger.record(Time(1) + Nanos::secs(5), &rejected(2), true);
        let suppressed: Vec<u64> = logger.limiters.values().map(LogLimiter::suppressed).collect();
        assert_eq!(suppressed, [1989, 0]);
    }

    #[test]
    fn events_are_counted_by_name() {
        let mut logger = NodeEventLogger::new(&Registry::default());
        for event in
            [NodeEvent::LogRepaired, NodeEvent::Ignored(Ignored::NotAMember), NodeEvent::Ignored(Ignored::OldView)]
        {
            logger.record(Time(1), &event, true);
        }
        assert_eq!(logger.summary(), "ignored=2 repair_complete=1");
    }
}
