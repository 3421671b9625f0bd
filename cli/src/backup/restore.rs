//! `ios restore` formats the data directory of a first member with the state of a backup.

use super::{
    arguments::Restore,
    file::{self, Backup},
};
use crate::{
    arguments::Global,
    config::Listen,
    connection,
    exit::{Exit, Failure},
    output::notice,
    serve::{data, member_id, write_for_owner},
    shell_commands::ServeCommand,
};
use ios_core::backup::DISTANCE;
use runtime::{
    directory::DirectoryError,
    server::{self, ServerError},
};

pub fn restore(global: &Global, arguments: &Restore) -> Result<Exit, Failure> {
    let config = connection::file(global)?;
    let id = member_id(&config, &arguments.member, global)?;
    let data = data(&arguments.member, id);
    let Backup { head, state, configuration } = file::read(&arguments.file, &config.configuration)?;
    let (theirs, ours) = (&configuration.application, &config.configuration.draft().application);
    if theirs != ours {
        let message = format!("the backup is of a cluster with application = \"{theirs}\", not \"{ours}\"");
        return Err(Failure::new(Exit::Usage, message));
    }
    let restored =
        write_for_owner(&data, || server::restore(&data, id, &config.configuration, state, arguments.generation));
    restored.map_err(|error| match error {
        ServerError::Directory(DirectoryError::Formatted(path)) => {
            let path = path.display();
            let message = format!(
                "data directory {path} holds a member's data already, which stays as it is. Name a new directory, or \
                 move this one away first"
            );
            Failure::new(Exit::Usage, message)
        }
        error => Failure::server(error),
    })?;
    let (file, listen) = (global.config.as_deref(), Listen::default());
    let command = ServeCommand { id, config: file, data: &data, listen: &listen, log: None };
    let revision = head.revision.0 + u64::from(arguments.generation) * DISTANCE;
    notice(format_args!("restored {id} of a new cluster, which begins at revision {revision}"));
    if config.members.len() > 1 {
        notice("it begins when all its members have been restored from this file and started");
    }
    notice(format_args!("start this member: {}", command.text().unwrap_or_else(|| "ios serve".to_owned())));
    Ok(Exit::Ok)
}
