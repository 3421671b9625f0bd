//! Decides which secrets a child process inherits from the environment.
//!
//! Every process that Ios starts is built with [`command`]. The test `tidy` checks that.

use std::{env, ffi::OsStr, process::Command};

/// The password of the user of `ios`.
const PASSWORD: &str = "IOS_PASSWORD";
/// The logins that `ios` reads, each of the form `NAME[:PASSWORD]`.
const LOGINS: [&str; 2] = ["IOS_USER", "IOS_ETCD_USER"];
/// The client certificate, and the key that decrypts backups.
const KEY_FILES: [&str; 3] = ["IOS_CERT", "IOS_CERT_KEY", "IOS_IDENTITY"];
/// Ios does not read these, but they are common in the environment of someone who also uses etcd's tools.
const ETCD_SECRETS: [&str; 4] = ["ETCDCTL_USER", "ETCDCTL_PASSWORD", "ETCDCTL_AUTH_JWT_TOKEN", "ETCD_ROOT_PASSWORD"];
const AWS_SECRETS: [&str; 6] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// The purpose of a child process, which determines the secrets that it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Another `ios` that carries out the user's command in place of this one. It inherits everything.
    Continuation,
    /// A command that the user has named, as in `ios lock`. It does not inherit the passwords that are meant for `ios`.
    /// It keeps the credentials of other programs, because it may be `etcdctl` or `aws`.
    UserCommand,
    /// The `credential_process` of an AWS profile. It keeps only the credentials for AWS, from which it may derive
    /// others.
    CredentialProcess,
    /// A process that needs no secret, such as a browser or a member of a local cluster.
    Helper,
}

/// A command for `program` that inherits only the secrets which `purpose` needs.
pub fn command(program: impl AsRef<OsStr>, purpose: Purpose) -> Command {
    let removed: &[&[&str]] = match purpose {
        Purpose::Continuation => &[],
        Purpose::UserCommand => &[&[PASSWORD]],
        Purpose::CredentialProcess => &[&[PASSWORD], &LOGINS, &KEY_FILES, &ETCD_SECRETS],
        Purpose::Helper => &[&[PASSWORD], &LOGINS, &KEY_FILES, &ETCD_SECRETS, &AWS_SECRETS],
    };
    let mut command = Command::new(program);
    for name in removed.concat() {
        command.env_remove(name);
    }
    if purpose == Purpose::UserCommand {
        for name in LOGINS {
            let login = env::var_os(name).unwrap_or_default();
            if let Some((user, _password)) = login.to_string_lossy().split_once(':') {
                command.env(name, user);
            }
        }
    }
    command
}
