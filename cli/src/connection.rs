//! Finds and connects to the cluster given on the command line.

use crate::{
    client_tls::{self, at, tls},
    config::{CLIENT_PORT, ClusterFile, ConfigError, PEER_PORT},
    exit::{Cause, CommandError, Exit},
    login,
    options::Global,
};
use bytes::Bytes;
use iosdb_client::{
    MemberError, MemberErrors,
    driver::{Driver, ask},
};
use iosdb_core::{
    Revision, Span,
    client::{ClientOptions, ExecutionMode, OperationId, Outcome, WhyNotDone},
    message::{Body, ClientRequest, ReadMode},
    service::{Access, Service},
};
use iosdb_net::names;
use iosdb_store::{ProgramName, Store};
use std::{
    collections::BTreeMap,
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
    check_ports_within(endpoints, PROBE_TIMEOUT)
}

fn check_ports_within(endpoints: &[String], timeout: Span) -> Result<(), CommandError> {
    let permanent_error = |endpoint: &String| {
        let answer = ask(at(endpoint.as_str()), &ClientRequest::new(0, Body::Members), timeout);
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

fn new_driver(endpoints: &[String], options: ClientOptions) -> Result<Driver, CommandError> {
    let driver = Driver::new(endpoints, options.into());
    Ok(driver.map_err(|error| CommandError::system("create a client", error))?.with_tls(tls()))
}

/// A client that uses the read mode and the timeout given on the command line.
pub struct Connection {
    pub client: Driver,
    options: ClientOptions,
    read_mode: ReadMode,
    timeout: Span,
    endpoints: Vec<String>,
    /// True once an endpoint has answered, or [`check_ports`] has passed.
    are_ports_checked: bool,
    /// A store loaded from a backup. If it is set, reads are answered from this store, and the cluster is not asked.
    store: Option<Box<Store>>,
}

pub struct Answer {
    /// For a read, the revision that it saw. For a write, the revision that it created.
    pub revision: Revision,
    pub reply: Bytes,
}

impl Connection {
    /// A client of the cluster given on the command line. It connects with the first request.
    pub fn open(global: &Global) -> Result<Self, CommandError> {
        let endpoints = endpoints(global)?;
        let client = new_driver(&endpoints, client_options())?;
        Ok(Self {
            client,
            options: client_options(),
            read_mode: global.read.unwrap_or_default(),
            timeout: global.timeout,
            endpoints,
            are_ports_checked: false,
            store: None,
        })
    }

    /// A client that reads from `store`, which was loaded from a backup, and not from the cluster.
    pub fn to_store(global: &Global, store: Store) -> Result<Self, CommandError> {
        Ok(Self { store: Some(Box::new(store)), ..Self::open(global)? })
    }

    pub fn ask(&mut self, access: Access, request: Bytes) -> Result<Answer, CommandError> {
        let mut answers = self.ask_all(access, [request])?;
        Ok(answers.pop().expect("each request has one answer"))
    }

    /// Sends several requests without waiting between them. Returns the answers in the same order, or the first
    /// failure.
    pub fn ask_all(
        &mut self,
        access: Access,
        requests: impl IntoIterator<Item = Bytes>,
    ) -> Result<Vec<Answer>, CommandError> {
        if let Some(store) = &self.store {
            assert_eq!(access, Access::Read, "no command writes to a backup");
            let answer = |request: Bytes| {
                let mut reply = Vec::new();
                store.query(&request, &mut reply);
                Answer { revision: store.revision(), reply: reply.into() }
            };
            return Ok(requests.into_iter().map(answer).collect());
        }
        let execution_mode = match access {
            Access::Write => ExecutionMode::Write,
            Access::Read => ExecutionMode::Read(self.read_mode),
        };
        let deadline = self.client.now() + self.timeout;
        let operations: Vec<_> =
            requests.into_iter().map(|request| self.client.submit(execution_mode, request, deadline)).collect();
        let mut outcomes = BTreeMap::new();
        operations.into_iter().map(|operation| self.wait_for_answer(operation, &mut outcomes)).collect()
    }

    fn wait_for_answer(
        &mut self,
        operation: OperationId,
        outcomes: &mut BTreeMap<OperationId, Outcome>,
    ) -> Result<Answer, CommandError> {
        let outcome = loop {
            outcomes.extend(self.client.completions().map(|completion| (completion.operation, completion.outcome)));
            match outcomes.remove(&operation) {
                Some(outcome) => break outcome,
                None => self.client.turn(None).map_err(|error| CommandError::system("wait for an answer", error))?,
            }
            // The ports are probed only once, so allow enough time for a busy member to complete a handshake.
            let probe_timeout = Span(self.timeout.0 / 4).clamp(PROBE_TIMEOUT, Span::secs(3));
            if self.client.connection_errors().errors().any(MemberError::is_permanent)
                && !std::mem::replace(&mut self.are_ports_checked, true)
                && let Err(error) = check_ports_within(&self.endpoints, probe_timeout)
            {
                // The driver is replaced to discard the pending operation. Otherwise the operation would be sent later,
                // when the interactive client continues.
                self.client = new_driver(&self.endpoints, self.options.clone())?;
                self.are_ports_checked = false;
                return Err(error);
            }
        };
        match outcome {
            Outcome::Done { revision, reply } => {
                self.are_ports_checked = true;
                Ok(Answer { revision, reply })
            }
            // This reason names the addresses itself.
            Outcome::NotDone { why: why @ WhyNotDone::OtherCluster(_) } => Err(CommandError::not_done(&why)),
            Outcome::NotDone { why } => Err(self.with_connection_errors(CommandError::not_done(&why))),
            Outcome::Unknown { why } => Err(self.with_connection_errors(CommandError::unknown(&why))),
        }
    }

    /// Ends the session. Errors do not matter, because an unused session expires.
    pub fn close(mut self) {
        let deadline = self.client.now() + CLOSE_TIMEOUT;
        if let Err(error) = self.client.close(deadline) {
            tracing::debug!(%error, "the session was not closed");
        }
    }

    fn with_connection_errors(&self, mut error: CommandError) -> CommandError {
        let errors = self.client.connection_errors();
        error.message.extend(errors.lines().map(|line| format!("; {line}")));
        error.caused_by(errors.errors())
    }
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
