//! The account from which all memory of a member is reserved. It cannot be overdrawn.

use std::ops::RangeInclusive;

pub(super) const MIB: u64 = 1 << 20;
/// Shares are counted in this many parts of the memory that the program leaves.
const PARTS: u64 = 128;
/// See [`Share::Queue`].
const QUEUE_KNEE_BYTES: u64 = 192 * MIB;

/// How much a claim gets by default. All shares together are less than half of [`PARTS`].
#[derive(Clone, Copy)]
pub(super) enum Share {
    /// So many parts, for what grows with the number of clients or the size of the data.
    Table(u64),
    /// The same up to [`QUEUE_KNEE_BYTES`], and a third of that above. A queue absorbs a burst, and gains little
    /// from being longer.
    Queue(u64),
}

/// A request for a number of units, such as connections.
pub(super) struct Demand {
    unit_bytes: u64,
    share: Share,
    units: RangeInclusive<u64>,
    /// The setting that has fixed the number.
    setting: Option<&'static str>,
}

impl Demand {
    pub fn new(share: Share, units: RangeInclusive<u64>, unit_bytes: u64) -> Self {
        Self { unit_bytes, share, units, setting: None }
    }

    /// Asks for exactly `units`, if the operator has set them.
    pub fn or_setting(self, name: &'static str, units: Option<u64>) -> Self {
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
    "this member needs {} MiB of memory, but its budget is {} MiB{}. Raise `memory` in [node], which by default is 7/8 \
     of the memory of the container or the machine{}",
    needed.div_ceil(MIB), budget / MIB, costs.concat(), if costs.is_empty() { "" } else { ", or lower these settings" }
)]
pub struct Overdrawn {
    needed: u64,
    budget: u64,
    costs: Vec<String>,
}

/// Reserves `program_bytes`, and the minimum of every claim. Then raises each claim to its share, as far as the balance
/// allows. Returns the units of each claim, and the remaining balance in bytes.
pub(super) fn reserve<const N: usize>(
    budget: u64,
    program_bytes: u64,
    claims: [Demand; N],
) -> Result<([u64; N], u64), Overdrawn> {
    let needed = claims.iter().map(Demand::bytes_min).fold(program_bytes, u64::saturating_add);
    let Some(mut balance) = budget.checked_sub(needed) else {
        let cost =
            |claim: &Demand| Some(format!("; `{}` takes {} MiB", claim.setting?, claim.bytes_min().div_ceil(MIB)));
        return Err(Overdrawn { needed, budget, costs: claims.iter().filter_map(cost).collect() });
    };
    // Settings that take most of the budget shrink all shares alike.
    let whole = (budget - program_bytes).min(balance + balance / 2);
    let grant = |claim: Demand| {
        let bytes = match claim.share {
            Share::Table(parts) => whole / PARTS * parts,
            Share::Queue(parts) => (whole - whole.saturating_sub(QUEUE_KNEE_BYTES) / 3 * 2) / PARTS * parts,
        };
        let (min, max) = claim.units.into_inner();
        let extra = (bytes / claim.unit_bytes).min(max).saturating_sub(min).min(balance / claim.unit_bytes);
        balance -= extra * claim.unit_bytes;
        min + extra
    };
    let units = claims.map(grant);
    Ok((units, balance))
}
