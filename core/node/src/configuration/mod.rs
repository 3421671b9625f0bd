//! The cluster-wide configuration: members, quorum system, window, session lifetime. All members must agree on it, so
//! it is replicated state and never a local setting. A [`Configuration`] is always valid.

pub(crate) mod address;
pub(crate) mod capacity;
pub(crate) mod layout;
pub(crate) mod feature_level;
pub(crate) mod binary;
pub(crate) mod role;
pub(crate) mod membership;
pub mod units;

use crate::{
    configuration::{address::Addresses, role::ConfiguredRole},
    ids::{ClusterId, DataDirectoryId, Epoch, NodeId, NodeSet},
    quorum::{QuorumError, QuorumSpec, QuorumSystem},
    time::Nanos,
};
use alloc::{
    collections::BTreeMap,
    string::{String, ToString},
    vec::Vec,
};
use core::{fmt, str::FromStr};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The largest window. It bounds the number of indexes that a new leader has to recover.
pub const WINDOW_MAX: u64 = 4096;

/// A cluster-wide configuration as written by an operator, not checked yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConfigurationSpec {
    /// The ids of the members.
    pub members: Vec<NodeId>,
    /// The roles of the members. A member without an entry is a voter, and a [`Configuration`] has no entries for
    /// voters.
    pub roles: BTreeMap<NodeId, ConfiguredRole>,
    /// The quorum system for both phases. It applies to the members that are not readers.
    pub quorum: QuorumSpec,
    /// How many indexes may be in progress: index i is proposed only when every index up to i - `window` is committed.
    pub window: u64,
    /// Leader leases: for a bounded time, the leader serves reads without contacting a quorum. This relies on clocks.
    pub lease: Option<Lease>,
    /// A session expires after this much log time without a request.
    pub session_ttl: Nanos,
    /// The store compacts its oldest revisions when its history exceeds this many bytes. Old revisions can be read and
    /// watched until they are compacted.
    pub history_bytes: u64,
    /// The name of the replicated service. Members would diverge if their services differed. `ios` runs the store.
    pub application: String,
}

/// The settings of leader leases. After a member has acknowledged a leader's heartbeat, the member promises no view of
/// any other node for `duration`, by its own clock. All members must use the same values, so these are not
/// local settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// How long the lease lasts, measured by the clock of the member that grants it.
    pub duration: Nanos,
    /// The largest clock drift of any member: how much faster or slower than real time its clock may run, in parts per
    /// million. The correctness of reads relies on this bound.
    pub clock_error_ppm: u32,
}

impl Lease {
    /// The shortest and the longest duration.
    pub const DURATION_RANGE: (Nanos, Nanos) = (Nanos::millis(1), Nanos::secs(3600));
    /// The largest clock drift that can be configured: 10%.
    pub const CLOCK_ERROR_PPM_MAX: u32 = 100_000;

    fn is_within_bounds(&self) -> bool {
        let (shortest, longest) = Self::DURATION_RANGE;
        (shortest..=longest).contains(&self.duration) && self.clock_error_ppm <= Self::CLOCK_ERROR_PPM_MAX
    }

    /// How long a leader may rely on the lease by its own clock, counted from when it sent the heartbeat. That period
    /// ends no later than the lease at the granting member, even in the worst case of the configured error: the
    /// leader's clock is slow and the member's is fast.
    pub fn safe_duration(&self) -> Nanos {
        let million = 1_000_000;
        let error = u128::from(self.clock_error_ppm);
        let safe_duration = u128::from(self.duration.0) * (million - error) / (million + error);
        Nanos(u64::try_from(safe_duration).expect("no longer than the duration"))
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}ppm", self.duration, self.clock_error_ppm)
    }
}

/// The error for text that is not a lease.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("\"{0}\" is not a lease; write a duration and a maximum clock error, such as 300ms/500ppm")]
pub struct LeaseConfigError(String);

impl FromStr for Lease {
    type Err = LeaseConfigError;

    fn from_str(text: &str) -> Result<Self, LeaseConfigError> {
        let parts = text.strip_suffix("ppm").and_then(|text| text.split_once('/'));
        let lease = parts.and_then(|(duration, ppm)| {
            Some(Lease { duration: units::duration(duration).ok()?, clock_error_ppm: ppm.parse().ok()? })
        });
        lease.ok_or_else(|| LeaseConfigError(text.to_string()))
    }
}

/// A valid configuration with its quorum system.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Configuration {
    spec: ConfigurationSpec,
    system: QuorumSystem,
}

/// The reason why a configuration, or a [`Change`] of it, is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigurationError {
    /// A member is listed twice.
    #[error("member {0} is listed twice; every node needs its own id")]
    DuplicateMember(NodeId),
    /// A member's id is too large.
    #[error("member {0}: ids go from 0 to {last}", last = NodeId::LIMIT - 1)]
    IdTooLarge(NodeId),
    /// A role is assigned to an id that is not a member.
    #[error("{0} has a role, but is not a member")]
    RoleOfNonMember(NodeId),
    /// The quorum system does not fit the members.
    #[error("{0}")]
    Quorum(QuorumError),
    /// The window is not within 1 to [`WINDOW_MAX`].
    #[error("window {0} is not within 1 to {WINDOW_MAX}")]
    Window(u64),
    /// The session lifetime is below [`SESSION_TTL_MIN`].
    #[error("session_ttl {0} is below the shortest, {SESSION_TTL_MIN}")]
    SessionTtl(Nanos),
    /// The lease's duration or clock error is out of bounds.
    #[error(
        "lease {0} is not within {min} to {max} and 0 to {ppm}ppm",
        min = Lease::DURATION_RANGE.0,
        max = Lease::DURATION_RANGE.1,
        ppm = Lease::CLOCK_ERROR_PPM_MAX
    )]
    Lease(Lease),
    /// The application's name is empty or longer than [`APPLICATION_NAME_MAX`]. The value is its length.
    #[error("an application's name has 1 to {APPLICATION_NAME_MAX} bytes, not {0}")]
    Application(usize),
    /// A change requests a cluster [feature_level] (a version of the log entries) that this binary does not support.
    #[error("this version of Ios does not support level {0}")]
    FeatureLevel(u32),
    /// A change specifies a different application.
    #[error("the application of a cluster never changes")]
    OtherApplication,
    /// A change shortens the session lifetime. The value is the current lifetime.
    #[error("session_ttl may only grow, because clients rely on its present value, {0}")]
    ShorterTtl(Nanos),
    /// A change does not list exactly one data directory for each member, or lists a data directory twice.
    #[error("each member needs a disk of its own")]
    Disks,
    /// A change does not have valid addresses for each member.
    #[error("each member needs addresses of printable ASCII without spaces, 261 characters at most, and a valid zone")]
    Addresses,
}

/// The shortest session lifetime. With a shorter one, a session would expire between two keep-alives.
pub const SESSION_TTL_MIN: Nanos = Nanos::millis(100);

/// The default of [`ConfigurationSpec::history_bytes`]. Effectively unlimited: servers compact by age and memory use
/// instead.
pub const DEFAULT_HISTORY_BYTES: u64 = 1 << 40;

/// The longest name of an application, in bytes.
pub const APPLICATION_NAME_MAX: usize = 64;

impl Default for ConfigurationSpec {
    /// One member, majority quorums, and the documented defaults for the rest.
    fn default() -> Self {
        Self {
            members: Vec::from([NodeId(0)]),
            roles: BTreeMap::new(),
            quorum: QuorumSpec::Majority,
            window: 64,
            lease: None,
            session_ttl: Nanos::secs(60),
            history_bytes: DEFAULT_HISTORY_BYTES,
            application: "kv-store".to_string(),
        }
    }
}

impl ConfigurationSpec {
    /// The role of a member. It is [`ConfiguredRole::Voter`] for any id without an entry in `roles`.
    pub fn role(&self, id: NodeId) -> ConfiguredRole {
        self.roles.get(&id).copied().unwrap_or_default()
    }

    /// The members that count in quorums: all but the readers.
    pub fn voters(&self) -> NodeSet {
        self.members
            .iter()
            .copied()
            .filter(|id| id.0 < NodeId::LIMIT && self.role(*id) != ConfiguredRole::Reader)
            .collect()
    }

    /// Assigns roles to members. Voters get no entry, so that specs with the same meaning are equal.
    pub fn set_roles(&mut self, roles: impl IntoIterator<Item = (NodeId, ConfiguredRole)>) {
        self.roles.extend(roles);
        self.roles.retain(|_, role| *role != ConfiguredRole::Voter);
    }
}

impl Configuration {
    /// Validates a spec, and sorts its members.
    pub fn new(mut spec: ConfigurationSpec) -> Result<Self, ConfigurationError> {
        spec.members.sort_unstable();
        if let Some(pair) = spec.members.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ConfigurationError::DuplicateMember(pair[0]));
        }
        if let Some(too_large) = spec.members.iter().find(|node| node.0 >= NodeId::LIMIT) {
            return Err(ConfigurationError::IdTooLarge(*too_large));
        }
        if !(1..=WINDOW_MAX).contains(&spec.window) {
            return Err(ConfigurationError::Window(spec.window));
        }
        if spec.session_ttl < SESSION_TTL_MIN {
            return Err(ConfigurationError::SessionTtl(spec.session_ttl));
        }
        if let Some(lease) = spec.lease.filter(|lease| !lease.is_within_bounds()) {
            return Err(ConfigurationError::Lease(lease));
        }
        if !(1..=APPLICATION_NAME_MAX).contains(&spec.application.len()) {
            return Err(ConfigurationError::Application(spec.application.len()));
        }
        if let Some(id) = spec.roles.keys().find(|id| !spec.members.contains(id)) {
            return Err(ConfigurationError::RoleOfNonMember(*id));
        }
        spec.set_roles([]);
        let members: NodeSet = spec.members.iter().copied().collect();
        let system = QuorumSystem::with_readers(&spec.quorum, members, members.difference(spec.voters()))
            .map_err(ConfigurationError::Quorum)?;
        Ok(Self { spec, system })
    }

    /// The same configuration with quorums that need not intersect. **Such a cluster loses writes.** The simulator
    /// shows how, and a server refuses to start with it.
    pub fn with_unsafe_quorums(self, quorum: QuorumSpec) -> Result<Self, ConfigurationError> {
        let system = QuorumSystem::unchecked(&quorum, self.system.members(), self.system.readers())
            .map_err(ConfigurationError::Quorum)?;
        Ok(Self { spec: ConfigurationSpec { quorum, ..self.spec }, system })
    }

    /// The configuration that results from applying `change` to this one.
    pub fn with_change(&self, change: &Change) -> Result<Self, ConfigurationError> {
        let Change { level, draft: spec, disks, addresses, reservations, .. } = change;
        for (id, reservation) in reservations {
            if id.0 >= NodeId::LIMIT {
                return Err(ConfigurationError::IdTooLarge(*id));
            }
            if reservation
                .as_ref()
                .is_some_and(|reservation| reservation.addresses.peer.is_none() || !reservation.addresses.are_valid())
            {
                return Err(ConfigurationError::Addresses);
            }
        }
        if !(feature_level::FIRST_FEATURE_LEVEL..=feature_level::SYNTHETIC_FEATURE_LEVEL).contains(level) {
            return Err(ConfigurationError::FeatureLevel(*level));
        }
        let changed = self.with_spec(spec.clone(), disks)?;
        let keeps_addresses = addresses.is_empty() && changed.members() == self.members();
        let has_one_per_member = addresses.len() == spec.members.len() && addresses.len() == disks.len();
        if keeps_addresses || has_one_per_member && addresses.iter().all(Addresses::are_valid) {
            Ok(changed)
        } else {
            Err(ConfigurationError::Addresses)
        }
    }

    /// Builds the configuration of `spec`, and checks that one or more changes may lead from `self` to that
    /// configuration. `disks` has the id of each member's data directory, or is empty if all members keep their data
    /// directories.
    pub fn with_spec(&self, spec: ConfigurationSpec, disks: &[DataDirectoryId]) -> Result<Self, ConfigurationError> {
        let changed = Self::new(spec)?;
        let is_duplicate = |(position, disk): (usize, &DataDirectoryId)| disks[..position].contains(disk);
        let keeps_disks = disks.is_empty() && changed.members() == self.members();
        if !keeps_disks && disks.len() != changed.members().len() || disks.iter().enumerate().any(is_duplicate) {
            Err(ConfigurationError::Disks)
        } else if changed.spec.application != self.spec.application {
            Err(ConfigurationError::OtherApplication)
        } else if changed.session_ttl() < self.session_ttl() {
            Err(ConfigurationError::ShorterTtl(self.session_ttl()))
        } else {
            Ok(changed)
        }
    }

    /// The settings, with the members in ascending order.
    pub fn spec(&self) -> &ConfigurationSpec {
        &self.spec
    }

    /// The members' ids in ascending order.
    pub fn members(&self) -> &[NodeId] {
        &self.spec.members
    }

    /// The role of a member. It is `Voter` for any other id.
    pub fn role(&self, id: NodeId) -> ConfiguredRole {
        self.spec.role(id)
    }

    pub fn quorums(&self) -> &QuorumSystem {
        &self.system
    }

    /// The window W: how many indexes may be in progress.
    pub fn window(&self) -> u64 {
        self.spec.window
    }

    /// The settings of leader leases, if they are on.
    pub fn lease(&self) -> Option<Lease> {
        self.spec.lease
    }

    /// How much log time may pass without a request before a session expires.
    pub fn session_ttl(&self) -> Nanos {
        self.spec.session_ttl
    }

    /// The size in bytes above which the store's history is compacted.
    pub fn history_bytes(&self) -> u64 {
        self.spec.history_bytes
    }

    /// A hash of the configuration. Members reject each other's links if the hashes of their initial configurations
    /// differ.
    pub fn genesis_hash(&self) -> u64 {
        xxh3_64(&self.encode())
    }

    /// The cluster's id: a hash of this initial configuration and of the id of every initial member's data directory,
    /// in the members' order.
    pub fn cluster_id(&self, directory_ids: &[DataDirectoryId]) -> ClusterId {
        assert!(directory_ids.len() == self.members().len(), "one nonce per initial member");
        let mut bytes = self.encode();
        for directory_id in directory_ids {
            bytes.extend_from_slice(&directory_id.0.to_le_bytes());
        }
        ClusterId(xxh3_128(&bytes))
    }

    /// The bytes that [`Configuration::genesis_hash`] covers.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&self.spec).expect("a configuration encodes")
    }

    /// The inverse of [`Configuration::encode`]. `None` for bytes that are not a valid configuration.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::new(postcard::from_bytes(bytes).ok()?).ok()
    }
}

/// The content of a batch that announces a new epoch: that epoch's complete configuration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The number of the new configuration: the current epoch plus one.
    pub epoch: Epoch,
    /// From the new epoch on, the cluster has at least this [feature_level], which limits the entries that the log may
    /// hold.
    pub level: u32,
    /// The members and the replicated settings of the new epoch.
    pub draft: ConfigurationSpec,
    /// For each member, the id of the data directory with which it votes, in member order. Empty if these stay the
    /// same.
    pub disks: Vec<DataDirectoryId>,
    /// The addresses of each member, in member order. Empty if addresses and members are unchanged.
    pub addresses: Vec<Addresses>,
    /// The reservations to create or, with `None`, to cancel. Other reservations stay until their ids become members.
    pub reservations: BTreeMap<NodeId, Option<Reservation>>,
}

/// Reserves a node id for a member that does not run yet. The member's host may connect under the reserved id, but the
/// member counts in no quorum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reservation {
    /// The addresses of the future member. The peer address is required.
    pub addresses: Addresses,
    /// Whether the leader makes the learner a voter once it has caught up.
    pub promotes: bool,
    /// The role with which the learner becomes a member.
    pub role: ConfiguredRole,
}

impl Change {
    /// A change of settings only. Members, data directories and addresses stay as they are.
    pub fn of_settings(epoch: Epoch, spec: ConfigurationSpec) -> Self {
        Self {
            epoch,
            level: feature_level::FIRST_FEATURE_LEVEL,
            draft: spec,
            disks: Vec::new(),
            addresses: Vec::new(),
            reservations: BTreeMap::new(),
        }
    }

    /// Whether `reservations` contains every reservation that this change creates, and none that it cancels.
    pub(crate) fn is_reflected_in(&self, reservations: &BTreeMap<NodeId, Reservation>) -> bool {
        self.reservations.iter().all(|(id, wanted)| reservations.get(id) == wanted.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn assert_invalid(edit: impl FnOnce(&mut ConfigurationSpec), message: &str) {
        let mut spec = ConfigurationSpec { members: vec![NodeId(2), NodeId(0), NodeId(1)], ..Default::default() };
        edit(&mut spec);
        let error = Configuration::new(spec).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }

    #[test]
    fn each_invalid_setting_has_its_own_error() {
        assert_invalid(|spec| spec.members[1] = NodeId(2), "n2 is listed twice");
        assert_invalid(|spec| spec.members[1] = NodeId(64), "0 to 63");
        assert_invalid(|spec| spec.members.clear(), "1 to 16 members");
        assert_invalid(|spec| spec.quorum = QuorumSpec::Fixed(4), "impossible");
        assert_invalid(
            |spec| spec.set_roles([(NodeId(3), ConfiguredRole::Reader)]),
            "n3 has a role, but is not a member",
        );
        assert_invalid(
            |spec| spec.set_roles((0..3).map(|id| (NodeId(id), ConfiguredRole::Reader))),
            "every member is a reader",
        );
        assert_invalid(|spec| spec.window = 0, "window 0");
        assert_invalid(|spec| spec.session_ttl = Nanos::ZERO, "session_ttl 0s");
        let lease = |text: &str| text.parse().ok();
        assert_invalid(|spec| spec.lease = lease("999us/0ppm"), "lease 999us/0ppm is not within 1ms to 3600s");
        assert_invalid(|spec| spec.lease = lease("1s/100001ppm"), "0 to 100000ppm");
        assert_invalid(|spec| spec.application.clear(), "1 to 64 bytes, not 0");
    }

    #[test]
    fn lease_round_trips_and_allows_for_clock_error() {
        for text in ["300ms/500ppm", "1s/0ppm", "1ms/100000ppm", "3600s/37ppm"] {
            let lease: Lease = text.parse().unwrap();
            assert_eq!(lease.to_string(), text);
            let error = i128::from(lease.clock_error_ppm);
            let million = 1_000_000;
            // The real time that passes while a clock with the drift `error` advances by `duration`.
            let real_time =
                |duration: Nanos, error: i128| i128::from(duration.0) * million * million / (million + error);
            for (leader, member) in [(-error, error), (error, -error), (0, error), (-error, 0), (-error, -error)] {
                assert!(
                    real_time(lease.safe_duration(), leader) <= real_time(lease.duration, member),
                    "{text}: {leader} {member}"
                );
            }
            let longer = Nanos(lease.safe_duration().0 + 2);
            assert!(real_time(longer, -error) > real_time(lease.duration, error), "{text}: safe_duration is too short");
        }
        for text in ["300ms", "300ms/500", "300/5ppm", "/5ppm", "1s/-1ppm", "off"] {
            assert_eq!(text.parse::<Lease>(), Err(LeaseConfigError(text.to_string())));
        }
    }

    #[test]
    fn the_cluster_id_depends_on_every_disk_and_the_genesis_hash_on_the_application() {
        let spec = ConfigurationSpec { members: vec![NodeId(1), NodeId(0)], ..Default::default() };
        let configuration = Configuration::new(spec).unwrap();
        assert_eq!(configuration.members(), [NodeId(0), NodeId(1)]);
        let first_id = configuration.cluster_id(&[DataDirectoryId(1), DataDirectoryId(2)]);
        let second_id = configuration.cluster_id(&[DataDirectoryId(1), DataDirectoryId(3)]);
        assert_ne!(first_id, second_id);
        let renamed = ConfigurationSpec { application: "counter".to_string(), ..configuration.spec().clone() };
        assert_ne!(Configuration::new(renamed).unwrap().genesis_hash(), configuration.genesis_hash());
    }

    #[test]
    fn the_window_and_the_name_of_the_application_are_bounded() {
        let application = "a".repeat(APPLICATION_NAME_MAX);
        assert!(
            Configuration::new(ConfigurationSpec { window: WINDOW_MAX, application, ..Default::default() }).is_ok()
        );
        assert_invalid(|spec| spec.window = WINDOW_MAX + 1, "window 4097");
        assert_invalid(|spec| spec.application = "a".repeat(APPLICATION_NAME_MAX + 1), "bytes, not 65");
    }
}
