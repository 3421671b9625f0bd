//! Writes the node's part of the audit log: changes, rejected requests, and operators' requests with their outcomes.

use iosdb_core::{
    Caller, ConnectionId, Index, Nanos, NodeEvent, Output, Time,
    fair::Tenant,
    message::{Admin, ClientResponse, RequestKey},
};
use iosdb_net::LogLimiter;
use std::collections::{BTreeMap, VecDeque};

/// How many rejections are logged for one tenant (a user or an IP address) before the tenant is rate-limited.
const REJECTIONS_BURST: u32 = 10;
/// How many distinct rejection reasons per tenant bypass the rate limit, so that a request that is rejected repeatedly
/// does not hide other rejections.
const REASONS_MAX: usize = 32;
/// Maximum number of tenants with a rate limit of their own. All further tenants share a single limit.
const LIMITERS_MAX: usize = 1024;
/// All rate limiters are reset at this interval, so that a tenant cannot silence the log for long.
const LIMITERS_TTL: Nanos = Nanos::secs(60);
/// Maximum length of each list: recent downloads, recent readers, and the requests that wait for a response.
const REMEMBERED_MAX: usize = 64;
/// After this long without a response, a request's outcome is logged as unknown. The node sends no response if the
/// client has disconnected.
const RESPONSE_TIMEOUT: Nanos = Nanos::secs(30);

/// An operator's request that has no response yet.
struct PendingRequest {
    client: (ConnectionId, RequestKey),
    caller: Caller,
    request: String,
    deadline: Time,
}

impl PendingRequest {
    fn log(&self, outcome: &str) {
        let Self { caller, request, .. } = self;
        tracing::info!(target: "audit", %caller, %request, outcome, "administration answered");
    }
}

#[derive(Default)]
pub(crate) struct AuditLog {
    /// The last index of the log when the member started. The previous process may already have written audit lines for
    /// the changes up to this index. There is no record of which ones, so these changes are logged as "replayed" rather
    /// than omitted.
    last_index_at_startup: Index,
    /// The rate limiter of each tenant. The key `None` holds the limiter that all further tenants share.
    limiters: BTreeMap<Option<Tenant>, LogLimiter>,
    limiters_reset_at: Time,
    /// The rejection reasons that were logged since the limiters were reset; at most [`LIMITERS_MAX`].
    reasons: Vec<(Tenant, Box<str>)>,
    /// The callers that have recently read a block of a snapshot, each with the index of that snapshot.
    downloads: VecDeque<(Caller, Index)>,
    /// The callers with a logged read since the limiters were reset. Only a caller's first read is logged, because a
    /// continuous backup reads several times a second.
    readers: VecDeque<Caller>,
    pending: VecDeque<PendingRequest>,
}

impl AuditLog {
    pub(crate) fn new(recovered: Index) -> Self {
        Self { last_index_at_startup: recovered, ..Self::default() }
    }

    #[inline]
    pub(crate) fn observe(&mut self, now: Time, output: &Output) {
        match output {
            Output::Event(
                event @ (NodeEvent::Audit { .. }
                | NodeEvent::AuditedRead { .. }
                | NodeEvent::Admin { .. }
                | NodeEvent::Denied { .. }),
            ) => self.log(now, event),
            Output::Reply { connection, response } if !self.pending.is_empty() => {
                self.log_response(*connection, response)
            }
            _ => {}
        }
    }

    /// Logs the requests that got no response in time. When the rate limiters are due to be reset, also logs how many
    /// suppressed rejections have not been reported yet.
    pub(crate) fn expire(&mut self, now: Time) {
        while let Some(pending) = self.pending.pop_front_if(|first| first.deadline <= now) {
            pending.log("unknown");
        }
        if now >= self.limiters_reset_at {
            self.limiters_reset_at = now + LIMITERS_TTL;
            self.readers.clear();
            self.reasons.clear();
            let suppressed: u64 = std::mem::take(&mut self.limiters).values().map(LogLimiter::suppressed).sum();
            if suppressed > 0 {
                tracing::warn!(target: "audit", suppressed, "more requests were rejected than could be logged");
            }
        }
    }

    #[cold]
    fn log(&mut self, now: Time, event: &NodeEvent) {
        match event {
            NodeEvent::Audit { index, caller, description } if *index <= self.last_index_at_startup => {
                tracing::info!(target: "audit", %caller, what = %description, %index, "replayed");
            }
            NodeEvent::Audit { index, caller, description } => {
                tracing::info!(target: "audit", %caller, what = %description, %index, "changed")
            }
            NodeEvent::AuditedRead { caller, description } if !self.readers.contains(caller) => {
                tracing::info!(target: "audit", %caller, what = %description, "read");
                self.readers.push_front(caller.clone());
                self.readers.truncate(REMEMBERED_MAX);
            }
            NodeEvent::Denied { caller, denial, request } => {
                let tenant = caller.borrowed().tenant();
                let is_new = denial.reason().is_some_and(|reason| self.admit_reason(tenant, reason));
                let suppressed = if is_new { Some(0) } else { self.limiter_of(tenant).record(now) };
                if let Some(suppressed) = suppressed {
                    let reason = denial.reason().map(tracing::field::display);
                    let denial = denial.kind();
                    tracing::warn!(target: "audit", %caller, %request, ?denial, why = reason, suppressed, "refused");
                }
            }
            NodeEvent::Admin { caller, request, client } if !self.record_download(caller, request) => {
                let change = if let Admin::ChangeMembers { change, .. } = &**request { Some(change) } else { None };
                let change = change.map(tracing::field::debug);
                tracing::info!(target: "audit", %caller, %request, change, "administration requested");
                let Some((connection, tag)) = *client else { return };
                if self.pending.len() == REMEMBERED_MAX {
                    self.pending.drain(..1).for_each(|oldest| oldest.log("unknown"));
                }
                self.pending.push_back(PendingRequest {
                    client: (connection, RequestKey::Tag(tag)),
                    caller: caller.clone(),
                    request: request.to_string(),
                    deadline: now + RESPONSE_TIMEOUT,
                });
            }
            _ => {}
        }
    }

    #[cold]
    fn log_response(&mut self, connection: ConnectionId, response: &ClientResponse) {
        let Some(position) = self.pending.iter().position(|pending| pending.client == (connection, response.key()))
        else {
            return;
        };
        let outcome = match response {
            ClientResponse::Done { .. } | ClientResponse::SnapshotBlock { .. } => "accepted",
            ClientResponse::Snapshot { .. } => "there is no such block",
            ClientResponse::Rejected { rejection, .. } => &rejection.to_string(),
            _ => return,
        };
        self.pending[position].log(outcome);
        self.pending.remove(position);
    }

    /// Remembers a rejection reason if it is new for this tenant and the limits allow it. Returns whether it was added.
    fn admit_reason(&mut self, tenant: Tenant, reason: &str) -> bool {
        let mut known_reasons = self.reasons.iter().filter(|(other, _)| *other == tenant);
        let has_capacity = self.reasons.len() < LIMITERS_MAX && known_reasons.clone().count() < REASONS_MAX;
        let is_admitted = has_capacity && known_reasons.all(|(_, other)| **other != *reason);
        if is_admitted {
            self.reasons.push((tenant, reason.into()));
        }
        is_admitted
    }

    fn limiter_of(&mut self, tenant: Tenant) -> &mut LogLimiter {
        let has_own_limiter = self.limiters.len() < LIMITERS_MAX || self.limiters.contains_key(&Some(tenant));
        self.limiters
            .entry(has_own_limiter.then_some(tenant))
            .or_insert_with(|| LogLimiter::with_burst(REJECTIONS_BURST))
    }

    /// Records a request for a snapshot block, and returns whether it continues a backup download that the audit log
    /// already shows. The block number alone is not enough to decide that, because a client may begin with any block.
    fn record_download(&mut self, caller: &Caller, request: &Admin) -> bool {
        let Admin::SnapshotBlock { meta, number } = request else { return false };
        let download = (caller.clone(), meta.index);
        if self.downloads.contains(&download) {
            return *number > 0;
        }
        self.downloads.push_front(download);
        self.downloads.truncate(REMEMBERED_MAX);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limits_are_bounded_in_number_and_in_time() {
        let mut log = AuditLog::default();
        for now in [Time(1), Time(1) + LIMITERS_TTL] {
            log.expire(now);
            let lines = (0..9999).filter_map(|tenant| log.limiter_of(Tenant(tenant)).record(now)).count();
            assert_eq!(lines, LIMITERS_MAX + REJECTIONS_BURST as usize + 1);
            let reasons = (0..999).filter(|number| log.admit_reason(Tenant(0), &(number / 2).to_string())).count();
            assert_eq!(reasons, REASONS_MAX);
        }
    }
}
