//! Generates the table in `docs/reference/stops.md`, which lists every reason why a member exits, waits or is
//! quarantined. There is one row for each variant of the error enums. The cells are written by hand, and are kept when
//! the table is regenerated.

use crate::{pages::backticked, tree::Tree};

const PAGE: &str = "docs/reference/stops.md";
const HEADING: &str = "\n## The table\n";
const EFFECTS: [&str; 3] = ["exit", "wait", "quarantine"];

/// The name and the file of each enum, and the variants that get no row because they only wrap another of these enums,
/// or are not a failure.
const ENUMS: [(&str, &str, &[&str]); 10] = [
    ("Quarantine", "core/node/src/message/handshake.rs", &[]),
    ("LinkRejection", "core/node/src/message/peer.rs", &[]),
    ("JoinBlocker", "core/node/src/lifecycle/joiner.rs", &[]),
    ("Fault", "core/node/src/interface/fault.rs", &[]),
    ("ExitReason", "runtime/server/src/event_loop/mod.rs", &["Stopped", "Fenced"]),
    ("StartRejection", "core/node/src/lifecycle/startup/mod.rs", &[]),
    ("DirectoryError", "runtime/server/src/directory/mod.rs", &[]),
    ("JournalError", "core/node/src/journal/error.rs", &[]),
    ("OpenError", "core/node/src/node/open.rs", &["Journal"]),
    ("ServerError", "runtime/server/src/server.rs", &["Directory", "Open"]),
];

fn variants<'a>(source: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let (_, body) = source.split_once(&format!("pub enum {name} {{\n")).expect(name);
    let items = body.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    items.filter(|item| item.starts_with(char::is_uppercase)).filter_map(|item| item.split([' ', '(', ',']).next())
}

/// Whether all cells of a row are filled in. A row with a quarantine or with a mark on disk must also name a test that
/// exists.
fn is_complete(tree: &Tree, row: &str) -> bool {
    let [_, cause, effect, recovery_procedure, mark] = Vec::from_iter(row.split(" | "))[..] else { return false };
    let exists =
        |test| tree.files.iter().any(|(path, text)| path == test || text.contains(&format!("#[test]\nfn {test}()")));
    let needs_test = mark != "none |" || effect == "quarantine";
    ![cause, recovery_procedure].contains(&"")
        && EFFECTS.iter().any(|known| effect.starts_with(known))
        && (!needs_test || mark.contains('`') && backticked(mark).all(exists))
}

#[test]
fn the_reference_has_a_recovery_procedure_for_every_stop() {
    let tree = Tree::of_this_workspace();
    let (introduction, table) = tree.files[PAGE].split_once(HEADING).expect(HEADING);
    let mut rows = Vec::new();
    for (name, path, skipped) in ENUMS {
        for variant in variants(&tree.files[path], name).filter(|variant| !skipped.contains(variant)) {
            let start = format!("| `{name}::{variant}` |");
            rows.push(table.lines().find(|row| row.starts_with(&start)).unwrap_or(&start).to_owned());
        }
    }
    let effects = || rows.iter().filter_map(|row| row.split(" | ").nth(2));
    let [exits, waits, quarantines] = EFFECTS.map(|effect| effects().filter(|cell| cell.starts_with(effect)).count());
    expect_test::expect_file![format!("{}/../../{PAGE}", env!("CARGO_MANIFEST_DIR"))].assert_eq(&format!(
        "{introduction}{HEADING}There are {exits} exits, {waits} waits and {quarantines} ways into quarantine.\n\n\
         | name | cause | effect | recovery procedure | mark, and the test of the recovery procedure |\n\
         | --- | --- | --- | --- | --- |\n{}\n",
        rows.join("\n")
    ));
    rows.retain(|row| !is_complete(&tree, row));
    assert!(rows.is_empty(), "{PAGE}: these rows lack a cell, or a test that exists:\n{}", rows.join("\n"));
}
