//! What a member stores beside its journal.

use crate::{
    configuration::{Configuration, address::Addresses, role::ConfiguredRole},
    ids::{ClusterId, NodeId, Revision, View},
    journal::Identity,
    message::{
        Abandonment, AbandonmentStage, Ancestry, Handshake, HandshakeDetails, MemberState, PeerAddress, Quarantine,
        tagged,
    },
    service::origin::{LONG_REVISION_MIN, first_restored_number},
    time::{Nanos, unix_time::UnixTime},
};
use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// For how long after a single-member bootstrap the member still yields to an older cluster.
const YIELD_PERIOD: Nanos = Nanos::secs(24 * 3600);

/// A driver keeps two copies, and replaces each atomically.
///
/// The encoding of the fields up to `peer_tls` is frozen. Later fields follow them as a list of tagged values. A file
/// of version 1.0.0-rc.3 has no such list, and a binary drops the tags that it does not know when it rewrites the file.
/// So each of these fields must have a safe default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Metadata {
    /// The [encoded](Configuration::encode) first configuration.
    pub genesis: Vec<u8>,
    pub ancestry: Ancestry,
    /// The members as last known. The log may have them only in a snapshot, whose repair needs them.
    pub addresses: BTreeMap<NodeId, Addresses>,
    /// Whether `addresses` come from the log, and so override a configuration file.
    pub are_addresses_logged: bool,
    /// The members that this disk has left behind in a takeover, until the cluster has its old size again.
    pub former_members: BTreeMap<NodeId, Addresses>,
    /// The roles with which those members should come back. Empty if the old cluster had only voters.
    pub former_roles: BTreeMap<NodeId, ConfiguredRole>,
    /// A takeover must name the cluster even if the identity is lost.
    pub cluster: Option<ClusterId>,
    /// The [`Intent::first_members`](super::Intent::first_members) with which this disk began empty. For a restored
    /// disk, the value of the latest start before the bootstrap.
    pub first_members: Option<String>,
    /// When this disk began empty. `None` after a join, a restore or a takeover.
    pub founded_at: Option<UnixTime>,
    /// Whether the previous start had `--force-new-cluster`.
    pub was_forced: bool,
    /// Only reasons without a [mark](Quarantine::marker_incarnation).
    pub quarantine: Option<Quarantine>,
    /// The cluster that an operator has decided against, by lifting a quarantine.
    pub dismissed: Option<ClusterId>,
    /// The paths of the certificate, key and authority with which the member last dialed. A takeover needs them.
    /// All are empty for a generated certificate, and the last one is if there was no authority.
    pub peer_tls: Option<[String; 3]>,

    /// This member's peer address in the flags of its latest start.
    #[serde(skip)]
    pub advertised_peer: Option<String>,
    /// For an initial member of a restored cluster: the members that were given to the restore.
    #[serde(skip)]
    pub restored_members: BTreeMap<NodeId, Addresses>,
    /// The cluster of which this one is a [clone](super::Survivor::into_clone).
    #[serde(skip)]
    pub cloned_from: Option<ClusterId>,
    /// The learners that have been connected to this member, until they get a vote or are removed.
    #[serde(skip)]
    pub learners: BTreeMap<NodeId, JoinedLearner>,
    /// The peer addresses of the clusters that this one has taken over, oldest first. Unlike `former_members`, they
    /// are kept for ever, because another successor may appear there at any time.
    #[serde(skip)]
    pub former_peers: Vec<PeerAddress>,
    /// The last known value of [`HandshakeDetails::extended_successor`].
    #[serde(skip)]
    pub extended_successor: Option<ClusterId>,
    /// In a quarantine after a takeover: a revision above those that the other cluster had issued when the quarantine
    /// began.
    #[serde(skip)]
    pub other_cluster_revision: Revision,
    /// The takeovers that operators have abandoned in favor of this cluster, oldest first.
    #[serde(skip)]
    pub abandonments: Vec<Abandonment>,
    /// The addresses and the roles of the members that were removed most recently, oldest first.
    #[serde(skip)]
    pub removed_members: Vec<(Addresses, ConfiguredRole)>,
    /// This member's former name and addresses, if a start has changed both and no peer has admitted the member since.
    /// The directory may be a copy for which the operator has forgotten `--force-new-cluster`.
    #[serde(skip)]
    pub addresses_before_move: Option<Addresses>,
}

/// A learner that holds the cluster's data, and so could take the cluster over.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinedLearner {
    pub peer: PeerAddress,
    /// Whether its id is reserved. Only then can an operator remove it, by cancelling the reservation.
    pub is_reserved: bool,
}

impl Metadata {
    /// Completes the metadata of a new disk.
    #[must_use]
    pub fn of_cluster(self, genesis: &Configuration, addresses: BTreeMap<NodeId, Addresses>) -> Self {
        Self { genesis: genesis.encode(), addresses, ..self }
    }

    pub fn encode(&self) -> Vec<u8> {
        let tagged_fields = [
            tagged::encode(1, &self.advertised_peer),
            tagged::encode(2, &self.restored_members),
            tagged::encode(3, &self.cloned_from),
            tagged::encode(4, &self.learners),
            tagged::encode(5, &self.former_peers),
            tagged::encode(6, &self.extended_successor),
            tagged::encode(7, &self.other_cluster_revision),
            tagged::encode(8, &self.abandonments),
            tagged::encode(9, &self.removed_members),
            tagged::encode(10, &self.addresses_before_move),
        ];
        let body = postcard::to_vec(&(self, tagged_fields.as_slice())).expect("plain values encode");
        [&crc32fast::hash(&body).to_le_bytes()[..], &body].concat()
    }

    /// `None` if the bytes are corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.split_first_chunk()?;
        if crc32fast::hash(body).to_le_bytes() != *checksum {
            return None;
        }
        let (mut metadata, rest): (Self, _) = postcard::take_from_bytes(body).ok()?;
        let tagged_fields: Vec<(u32, &[u8])> =
            if rest.is_empty() { Vec::new() } else { postcard::from_bytes(rest).ok()? };
        for (tag, bytes) in tagged_fields {
            let is_valid = match tag {
                1 => tagged::decode(bytes, &mut metadata.advertised_peer),
                2 => tagged::decode(bytes, &mut metadata.restored_members),
                3 => tagged::decode(bytes, &mut metadata.cloned_from),
                4 => tagged::decode(bytes, &mut metadata.learners),
                5 => tagged::decode(bytes, &mut metadata.former_peers),
                6 => tagged::decode(bytes, &mut metadata.extended_successor),
                7 => tagged::decode(bytes, &mut metadata.other_cluster_revision),
                8 => tagged::decode(bytes, &mut metadata.abandonments),
                9 => tagged::decode(bytes, &mut metadata.removed_members),
                10 => tagged::decode(bytes, &mut metadata.addresses_before_move),
                _ => true,
            };
            if !is_valid {
                return None;
            }
        }
        Some(metadata)
    }

    /// The name and the addresses with which the member `own_id` has last belonged to its cluster.
    pub(super) fn established_addresses(&self, own_id: NodeId) -> Option<&Addresses> {
        self.addresses_before_move.as_ref().or(self.addresses.get(&own_id))
    }

    /// Whether this disk's cluster was created by a takeover or a clone. Its first configuration then comes from the
    /// old disk, and not from the flags.
    pub fn is_made_from_survivor(&self) -> bool {
        !self.ancestry.ancestors.is_empty() || self.cloned_from.is_some()
    }

    /// The handshake with which a member responds while it reads its data directory. Without a response, the member
    /// would count as dead, and another member could take the cluster over although a quorum is about to serve.
    pub fn starting_handshake(&self, identity: &Identity) -> Handshake {
        let is_removed = identity.entered.as_ref().is_some_and(|epoch| epoch.is_removed);
        let state = match &self.quarantine {
            Some(Quarantine::TakenOver(_)) => MemberState::TakenOver,
            Some(_) => MemberState::Quarantined,
            None if identity.incarnation.is_retired() => MemberState::Quarantined,
            None if is_removed || identity.awaits_vote() => MemberState::Learner,
            None if identity.promised > View::ZERO => MemberState::Voter,
            None => MemberState::Bootstrapping,
        };
        let details =
            HandshakeDetails { is_starting: true, extended_successor: self.extended_successor, ..Default::default() };
        Handshake {
            node: identity.node,
            addresses: self.addresses.get(&identity.node).cloned().unwrap_or_default(),
            cluster: identity.bootstrapped.as_ref().map(|(cluster, _)| *cluster),
            ancestry: self.ancestry.clone(),
            state,
            details: Some(Box::new(details)),
            ..Handshake::default()
        }
    }

    /// Adds the stored addresses of the peers of `me` to the `configured` ones.
    pub fn complete_addresses(&self, me: NodeId, configured: &mut BTreeMap<NodeId, Addresses>) {
        for (id, stored) in self.addresses.iter().filter(|(id, _)| **id != me) {
            let known = configured.entry(*id).or_insert_with(|| stored.clone());
            if self.are_addresses_logged {
                *known = stored.or(known);
            } else if known.client_urls.is_empty() {
                // etcd's flags do not list the client URLs of other members.
                known.client_urls.clone_from(&stored.client_urls);
            }
        }
        // A takeover leaves the log behind, which may have been the only source of the zone.
        if let Some((own, stored)) = configured.get_mut(&me).zip(self.addresses.get(&me))
            && own.zone.is_empty()
            && !self.ancestry.ancestors.is_empty()
        {
            own.zone.clone_from(&stored.zone);
        }
        for (id, Addresses { client, .. }) in &self.former_members {
            configured.entry(*id).or_insert_with(|| Addresses { client: client.clone(), ..Addresses::default() });
        }
    }

    /// Lifts the quarantine. The cluster that has caused it cannot do so again.
    pub fn resume(&mut self) {
        let Some(quarantine) = self.quarantine.take() else { return };
        let (Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other)) = &quarantine else { return };
        self.dismissed = other.cluster;
        if let (Quarantine::TakenOver(_), Some(cluster)) = (&quarantine, other.cluster) {
            // Version 1.0.0-rc.3 has stored only the handshake.
            let revision_floor = self.other_cluster_revision.max(other.revision).min(Abandonment::FLOOR_MAX);
            self.record_abandonment(Abandonment {
                cluster,
                revision_floor,
                stage: AbandonmentStage::ThisMemberResumed,
            });
        }
    }

    /// Abandons `cluster`, which need not have put this member in quarantine. It must have stopped serving by `now`.
    ///
    /// `highest_known` is a revision of that cluster, or 0 if the caller knows none. It shows from which
    /// [clock](crate::backup::RevisionClock) that cluster has taken its revisions.
    pub fn abandon(&mut self, cluster: ClusterId, highest_known: Revision, now: UnixTime) {
        let highest_known = highest_known.min(Abandonment::FLOOR_MAX);
        let revision_floor =
            Revision(first_restored_number(highest_known.0, now.as_nanos())).min(Abandonment::FLOOR_MAX);
        if let Some(Quarantine::TakenOver(other)) = &self.quarantine
            && other.cluster == Some(cluster)
        {
            self.other_cluster_revision = self.other_cluster_revision.max(revision_floor);
            return self.resume();
        }
        self.dismissed = Some(cluster);
        // The operator may repeat the decision, because the cluster has turned out to be above the floor.
        self.abandonments.retain(|known| known.cluster != cluster || known.revision_floor > highest_known);
        self.record_abandonment(Abandonment { cluster, revision_floor, stage: AbandonmentStage::ThisMemberResumed });
    }

    /// Adds an abandonment, or advances its stage. A known one keeps its floor, so that a member which is resumed
    /// later does not make the cluster raise its revision again. However, a floor from the short clock gives way to one
    /// from the long clock, which shows that the abandoned cluster had long revisions.
    pub(super) fn record_abandonment(&mut self, abandonment: Abandonment) {
        let is_long = |abandonment: &Abandonment| abandonment.revision_floor.0 >= LONG_REVISION_MIN;
        match self.abandonments.iter_mut().find(|known| known.cluster == abandonment.cluster) {
            Some(known) => {
                if is_long(&abandonment) && !is_long(known) {
                    known.revision_floor = abandonment.revision_floor;
                }
                known.stage = known.stage.max(abandonment.stage);
            }
            None => push_bounded(&mut self.abandonments, abandonment, HandshakeDetails::ABANDONMENTS_MAX),
        }
    }

    /// The revision that the cluster must have before it accepts a write. `None` if no takeover was abandoned.
    pub fn revision_floor(&self) -> Option<Revision> {
        self.abandonments.iter().map(|abandonment| abandonment.revision_floor).max()
    }

    /// Whether an operator has decided against `cluster`, so that it can no longer put this member in quarantine.
    pub(super) fn is_dismissed(&self, cluster: ClusterId) -> bool {
        let is_binding =
            |known: &Abandonment| known.cluster == cluster && known.stage >= AbandonmentStage::ThisMemberResumed;
        self.dismissed == Some(cluster) || self.abandonments.iter().any(is_binding)
    }

    /// The abandonments that a quorum has accepted.
    pub(super) fn accepted_abandonments(&self) -> impl Iterator<Item = &Abandonment> {
        self.abandonments.iter().filter(|known| known.stage == AbandonmentStage::RevisionRaised)
    }

    pub(super) fn record_former_peer(&mut self, peer: PeerAddress) {
        if self.former_peers.iter().all(|known| known.address != peer.address) {
            push_bounded(&mut self.former_peers, peer, HandshakeDetails::FORMER_PEERS_MAX);
        }
    }

    /// Whether this member yields to an older cluster. The limits keep unauthenticated peers from stopping a cluster
    /// that is in use.
    pub(super) fn yields_to_older_cluster(&self, identity: &Identity, now: UnixTime) -> bool {
        let is_alone = identity.entered.as_ref().is_none_or(|epoch| epoch.spec.members.len() == 1);
        self.founded_at.is_some_and(|founded_at| match &identity.bootstrapped {
            None => true,
            Some((_, disks)) => {
                disks.len() == 1 && is_alone && self.ancestry.token.is_some() && now.since(founded_at) < YIELD_PERIOD
            }
        })
    }

    /// Whether `other` belongs to an older cluster in which this member has lost its disk.
    pub(super) fn conflicts_with_existing_cluster(
        &self,
        other: &Handshake,
        identity: &Identity,
        now: UnixTime,
    ) -> bool {
        let cluster = identity.bootstrapped.as_ref().map(|(cluster, _)| *cluster);
        self.yields_to_older_cluster(identity, now)
            && !self.ancestry.has_other_token_than(&other.ancestry)
            && ![None, cluster, self.dismissed].contains(&other.cluster)
            && self.is_listed_with_another_disk(other, identity)
    }

    fn is_listed_with_another_disk(&self, other: &Handshake, identity: &Identity) -> bool {
        let (Some((id, disk, expected)), Some(own)) = (&other.expected, self.addresses.get(&identity.node)) else {
            return false;
        };
        let has_address = expected.shares_peer_with(own);
        let has_name = expected.name == own.name;
        // A member that would begin alone may be a first start with default flags, so its name proves nothing.
        let would_begin_alone = identity.bootstrapped.is_none() && self.addresses.len() == 1;
        let is_listed = if would_begin_alone && has_address {
            true
        } else if own.name.is_some() {
            // After `etcdctl member update`, the flags may still have the address of the first start. And an address
            // alone may simply have been reused for another cluster.
            has_name
        } else {
            has_name && has_address && (*id == identity.node || self.addresses.len() == 1)
        };
        is_listed && *disk != identity.directory_id
    }
}

/// Appends `item`, and drops the oldest items if there are more than `length_max`.
pub(super) fn push_bounded<T>(list: &mut Vec<T>, item: T, length_max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(length_max));
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn metadata_with_all_added_fields() -> Metadata {
        let peer = PeerAddress { address: "a:1".into(), is_https: Some(true) };
        let stage = AbandonmentStage::RevisionRaised;
        Metadata {
            was_forced: true,
            advertised_peer: Some("b:1".into()),
            restored_members: [(NodeId(1), Addresses::default())].into(),
            cloned_from: Some(ClusterId(2)),
            learners: [(NodeId(3), JoinedLearner { peer: peer.clone(), is_reserved: true })].into(),
            former_peers: vec![peer],
            extended_successor: Some(ClusterId(7)),
            other_cluster_revision: Revision(4),
            abandonments: vec![Abandonment { cluster: ClusterId(5), revision_floor: Revision(6), stage }],
            removed_members: vec![(Addresses::default(), ConfiguredRole::Reader)],
            addresses_before_move: Some(Addresses::default()),
            ..Metadata::default()
        }
    }

    #[test]
    fn added_fields_are_stored() {
        let metadata = metadata_with_all_added_fields();
        assert_eq!(Metadata::decode(&metadata.encode()), Some(metadata));
    }

    #[test]
    fn a_file_without_tagged_fields_is_read() {
        let without_added_fields = Metadata { was_forced: true, ..Metadata::default() };
        let old_body = postcard::to_vec(&without_added_fields).unwrap();
        let old_file = [&crc32fast::hash(&old_body).to_le_bytes()[..], &old_body].concat();
        assert_eq!(Metadata::decode(&old_file), Some(without_added_fields));
    }
}
