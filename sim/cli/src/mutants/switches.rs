//! Puts many mutants into one build, each behind a run-time switch, because a build takes minutes while a search often
//! takes only seconds.
//!
//! A function that a bug changes gets a second body, which runs while the switch of that bug is on. A bug that changes
//! anything else, such as a type or a signature, needs a build of its own.

use super::{Spec, read};
use std::{collections::BTreeMap, path::Path};

/// The path of a source file, and the module that is appended to its copy to provide the switches. The environment
/// variable `IOS_MUTANT` holds the name of the active mutant.
const SWITCH_MODULE: (&str, &str) = (
    "core/node/src/lib.rs",
    r#"
extern crate self as iosdb_core;
pub mod mutants {
    extern crate std;
    pub static ACTIVE: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
        let name = std::env::var("IOS_MUTANT").unwrap_or_default();
        super::MUTANTS.iter().position(|bug| *bug == name).expect("IOS_MUTANT names a bug of this build")
    });
}
"#,
);

/// Whether the spec changes only the bodies of functions.
pub fn is_switchable(root: &Path, spec: &Spec) -> Result<bool, String> {
    for (file, edited) in spec.edited_files(root)? {
        if !split(&read(&root.join(&file))?).into_iter().step_by(2).eq(split(&edited).into_iter().step_by(2)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the contents of the changed files for a build with all `specs`. Each spec must be
/// [switchable](is_switchable). Its position in `specs` is the number of its switch.
pub fn combine(root: &Path, specs: &[&Spec]) -> Result<BTreeMap<String, String>, String> {
    let mut versions: BTreeMap<String, Vec<(usize, String)>> = BTreeMap::new();
    for (switch, spec) in specs.iter().enumerate() {
        for (file, edited) in spec.edited_files(root)? {
            versions.entry(file).or_default().push((switch, edited));
        }
    }
    let mut files = BTreeMap::from([(SWITCH_MODULE.0.to_string(), read(&root.join(SWITCH_MODULE.0))?)]);
    for (file, versions) in versions {
        let merged = merge(&read(&root.join(&file))?, &versions);
        files.insert(file, merged);
    }
    let names: Vec<&String> = specs.iter().map(|spec| &spec.name).collect();
    *files.entry(SWITCH_MODULE.0.into()).or_default() +=
        &format!("{}const MUTANTS: &[&str] = &{names:?};\n", SWITCH_MODULE.1);
    Ok(files)
}

/// Rewrites the `original` source so that each function chooses at run time between its own body and its bodies in
/// `versions`. Each version is the number of a switch and the edited source.
fn merge(original: &str, versions: &[(usize, String)]) -> String {
    let versions: Vec<(usize, Vec<&str>)> = versions.iter().map(|(switch, text)| (*switch, split(text))).collect();
    let mut merged = String::new();
    for (position, part) in split(original).into_iter().enumerate() {
        let bodies = versions.iter().map(|(switch, parts)| (switch, parts[position])).filter(|(_, body)| *body != part);
        let branches: String = bodies
            .map(|(switch, body)| format!("if *iosdb_core::mutants::ACTIVE == {switch} {{\n{body}}} else "))
            .collect();
        merged += &if branches.is_empty() { part.to_string() } else { format!("{branches}{{\n{part}}}\n") };
    }
    merged
}

/// Splits a source file so that the parts at odd positions are the bodies of functions. It relies on the layout of
/// `rustfmt`: a body ends at the first closing brace that is indented like its `fn`.
///
/// Two kinds of function are not split. A `const fn` cannot read a switch, and with `-> impl`, two bodies would return
/// different types.
fn split(source: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut part_start = 0;
    let mut next = 0;
    while let Some(line) = source[next..].split_inclusive('\n').next() {
        let function = &source[next..];
        next += line.len();
        if let Some((head, body)) = head_and_body(function) {
            next += head.len() + body.len() - line.len();
            if !head.split_once("->").is_some_and(|(_, result)| result.contains("impl ")) {
                parts.extend([&source[part_start..next - body.len()], body]);
                part_start = next;
            }
        }
    }
    parts.push(&source[part_start..]);
    parts
}

/// If `text` begins with a function, returns the lines up to its opening brace, and the lines between its braces.
fn head_and_body(text: &str) -> Option<(&str, &str)> {
    let mut tokens = text.lines().next()?.split_whitespace();
    tokens.find(|token| !token.starts_with("pub") && *token != "async").filter(|token| *token == "fn")?;
    let head_end = ["{\n", "}\n", ";\n"].iter().filter_map(|end| text.find(end)).min()? + 2;
    let head = Some(&text[..head_end]).filter(|head| head.ends_with("{\n"))?;
    let indentation = &text[..text.len() - text.trim_start().len()];
    let body_len = text[head_end - 1..].find(&format!("\n{indentation}}}\n"))?;
    Some((head, &text[head_end..][..body_len]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    const SOURCE: &str = "\
const LIMIT: u8 = 1;
trait Counter {
    fn required(&self);
    fn empty(&self) {}
    fn provided(
        &self,
    ) -> u8 {
        if true {
            two();
        }
        3
    }
}
pub(super) const fn constant() -> u8 {
    4
}
pub fn numbers() -> impl Iterator<Item = u8> {
    5..
}
pub(super) fn last(_: impl Counter) -> u8 {
    6
}
";

    #[test]
    fn only_bugs_in_the_bodies_of_ordinary_functions_are_switchable() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a.rs"), SOURCE).unwrap();
        let switchable = ["1", "required", "two", "3", "4", "5", "last", "6"].into_iter().filter(|find| {
            let head = "about = 'a'\nhistory = 'h'\noracles = ['commit']\nseeds = 9\n[[edit]]\nfile = 'a.rs'\n";
            let spec = Spec::parse("bug", &format!("{head}find = '{find}'\nreplace = 'wrong'")).unwrap();
            is_switchable(root.path(), &spec).unwrap()
        });
        assert_eq!(switchable.collect::<Vec<_>>(), ["two", "3", "6"]);
    }

    #[test]
    fn function_gets_one_body_for_each_bug_that_changes_it() {
        assert_eq!(merge(SOURCE, &[]), SOURCE);
        let versions = [(0, SOURCE.replace('6', "60")), (7, SOURCE.replace('6', "67"))];
        let (before, after) = SOURCE.split_once("    6\n").unwrap();
        let merged = merge(SOURCE, &versions);
        expect![[r"
            if *iosdb_core::mutants::ACTIVE == 0 {
                60
            } else if *iosdb_core::mutants::ACTIVE == 7 {
                67
            } else {
                6
            }
        "]]
        .assert_eq(merged.strip_prefix(before).unwrap().strip_suffix(after).unwrap());
    }
}
