//! Members on the command line, by id, by zone, or by the name that etcd's flags give them.

use super::node;
use iosdb_core::{Addresses, NodeId, NodeSet};
use std::collections::{BTreeMap, BTreeSet};

/// The members that `word` stands for. An id need not be in `members`. The error lists the valid words.
pub fn select(word: &str, members: &BTreeMap<NodeId, Addresses>) -> Result<NodeSet, String> {
    if let Ok(id) = node(word) {
        return Ok(NodeSet::only(id));
    }
    let is_meant = |it: &Addresses| !word.is_empty() && (it.zone == word || it.name.as_deref() == Some(word));
    let selected: NodeSet = members.iter().filter(|(_, it)| is_meant(it)).map(|(id, _)| *id).collect();
    if selected.is_empty() { Err(unknown(word, members)) } else { Ok(selected) }
}

/// The error for a word that stands for none of `members`.
pub fn unknown(word: &str, members: &BTreeMap<NodeId, Addresses>) -> String {
    let name = |(id, it): (&NodeId, &Addresses)| it.name.as_ref().map_or(id.to_string(), |it| format!("{id} ({it})"));
    let zones: BTreeSet<&str> = members.values().map(|it| it.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    let zones = match Vec::from_iter(zones).join(", ") {
        list if list.is_empty() => "none has a zone".to_owned(),
        list => format!("the zones are {list}"),
    };
    let names = Vec::from_iter(members.iter().map(name)).join(", ");
    format!("{word:?} is neither a member nor a zone. The members are {names}, and {zones}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_may_have_the_n_prefix() {
        for word in ["3", "n3"] {
            assert_eq!(select(word, &BTreeMap::new()), Ok(NodeSet::only(NodeId(3))));
        }
    }
}
