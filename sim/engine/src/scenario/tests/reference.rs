//! Generates the second half of `docs/reference/scenarios.md` from the tables of the parser, and runs all examples.

use crate::scenario::{
    Cluster, Disk, EventKind, Links, MessageKind, Processor, Scenario, Workload,
    argument::Keyword,
    directives::DIRECTIVES,
    faults::{self, Damage, RotPart},
    fields::Record,
    operation::VERBS,
};
use crate::{
    outcome::{expectation_mismatch, first_ineffective_line},
    world::run,
};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/scenarios.md");
const MARK: &str = "<!-- The rest is generated: UPDATE_EXPECT=1 cargo test --workspace reference -->\n";

fn introduction() -> String {
    std::fs::read_to_string(PAGE).unwrap().split_once(MARK).expect("the page has the mark").0.into()
}

fn table(title: &str, rows: &[(&str, &str, &str)]) -> String {
    let row = |(name, example, about): &(&str, &str, &str)| {
        format!("| `{name}` | `{}` | {} |\n", example.replace('|', "\\|").replace('\n', "`<br>`"), about.trim())
    };
    format!(
        "\n## {title}\n| word | example | meaning |\n| --- | --- | --- |\n{}",
        rows.iter().map(row).collect::<String>()
    )
}

fn list(title: &str, words: impl Iterator<Item = impl ToString>) -> String {
    let words: Vec<String> = words.map(|word| format!("`{}`", word.to_string())).collect();
    let lines: Vec<String> = words.chunks(4).map(|line| line.join(", ")).collect();
    if lines.is_empty() { String::new() } else { format!("\n{title}:\n{}.\n", lines.join(",\n")) }
}

fn settings<R: Record>(title: &str) -> String {
    let keys = R::KEYS.iter().map(|key| format!("{key}={}", R::default().get(key).unwrap())).zip(R::ABOUT);
    let (rare, common): (Vec<_>, Vec<_>) = keys.partition(|(_, about)| about.is_empty());
    let rows: String = common.iter().map(|(default, about)| format!("| `{default}` | {about} |\n")).collect();
    format!("\n## {title}\n| default | meaning |\n| --- | --- |\n{rows}") + &list("Also", rare.iter().map(|it| &it.0))
}

#[test]
fn the_reference_is_up_to_date() {
    let parts = [
        introduction() + MARK,
        table("Directives", DIRECTIVES),
        table("Requests", VERBS),
        table("Faults and other actions", faults::TABLE),
        list("The parts for `rot`", RotPart::WORDS.iter().map(|it| it.0)),
        list("Its kinds of damage", Damage::WORDS.iter().map(|it| it.0)),
        "\n## Names of events and messages".into(),
        list("Events", EventKind::NAMES.iter().map(|it| it.1)),
        list("Messages", MessageKind::NAMES.iter().map(|it| it.1)),
        settings::<Cluster>("Cluster"),
        settings::<Links>("Network"),
        settings::<Disk>("Disk"),
        settings::<Processor>("Processor"),
        settings::<Workload>("Workload"),
    ];
    expect_test::expect_file![PAGE].assert_eq(&parts.concat());
}

#[test]
fn every_example_of_the_reference_passes_and_takes_effect() {
    let introduction = introduction();
    let blocks = introduction.split("```text\n").skip(1).filter_map(|rest| rest.split("```").next());
    let problem = |example: &str| {
        let scenario: Scenario = example.parse().unwrap_or_else(|error| panic!("{example}: {error}"));
        let outcome = run(&scenario);
        let problem = expectation_mismatch(&scenario, &outcome).or(first_ineffective_line(&scenario, &outcome))?;
        Some(format!("{example}: {problem}"))
    };
    let examples = [DIRECTIVES, VERBS, faults::TABLE].into_iter().flatten().map(|row| row.1).chain(blocks);
    let problems: Vec<String> = examples.filter_map(problem).collect();
    assert!(problems.is_empty(), "{problems:#?}");
}
