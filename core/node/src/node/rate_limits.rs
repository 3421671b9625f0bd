//! Enforces [`UserLimits::requests_per_second`](crate::caller::permissions::UserLimits) at this member.

use crate::{
    caller::fair::{Tenant, TokenBuckets},
    message::Rejection,
    time::{Nanos, Time},
};
use core::num::NonZeroU32;

/// The burst size, as a time. A user who was idle may send a burst of as many requests as the rate allows in this time.
const BURST: Nanos = Nanos::secs(1);
/// Some commands, such as renewals of leases and sessions, are exempt from their user's rate limit and use a separate
/// token bucket. Each costs this much of the bucket's refill time, plus the same again for each full KiB of its size.
const EXEMPT_COST: Nanos = Nanos::millis(1);

#[derive(Clone, Default, Debug)]
pub(super) struct RateLimits {
    requests: TokenBuckets,
    exempt: TokenBuckets,
}

impl RateLimits {
    pub fn admit(&mut self, now: Time, tenant: Tenant, limit: NonZeroU32) -> Result<(), Rejection> {
        let cost = request_cost(limit);
        let rejection = |retry_after| Rejection::RateLimited { limit: limit.get(), retry_after };
        self.requests.take(now, tenant, cost, Nanos(BURST.0 - cost.0)).map_err(rejection)
    }

    /// Undoes the latest [`Self::admit`] of this tenant.
    pub fn refund(&mut self, tenant: Tenant, limit: NonZeroU32) {
        self.requests.refund(tenant, request_cost(limit));
    }

    /// Admits a command that is exempt from its user's rate limit. Such commands have their own bucket, with a fixed
    /// rate.
    pub fn admit_exempt(&mut self, now: Time, tenant: Tenant, bytes: usize) -> Result<(), Rejection> {
        let cost = EXEMPT_COST.times(1 + (bytes >> 10) as u64);
        self.exempt.take(now, tenant, cost, BURST).map_err(|retry_after| Rejection::Overloaded { retry_after })
    }
}

fn request_cost(limit: NonZeroU32) -> Nanos {
    Nanos(Nanos::secs(1).0 / u64::from(limit.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_allows_a_burst_and_then_throttles() {
        let mut limits = RateLimits::default();
        let limit = NonZeroU32::new(10).unwrap();
        let mut admitted = |millis, tenant| {
            (0..)
                .take_while(|_| limits.admit(Time::ZERO + Nanos::millis(millis), Tenant(tenant), limit).is_ok())
                .count()
        };
        assert_eq!(
            [(0, 1), (99, 1), (99, 2), (300, 1), (9000, 1)].map(|(at, user)| admitted(at, user)),
            [10, 0, 10, 3, 10]
        );
    }
}
