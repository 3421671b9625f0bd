//! `sim diagram`: draws the run of a scenario, or the steps of an exploration, as an HTML page.

use clap::Args;
use ios_core::time::Span;
use sim::{
    diagram::{SHOWN_MAX, Window, diagram, diagram_of_steps, html},
    explore::{Program, Trail, is_trail},
    scenario::Scenario,
    world::World,
};
use std::path::PathBuf;

#[derive(Args)]
pub struct DiagramArgs {
    /// The scenario file, or a file of steps from `sim explore`
    file: PathBuf,
    /// The HTML file to write
    #[arg(short, long, value_name = "OUT.html")]
    output: PathBuf,
    /// Hide everything that ended before this time of the run, for example 600ms
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "0s")]
    from: u64,
    /// Hide everything that began after this time of the run
    #[arg(long, value_name = "TIME", value_parser = time)]
    to: Option<u64>,
    /// Show at most the last N events
    #[arg(long, value_name = "N", default_value_t = SHOWN_MAX,
        value_parser = |text: &str| text.parse::<usize>().ok().filter(|most| *most > 0).ok_or("a number above 0"))]
    most: usize,
}

/// Runs the scenario and writes its page. Returns the text to print.
pub fn draw(args: &DiagramArgs) -> Result<String, String> {
    let (name, output) = (args.file.display(), args.output.display());
    let window = Window { from: args.from, to: args.to.unwrap_or(u64::MAX), most: args.most };
    if window.from > window.to {
        return Err("--from is later than --to".into());
    }
    let text = std::fs::read_to_string(&args.file).map_err(|error| format!("cannot read {name}: {error}"))?;
    let diagram = if is_trail(&text) {
        let trail: Trail = text.parse().map_err(|error| format!("{name}: {error}"))?;
        diagram_of_steps(&Program::default(), &name.to_string(), &text, &trail, window)
            .map_err(|error| format!("{name}: {error}"))?
    } else {
        let scenario: Scenario = text.parse().map_err(|error| format!("{name}: {error}"))?;
        diagram(&mut World::default(), &name.to_string(), &text, &scenario, window).0
    };
    std::fs::write(&args.output, html(&diagram)).map_err(|error| format!("cannot write {output}: {error}"))?;
    let verdict = match diagram.verdict.oracle {
        Some(oracle) => format!("VIOLATION of {oracle}: {}", diagram.verdict.text),
        None => "ok".to_string(),
    };
    let left_out = diagram.left_out.map_or(String::new(), |text| format!("  {text}\n"));
    Ok(format!("{name}: {verdict}\n  diagram saved as {output}\n{left_out}"))
}

fn time(text: &str) -> Result<u64, String> {
    ios_core::units::duration(text).map(|span: Span| span.0).map_err(|error| error.to_string())
}
