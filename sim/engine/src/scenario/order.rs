//! The `order` directive: the relative order of messages on different links.
//!
//! With independent delays, each of two racing messages wins about equally often. So runs in which one side loses many
//! races in a row are rare, but many bugs appear only in such runs. The directive has two ways to produce such runs: a
//! single slow link, and random priorities that change a few times in a run. The second way applies probabilistic
//! concurrency testing (PCT, Burckhardt et al. 2010) to messages.

use super::{
    parse::{Tokens, duration, node, unknown_token},
    plan::Endpoint,
};
use iosdb_core::{Nanos, NodeId};
use std::fmt;

/// The number of priorities. A message with the lowest priority is delayed by `RANKS - 1` times `step`.
pub const RANKS: u64 = 4;

/// The relative order of messages on different links between members.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Order {
    /// The order follows from the independent delays of the messages.
    #[default]
    Independent,
    /// `order priorities links|nodes step=TIME`: each message is delayed by a multiple of `step` that depends on the
    /// message's priority. Priorities are random, and are chosen again at every `rerank` of the plan.
    Priorities {
        ranked_by: RankedBy,
        /// The difference in delay between two adjacent priorities.
        step: Nanos,
    },
    /// `order slow-link nX>nY TIME`: one link is slower than all others.
    SlowLink {
        from: NodeId,
        to: NodeId,
        /// The additional delay.
        delay: Nanos,
    },
}

/// What a priority is assigned to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RankedBy {
    Links,
    /// Each sending member has one priority, which applies on all its links.
    Nodes,
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Order::Independent => f.write_str("order independent"),
            Order::Priorities { ranked_by: RankedBy::Links, step } => write!(f, "order priorities links step={step}"),
            Order::Priorities { ranked_by: RankedBy::Nodes, step } => write!(f, "order priorities nodes step={step}"),
            Order::SlowLink { from, to, delay } => write!(f, "order slow-link {from}>{to} {delay}"),
        }
    }
}

/// Parses the rest of an `order` line.
pub(super) fn read(rest: &mut Tokens<'_>) -> Result<Order, String> {
    match rest.next("independent, priorities or slow-link")? {
        "independent" => Ok(Order::Independent),
        "priorities" => {
            let ranked_by = match rest.next("links or nodes")? {
                "links" => RankedBy::Links,
                "nodes" => RankedBy::Nodes,
                other => return Err(unknown_token("priority scope", other, ["links", "nodes"])),
            };
            let step = match rest.take_key_value() {
                Some(("step", value)) => duration(value)?,
                Some((key, _)) => return Err(unknown_token("key", key, ["step"])),
                None => return Err("expected step=TIME, the difference in delay between adjacent priorities".into()),
            };
            Ok(Order::Priorities { ranked_by, step })
        }
        "slow-link" => {
            let link = rest.next("a link, such as n0>n1")?;
            let (from, to) = link.split_once('>').ok_or_else(|| format!("\"{link}\" is not a link, such as n0>n1"))?;
            Ok(Order::SlowLink { from: node(from)?, to: node(to)?, delay: duration(rest.next("a length of time")?)? })
        }
        other => Err(unknown_token("order", other, ["independent", "priorities", "slow-link"])),
    }
}

impl Order {
    /// The link and the delay that the directive specifies, for validation.
    pub(super) fn link_and_delay(self) -> (Option<(Endpoint, Endpoint)>, Nanos) {
        match self {
            Order::Independent => (None, Nanos::ZERO),
            Order::Priorities { step, .. } => (None, step),
            Order::SlowLink { from, to, delay } => (Some((Endpoint::Node(from), Endpoint::Node(to))), delay),
        }
    }

    /// The maximum additional delay of a message.
    pub(crate) fn max_extra_delay(self) -> Nanos {
        match self {
            Order::Independent => Nanos::ZERO,
            Order::Priorities { step, .. } => step.times(RANKS - 1),
            Order::SlowLink { delay, .. } => delay,
        }
    }
}
