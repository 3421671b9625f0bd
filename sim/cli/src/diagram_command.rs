//! `sim diagram`: draws the run of a scenario as an HTML page.

use crate::{
    overview::UNDECIDED,
    source::{PeriodArgs, SeedArgs},
    workloads,
};
use clap::Args;
use iosdb_sim::internals::diagram::{SHOWN_EVENTS_MAX, Window, diagram, html};
use std::path::PathBuf;

#[derive(Args)]
pub struct DiagramArgs {
    /// The scenario file
    #[arg(required_unless_present = "seed")]
    file: Option<PathBuf>,
    #[command(flatten)]
    seed: SeedArgs,
    /// The HTML file to write [default: named after the file or the seed, in the current directory]
    #[arg(short, long, value_name = "OUT.html")]
    output: Option<PathBuf>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Show at most N events: the first ones, or those before a violation
    #[arg(long, value_name = "N", default_value_t = SHOWN_EVENTS_MAX,
        value_parser = |text: &str| text.parse::<usize>().ok().filter(|most| *most > 0)
            .ok_or("expected a number above 0"))]
    most: usize,
}

/// Runs the scenario and writes its page. Returns the text to print.
pub fn draw(args: &DiagramArgs) -> Result<String, String> {
    let period = args.period.period()?.unwrap_or(0..u64::MAX);
    let window = Window { from: period.start, to: period.end - 1, events_max: args.most };
    let (name, scenario) = args.seed.load(args.file.as_deref())?;
    // The page shows the scenario's text, which must reproduce this run. `--seed` overrides the file's seed, so in that
    // case the scenario is printed anew instead of copied from the file.
    let text = match args.file.as_ref().filter(|_| args.seed.seed.is_none()) {
        Some(file) => std::fs::read_to_string(file).map_err(|error| format!("cannot read {name}: {error}"))?,
        None => scenario.to_string(),
    };
    let (diagram, _) = diagram(&mut workloads::new_world(), &name, &text, &scenario, window);
    let stem = args.file.as_ref().and_then(|file| file.file_stem());
    let stem = stem.map_or_else(|| name.replace(' ', "-"), |stem| stem.to_string_lossy().into_owned());
    let path = args.output.clone().unwrap_or_else(|| format!("{stem}.html").into());
    let output = path.display();
    std::fs::write(&path, html(&diagram)).map_err(|error| format!("cannot write {output}: {error}"))?;
    let verdict = match diagram.verdict.oracle {
        Some(oracle) => format!("VIOLATION of {oracle}: {}", diagram.verdict.text),
        None if diagram.verdict.is_undecided => UNDECIDED.to_string(),
        None => {
            let ineffective_line = diagram.lines.iter().find_map(|line| Some((line.number, line.no_effect?)));
            ineffective_line
                .filter(|_| !diagram.is_generated)
                .map_or("ok".to_string(), |(number, reason)| format!("ok, but line {number} has no effect: {reason}"))
        }
    };
    let omission_notice = diagram.left_out.map_or(String::new(), |text| format!("  {text}\n"));
    Ok(format!("{name}: {verdict}\n  diagram saved as {output}\n{omission_notice}"))
}
