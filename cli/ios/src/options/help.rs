//! Keeps the global options out of the help of each command, where they would bury the command's own.

use clap::Command;

/// Builds the command `root` so that only its own help lists the global options. The help of each subcommand points
/// there. Completion scripts omit hidden options, so they must not be generated from the result.
pub fn with_global_options_once(mut root: Command) -> Command {
    // This copies the global options into each command.
    root.build();
    let name = root.get_name();
    let pointer = format!("`{name} --help` lists the global options, such as --config, --endpoints and --output.");
    root.mut_subcommands(|command| hide_global_options(command, &pointer))
}

fn hide_global_options(command: Command, pointer: &str) -> Command {
    command
        .mut_args(
            |option| if option.get_help_heading() == Some(super::GLOBAL_HEADING) { option.hide(true) } else { option },
        )
        .after_help(pointer.to_owned())
        .mut_subcommands(|command| hide_global_options(command, pointer))
}
