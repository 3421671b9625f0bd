//! A scenario as lines of text that can be removed and changed.
//!
//! Shrinking works on the text for two reasons. The text leaves out default values, so removing a token resets a
//! setting to its default. And people will read the text, so it should be as short as possible. A candidate need not be
//! a valid scenario; parsing shows whether it is.

use crate::scenario::Scenario;
use iosdb_core::Nanos;
use std::ops::Range;

/// The number of header lines at the start of every scenario. They are never removed.
const HEADER_LINES: usize = 2;

/// The lines of a scenario.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    lines: Vec<String>,
}

/// The length of a scenario's text. Sizes are compared by lines first, then by words, then by characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Size {
    /// The number of lines, including the seed and other directives.
    pub lines: usize,
    /// The number of words, separated by whitespace.
    pub words: usize,
    /// The number of bytes, without line breaks.
    pub characters: usize,
}

impl Candidate {
    pub(crate) fn of(scenario: &Scenario) -> Self {
        Self { lines: scenario.to_string().lines().map(str::to_string).collect() }
    }

    /// Parses the candidate; `None` if it is not a valid scenario.
    pub(crate) fn read(&self) -> Option<Scenario> {
        self.lines.iter().map(|line| format!("{line}\n")).collect::<String>().parse().ok()
    }

    pub(crate) fn size(&self) -> Size {
        let words = self.lines.iter().map(|line| line.split_whitespace().count()).sum();
        Size { lines: self.lines.len(), words, characters: self.lines.iter().map(String::len).sum() }
    }

    /// The positions of lines that may be removed: all except the header, `seed`, `run` and `lifecycle`.
    pub(crate) fn removable_lines(&self) -> Vec<usize> {
        let is_removable = |position: &usize| {
            !["seed ", "run ", "lifecycle"].iter().any(|name| self.lines[*position].starts_with(name))
        };
        (HEADER_LINES..self.lines.len()).filter(is_removable).collect()
    }

    /// The positions of the lines with settings. These lines precede the plan of faults and operations.
    pub(super) fn setting_lines(&self) -> Vec<usize> {
        let directives =
            ["cluster ", "network ", "client-network ", "order ", "disk ", "processor ", "clocks ", "workload "];
        let has_settings = |line: &String| directives.iter().any(|name| line.starts_with(name));
        (0..self.lines.len()).filter(|position| has_settings(&self.lines[*position])).collect()
    }

    pub(crate) fn without_lines(&self, removed: &[usize]) -> Self {
        let remaining = self.lines.iter().enumerate().filter(|(position, _)| !removed.contains(position));
        Self { lines: remaining.map(|(_, line)| line.clone()).collect() }
    }

    pub(super) fn tokens(&self, line: usize) -> Vec<&str> {
        self.lines[line].split(' ').collect()
    }

    pub(crate) fn line(&self, position: usize) -> &str {
        &self.lines[position]
    }

    pub(super) fn line_count(&self) -> usize {
        self.lines.len()
    }

    /// A copy in which `line` lacks the tokens at the positions `removed`. If only the directive's name remains, the
    /// whole line is removed.
    pub(super) fn without_tokens(&self, line: usize, removed: Range<usize>) -> Self {
        let mut tokens = self.tokens(line);
        tokens.drain(removed);
        if tokens.len() <= 1 { self.without_lines(&[line]) } else { self.with_line(line, tokens.join(" ")) }
    }

    pub(super) fn with_token(&self, line: usize, position: usize, new: &str) -> Self {
        let mut tokens = self.tokens(line);
        tokens[position] = new;
        self.with_line(line, tokens.join(" "))
    }

    fn with_line(&self, line: usize, text: String) -> Self {
        let mut lines = self.lines.clone();
        lines[line] = text;
        Self { lines }
    }

    /// A copy with `key=value` set in the line of `directive`. The line is added if it is missing.
    pub(super) fn with_setting(&self, directive: &str, key: &str, value: &str) -> Self {
        let setting = format!("{key}={value}");
        let prefix = format!("{directive} ");
        let Some(line) = self.lines.iter().position(|line| line.starts_with(&prefix)) else {
            let mut lines = self.lines.clone();
            lines.insert(HEADER_LINES, prefix + &setting);
            return Self { lines };
        };
        let key = format!("{key}=");
        match self.tokens(line).iter().position(|token| token.starts_with(&key)) {
            Some(position) => self.with_token(line, position, &setting),
            None => self.with_line(line, format!("{} {setting}", self.lines[line])),
        }
    }

    /// A copy in which the line `text` replaces the existing line with the same directive.
    pub(super) fn with_directive(&self, text: String) -> Self {
        let name = format!("{} ", text.split(' ').next().unwrap_or_default());
        let mut lines: Vec<String> = self.lines.iter().filter(|line| !line.starts_with(&name)).cloned().collect();
        lines.push(text);
        Self { lines }
    }

    /// A copy without the member or client that has the number `removed`. `kind` is `n` for a member, `c` for a client.
    /// Members or clients with higher numbers are renumbered. Any line or token that refers to the removed member or
    /// client is dropped.
    pub(super) fn without_endpoint(&self, kind: char, removed: u8) -> Self {
        let lines = self.lines.iter().enumerate().filter_map(|(position, line)| match position {
            0..HEADER_LINES => Some(line.clone()),
            _ => line_without_endpoint(line, kind, removed),
        });
        Self { lines: lines.collect() }
    }
}

fn line_without_endpoint(line: &str, kind: char, removed: u8) -> Option<String> {
    let others =
        |list: &str| list.split(',').filter_map(|entry| renumbered(entry, kind, removed)).collect::<Vec<_>>().join(",");
    let mut tokens: Vec<String> = Vec::new();
    for token in line.split(' ') {
        match renumbered(token, kind, removed) {
            Some(token) => tokens.push(token),
            // The token names the removed member or client. If the mention is in a list, only that entry is dropped.
            None if token.starts_with("core=") => tokens.push(format!("core={}", others(&token["core=".len()..]))),
            None if token.starts_with("roles=") && line.starts_with("cluster ") => {
                let roles = others(&token["roles=".len()..]);
                tokens.extend((!roles.is_empty()).then(|| format!("roles={roles}")));
            }
            None if has_token(line, "partition") || line.starts_with("clocks ") => {}
            // A list of links also loses only that entry. Any other mention, such as one in the condition of a `when`
            // line, drops the whole line.
            None if token.contains('>') && is_link_list(line) => {}
            None => return None,
        }
    }
    let text = tokens.join(" ");
    let is_partition = has_token(line, "partition");
    let has_empty_group = is_partition && (text.contains("| |") || text.contains("partition |") || text.ends_with('|'));
    let has_no_links = is_link_list(line) && !text.contains('>');
    (!has_empty_group && !has_no_links && (tokens.len() > 1 || text == line)).then_some(text)
}

fn has_token(line: &str, keyword: &str) -> bool {
    line.split(' ').any(|token| token == keyword)
}

/// Whether a line has the fault `cut` or `clog`. Both take a list of links.
fn is_link_list(line: &str) -> bool {
    has_token(line, "cut") || has_token(line, "clog")
}

/// Renumbers the members or clients that a token names; `None` if the token names the removed member or client.
fn renumbered(token: &str, kind: char, removed: u8) -> Option<String> {
    let mut text = String::new();
    let mut rest = token;
    while let Some(at) = rest.find(kind) {
        let digits = rest[at + 1..].bytes().take_while(u8::is_ascii_digit).count();
        let before = &rest[..at];
        let after = &rest[at + 1 + digits..];
        let number: Option<u8> = rest[at + 1..at + 1 + digits].parse().ok();
        let stands_alone = !before.ends_with(|last: char| last.is_ascii_alphanumeric())
            && !after.starts_with(|first: char| first.is_ascii_alphabetic());
        text.push_str(before);
        match number.filter(|_| stands_alone) {
            Some(number) if number == removed => return None,
            Some(number) => text.push_str(&format!("{kind}{}", number - u8::from(number > removed))),
            None => text.push_str(&rest[at..at + 1 + digits]),
        }
        rest = after;
    }
    text.push_str(rest);
    Some(text)
}

/// Simpler values for a token, simplest first: a range becomes a single value, and a time or a number is rounded down.
pub(super) fn simpler_values(token: &str) -> Vec<String> {
    let (key, value) = token.split_once('=').map_or(("", token), |(key, value)| (key, value));
    let prefix = if key.is_empty() { String::new() } else { format!("{key}=") };
    let mut found = Vec::new();
    if let Some((low, high)) = value.split_once("..") {
        found.extend([low, high].iter().flat_map(|end| round(end)).chain([low.to_string(), high.to_string()]));
        if let (Some(low), Some(high)) = (round(low).first(), round(high).first()) {
            found.push(format!("{low}..{high}"));
        }
    } else {
        found.extend(round(value));
    }
    found.retain(|new| new != value);
    found.into_iter().map(|value| prefix.clone() + &value).collect()
}

/// Up to two roundings of a time or a number: down to one significant digit, and down to two significant digits.
fn round(text: &str) -> Vec<String> {
    if let Ok(duration) = crate::scenario::parse::duration(text) {
        return roundings(duration.0).map(|nanos| Nanos(nanos).to_string()).collect();
    }
    match text.parse::<u64>() {
        Ok(number) if number > 9 => roundings(number).map(|number| number.to_string()).collect(),
        _ => Vec::new(),
    }
}

fn roundings(number: u64) -> impl Iterator<Item = u64> {
    let magnitude = number.max(1).ilog10();
    let keep_digits = move |digits: u32| {
        let unit = 10u64.pow((magnitude + 1).saturating_sub(digits));
        number / unit * unit
    };
    [keep_digits(1), keep_digits(2)].into_iter().filter(move |rounded| *rounded != number && *rounded > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate_of(text: &str) -> Candidate {
        Candidate { lines: text.lines().map(str::to_string).collect() }
    }

    fn text(candidate: &Candidate) -> String {
        candidate.lines.join("\n")
    }

    #[test]
    fn candidate_round_trips() {
        for seed in 0..50 {
            let scenario = crate::generator::generate(&Default::default(), crate::generator::Profile::Service, seed);
            assert_eq!(Candidate::of(&scenario).read(), Some(scenario));
        }
    }

    #[test]
    fn removing_a_member_removes_its_lines_and_renumbers_the_others() {
        let before = candidate_of(
            "ios-scenario 1\nexpect ok\ncluster nodes=4\nclocks n1=5 n3=7\nat 1ms crash n1 power\nat 2ms cut n0>n2\n\
             at 3ms partition n0 n1 | n2 n3\nat 4ms partition n1 | n2\nat 5ms c0 put n1x n10\n\
             when n2 sends Accept to=n1 crash it power\nwhen n3 leads view=2.n3 heal\nliveness core=n0,n1,n3 within=2s",
        );
        let after = "ios-scenario 1\nexpect ok\ncluster nodes=4\nclocks n2=7\nat 2ms cut n0>n1\n\
                     at 3ms partition n0 | n1 n2\nat 5ms c0 put n1x n9\nwhen n2 leads view=2.n2 heal\n\
                     liveness core=n0,n2 within=2s";
        assert_eq!(text(&before.without_endpoint('n', 1)), after);
        let before =
            candidate_of("ios-scenario 1\nexpect ok\nat 1ms c1 put c2 v\nafter c1.2 c0 get k\nafter c2.3 crash c2");
        assert_eq!(
            text(&before.without_endpoint('c', 0)),
            "ios-scenario 1\nexpect ok\nat 1ms c0 put c1 v\nafter c1.3 crash c1"
        );
    }

    #[test]
    fn removing_a_member_keeps_the_other_links_of_a_list() {
        let before = candidate_of(
            "ios-scenario 1\nexpect ok\norder slow-link n1>n2 4ms\nat 1ms cut n0>n1 n0>n2 for=2ms times=3 gap=1ms\n\
             at 1ms clog n1>c0\nwhen n2 sends Accept clog n1>n2 n2>n0",
        );
        let after = "ios-scenario 1\nexpect ok\nat 1ms cut n0>n1 for=2ms times=3 gap=1ms\n\
                     when n1 sends Accept clog n1>n0";
        assert_eq!(text(&before.without_endpoint('n', 1)), after);
    }

    #[test]
    fn removing_a_member_keeps_the_other_roles_and_settings() {
        let with_roles = |roles: &str| format!("ios-scenario 1\nexpect ok\ncluster{roles} window=1");
        let before = candidate_of(&with_roles(" roles=n1:reader,n3:preferred"));
        assert_eq!(text(&before.without_endpoint('n', 1)), with_roles(" roles=n2:preferred"));
        assert_eq!(text(&before.without_endpoint('n', 3).without_endpoint('n', 1)), with_roles(""));
    }

    #[test]
    fn settings_are_removed_changed_and_added() {
        let before = candidate_of("ios-scenario 1\nexpect ok\ncluster nodes=5 window=1\nrun 2s");
        assert_eq!(text(&before.without_tokens(2, 1..2)), "ios-scenario 1\nexpect ok\ncluster window=1\nrun 2s");
        assert_eq!(text(&before.without_tokens(2, 1..3)), "ios-scenario 1\nexpect ok\nrun 2s");
        let after = before.with_setting("cluster", "nodes", "3").with_setting("workload", "ops", "9");
        assert_eq!(text(&after), "ios-scenario 1\nexpect ok\nworkload ops=9\ncluster nodes=3 window=1\nrun 2s");
        assert_eq!(text(&before.with_directive("run 1s".into())).lines().last(), Some("run 1s"));
    }

    #[test]
    fn values_are_rounded() {
        assert_eq!(simpler_values("1334900us"), ["1s", "1300ms"]);
        assert_eq!(simpler_values("drop=6113"), ["drop=6000", "drop=6100"]);
        assert_eq!(simpler_values("delay=2ms..9ms"), ["delay=2ms", "delay=9ms"]);
        assert_eq!(simpler_values("in=16us"), ["in=10us"]);
        assert!(
            simpler_values("nth=4").is_empty() && simpler_values("n1").is_empty() && simpler_values("1s").is_empty()
        );
    }
}
