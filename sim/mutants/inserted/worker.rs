//! Runs simulations, and prints one line of JSON for each. This file replaces `sim/src/main.rs` in the scratch copy of
//! the workspace, which contains the mutants.
//!
//! Each argument is a scenario file, or `PROFILE:SEED`. The first violation ends the program.

use iosdb_sim::{
    Scenario,
    internals::{Profile, Runner, generate, scenario::Refinement, world::World},
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The gate checks this many seeds against the proved model.
const REFINED_SEEDS: u64 = 1500;

fn scenario(name: &str) -> Scenario {
    for (profile, profile_name) in Profile::NAMES {
        if let Some(seed) = name.strip_prefix(&format!("{profile_name}:")) {
            let seed = seed.parse().expect("a seed follows the name of the profile");
            let mut scenario = generate(profile, seed);
            if profile == Profile::Swarm && seed < REFINED_SEEDS {
                scenario.refinement = Refinement::On;
            }
            return scenario;
        }
    }
    std::fs::read_to_string(name)
        .expect("the scenario file can be read")
        .parse()
        .expect("the file holds a valid scenario")
}

fn main() {
    let mut world = World::default();
    for name in std::env::args().skip(1) {
        let began = std::time::Instant::now();
        let outcome = Runner::run(&mut world, &scenario(&name));
        let oracle = outcome.violation.map(|violation| violation.oracle.to_string());
        let (seconds, counts) = (began.elapsed().as_secs_f64(), iosdb_core::mutant::take_counts());
        println!("{}", serde_json::json!((outcome.events, outcome.digest, seconds, &oracle, counts)));
        if oracle.is_some() {
            return;
        }
    }
}
