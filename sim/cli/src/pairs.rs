//! The part of `sim covers` that checks that every pair of features occurs together in some run.

use crate::report::Summary;
use iosdb_sim::internals::coverage::{EXEMPT_PAIRS, pair_names};

/// Returns the lines to print, and whether every pair outside `EXEMPT_PAIRS` has occurred in some run.
pub fn table(reports: &[Summary]) -> (String, bool) {
    let runs_of = |name: &String| reports.iter().filter_map(|report| report.marks.get(name)).sum::<u64>();
    let required = pair_names().filter(|name| EXEMPT_PAIRS.iter().all(|(pair, _)| pair != name));
    let (covered, missed): (Vec<_>, Vec<_>) =
        required.map(|name| (runs_of(&name), name)).partition(|(runs, _)| *runs > 0);
    let rarest =
        covered.iter().min().map_or(String::new(), |(runs, name)| format!("; the rarest is {name} ({runs} runs)"));
    let mut text = format!("pairs of features: {} of {} met{rarest}\n", covered.len(), covered.len() + missed.len());
    text.extend(EXEMPT_PAIRS.iter().map(|(pair, reason)| format!("excluded: {pair}, because {reason}\n")));
    text.extend(missed.iter().map(|(_, pair)| format!("never met: {pair}\n")));
    (text, missed.is_empty())
}
