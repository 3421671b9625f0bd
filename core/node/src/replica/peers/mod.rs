//! How fast the members are, and how far they are behind. No other module defines "slow" or "behind".
//!
//! | file | content |
//! | --- | --- |
//! | [`thresholds`] | every threshold |
//! | [`table`] | what this member has measured of each peer |
//! | [`lag`] | when each commit index was learned, and so the lag of this member and of any peer |
//! | [`pings`] | the messages that measure round trips and syncs |
//! | [`timeouts`] | how long to wait for peers |
//! | [`policy`] | the [`Standing`](lag::Standing) of a member, and the ranking of peers |
//! | [`avoidance`] | leaving a peer out for a while |
//!
//! # Why it is safe
//! Nothing here decides whether a batch is chosen, which member may lead, or what a read returns. A measurement changes
//! only timeouts, which peer is asked first, and whether a request is rejected before it leaves this member. The proof
//! allows any timeout to expire at any time. No measurement is stored on disk, so a crash loses nothing, and lost or
//! reordered messages only make a measurement less exact.

pub(super) mod avoidance;
pub(crate) mod lag;
mod pings;
pub(super) mod policy;
pub(super) mod recent_max;
pub(super) mod table;
pub(crate) mod thresholds;
mod timeouts;
