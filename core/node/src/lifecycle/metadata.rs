//! What a member stores beside its journal.

use crate::{
    configuration::{Configuration, address::Addresses, role::ConfiguredRole},
    ids::{ClusterId, NodeId},
    journal::Identity,
    message::{Ancestry, Handshake, Quarantine},
    time::{Nanos, unix_time::UnixTime},
};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// For how long after a single-member bootstrap the member still yields to an older cluster.
const YIELD_PERIOD: Nanos = Nanos::secs(24 * 3600);

/// A driver keeps two copies, and replaces each atomically.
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
    /// The [`Intent::first_members`](super::Intent::first_members) with which this disk began empty.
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
}

impl Metadata {
    /// Completes the metadata of a new disk.
    #[must_use]
    pub fn of_cluster(self, genesis: &Configuration, addresses: BTreeMap<NodeId, Addresses>) -> Self {
        Self { genesis: genesis.encode(), addresses, ..self }
    }

    pub fn encode(&self) -> Vec<u8> {
        let body = postcard::to_allocvec(self).expect("plain values encode");
        [&crc32fast::hash(&body).to_le_bytes()[..], &body].concat()
    }

    /// `None` if the bytes are corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.split_first_chunk()?;
        postcard::from_bytes(body).ok().filter(|_| crc32fast::hash(body).to_le_bytes() == *checksum)
    }

    /// Adds the stored addresses of the peers of `me` to the `configured` ones.
    pub fn complete_addresses(&self, me: NodeId, configured: &mut BTreeMap<NodeId, Addresses>) {
        for (id, stored) in self.addresses.iter().filter(|(id, _)| **id != me) {
            let known = configured.entry(*id).or_insert_with(|| stored.clone());
            if self.are_addresses_logged {
                *known = stored.or(known);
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

    /// The peer addresses to dial, to find what still runs of the old cluster.
    pub fn former_peers(&self) -> BTreeMap<NodeId, String> {
        let is_back = |former: &Addresses| self.addresses.values().any(|member| member.shares_peer_with(former));
        self.former_members
            .iter()
            .filter(|(_, former)| !is_back(former))
            .filter_map(|(id, former)| Some((*id, former.peer.clone()?)))
            .collect()
    }

    /// Lifts the quarantine. The cluster that has caused it cannot do so again.
    pub fn resume(&mut self) {
        if let Some(Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other)) = self.quarantine.take() {
            self.dismissed = other.cluster;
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

    pub(super) fn conflicts_with_existing_cluster(
        &self,
        other: &Handshake,
        identity: &Identity,
        now: UnixTime,
    ) -> bool {
        let (Some((_, disk, expected)), Some(own)) = (&other.expected, self.addresses.get(&identity.node)) else {
            return false;
        };
        let cluster = identity.bootstrapped.as_ref().map(|(cluster, _)| *cluster);
        // After `etcdctl member update`, the flags may still have the address of the first start.
        let is_called_by_name = own.name.is_some() && expected.name == own.name;
        self.yields_to_older_cluster(identity, now)
            && !self.ancestry.has_other_token_than(&other.ancestry)
            && ![None, cluster, self.dismissed].contains(&other.cluster)
            && *disk != identity.directory_id
            && (expected.shares_peer_with(own) || is_called_by_name)
            && (cluster.is_none() || expected.name == own.name)
    }
}
