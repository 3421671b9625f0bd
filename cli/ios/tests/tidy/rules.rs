//! The rules for code. Each rule returns one sentence for each violation.

use crate::{
    blocks::{marked_blocks, mentioned_commands},
    cycles::import_cycles,
    faults::prototype_faults,
    guarantees::checked_guarantees,
    layout::{dependencies_of_core, foreign_source_files, module_files, nested_crates},
    pages::{anchors, listed_pages, recipes, referenced_files},
    tree::Tree,
};
use std::collections::{BTreeMap, BTreeSet};

/// A rule returns a sentence for each violation.
pub type Rule = fn(&Tree) -> Vec<String>;

pub const ALL: [Rule; 29] = [
    headers,
    leftovers,
    long_lines,
    vague_names,
    std_in_core,
    service_in_the_protocol,
    inbox_in_the_replica,
    protocols_in_the_event_loop,
    child_processes,
    linter_files,
    manifests,
    dependency_graph,
    engine_without_the_service,
    simulator_without_http,
    nested_crates,
    foreign_source_files,
    dependencies_of_core,
    module_files,
    import_cycles,
    referenced_files,
    anchors,
    listed_pages,
    marked_blocks,
    mentioned_commands,
    recipes,
    scenarios,
    prototype_faults,
    checked_guarantees,
    ci_runs_readme_commands,
];

/// Every Rust file begins with a header that says what it is for.
pub fn headers(tree: &Tree) -> Vec<String> {
    let headerless = tree.files_with_suffix(".rs").filter(|(_, text)| !text.starts_with("//! "));
    headerless.map(|(path, _)| format!("{path}: does not begin with a `//!` header that says what it is for")).collect()
}

/// Nothing is left half done, skipped, or tied to one machine. (The forbidden words are split in two, so that this file
/// does not break its own rule.)
pub fn leftovers(tree: &Tree) -> Vec<String> {
    const MARKERS: [&str; 9] = [
        concat!("to", "do!"),
        concat!("unimpl", "emented!"),
        concat!("FIX", "ME"),
        concat!("TO", "DO"),
        concat!("XX", "X"),
        concat!("db", "g!("),
        concat!("#[ign", "ore"),
        concat!("/wo", "rk/"),
        concat!("/ho", "me/"),
    ];
    let mut problems = Vec::new();
    for (path, text) in &tree.files {
        for (line, number) in text.lines().zip(1..) {
            // `.ci/run nightly` runs the tests with this attribute.
            let line = line.replace(concat!("#[ign", "ore = \"nightly\"]"), "");
            let found = MARKERS.iter().filter(|marker| line.contains(**marker));
            problems.extend(found.map(|marker| format!("{path}:{number}: `{marker}` is a leftover")));
        }
    }
    problems
}

/// Lines are short, so that two files fit side by side on a screen. Table rows and raw strings cannot be wrapped, so
/// they may be longer.
pub fn long_lines(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in tree.files_with_suffix(".rs") {
        let mut in_raw_string = false;
        for (line, number) in text.lines().zip(1..) {
            let is_row = line.starts_with("//! |") || line.trim_start().starts_with("/// |");
            let opens_raw_string = line.contains("r#\"");
            if line.chars().count() > 120 && !is_row && !in_raw_string && !opens_raw_string {
                problems.push(format!("{path}:{number}: longer than 120 characters"));
            }
            in_raw_string =
                (in_raw_string || opens_raw_string) && !line.trim_end_matches([',', ')', ']', ';']).ends_with("\"#");
        }
    }
    problems
}

/// The name of a file must say what is in it, which names such as `utils` do not.
pub fn vague_names(tree: &Tree) -> Vec<String> {
    const VAGUE: [&str; 8] = ["utils", "util", "common", "helpers", "helper", "types", "misc", "shared"];
    let is_vague = |path: &str| path.split(['/', '.']).any(|part| VAGUE.contains(&part));
    let vague = tree.files_with_suffix(".rs").filter(|(path, _)| is_vague(path));
    vague.map(|(path, _)| format!("{path}: the name does not say what is in it")).collect()
}

/// The crates in `core/` stay `no_std`, so that the compiler keeps clocks, threads and files out of them. The gateway
/// is exempt, because its HTTP libraries need the standard library.
pub fn std_in_core(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    let is_no_std = |path: &str| path.starts_with("core/") && !path.starts_with("core/gateway/");
    for (path, text) in tree.files_with_suffix(".rs").filter(|(path, _)| is_no_std(path) && path.contains("/src/")) {
        let mut previous_line = "";
        for (line, number) in text.lines().zip(1..) {
            if line.contains("extern crate std") && previous_line.trim() != "#[cfg(test)]" {
                problems.push(format!("{path}:{number}: the core may use std only under cfg(test)"));
            }
            previous_line = line;
        }
        if path.ends_with("/src/lib.rs") {
            let missing =
                ["#![no_std]", "#![forbid(unsafe_code)]"].into_iter().filter(|attribute| !text.contains(attribute));
            problems.extend(missing.map(|attribute| format!("{path}: `{attribute}` is missing")));
        }
    }
    problems
}

/// The protocol treats batches as opaque bytes: only `Node` is generic over a service.
pub fn service_in_the_protocol(tree: &Tree) -> Vec<String> {
    const PROTOCOL_DIRECTORIES: [&str; 5] = [
        "core/node/src/paxos/",
        "core/node/src/replica/",
        "core/node/src/journal/",
        "core/node/src/wire/",
        "core/node/src/client/",
    ];
    const PATTERNS: [&str; 5] = [": Service", "+ Service", "<S>", "<S:", "dyn Service"];
    let mut problems = Vec::new();
    for (path, text) in
        tree.files_with_suffix(".rs").filter(|(path, _)| PROTOCOL_DIRECTORIES.iter().any(|dir| path.starts_with(dir)))
    {
        let code = text.lines().zip(1..).filter(|(line, _)| !line.trim_start().starts_with("//"));
        let violations = code.filter(|(line, _)| PATTERNS.iter().any(|pattern| line.contains(pattern)));
        problems
            .extend(violations.map(|(_, number)| format!("{path}:{number}: the protocol must not know the service")));
    }
    problems
}

/// The event loop only exchanges messages with the code that serves clients, and knows none of the client protocols.
pub fn protocols_in_the_event_loop(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in
        tree.files_with_suffix(".rs").filter(|(path, _)| path.starts_with("runtime/server/src/event_loop"))
    {
        for (line, number) in text.to_lowercase().lines().zip(1..) {
            let words = ["etcd", "http", "metrics"].into_iter().filter(|word| line.contains(word));
            problems.extend(words.map(|word| format!("{path}:{number}: the event loop must not know {word}")));
        }
    }
    problems
}

/// The libraries and the binary `ios` start processes only through `iosdb_net::child`, which removes secrets from their
/// environment.
pub fn child_processes(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in tree.files_with_suffix(".rs") {
        let is_production_code =
            ["core/gateway/", "runtime/", "cli/ios/src/", "cli/harness/"].iter().any(|prefix| path.starts_with(prefix));
        if !is_production_code || path.contains("/tests") || path.ends_with("runtime/net/src/child.rs") {
            continue;
        }
        for (line, number) in text.lines().zip(1..) {
            // `clap` has a type with the same name.
            if line.contains("Command::new(") && !line.contains("Command::new(\"ios\").subcommands") {
                problems.push(format!("{path}:{number}: use `iosdb_net::child::command` to start a process"));
            }
        }
    }
    problems
}

/// A crate must not have its own linter configuration. That would replace the workspace's configuration, and so lift
/// the workspace's bans for the crate.
pub fn linter_files(tree: &Tree) -> Vec<String> {
    let names = ["clippy.toml", ".clippy.toml", "rustfmt.toml", ".rustfmt.toml"];
    let nested = tree.files.keys().filter(|path| names.iter().any(|name| path.ends_with(&format!("/{name}"))));
    // These examples may have their own configuration, because they model a user's crate outside the workspace.
    let nested = nested.filter(|path| !path.starts_with("examples/bank/") && !path.starts_with("examples/queue/"));
    nested.map(|path| format!("{path}: only the workspace root may have a linter file")).collect()
}

/// Every workspace member takes lints, dependencies and the minimum Rust version from the workspace. Only libraries and
/// the binary `ios` are published, each with a description.
pub fn manifests(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (name, manifest) in members(tree) {
        if manifest.get("lints").and_then(|lints| lints.get("workspace")) != Some(&toml::Value::Boolean(true)) {
            problems.push(format!("{name}: does not inherit the workspace's lints"));
        }
        let package = &manifest["package"];
        if package.get("rust-version").and_then(|version| version.get("workspace")).is_none() {
            problems.push(format!("{name}: does not inherit the workspace's rust-version"));
        }
        if package.get("publish").and_then(toml::Value::as_bool) != Some(false) {
            if !name.starts_with("iosdb") {
                problems.push(format!("{name}: is not `publish = false`"));
            } else if package.get("description").is_none() {
                problems.push(format!("{name}: is published without a description"));
            }
        }
        // The core's tests depend on the store. If that dependency came from the workspace, it would have a version
        // number, and the published crates would form a cycle.
        let is_exempt = |dependency: &str| name == "iosdb-core" && dependency == "iosdb-store";
        let not_inherited =
            dependencies(&manifest).filter(|(used, spec)| spec.get("workspace").is_none() && !is_exempt(used));
        for (dependency, _) in not_inherited {
            problems.push(format!(
                "{name}: {dependency} is not taken from the workspace, which documents why each dependency is needed"
            ));
        }
    }
    problems
}

/// The dependency graph in ARCHITECTURE.md matches the manifests, and respects the layering.
pub fn dependency_graph(tree: &Tree) -> Vec<String> {
    let members = members(tree);
    let names: BTreeSet<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
    // ARCHITECTURE.md leaves out test dependencies, and dependencies that are implied by others.
    let direct = |package: &str| -> BTreeSet<&str> {
        let manifest = members.iter().find(|(name, _)| name == package).map(|(_, manifest)| manifest);
        let table = manifest.and_then(|manifest| manifest.get("dependencies")?.as_table());
        names.iter().copied().filter(|name| table.is_some_and(|table| table.contains_key(*name))).collect()
    };
    let mut problems = Vec::new();
    let mut expected = Vec::new();
    for (name, manifest) in &members {
        let mut used: BTreeSet<String> =
            dependencies(manifest).map(|(used, _)| used).filter(|used| names.contains(used.as_str())).collect();
        // The core's tests may depend on the store. Cargo rejects such a cycle for anything but tests.
        if name == "iosdb-core" {
            used.remove("iosdb-store");
        }
        for dependency in &used {
            let from = name.as_str();
            let to = dependency.as_str();
            if !may_depend(from, to) {
                problems.push(format!("{from} must not depend on {to}: dependencies must point toward the core"));
            }
        }
        let implied: BTreeSet<&str> = direct(name).into_iter().flat_map(direct).collect();
        let to_document: Vec<&str> = direct(name).difference(&implied).copied().collect();
        expected.push(format!("{name} -> {}", to_document.join(" ")).trim_end().to_string());
    }
    let page = tree.files.get("ARCHITECTURE.md").map_or("", String::as_str);
    let documented: BTreeSet<String> = page
        .lines()
        .filter(|line| line.split_once(" ->").is_some_and(|(from, _)| names.contains(from.trim())))
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    let expected: BTreeSet<String> = expected.into_iter().collect();
    problems.extend(
        expected.difference(&documented).map(|arrow| format!("ARCHITECTURE.md lacks the dependency `{arrow}`")),
    );
    problems.extend(
        documented
            .difference(&expected)
            .map(|arrow| format!("ARCHITECTURE.md shows `{arrow}`, which differs from the manifests")),
    );
    problems
}

/// A program that embeds the engine compiles neither the store nor the gateway, not even through a feature.
pub fn engine_without_the_service(tree: &Tree) -> Vec<String> {
    let chains = dependency_chains(tree, "iosdb-embed", &["iosdb-store", "iosdb-gateway"]);
    chains.iter().map(|chain| format!("the engine depends on the service: {chain}")).collect()
}

/// Someone who simulates their own service compiles neither HTTP nor protobuf. Only `iosdb-sim-etcd` needs them.
pub fn simulator_without_http(tree: &Tree) -> Vec<String> {
    let chains = dependency_chains(tree, "iosdb-sim", &["h2", "hyper", "prost"]);
    chains.iter().map(|chain| format!("the simulator's library depends on HTTP or protobuf: {chain}")).collect()
}

/// The chains of dependencies that lead from `root` to one of `targets`. The dependencies of tests do not count.
fn dependency_chains(tree: &Tree, root: &str, targets: &[&str]) -> Vec<String> {
    let mut graph = locked_dependencies(tree);
    for (name, manifest) in members(tree) {
        let tables = ["dependencies", "build-dependencies"].map(|kind| manifest.get(kind)?.as_table());
        graph.insert(name, tables.into_iter().flatten().flat_map(|table| table.keys().cloned()).collect());
    }
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut chains = vec![vec![root]];
    while let Some(chain) = chains.pop() {
        let last = chain[chain.len() - 1];
        if targets.contains(&last) {
            found.push(chain.join(" -> "));
        } else if seen.insert(last) {
            chains.extend(graph.get(last).into_iter().flatten().map(|name| [&chain[..], &[name.as_str()]].concat()));
        }
    }
    found
}

/// The dependencies of each package in `Cargo.lock`, over all of its versions.
fn locked_dependencies(tree: &Tree) -> BTreeMap<String, Vec<String>> {
    let mut graph: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let Some(text) = tree.files.get("Cargo.lock") else { return graph };
    let lock: toml::Table = text.parse().expect("Cargo.lock is valid");
    for package in lock["package"].as_array().expect("Cargo.lock lists packages") {
        let name = package["name"].as_str().expect("a package has a name");
        let entries = package.get("dependencies").and_then(toml::Value::as_array).into_iter().flatten();
        // An entry is a name, followed by a version if the package has several.
        let names = entries.filter_map(|entry| entry.as_str()?.split(' ').next());
        graph.entry(name.to_owned()).or_default().extend(names.map(str::to_owned));
    }
    graph
}

/// Whether the layering allows `from` to depend on `to`. For example, the client never depends on the server, and the
/// server never on the checker.
fn may_depend(from: &str, to: &str) -> bool {
    let allowed: &[&str] = match from {
        "iosdb-core" => &[],
        "iosdb-store" | "iosdb-typed" | "iosdb-net" => &["core"],
        "iosdb-checker" | "iosdb-gateway" => &["core", "store"],
        "iosdb-import" => &["core", "store", "gateway"],
        "iosdb-engine-client" => &["core", "net"],
        "iosdb-client" => &["core", "store", "net", "engine-client"],
        "iosdb-server" => &["core", "store", "net", "gateway", "client"],
        "iosdb-config" => &["core", "net", "server"],
        "iosdb-admin" => &["core", "net", "engine-client", "server", "config"],
        "iosdb-store-server" => &["core", "store", "net", "gateway", "server", "config"],
        "iosdb-backup" => &["core", "store", "net", "gateway", "client", "server", "config", "admin"],
        "iosdb-sim" => &["core", "store", "checker", "proof", "typed"],
        "iosdb-sim-etcd" => &["core", "store", "checker", "gateway", "import", "sim"],
        "sim" if to == "chromium" => return true,
        "sim" => &["core", "store", "checker", "sim", "sim-etcd"],
        // Binaries and tests may use every library.
        _ => return true,
    };
    to.strip_prefix("iosdb-").is_some_and(|to| allowed.contains(&to))
}

/// A scenario in `scenarios/` is a regression test, so it must pass. Only the gallery has failing scenarios, each with
/// a `.fixed.ios` counterpart that passes.
pub fn scenarios(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in tree.files_with_suffix(".ios").filter(|(path, _)| path.starts_with("scenarios/")) {
        let mut lines = text.lines().map(|line| line.split('#').next().unwrap_or("").trim());
        let must_fail = path.starts_with("scenarios/gallery/") && !path.ends_with(".fixed.ios");
        if !must_fail && !lines.any(|line| line == "expect ok") {
            problems.push(format!("{path}: does not say `expect ok`"));
        }
        if !text.lines().any(|line| line.starts_with('#')) {
            problems.push(format!("{path}: has no comment that explains it"));
        }
    }
    problems
}

/// The CI script `.ci/run` must run the commands of the README, with two exceptions:
/// - `ios dev` runs until it is stopped, so it has its own test.
/// - CI may pass different arguments to a program other than `cargo`, such as the benchmark that compares Ios with
///   other systems.
pub fn ci_runs_readme_commands(tree: &Tree) -> Vec<String> {
    const COMMAND: &str = "cargo test --workspace";
    let text = |path| tree.files.get(path).map_or("", String::as_str);
    let readme = text("README.md");
    let ci_script = text(".ci/run");
    let mut problems = Vec::new();
    if !readme.contains(COMMAND) {
        problems.push(format!("README.md: does not say `{COMMAND}`, the command that runs the tests"));
    }
    let blocks = readme.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let commands = blocks.flat_map(str::lines).filter(|line| !line.contains(" dev "));
    let commands = commands.map(|line| if line.starts_with("cargo ") { line } else { line.split(' ').next().unwrap() });
    for command in commands.chain([COMMAND]).filter(|command| !ci_script.contains(command)) {
        problems.push(format!(".ci/run: does not run `{command}`, as the README does"));
    }
    problems
}

/// Packages that are not members of the workspace.
const NON_MEMBERS: [&str; 2] = ["bench/", "fuzz/cargo-fuzz/"];

/// The name and manifest of each workspace member.
fn members(tree: &Tree) -> Vec<(String, toml::Table)> {
    let mut members = Vec::new();
    for (path, text) in
        tree.files_with_suffix("/Cargo.toml").filter(|(path, _)| !NON_MEMBERS.iter().any(|dir| path.starts_with(dir)))
    {
        let manifest: toml::Table = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
        let name = manifest["package"]["name"].as_str().expect("a package has a name").to_string();
        members.push((name, manifest));
    }
    members
}

/// All dependencies of a package, including dev-dependencies and build-dependencies.
pub fn dependencies(manifest: &toml::Table) -> impl Iterator<Item = (String, &toml::Value)> {
    let kinds = ["dependencies", "dev-dependencies", "build-dependencies"].into_iter();
    let tables = kinds.filter_map(|kind| manifest.get(kind)).filter_map(toml::Value::as_table);
    tables.flatten().map(|(name, spec)| (name.clone(), spec))
}

/// The replica never names `Inbox`. With an inbox, a handler could turn a message that it has built itself into a
/// `Vote` or a `Chosen`, as `core/node/src/paxos/evidence.rs` explains.
pub fn inbox_in_the_replica(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in tree.files_with_suffix(".rs") {
        if path.starts_with("core/node/src/replica/") && text.contains("Inbox") {
            problems.push(format!("{path}: only the node may have an `Inbox`"));
        }
    }
    problems
}
