//! Each rule fires on a synthetic tree that violates it, and not on a tidy tree.

use crate::{blocks, cycles, faults, guarantees, layout, pages, rules, tree::Tree};

const CORE_MANIFEST: &str = "[package]\nname = \"iosdb-core\"\ndescription = \"A\"\nrust-version.workspace = true\n\
                             [dependencies]\nbytes.workspace = true\n[lints]\nworkspace = true\n";

fn manifest(name: &str, dependencies: &[&str]) -> String {
    let uses: String = dependencies.iter().map(|name| format!("{name}.workspace = true\n")).collect();
    let package = format!("[package]\nname = \"{name}\"\nrust-version.workspace = true\npublish = false\n");
    format!("{package}[dependencies]\n{uses}[lints]\nworkspace = true\n")
}

/// A tree without violations.
fn tidy_tree() -> Tree {
    let mut tree = Tree::synthetic(&[
        ("core/node/Cargo.toml", CORE_MANIFEST),
        (
            "core/node/src/lib.rs",
            "//! The core.\n#![no_std]\n#![forbid(unsafe_code)]\n#[cfg(test)]\nextern crate std;\n",
        ),
        (
            "core/node/src/replica/mod.rs",
            "//! The protocol, which a [`Service`] is not part of.\n// fn f<S: Service>() {}\n",
        ),
        ("core/node/src/replica/send.rs", "//! Sends the messages.\nuse crate::wire::encode;\n"),
        ("clippy.toml", ""),
        (
            "ARCHITECTURE.md",
            "```text\niosdb-core ->\nsim      -> iosdb-core\n```\n\
             See `core/node/src/lib.rs`, `core/` and `scenarios/*.ios`.\n\n\
             ## Recipes\n| to add | go to |\n| - | - |\n| a crate | `core/node/src/lib.rs`: `extern crate` |\n",
        ),
        ("README.md", "# A `b`, c\n[Up](#a-b-c)\n<!-- test: .ci/run -->\n```sh\ncargo test --workspace\n```\n"),
        (
            pages::SUMMARY,
            "[Faults](internals/prototype-faults.md)\n<!-- needs: systemd -->\n```sh\n# D\n```\n```toml\n```\n",
        ),
        (".ci/run", "step tests cargo test --workspace\n"),
        ("scenarios/calm.ios", "ios-scenario 1\n# Nothing happens.\nexpect ok   # as always\n"),
    ]);
    tree.files.insert("sim/cli/Cargo.toml".to_string(), manifest("sim", &["iosdb-core"]));
    let wide = "x".repeat(130);
    let unwrappable = format!("//! What cannot be broken.\n//! | {wide} |\nconst A: &str = r#\"{wide}\n{wide}\"#;\n");
    tree.files.insert("sim/cli/src/wide.rs".to_string(), unwrappable);
    let fault_test = "//! Of a fault.\n#[test]\nfn f02_it_stays_away() {}\n";
    tree.files.insert("sim/cli/src/f.rs".to_string(), fault_test.to_string());
    tree.files.insert(faults::PAGE.to_string(), page_of_faults());
    tree
}

/// A valid version of the page that lists the faults (bugs) of the Go prototype, with their regression tests.
fn page_of_faults() -> String {
    let row = |number| {
        let extra_test = if number == 2 { ", `sim/cli/src/f.rs::f02_it_stays_away`" } else { "" };
        format!("| {number} | bad | `scenarios/calm.ios`{extra_test} | in `core/node/src/lib.rs`: so |\n")
    };
    let rows: String = (1..=faults::FAULT_COUNT).map(row).collect();
    format!("| # | fault | tests | put back |\n| --- | --- | --- | --- |\n{rows}")
}

/// Replaces or adds one file in the tidy tree, and returns the problems that `rule` then reports.
fn check(rule: rules::Rule, path: &str, text: &str) -> String {
    let mut tree = tidy_tree();
    tree.files.insert(path.to_string(), text.to_string());
    rule(&tree).join("\n")
}

#[test]
fn a_tidy_tree_breaks_no_rule() {
    let problems: Vec<String> = rules::ALL.iter().flat_map(|rule| rule(&tidy_tree())).collect();
    assert_eq!(problems, Vec::<String>::new());
}

#[test]
#[expect(clippy::too_many_lines, reason = "one case for each rule")]
fn every_rule_fires() {
    let long = format!("//! {}\n", "x".repeat(117));
    let half_done = concat!("//! Half done.\nfn f() {\n    to", "do!()\n}\n");
    let skipped = concat!("//! Skipped.\n#[test]\n#[ign", "ore = \"slow\"]\nfn f() {}\n");
    let versioned = manifest("sim", &["iosdb-core"]).replace("iosdb-core.workspace = true", "iosdb-core = \"1\"");
    let long_after_raw_string = format!("//! Quotes.\nconst A: &str = r#\"a\n\"#;\n{}\n", "x".repeat(121));
    let page = page_of_faults();
    let page_with = |original: &str, replacement: &str| page.replacen(original, replacement, 1);
    let renumbered = page_with("| 23 |", "| 24 |");
    let missing_test = page_with("calm", "gone");
    let no_tests = page_with("`scenarios/calm.ios`", "");
    let missing_file = page_with("lib.rs", "gone.rs");
    let unlisted = "//! Of a fault.\n#[test]\nfn f07_nobody_knows() {}\n";
    let not_a_test = "//! Of a fault.\nfn f02_it_stays_away() {}\n";
    let recipe = "## Recipes\n| an item | `core/node/src/lib.rs`: `extern crate`, `mod gone` |\n";
    let embed = manifest("iosdb-embed", &["iosdb-core", "iosdb-store"]);
    let cases: [(rules::Rule, &str, &str, &str); 55] = [
        (rules::headers, "sim/cli/src/a.rs", "use b;\n//! Late.\n", "does not begin with"),
        (rules::headers, "sim/cli/src/a.rs", "// A comment.\n", "does not begin with"),
        (rules::leftovers, "sim/cli/src/a.rs", half_done, "a.rs:3"),
        (rules::leftovers, "sim/cli/src/a.rs", skipped, "a.rs:3"),
        (rules::leftovers, "README.md", concat!("run it in /wo", "rk/main\n"), "README.md:1"),
        (rules::long_lines, "sim/cli/src/a.rs", &long, "a.rs:1: longer than 120"),
        (rules::long_lines, "sim/cli/src/a.rs", &long_after_raw_string, "a.rs:4: longer than 120"),
        (rules::vague_names, "sim/cli/src/utils.rs", "", "does not say what is in it"),
        (rules::vague_names, "sim/cli/src/common/mod.rs", "", "does not say what is in it"),
        (rules::std_in_core, "core/node/src/ids.rs", "//! Names.\nextern crate std;\n", "ids.rs:2"),
        (rules::std_in_core, "core/store/src/lib.rs", "//! Store.\n", "`#![no_std]` is missing"),
        (rules::std_in_core, "core/node/src/lib.rs", "//! Core.\n#![no_std]\n", "`#![forbid(unsafe_code)]` is missing"),
        (rules::inbox_in_the_replica, "core/node/src/replica/a.rs", "Inbox::new(&recovered);\n", "only the node"),
        (rules::service_in_the_protocol, "core/node/src/client/a.rs", "fn f<S: Service>() {}\n", "a.rs:1"),
        (rules::service_in_the_protocol, "core/node/src/wire/a.rs", "//! W.\nfn f(s: &dyn Service) {}\n", "a.rs:2"),
        (
            rules::protocols_in_the_event_loop,
            "runtime/server/src/event_loop/mod.rs",
            "//! Serves HTTP.\n",
            "must not know http",
        ),
        (rules::child_processes, "cli/ios/src/a.rs", "//! A.\nCommand::new(pager);\n", "a.rs:2: use `iosdb_net::child"),
        (rules::linter_files, "core/clippy.toml", "", "may have a linter file"),
        (rules::manifests, "sim/cli/Cargo.toml", "[package]\nname = \"sim\"\npublish = false\n", "inherit"),
        (
            rules::manifests,
            "cli/ios/Cargo.toml",
            &manifest("cli", &[]).replace("publish = false", ""),
            "is not `publish",
        ),
        (
            rules::manifests,
            "sim/cli/Cargo.toml",
            &manifest("sim", &[]).replace("rust-", ""),
            "workspace's rust-version",
        ),
        (rules::manifests, "core/node/Cargo.toml", &CORE_MANIFEST.replace("description", "a"), "without a description"),
        (rules::manifests, "sim/cli/Cargo.toml", &versioned, "iosdb-core is not taken from the workspace"),
        (
            rules::dependency_graph,
            "runtime/server/Cargo.toml",
            &manifest("iosdb-server", &["sim"]),
            "must not depend on sim",
        ),
        (rules::dependency_graph, "runtime/server/Cargo.toml", &manifest("iosdb-server", &[]), "lacks the dependency"),
        (rules::dependency_graph, "ARCHITECTURE.md", "iosdb-core -> sim\n", "shows `iosdb-core -> sim`, which differs"),
        (rules::engine_without_the_service, "runtime/embed/Cargo.toml", &embed, "iosdb-embed -> iosdb-store"),
        (rules::simulator_without_http, "sim/engine/Cargo.toml", &manifest("iosdb-sim", &["h2"]), "iosdb-sim -> h2"),
        (
            layout::nested_crates,
            "core/Cargo.toml",
            "",
            "core/: is a crate, so it must not contain the crate core/node/",
        ),
        (layout::foreign_source_files, "sim/cli/src/a.rs", "#[path = \"../../b/a.rs\"]\n", "compiles ../../b/a.rs"),
        (layout::foreign_source_files, "sim/cli/src/a.rs", "include!(\"../../b/a.rs\");\n", "compiles ../../b/a.rs"),
        (layout::foreign_source_files, "sim/cli/Cargo.toml", "[[test]]\npath = \"../a.rs\"\n", "compiles ../a.rs"),
        (layout::dependencies_of_core, "core/a/Cargo.toml", &manifest("a", &["sim"]), "depends on sim, which is not"),
        (layout::module_files, "core/node/src/replica.rs", "", "move it to core/node/src/replica/mod.rs"),
        (pages::referenced_files, "README.md", "see `core/node/src/gone.rs`\n", "mentions core/node/src/gone.rs"),
        (pages::referenced_files, "docs/a.md", "see [it](../README.md#b) and [c](d.md)\n", "a.md: links to d.md"),
        (pages::referenced_files, "docs/a.md", "[it]: ../core/node/src/gone.rs\n", "links to ../core/node/src/gone.rs"),
        (pages::referenced_files, "docs/a.md", "see `core/gone/`\n", "mentions core/gone/"),
        (pages::anchors, "docs/a.md", "[b](../README.md#a-b-c) [d](SUMMARY.md#d)\n", "a.md: links to #d, which"),
        (pages::listed_pages, "docs/a.md", "# A\n", "does not list docs/a.md"),
        (blocks::marked_blocks, "a.md", "A\n\n  ```\n  ls\n  ```\n", "a.md:3: no test claims"),
        (blocks::mentioned_commands, "a.md", "Run `ios gone`.\n", "a.md: mentions `ios gone`"),
        (pages::recipes, "ARCHITECTURE.md", &format!("\n{recipe}"), "`mod gone` in core/node/src/lib.rs"),
        (pages::recipes, "ARCHITECTURE.md", "\n## Prose\n", "lacks the section"),
        (
            cycles::import_cycles,
            "core/node/src/wire.rs",
            "use crate::replica::Replica;\n",
            "replica -> wire -> replica",
        ),
        (rules::scenarios, "scenarios/a.ios", "# It fails.\nexpect violation agreement\n", "`expect ok`"),
        (faults::prototype_faults, faults::PAGE, &renumbered, "does not have one row for each"),
        (faults::prototype_faults, faults::PAGE, &missing_test, "fault 1 lists scenarios/gone.ios"),
        (faults::prototype_faults, faults::PAGE, &no_tests, "fault 1 has no regression test"),
        (faults::prototype_faults, faults::PAGE, &missing_file, "fault 1 does not say in which"),
        (
            faults::prototype_faults,
            "sim/cli/src/f.rs",
            not_a_test,
            "fault 2 lists sim/cli/src/f.rs::f02_it_stays_away, which",
        ),
        (
            faults::prototype_faults,
            "sim/cli/src/g.rs",
            unlisted,
            "g.rs::f07_nobody_knows is named after fault 7, whose",
        ),
        (
            faults::prototype_faults,
            "core/node/tests/golden/f03_a.txt",
            "So.\n",
            "golden/f03_a.txt is named after fault 3",
        ),
        (guarantees::checked_guarantees, "README.md", "\n## Guarantees\n- **A**: b\n", "one row for each"),
        (rules::ci_runs_readme_commands, ".ci/run", "cargo test -p iosdb\n", ".ci/run: does not run"),
    ];
    for (rule, path, text, expected) in cases {
        let problems = check(rule, path, text);
        assert!(problems.contains(expected), "{path}: expected `{expected}`, got `{problems}`");
    }
    let fired: Vec<rules::Rule> = cases.iter().map(|(rule, ..)| *rule).collect();
    for (position, rule) in rules::ALL.iter().enumerate() {
        assert!(fired.iter().any(|other| std::ptr::fn_addr_eq(*other, *rule)), "rule {position} never fires here");
    }
}

/// A *marker* is the HTML comment above a code block that names the test which runs the block, or says what the block
/// needs in order to run.
#[test]
fn code_block_needs_a_valid_marker() {
    let block = |marker: &str| format!("<!-- {marker} -->\n```text\n$ ls\n```\n");
    let problems = |text: String| check(blocks::marked_blocks, "docs/a.md", &text);
    assert!(problems(block("a remark")).contains("no test claims"));
    assert!(problems(block("needs: time")).contains("which is none of"));
    assert!(problems(block("test: gone")).contains("gone is neither"));
    assert!(problems(block("test: f02_it_stays_away")).contains("nor a test whose file names this page"));
    assert_eq!(problems(block("needs: systemd")), "");
}

#[test]
fn a_mentioned_command_needs_its_subcommand_and_its_options() {
    let reference =
        "## Global options\n`--json`\n### ios a\nios a <COMMAND>\n\n### ios a b\n`--to-do N`\n### ios c\n--d";
    let problems = |command: &str| {
        let mut tree = tidy_tree();
        tree.files.extend([(blocks::REFERENCE.into(), reference.into()), ("a.md".into(), format!("`{command}`"))]);
        blocks::mentioned_commands(&tree).concat()
    };
    assert_eq!(problems("ios a b key --to-do=1 [--json] -- program --other"), "");
    for (command, token) in [("ios a c", "c"), ("ios a b --to", "--to"), ("ios a b --d", "--d")] {
        assert!(problems(command).ends_with(&format!("lacks {token}")), "{command}");
    }
}

#[test]
fn a_promise_needs_checks_that_exist_and_a_section_of_promises_needs_a_link() {
    let problems = |row: &str| {
        let page = format!("\n## Promises and their checks\n| promise | checks |\n| --- | --- |\n{row}\n");
        let files = [(guarantees::PAGE, page.as_str()), ("docs/reference/faults.md", "## Full, or failing\n")];
        guarantees::checked_guarantees(&Tree::synthetic(&files)).concat()
    };
    assert!(problems("| `setting` holds | trust |").contains("nothing checks"));
    assert!(problems("| it holds | `gone` |").contains("`gone` is neither"));
    assert!(problems("").contains("no link to the section \"Full, or failing\""));
    assert_eq!(problems("[Full](../reference/faults.md#full-or-failing)"), "");
}

#[test]
fn a_guarantee_needs_checks_that_exist() {
    let problems = |cell| {
        check(guarantees::checked_guarantees, guarantees::PAGE, &format!("\n## Guarantees\n| **A** | {cell} |\n"))
    };
    assert!(problems("trust").contains("nothing checks"));
    assert!(problems("`gone`").contains("`gone` is neither"));
    assert!(!problems("`sim/cli/src/f.rs::f02_it_stays_away`").contains("is neither"));
}
