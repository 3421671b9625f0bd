//! Checks the replies of etcd's `KV` service.
//!
//! Three rules together amount to linearizability. For a reply with revision R:
//! - If the reply reports a change, it must match the model's reply in the state at R - 1. The store's changes at R
//!   must be exactly the changes that the model makes.
//! - Any other reply must match the model's reply in the state at R.
//! - In both cases, that state must include every revision that any member had executed before the call began. The log
//!   is executed in order, so a later call cannot take effect before those revisions.

use super::{
    Context, EtcdCheck, Failure, Reason, Reply, Verdict, decode, ensure, executed_revision, format_for_violation,
    has_lowered_reply_limit,
    model::{Execution, entry_of},
    revision_of,
};
use bytes::Bytes;
use iosdb_core::Revision;
use iosdb_gateway::messages::{
    etcdserverpb::{
        CompactionResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest,
        request_op::Request, response_op::Response,
    },
    mvccpb::{KeyValue, event::EventType},
};
use iosdb_sim::internals::{
    coverage::{CoveragePoint, sometimes},
    oracles::Event,
    store_model::Change,
};

/// The ranges, puts and deletions of a request, in all branches.
fn leaf_requests(request: &Request) -> Vec<&Request> {
    let Request::RequestTxn(TxnRequest { success, failure, .. }) = request else { return vec![request] };
    success.iter().chain(failure).filter_map(|operation| operation.request.as_ref()).flat_map(leaf_requests).collect()
}

/// The ranges, puts and deletions that were executed, with their responses.
fn executed_leaves<'a>(request: &'a Request, response: &'a Response) -> Vec<(&'a Request, &'a Response)> {
    let (Request::RequestTxn(transaction), Response::ResponseTxn(reply)) = (request, response) else {
        return vec![(request, response)];
    };
    let branch = if reply.succeeded { &transaction.success } else { &transaction.failure };
    let pairs = branch
        .iter()
        .zip(&reply.responses)
        .filter_map(|(request_op, response_op)| request_op.request.as_ref().zip(response_op.response.as_ref()));
    pairs.flat_map(|(request, response)| executed_leaves(request, response)).collect()
}

pub(super) fn is_serializable(request: &Request) -> bool {
    let leaves = leaf_requests(request);
    !leaves.is_empty() && leaves.iter().all(|leaf| matches!(leaf, Request::RequestRange(range) if range.serializable))
}

pub fn header_of(response: &mut Response) -> &mut Option<ResponseHeader> {
    match response {
        Response::ResponseRange(range) => &mut range.header,
        Response::ResponsePut(put) => &mut put.header,
        Response::ResponseDeleteRange(delete) => &mut delete.header,
        Response::ResponseTxn(transaction) => &mut transaction.header,
    }
}

impl EtcdCheck {
    pub(super) fn check_kv(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        request: &Request,
        reply: &Reply<Bytes>,
    ) -> Verdict {
        let reply = match request {
            Request::RequestRange(_) => decode(reply).map(Response::ResponseRange),
            Request::RequestPut(_) => decode(reply).map(Response::ResponsePut),
            Request::RequestDeleteRange(_) => decode(reply).map(Response::ResponseDeleteRange),
            Request::RequestTxn(_) => decode(reply).map(Response::ResponseTxn),
        };
        let verdict = match reply {
            Ok(mut response) => {
                let revision = revision_of(header_of(&mut response).take())?;
                self.check_kv_reply(event, context, request, revision, &response)
            }
            Err(failure) => self.check_kv_failure(event, context, request, &failure),
        };
        verdict.map_err(|violation| format!("{violation}, for {}", format_for_violation(request)))
    }

    /// The chunks of `RangeStream` must add up to the reply of `Range`, and only the last chunk may set fields other
    /// than `kvs`.
    pub(super) fn check_chunk(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        request: &Request,
        pairs: &mut Option<Vec<KeyValue>>,
        reply: Reply<RangeStreamResponse>,
    ) -> Verdict {
        let mut chunk = match reply {
            Ok(reply) => reply.range_response.ok_or("a chunk is empty")?,
            Err(Failure::Unknown(Reason::CallClosed, _)) if pairs.is_none() => return Ok(()),
            Err(failure) => return self.check_kv_failure(event, context, request, &failure),
        };
        let mut kvs = pairs.take().ok_or("a chunk follows the last one")?;
        ensure!(kvs.is_empty() || !chunk.kvs.is_empty(), "a chunk without keys follows one with keys");
        kvs.append(&mut chunk.kvs);
        let Some(header) = chunk.header.take() else {
            *pairs = Some(kvs);
            ensure!(chunk == RangeResponse::default(), "a chunk before the last has {}", format_for_violation(&chunk));
            return Ok(());
        };
        let response = Response::ResponseRange(RangeResponse { kvs, ..chunk });
        self.check_kv_reply(event, context, request, header.revision, &response)
    }

    fn check_kv_reply(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        request: &Request,
        revision: i64,
        response: &Response,
    ) -> Verdict {
        let mut has_written = false;
        let is_linearizable = !is_serializable(request);
        for pair in executed_leaves(request, response) {
            if let (Request::RequestRange(RangeRequest { limit: 0, .. }), Response::ResponseRange(range)) = pair {
                sometimes!(
                    event.tally(),
                    EtcdRangePaged,
                    range.kvs.len() > event.scenario.cluster.store_limits.range_keys
                );
            }
            match pair {
                (Request::RequestRange(RangeRequest { revision: at @ 1.., .. }), _) => {
                    ensure!(*at <= revision, "a read of revision {at} succeeds at revision {revision}");
                    ensure!(
                        !is_linearizable || *at >= context.compacted,
                        "a read of the compacted revision {at} succeeds"
                    );
                }
                (Request::RequestRange(RangeRequest { revision: at @ ..-1, .. }), _) => {
                    ensure!(!matches!(request, Request::RequestTxn(_)), "a transaction reads revision {at}");
                }
                (Request::RequestPut(put), _) => {
                    has_written = true;
                    self.check_lease_exists(context, put.lease)?;
                }
                (_, Response::ResponseDeleteRange(delete)) => has_written |= delete.deleted > 0,
                _ => {}
            }
        }
        let base = revision - i64::from(has_written);
        if is_linearizable {
            context.check_revision_is_fresh(base)?;
        }
        let revisions = &self.revisions;
        let mut execution = Execution::new(revisions, base);
        let mut expected = execution
            .execute(request)
            .ok_or("a put with ignore_value or ignore_lease succeeds for a key that does not exist")?;
        *header_of(&mut expected) = None;
        ensure!(
            *response == expected,
            "the reply at revision {revision} is {}, not {}",
            format_for_violation(response),
            format_for_violation(&expected)
        );
        let changes = revisions.events(base + 1, revision).iter().map(|event| {
            (entry_of(event).key.clone(), (event.r#type() == EventType::Put).then(|| entry_of(event).clone()))
        });
        let changes = changes.collect();
        ensure!(execution.writes == changes, "revision {revision} has the changes {}", format_for_violation(&changes));
        Ok(())
    }

    /// An error carries no revision, so the check accepts an error whose cause existed at any time during the call.
    fn check_kv_failure(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        request: &Request,
        failure: &Failure,
    ) -> Verdict {
        let oldest_allowed = if is_serializable(request) { 0 } else { context.executed_revision_at_start };
        // A compaction does not make a read of the current revision fail. But such a read can get the error `COMPACTED`
        // if the member installs a snapshot, which replaces the member's history, or if the history overflows.
        let has_installed_snapshot = self.has_installed_snapshot;
        let has_overflowed = failure.is(Reason::Compacted) && self.has_history_overflowed(event, oldest_allowed);
        let oldest_revision_read = |requested| match requested {
            1.. => requested,
            _ if has_installed_snapshot || has_overflowed => oldest_allowed,
            _ => i64::MAX,
        };
        let is_too_large = matches!(failure, Failure::Rejected(Reason::TooLarge, _));
        ensure!(
            !is_too_large || !matches!(request, Request::RequestRange(_)),
            "a range is rejected as too large, instead of being read in pages"
        );
        for leaf in leaf_requests(request) {
            match leaf {
                Request::RequestRange(_)
                    if failure.is(Reason::ReplyTooLong) && has_lowered_reply_limit(event.scenario) =>
                {
                    return Ok(());
                }
                Request::RequestRange(range)
                    if failure.is(Reason::Compacted) && oldest_revision_read(range.revision) < self.compacted =>
                {
                    event.tally().coverage.insert(CoveragePoint::EtcdReadCompacted);
                    return Ok(());
                }
                // In a transaction, etcd compares a negative revision with the compacted revision (initially -1).
                Request::RequestRange(range @ RangeRequest { revision: ..0, .. })
                    if failure.is(Reason::Compacted)
                        && matches!(request, Request::RequestTxn(_))
                        && (range.revision < -1 || self.compacted > 0) =>
                {
                    return Ok(());
                }
                Request::RequestRange(range)
                    if failure.is(Reason::FutureRevision) && range.revision > oldest_allowed =>
                {
                    return Ok(());
                }
                Request::RequestPut(put) if failure.is(Reason::LeaseNotFound) && put.lease != 0 => {
                    return self.check_lease_gone(event, put.lease);
                }
                Request::RequestPut(put)
                    if failure.is(Reason::KeyNotFound) && (put.ignore_value || put.ignore_lease) =>
                {
                    let is_missing = |at| self.revisions.entries(&put.key, b"", at).next().is_none();
                    if self
                        .revisions
                        .distinct_revisions(context.executed_revision_at_start, executed_revision(event))
                        .any(is_missing)
                    {
                        return Ok(());
                    }
                }
                _ => {}
            }
        }
        failure.check()
    }

    /// Whether the changes from the revision `first` on exceed the `history_bytes` of some epoch, or the amount of
    /// compacted history that members keep.
    fn has_history_overflowed(&self, event: &Event<'_>, first: i64) -> bool {
        let changes = event.model().model.changes_in(Revision(first.cast_unsigned()), Revision(u64::MAX));
        let bytes: u64 = changes.iter().map(Change::history_bytes).sum();
        let configurations = event.scenario.configurations().expect("the scenario has been checked");
        event.scenario.cluster.size_limits.compacted_bytes < bytes
            || configurations.iter().any(|configuration| configuration.history_bytes() < bytes)
    }

    pub(super) fn check_compaction(
        &mut self,
        context: &Context,
        revision: i64,
        reply: Reply<CompactionResponse>,
    ) -> Verdict {
        match reply {
            Ok(reply) => {
                ensure!(revision > context.compacted, "revision {revision} is compacted twice");
                ensure!(revision <= self.compacted, "revision {revision} is not compacted");
                context.check_revision_is_fresh(revision_of(reply.header)?)
            }
            Err(failure) if failure.is(Reason::Compacted) && revision <= self.compacted => Ok(()),
            Err(failure) if failure.is(Reason::FutureRevision) && revision > context.executed_revision_at_start => {
                Ok(())
            }
            Err(failure) => failure.check(),
        }
    }
}
