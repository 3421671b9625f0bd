//! Finds and connects to the cluster given on the command line.

pub(crate) mod leader;
pub(crate) mod point_in_time;
pub(crate) mod stream;

use crate::{
    exit::{Cause, CommandError, Exit},
    options::{
        Global,
        client_tls::{target_at, tls},
    },
};
use iosdb_admin::Cluster;
use iosdb_client::{
    LeaseId, MemberError, MemberErrors, Store,
    driver::{Race, send_request},
};
use iosdb_config::{ClusterFile, ConfigError};
use iosdb_core::{
    Nanos,
    client::ClientOptions,
    message::{Body, ClientRequest},
};
use iosdb_store::ProgramName;

/// Timeout for closing a session. It can be short, because a session that stays open expires by itself.
pub const CLOSE_TIMEOUT: Nanos = Nanos::millis(200);

impl From<ConfigError> for CommandError {
    fn from(error: ConfigError) -> Self {
        CommandError::new(Exit::Usage, error.to_string())
    }
}

/// Reads the configuration file of `--config`, or returns the built-in configuration.
pub fn read_cluster_file(global: &Global) -> Result<ClusterFile, CommandError> {
    match &global.config {
        Some(path) => Ok(ClusterFile::load(path)?),
        None => Ok(ClusterFile::built_in()?),
    }
}

pub fn client_options() -> ClientOptions {
    ClientOptions { program: client_name(None), ..ClientOptions::default() }
}

/// The client's name, `ios LOGIN@HOST`. In a cluster without users, the history shows this name as the author of a
/// change. Only commands such as `ios lock` add their process id, because each distinct name takes a row in the store's
/// table of authors.
#[expect(clippy::disallowed_methods, reason = "the login name is not a setting")]
pub fn client_name(process: Option<u32>) -> String {
    let variable = |name| std::env::var(name).ok().filter(|login| !login.is_empty());
    let login = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(variable);
    let login = login.unwrap_or_else(|| format!("uid{}", rustix::process::getuid().as_raw()));
    let system = rustix::system::uname();
    ProgramName { program: "ios", process, login: Some(&login), host: system.nodename().to_str().ok() }.to_string()
}

impl Global {
    /// The cluster given on the command line.
    pub fn cluster(&self) -> Cluster {
        Cluster { endpoints: self.endpoints.clone(), config: self.config.clone(), tls: tls(), timeout: self.timeout }
    }
}

/// Client addresses as `host:port`: from `--endpoints`, the configuration file, or the default ports of this machine.
pub fn endpoints(global: &Global) -> Result<Vec<String>, CommandError> {
    Ok(global.cluster().addresses()?)
}

/// If a command has failed because of its TLS settings, appends a hint to the error message.
pub fn with_tls_hint(mut error: CommandError) -> CommandError {
    if let Some(Cause::Tls(hint)) = error.cause {
        error.message += &format!("\n{hint}");
    }
    error
}

/// Probes the endpoints. Fails only if every probe fails with an error that [is permanent](MemberError::is_permanent).
pub fn probe_endpoints(endpoints: &[String]) -> Result<(), CommandError> {
    let permanent_error = |endpoint: &str| {
        let response = send_request(target_at(endpoint), &ClientRequest::new(0, Body::Members), Cluster::PROBE_TIMEOUT);
        response.err().map(MemberError::from).filter(MemberError::is_permanent)
    };
    let probes = Race::new(endpoints.to_vec(), permanent_error);
    let errors = probes.map(|(endpoint, error)| Some((endpoint, error?))).collect::<Option<_>>();
    errors.map_or(Ok(()), |errors| Err(CommandError::misconfigured(&MemberErrors(errors))))
}

/// A client of the cluster given on the command line, with its read mode and timeout. It connects with the first
/// request.
pub fn open_store(global: &Global) -> Result<Store, CommandError> {
    open_store_as(global, client_name(None))
}

pub fn open_store_as(global: &Global, program: String) -> Result<Store, CommandError> {
    let options = ClientOptions { program, ..client_options() };
    let store = Store::with_tls(endpoints(global)?, global.timeout.into(), options, tls())?;
    Ok(store.with_read_mode(global.read.unwrap_or_default()))
}

/// Runs `body` with a new client, and then closes its session.
pub fn with_store<T>(global: &Global, body: impl FnOnce(&Store) -> Result<T, CommandError>) -> Result<T, CommandError> {
    let store = open_store(global)?;
    let result = body(&store).map_err(|error| explain_timeout(&store, error));
    store.with_timeout(CLOSE_TIMEOUT.into()).close();
    result
}

/// Fails if a different cluster now responds at the client's addresses. Without this check, the client would wait
/// forever for the original cluster.
pub fn check_same_cluster(store: &Store) -> Result<(), CommandError> {
    // Any key will do: the read only tests whether the original cluster still responds at another address.
    match store.seems_replaced().then(|| store.get("-").map_err(CommandError::from)) {
        Some(Err(error)) if error.exit == Exit::Unreachable => Err(error),
        _ => Ok(()),
    }
}

/// Grants the lease that a following write will use. A failure is reported as "the write was not done".
pub fn grant_lease(store: &Store, ttl: Nanos) -> Result<LeaseId, CommandError> {
    store.grant(ttl.into()).map_err(|error| CommandError::from(error).into_preparation_error())
}

/// Appends the failed connections of `store` to the message of a timeout.
pub fn explain_timeout(store: &Store, mut error: CommandError) -> CommandError {
    if error.cause.take_if(|cause| *cause == Cause::Timeout).is_none() {
        return error;
    }
    with_connection_errors(error, &store.connection_errors())
}

pub fn with_connection_errors(mut error: CommandError, errors: &MemberErrors) -> CommandError {
    error.message.extend(errors.lines().map(|line| format!("; {line}")));
    error.caused_by(errors.errors())
}
