//! Wraps any replicated service in a single type, so that the simulator needs no type parameter.

// A method that is not forwarded would silently get its default.
#![deny(clippy::missing_trait_methods)]

use iosdb_core::{
    BinaryInfo, CallerRef, Configuration, Index, MemberBinaries, Nanos, NodeId, Revision, Time, UnixTime,
    audit::AuditResult,
    backup::RestoredLeases,
    message::{StateDigest, Usage},
    permissions::{Action, AuthStatus, Denial, UserLimits},
    service::{
        Access, Activity, ApplyContext, Captured, ChangeKind, Costs, DigestSchedule, EventCursor, Integrity, KeyRange,
        Permissions, RequestError, Service, Timed, Watchable,
    },
};
use iosdb_store::Store;
use std::fmt::Debug;

/// The service of a simulated member.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every simulated member has a store")]
pub enum AnyService {
    Store(Store),
    Other(Box<dyn DynService>),
}

/// An object-safe service: a boxed one can be cloned, and can create an empty service of its own type.
pub trait DynService: Service + Debug + Send + Sync {
    fn clone_box(&self) -> Box<dyn DynService>;
    /// An empty service with the same settings: [`Service::blank`].
    fn blank_box(&self) -> Box<dyn DynService>;
}

impl<S: Service + Clone + Debug + Send + Sync + 'static> DynService for S {
    fn clone_box(&self) -> Box<dyn DynService> {
        Box::new(self.clone())
    }

    fn blank_box(&self) -> Box<dyn DynService> {
        Box::new(self.blank())
    }
}

#[expect(clippy::missing_trait_methods, reason = "nothing is forwarded here")]
impl Clone for Box<dyn DynService> {
    fn clone(&self) -> Self {
        (**self).clone_box()
    }
}

impl AnyService {
    /// The key-value store; `None` if the members run another service.
    pub fn store(&self) -> Option<&Store> {
        match self {
            AnyService::Store(store) => Some(store),
            AnyService::Other(_) => None,
        }
    }
}

impl Default for AnyService {
    fn default() -> Self {
        AnyService::Store(Store::default())
    }
}

macro_rules! delegate {
    ($any:expr, $service:ident => $call:expr) => {
        match $any {
            AnyService::Store($service) => $call,
            AnyService::Other($service) => $call,
        }
    };
}

impl Service for AnyService {
    fn apply(&mut self, context: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        delegate!(self, service => service.apply(context, request, reply));
    }

    fn write_reply_summary(&self, reply: &[u8], summary: &mut Vec<u8>) {
        delegate!(self, service => service.write_reply_summary(reply, summary));
    }

    fn query(&self, request: &[u8], reply: &mut Vec<u8>) {
        delegate!(self, service => service.query(request, reply));
    }

    fn check(&self, access: Access, request: &[u8]) -> Result<(), RequestError> {
        delegate!(self, service => service.check(access, request))
    }

    fn query_at(&self, leader_time: Time, request: &[u8], reply: &mut Vec<u8>) {
        delegate!(self, service => service.query_at(leader_time, request, reply));
    }

    fn binary_info(&self) -> Option<BinaryInfo> {
        delegate!(self, service => service.binary_info())
    }

    fn version(&self) -> u32 {
        delegate!(self, service => service.version())
    }

    fn admit(&self, request: &[u8], binaries: &MemberBinaries) -> Result<(), String> {
        delegate!(self, service => service.admit(request, binaries))
    }

    fn request_to_raise_version(&self, version: u32) -> Option<Vec<u8>> {
        delegate!(self, service => service.request_to_raise_version(version))
    }

    fn fingerprint(&self) -> u64 {
        delegate!(self, service => service.fingerprint())
    }

    fn snapshot_begin(&mut self) {
        delegate!(self, service => service.snapshot_begin());
    }

    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        delegate!(self, service => service.snapshot_next(part))
    }

    fn snapshot_end(&mut self) {
        delegate!(self, service => service.snapshot_end());
    }

    fn blank(&self) -> Self {
        match self {
            AnyService::Store(store) => AnyService::Store(store.blank()),
            AnyService::Other(service) => AnyService::Other(service.blank_box()),
        }
    }

    fn without_data(&self) -> Self {
        match self {
            AnyService::Store(store) => AnyService::Store(store.without_data()),
            AnyService::Other(_) => self.blank(),
        }
    }

    fn restore(&mut self, part: &[u8]) -> bool {
        delegate!(self, service => service.restore(part))
    }
}

impl Watchable for AnyService {
    fn revision(&self) -> Revision {
        delegate!(self, service => service.revision())
    }

    fn is_watched_kind(&self, watch: &[u8], kind: ChangeKind) -> bool {
        delegate!(self, service => service.is_watched_kind(watch, kind))
    }

    fn is_stale_watch(&self, watch: &[u8]) -> bool {
        delegate!(self, service => service.is_stale_watch(watch))
    }

    fn watched_keys(&self, watch: &[u8]) -> Result<KeyRange, RequestError> {
        delegate!(self, service => service.watched_keys(watch))
    }

    fn oldest_revision(&self) -> Revision {
        delegate!(self, service => service.oldest_revision())
    }

    fn oldest_in_memory(&self) -> Revision {
        delegate!(self, service => service.oldest_in_memory())
    }

    fn scan_changes(&self, from: Revision, visit: &mut dyn FnMut(Revision, ChangeKind, &[u8])) {
        delegate!(self, service => service.scan_changes(from, visit))
    }

    fn events(&mut self, watch: &[u8], from: EventCursor, capacity: usize, events: &mut Vec<u8>) -> EventCursor {
        delegate!(self, service => service.events(watch, from, capacity, events))
    }

    fn seed_ids(&mut self, seed: Option<u64>) {
        delegate!(self, service => service.seed_ids(seed));
    }

    fn prepare_restore(&mut self, leases: RestoredLeases) -> u64 {
        delegate!(self, service => service.prepare_restore(leases))
    }

    fn start_restored(&mut self, first: u64) {
        delegate!(self, service => service.start_restored(first));
    }

    fn skip_revisions(&mut self, first: Revision) {
        delegate!(self, service => service.skip_revisions(first));
    }

    fn skipped_revisions(&self) -> Option<std::ops::Range<Revision>> {
        delegate!(self, service => service.skipped_revisions())
    }

    fn requests_to_skip_to(&self, revision: Revision) -> Option<(iosdb_core::Caller, Vec<Vec<u8>>)> {
        delegate!(self, service => service.requests_to_skip_to(revision))
    }
}

impl Permissions for AnyService {
    fn authorize(&self, caller: CallerRef<'_>, action: Action<'_>) -> Result<(), Denial> {
        delegate!(self, service => service.authorize(caller, action))
    }

    fn identify(&self, caller: CallerRef<'_>) -> Result<Option<std::num::NonZeroU64>, Denial> {
        delegate!(self, service => service.identify(caller))
    }

    fn limits_of(&self, caller: CallerRef<'_>) -> UserLimits {
        delegate!(self, service => service.limits_of(caller))
    }

    fn auth_status(&self) -> AuthStatus {
        delegate!(self, service => service.auth_status())
    }

    fn describe(&self, request: &[u8], reply: &[u8]) -> Option<String> {
        delegate!(self, service => service.describe(request, reply))
    }

    fn summarize(&self, action: Action<'_>) -> String {
        delegate!(self, service => service.summarize(action))
    }
}

impl Costs for AnyService {
    fn configure(&mut self, configuration: &Configuration) {
        delegate!(self, service => service.configure(configuration));
    }

    fn set_capacity(&mut self, capacity: Option<iosdb_core::Capacity>) {
        delegate!(self, service => service.set_capacity(capacity));
    }

    fn prefetch<'r>(&self, requests: impl Iterator<Item = &'r [u8]>) {
        if let AnyService::Store(store) = self {
            store.prefetch(requests);
        }
    }

    fn is_urgent(&self, request: &[u8]) -> bool {
        delegate!(self, service => service.is_urgent(request))
    }

    fn check_quota(&self, caller: CallerRef<'_>, request: &[u8]) -> Result<(), RequestError> {
        delegate!(self, service => service.check_quota(caller, request))
    }

    fn snapshot_overhead(&self) -> u64 {
        delegate!(self, service => service.snapshot_overhead())
    }

    fn compacted_size(&self) -> u64 {
        delegate!(self, service => service.compacted_size())
    }

    fn defragment(&mut self) {
        delegate!(self, service => service.defragment());
    }

    fn reorder_snapshot(&mut self) {
        delegate!(self, service => service.reorder_snapshot());
    }

    fn size(&self) -> u64 {
        delegate!(self, service => service.size())
    }

    fn history_size(&self) -> u64 {
        delegate!(self, service => service.history_size())
    }

    fn usage(&self) -> Usage {
        delegate!(self, service => service.usage())
    }

    fn activity(&self) -> Activity {
        delegate!(self, service => service.activity())
    }

    fn execution_time(&self, log_time: Time, requests: &mut dyn Iterator<Item = (CallerRef<'_>, &[u8])>) -> Nanos {
        delegate!(self, service => service.execution_time(log_time, requests))
    }

    fn work(&self) -> iosdb_core::work::Work {
        delegate!(self, service => service.work())
    }

    fn has_garbage(&self) -> bool {
        delegate!(self, service => service.has_garbage())
    }

    fn free_garbage(&mut self) {
        delegate!(self, service => service.free_garbage());
    }
}

impl Timed for AnyService {
    fn wall_clock_time(&self) -> Option<UnixTime> {
        delegate!(self, service => service.wall_clock_time())
    }

    fn set_wall_clock_time(&mut self, time: UnixTime, stepped_after: Option<Nanos>) {
        delegate!(self, service => service.set_wall_clock_time(time, stepped_after));
    }

    fn on_time_lost(&mut self, lost: Nanos) {
        delegate!(self, service => service.on_time_lost(lost));
    }

    fn advance(&mut self, context: &ApplyContext) {
        delegate!(self, service => service.advance(context));
    }

    fn next_expiry(&self) -> Option<Time> {
        delegate!(self, service => service.next_expiry())
    }

    fn shortest_ttl(&self, request: &[u8], assumed: Nanos) -> Option<Nanos> {
        delegate!(self, service => service.shortest_ttl(request, assumed))
    }

    fn renewed_expiry(&self, request: &[u8], after: Time) -> Option<Time> {
        delegate!(self, service => service.renewed_expiry(request, after))
    }
}

impl Integrity for AnyService {
    fn scrub(&mut self, budget: &mut iosdb_core::work::Work) -> iosdb_core::service::ScrubResult {
        delegate!(self, service => service.scrub(budget))
    }

    fn is_corrupt(&self) -> bool {
        delegate!(self, service => service.is_corrupt())
    }

    #[inline]
    fn digest_schedule(&self) -> Option<DigestSchedule> {
        delegate!(self, service => service.digest_schedule())
    }

    fn begin_digest(&mut self, index: Index) {
        delegate!(self, service => service.begin_digest(index));
    }

    fn take_digest(&mut self) -> Option<StateDigest> {
        delegate!(self, service => service.take_digest())
    }

    fn report_difference(&mut self, own: &StateDigest, peer: NodeId, other: &StateDigest) {
        delegate!(self, service => service.report_difference(own, peer, other));
    }

    fn audit(&self) -> AuditResult {
        delegate!(self, service => service.audit())
    }
}
