//! Describes what an edit of the configuration has done to the members.

use iosdb_core::{DataDirectoryId, Edit, MembershipEntry, NodeId, Placement};
use iosdb_engine_client::EditOutcome;

/// One line of output for each member that `edit` affects.
pub fn describe(edit: &Edit, EditOutcome { before, after }: &EditOutcome) -> Vec<String> {
    let with_values = edit.moves.keys().chain(edit.reserve.keys()).chain(edit.roles.keys()).copied().collect();
    let affected = edit.add.union(edit.remove).union(edit.replace).union(with_values);
    let placement_suffix = |id| {
        Some(after.placement(id))
            .filter(|placement| *placement != Placement::default())
            .map(|placement| format!(" and {placement}"))
    };
    let placement_suffix = |id| placement_suffix(id).unwrap_or_default();
    let sentence = |id: NodeId| match (before.voters.get(&id), after.voters.get(&id)) {
        (None, None) if after.reservations.contains_key(&id) => format!("{id} is reserved, and can now join"),
        (None, None) if before.reservations.contains_key(&id) => format!("{id} is no longer reserved"),
        (None, None) => format!("{id} is not a member"),
        (None, Some(new)) => {
            format!("{id} is a member now, with disk {}{}", short_directory_id(new.nonce), placement_suffix(id))
        }
        (Some(_), None) if before.leader == Some(id) => {
            format!("{id} has handed over the leadership and is removed; it stops, and its directory may be deleted")
        }
        (Some(_), None) => format!("{id} is removed; it stops, and its directory may be deleted"),
        (Some(old), Some(new)) if old.nonce != new.nonce => {
            format!(
                "{id}: disk {} replaces disk {}, which may be destroyed",
                short_directory_id(new.nonce),
                short_directory_id(old.nonce)
            )
        }
        (Some(_), Some(_)) if edit.add.contains(id) || edit.reserve.contains_key(&id) => {
            format!("{id} is a member already, with {}", after.placement(id))
        }
        (Some(_), Some(_)) if edit.moves.get(&id).is_none_or(|new| new.iter().next().is_none()) => {
            format!("{id} has {}", after.placement(id))
        }
        (Some(_), Some(MembershipEntry { addresses, .. })) => {
            format!("{id} has the addresses {}", addresses.iter().cloned().collect::<Vec<_>>().join(", "))
        }
    };
    affected.iter().map(sentence).collect()
}

/// The last eight hexadecimal digits of a disk's nonce (its random id). The first digits would not do, because they are
/// the same on all disks of a restored cluster.
pub fn short_directory_id(directory_id: DataDirectoryId) -> String {
    format!("{:08x}", directory_id.0 as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_nonces_differ_in_a_restored_cluster() {
        let origin = 0xff29_80ec_0000_0000 << 64;
        assert_eq!(
            [1, 0xabc].map(|random| short_directory_id(DataDirectoryId(origin | random))),
            ["00000001", "00000abc"]
        );
    }
}
