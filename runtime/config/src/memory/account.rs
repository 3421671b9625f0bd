//! Divides a member's memory budget among all demands for memory. The grants never add up to more than the budget.

use std::ops::RangeInclusive;

pub(super) const MIB: u64 = 1 << 20;
/// Shares are given in 128ths of the budget that remains after the fixed needs of the process.
const SHARE_DENOMINATOR: u64 = 128;
/// See [`Share::Queue`].
const QUEUE_KNEE_BYTES: u64 = 192 * MIB;

/// How much memory a [`Demand`] gets by default. All shares together are less than half of [`SHARE_DENOMINATOR`].
#[derive(Clone, Copy)]
pub(super) enum Share {
    /// This many parts, for memory that grows with the number of clients or the size of the data.
    Table(u64),
    /// This many parts of the budget up to [`QUEUE_KNEE_BYTES`], but only a third as much of the budget above that. A
    /// queue absorbs bursts, and gains little from being longer.
    Queue(u64),
}

/// A demand for memory, as a range of a number of equally sized units, such as connections.
pub(super) struct Demand {
    unit_bytes: u64,
    share: Share,
    units: RangeInclusive<u64>,
    /// The name of the setting that has fixed the number, if any. It appears in the error about a budget that is too
    /// small.
    setting: Option<&'static str>,
}

impl Demand {
    pub fn new(share: Share, units: RangeInclusive<u64>, unit_bytes: u64) -> Self {
        Self { unit_bytes, share, units, setting: None }
    }

    /// Demands exactly `units` instead, if the operator has set that number with the setting `name`.
    pub fn overridden_by(self, name: &'static str, units: Option<u64>) -> Self {
        match units {
            Some(units) => Self { units: units..=units, setting: Some(name), ..self },
            None => self,
        }
    }

    fn bytes_min(&self) -> u64 {
        self.units.start().saturating_mul(self.unit_bytes)
    }
}

/// The settings need more memory than the budget has.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this member needs {} MiB of memory, but its budget is {} MiB{}. By default, the budget is most of the memory of \
     the container or the machine. Add memory, or raise `memory` in [node] (IOS_NODE_MEMORY){}",
    needed.div_ceil(MIB), budget / MIB, costs.concat(), if costs.is_empty() { "" } else { ", or lower these settings" }
)]
pub struct BudgetExceeded {
    needed: u64,
    budget: u64,
    costs: Vec<String>,
}

/// Reserves `program_bytes`, and the minimum of every demand. Then raises each demand to its share, as far as the
/// balance allows. Returns the units granted to each demand, and the remaining balance in bytes.
pub(super) fn reserve<const N: usize>(
    budget: u64,
    program_bytes: u64,
    demands: [Demand; N],
) -> Result<([u64; N], u64), BudgetExceeded> {
    let needed = demands.iter().map(Demand::bytes_min).fold(program_bytes, u64::saturating_add);
    let Some(mut balance) = budget.checked_sub(needed) else {
        let cost =
            |demand: &Demand| Some(format!("; `{}` takes {} MiB", demand.setting?, demand.bytes_min().div_ceil(MIB)));
        return Err(BudgetExceeded { needed, budget, costs: demands.iter().filter_map(cost).collect() });
    };
    // If explicit settings take most of the budget, all shares shrink by the same factor.
    let shared_bytes = (budget - program_bytes).min(balance + balance / 2);
    let grant = |demand: Demand| {
        let bytes = match demand.share {
            Share::Table(parts) => shared_bytes / SHARE_DENOMINATOR * parts,
            Share::Queue(parts) => {
                (shared_bytes - shared_bytes.saturating_sub(QUEUE_KNEE_BYTES) / 3 * 2) / SHARE_DENOMINATOR * parts
            }
        };
        let (min, max) = demand.units.into_inner();
        let extra = (bytes / demand.unit_bytes).min(max).saturating_sub(min).min(balance / demand.unit_bytes);
        balance -= extra * demand.unit_bytes;
        min + extra
    };
    let units = demands.map(grant);
    Ok((units, balance))
}
