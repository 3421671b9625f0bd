//! Enforces [`UserLimits::requests_per_second`](crate::rights::UserLimits) at this member.

use crate::{
    fair::Tenant,
    message::Refusal,
    time::{Span, Time},
};
use alloc::collections::BTreeMap;
use core::num::NonZeroU32;

/// A user who has been idle may send the requests of this much time at once.
const BURST: Span = Span::secs(1);

/// For each user with a limit: the time by which the rate has paid for all admitted requests (a token bucket).
#[derive(Clone, Default, Debug)]
pub(super) struct RateLimits(BTreeMap<Tenant, Time>);

impl RateLimits {
    pub fn admit(&mut self, now: Time, tenant: Tenant, limit: NonZeroU32) -> Result<(), Refusal> {
        if !self.0.contains_key(&tenant) {
            // A full bucket needs no entry, so the map does not grow with deleted users.
            self.0.retain(|_, paid_at| *paid_at > now);
        }
        let paid_at = self.0.entry(tenant).or_insert(now);
        let next = now.max(*paid_at) + Span(Span::secs(1).0 / u64::from(limit.get()));
        if next > now + BURST {
            return Err(Refusal::RateLimited { limit: limit.get(), retry_after: next.since(now + BURST) });
        }
        *paid_at = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_a_burst_and_then_the_rate() {
        let (mut limits, limit) = (RateLimits::default(), NonZeroU32::new(10).unwrap());
        let mut admitted = |millis, tenant| {
            (0..).take_while(|_| limits.admit(Time::ZERO + Span::millis(millis), Tenant(tenant), limit).is_ok()).count()
        };
        assert_eq!(
            [(0, 1), (99, 1), (99, 2), (300, 1), (9000, 1)].map(|(at, user)| admitted(at, user)),
            [10, 0, 10, 3, 10]
        );
    }
}
