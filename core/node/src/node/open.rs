//! Opens a node from the content of its disk, and rejects content that no correct node leaves there.

use super::{
    Announcements, Availability, Digests, Downloads, LongBatches, MemoryChecks, Node, Phase, RateLimits, ReadyReads,
    Scrubber, Snapshots, Watches, clocks, histogram::Latencies, replay::StateReplay,
};
use crate::{
    configuration::{Configuration, feature_level::COPIES_FEATURE_LEVEL},
    history::EpochConfiguration,
    ids::{Index, NodeId, View},
    interface::{NodeEvent, Output, ReadDisk},
    journal::{EnteredEpoch, Journal, JournalError, Recovered, SnapshotMeta},
    log::{LogGap, check_gaps},
    message::Quarantine,
    options::{NodeConfig, OptionError},
    paxos::Inbox,
    replica::Replica,
    service::{Service, hash_words, work::Debts},
    time::Time,
};
use alloc::{collections::BTreeMap, vec::Vec};
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};

/// The reason why a node fails to open.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// An option is out of bounds.
    #[error("{0}")]
    Option(OptionError),
    /// The node is not among the initial members, and its disk has not joined a running cluster either.
    #[error("{0} is not among the members of the configuration")]
    NotAMember(NodeId),
    /// The journal cannot be opened.
    #[error("{0}")]
    Journal(JournalError),
    /// The journal holds two different committed batches at one index.
    #[error(
        "two different batches are recorded as committed at index {0}, which must not happen. {KEEP_DIRECTORY_HINT}"
    )]
    Diverged(Index),
    /// The service executes the log differently than in an earlier run: see [`super::replay`].
    #[error(
        "this binary executes the log differently than the one that ran here before: its state after index {0} has \
         another hash. Nothing was written"
    )]
    ReplayDiffers(Index),
    /// The journal has a gap so large that no correct node could have left it.
    #[error(
        "the log has a gap between index {last} and index {index}: files of different directories were mixed, or a \
         large part of the log is gone. {KEEP_DIRECTORY_HINT}",
        last = .0.0,
        index = .0.1
    )]
    LogGap(LogGap),
    /// The journal holds a promise for a view higher than any real cluster can reach.
    #[error("a vote is recorded for the impossibly high view {0}: the file is corrupted. {KEEP_DIRECTORY_HINT}")]
    Promise(View),
    /// The configuration on the disk cannot result from changes to this cluster's initial configuration.
    #[error("the stored configuration of the current epoch is invalid. {KEEP_DIRECTORY_HINT}")]
    Configuration,
    /// The cluster's feature level (the version of its log format) is higher than the node's options permit.
    #[error(
        "this data directory has feature level {0}, because a later version of Ios has upgraded or restored its \
         cluster, and that cannot be undone. Run a version of Ios that supports this level"
    )]
    FeatureLevel(u32),
    #[error("the data of this member does not fit into the memory of its machine or container. Give it more memory")]
    TooSmall,
}

/// A hint for the operator when a data directory has content that no correct node writes.
const KEEP_DIRECTORY_HINT: &str = "Keep this data directory, and report this as a bug in Ios";

impl<S: Service> Node<S> {
    /// Opens a node from the content of its disk. Nothing is written before the first [`Node::step`]. `seed` must be
    /// random, because peers use it to distinguish a start of a data directory from a start of a copy of that
    /// directory.
    pub fn open(
        config: NodeConfig,
        service: S,
        seed: u64,
        now: Time,
        disk: &mut dyn ReadDisk,
    ) -> Result<Self, OpenError> {
        Self::open_with(config, service, seed, now, disk, None)
    }

    /// Like [`Node::open`], for a checker. An `observer` gets the recovered state, even if opening then fails. With an
    /// observer, the first step also reports the batches that were executed during the opening.
    pub fn open_with(
        mut config: NodeConfig,
        service: S,
        seed: u64,
        now: Time,
        disk: &mut dyn ReadDisk,
        observer: Option<&mut dyn FnMut(&Recovered)>,
    ) -> Result<Self, OpenError> {
        let mut replay = StateReplay::new(&config, service, observer.is_some())?;
        let genesis = config.configuration.genesis_hash();
        let (mut journal, mut recovered) =
            Journal::open_with(config.node, genesis, config.options.journal.clone(), disk, &mut replay)
                .map_err(OpenError::Journal)?;
        if replay.is_too_large {
            return Err(OpenError::TooSmall);
        }
        check_config_fits_disk(&config, &recovered, &journal)?;
        observer.into_iter().for_each(|observe| observe(&recovered));
        check_recovered(&recovered)?;
        journal.seed = seed;
        journal.lineage_mut().record_start(hash_words([seed, recovered.identity.incarnation.0]) as u32);
        // Members below this level do not know the messages that confirm a copy.
        config.options.is_copy &= journal.feature_level() >= COPIES_FEATURE_LEVEL;
        if config.options.is_copy {
            // Copies that were made at different times would reject each other, although none is known to be current.
            journal.lineage_mut().sightings.retain(|sighting| sighting.node == config.node);
        }
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let StateReplay {
            machine,
            history,
            snapshot_revision: revision,
            rebuilt_snapshot: rebuilt,
            trace,
            recorded_hashes: recorded,
            ..
        } = replay;
        // If the state of a corrupt snapshot was rebuilt from the log, the node continues as if it had found the
        // corruption while running, and writes a new snapshot.
        recovered.snapshot = recovered.snapshot.or(rebuilt);
        let corruption =
            Vec::from_iter(rebuilt.map(|meta| Output::Event(NodeEvent::SnapshotLost { index: meta.index })));
        let opening_events = [recovery_events(&recovered), corruption, trace.unwrap_or_default()].concat();
        let epoch_config = voting_configuration(&config.configuration, &recovered, journal.feature_level())
            .ok_or(OpenError::Configuration)?;
        let quarantine = Quarantine::from_marker_incarnation(recovered.identity.incarnation)
            .map(|reason| (reason, Some(journal.ticket())));
        let inbox = Inbox::new(&recovered);
        let mut replica =
            Replica::new(&config, recovered, (history.clone(), epoch_config), journal.ticket(), now, &mut rng);
        replica.set_binary(machine.service().binary_info());
        let scrubber = Scrubber::new(now, config.options.scrub_pause).inspect(|_| journal.enable_snapshot_read_back());
        let mut node = Self {
            scrubber,
            digests: Digests::default(),
            watches: Watches::new(config.options.watch_memory),
            check_debts: (now, Debts::new(&config.options.limits)),
            config,
            phase: if quarantine.is_some() { Phase::Quarantined } else { Phase::Opening },
            quarantine,
            revision_floor: None,
            absences: None,
            now,
            clocks: clocks::Clocks::default(),
            rng,
            journal,
            applied: machine.applied(),
            long_batches: LongBatches::starting_after(replica.member.log().commit_index()),
            replica,
            inbox,
            is_execution_deferred: false,
            batch_work: 0,
            snapshots: Snapshots::new(revision, machine.service().history_size()),
            memory_checks: MemoryChecks::new(machine.state_hash()),
            machine,
            history,
            downloads: Downloads::default(),
            opening_events,
            connections: BTreeMap::new(),
            announcements: Announcements::default(),
            availability: Availability::starting(now),
            leaderless_since: None,
            rate_limits: RateLimits::default(),
            ready_reads: ReadyReads::default(),
            replies: Vec::new(),
            latencies: Latencies::default(),
        };
        node.replica.peer_evidence.record_state_hash(node.applied, node.memory_checks.state_hash);
        node.check_replay(recorded)
    }
}

/// Checks that a node with this configuration may use the data directory.
fn check_config_fits_disk(config: &NodeConfig, recovered: &Recovered, journal: &Journal) -> Result<(), OpenError> {
    if recovered.identity.bootstrapped.is_none() && !config.configuration.members().contains(&config.node) {
        return Err(OpenError::NotAMember(config.node));
    }
    if journal.feature_level() > config.options.level {
        return Err(OpenError::FeatureLevel(journal.feature_level()));
    }
    Ok(())
}

/// Rejects a recovered state that no correct node leaves on its disk.
pub(super) fn check_recovered(recovered: &Recovered) -> Result<(), OpenError> {
    if let Some(index) = recovered.divergence {
        return Err(OpenError::Diverged(index));
    }
    let indexes = recovered.entries.iter().map(|entry| entry.index);
    let last_evicted = recovered.base.plus(recovered.evicted.len() as u64);
    let reached = recovered
        .commit_index
        .max(Some(recovered.lost_through).filter(|bound| *bound < Index::MAX).unwrap_or_default());
    check_gaps(last_evicted, indexes, reached, recovered.has_loss()).map_err(OpenError::LogGap)?;
    // A node ignores a peer's round above `ROUND_MAX`, and a candidate only adds one to the highest round seen. So
    // the rounds of valid views stay far below twice `ROUND_MAX`.
    if recovered.identity.promised.round_in_epoch() > 2 * View::ROUND_MAX {
        return Err(OpenError::Promise(recovered.identity.promised));
    }
    Ok(())
}

/// The configuration of the epoch in which the recovered node votes, without addresses; `None` if that configuration
/// cannot result from changes to `genesis`.
fn voting_configuration(genesis: &Configuration, recovered: &Recovered, level: u32) -> Option<EpochConfiguration> {
    let Some(EnteredEpoch { first, spec, disks, .. }) = recovered.identity.entered.as_deref() else {
        return Some(EpochConfiguration::genesis(genesis.clone()));
    };
    let configuration = genesis.with_spec(spec.clone(), disks).ok()?;
    let epoch = recovered.identity.promised.epoch();
    Some(EpochConfiguration {
        epoch,
        first: *first,
        level,
        disks: disks.clone(),
        ..EpochConfiguration::genesis(configuration)
    })
}

/// The trace events that describe what recovery found on the disk.
fn recovery_events(recovered: &Recovered) -> Vec<Output> {
    let opened = NodeEvent::Opened {
        incarnation: recovered.identity.incarnation,
        promised: recovered.identity.promised,
        unknown: recovered.entries.iter().filter(|entry| entry.unknown.is_some()).count() as u64,
        loss: recovered.has_loss(),
    };
    let base = recovered.base;
    let snapshot = match recovered.snapshot {
        Some(SnapshotMeta { index, state_hash, .. }) => Some(NodeEvent::Restored { index, state_hash }),
        None => (base > Index::ZERO).then_some(NodeEvent::SnapshotLost { index: base }),
    };
    [opened].into_iter().chain(snapshot).map(Output::Event).collect()
}
