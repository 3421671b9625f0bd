//! Selects members on the command line: by id, by zone, or by the name that etcd's flags give them.

use super::parse_node_id;
use iosdb_core::{Addresses, NodeId, NodeSet};
use std::collections::{BTreeMap, BTreeSet};

/// The members that `selector` stands for. An id need not be in `members`. The error lists the valid selectors.
pub fn select_members(selector: &str, members: &BTreeMap<NodeId, Addresses>) -> Result<NodeSet, String> {
    if let Ok(id) = parse_node_id(selector) {
        return Ok(NodeSet::only(id));
    }
    let is_selected = |addresses: &Addresses| {
        !selector.is_empty() && (addresses.zone == selector || addresses.name.as_deref() == Some(selector))
    };
    let selected: NodeSet = members.iter().filter(|(_, addresses)| is_selected(addresses)).map(|(id, _)| *id).collect();
    if selected.is_empty() { Err(unknown_selector_message(selector, members)) } else { Ok(selected) }
}

/// The error for a selector that matches none of `members`.
pub fn unknown_selector_message(selector: &str, members: &BTreeMap<NodeId, Addresses>) -> String {
    let name = |(id, addresses): (&NodeId, &Addresses)| {
        addresses.name.as_ref().map_or(id.to_string(), |name| format!("{id} ({name})"))
    };
    let zones: BTreeSet<&str> =
        members.values().map(|addresses| addresses.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    let zones = match Vec::from_iter(zones).join(", ") {
        list if list.is_empty() => "none has a zone".to_owned(),
        list => format!("the zones are {list}"),
    };
    let names = Vec::from_iter(members.iter().map(name)).join(", ");
    format!("{selector:?} is neither a member nor a zone. The members are {names}, and {zones}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_may_have_the_n_prefix() {
        for selector in ["3", "n3"] {
            assert_eq!(select_members(selector, &BTreeMap::new()), Ok(NodeSet::only(NodeId(3))));
        }
    }
}
