//! Formats the results of mutation testing as a Markdown table.

use super::Trial;

const LEGEND: &str = "\
Seeds and seconds of CPU time are the medians of the campaigns. \"Caught by\" lists the oracles that fired first.
\"Lines\" is the number of directives in the shrunk scenario, and \"to shrink\" is the CPU time of shrinking.
";

const TABLE_HEADER: &str = "\
| bug | caught by | seeds | seconds | lines | to shrink |
| --- | --- | ---: | ---: | ---: | ---: |
";

const HARMLESS_HEADING: &str = "\nHarmless variants, for which every seed must pass:\n\n";

/// The text in the column *caught by* for a harmless change.
const NOT_CAUGHT: &str = "nobody";
/// The prefix of a cell that reports a problem.
const ERROR_PREFIX: &str = "WRONG: ";

/// One row of the table.
struct Row {
    name: String,
    /// The text in the column *caught by*.
    caught: String,
    seeds: u64,
    seconds: f64,
    /// The number of lines of the shrunk scenario, and the seconds that shrinking took, if the bug was found.
    shrunk: Option<(usize, f64)>,
}

impl Row {
    fn of(trial: &Trial) -> Self {
        let name = trial.spec.name.clone();
        let shrunk = trial.shrunk.as_ref().map(|shrunk| (shrunk.lines, shrunk.seconds));
        Self { name, caught: caught_by(trial), seeds: trial.median_seeds(), seconds: trial.median_seconds(), shrunk }
    }

    fn line(&self) -> String {
        let Self { name, caught, seeds, seconds, shrunk } = self;
        let shrunk = shrunk.map_or_else(|| "- | -".to_string(), |(lines, seconds)| format!("{lines} | {seconds:.2}"));
        format!("| {name} | {caught} | {seeds} | {seconds:.2} | {shrunk} |\n")
    }
}

/// A one-line result for the terminal.
pub fn verdict(trial: &Trial) -> String {
    let seeds = trial.median_seeds();
    let seconds = trial.median_seconds();
    let shrunk = trial.shrunk.as_ref().map(|shrunk| format!("; {} lines in {:.2} s", shrunk.lines, shrunk.seconds));
    let shrunk = shrunk.unwrap_or_default();
    format!("{}: {} ({seeds} seeds, {seconds:.2} s{shrunk})", trial.spec.name, caught_by(trial))
}

/// A summary, and a row for each trial.
pub fn table(trials: &[Trial]) -> String {
    let mut rows: Vec<Row> = trials.iter().map(Row::of).collect();
    rows.sort_by(|left, right| left.name.cmp(&right.name));
    let (harmless, bugs): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(|row| row.name.starts_with("harmless-"));
    let lines = |rows: &[&Row]| rows.iter().map(|row| row.line()).collect::<String>();
    let is_found = |row: &Row| !row.caught.starts_with(ERROR_PREFIX);
    let found = bugs.iter().filter(|row| is_found(row)).count();
    let seeds = median(bugs.iter().map(|row| row.seeds as f64));
    let seconds = median(bugs.iter().map(|row| row.seconds));
    let shrunk_median =
        |part: fn(&(usize, f64)) -> f64| median(bugs.iter().filter_map(|row| row.shrunk.as_ref().map(part)));
    let summary = format!(
        "{found} of {} bugs are caught; the median bug takes {seeds} seeds and {seconds:.2} s, and shrinks to {} \
         lines in {:.2} s.",
        bugs.len(),
        shrunk_median(|(lines, _)| *lines as f64),
        shrunk_median(|(_, seconds)| *seconds)
    );
    format!("{summary}\n{LEGEND}\n{TABLE_HEADER}{}{HARMLESS_HEADING}{TABLE_HEADER}{}", lines(&bugs), lines(&harmless))
}

/// The oracles that fired, without duplicates, in the order of the campaigns. If the trial has an error, such as a
/// missed bug, returns the error message instead.
fn caught_by(trial: &Trial) -> String {
    if let Some(error) = trial.error() {
        return format!("{ERROR_PREFIX}{error}");
    }
    let mut names: Vec<&str> = Vec::new();
    for oracle in trial.oracles() {
        if !names.contains(&oracle) {
            names.push(oracle);
        }
    }
    if names.is_empty() { NOT_CAUGHT.into() } else { names.join(", ") }
}

fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    let mut numbers: Vec<f64> = numbers.collect();
    numbers.sort_by(f64::total_cmp);
    numbers.get(numbers.len() / 2).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::{super::search::tests::trial, *};

    #[test]
    fn the_table_has_a_summary_and_a_row_for_each_trial() {
        let trials = [
            trial("one", &["commit"], &[(9, 3.0, Some("commit")), (7, 1.0, Some("commit"))]),
            trial("two", &["commit"], &[(100, 4.0, None)]),
            trial("harmless-three", &[], &[(100, 4.0, None)]),
        ];
        let text = table(&trials);
        assert!(
            text.contains(
                "1 of 2 bugs are caught; the median bug takes 100 seeds and 4.00 s, and shrinks to 7 lines in 1.50 s."
            ),
            "{text}"
        );
        assert!(text.contains("| one | commit | 9 | 3.00 | 7 | 1.50 |"), "{text}");
        assert!(text.contains("| WRONG: caught in 0 campaigns, missed in the next | 100 |"), "{text}");
        assert!(text.ends_with("| harmless-three | nobody | 100 | 4.00 | - | - |\n"), "{text}");
        assert_eq!(verdict(&trials[0]), "one: commit (9 seeds, 3.00 s; 7 lines in 1.50 s)");
        assert!(verdict(&trials[1]).contains("two: WRONG: caught in 0 campaigns"));
    }
}
