//! Runs the searches of a tier, or a single search, and prints the shortest counterexample of each kind.

use iosdb_recovery_search::{Bounds, MACHINES_MAX, Tier, Topic, search};
use std::process::ExitCode;

const USAGE: &str = "usage: iosdb-recovery-search ci|nightly
       iosdb-recovery-search everything|takeovers|abandonments|restores|copies MEMBERS SPARES DEPTH
There must be at least one member, and at most five machines.";

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let tier = match arguments[..] {
        ["ci"] => Tier::Ci,
        ["nightly"] => Tier::Nightly,
        _ => {
            let Some(bounds) = parse_bounds(&arguments) else {
                eprintln!("{USAGE}");
                return ExitCode::from(2);
            };
            print!("{}", search(bounds));
            return ExitCode::SUCCESS;
        }
    };
    let surprises = tier.run(|outcome| println!("{outcome}"));
    surprises.iter().for_each(|surprise| eprintln!("{surprise}"));
    if surprises.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn parse_bounds(arguments: &[&str]) -> Option<Bounds> {
    let [topic, members, spares, depth] = arguments else { return None };
    let bounds = Bounds {
        topic: Topic::ALL.into_iter().find(|known| known.name() == *topic)?,
        members: members.parse().ok()?,
        spares: spares.parse().ok()?,
        depth: depth.parse().ok()?,
    };
    let machines = usize::from(bounds.members) + usize::from(bounds.spares);
    (bounds.members > 0 && machines <= MACHINES_MAX).then_some(bounds)
}
