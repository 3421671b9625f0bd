//! Clusters of the bank, with crashes, partitions and corrupted disks.

use super::{Bank, Order};
use iosdb_sim::{Random, Request, Simulation};

#[test]
fn money_is_conserved() {
    let request = |random: &mut Random| {
        let from = random.below(4);
        let to = random.below(4);
        let amount = random.below(80);
        match random.below(3) {
            0 => Request::Read(from),
            _ => Request::Write(Order::Transfer { from, to, amount }),
        }
    };
    let invariant = |bank: &Bank| bank.0.values().sum::<u64>() == 100 * bank.0.len() as u64;
    Simulation::typed(request, invariant).check(0..5);
}
