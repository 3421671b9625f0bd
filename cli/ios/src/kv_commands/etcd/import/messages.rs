//! Words the notices, the errors and the summary of an import.

use super::conflict::Explanation;
use crate::{
    exit::{CommandError, Exit},
    kv_commands::etcd::{CopyError, abbreviated_key},
    options::{Format, Global},
    process::output::{format_count, format_table, print_bytes, print_line, print_notice},
};
use iosdb_client::{StoreError, WhyNotDone};
use iosdb_gateway::client::CallError;
use iosdb_import::{Error, Failure, Notice, Summary};
use iosdb_store::Limits;
use serde_json::json;

#[derive(Default)]
pub struct Notices {
    /// The reason for the last retry. It is not printed twice in a row.
    last_error: String,
}

impl Notices {
    pub fn print(&mut self, notice: Notice) {
        match notice {
            Notice::Copied { keys, etcd_revision } => {
                let verb = if keys == 1 { "is" } else { "are" };
                print_notice(format_args!(
                    "{} {verb} copied, as of revision {etcd_revision} of etcd; later changes are copied as they happen",
                    format_count(keys, "key")
                ));
                print_notice(
                    "to switch to Ios: stop the clients that write to etcd, press Ctrl-C here, and wait for the \
                     message \"safe to switch\"",
                );
            }
            Notice::Retrying(error) => {
                let error = explain(error).into_command_error();
                if self.last_error != error.message {
                    print_notice(format_args!("{error}; trying again"));
                    self.last_error = error.message;
                }
            }
            Notice::IosIsOpen => print_notice(
                "warning: etcd has authentication on, but Ios is open to all clients until the users are copied at \
                 the end of the import",
            ),
            Notice::IosRequiresLogin => {
                print_notice("warning: unlike etcd, Ios has authentication on, so clients have to log in");
            }
            Notice::UsersOnlyInIos(users) => {
                print_notice(format_args!(
                    "warning: these users exist only in Ios, and are kept: {}",
                    users.join(", ")
                ));
            }
            Notice::WrongClock(time) => print_notice(format_args!(
                "warning: the clock of this machine shows {time:.0}, which is wrong, or behind the revisions of etcd. \
                 The revisions of Ios still begin above those of etcd"
            )),
            Notice::RevisionRaised(revision) => {
                if let Some(warning) = iosdb_server::long_revisions_warning(revision.0) {
                    print_notice(format_args!("warning: {warning}"));
                }
            }
        }
    }
}

pub fn command_error(Failure { error, has_begun_copying }: Failure) -> CommandError {
    let error = explain(error);
    if has_begun_copying { error.with_resume_hint() } else { error.into_command_error() }
}

fn explain(error: Error) -> CopyError {
    let not_done = |message: String| CopyError::Fatal(CommandError::new(Exit::NotDone, message));
    match error {
        Error::Stale => CallError::compacted().into(),
        Error::Conflict(conflict) => {
            CopyError::Conflict(CommandError::new(Exit::NotDone, Explanation(&conflict).to_string()))
        }
        Error::NotEmpty { keys } => not_done(format!(
            "nothing was written: Ios has {}; to import anyway and delete the keys that etcd does not have, add \
             --replace. Unless an earlier import has written them, add --accept-loss too",
            format_count(keys, "key")
        )),
        Error::StillWriting => not_done("not safe to switch: clients are still writing to etcd".to_owned()),
        Error::Etcd(error) => error.into(),
        Error::NotDone(reason) => StoreError::NotDone(reason).into(),
        Error::ReplyLost(summary) => StoreError::ReplyLost(summary).into(),
        Error::UnexpectedReply => StoreError::UnexpectedReply.into(),
        Error::Rejected(error) => StoreError::Refused(error).into(),
        Error::WriteRejected(error) => not_done(error.to_string()),
        Error::UsersRejected(error) => not_done(format!("users cannot be copied: {error}")),
        Error::RequestTooLarge { key, rejection } => not_done(format!(
            "{:?} cannot be copied: {}; raise `max_request_bytes`",
            abbreviated_key(&key),
            StoreError::NotDone(WhyNotDone::Refused(rejection))
        )),
        Error::EntryTooLarge { key, value_bytes } => not_done(format!(
            "{:?} cannot be copied: the key has {} bytes and its value has {value_bytes} bytes, but the limits are {} \
             bytes for a key and {} bytes for a value",
            abbreviated_key(&key),
            key.len(),
            Limits::highest().key_bytes_max,
            Limits::highest().value_bytes_max
        )),
        Error::NoReply(error) | Error::Driver(error) => {
            CopyError::Fatal(*error.downcast().expect("the driver's errors are those of a command"))
        }
    }
}

pub fn print_summary(global: &Global, summary: &Summary) -> Result<(), CommandError> {
    let Summary { keys, leases, users, roles, has_authentication, etcd_revision, ios_revision } = *summary;
    let authentication = if has_authentication { ", and authentication is on" } else { "" };
    let access = match users + roles {
        0 => String::new(),
        _ => format!(
            "; its {} and {} are copied{authentication}",
            format_count(users, "user"),
            format_count(roles, "role")
        ),
    };
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => print_line(format_args!(
            "safe to switch: both stores have the same {} and {}, as of revision {etcd_revision} of etcd{access}",
            format_count(keys, "key"),
            format_count(leases, "lease")
        )),
        Format::Json => print_line(json!({
            "operation": "import", "keys": keys, "leases": leases, "etcd_revision": etcd_revision,
            "revision": ios_revision.0, "users": users, "roles": roles,
        })),
        Format::Table | Format::Wide => {
            let row = vec![keys.to_string(), leases.to_string(), etcd_revision.to_string(), ios_revision.to_string()];
            print_bytes(format_table(&["KEYS", "LEASES", "ETCD-REVISION", "REVISION"], &[row]).as_bytes())
        }
    }
}
