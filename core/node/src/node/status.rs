//! What a node tells its driver and operators about itself.

use super::{Node, Phase, Unavailable, WatchStatus, backup::Origin, histogram::Latencies};
use crate::{
    audit::{self, AuditResult},
    caller::CallerRef,
    configuration::{
        Configuration,
        membership::{Addresses, Membership},
    },
    ids::{ConnectionId, Epoch, Index, NodeId},
    interface::FileId,
    journal::Identity,
    message::{Host, InForce, Report, ReportedRole, Status, Utilization},
    service::Service,
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, string::String, vec::Vec};

impl<S: Service> Node<S> {
    pub fn id(&self) -> NodeId {
        self.config.node
    }

    /// The index up to which all entries have been executed.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Whether the state comes from a backup, and how the cluster was started from it.
    pub fn origin(&self) -> Origin {
        self.machine.origin()
    }

    /// The replicated service, for reading its state.
    pub fn service(&self) -> &S {
        self.machine.service()
    }

    /// The log time for [`Service::query_at`]. It may be behind that of the state.
    pub fn leader_time(&self) -> Time {
        self.replica.reads.leader_time()
    }

    /// The leader that the node follows, or the node itself if it leads.
    pub fn leader(&self) -> Option<NodeId> {
        self.replica.member.leader().filter(|_| self.quarantine.is_none())
    }

    /// The status that clients and operators see.
    pub fn status(&self) -> Status {
        let role = match self.phase {
            Phase::Opening => ReportedRole::Opening,
            Phase::Running => self.replica.member.role(),
            Phase::TransferringLeadership | Phase::Stopping | Phase::Stopped => ReportedRole::Stopping,
            Phase::Quarantined => ReportedRole::Quarantined,
        };
        Status {
            node: self.config.node,
            incarnation: self.replica.member.incarnation(),
            cluster: self.replica.member.cluster(),
            role,
            view: self.replica.member.paxos().promised(),
            leader: self.leader(),
            members: self.configuration().members().to_vec(),
            reachable: self.replica.member.reachable().iter().collect(),
            commit_index: self.replica.member.log().commit_index(),
            applied: self.applied,
            last_index: self.replica.member.log().last(),
            revision: self.machine.revision(),
            state_hash: self.machine.state_hash(),
            sessions: self.machine.sessions() as u64,
            log_time: self.machine.log_time(),
            wall_clock_time: self.clocks.median(self.id(), self.replica.member.voters()).time,
            unreadable_entries: self.replica.member.log().unknown_count(),
            log_incomplete: self.replica.member.paxos().is_incomplete(),
            timeout: self.replica.member.timeout(),
        }
    }

    /// The number of entries that this node knows to be committed and has not executed yet. `None` while it waits for a
    /// snapshot or for the repair of its log.
    pub fn lag(&self) -> Option<u64> {
        (!self.replica.is_repairing())
            .then(|| self.replica.member.paxos().known_commit_index().0.saturating_sub(self.applied.0))
    }

    /// The options with which the node was opened.
    pub fn options(&self) -> &crate::Options {
        &self.config.options
    }

    /// How long this member waits for its peers: `election_timeout`, or more while links or disks are slow.
    pub fn timeout(&self) -> Nanos {
        self.replica.member.timeout()
    }

    /// The heartbeat interval in effect, if the lease duration forces it below the configured interval.
    pub fn shortened_heartbeat(&self) -> Option<Nanos> {
        let options = &self.config.options;
        Some(options.heartbeat_for(self.configuration())).filter(|heartbeat| *heartbeat != options.heartbeat)
    }

    /// The epoch in which this node votes.
    pub fn epoch(&self) -> Epoch {
        self.replica.member.paxos().epoch()
    }

    /// The configuration under which this node votes.
    pub fn configuration(&self) -> &Configuration {
        self.replica.member.paxos().configuration()
    }

    /// The configuration under which this node votes, with its epoch and first index.
    pub fn in_force(&self) -> InForce {
        self.replica.member.in_force()
    }

    /// Whether this node, with its current data directory, has a vote in its epoch.
    pub fn votes(&self) -> bool {
        self.replica.member.votes()
    }

    /// Whether the data directory still counts as a [copy](crate::Options::is_copy), so that the driver must keep its
    /// marker.
    pub fn is_unresolved_copy(&self) -> bool {
        self.replica.confirmation.is_pending()
    }

    /// The members and the learners, as far as this node knows them.
    pub fn membership(&self) -> Membership {
        self.replica.member.membership(self.now, &self.config.configuration)
    }

    /// The addresses of the members in this node's epoch. The addresses may change with [`crate::NodeEvent::Entered`]
    /// and [`crate::NodeEvent::Installed`].
    pub fn addresses(&self) -> BTreeMap<NodeId, Addresses> {
        self.replica.member.addresses()
    }

    pub(crate) fn identity(&self) -> &Identity {
        self.journal.identity()
    }

    pub(crate) fn is_bootstrap_complete(&self) -> bool {
        self.replica.member.is_running()
    }

    pub(crate) fn are_addresses_logged(&self) -> bool {
        self.replica.member.are_addresses_logged()
    }

    /// Whether the link to a peer is up and verified.
    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.replica.member.is_linked(peer)
    }

    /// The open watches of this node's clients.
    pub fn watches(&self) -> impl Iterator<Item = WatchStatus<'_>> {
        self.watches.statuses(self.machine.revision())
    }

    /// The approximate memory use of all watches, in bytes.
    pub fn watch_bytes(&self) -> usize {
        self.watches.bytes()
    }

    /// The caller that has opened a watch.
    pub fn watcher(&self, connection: ConnectionId, tag: u64) -> Option<CallerRef<'_>> {
        self.watches.caller_of((connection, tag)).map(|caller| caller.borrowed())
    }

    pub(super) fn client_addresses(&self) -> BTreeMap<NodeId, String> {
        self.addresses().into_iter().filter_map(|(id, addresses)| Some((id, addresses.client?))).collect()
    }

    /// The status, together with the utilization of the queue and the log.
    pub fn report(&self) -> Report {
        let options = &self.config.options;
        let (entries, bytes) = self.replica.catch_up.log_usage(&self.replica.member);
        Report {
            status: self.status(),
            client_addresses: self.client_addresses(),
            queued_commands: Utilization {
                used: self.replica.queued_commands() as u64,
                limit: options.queue_max as u64,
            },
            log_entries: Utilization { used: entries, limit: options.length },
            log_bytes: Utilization { used: bytes, limit: options.length_bytes },
            lag: self.lag(),
            behind_for: self.replica.member.own_standing.late_for(self.now),
            is_catching_up: self.unavailable_reason() == Some(Unavailable::CatchingUp),
            usage: self.machine.service().usage(),
            member_startup_options: self.replica.member.member_startup_options(),
            quotas: self.machine.capacities().quotas(),
            is_left_out: self.machine.capacities().leaves_out(self.id()),
            scrub: self.scrub_status(),
            quarantine: self.quarantine().cloned(),
            forks: self.replica.peer_evidence.known_forks.iter().collect(),
            rejection: self.replica.member.rejection(self.now),
            foreign_members: Vec::new(),
            removed_members: Vec::new(),
            defeat_reason: None,
            awaited_time_of_day: self.awaited_time_of_day(),
            ancestors: Vec::new(),
            may_shorten_members: self.origin().is_waiting() && self.identity().bootstrapped.is_none(),
            addresses: self.config.options.addresses.get(&self.id()).cloned().unwrap_or_default(),
            spec: Some(self.configuration().spec().clone()),
            zones: self
                .addresses()
                .into_iter()
                .map(|(id, addresses)| (id, addresses.zone))
                .filter(|(_, zone)| !zone.is_empty())
                .collect(),
            lagging: self.replica.lagging_members(self.now).iter().collect(),
            heartbeat: options.heartbeat,
            election_timeout: options.election_timeout,
            service_versions: self.replica.member.binary_version(),
            snapshot_received: self.replica.catch_up.snapshot_received(),
            copy: self.replica.confirmation.report(&self.replica.member),
            host: Host::default(),
        }
    }

    /// Bytes of the commands that wait to be proposed or forwarded.
    pub fn queued_bytes(&self) -> usize {
        self.replica.queued_bytes()
    }

    /// Recomputes the node's counters and tables, and compares the results with the stored values: see [`audit`]. A
    /// driver may audit between any two steps until the node has stopped. `files` lists the files on the node's disk.
    pub fn audit(&self, files: &[FileId]) -> AuditResult {
        let mut referenced = (self.replica.waiting_connections())
            .chain(self.ready_reads.connections())
            .chain(self.watches.connections())
            .chain(self.downloads.connections())
            .chain(self.announcements.subscribers.keys().copied());
        let is_open = referenced.all(|connection| self.connections.contains_key(&connection));
        audit::require(is_open, "a closed connection still occupies memory")?;
        audit::compare("applied index", self.applied, self.machine.applied())?;
        self.ready_reads.audit()?;
        self.watches.audit()?;
        self.replica.audit()?;
        self.journal.audit(files)?;
        self.machine.audit(self.snapshots.taking.is_some() || self.is_encoding_in_memory())
    }

    /// The latencies of client requests since this node opened.
    pub fn latencies(&self) -> &Latencies {
        &self.latencies
    }
}
