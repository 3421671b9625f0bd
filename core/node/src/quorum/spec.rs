//! The specification of a quorum system, and its text form. Printing and parsing are inverses of each other.
//!
//! | text | phase 2 quorum (Q2) | phase 1 quorum (Q1) |
//! | --- | --- | --- |
//! | `majority` | more than half | more than half |
//! | `non-strict-majority` | at least half | more than half |
//! | `all-in` | all members | any one member |
//! | `one-in` | any one member | all members |
//! | `fixed:K` | any K | any n + 1 - K |
//! | `weighted:3,1,1,1/q2=4/q1=3` | a total weight of at least 4 | a total weight of at least 3 |
//! | `grid:RxC` | a column (one member of each row) | a row |
//! | `grid:RxC/transposed` | a row | a column (one member of each row) |
//! | `explicit:q2=0+1,1+2/q1=1,0+2` | {0, 1} or {1, 2} | {1} or {0, 2} |
//!
//! Weights are listed by ascending member id, and members fill a grid row by row in that order. An explicit system
//! lists sets of member ids. The spellings of the Go prototype (`strict majority`, `non-strict majority`) are parsed
//! too.

use super::QuorumError;
use crate::ids::{NodeId, NodeSet};
use alloc::{string::ToString, vec::Vec};
use core::{fmt, str::FromStr};
use serde::{Deserialize, Serialize};

/// A quorum system as configured. [`QuorumSystem`](super::QuorumSystem) derives its quorums for given members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuorumSpec {
    /// More than half of the members for both phases.
    Majority,
    /// At least half of the members for phase 2, more than half for phase 1.
    NonStrictMajority,
    /// All members for phase 2, any one for phase 1.
    AllIn,
    /// Any one member for phase 2, all for phase 1.
    OneIn,
    /// Of n members, any K for phase 2, and any n + 1 - K for phase 1.
    Fixed(i64),
    /// Members whose total weight reaches a threshold.
    Weighted {
        /// The members' weights, in ascending order of member id.
        weights: Vec<u16>,
        /// Minimum weight of a phase 2 quorum.
        phase2: u32,
        /// Minimum weight of a phase 1 quorum.
        phase1: u32,
    },
    /// Members in rows and columns: a column is a phase 2 quorum, a row a phase 1 quorum.
    Grid {
        rows: u8,
        columns: u8,
        /// Swaps the two: a row is a phase 2 quorum, a column a phase 1 quorum.
        transposed: bool,
    },
    /// Explicit lists of quorums.
    Explicit {
        /// The phase 2 quorums.
        phase2: Vec<NodeSet>,
        /// The phase 1 quorums.
        phase1: Vec<NodeSet>,
    },
}

impl QuorumSpec {
    /// Whether the specification refers to individual members, by weight, grid position or id. Such a specification
    /// does not fit a different membership.
    pub fn describes_members(&self) -> bool {
        matches!(self, QuorumSpec::Weighted { .. } | QuorumSpec::Grid { .. } | QuorumSpec::Explicit { .. })
    }
}

impl fmt::Display for QuorumSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QuorumSpec::Majority => f.write_str("majority"),
            QuorumSpec::NonStrictMajority => f.write_str("non-strict-majority"),
            QuorumSpec::AllIn => f.write_str("all-in"),
            QuorumSpec::OneIn => f.write_str("one-in"),
            QuorumSpec::Fixed(k) => write!(f, "fixed:{k}"),
            QuorumSpec::Weighted { weights, phase2, phase1 } => {
                f.write_str("weighted:")?;
                write_separated(f, ",", weights)?;
                write!(f, "/q2={phase2}/q1={phase1}")
            }
            QuorumSpec::Grid { rows, columns, transposed } => {
                write!(f, "grid:{rows}x{columns}{}", if *transposed { "/transposed" } else { "" })
            }
            QuorumSpec::Explicit { phase2, phase1 } => {
                f.write_str("explicit:q2=")?;
                write_separated(f, ",", phase2.iter().map(PlusSeparated))?;
                f.write_str("/q1=")?;
                write_separated(f, ",", phase1.iter().map(PlusSeparated))
            }
        }
    }
}

/// Prints a set in the syntax of explicit quorum systems: `0+1`.
struct PlusSeparated<'a>(&'a NodeSet);

impl fmt::Display for PlusSeparated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_separated(f, "+", self.0.iter().map(|node| node.0))
    }
}

fn write_separated(
    f: &mut fmt::Formatter<'_>,
    separator: &str,
    items: impl IntoIterator<Item = impl fmt::Display>,
) -> fmt::Result {
    for (position, item) in items.into_iter().enumerate() {
        write!(f, "{}{item}", if position == 0 { "" } else { separator })?;
    }
    Ok(())
}

impl FromStr for QuorumSpec {
    type Err = QuorumError;

    fn from_str(text: &str) -> Result<Self, QuorumError> {
        let text = text.trim();
        let (kind, parameters) = text.split_once(':').unwrap_or((text, ""));
        let malformed = |form| QuorumError::Malformed { text: text.to_string(), form };
        match kind {
            "fixed" => parameters.trim().parse().map(QuorumSpec::Fixed).map_err(|_| malformed("fixed:K")),
            "weighted" => parse_weighted(parameters).ok_or_else(|| malformed("weighted:3,1,1,1/q2=4/q1=3")),
            "grid" => parse_grid(parameters).ok_or_else(|| malformed("grid:2x3 or grid:2x3/transposed")),
            "explicit" => parse_explicit(parameters).ok_or_else(|| malformed("explicit:q2=0+1,1+2/q1=1,0+2")),
            _ => match text {
                "majority" | "strict majority" => Ok(QuorumSpec::Majority),
                "non-strict-majority" | "non-strict majority" => Ok(QuorumSpec::NonStrictMajority),
                "all-in" => Ok(QuorumSpec::AllIn),
                "one-in" => Ok(QuorumSpec::OneIn),
                _ => Err(QuorumError::Unknown(text.to_string())),
            },
        }
    }
}

fn parse_weighted(text: &str) -> Option<QuorumSpec> {
    let (weights, thresholds) = text.split_once('/')?;
    let weights = weights.split(',').map(|weight| weight.parse().ok()).collect::<Option<_>>()?;
    let (phase2, phase1) = split_phases(thresholds)?;
    Some(QuorumSpec::Weighted { weights, phase2: phase2.parse().ok()?, phase1: phase1.parse().ok()? })
}

fn parse_grid(text: &str) -> Option<QuorumSpec> {
    let (shape, transposed) = match text.strip_suffix("/transposed") {
        Some(shape) => (shape, true),
        None => (text, false),
    };
    let (rows, columns) = shape.split_once('x')?;
    Some(QuorumSpec::Grid { rows: rows.parse().ok()?, columns: columns.parse().ok()?, transposed })
}

fn parse_explicit(text: &str) -> Option<QuorumSpec> {
    let (phase2, phase1) = split_phases(text)?;
    Some(QuorumSpec::Explicit { phase2: parse_sets(phase2)?, phase1: parse_sets(phase1)? })
}

fn parse_sets(text: &str) -> Option<Vec<NodeSet>> {
    let parse_id = |id: &str| NodeId::try_from(id.strip_prefix('n').unwrap_or(id).parse::<u8>().ok()?).ok();
    text.split(',').map(|set| set.split('+').map(parse_id).collect()).collect()
}

/// The values of `q2=` and `q1=`, which may come in either order.
fn split_phases(text: &str) -> Option<(&str, &str)> {
    let (first, second) = text.split_once('/')?;
    match (first.strip_prefix("q2="), second.strip_prefix("q1=")) {
        (Some(phase2), Some(phase1)) => Some((phase2, phase1)),
        _ => Some((second.strip_prefix("q2=")?, first.strip_prefix("q1=")?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec};

    #[test]
    fn prototype_spellings_parse_and_print_canonically() {
        let set = |ids: &[u8]| ids.iter().copied().map(NodeId).collect::<NodeSet>();
        for (text, spec) in [
            ("majority", QuorumSpec::Majority),
            ("strict majority", QuorumSpec::Majority),
            ("non-strict majority", QuorumSpec::NonStrictMajority),
            ("all-in", QuorumSpec::AllIn),
            (" one-in ", QuorumSpec::OneIn),
            ("fixed:2", QuorumSpec::Fixed(2)),
            ("fixed: -1", QuorumSpec::Fixed(-1)),
            ("weighted:3,1,2,1/q1=3/q2=4", QuorumSpec::Weighted { weights: vec![3, 1, 2, 1], phase2: 4, phase1: 3 }),
            ("grid:2x3", QuorumSpec::Grid { rows: 2, columns: 3, transposed: false }),
            ("grid:3x2/transposed", QuorumSpec::Grid { rows: 3, columns: 2, transposed: true }),
            (
                "explicit:q2=0+1,2/q1=2+1",
                QuorumSpec::Explicit { phase2: vec![set(&[0, 1]), set(&[2])], phase1: vec![set(&[1, 2])] },
            ),
        ] {
            assert_eq!(text.parse(), Ok(spec.clone()));
            assert_eq!(spec.to_string().parse(), Ok(spec));
        }
        for text in ["weighted:3,1/q2=4/q1=3", "grid:2x3/transposed", "explicit:q2=0+1,2/q1=1+2", "fixed:3"] {
            assert_eq!(text.parse::<QuorumSpec>().map(|spec| spec.to_string()), Ok(text.to_string()));
        }
    }

    #[test]
    fn a_malformed_quorum_system_is_rejected_with_an_example() {
        for (text, form) in [
            ("fixed:x", "fixed:K"),
            ("fixed", "fixed:K"),
            ("weighted:1,1,1", "weighted:3,1,1,1/q2=4/q1=3"),
            ("weighted:1,,1/q2=2/q1=2", "weighted:3,1,1,1/q2=4/q1=3"),
            ("weighted:1,65536/q2=2/q1=2", "weighted:3,1,1,1/q2=4/q1=3"),
            ("weighted:1,1/q2=2/q2=2", "weighted:3,1,1,1/q2=4/q1=3"),
            ("weighted:1,1/q2=2/q1=2/q1=2", "weighted:3,1,1,1/q2=4/q1=3"),
            ("grid:23", "grid:2x3 or grid:2x3/transposed"),
            ("grid:2x3/turned", "grid:2x3 or grid:2x3/transposed"),
            ("explicit:q2=/q1=0", "explicit:q2=0+1,1+2/q1=1,0+2"),
            ("explicit:q2=0+64/q1=0", "explicit:q2=0+1,1+2/q1=1,0+2"),
        ] {
            let error = text.parse::<QuorumSpec>().unwrap_err();
            assert_eq!(error, QuorumError::Malformed { text: text.to_string(), form });
            assert!(error.to_string().contains(&format!("such as {form}")), "{error}");
        }
        assert_eq!("most".parse::<QuorumSpec>(), Err(QuorumError::Unknown("most".to_string())));
        assert_eq!("most:3".parse::<QuorumSpec>(), Err(QuorumError::Unknown("most:3".to_string())));
    }
}
