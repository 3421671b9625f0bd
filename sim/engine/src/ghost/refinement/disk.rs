//! Promises, acceptances, restarts and repairs as actions of the model.
//!
//! The identity and the log are separate files, so their records become durable in any order. A member's announcements
//! are in order. So the model sees a durable record only when the member announces that view or a later one. It never
//! sees a record that is not durable, and the step that relies on such a record breaks a guard.

use super::{Action, Checked, Mapping, Member, Reader, view_value};
use iosdb_core::{
    Digest, Epoch, Index, Learned, NodeId, View,
    journal::{Fact, Recovered},
};
use iosdb_proof::eval::Value;
use std::collections::{BTreeMap, BTreeSet};

impl Mapping {
    pub fn on_durable(&mut self, node: NodeId, fact: &Fact) -> Checked {
        let member = self.member(node);
        match *fact {
            Fact::Identity(ref identity) => {
                member.durable_promise = member.durable_promise.max(identity.promised);
                let epoch = identity.promised.epoch();
                if identity.entered.as_ref().is_some_and(|entered| !self.model.cluster.agrees_with(epoch, entered)) {
                    return Err(format!("enters epoch {epoch} with another configuration than the model"));
                }
            }
            Fact::Accepted { view, index, digest } => _ = member.unannounced.insert((view, index, digest)),
            _ => {}
        }
        Ok(())
    }

    /// The member vouches for its promise of `view`, and for everything that it has written before.
    pub(super) fn announce(&mut self, node: NodeId, view: View) -> Checked {
        let Member { id: m, durable_promise, .. } = *self.member(node);
        self.accept_up_to(node, view.min(durable_promise))?;
        if view <= durable_promise { self.promise(m, view) } else { Ok(()) }
    }

    fn promise(&mut self, m: Value, view: View) -> Checked {
        let arguments = [m, view_value(view)];
        if self.model.holds("promised", &arguments) { Ok(()) } else { self.model.step(Action::Promise, &arguments) }
    }

    pub(super) fn accept_up_to(&mut self, node: NodeId, last: View) -> Checked {
        let m = self.member(node).id;
        while let Some(&(view, index, digest)) = self.member(node).unannounced.first().filter(|first| first.0 <= last) {
            self.member(node).unannounced.pop_first();
            let arguments = [m, view_value(view), index.0, digest.0];
            if self.is_below_promise(m, view) {
                // A restart finds old records, and writes some of them again.
                if self.model.holds("accepted", &arguments) {
                    continue;
                }
            } else {
                self.promise(m, view)?;
            }
            self.model.step(Action::Accept, &arguments)?;
        }
        Ok(())
    }

    fn is_below_promise(&self, m: Value, view: View) -> bool {
        Some(view_value(view)) < self.model.highest("promised", &[m])
    }

    pub fn on_restart(&mut self, node: NodeId, recovered: &Recovered) -> Checked {
        let Recovered { identity, base, evicted, entries, .. } = recovered;
        let before = self.members.remove(&node).filter(|_| !self.replaced.contains(node));
        self.replaced.remove(node);
        let m = before.as_ref().map_or_else(|| self.model.cluster.member(node, identity.nonce), |member| member.id);
        let zero = self.model.cluster.zero();
        let (durable_promise, unannounced) =
            before.map_or((View::ZERO, BTreeSet::new()), |member| (member.durable_promise, member.unannounced));
        let member = Member {
            id: m,
            durable_promise,
            unannounced,
            incarnation: identity.incarnation,
            promised: identity.promised,
            commit_index: zero,
            committed: BTreeMap::new(),
            reader: Reader::default(),
        };
        self.members.insert(node, member);
        // A higher promise may be in the page cache only, so it waits for its announcement.
        if self.is_below_promise(m, identity.promised) {
            self.promise(m, identity.promised)?;
        }
        self.lose_records(node, recovered)?;
        self.install(node, *base)?;
        for (index, batch) in (base.next().0..).zip(evicted) {
            self.recover(node, (batch.view, Index(index), batch.location.digest()), true)?;
        }
        for entry in entries {
            if let Some((view, batch)) = &entry.accepted {
                self.recover(node, (*view, entry.index, batch.digest()), entry.committed)?;
            }
            if let Some(unknown) = entry.unknown.filter(|unknown| !unknown.committed) {
                self.recover(node, (unknown.view, entry.index, unknown.digest), false)?;
            }
        }
        match &identity.entered {
            Some(entered) => self.enter(m, identity.promised.epoch(), entered.first),
            None => self.enter(m, Epoch::ZERO, zero.next()),
        }
    }

    /// A record may survive a crash although its sync has never ended.
    fn recover(&mut self, node: NodeId, (view, index, digest): (View, Index, Digest), is_committed: bool) -> Checked {
        let m = self.member(node).id;
        // The view of a committed batch may be that of an acceptance which the batch has replaced.
        let is_proposal = || self.model.holds("proposed", &[view_value(view), index.0, digest.0]);
        if !is_committed || !self.is_below_promise(m, view) && is_proposal() {
            self.member(node).unannounced.insert((view, index, digest));
        }
        if is_committed { self.commit(node, index, digest, Learned::Journal) } else { Ok(()) }
    }

    fn lose_records(&mut self, node: NodeId, recovered: &Recovered) -> Checked {
        let member = self.member(node);
        member.unannounced.retain(|(view, index, _)| has_survived(recovered, *index, view_value(*view)));
        let m = member.id;
        if recovered.loss {
            self.model.step(Action::RestartIncomplete, &[m])?;
        }
        for [_, i, u, ..] in self.model.rows("logged", &[m]) {
            if !has_survived(recovered, Index(i), u) {
                self.model.step(Action::LoseRecord, &[m, i, u])?;
            }
        }
        Ok(())
    }

    /// The leader of `view` tells its commit index to the current incarnation of `node`, which may be itself.
    pub(super) fn answer_repair(&mut self, node: NodeId, view: View, commit_index: Index) -> Checked {
        let Member { id: m, promised, .. } = *self.member(node);
        if !self.model.holds("incomplete", &[m]) {
            return Ok(());
        }
        let (v, c) = (view_value(view), commit_index.0);
        self.state_commit_index(view.node, view, commit_index)?;
        self.model.step(Action::AnswerRepair, &[m, v, c])?;
        // The member adds the window of the epoch in which the answer reaches it.
        let window =
            if view.epoch() == promised.epoch() { self.model.cluster.window(view.epoch().0.into()) } else { 1 };
        self.model.attempt(Action::SetRepairTarget, &[m, v, c, c + window]);
        Ok(())
    }
}

/// Whether a restart has found the record of view `u`, or something that replaces it.
fn has_survived(recovered: &Recovered, index: Index, u: Value) -> bool {
    let Ok(position) = recovered.entries.binary_search_by_key(&index, |entry| entry.index) else {
        return index <= recovered.base.plus(recovered.evicted.len() as u64);
    };
    let entry = &recovered.entries[position];
    entry.committed
        || entry.accepted.as_ref().is_some_and(|(view, _)| view_value(*view) >= u)
        || entry.unknown.is_some_and(|unknown| unknown.committed || view_value(unknown.view) >= u)
}
