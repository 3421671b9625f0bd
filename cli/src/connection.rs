//! Finds and connects to the cluster given on the command line.

use crate::{
    client_tls::{self, at, tls},
    exit::{Cause, CommandError, Exit},
    login,
    options::Global,
};
use iosdb_client::{LeaseId, MemberError, MemberErrors, Store, driver::ask};
use iosdb_config::{CLIENT_PORT, ClusterFile, ConfigError, PEER_PORT};
use iosdb_core::{
    Span,
    client::ClientOptions,
    message::{Body, ClientRequest},
};
use iosdb_net::names;
use iosdb_store::ProgramName;
use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    time::Duration,
};

/// Connect timeout for a local port.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for probing whether a member answers at an address.
const PROBE_TIMEOUT: Span = Span::millis(250);
/// Timeout for closing a session. It can be short, because a session that stays open expires by itself.
pub const CLOSE_TIMEOUT: Span = Span::millis(200);

impl From<ConfigError> for CommandError {
    fn from(error: ConfigError) -> Self {
        CommandError::new(Exit::Usage, error.to_string())
    }
}

/// Reads the configuration file of `--config`, or returns the built-in configuration.
pub fn file(global: &Global) -> Result<ClusterFile, CommandError> {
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

/// Client addresses as `host:port`: from `--endpoints`, the configuration file, or the default ports of this machine.
pub fn endpoints(global: &Global) -> Result<Vec<String>, CommandError> {
    match &global.config {
        _ if !global.endpoints.is_empty() => Ok(global.endpoints.clone()),
        None => Ok(local_endpoints()),
        Some(path) => Ok(ClusterFile::load(path)?.members.into_iter().map(|member| member.client).collect()),
    }
}

/// The endpoints on the default client ports of this machine. They belong to a single member, or to the members that
/// `ios dev` started.
fn local_endpoints() -> Vec<String> {
    let all: Vec<SocketAddr> =
        (CLIENT_PORT..PEER_PORT).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();
    let is_listening = |address: &&SocketAddr| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok();
    let listening: Vec<String> = all.iter().filter(is_listening).map(SocketAddr::to_string).collect();
    match listening.len() {
        // The member may still be starting, and the client tries until its timeout.
        0 => vec![all[0].to_string()],
        1 => listening,
        _ => members_among(listening),
    }
}

/// Keeps the addresses at which a member answers, or all addresses if no member answers. Other programs may listen on
/// these ports too. Their addresses must be left out: the client would take them for members that are down, and would
/// then refuse to use a one-member cluster (see `core/src/client/cluster.rs`).
fn members_among(listening: Vec<String>) -> Vec<String> {
    let is_member =
        |address: &String| ask(at(address.as_str()), &ClientRequest::new(0, Body::Members), PROBE_TIMEOUT).is_ok();
    let answers: Vec<bool> = std::thread::scope(|scope| {
        let threads: Vec<_> = listening.iter().map(|address| scope.spawn(move || is_member(address))).collect();
        threads.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    });
    let members = listening.iter().zip(answers).filter(|(_, answered)| *answered).map(|(address, _)| address.clone());
    let members: Vec<String> = members.collect();
    if members.is_empty() { listening } else { members }
}

fn advice(cause: Cause) -> Option<&'static str> {
    match cause {
        Cause::Tls => Some(client_tls::ADVICE),
        Cause::PlaintextPassword => Some(login::PLAINTEXT_ADVICE),
        _ => None,
    }
}

/// A hint for the user, if `error` is a TLS or authorization failure. Such an error does not mean that the member is
/// down.
pub fn access_advice(error: &MemberError) -> Option<&'static str> {
    if error.is_denial() { Some(login::DENIAL_ADVICE) } else { advice(Cause::of(error)?) }
}

/// Appends advice about TLS to the message of a command that has failed.
pub fn with_advice(mut error: CommandError) -> CommandError {
    if let Some(advice) = error.cause.and_then(advice) {
        error.message += &format!("\n{advice}");
    }
    error
}

/// Probes the endpoints. Fails only if every probe ends with an error that [is permanent](MemberError::is_permanent).
pub fn check_ports(endpoints: &[String]) -> Result<(), CommandError> {
    let permanent_error = |endpoint: &String| {
        let answer = ask(at(endpoint.as_str()), &ClientRequest::new(0, Body::Members), PROBE_TIMEOUT);
        let error = MemberError::from(answer.err()?);
        error.is_permanent().then(|| (endpoint.clone(), error))
    };
    let errors = endpoints.iter().map(permanent_error).collect::<Option<_>>();
    errors.map_or(Ok(()), |errors| Err(CommandError::misconfigured(&MemberErrors(errors))))
}

pub fn resolve(text: &str) -> Result<SocketAddr, CommandError> {
    let invalid =
        |why: String| CommandError::new(Exit::Usage, format!("address \"{text}\": {why}; expected HOST:PORT"));
    names::resolve(text).map_err(|error| invalid(error.to_string()))
}

/// A client of the cluster given on the command line, with its read mode and timeout. It connects with the first
/// request.
pub fn open(global: &Global) -> Result<Store, CommandError> {
    let store = Store::with_tls(endpoints(global)?, global.timeout.into(), client_options(), tls())?;
    Ok(store.with_read_mode(global.read.unwrap_or_default()))
}

/// Runs `body` with a new client, and then ends its session.
pub fn with_store<T>(global: &Global, body: impl FnOnce(&Store) -> Result<T, CommandError>) -> Result<T, CommandError> {
    let store = open(global)?;
    let result = body(&store).map_err(|error| explain_timeout(&store, error));
    store.with_timeout(CLOSE_TIMEOUT.into()).close();
    result
}

/// Fails if a different cluster now answers at the client's addresses. Without this check, the client would wait
/// forever for the original cluster.
pub fn check_cluster(store: &Store) -> Result<(), CommandError> {
    // Any key will do: the read only tests whether the original cluster still answers at another address.
    match store.seems_replaced().then(|| store.get("-").map_err(CommandError::from)) {
        Some(Err(error)) if error.exit == Exit::Unreachable => Err(error),
        _ => Ok(()),
    }
}

/// Grants the lease that a following write will use. A failure is reported as "the write was not done".
pub fn grant(store: &Store, ttl: Span) -> Result<LeaseId, CommandError> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{message::ClientResponse, wire::Encoder};
    use std::{
        io::{Read, Write},
        net::TcpListener,
    };

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread imitates a member")]
    fn other_programs_on_the_default_ports_are_left_out() {
        let [member, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [member_address, other_address] =
            [&member, &other].map(|listener| listener.local_addr().unwrap().to_string());
        assert_eq!(members_among(vec![other_address.clone()]).len(), 1, "a silent port may be a hung member");
        let answering = std::thread::spawn(move || {
            let (mut socket, _) = member.accept().unwrap();
            let _ = socket.read(&mut [0; 64]).unwrap();
            let answer = Encoder::default().encode(&ClientResponse::Done { tag: 0 }).unwrap().concat();
            socket.write_all(&answer).unwrap();
        });
        assert_eq!(members_among(vec![other_address, member_address.clone()]), [member_address]);
        answering.join().unwrap();
    }
}
