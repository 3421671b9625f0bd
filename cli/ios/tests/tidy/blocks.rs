//! The rules for commands in Markdown pages. A test runs each code block, or a comment above the block says why no test
//! does. A command within a sentence is not run, but it must exist.

use crate::{pages::backticked, tree::Tree};

/// A unit test generates this page from the definition of the command line.
pub const REFERENCE: &str = "docs/reference/commands.md";
/// Blocks in these languages hold files or output. Such a block contains a command only if a line starts with `$ `.
const DATA_LANGUAGES: [&str; 5] = ["text", "toml", "ini", "yaml", "json"];
/// Things that a block may need, but that the test machines lack.
const NEEDS: [&str; 3] = ["systemd", "a kubelet", "the internet"];

/// Checks each code block that holds a command or a program. Each such block must be run by a test, unless the test
/// machines cannot run it. So the line above the block must be one of these marker comments:
/// - `<!-- test: NAME -->`, where NAME is the path of a script, or a test function whose file mentions the page;
/// - `<!-- needs: WHAT -->`, where WHAT is one of [`NEEDS`].
pub fn marked_blocks(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    let tests = tests(tree);
    let is_test_of = |test: &str, page: &str| tests.iter().any(|(name, file)| *name == test && file.contains(page));
    for (page, text) in tree.files_with_suffix(".md") {
        for (number, line_above) in command_blocks(text) {
            let marker = line_above.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" -->")?.split_once(": "));
            let problem = match marker {
                Some(("test", test)) if tree.files.contains_key(test) || is_test_of(test, page) => continue,
                Some(("test", test)) => format!("{test} is neither a script, nor a test whose file names this page"),
                Some(("needs", requirement)) if NEEDS.contains(&requirement) => continue,
                Some(("needs", requirement)) => format!("needs {requirement}, which is none of {NEEDS:?}"),
                _ => "no test claims this block; see \"Pages\" in CONTRIBUTING.md".to_owned(),
            };
            problems.push(format!("{page}:{number}: {problem}"));
        }
    }
    problems
}

/// For each block that holds a command or a program, returns the block's first line number and the text of the line
/// above the block.
fn command_blocks(text: &str) -> Vec<(usize, &str)> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let fences: Vec<usize> = (0..lines.len()).filter(|index| lines[*index].starts_with("```")).collect();
    let has_commands = |[start, end]: &&[usize; 2]| {
        !DATA_LANGUAGES.contains(&&lines[*start][3..]) || lines[*start..*end].iter().any(|line| line.starts_with("$ "))
    };
    let blocks = fences.as_chunks().0.iter().filter(has_commands);
    blocks.map(|[start, _]| (start + 1, lines[start.saturating_sub(1)])).collect()
}

/// The name of each test function, with the text of its file.
fn tests(tree: &Tree) -> Vec<(&str, &str)> {
    let names = |(_, text)| {
        let functions = str::split(text, "#[test]\n").skip(1);
        functions.filter_map(move |rest| Some((rest.split_once("fn ")?.1.split_once('(')?.0, text)))
    };
    tree.files_with_suffix(".rs").flat_map(names).collect()
}

/// Checks each `ios ...` that a page mentions between backticks: [`REFERENCE`] must list its subcommands and its long
/// options.
pub fn mentioned_commands(tree: &Tree) -> Vec<String> {
    let reference = tree.files.get(REFERENCE).map_or("", String::as_str);
    // The changelog names removed commands.
    let pages = tree.files_with_suffix(".md").filter(|(page, _)| *page != "CHANGELOG.md");
    let mut problems = Vec::new();
    for (page, text) in pages {
        for command in backticked(text).filter(|code| code.starts_with("ios ")) {
            let unknown = unknown_token(reference, command);
            problems
                .extend(unknown.map(|token| format!("{page}: mentions `{command}`, but {REFERENCE} lacks {token}")));
        }
    }
    problems
}

/// The first subcommand or long option in `command` that the text of the reference page does not list.
fn unknown_token<'a>(reference: &str, command: &'a str) -> Option<&'a str> {
    let section = |heading: &str| reference.split_once(&format!("# {heading}\n"))?.1.split("\n#").next();
    let arguments = command.split_whitespace().skip(1).take_while(|argument| !["--", "|"].contains(argument));
    let mut path = "ios".to_owned();
    let mut own_section = "";
    for argument in arguments.clone().take_while(|argument| argument.starts_with(char::is_lowercase)) {
        path = format!("{path} {argument}");
        match section(&path) {
            Some(text) => own_section = text,
            None if own_section.is_empty() || own_section.contains("<COMMAND>\n") => return Some(argument),
            None => break,
        }
    }
    let listed_options = format!("{own_section}{} --help --version", section("Global options").unwrap_or_default());
    let is_listed = |option| {
        listed_options
            .split(|letter: char| !letter.is_alphanumeric() && letter != '-')
            .any(|listed_option| listed_option == option)
    };
    let mut options = arguments.filter_map(|argument| argument.trim_matches(['[', ']']).split('=').next());
    options.find(|argument| argument.starts_with("--") && !is_listed(*argument))
}
