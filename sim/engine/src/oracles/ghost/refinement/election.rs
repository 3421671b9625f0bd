//! Maps the events of phase 1 to actions of the model.
//!
//! Short names stand for values of the model: `m` is a member, `v` the candidate's view, `u` the view of an acceptance,
//! `i` an index, and `b` a batch.

use super::{Action, CheckResult, Member, RefinementMapping, view_value};
use iosdb_core::{Batch, Digest, Index, NodeId, View, message::Promise};

impl RefinementMapping {
    pub(super) fn campaign(&mut self, node: NodeId, view: View) -> CheckResult {
        let Member { id: m, durable_promise, .. } = *self.member(node);
        if self.model.cluster.owner(view) != m {
            return Err(format!("campaigns for {view}, but in the model that view belongs to another member or disk"));
        }
        if view > durable_promise {
            return Ok(());
        }
        self.accept_up_to(node, view)?;
        self.step_after_grant(m, Action::Campaign, &[view_value(view), self.model.cluster.highest_commit_index().0])
    }

    /// Takes one step of the model for each fact that a `Promise` message reports. The message may be one part of a
    /// longer promise.
    pub(super) fn report(&mut self, node: NodeId, promise: &Promise) -> CheckResult {
        self.announce(node, promise.view)?;
        let m = self.member(node).id;
        let v = view_value(promise.view);
        let compacted = promise.compacted_through.max(self.model.cluster.base_index());
        if compacted > self.model.cluster.base_index() && !self.model.holds("compacted", &[m, compacted.0]) {
            self.model.step(Action::Compact, &[m, compacted.0])?;
        }
        for entry in &promise.entries {
            if entry.committed || entry.unknown.is_some_and(|unknown| unknown.committed) {
                self.reported_commits.insert((promise.view, entry.index));
                continue;
            }
            let unknown = entry.unknown.map(|unknown| (unknown.view, unknown.digest));
            for (view, digest) in entry.acceptance().into_iter().chain(unknown) {
                self.model.step(Action::Report, &[m, v, entry.index.0, view_value(view), digest.0])?;
            }
            if let Some((newest, _)) =
                entry.acceptance().max(unknown).filter(|_| entry.certain || entry.index > promise.lost_through)
            {
                self.model.step(Action::ReportNewest, &[m, v, entry.index.0, view_value(newest)])?;
            }
        }
        if promise.lost_through == Index::MAX {
            return Ok(());
        }
        for i in promise.from.max(compacted.max(promise.lost_through).next()).0..promise.to.0 {
            if promise.entries.binary_search_by_key(&i, |entry| entry.index.0).is_err() {
                self.model.step(Action::ReportEmpty, &[m, v, i])?;
            }
        }
        if promise.to >= promise.end {
            self.model.step(Action::ReportEnd, &[m, v, promise.end.minus(1).0])?;
        }
        Ok(())
    }

    pub(super) fn lead(&mut self, node: NodeId, view: View, recovered: Index) -> CheckResult {
        let Member { id: m, commit_index, .. } = *self.member(node);
        let v = view_value(view);
        // The candidate sends no `Promise` to itself. So the mapping attempts every report action on the candidate's
        // behalf, and the model performs the actions whose guards hold.
        for i in commit_index.next().0..=recovered.0 {
            for [_, _, u, ..] in self.model.rows("logged", &[m, i]) {
                let b = self.model.highest("accepted", &[m, u, i]).expect("each record is an acceptance");
                self.model.try_step(Action::Report, &[m, v, i, u, b]);
                self.model.try_step(Action::ReportNewest, &[m, v, i, u]);
            }
            self.model.try_step(Action::ReportEmpty, &[m, v, i]);
        }
        self.model.try_step(Action::ReportEnd, &[m, v, recovered.0]);
        self.member(node).reader.begin_view(recovered);
        self.model.step(Action::Lead, &[v, commit_index.0, recovered.0])
    }

    /// The new leader picks the batch for an index of its recovered range. A no-op may either repeat the proposal of an
    /// earlier view or fill a gap, so both actions are tried.
    pub(super) fn pick(&mut self, view: View, index: Index, digest: Digest) -> CheckResult {
        let v = view_value(view);
        let i = index.0;
        let b = digest.0;
        if digest != Batch::noop().digest() {
            self.model.step(Action::Pick, &[v, i, b])
        } else if self.model.try_step(Action::Pick, &[v, i, b]) {
            Ok(())
        } else {
            self.model.step(Action::PickNothing, &[v, i])
        }
    }
}
