//! Runs the Rust code of the README, and the commands of `docs/reference/store.md` and `docs/recipes/undo.md`, as they
//! are written.

use crate::{
    fixture::{
        Cluster, IOS, clean_environment,
        pages::{code_block_lines, transcript, transcript_to_script},
    },
    register::register,
};
use std::{path::Path, process::Command};

const README: &str = include_str!("../../../../README.md");
const STORE_PAGE: &str = include_str!("../../../../docs/reference/store.md");

#[test]
fn scenario_of_the_readme_is_that_of_the_gallery() {
    let (_, script) = include_str!("../../../../scenarios/gallery/no-sync.ios").split_once("\nunsafe\n").unwrap();
    assert!(README.contains(&format!("```text\nunsafe\n{script}```")));
}

#[test]
fn rust_example_of_the_readme_runs() {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    let endpoints = cluster.client_addresses();
    let example = code_block_lines(README, "rust").join("\n");
    assert!(include_str!("register.rs").ends_with(&format!("\n{example}\n")), "register.rs has the README's example");
    assert!(register(&[&endpoints[1]], "name", "a").unwrap() && !register(&[&endpoints[2]], "name", "b").unwrap());
}

#[test]
fn first_example_of_the_client_documentation_runs() {
    let documentation = include_str!("../../../../runtime/client/src/lib.rs");
    let first_block = documentation.split("//! ```\n").nth(1).expect("the documentation has an example");
    let mut example = String::new();
    for line in first_block.lines() {
        example += line.strip_prefix("//! ").unwrap_or_default();
        example += "\n";
    }
    assert!(
        include_str!("publish_report.rs").ends_with(&format!("\n\n{example}")),
        "publish_report.rs has the example"
    );

    let cluster = Cluster::start(1, "");
    cluster.leader();
    crate::publish_report::publish_report(&cluster.client_addresses()[0]).unwrap();
    assert_eq!(cluster.ios(&["get", "report"]).trim_end(), "42 sold");
}

#[test]
fn store_page_transcripts_match() {
    check_transcripts(STORE_PAGE);
}

#[test]
fn undo_transcripts_match() {
    check_transcripts(include_str!("../../../../docs/recipes/undo.md"));
}

fn check_transcripts(page: &'static str) {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let (script, expected) = transcript_to_script(&transcript(page));
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    let ios_directory = Path::new(IOS).parent().unwrap().display().to_string();
    shell
        .env("PATH", format!("{ios_directory}:{}", std::env::var("PATH").unwrap()))
        .env("IOS_CONFIG", cluster.config());
    let command = shell.env("IOS_TIMEOUT", "20s").current_dir(cluster.root.path());
    let output = command.args(["-c", &format!("exec 2>&1\n{script}")]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}
