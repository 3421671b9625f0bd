//! Generates the list of settings in `docs/configuration.md`. Keys, defaults and bounds come from the parser and its
//! errors, meanings from the doc comments of the fields, so the page cannot differ from the code.

use super::ClusterFile;
use iosdb_core::time::Span;

/// The rest of the page is written by `UPDATE_EXPECT=1 cargo test -p iosdb reference`.
const HEADING: &str = "\n## All settings\n";

const CONFIGURATION: &str = include_str!("../../../core/src/configuration.rs");
const OPTIONS: &str = include_str!("../../../core/src/options.rs");
const JOURNAL: &str = include_str!("../../../core/src/journal/options.rs");
const LIMITS: &str = include_str!("../../../runtime/src/clients/table.rs");
const TLS: &str = include_str!("../../../runtime/net/src/tls/mod.rs");
const FILE: &str = include_str!("mod.rs");
const MEMBERS: &str = include_str!("members.rs");
const VALUES: &str = include_str!("values.rs");

const MEMBER: [&str; 4] = ["[[member]]", "id = 0", "peer = \"h:1\"", "client = \"h:2\""];

/// The unit of a whole number is the first of these words in its documentation.
const UNITS: [&str; 8] = ["bytes", "batches", "requests", "reads", "records", "indexes", "connections", "levels"];

const SECTIONS: [(&str, &str); 6] = [
    ("member", "`[[member]]`, one table for each member"),
    ("cluster", "`[cluster]`, the same for all members, and only read when the cluster is founded"),
    ("node", "`[node]`, which may differ between members, as may all sections below"),
    ("timing", "`[timing]`"),
    ("journal", "`[journal]`"),
    ("unsafe", "`[unsafe]`, for tests and benchmarks"),
];

/// The source, the type and the field with the documentation of a key.
fn field<'k>(section: &str, key: &'k str) -> (&'static str, &'static str, &'k str) {
    match (section, key) {
        ("cluster", _) => (CONFIGURATION, "struct ConfigurationDraft", key),
        ("node", "max_state_bytes" | "replace" | "replace_after" | "etcd_version") => (FILE, "struct ClusterFile", key),
        ("node", "clients_max") => (LIMITS, "struct ClientLimits", "connections"),
        ("node", "clients_memory" | "clients_idle") => (LIMITS, "struct ClientLimits", &key["clients_".len()..]),
        ("node", "etcd_certificate" | "etcd_key" | "etcd_client_ca") => (TLS, "struct TlsFiles", &key["etcd_".len()..]),
        ("member", "listen_peer" | "listen_client" | "listen_http" | "listen_etcd" | "listen_metrics") => {
            (MEMBERS, "struct Listen", &key["listen_".len()..])
        }
        ("member", _) => (MEMBERS, "struct Member", key),
        ("journal", "persistence") => (FILE, "struct ClusterFile", key),
        ("journal", _) => (JOURNAL, "struct JournalOptions", key),
        ("unsafe", "persistence") => (VALUES, "struct UnsafePersistence", ""),
        ("unsafe", "forget") => (JOURNAL, "enum Persistence", "None"),
        _ => (OPTIONS, "struct Options", key),
    }
}

/// The doc comment of a field, of a variant, or, without either, of the type itself.
fn documentation((source, of, field): (&str, &str, &str)) -> String {
    let lines: Vec<&str> = source.lines().map(|line| line.trim().trim_start_matches("pub ")).collect();
    let is_type = |line: &&str| line.strip_prefix(of).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric));
    let begin = lines.iter().position(is_type).expect("the type exists");
    let is_field = |line: &&str| line.starts_with(&format!("{field}:")) || *line == format!("{field},");
    let end = if field.is_empty() { 0 } else { lines[begin..].iter().position(is_field).expect("the field exists") };
    let comment = lines[..begin + end].iter().rev().map_while(|line| line.strip_prefix("/// "));
    let comment: Vec<&str> = comment.collect::<Vec<_>>().into_iter().rev().collect();
    assert!(!comment.is_empty(), "{of} {field}: needs documentation, which users read in docs/configuration.md");
    comment.join(" ").replace("[`", "`").replace("`]", "`")
}

/// The error for a file in which `key` has this value.
fn refusal(section: &str, key: &str, value: &str) -> Option<String> {
    let member = MEMBER.iter().filter(|line| section != "member" || !line.starts_with(&format!("{key} ")));
    let mut text: String = member.map(|line| format!("{line}\n")).collect();
    if section != "member" {
        text += &format!("[{section}]\n");
    }
    ClusterFile::parse("", &format!("{text}{key} = {value}\n")).err().map(|error| error.message)
}

/// What the parser demands of a value: its type, or the bounds that errors name for extreme values.
fn demands(section: &str, key: &str) -> String {
    const PHRASES: [(&str, &str); 4] = [
        (" must be ", ""),
        (" is not within ", "from "),
        (" go from ", "from "),
        (" is below the shortest, ", "at least "),
    ];
    let demand = |value| {
        let error = refusal(section, key, value)?;
        let (subject, demand) = PHRASES.iter().find_map(|(phrase, stands_for)| {
            let (subject, rest) = error.split_once(phrase)?;
            Some((subject, format!("{stands_for}{rest}")))
        })?;
        // A heartbeat that is too long is an error about the election timeout.
        subject.contains(key).then_some(demand)
    };
    let kind = demand("{}").expect("no value is a table");
    let extremes = ["0", "64", "4294967295", "9223372036854775807", "'0s'", "'9999999s'", "'0s/0ppm'"];
    let bounds = extremes.into_iter().filter_map(demand).filter(|bound| !bound.starts_with(&kind));
    let mut bounds: Vec<String> = bounds.collect();
    bounds.dedup();
    let is_plain = ["a whole number", "a duration", "a size"].iter().any(|plain| kind.starts_with(plain));
    if bounds.is_empty() || !is_plain {
        bounds.insert(0, kind);
    }
    bounds.join("; ")
}

fn reference() -> String {
    let (_, found) = ClusterFile::parse_with("", &super::single_member_file(), &[]).expect("the default is valid");
    let mut text = HEADING.to_owned();
    for (section, title) in SECTIONS {
        text +=
            &format!("\n### {title}\n| key | default | value | unit | meaning |\n| --- | --- | --- | --- | --- |\n");
        let unknown = refusal(section, "'?'", "0").expect("no setting has this name");
        for key in unknown.split_once("known here: ").expect("the error lists all settings").1.split(", ") {
            let default =
                found.iter().find(|found| section != "member" && found.section == section && found.key == key);
            let default = default.map_or("", |found| found.value.as_str());
            let meaning = documentation(field(section, key));
            let unit = if default.trim_matches('"').parse::<Span>().is_ok() {
                "time"
            } else if default.parse::<u64>().is_ok() {
                let words = meaning.split(|c: char| !c.is_alphabetic()).map(str::to_lowercase);
                let unit = words.filter_map(|word| UNITS.into_iter().find(|unit| *unit == word)).next();
                unit.unwrap_or_else(|| panic!("the documentation of {key} names no unit"))
            } else {
                ""
            };
            let default = if default.is_empty() { String::new() } else { format!("`{default}`") };
            text += &format!("| `{key}` | {default} | {} | {unit} | {meaning} |\n", demands(section, key));
        }
    }
    text
}

#[test]
fn the_page_lists_every_setting() {
    let page = include_str!("../../../docs/configuration.md");
    let prose = page.split_once(HEADING).map_or(page, |(prose, _)| prose);
    expect_test::expect_file!["../../../docs/configuration.md"].assert_eq(&format!(
        "{}\n{}",
        prose.trim_end(),
        reference()
    ));
}
