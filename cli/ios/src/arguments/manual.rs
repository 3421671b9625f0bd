//! `ios manual`: writes a man page for each command, from the definition of the command line.

use crate::{
    exit::{CommandError, Exit},
    options::with_global_options_once,
};
use clap::{Command, builder::StyledStr};
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};
use std::{fs, io, path::Path};

pub fn run(root: Command, directory: &Path) -> Result<Exit, CommandError> {
    let root = with_global_options_once(root.disable_help_subcommand(true));
    let result = fs::create_dir_all(directory).and_then(|()| write_pages(&root, directory));
    result.map(|()| Exit::Ok).map_err(|error| CommandError::system(&format!("write {}", directory.display()), error))
}

fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    // `clap_mangen` omits the `before_help` text, and would join the lines of the `after_help` text. So both texts are
    // rendered by the function `render_section` below.
    let plain = command.clone().after_help(None::<&str>).after_long_help(None::<&str>);
    let man = Man::new(plain).source(concat!("ios ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page)?;
    for text in command.get_before_help().into_iter().chain(command.get_after_help()) {
        render_section(text).to_writer(&mut page)?;
    }
    fs::write(directory.join(man.get_filename()), page)?;
    let mut subcommands = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    subcommands.try_for_each(|subcommand| write_pages(subcommand, directory))
}

/// Renders `text` as a section of a man page that keeps its line breaks. A short first line such as `Examples:` becomes
/// the heading.
fn render_section(text: &StyledStr) -> Roff {
    let text = text.to_string();
    let heading_and_body = text.split_once(":\n").filter(|(heading, _)| heading.split_whitespace().count() <= 2);
    let (heading, body) = heading_and_body.unwrap_or(("Notes", &text));
    let mut roff = Roff::new();
    roff.control("SH", [heading.to_uppercase().as_str()]).control("nf", []);
    for line in body.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff
}
