//! Reads an undo plan from the store, page by page. The store derives the plan from its history.

use super::{PlanQuery, Scope};
use crate::{Keys, Operation, OperationReply, Reply, ReplyError, encode_list};
use bytes::Bytes;
use iosdb_core::{Revision, service::KeyRange};

/// Requests the pages of a plan, in the order of their keys.
#[derive(Clone, Debug)]
pub struct Planner {
    scope: Scope,
    /// The keys that no page has covered yet.
    rest: Option<KeyRange>,
}

impl Planner {
    pub fn new(keys: Keys<'_>, scope: Scope) -> Self {
        Self { scope, rest: Some(keys.into()) }
    }

    /// The changes that the plan reverts. If `scope.last` was `Revision(0)`, which stands for the current revision, it
    /// is replaced by the revision of the first reply.
    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// The first key of the next page.
    pub fn cursor(&self) -> Option<&[u8]> {
        self.rest.as_ref().map(|rest| &rest.first[..])
    }

    /// The next read, or `None` if the plan is complete.
    pub fn request(&self) -> Option<Bytes> {
        let query = PlanQuery { keys: self.rest.as_ref()?.into(), scope: self.scope };
        Some(encode_list(&[Operation::PlanUndo(query)]).into())
    }

    /// Handles the reply to [`Self::request`], and returns that page's encoded list of [`Step`](super::Step)s.
    pub fn on_reply(&mut self, revision: Revision, reply: &Bytes) -> Result<Bytes, ReplyError> {
        let OperationReply::UndoPlan(page) = Reply::only_outcome(reply)? else { return Err(ReplyError::Unexpected) };
        if self.scope.last == Revision(0) {
            self.scope.last = revision;
        }
        self.rest = self.rest.take().zip(page.next).map(|(rest, next)| KeyRange { first: next.to_vec(), ..rest });
        Ok(reply.slice_ref(page.steps.bytes()))
    }
}
