//! Runs simulations, and prints one line of JSON for each. This file replaces `sim/src/main.rs` in the scratch copy of
//! `mutants sides`. Each argument is a seed, or the text of a scenario.

use iosdb_sim::internals::{Profile, Runner, generate, world::World};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let mut world = World::default();
    for argument in std::env::args().skip(1) {
        let scenario = match argument.parse() {
            Ok(seed) => generate(Profile::Service, seed),
            Err(_) => argument.parse().expect("the corpus holds valid scenarios"),
        };
        // The generator's dry runs do not count.
        iosdb_core::probes::take();
        let outcome = Runner::run(&mut world, &scenario);
        let taken = iosdb_core::probes::take();
        let violation = outcome.violation.map(|violation| format!("{}: {}", violation.oracle, violation.text));
        println!("{}", serde_json::json!((scenario.to_string(), outcome.events, violation, taken)));
    }
}
