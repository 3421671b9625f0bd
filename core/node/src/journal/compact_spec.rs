//! The encoding of a configuration in the identity. Explicit quorums and roles name their members by position
//! instead of by id. With high ids the quorums would take 2.5 KB, and the largest identity would not fit its block.

use crate::{
    configuration::{ConfigurationSpec, role::ConfiguredRole},
    ids::{NodeId, NodeSet},
    quorum::QuorumSpec,
};
use alloc::{collections::BTreeMap, vec::Vec};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(super) fn serialize<W: Serializer>(draft: &ConfigurationSpec, serializer: W) -> Result<W::Ok, W::Error> {
    let roles: Vec<ConfiguredRole> = draft.members.iter().map(|id| draft.role(*id)).collect();
    let rest = ConfigurationSpec { roles: BTreeMap::new(), ..draft.clone() };
    (rename(rest, |members, id| Some(NodeId(members.rank(id) as u8))), roles).serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ConfigurationSpec, D::Error> {
    let (mut draft, roles): (ConfigurationSpec, Vec<ConfiguredRole>) = Deserialize::deserialize(deserializer)?;
    draft.roles = draft.members.iter().copied().zip(roles).filter(|(_, role)| *role != ConfiguredRole::Voter).collect();
    Ok(rename(draft, |members, position| members.iter().nth(position.0.into())))
}

fn rename(mut draft: ConfigurationSpec, name: fn(NodeSet, NodeId) -> Option<NodeId>) -> ConfigurationSpec {
    let members = draft.members.iter().copied().collect();
    if let QuorumSpec::Explicit { phase2, phase1 } = &mut draft.quorum {
        for set in phase2.iter_mut().chain(phase1) {
            *set = set.iter().filter_map(|id| name(members, id)).collect();
        }
    }
    draft
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClusterId, DataDirectoryId, Incarnation, Index, Lineage, Sighting, Start, View,
        configuration::APPLICATION_NAME_MAX,
        journal::{EnteredEpoch, Identity, block::BLOCK_BYTES},
        message::lineage::STARTS_MAX,
        quorum::{MEMBERS_MAX, SETS_MAX},
    };
    use alloc::vec;

    /// For the manifest, for the rest of a slot, and for the longest numbers in a configuration.
    const RESERVED_BYTES: usize = 1137 + 118 + 26;

    #[test]
    fn largest_identity_fits_into_a_block() {
        let members: Vec<NodeId> = (NodeId::LIMIT - MEMBERS_MAX as u8..NodeId::LIMIT).map(NodeId).collect();
        let node = members[0];
        let disk = DataDirectoryId(u128::MAX);
        let incarnation = Incarnation(u64::MAX);
        let sets = vec![members[1..].iter().copied().collect(); SETS_MAX];
        let quorum = QuorumSpec::Explicit { phase2: sets.clone(), phase1: sets };
        let application = "a".repeat(APPLICATION_NAME_MAX);
        let roles = members.iter().map(|id| (*id, ConfiguredRole::Preferred)).collect();
        let draft = ConfigurationSpec { members, roles, quorum, application, ..Default::default() };
        let promised = View { round: u64::MAX, node };
        let first = Index(u64::MAX);
        let disks = vec![disk; MEMBERS_MAX];
        let seen = Sighting { node, disk, start: Start { incarnation, token: u32::MAX }, promised, accepted: first };
        let identity = Identity {
            node,
            nonce: disk,
            incarnation,
            promised,
            genesis: u64::MAX,
            bootstrapped: Some((ClusterId(u128::MAX), disks.clone())),
            entered: Some(EnteredEpoch { first, draft, disks, is_removed: false }.into()),
            lineage: Lineage { tokens: vec![u32::MAX; STARTS_MAX], sightings: vec![seen; MEMBERS_MAX] },
        };
        let mut room = [0; BLOCK_BYTES - RESERVED_BYTES];
        assert_eq!(postcard::from_bytes(postcard::to_slice(&identity, &mut room).unwrap()), Ok(identity));
    }
}
