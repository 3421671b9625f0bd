//! Groups the commands by task, for `ios --help` and `docs/reference/commands.md`.

use clap::Command;

/// The heading and the commands of each group. Every command that is not hidden is in exactly one group.
pub(super) const COMMAND_GROUPS: [(&str, &[&str]); 10] = [
    ("Try Ios", &["dev", "repl"]),
    ("Read and write keys", &["get", "put", "delete", "ls", "count", "exists", "cas", "incr", "txn", "watch", "lease"]),
    ("Coordinate processes", &["lock", "semaphore", "elect", "leader", "register"]),
    ("Read the history and undo changes", &["history", "diff", "undo", "revert", "compact"]),
    ("Set up and change a cluster", &["config", "init", "serve", "etcd", "member", "cluster", "transfer"]),
    ("Control access", &["tls", "auth", "user", "role", "quota"]),
    (
        "Monitor and diagnose",
        &["status", "health", "doctor", "events", "ui", "top", "clients", "du", "inspect", "fsck"],
    ),
    ("Back up, restore and migrate", &["backup", "restore", "recover", "preflight", "export", "import"]),
    ("Plan and measure", &["quorum", "bench"]),
    ("Other commands", &["completion", "version"]),
];

/// Makes the help of `root` list its commands in groups. `clap` has only one heading for all commands, so this renders
/// the list in the order of the groups, and inserts the headings.
pub(super) fn with_grouped_help(root: Command) -> Command {
    let names = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names);
    let ordered = names.zip(0..).map(|(name, position)| {
        root.find_subcommand(name).expect("a group lists only commands").clone().display_order(position)
    });
    let list = Command::new("ios").subcommands(ordered).disable_help_subcommand(true).max_term_width(super::HELP_WIDTH);
    let list = list.help_template("{subcommands}").render_help().ansi().to_string();

    let style = *root.get_styles().get_header();
    let mut headings =
        COMMAND_GROUPS.iter().flat_map(|(heading, names)| (0..names.len()).map(move |n| (n == 0, heading)));
    let mut template = String::from("{before-help}{about-with-newline}\n{usage-heading} {usage}\n");
    for line in list.lines() {
        // A line with three or more leading spaces continues a wrapped description. Any other line starts a command.
        if !line.starts_with("   ")
            && let Some((true, heading)) = headings.next()
        {
            template += &format!("\n{style}{heading}:{style:#}\n");
        }
        template += &format!("{line}\n");
    }
    template += "\n`ios COMMAND --help` explains a command and shows examples.\n";
    root.help_template(format!("{template}\n{style}{}:{style:#}\n{{options}}{{after-help}}", super::GLOBAL_HEADING))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Arguments;
    use clap::CommandFactory;
    use std::ffi::OsString;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = Arguments::command();
        let mut visible: Vec<_> =
            root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<_> = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn help_lists_each_command_under_its_heading() {
        for help_argument in ["--help", "-h", "help"] {
            let help = Arguments::parse_from(&["ios", help_argument].map(OsString::from), &[]).unwrap_err().to_string();
            for (heading, names) in COMMAND_GROUPS {
                let (_, rest) = help.split_once(&format!("\n\n{heading}:\n")).unwrap_or_else(|| panic!("{help}"));
                let rows = rest.lines().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("   "));
                let listed: Vec<_> = rows.filter_map(|row| row.split_whitespace().next()).collect();
                assert_eq!(listed, names, "{help}");
            }
            assert!(["--endpoints", "--version", "Exit codes:"].iter().all(|part| help.contains(part)), "{help}");
        }
    }
}
