//! Checks the replies of the services that Ios offers in addition to etcd's. The web console uses these services.

use super::{
    Context, EtcdCheck, Failure, Reason, Reply, Verdict, decode, ensure, executed_revision, format_for_violation,
    has_lowered_reply_limit, model::entry_of, or_check_failure,
};
use bytes::Bytes;
use iosdb_core::{Index, LeaseId};
use iosdb_gateway::messages::{
    iospb as pb,
    mvccpb::{KeyValue, event::EventType},
};
use iosdb_sim::internals::oracles::{Event, callers};
use iosdb_store::{OperationReply, locks::lock_request_of, undo::Action};
use std::collections::{BTreeMap, BTreeSet};

/// A request to undo the revisions from `first` to `last`. A `last` of 0 stands for the current revision.
#[derive(Clone, Copy)]
pub struct Undo {
    pub key: &'static [u8],
    pub is_prefix: bool,
    pub is_deletions_only: bool,
    pub first: i64,
    pub last: i64,
    pub is_dry_run: bool,
}

fn check_failure(event: &Event<'_>, failure: &Failure) -> Verdict {
    if failure.is(Reason::ReplyTooLong) && has_lowered_reply_limit(event.scenario) { Ok(()) } else { failure.check() }
}

/// Checks that the reply to a read agrees with the model's reply in some state during the call.
pub(super) fn check_read(
    event: &Event<'_>,
    context: &Context,
    operation: &[u8],
    rows_max: u32,
    reply: &Reply<Bytes>,
) -> Verdict {
    if reply.as_ref().is_err_and(|failure| check_failure(event, failure).is_ok()) {
        return Ok(());
    }
    let mut states = event.model().states_during((context.executed_index_at_start, Index(u64::MAX)));
    let is_explained =
        states.any(|state| match iosdb_store::Reply::decode(&event.model().model.read(state, operation)) {
            Ok(iosdb_store::Reply::Outcomes(expected)) => {
                agrees_with_model(reply, &expected[0], rows_max).unwrap_or(false)
            }
            _ => reply.is_err(),
        });
    ensure!(is_explained, "no state during the call gives {}", format_for_violation(&reply));
    Ok(())
}

/// Whether `reply` is the protobuf form of the store's reply `expected`.
fn agrees_with_model(reply: &Reply<Bytes>, expected: &OperationReply<'_>, rows_max: u32) -> Reply<bool> {
    Ok(match expected {
        OperationReply::Number(revision) => decode::<pb::RevisionResponse>(reply)?.revision.cast_signed() == *revision,
        OperationReply::Changes(page) => {
            let reply: pb::HistoryResponse = decode(reply)?;
            let actual = reply.changes.iter().map(|change| {
                let user = change.author.as_ref().filter(|author| author.verified).map(|author| &author.user[..]);
                (
                    change.revision,
                    &change.key[..],
                    &change.value[..],
                    &change.prev_value[..],
                    change.deleted,
                    change.time_ms as u64,
                    user,
                )
            });
            let expected = page.changes.items().map(|iosdb_store::TimestampedEvent { event, timestamp, .. }| {
                let pair = event.pair;
                let previous = event.previous.map_or(&[][..], |previous| previous.value);
                (
                    event.revision.0,
                    pair.key,
                    pair.value,
                    previous,
                    event.deleted,
                    timestamp.time.0,
                    timestamp.author.user(),
                )
            });
            actual.eq(expected)
                && (reply.more.then_some(reply.cursor), reply.oldest_revision) == (page.cursor, page.oldest.0)
        }
        OperationReply::Sizes(page) => {
            let reply: pb::SizesResponse = decode(reply)?;
            let actual = reply.rows.iter().map(|row| (&row.key[..], row.is_prefix, row.count, row.bytes));
            actual.eq(page.rows.items().map(|row| (row.name, row.is_prefix, row.count, row.bytes)))
                && reply.more.then_some(&reply.cursor[..]) == page.cursor
        }
        OperationReply::LeasePage(page) => {
            let reply: pb::LeasesResponse = decode(reply)?;
            let mut rows = page.rows.items().map(|row| [row.lease.0, row.ttl.0 / 1_000_000, row.key_count]);
            let actual =
                reply.leases.iter().map(|lease| [lease.id, lease.ttl_ms, lease.key_count].map(i64::cast_unsigned));
            let has_rows = actual.eq(rows.by_ref().take(rows_max as usize));
            let next = rows.next().map(|[id, ..]| id).or(page.next.map(|next| next.lease.0));
            has_rows && reply.more.then_some(reply.cursor.cast_unsigned()) == next
        }
        other => unreachable!("no method of the console gives {other:?}"),
    })
}

/// Checks that `WhoAmI` names the caller and the member. The user is empty while authentication is disabled.
pub(super) fn check_identity(context: &Context, reply: Reply<pb::WhoAmIResponse>) -> Verdict {
    let pb::WhoAmIResponse { user, by_certificate, member, .. } = or_check_failure!(reply);
    let is_caller = user == callers::user_of(context.client) && by_certificate == context.token.is_none();
    ensure!((user.is_empty() || is_caller) && member == context.node.to_string(), "the caller is {user} at {member}");
    Ok(())
}

impl EtcdCheck {
    /// Checks a list of locks. The gateway reads the list in pages, so it need not match any single revision. It must
    /// contain every holder or waiter that existed throughout the call, and only those that existed at some time during
    /// the call.
    pub(super) fn check_lock_list(
        &self,
        event: &Event<'_>,
        context: &Context,
        reply: Reply<pb::LocksResponse>,
    ) -> Verdict {
        let locks = match reply {
            Ok(reply) => reply.locks,
            Err(failure) => return check_failure(event, &failure),
        };
        let mut listed = BTreeSet::new();
        for lock in &locks {
            let queue = Vec::from_iter(
                lock.holders.iter().chain(&lock.waiters).map(|contender| (contender.token, &contender.key)),
            );
            let has_holders = lock.holders.len() == queue.len().min(lock.permits as usize);
            ensure!(queue.is_sorted() && has_holders, "a queue is listed as {}", format_for_violation(lock));
            listed.extend(queue);
        }
        let requests_at = |revision| -> BTreeSet<_> {
            let entries = self.revisions.entries(b"\0", b"\0", revision);
            let requests = entries
                .filter(|entry| entry.lease != 0 && lock_request_of(&entry.key, LeaseId(entry.lease as u64)).is_some());
            requests.map(|entry| (entry.create_revision, &entry.key)).collect()
        };
        let is_complete = requests_at(context.executed_revision_at_start)
            .intersection(&requests_at(executed_revision(event)))
            .all(|request| listed.contains(request));
        let has_only_real_requests = listed
            .iter()
            .all(|request| requests_at(request.0.max(context.executed_revision_at_start)).contains(request));
        ensure!(is_complete && has_only_real_requests, "the locks are listed as {}", format_for_violation(&locks));
        Ok(())
    }

    /// Checks an undo. Each key that the undone revisions have changed must have its earlier value at some time during
    /// the call, unless the call is a dry run or the reply gives a reason for leaving the key alone.
    pub(super) fn check_undo(
        &self,
        event: &Event<'_>,
        context: &Context,
        Undo { key: selected, is_prefix, is_deletions_only, first, last, is_dry_run }: Undo,
        reply: Reply<pb::UndoResponse>,
    ) -> Verdict {
        let reply = match &reply {
            Ok(reply) => reply,
            Err(failure) if failure.is(Reason::Compacted) && first < self.compacted => return Ok(()),
            Err(failure) => return check_failure(event, failure),
        };
        let has_scope = if last == 0 {
            reply.last_revision >= context.executed_revision_at_start
        } else {
            reply.last_revision == last
        };
        ensure!(has_scope && (!is_dry_run || reply.revision == 0), "the reply is {}", format_for_violation(reply));
        let revisions = &self.revisions;
        let is_selected = |key: &Bytes| if is_prefix { key.starts_with(selected) } else { key == selected };
        // Each key that the undo covers, and the revision whose state the key must get back.
        let mut changed = BTreeMap::new();
        for change in revisions.events(first, reply.last_revision) {
            let KeyValue { key, mod_revision, .. } = entry_of(change);
            if !is_selected(key) || reply.more && *key >= reply.cursor {
                continue;
            }
            if !is_deletions_only {
                changed.insert(key, first - 1);
            } else if change.r#type == EventType::Delete as i32 {
                changed.insert(key, mod_revision - 1);
            } else {
                changed.remove(key);
            }
        }
        let count = |action: Action| reply.steps.iter().filter(|step| step.action == action.name()).count() as i64;
        let counts = [Action::Restore, Action::Delete, Action::Conflict].map(count);
        let is_in_scope = reply.steps.iter().all(|step| changed.contains_key(&step.key));
        ensure!(
            is_in_scope && counts == [reply.restored, reply.deleted, reply.conflicts],
            "it gives {}",
            format_for_violation(reply)
        );
        let later_revisions = revisions
            .events(context.executed_revision_at_start, i64::MAX)
            .iter()
            .map(|event| entry_of(event).mod_revision);
        for (key, earlier) in changed {
            let value_at = |revision| revisions.entries(key, b"", revision).next().map(|entry| &entry.value);
            let is_restored = later_revisions
                .clone()
                .chain([context.executed_revision_at_start])
                .any(|at| value_at(at) == value_at(earlier));
            let is_skipped = reply.steps.iter().any(|step| step.key == key && (is_dry_run || !step.why.is_empty()));
            ensure!(
                is_restored || is_skipped,
                "{} is not as before revision {first}, after {}",
                format_for_violation(&key),
                format_for_violation(reply)
            );
        }
        Ok(())
    }
}
