//! Copies data between Ios and a running etcd: `ios import --etcd` and `ios export --etcd`.

mod client;
mod export;
mod import;
mod snapshot;

pub use client::{EtcdClient, load_tls};
pub use export::export;
pub use import::import;

use super::arguments::Etcd;
use crate::{
    exit::{CommandError, Exit},
    options::{Global, login::read_line},
};
use iosdb_client::StoreError;
use iosdb_gateway::{
    Code,
    client::CallError,
    database::{Database, Inventory},
    messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};

/// Why an import or an export has failed.
enum CopyError {
    Etcd(CallError),
    /// Going on could destroy data, and so could repeating the command.
    Conflict(CommandError),
    Fatal(CommandError),
}

impl From<CallError> for CopyError {
    fn from(error: CallError) -> Self {
        CopyError::Etcd(error)
    }
}

impl From<StoreError> for CopyError {
    fn from(error: StoreError) -> Self {
        CopyError::Fatal(error.into())
    }
}

impl CopyError {
    fn into_command_error(self) -> CommandError {
        match self {
            CopyError::Etcd(error) if error.is_compacted() => {
                CommandError::new(Exit::NotDone, "etcd compacts revisions faster than they are copied")
            }
            CopyError::Etcd(error) if error.is_denial() => {
                let message = format!("etcd: {error}; log in with --etcd-user, as a user with the role root");
                CommandError::new(Exit::NotDone, message)
            }
            CopyError::Etcd(error) => CommandError::new(Exit::Unreachable, format!("etcd: {error}")),
            CopyError::Conflict(error) | CopyError::Fatal(error) => error,
        }
    }

    /// The error of a command that has begun to write.
    fn with_resume_hint(self) -> CommandError {
        if let CopyError::Conflict(error) = self {
            return error;
        }
        let error = self.into_command_error();
        CommandError { message: format!("{error}; to resume, repeat the command with --replace"), ..error }
    }
}

/// Returns a function that connects to etcd and logs in.
fn connector(
    global: &Global,
    url: &str,
    options: &Etcd,
) -> Result<impl Fn() -> Result<EtcdClient, CopyError>, CommandError> {
    let tls = load_tls(url, options, b"h2")?;
    let login = match options.etcd_user.as_deref().map(|user| user.split_once(':').ok_or(user)) {
        Some(Ok((name, password))) => Some(AuthenticateRequest { name: name.into(), password: password.into() }),
        Some(Err(name)) => Some(AuthenticateRequest { name: name.into(), password: read_line("Password in etcd: ")? }),
        None => None,
    };
    Ok(move || {
        let mut etcd = EtcdClient::connect(url, &tls, global.timeout)?;
        match login.as_ref().map(|login| etcd.call("/etcdserverpb.Auth/Authenticate", login)) {
            Some(Ok(AuthenticateResponse { token, .. })) => etcd.set_token(token),
            // etcd responds with `FailedPrecondition` if authentication is off. Then no login is needed.
            Some(Err(error)) if error.code != Code::FailedPrecondition => return Err(error.into()),
            _ => {}
        }
        Ok(etcd)
    })
}

/// Measures the data of the etcd at `url`.
pub fn measure(global: &Global, url: &str, options: &Etcd) -> Result<Inventory, CommandError> {
    let mut etcd = connector(global, url, options)?().map_err(CopyError::into_command_error)?;
    snapshot::read_snapshot(&mut etcd, Database::inventory).map_err(CopyError::into_command_error)
}

fn abbreviated_key(key: &[u8]) -> String {
    String::from_utf8_lossy(key).chars().take(200).collect()
}
