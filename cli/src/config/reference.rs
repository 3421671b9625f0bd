//! Generates the reference in `docs/configuration.md` from the table of settings.

use super::{
    ClusterFile,
    settings::{Draft, Setting, in_section, sections},
};

/// The rest of the page is written by `UPDATE_EXPECT=1 cargo test -p iosdb reference`.
const HEADING: &str = "\n## All settings\n";

/// The bounds that the core sets, from its errors for extreme values.
fn bounds(setting: &Setting) -> Vec<String> {
    const PHRASES: [(&str, &str); 3] =
        [(": must be ", ""), (" is not within ", "from "), (" is below the shortest, ", "at least ")];
    let bound = |value| {
        let variable = [(setting.variable(), String::from(value))];
        let error = ClusterFile::parse_with("", &super::single_member_file(), &variable).err()?.message;
        let (subject, bound) = PHRASES.iter().find_map(|(phrase, prefix)| {
            error.split_once(phrase).map(|(subject, rest)| (subject, format!("{prefix}{rest}")))
        })?;
        // A heartbeat that is too long is an error about the election timeout.
        (subject.contains(setting.key) && !subject.contains(" in [")).then_some(bound)
    };
    let extremes = ["0", "4294967295", "9223372036854775807", "9999999s", "0s/0ppm"];
    let mut bounds: Vec<String> = extremes.into_iter().filter_map(bound).collect();
    bounds.dedup();
    bounds
}

fn row(setting: &Setting) -> String {
    let draft = Draft::default();
    let default = match (setting.write)(&draft) {
        Some(_) if setting.section == "member" => "required".to_owned(),
        Some(value) => format!("`{value}`"),
        None => String::new(),
    };
    let expected = (setting.expected)(&draft);
    // The page explains these types once.
    let plain = ["a whole number,", "a size,", "a duration in"].into_iter().find(|it| expected.starts_with(it));
    let expected = plain.map_or(expected.as_str(), |it| it.trim_end_matches(',').trim_end_matches(" in"));
    let values = [vec![expected.to_owned()], bounds(setting)].concat().join("; ");
    format!("| `{}` | {default} | {values} | {} |\n", setting.key, setting.description.trim())
}

#[test]
fn page_lists_every_setting() {
    let page = include_str!("../../../docs/configuration.md");
    let mut text = page.split_once(HEADING).expect("the page has the heading").0.to_owned() + HEADING;
    for section in sections() {
        let title = if section == "member" { "[member]" } else { section };
        text += &format!("\n### `[{title}]`\n| key | default | value | meaning |\n| --- | --- | --- | --- |\n");
        text.extend(in_section(section).map(row));
    }
    expect_test::expect_file!["../../../docs/configuration.md"].assert_eq(&text);
}
