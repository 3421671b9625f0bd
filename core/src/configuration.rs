//! The cluster-wide configuration: members, quorum system, window, session lifetime. All members must agree on it, so
//! it is replicated state and never a local setting. A [`Configuration`] is always valid.

use crate::{
    batch::Batch,
    ids::{ClusterId, DiskNonce, Epoch, Index, NodeId, NodeSet},
    level,
    membership::Addresses,
    quorum::{QuorumError, QuorumSpec, QuorumSystem},
    time::Span,
};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use core::{fmt, str::FromStr};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The widest window. It bounds the number of indexes that a new leader has to recover.
pub const WINDOW_MAX: u64 = 4096;

/// A cluster-wide configuration as written by an operator, not checked yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConfigurationDraft {
    pub members: Vec<NodeId>,
    /// The quorum system for both phases.
    pub quorum: QuorumSpec,
    /// How many indexes may be in progress: index i is proposed only when every index up to i - `window` is committed.
    pub window: u64,
    /// Guarantees that no index ever carries two different client batches. A new leader then proposes a window of
    /// no-ops first.
    pub index_exclusivity: bool,
    /// Commits by index: an `Accept` of index i also states that everything up to i - `window` is committed, and has no
    /// commit index.
    pub implicit_commit: bool,
    /// Leader leases: the leader answers reads alone for a bounded time, and relies on clocks.
    pub lease: Option<Lease>,
    /// A session expires after this much log time without a request.
    pub session_ttl: Span,
    /// The store forgets its oldest changes when its history takes more bytes than this. Old revisions can be read and
    /// watched as long as they are remembered.
    pub history_bytes: u64,
    /// The name of the replicated service. Members with different services would diverge. `ios` always runs the store.
    pub application: String,
}

/// A leader lease. A member that acknowledges a heartbeat promises no view of another leader for `duration` by its own
/// clock. All members must use the same values, so this is not a local setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// Duration by the clock of the member that grants the lease.
    pub duration: Span,
    /// The largest rate error of any member's clock, in millionths. Reads rely on it.
    pub clock_error_ppm: u32,
}

impl Lease {
    /// The shortest and the longest duration.
    pub const DURATION: (Span, Span) = (Span::millis(1), Span::secs(3600));
    /// The largest rate error that can be configured: one tenth.
    pub const CLOCK_ERROR_PPM_MAX: u32 = 100_000;

    fn is_within_bounds(&self) -> bool {
        let (shortest, longest) = Self::DURATION;
        (shortest..=longest).contains(&self.duration) && self.clock_error_ppm <= Self::CLOCK_ERROR_PPM_MAX
    }

    /// How long a leader may rely on the lease by its own clock, from when it sent the heartbeat. Even if the leader's
    /// clock is slow and the member's clock fast by the configured error, the member's duration is not over before
    /// that.
    pub fn relied_on(&self) -> Span {
        let (million, error) = (1_000_000, u128::from(self.clock_error_ppm));
        let relied_on = u128::from(self.duration.0) * (million - error) / (million + error);
        Span(u64::try_from(relied_on).expect("no longer than the duration"))
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}ppm", self.duration, self.clock_error_ppm)
    }
}

/// The error for text that is not a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoLease(String);

impl fmt::Display for NoLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\" is not a lease, such as 300ms/500ppm", self.0)
    }
}

impl core::error::Error for NoLease {}

impl FromStr for Lease {
    type Err = NoLease;

    fn from_str(text: &str) -> Result<Self, NoLease> {
        let parts = text.strip_suffix("ppm").and_then(|text| text.split_once('/'));
        let lease = parts.and_then(|(duration, ppm)| {
            Some(Lease { duration: crate::units::duration(duration).ok()?, clock_error_ppm: ppm.parse().ok()? })
        });
        lease.ok_or_else(|| NoLease(text.to_string()))
    }
}

/// A valid configuration with its quorum system.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Configuration {
    draft: ConfigurationDraft,
    system: QuorumSystem,
}

/// The reason why a configuration is invalid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigurationError {
    /// A member is listed twice.
    Twice(NodeId),
    /// A member's id is too large.
    Id(NodeId),
    /// The quorum system does not fit the members.
    Quorum(QuorumError),
    /// The window is not within 1 to [`WINDOW_MAX`].
    Window(u64),
    /// The session lifetime is below [`SESSION_TTL_MIN`].
    SessionTtl(Span),
    /// The lease's duration or clock error is out of bounds.
    Lease(Lease),
    /// The application's name is empty or longer than [`APPLICATION_NAME_MAX`]. The value is its length.
    Application(usize),
    /// A change has a [level] that this program does not support.
    Level(u32),
    /// A change names another application.
    OtherApplication,
    /// A change shortens the session lifetime, which is this value.
    ShorterTtl(Span),
    /// A change does not name one disk for each member.
    Disks,
    /// A change does not have valid addresses for each member.
    Addresses,
}

/// The shortest session lifetime. A shorter one would end between two keep-alives.
pub const SESSION_TTL_MIN: Span = Span::millis(100);

/// The default of [`ConfigurationDraft::history_bytes`].
pub const HISTORY_BYTES: u64 = 256 << 20;

/// The longest name of an application, in bytes.
pub const APPLICATION_NAME_MAX: usize = 64;

impl fmt::Display for ConfigurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigurationError::Twice(node) => write!(f, "member {node} is listed twice; every node needs its own id"),
            ConfigurationError::Id(node) => write!(f, "member {node}: ids go from 0 to {}", NodeId::LIMIT - 1),
            ConfigurationError::Quorum(error) => error.fmt(f),
            ConfigurationError::Window(window) => write!(f, "window {window} is not within 1 to {WINDOW_MAX}"),
            ConfigurationError::SessionTtl(ttl) => {
                write!(f, "session_ttl {ttl} is below the shortest, {SESSION_TTL_MIN}")
            }
            ConfigurationError::Lease(lease) => write!(
                f,
                "lease {lease} is not within {} to {} and 0 to {}ppm",
                Lease::DURATION.0,
                Lease::DURATION.1,
                Lease::CLOCK_ERROR_PPM_MAX
            ),
            ConfigurationError::Application(length) => {
                write!(f, "an application's name has 1 to {APPLICATION_NAME_MAX} bytes, not {length}")
            }
            ConfigurationError::Level(level) => {
                write!(f, "level {level} is not within {} to {}", level::FIRST, level::NEWEST)
            }
            ConfigurationError::OtherApplication => f.write_str("the application of a cluster never changes"),
            ConfigurationError::ShorterTtl(ttl) => {
                write!(f, "session_ttl may only grow, because clients rely on its present value, {ttl}")
            }
            ConfigurationError::Addresses => {
                f.write_str("each member needs addresses of printable ASCII without spaces, 261 characters at most")
            }
            ConfigurationError::Disks => f.write_str("each member needs a disk of its own"),
        }
    }
}

impl core::error::Error for ConfigurationError {}

impl Default for ConfigurationDraft {
    /// One member, majority quorums, and the documented defaults for the rest.
    fn default() -> Self {
        Self {
            members: Vec::from([NodeId(0)]),
            quorum: QuorumSpec::Majority,
            window: 64,
            index_exclusivity: false,
            implicit_commit: false,
            lease: None,
            session_ttl: Span::secs(60),
            history_bytes: HISTORY_BYTES,
            application: "kv-store".to_string(),
        }
    }
}

impl Configuration {
    /// Checks a draft, and sorts its members.
    pub fn new(mut draft: ConfigurationDraft) -> Result<Self, ConfigurationError> {
        draft.members.sort_unstable();
        if let Some(pair) = draft.members.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ConfigurationError::Twice(pair[0]));
        }
        if let Some(large) = draft.members.iter().find(|node| node.0 >= NodeId::LIMIT) {
            return Err(ConfigurationError::Id(*large));
        }
        if !(1..=WINDOW_MAX).contains(&draft.window) {
            return Err(ConfigurationError::Window(draft.window));
        }
        if draft.session_ttl < SESSION_TTL_MIN {
            return Err(ConfigurationError::SessionTtl(draft.session_ttl));
        }
        if let Some(lease) = draft.lease.filter(|lease| !lease.is_within_bounds()) {
            return Err(ConfigurationError::Lease(lease));
        }
        if !(1..=APPLICATION_NAME_MAX).contains(&draft.application.len()) {
            return Err(ConfigurationError::Application(draft.application.len()));
        }
        let members: NodeSet = draft.members.iter().copied().collect();
        let system = QuorumSystem::new(&draft.quorum, members).map_err(ConfigurationError::Quorum)?;
        Ok(Self { draft, system })
    }

    /// The configuration that a running cluster with this one gets by `change`.
    pub fn changed_by(&self, change: &Change) -> Result<Self, ConfigurationError> {
        let Change { level, draft, disks, addresses, .. } = change;
        if !(level::FIRST..=level::NEWEST).contains(level) {
            return Err(ConfigurationError::Level(*level));
        }
        let changed = self.changed_to(draft.clone(), disks)?;
        let stay = addresses.is_empty() && changed.members() == self.members();
        let is_complete = addresses.len() == draft.members.len() && addresses.len() == disks.len();
        if stay || is_complete && addresses.iter().all(Addresses::are_valid) {
            Ok(changed)
        } else {
            Err(ConfigurationError::Addresses)
        }
    }

    /// The configuration that a running cluster with this one gets by one or more changes. Without disks, those that
    /// vote stay the same.
    pub fn changed_to(&self, draft: ConfigurationDraft, disks: &[DiskNonce]) -> Result<Self, ConfigurationError> {
        let changed = Self::new(draft)?;
        let is_twice = |(place, disk): (usize, &DiskNonce)| disks[..place].contains(disk);
        let stay = disks.is_empty() && changed.members() == self.members();
        if !stay && disks.len() != changed.members().len() || disks.iter().enumerate().any(is_twice) {
            Err(ConfigurationError::Disks)
        } else if changed.draft.application != self.draft.application {
            Err(ConfigurationError::OtherApplication)
        } else if changed.session_ttl() < self.session_ttl() {
            Err(ConfigurationError::ShorterTtl(self.session_ttl()))
        } else {
            Ok(changed)
        }
    }

    /// The settings, with the members in ascending order.
    pub fn draft(&self) -> &ConfigurationDraft {
        &self.draft
    }

    /// The members' ids in ascending order.
    pub fn members(&self) -> &[NodeId] {
        &self.draft.members
    }

    pub fn quorums(&self) -> &QuorumSystem {
        &self.system
    }

    /// The window W.
    pub fn window(&self) -> u64 {
        self.draft.window
    }

    /// Whether no index may ever carry two different client batches.
    pub fn index_exclusivity(&self) -> bool {
        self.draft.index_exclusivity
    }

    /// Whether an `Accept` of index i also states that everything up to i - W is committed.
    pub fn implicit_commit(&self) -> bool {
        self.draft.implicit_commit
    }

    /// The settings of leader leases, if they are on.
    pub fn lease(&self) -> Option<Lease> {
        self.draft.lease
    }

    /// How much log time may pass without a request before a session expires.
    pub fn session_ttl(&self) -> Span {
        self.draft.session_ttl
    }

    /// The size above which the store's history is compacted.
    pub fn history_bytes(&self) -> u64 {
        self.draft.history_bytes
    }

    /// A hash of the configuration. Members with different hashes refuse each other's links.
    pub fn genesis_hash(&self) -> u64 {
        xxh3_64(&self.encode())
    }

    /// The cluster's id: a hash of this first configuration and of every first member's disk nonce, in the members'
    /// order.
    pub fn cluster_id(&self, nonces: &[DiskNonce]) -> ClusterId {
        assert!(nonces.len() == self.members().len(), "one nonce per first member");
        let mut bytes = self.encode();
        for nonce in nonces {
            bytes.extend_from_slice(&nonce.0.to_le_bytes());
        }
        ClusterId(xxh3_128(&bytes))
    }

    /// The bytes that [`Configuration::genesis_hash`] covers.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(&self.draft).expect("a configuration encodes")
    }

    /// The inverse of [`Configuration::encode`]. `None` for bytes that are no valid configuration.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::new(postcard::from_bytes(bytes).ok()?).ok()
    }
}

/// The content of a batch that begins a new epoch: all of its configuration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The number of the new configuration: one more than that of the one in force.
    pub epoch: Epoch,
    /// The cluster has at least this [level] from then on.
    pub level: u32,
    pub draft: ConfigurationDraft,
    /// The disk that votes for each member, in their order. Empty if they stay the same.
    pub disks: Vec<DiskNonce>,
    /// The addresses of each member, in their order. Empty if they stay the same, and then the members do too.
    pub addresses: Vec<Addresses>,
}

impl Change {
    /// A change that leaves the members with their disks and addresses as they are.
    pub fn of_settings(epoch: Epoch, draft: ConfigurationDraft) -> Self {
        Self { epoch, level: level::FIRST, draft, disks: Vec::new(), addresses: Vec::new() }
    }
}

/// The configurations that a prefix of the log determines: the one that governs its last index, and the next one if its
/// entry lies within the prefix.
///
/// An epoch e ends with the first change to epoch e + 1 that it commits. If that is at index i, and the window is W,
/// then e governs everything up to i + W - 1. Other changes have no effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigurationHistory {
    current: Stretch,
    next: Option<Stretch>,
}

/// A configuration, and the stretch of the log that it governs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stretch {
    pub epoch: Epoch,
    /// The first index.
    pub first: Index,
    /// The [level] of the cluster.
    pub level: u32,
    pub configuration: Configuration,
    /// The disk that votes for each member, in their order. Empty while these are the disks that founded the cluster.
    pub disks: Vec<DiskNonce>,
    /// The addresses of each member, in their order. Empty until a change names them.
    pub addresses: Vec<Addresses>,
}

impl Stretch {
    /// The stretch with which every log begins.
    pub fn genesis(configuration: Configuration) -> Self {
        let (epoch, first, level) = (Epoch::ZERO, Index::ZERO.next(), level::FIRST);
        Self { epoch, first, level, configuration, disks: Vec::new(), addresses: Vec::new() }
    }

    /// The stretch from `first` on that `change` leads to, if the change is valid after this one.
    fn followed_by(&self, change: Change, first: Index) -> Option<Stretch> {
        let configuration = self.configuration.changed_by(&change).ok()?;
        let Change { epoch, level, disks, addresses, .. } = change;
        let disks = if disks.is_empty() { self.disks.clone() } else { disks };
        let addresses = if addresses.is_empty() { self.addresses.clone() } else { addresses };
        Some(Stretch { epoch, first, level: level.max(self.level), configuration, disks, addresses })
    }

    /// Whether it has everything that `change` names.
    pub fn is_result_of(&self, change: &Change) -> bool {
        (self.epoch, self.configuration.draft()) == (change.epoch, &change.draft)
            && self.level >= change.level
            && (change.disks.is_empty() || self.disks == change.disks)
            && (change.addresses.is_empty() || self.addresses == change.addresses)
    }

    fn as_change(&self) -> Change {
        let Self { epoch, level, configuration, disks, addresses, .. } = self.clone();
        Change { epoch, level, draft: configuration.draft, disks, addresses }
    }
}

impl ConfigurationHistory {
    /// The history of an empty log.
    pub fn new(genesis: Configuration) -> Self {
        Self { current: Stretch::genesis(genesis), next: None }
    }

    /// Adds the committed batch after the prefix, at `index`.
    #[inline]
    pub fn see(&mut self, index: Index, batch: &Batch) {
        if self.next.is_some() || batch.is_change() {
            self.see_change(index, batch);
        }
    }

    #[cold]
    fn see_change(&mut self, index: Index, batch: &Batch) {
        if let Some(next) = self.next.take_if(|next| next.first <= index) {
            self.current = next;
        }
        if self.next.is_none()
            && let Some(change) = batch.changes_to()
            && change.epoch == self.current.epoch.next()
        {
            self.next = self.current.followed_by(change, index.plus(self.current.configuration.window()));
        }
    }

    /// The configuration of the epoch that begins right after `last`, the last index of the prefix, if one does.
    #[inline]
    pub fn beginning_after(&self, last: Index) -> Option<&Configuration> {
        self.next.as_ref().filter(|next| next.first == last.next()).map(|next| &next.configuration)
    }

    /// The stretch to which the index after the prefix belongs. `last` is the last index of the prefix.
    #[inline]
    pub fn ahead(&self, last: Index) -> &Stretch {
        self.next.as_ref().filter(|next| next.first == last.next()).unwrap_or(&self.current)
    }

    /// The last index of `epoch`, if this prefix tells.
    #[inline]
    pub fn end_of(&self, epoch: Epoch) -> Option<Index> {
        let after = if self.current.epoch > epoch { Some(&self.current) } else { self.next.as_ref() };
        after.filter(|after| after.epoch > epoch).map(|after| after.first.minus(1))
    }

    /// The content for a snapshot: each configuration with its first index.
    pub fn parts(&self) -> Vec<(Index, Change)> {
        let stretches = [Some(&self.current), self.next.as_ref()].into_iter().flatten();
        stretches.map(|stretch| (stretch.first, stretch.as_change())).collect()
    }

    /// The latest configuration that the prefix determines.
    pub fn latest(&self) -> &Configuration {
        &self.next.as_ref().unwrap_or(&self.current).configuration
    }

    /// The [level] of the cluster.
    pub fn level(&self) -> u32 {
        self.next.as_ref().unwrap_or(&self.current).level
    }

    /// The history of another cluster that was founded with the latest configuration in these parts.
    pub fn of_latest(parts: Vec<(Index, Change)>) -> Option<ConfigurationHistory> {
        let (_, Change { draft, .. }) = parts.into_iter().last()?;
        Configuration::new(draft).ok().map(Self::new)
    }

    /// The history with these parts, if the cluster with the first configuration `genesis` can have it.
    pub fn from_parts(genesis: &Configuration, parts: Vec<(Index, Change)>) -> Option<ConfigurationHistory> {
        let genesis = Stretch::genesis(genesis.clone());
        let mut stretches = parts.into_iter().map(|(first, change)| match change.epoch {
            Epoch::ZERO => (first == genesis.first && change == genesis.as_change()).then(|| genesis.clone()),
            _ => genesis.followed_by(change, first),
        });
        let current = stretches.next()??;
        let next = stretches.next().map_or(Some(None), |next| next.map(Some))?;
        let ordered = next.as_ref().is_none_or(|next| next.first > current.first);
        (ordered && stretches.next().is_none()).then_some(Self { current, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn check(change: impl FnOnce(&mut ConfigurationDraft), problem: &str) {
        let mut draft = ConfigurationDraft { members: vec![NodeId(2), NodeId(0), NodeId(1)], ..Default::default() };
        change(&mut draft);
        let error = Configuration::new(draft).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }

    #[test]
    fn each_rule_refuses_with_its_own_sentence() {
        check(|draft| draft.members[1] = NodeId(2), "n2 is listed twice");
        check(|draft| draft.members[1] = NodeId(64), "0 to 63");
        check(|draft| draft.members.clear(), "1 to 16 members");
        check(|draft| draft.quorum = QuorumSpec::Fixed(4), "impossible");
        check(|draft| draft.window = 0, "window 0");
        check(|draft| draft.session_ttl = Span::ZERO, "session_ttl 0s");
        let lease = |text: &str| text.parse().ok();
        check(|draft| draft.lease = lease("999us/0ppm"), "lease 999us/0ppm is not within 1ms to 3600s");
        check(|draft| draft.lease = lease("1s/100001ppm"), "0 to 100000ppm");
        check(|draft| draft.application.clear(), "1 to 64 bytes, not 0");
    }

    #[test]
    fn a_lease_reads_back_and_is_relied_on_for_less_than_it_lasts_on_any_clock() {
        for text in ["300ms/500ppm", "1s/0ppm", "1ms/100000ppm", "3600s/37ppm"] {
            let lease: Lease = text.parse().unwrap();
            assert_eq!(lease.to_string(), text);
            let error = i128::from(lease.clock_error_ppm);
            let million = 1_000_000;
            // The real time after which a clock with this error shows `span`.
            let real = |span: Span, error: i128| i128::from(span.0) * million * million / (million + error);
            for (leader, member) in [(-error, error), (error, -error), (0, error), (-error, 0), (-error, -error)] {
                assert!(real(lease.relied_on(), leader) <= real(lease.duration, member), "{text}: {leader} {member}");
            }
            let more = Span(lease.relied_on().0 + 2);
            assert!(real(more, -error) > real(lease.duration, error), "{text}: it could be relied on for longer");
        }
        for text in ["300ms", "300ms/500", "300/5ppm", "/5ppm", "1s/-1ppm", "off"] {
            assert_eq!(text.parse::<Lease>(), Err(NoLease(text.to_string())));
        }
    }

    /// A log of no-ops with changes of the window at some indexes.
    fn history(changes: &[(u64, u32, u64)], length: u64) -> ConfigurationHistory {
        let draft = |window| ConfigurationDraft { window, ..Default::default() };
        let mut history = ConfigurationHistory::new(Configuration::new(draft(4)).unwrap());
        for index in 1..=length {
            let change = changes.iter().find(|(at, ..)| *at == index);
            let batch =
                change.map(|(_, epoch, window)| Batch::change(&Change::of_settings(Epoch(*epoch), draft(*window))));
            history.see(Index(index), &batch.unwrap_or(Batch::noop()));
        }
        history
    }

    #[test]
    fn an_epoch_ends_one_window_after_the_first_change_to_the_next() {
        let changes = [(3, 2, 9), (5, 1, 2), (6, 1, 7), (7, 2, 8), (10, 2, 1)];
        let check = |length, (epoch, first, window), end| {
            let history = history(&changes, length);
            let Stretch { epoch: found, first: from, configuration, .. } = history.ahead(Index(length));
            assert_eq!((found.0, from.0, configuration.window()), (epoch, first, window), "after {length}");
            assert_eq!(history.end_of(*found), end, "after {length}");
            let genesis = Configuration::new(ConfigurationDraft { window: 4, ..Default::default() }).unwrap();
            assert_eq!(ConfigurationHistory::from_parts(&genesis, history.parts()), Some(history));
        };
        check(4, (0, 1, 4), None);
        check(5, (0, 1, 4), Some(Index(8)));
        check(7, (0, 1, 4), Some(Index(8)));
        check(8, (1, 9, 2), None);
        check(9, (1, 9, 2), None);
        check(10, (1, 9, 2), Some(Index(11)));
        check(11, (2, 12, 1), None);
        assert_eq!(history(&changes, 12).end_of(Epoch(0)), Some(Index(11)), "it ended there at the latest");
    }

    #[test]
    fn a_change_keeps_what_the_cluster_was_founded_with() {
        let genesis = Configuration::new(ConfigurationDraft::default()).unwrap();
        let error = |draft, disks: &[u128]| {
            let disks: Vec<DiskNonce> = disks.iter().copied().map(DiskNonce).collect();
            genesis.changed_to(draft, &disks).unwrap_err().to_string()
        };
        assert!(error(ConfigurationDraft { window: 0, ..Default::default() }, &[1]).contains("window 0"));
        assert!(error(ConfigurationDraft::default(), &[1, 2]).contains("each member needs a disk"));
        let parts = |draft| {
            let change = Change::of_settings(Epoch::ZERO, draft);
            ConfigurationHistory::from_parts(&genesis, vec![(Index(1), change)])
        };
        assert!(parts(ConfigurationDraft::default()).is_some());
        assert_eq!(parts(ConfigurationDraft { window: 9, ..Default::default() }), None, "of another cluster");
    }

    #[test]
    fn disks_and_the_level_stay_until_a_change_names_others() {
        let mut history = history(&[], 4);
        for (epoch, disks, expected) in [(1, vec![], vec![]), (2, vec![7], vec![7]), (3, vec![], vec![7])] {
            let last = history.ahead(Index(u64::MAX - 1)).first.0 + 9 * epoch;
            let disks = disks.into_iter().map(DiskNonce).collect();
            let draft = ConfigurationDraft { window: 4, ..Default::default() };
            let level = if epoch == 2 { 2 } else { 1 };
            history.see(
                Index(last),
                &Batch::change(&Change { level, disks, ..Change::of_settings(Epoch(epoch as u32), draft) }),
            );
            let expected: Vec<DiskNonce> = expected.into_iter().map(DiskNonce).collect();
            let level = if epoch > 1 { 2 } else { 1 };
            assert_eq!((&history.ahead(Index(last + 3)).disks, history.level()), (&expected, level));
        }
    }

    #[test]
    fn other_members_need_disks_and_addresses_and_keep_them_through_later_changes() {
        let mut history = history(&[], 4);
        let draft = ConfigurationDraft { members: vec![NodeId(3), NodeId(5)], window: 4, ..Default::default() };
        let (disks, addresses) = (vec![DiskNonce(3), DiskNonce(5)], vec![Addresses::default(); 2]);
        let change = Change { disks, addresses, ..Change::of_settings(Epoch(1), draft.clone()) };
        let error = |change: Change| history.latest().changed_by(&change).unwrap_err();
        assert_eq!(error(Change { level: 9, ..change.clone() }), ConfigurationError::Level(9));
        assert_eq!(error(Change { addresses: vec![], ..change.clone() }), ConfigurationError::Addresses);
        assert_eq!(error(Change { disks: vec![], ..change.clone() }), ConfigurationError::Disks);
        let other = ConfigurationDraft { application: "counter".to_string(), ..draft.clone() };
        assert_eq!(error(Change { draft: other, ..change.clone() }), ConfigurationError::OtherApplication);
        let genesis = history.latest().clone();
        history.see(Index(5), &Batch::change(&change));
        history.see(Index(9), &Batch::change(&Change::of_settings(Epoch(2), draft)));
        assert!(history.ahead(Index(12)).is_result_of(&Change { epoch: Epoch(2), ..change }));
        assert_eq!(ConfigurationHistory::from_parts(&genesis, history.parts()), Some(history));
    }

    #[test]
    fn the_cluster_id_depends_on_every_disk() {
        let draft = ConfigurationDraft { members: vec![NodeId(1), NodeId(0)], ..Default::default() };
        let configuration = Configuration::new(draft).unwrap();
        assert_eq!(configuration.members(), [NodeId(0), NodeId(1)]);
        let one = configuration.cluster_id(&[DiskNonce(1), DiskNonce(2)]);
        let other = configuration.cluster_id(&[DiskNonce(1), DiskNonce(3)]);
        assert_ne!(one, other);
        let other = ConfigurationDraft { application: "counter".to_string(), ..configuration.draft().clone() };
        assert_ne!(Configuration::new(other).unwrap().genesis_hash(), configuration.genesis_hash());
    }
}
