//! Maps promises, acceptances, restarts and repairs to actions of the model.
//!
//! The identity and the log are separate files, so their records become durable in any order. But a member *announces*
//! its views in order. To announce a view is to send a message, or report a trace event, that relies on a promise or an
//! acceptance in that view. So a durable record is passed to the model only when the member announces the record's view
//! or a later one. The model never sees a record that is not durable, so a step that relies on such a record breaks
//! a guard (a precondition of an action in the model).

use super::{Action, CheckResult, Member, Reader, RefinementMapping, view_value};
use iosdb_core::{
    Digest, Epoch, Index, Learned, NodeId, View,
    journal::{Fact, Recovered},
};
use iosdb_proof::eval::Value;
use std::collections::{BTreeMap, BTreeSet};

impl RefinementMapping {
    pub fn on_durable(&mut self, node: NodeId, fact: &Fact) -> CheckResult {
        let member = self.member(node);
        match *fact {
            Fact::Identity(ref identity) => {
                member.durable_promise = member.durable_promise.max(identity.promised);
                let epoch = identity.promised.epoch();
                if identity.entered.as_ref().is_some_and(|entered| !self.model.cluster.agrees_with(epoch, entered)) {
                    return Err(format!("enters epoch {epoch} with a configuration that differs from the model's"));
                }
            }
            Fact::Accepted { view, index, digest } => _ = member.unannounced.insert((view, index, digest)),
            _ => {}
        }
        Ok(())
    }

    /// Called when the member announces `view`. Passes the member's durable acceptances up to that view to the model,
    /// and then its promise of `view`, if that promise is durable.
    pub(super) fn announce(&mut self, node: NodeId, view: View) -> CheckResult {
        let Member { id: m, durable_promise, .. } = *self.member(node);
        self.accept_up_to(node, view.min(durable_promise))?;
        if view <= durable_promise { self.promise(m, view) } else { Ok(()) }
    }

    fn promise(&mut self, m: Value, view: View) -> CheckResult {
        let arguments = [m, view_value(view)];
        if self.model.holds("promised", &arguments) {
            Ok(())
        } else {
            self.step_after_grant(m, Action::Promise, &arguments)
        }
    }

    pub(super) fn accept_up_to(&mut self, node: NodeId, last: View) -> CheckResult {
        let m = self.member(node).id;
        while let Some(&(view, index, digest)) = self.member(node).unannounced.first().filter(|first| first.0 <= last) {
            self.member(node).unannounced.pop_first();
            let arguments = [m, view_value(view), index.0, digest.0];
            if self.is_below_promise(m, view) {
                // A restart finds old records and writes some of them again, so the model may already have this
                // acceptance.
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

    pub fn on_restart(&mut self, node: NodeId, recovered: &Recovered) -> CheckResult {
        let Recovered { identity, base, evicted, entries, .. } = recovered;
        let previous = self.members.remove(&node).filter(|_| !self.replaced.contains(node));
        self.replaced.remove(node);
        let m = previous
            .as_ref()
            .map_or_else(|| self.model.cluster.member(node, identity.directory_id), |member| member.id);
        let zero = self.model.cluster.base_index();
        let (durable_promise, unannounced) =
            previous.map_or((View::ZERO, BTreeSet::new()), |member| (member.durable_promise, member.unannounced));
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
        // A recovered promise below the model's promise is a violation; passing it to the model breaks a guard. A
        // higher promise is not passed to the model yet, because it may be only in the page cache and not on the disk.
        // The model sees that promise when the member announces its view.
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

    /// Handles a record that a restart has found. The record may be new to the model, because a record can survive a
    /// crash although its sync never completed.
    fn recover(
        &mut self,
        node: NodeId,
        (view, index, digest): (View, Index, Digest),
        is_committed: bool,
    ) -> CheckResult {
        let m = self.member(node).id;
        // A committed batch may have replaced an acceptance of another batch and kept that acceptance's view. So the
        // record counts as an acceptance only if its view really proposed this batch.
        let is_proposal = || self.model.holds("proposed", &[view_value(view), index.0, digest.0]);
        if !is_committed || !self.is_below_promise(m, view) && is_proposal() {
            self.member(node).unannounced.insert((view, index, digest));
        }
        if is_committed { self.commit(node, index, digest, Learned::Journal) } else { Ok(()) }
    }

    /// Tells the model which of the member's records have not survived the restart.
    fn lose_records(&mut self, node: NodeId, recovered: &Recovered) -> CheckResult {
        let member = self.member(node);
        member.unannounced.retain(|(view, index, _)| has_survived(recovered, *index, view_value(*view)));
        let m = member.id;
        if recovered.lost_through == Index::MAX {
            self.model.step(Action::RestartIncomplete, &[m])?;
        }
        for [_, i, u, ..] in self.model.rows("logged", &[m]) {
            if (Index(i)..Index::MAX).contains(&recovered.lost_through) {
                self.model.step(Action::Doubt, &[m, i])?;
            }
            if !has_survived(recovered, Index(i), u) {
                self.model.step(Action::LoseRecord, &[m, i, u])?;
            }
        }
        Ok(())
    }

    /// Called when the leader of `view` reports its commit index to the current incarnation of `node`, which may be the
    /// leader itself. If the log of `node` is incomplete, this reply sets the index that its repair must reach.
    pub(super) fn answer_repair(&mut self, node: NodeId, view: View, commit_index: Index) -> CheckResult {
        let Member { id: m, promised, .. } = *self.member(node);
        if !self.model.holds("incomplete", &[m]) {
            return Ok(());
        }
        let v = view_value(view);
        let c = commit_index.0;
        self.raise_commit_index(view.node, view, commit_index)?;
        self.model.step(Action::AnswerRepair, &[m, v, c])?;
        // The member sets its repair target one window above the commit index, using the window of its current epoch.
        // The model requires a whole window only if that epoch is the epoch of `view`.
        let window =
            if view.epoch() == promised.epoch() { self.model.cluster.window(view.epoch().0.into()) } else { 1 };
        self.model.try_step(Action::SetRepairTarget, &[m, v, c, c + window]);
        Ok(())
    }
}

/// Whether a restart has found the record of view `u` at `index`, or a replacement: a record of a higher view, a
/// commit, or a snapshot.
fn has_survived(recovered: &Recovered, index: Index, u: Value) -> bool {
    let Ok(position) = recovered.entries.binary_search_by_key(&index, |entry| entry.index) else {
        return index <= recovered.base.plus(recovered.evicted.len() as u64);
    };
    let entry = &recovered.entries[position];
    entry.committed
        || entry.accepted.as_ref().is_some_and(|(view, _)| view_value(*view) >= u)
        || entry.unknown.is_some_and(|unknown| unknown.committed || view_value(unknown.view) >= u)
}
