//! Checks the example of `docs/recipes/your-own-service.md`: its simulation finds the deliberate bug in the example's
//! service, and its source matches the code on that page.

use std::fs;

#[path = "../engine/examples/counter.rs"]
mod counter;

#[test]
#[ignore = "nightly"]
fn the_example_finds_its_bug_and_draws_it() {
    let folder = tempfile::tempdir().unwrap();
    std::env::set_current_dir(&folder).unwrap();
    counter::main().unwrap();
    for page in ["counter.html", "counter-steps.html"] {
        assert!(fs::read_to_string(page).unwrap().contains("\"oracle\":\"application\""), "{page}");
    }
}

#[test]
fn the_page_shows_the_example() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let page = fs::read_to_string(format!("{root}/docs/recipes/your-own-service.md")).unwrap();
    let example = fs::read_to_string(format!("{root}/sim/engine/examples/counter.rs")).unwrap();
    let (_, code) = example.split_once("\n\n").expect("a comment precedes the code");
    assert!(page.contains(&format!("```rust\n{code}```\n")), "copy sim/engine/examples/counter.rs into the page");
}
