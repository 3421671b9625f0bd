//! Checks the services that Ios adds to etcd's, which the web console uses.

use super::{
    Context, EtcdCheck, Failure, Reason, Reply, Verdict, cited, decode, ensure, executed_revision, limits_replies,
    model::entry_of, or_check_failure,
};
use bytes::Bytes;
use iosdb_core::{Index, LeaseId};
use iosdb_gateway::messages::iospb as pb;
use iosdb_sim::internals::oracles::{Event, callers};
use iosdb_store::{OperationReply, locks::lock_request_of, undo::Action};
use std::collections::BTreeSet;

/// Takes back the revisions from `first` to `last`. A `last` of 0 stands for the current revision.
#[derive(Clone, Copy)]
pub struct Undo {
    pub prefix: &'static str,
    pub first: i64,
    pub last: i64,
    pub is_dry_run: bool,
}

fn check_failure(event: &Event<'_>, failure: &Failure) -> Verdict {
    if failure.is(Reason::ReplyTooLong) && limits_replies(event.scenario) { Ok(()) } else { failure.check() }
}

/// The reply must agree with the model's in some state during the call.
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
    let mut states = event.model().states_during((context.executed_index, Index(u64::MAX)));
    let is_explained =
        states.any(|state| match iosdb_store::Reply::decode(&event.model().model.read(state, operation)) {
            Ok(iosdb_store::Reply::Outcomes(expected)) => agrees(reply, &expected[0], rows_max).unwrap_or(false),
            _ => reply.is_err(),
        });
    ensure!(is_explained, "no state during the call gives {}", cited(&reply));
    Ok(())
}

fn agrees(reply: &Reply<Bytes>, expected: &OperationReply<'_>, rows_max: u32) -> Reply<bool> {
    Ok(match expected {
        OperationReply::Number(revision) => decode::<pb::RevisionResponse>(reply)?.revision.cast_signed() == *revision,
        OperationReply::Changes(page) => {
            let reply: pb::HistoryResponse = decode(reply)?;
            let found = reply.changes.iter().map(|it| {
                let user = it.author.as_ref().filter(|author| author.verified).map(|author| &author.user[..]);
                (it.revision, &it.key[..], &it.value[..], &it.prev_value[..], it.deleted, it.time_ms as u64, user)
            });
            let expected = page.changes.items().map(|iosdb_store::TimestampedEvent { event, timestamp, .. }| {
                let pair = event.pair;
                let previous = event.previous.map_or(&[][..], |it| it.value);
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
            found.eq(expected)
                && (reply.more.then_some(reply.cursor), reply.oldest_revision) == (page.cursor, page.oldest.0)
        }
        OperationReply::Sizes(page) => {
            let reply: pb::SizesResponse = decode(reply)?;
            let found = reply.rows.iter().map(|it| (&it.key[..], it.is_prefix, it.count, it.bytes));
            found.eq(page.rows.items().map(|it| (it.name, it.is_prefix, it.count, it.bytes)))
                && reply.more.then_some(&reply.cursor[..]) == page.cursor
        }
        OperationReply::LeasePage(page) => {
            let reply: pb::LeasesResponse = decode(reply)?;
            let mut rows = page.rows.items().map(|it| [it.lease.0, it.ttl.0 / 1_000_000, it.key_count]);
            let found = reply.leases.iter().map(|it| [it.id, it.ttl_ms, it.key_count].map(i64::cast_unsigned));
            let has_rows = found.eq(rows.by_ref().take(rows_max as usize));
            let next = rows.next().map(|[id, ..]| id).or(page.next.map(|next| next.lease.0));
            has_rows && reply.more.then_some(reply.cursor.cast_unsigned()) == next
        }
        other => unreachable!("no method of the console gives {other:?}"),
    })
}

/// There is no user while authentication is off.
pub(super) fn check_identity(context: &Context, reply: Reply<pb::WhoAmIResponse>) -> Verdict {
    let pb::WhoAmIResponse { user, by_certificate, member, .. } = or_check_failure!(reply);
    let is_caller = user == callers::user_of(context.client) && by_certificate == context.token.is_none();
    ensure!((user.is_empty() || is_caller) && member == context.node.to_string(), "the caller is {user} at {member}");
    Ok(())
}

impl EtcdCheck {
    /// The list is read in pages. So it has all who took part throughout the call, and only those who did at some time.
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
            let queue = Vec::from_iter(lock.holders.iter().chain(&lock.waiters).map(|it| (it.token, &it.key)));
            let has_holders = lock.holders.len() == queue.len().min(lock.permits as usize);
            ensure!(queue.is_sorted() && has_holders, "a queue is listed as {}", cited(lock));
            listed.extend(queue);
        }
        let at = |revision| -> BTreeSet<_> {
            let entries = self.revisions.entries(b"\0", b"\0", revision);
            let claims =
                entries.filter(|it| it.lease != 0 && lock_request_of(&it.key, LeaseId(it.lease as u64)).is_some());
            claims.map(|it| (it.create_revision, &it.key)).collect()
        };
        let is_complete =
            at(context.executed).intersection(&at(executed_revision(event))).all(|it| listed.contains(it));
        let is_true = listed.iter().all(|it| at(it.0.max(context.executed)).contains(it));
        ensure!(is_complete && is_true, "the locks are listed as {}", cited(&locks));
        Ok(())
    }

    /// Each key that the undone revisions have changed gets its earlier value during the call, unless a step says why
    /// not.
    pub(super) fn check_undo(
        &self,
        event: &Event<'_>,
        context: &Context,
        Undo { prefix, first, last, is_dry_run }: Undo,
        reply: Reply<pb::UndoResponse>,
    ) -> Verdict {
        let reply = match &reply {
            Ok(reply) => reply,
            Err(failure) if failure.is(Reason::Compacted) && first < self.compacted => return Ok(()),
            Err(failure) => return check_failure(event, failure),
        };
        let has_scope = if last == 0 { reply.last_revision >= context.executed } else { reply.last_revision == last };
        ensure!(has_scope && (!is_dry_run || reply.revision == 0), "the reply is {}", cited(reply));
        let revisions = &self.revisions;
        let keys = revisions.events(first, reply.last_revision).iter().map(|event| &entry_of(event).key);
        let is_covered = |key: &&Bytes| key.starts_with(prefix.as_bytes()) && (!reply.more || **key < reply.cursor);
        let changed: BTreeSet<_> = keys.filter(is_covered).collect();
        let count = |action: Action| reply.steps.iter().filter(|step| step.action == action.name()).count() as i64;
        let counts = [Action::Restore, Action::Delete, Action::Conflict].map(count);
        let is_in_scope = reply.steps.iter().all(|step| changed.contains(&step.key));
        ensure!(is_in_scope && counts == [reply.restored, reply.deleted, reply.conflicts], "it gives {}", cited(reply));
        let later = revisions.events(context.executed, i64::MAX).iter().map(|it| entry_of(it).mod_revision);
        for key in changed {
            let value_at = |revision| revisions.entries(key, b"", revision).next().map(|entry| &entry.value);
            let is_restored = later.clone().chain([context.executed]).any(|at| value_at(at) == value_at(first - 1));
            let is_left = reply.steps.iter().any(|step| step.key == key && (is_dry_run || !step.why.is_empty()));
            ensure!(
                is_restored || is_left,
                "{} is not as before revision {first}, after {}",
                cited(&key),
                cited(reply)
            );
        }
        Ok(())
    }
}
