//! The final check of a run: whether the clients' history is linearizable.
//!
//! First the checker tries the order in which requests took effect, as the ghost saw it. If this order respects real
//! time, and replaying it on the model gives the clients' answers, the history is linearizable. This proof is cheap. If
//! the replay fails, the checker searches for an order, using only the clients' observations. A few percent of the
//! runs skip the replay and always search.

use super::World;
use crate::{choice::Stream, oracle::Oracle, outcome::Counter};
use iosdb_checker::{Verdict, check, check_with_witness};
use std::collections::BTreeMap;

/// Probability, per million, that a run is checked without knowledge of the execution order.
const BLACK_BOX_PPM: u32 = 30_000;

impl World {
    /// Checks the history of a run that has no other violation.
    pub(super) fn check_history(&mut self) {
        self.outcome.checks.count(Oracle::Linearizability);
        if let Some(subject) = self.subject.clone() {
            return self.check_subject(&subject);
        }
        let verdict = if self.choose.chance(BLACK_BOX_PPM, Stream::Sample, &[2]) {
            check(&self.history)
        } else {
            let executed = self.execution_order();
            check_with_witness(&self.history, &executed)
        };
        match verdict {
            Verdict::Ok { .. } => {}
            Verdict::Illegal(illegal) => {
                let text = illegal.describe(&self.history);
                self.report_violation(Oracle::Linearizability, text);
            }
            Verdict::Unknown { .. } => self.outcome.counters.count(Counter::Undecided),
        }
    }

    /// The operations that took effect, in log order. Each is given by its position in the history.
    pub(super) fn execution_order(&mut self) -> Vec<usize> {
        let keyed = self.records.iter().enumerate().filter_map(|(position, record)| Some((record.key?, position)));
        let by_key: BTreeMap<_, usize> = keyed.collect();
        let order = self.ghost().execution_order();
        order.iter().filter_map(|request| by_key.get(&(request.session, request.sequence)).copied()).collect()
    }
}
