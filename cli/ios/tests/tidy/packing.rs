//! Rejects statements that assign several unrelated variables through a tuple or an array.
//!
//! The rule works on tokens instead of a syntax tree, so that it also sees statements inside macros.

use crate::tree::Tree;

struct Token<'a> {
    text: &'a str,
    line: usize,
}

/// Reports `let (a, b) = (x, y);` and `(a, b) = (x, y);`, and the same with arrays. Swaps and rotations are allowed.
pub fn packed_statements(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in tree.files_with_suffix(".rs") {
        let tokens = tokenize(text);
        for start in 1..tokens.len() {
            if is_packed(tokens[start - 1].text, &tokens[start..]) {
                let line = tokens[start].line;
                problems.push(format!("{path}:{line}: assigns several values at once; write one statement for each"));
            }
        }
    }
    problems
}

/// Whether `tokens` begin with the left-hand side of a packed statement. `previous` is the token before them.
fn is_packed(previous: &str, tokens: &[Token]) -> bool {
    if !matches!(previous, "let" | ";" | "{" | "}" | "=>" | "|") {
        return false;
    }
    let Some((mut targets, mut rest)) = split_list(tokens) else { return false };
    if previous == "let" && rest.first().is_some_and(|token| token.text == ":") {
        let Some((_, after_type)) = split_list(&rest[1..]) else { return false };
        rest = after_type;
    }
    let [Token { text: "=", .. }, right_side @ ..] = rest else { return false };
    let Some((mut values, rest)) = split_list(right_side) else { return false };

    // Any other token means that the pattern is refutable, as in `let ... else` and `if let`, or that the list is
    // only the start of the value, as in `[x, y].map(f)`.
    let ends_statement = rest.first().is_some_and(|token| matches!(token.text, ";" | "," | "}" | ")"));
    if !ends_statement || values.len() < 2 {
        return false;
    }

    // A swap or a rotation has the same elements on both sides.
    targets.sort();
    values.sort();
    targets != values
}

/// Splits the tuple or array at the start of `tokens` into its elements, without `mut`. Also returns the tokens that
/// follow it.
fn split_list<'a>(tokens: &'a [Token<'a>]) -> Option<(Vec<String>, &'a [Token<'a>])> {
    if !matches!(tokens.first()?.text, "(" | "[") {
        return None;
    }
    let mut elements = vec![String::new()];
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate().skip(1) {
        match token.text {
            ")" | "]" if depth == 0 => {
                elements.retain(|element| !element.is_empty());
                return Some((elements, &tokens[index + 1..]));
            }
            "," if depth == 0 => {
                elements.push(String::new());
                continue;
            }
            "mut" => continue,
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        elements.last_mut()?.push_str(token.text);
    }
    None
}

/// Splits Rust source into tokens, and drops whitespace and comments.
fn tokenize(source: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = source;
    let mut line = 1;
    while !rest.is_empty() {
        let (text, after) = rest.split_at(token_length(rest).unwrap_or(rest.len()));
        if text.starts_with(char::is_whitespace) || text.starts_with('/') && text.len() > 1 {
            line += text.matches('\n').count();
        } else {
            tokens.push(Token { text, line });
            if text.ends_with(['"', '#']) {
                line += text.matches('\n').count();
            }
        }
        rest = after;
    }
    tokens
}

/// The length in bytes of the first token of `source`, or `None` if it extends to the end.
fn token_length(source: &str) -> Option<usize> {
    match source.as_bytes() {
        [b'/', b'/', ..] => source.find('\n'),
        [b'/', b'*', ..] => Some(source.find("*/")? + 2),
        [b'=', b'=' | b'>', ..] => Some(2),
        [b'"', ..] | [b'\'', b'\\', ..] => quoted_length(source),
        // Without the closing quote, this is a lifetime or a label.
        [b'\'', ..] if source.chars().nth(2) == Some('\'') => quoted_length(source),
        [b' ' | b'\n', ..] => source.bytes().position(|byte| !byte.is_ascii_whitespace()),
        [b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_', ..] => {
            let length = source.bytes().position(|byte| !byte.is_ascii_alphanumeric() && byte != b'_')?;
            let (word, rest) = source.split_at(length);
            if !matches!(word, "r" | "br" | "cr") || !rest.trim_start_matches('#').starts_with('"') {
                return Some(length);
            }
            let (hashes, content) = rest.split_once('"')?;
            let (_, after_string) = content.split_once(&format!("\"{hashes}"))?;
            Some(source.len() - after_string.len())
        }
        _ => source.chars().next().map(char::len_utf8),
    }
}

/// The length in bytes of the string or character literal at the start of `source`.
fn quoted_length(source: &str) -> Option<usize> {
    let bytes = source.as_bytes();
    let mut index = 1;
    while *bytes.get(index)? != bytes[0] {
        index += if bytes[index] == b'\\' { 2 } else { 1 };
    }
    Some(index + 1)
}

fn check_body(body: &str) -> Vec<String> {
    packed_statements(&Tree::synthetic(&[("a.rs", &format!("fn f() {{\n{body}\n}}\n"))]))
}

#[test]
fn the_workspace_has_no_packed_statements() {
    let problems = packed_statements(&Tree::of_this_workspace());
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn packed_statements_are_rejected() {
    for body in [
        "let (a, mut b) = (x, y);",
        "let (a, b): (u8, Vec<u8>) = (\nf(1, 2),\nVec::new(),\n);",
        "let (a, (b, c)) = (x, pair());",
        "let [a, b] = [x, y];",
        "(self.a, self.b) = (x, y)",
        "(a, b) = (b, a + b);",
        "match x { 1 => (a, b) = (x, y), _ => {} }",
        "items.for_each(|x| (a, b) = (x, y));",
        "select! { x = f() => (a, b) = (x, y), }",
        "let c: &'static char = &'\"'; let (a, b) = (\"\\\")\", r#\"\")\"#);",
    ] {
        assert_eq!(
            check_body(body),
            ["a.rs:2: assigns several values at once; write one statement for each"],
            "{body}"
        );
    }
}

#[test]
fn real_tuples_swaps_and_refutable_patterns_are_accepted() {
    for body in [
        "let (a, b) = pair();",
        "let pair = (x, y);",
        "let [a, b] = [x, y].map(f);",
        "let [a, b] = [0; 2];",
        "(self.a, self.b) = (self.b, self.a);",
        "let (mut a, b, c) = (b, c, a);",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "if let (Some(a), Some(b)) = (x, y) {}",
        "(a, b) == (x, y)",
        "grid[a] = (x, y);",
        "// let (a, b) = (x, y);",
        "f(\"let (a, b) = (x, y);\");",
    ] {
        assert_eq!(check_body(body), Vec::<String>::new(), "{body}");
    }
}
