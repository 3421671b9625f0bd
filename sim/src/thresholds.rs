//! The part of `sim covers` that keeps the list of thresholds true. The head of [`LIST`] describes its lines.

use std::{collections::BTreeSet, fs, path::Path};

pub const LIST: &str = "sim/thresholds.txt";

/// The folders whose numbers must be listed.
const LISTED: [&str; 3] = ["core/src/", "core/store/src/", "runtime/gateway/src/"];
/// Modules that only tests use, and generated ones.
const EXEMPT_MODULES: [&str; 5] = ["tests", "tape", "golden", "samples", "messages"];
/// The folders in which the list may name tests.
const SEARCHED: [&str; 4] = ["cli", "core", "runtime", "sim"];
/// Each field of these structs is a threshold. `limits!` declares the core's `Limits`.
const LIMITS: [&str; 5] =
    ["limits! {", "pub struct Limits {", "pub struct WorkLimits {", "pub struct Durations {", "pub struct Retention {"];
/// A constant is a number if its type has one of these words, and is no string of bytes.
const NUMBERS: &str = "u8 u16 u32 u64 u128 usize i32 i64 isize Span Duration Work UnixTime Revision Epoch";
/// The reasons why a number is no threshold.
const REASONS: [&str; 4] = ["format", "factor", "cap", "pace"];

/// What the source tree has.
#[derive(Default)]
struct Sources {
    /// Constants and limits, each as `FILE NAME`.
    numbers: BTreeSet<String>,
    tests: BTreeSet<String>,
}

impl Sources {
    /// Adds a file, or everything below a folder.
    fn read(&mut self, root: &Path, path: &str) -> Result<(), String> {
        let (full, failed) = (root.join(path), |error| format!("cannot read {path}: {error}"));
        if path.ends_with(".rs") {
            self.add(path, &fs::read_to_string(full).map_err(failed)?);
        } else if let Some(script) = path.strip_prefix("core/tests/golden/").filter(|name| name.ends_with(".txt")) {
            self.tests.insert(script.into());
        } else if full.is_dir() && !path.ends_with("/target") {
            for entry in fs::read_dir(full).map_err(failed)?.flatten() {
                self.read(root, &format!("{path}/{}", entry.file_name().display()))?;
            }
        }
        Ok(())
    }

    /// Relies on the layout of `rustfmt`.
    fn add(&mut self, file: &str, text: &str) {
        let tests = text.split("#[test]\n").skip(1).filter_map(|rest| rest.split_once("fn ")?.1.split_once('('));
        self.tests.extend(tests.map(|(name, _)| name.to_string()));
        let is_exempt = file.trim_end_matches(".rs").split('/').any(|module| EXEMPT_MODULES.contains(&module));
        if is_exempt || !LISTED.iter().any(|folder| file.starts_with(folder)) {
            return;
        }
        let mut is_in_limits = false;
        for line in text.lines().take_while(|line| !line.ends_with("mod tests {")) {
            let name = if is_in_limits { limit(line) } else { numeric_constant(line) };
            self.numbers.extend(name.map(|name| format!("{file} {name}")));
            is_in_limits = LIMITS.contains(&line) || is_in_limits && line != "}";
        }
    }
}

/// The name in `pub name: Type,` or in `Variant name = default;`.
fn limit(line: &str) -> Option<&str> {
    let (head, _) = line.split_once([':', '=']).filter(|_| !line.trim_start().starts_with("//"))?;
    head.split_whitespace().last()
}

fn numeric_constant(line: &str) -> Option<&str> {
    let (visibility, rest) = line.trim_start().split_once("const ")?;
    let (name, kind) = rest.split('=').next()?.split_once(": ")?;
    let is_item = (visibility.is_empty() || visibility.starts_with("pub")) && !visibility.contains('<');
    let mut words = kind.split(|letter: char| !letter.is_alphanumeric());
    let is_number = words.any(|word| NUMBERS.split(' ').any(|number| number == word)) && !kind.contains("[u8");
    (is_item && is_number && !name.contains(' ')).then_some(name)
}

/// Where the list differs from the source tree of this program, or claims a goal that is not reached.
pub fn defects(is_reached: impl Fn(&str) -> bool) -> Result<Vec<String>, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("`sim/` is inside the workspace");
    let mut sources = Sources::default();
    SEARCHED.iter().try_for_each(|folder| sources.read(root, folder))?;
    let list = fs::read_to_string(root.join(LIST)).map_err(|error| format!("cannot read {LIST}: {error}"))?;
    Ok(compare(&list, sources, is_reached))
}

fn compare(list: &str, Sources { mut numbers, tests }: Sources, is_reached: impl Fn(&str) -> bool) -> Vec<String> {
    let mut defects = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some(((file, names), claim)) =
            line.split_once(": ").and_then(|(subject, claim)| Some((subject.split_once(' ')?, claim)))
        else {
            defects.push(format!("not a line of the list: {line}"));
            continue;
        };
        for name in names.split(' ') {
            let number = format!("{file} {name}");
            if !numbers.remove(&number) {
                defects.push(format!("{number} is gone, or listed twice"));
            }
            let prefix = if file.starts_with("runtime/gateway/") { "gateway_" } else { "" };
            let lowered = format!("limit_reached:{prefix}{name}");
            let seeds = |goal| (!is_reached(goal)).then(|| format!("no seed crosses {number}: none reaches {goal}"));
            defects.extend(match claim.split_once(' ') {
                Some(("test", test)) => (!tests.contains(test)).then(|| format!("{number}: there is no test {test}")),
                Some(("seeds", goal)) => seeds(goal),
                None if claim == "lowered" => seeds(&lowered),
                None if REASONS.contains(&claim) => None,
                _ => Some(format!("{number}: `{claim}` is no claim")),
            });
        }
    }
    defects.extend(numbers.iter().map(|number| format!("{number} is not listed")));
    defects
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use iosdb_sim::{Counter, internals::coverage};

    #[test]
    fn the_list_of_thresholds_matches_the_source() {
        let counters = Counter::ALL.iter().map(|counter| counter.name().to_string());
        let goals: BTreeSet<String> = coverage::all().map(|(name, _)| name).chain(counters).collect();
        let defects = defects(|goal| goals.contains(goal)).unwrap();
        assert!(defects.is_empty(), "{LIST}:\n{}", defects.join("\n"));
    }

    #[test]
    fn each_rule_of_the_list_fires() {
        let source = "const A: u8 = 1;\npub(crate) const B: (Span, Span) =\n    pub const C: usize = 1;\n\
                      const D: u64 = 1;\nconst E: u64 = 1;\nconst F: u64 = 1;\nconst MAGIC: [u8; 4] = x;\n\
                      pub const fn f(a: u8) {}\nlimits! {\n    /// So: many.\n    Low low = 1;\n}\n\
                      pub struct Durations {\n    pub long: Span,\n}\npub struct Other {\n    pub other: u8,\n}\n\
                      mod tests {\nconst T: u8 = 1;\n#[test]\nfn crosses() {}\nfn helper() {}\n}\n";
        let mut sources = Sources::default();
        sources.add("core/src/a.rs", source);
        sources.add("core/src/tests/b.rs", source);
        let list = "# A comment.\n@ A GONE: format\n@ B: test crosses\n@ C: test helper\n@ D: seeds reached\n\
                    @ E: seeds missed\n@ low: lowered\n@ A: surely\n@ F";
        let defects = compare(&list.replace('@', "core/src/a.rs"), sources, |goal| goal == "reached");
        expect![[r#"
            @ GONE is gone, or listed twice
            @ C: there is no test helper
            no seed crosses @ E: none reaches missed
            no seed crosses @ low: none reaches limit_reached:low
            @ A is gone, or listed twice
            @ A: `surely` is no claim
            not a line of the list: @ F
            @ F is not listed
            @ long is not listed"#]]
        .assert_eq(&defects.join("\n").replace("core/src/a.rs", "@"));
    }
}
