//! Calls the rule by which a copy of a data directory votes again.

use super::{Rules, node::configuration_of};
use crate::member::{CopyReplies, Directory, Marker};
use iosdb_core::{
    Index,
    copies::{CopyDecision, CopyEvidence, DirectoryState, Trust},
    message::CopyReport,
};

impl Rules {
    pub fn decide_copy(&self, directory: &Directory, replies: CopyReplies) -> CopyDecision {
        with_evidence(directory, replies, |evidence, is_accepted| evidence.decide(is_accepted))
    }
}

pub(super) fn report_of_copy(directory: &Directory, replies: CopyReplies) -> CopyReport {
    with_evidence(directory, replies, CopyReport::new)
}

fn with_evidence<T>(directory: &Directory, replies: CopyReplies, rule: impl Fn(&CopyEvidence<'_>, bool) -> T) -> T {
    let state_of = |node| {
        let trust = if replies.copies.contains(node) { Trust::Unconfirmed } else { Trust::Intact };
        let index = Index(replies.ahead.contains(node).into());
        (node, DirectoryState { trust, commit_index: index, last_index: index })
    };
    let voters = &replies.responding.iter().map(state_of).collect();
    let configuration = configuration_of(directory.log.voters().map(|voter| voter.node));
    let evidence = CopyEvidence { quorums: configuration.quorums(), id: directory.node, voters };
    rule(&evidence, directory.marker == Marker::AcceptedCopy)
}
