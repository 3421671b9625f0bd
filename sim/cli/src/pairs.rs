//! The part of `sim covers` that demands that every pair of features meets in some run.

use crate::report::Summary;
use iosdb_sim::internals::coverage::{SENSELESS_PAIRS, pair_names};

/// Returns the lines to print, and whether every pair that makes sense has met.
pub fn table(reports: &[Summary]) -> (String, bool) {
    let runs_of = |name: &String| reports.iter().filter_map(|report| report.marks.get(name)).sum::<u64>();
    let demanded = pair_names().filter(|name| SENSELESS_PAIRS.iter().all(|(pair, _)| pair != name));
    let (met, missed): (Vec<_>, Vec<_>) = demanded.map(|name| (runs_of(&name), name)).partition(|(runs, _)| *runs > 0);
    let rarest = met.iter().min().map_or(String::new(), |(runs, name)| format!("; the rarest is {name} ({runs} runs)"));
    let mut text = format!("pairs of features: {} of {} met{rarest}\n", met.len(), met.len() + missed.len());
    text.extend(SENSELESS_PAIRS.iter().map(|(pair, reason)| format!("makes no sense: {pair}, because {reason}\n")));
    text.extend(missed.iter().map(|(_, pair)| format!("never met: {pair}\n")));
    (text, missed.is_empty())
}
