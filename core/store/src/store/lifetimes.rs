//! How requests affect the expiry of leases and tokens. The leader queries this before it executes the requests.

use super::{Store, TTL_MAX, TTL_MIN};
use crate::{Operation, auth::AuthRequest};
use iosdb_core::{Nanos, Time};

impl Store {
    /// The shortest TTL that the request starts or renews. A lease that the store does not know counts as having the
    /// TTL `assumed`.
    #[inline]
    pub(super) fn ttl_of(&self, request: &[u8], assumed: Nanos) -> Option<Nanos> {
        match Operation::decode_if_it_starts_a_ttl(request)? {
            Operation::Grant { ttl, .. } => Some(ttl.clamp(TTL_MIN, TTL_MAX)),
            Operation::Refresh { leases } => {
                // The grant of an unknown lease may be in a batch that is not executed yet.
                let ttl_of = |lease| self.leases.expiry(lease, self.log_time).map_or(assumed, |expiry| expiry.ttl);
                leases.into_iter().flatten().map(ttl_of).min()
            }
            Operation::Auth(AuthRequest::IssueToken { .. } | AuthRequest::RenewToken { .. }) => {
                Some(self.users.token_ttl())
            }
            _ => None,
        }
    }

    /// The earliest expiry later than `after` among the leases that the request refreshes.
    pub(super) fn expiry_renewed_by(&self, request: &[u8], after: Time) -> Option<Time> {
        let Operation::Refresh { leases } = Operation::decode_if_it_starts_a_ttl(request)? else { return None };
        leases.into_iter().flatten().filter_map(|lease| self.leases.expiry(lease, after)).map(|expiry| expiry.end).min()
    }
}
