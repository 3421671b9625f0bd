//! A compact encoding of a configuration, for the identity file. Explicit quorums and roles refer to members by their
//! position in the member list instead of by id. With high ids the quorums would take 2.5 KB, and the largest identity
//! would not fit into its block.

use crate::{
    configuration::{ConfigurationSpec, role::ConfiguredRole},
    ids::{NodeId, NodeSet},
    quorum::QuorumSpec,
};
use alloc::{collections::BTreeMap, vec::Vec};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(super) fn serialize<W: Serializer>(spec: &ConfigurationSpec, serializer: W) -> Result<W::Ok, W::Error> {
    let roles: Vec<ConfiguredRole> = spec.members.iter().map(|id| spec.role(*id)).collect();
    let without_roles = ConfigurationSpec { roles: BTreeMap::new(), ..spec.clone() };
    (translate_members(without_roles, |members, id| Some(NodeId(members.rank(id) as u8))), roles).serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ConfigurationSpec, D::Error> {
    let (mut spec, roles): (ConfigurationSpec, Vec<ConfiguredRole>) = Deserialize::deserialize(deserializer)?;
    spec.roles = spec.members.iter().copied().zip(roles).filter(|(_, role)| *role != ConfiguredRole::Voter).collect();
    Ok(translate_members(spec, |members, position| members.iter().nth(position.0.into())))
}

/// Translates the members of explicit quorums from ids to positions or back. `translate` gets the set of all members,
/// and the id or position to translate.
fn translate_members(
    mut spec: ConfigurationSpec,
    translate: fn(NodeSet, NodeId) -> Option<NodeId>,
) -> ConfigurationSpec {
    let members = spec.members.iter().copied().collect();
    if let QuorumSpec::Explicit { phase2, phase1 } = &mut spec.quorum {
        for set in phase2.iter_mut().chain(phase1) {
            *set = set.iter().filter_map(|id| translate(members, id)).collect();
        }
    }
    spec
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

    /// The space in a block that is reserved for the manifest, for the other fields of a slot, and for the longest
    /// encodings of the numbers in a configuration, in that order.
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
        let spec = ConfigurationSpec { members, roles, quorum, application, ..Default::default() };
        let promised = View { round: u64::MAX, node };
        let first = Index(u64::MAX);
        let disks = vec![disk; MEMBERS_MAX];
        let sighting =
            Sighting { node, disk, start: Start { incarnation, token: u32::MAX }, promised, accepted: first };
        let identity = Identity {
            node,
            directory_id: disk,
            incarnation,
            promised,
            genesis: u64::MAX,
            bootstrapped: Some((ClusterId(u128::MAX), disks.clone())),
            entered: Some(EnteredEpoch { first, spec, disks, is_removed: false }.into()),
            lineage: Lineage { tokens: vec![u32::MAX; STARTS_MAX], sightings: vec![sighting; MEMBERS_MAX] },
        };
        let mut buffer = [0; BLOCK_BYTES - RESERVED_BYTES];
        assert_eq!(postcard::from_bytes(postcard::to_slice(&identity, &mut buffer).unwrap()), Ok(identity));
    }
}
