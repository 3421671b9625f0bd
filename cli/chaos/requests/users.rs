//! The callers of the search: their accounts, their ordinary clients, and the senders of their hostile requests.

use crate::{
    exchange::{Exchange, Protocol},
    frames,
    parameters::{HASH, PASSWORD},
    request::EncodedRequest,
};
use bytes::Bytes;
use iosdb_client::driver::{Driver, DriverOptions};
use iosdb_core::{
    Credentials, Index, Nanos, Revision, Sequence, SessionId,
    client::{ClientOptions, Outcome},
    message::{Body, ClientRequest, ClientResponse},
    permissions::UserLimits,
    service::Access,
};
use iosdb_gateway::{
    client::Client,
    messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};
use iosdb_store::{
    Operation, Reply,
    auth::{Allow, AuthRequest, Subject},
    encode_list,
};
use prost::Message;
use std::{io, net::SocketAddr};

const TIMEOUT: Nanos = Nanos::secs(30);
/// The most writes that a session may have in flight.
const SESSION_WRITES_MAX: usize = 64;
/// The limit on the total size of all copies of one request.
const BATCH_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Caller {
    Unauthenticated,
    /// The user `eve`, who has one prefix and a quota.
    Limited,
    Root,
}

impl Caller {
    pub const ALL: [Self; 3] = [Self::Unauthenticated, Self::Limited, Self::Root];
}

#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub client: SocketAddr,
    pub metrics: SocketAddr,
}

fn credentials(name: &str) -> Credentials {
    Credentials { user: name.to_owned(), password: PASSWORD.to_owned() }
}

/// An ordinary client, which retries.
pub struct User(Driver);

impl User {
    pub fn new(name: Option<&str>, member: Ports) -> io::Result<Self> {
        let client = ClientOptions { credentials: name.map(credentials), ..ClientOptions::default() };
        let driver = Driver::new(&[member.client.to_string()], DriverOptions { client, ..DriverOptions::default() })?;
        Ok(Self(driver.with_urgent(iosdb_store::is_refresh)))
    }

    pub fn write(&mut self, operations: &[Operation<'_>]) -> io::Result<(Revision, Bytes)> {
        into_result(self.0.call(Access::Write, encode_list(operations).into(), TIMEOUT)?)
    }

    /// Sends many requests, several at a time. Stops after the first that fails.
    pub(crate) fn write_all(&mut self, mut requests: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
        loop {
            let deadline = self.0.now() + TIMEOUT;
            let mut outcomes = Vec::new();
            let mut count = 0;
            for request in requests.by_ref().take(SESSION_WRITES_MAX) {
                self.0.submit(Access::Write, request.into(), deadline);
                count += 1;
            }
            while outcomes.len() < count {
                self.0.run_iteration(None)?;
                outcomes.extend(self.0.completions().map(|completion| completion.outcome));
            }
            outcomes.into_iter().try_for_each(|outcome| into_result(outcome).map(drop))?;
            if count < SESSION_WRITES_MAX {
                return Ok(());
            }
        }
    }
}

fn into_result(outcome: Outcome) -> io::Result<(Revision, Bytes)> {
    let Outcome::Done { revision, reply } = outcome else { return Err(io::Error::other(format!("{outcome:?}"))) };
    match Reply::decode(&reply) {
        Ok(Reply::Rejected(reason)) => Err(io::Error::other(reason)),
        _ => Ok((revision, reply)),
    }
}

/// Adds `root`, the limited user, and `ada` and `bob`, who have no keys. Then turns authentication on.
pub fn add_users(member: Ports, quota: u64, limits: UserLimits) -> io::Result<()> {
    use AuthRequest::*;
    let users = ["root", "eve", "ada", "bob"].map(|name| AddUser { name, password: Some(&HASH) });
    let permissions = [
        GrantRole { user: "root", role: "root" },
        AddRole { name: "eve" },
        GrantPermission { role: "eve", key: b"eve/", end: b"eve0", allow: Allow::ReadWrite },
        GrantRole { user: "eve", role: "eve" },
        SetQuota { prefix: b"eve/", limit: Some(quota) },
        SetLimits { subject: Subject::User, name: "eve", limits },
        SetTokenTtl(Nanos::secs(24 * 3600)),
        Enable,
    ];
    let mut user = User::new(None, member)?;
    users.into_iter().chain(permissions).try_for_each(|request| user.write(&[Operation::Auth(request)]).map(drop))
}

/// Sends the requests of one caller, each on new connections.
pub struct Sender {
    /// The user's name and token.
    login: Option<(&'static str, String)>,
}

impl Sender {
    pub fn new(caller: Caller, member: Ports) -> io::Result<Self> {
        let unauthenticated = Self { login: None };
        let name = match caller {
            Caller::Unauthenticated => return Ok(unauthenticated),
            Caller::Limited => "eve",
            Caller::Root => "root",
        };
        let messages = vec![AuthenticateRequest { name: name.into(), password: PASSWORD.into() }.encode_to_vec()];
        let mut login = unauthenticated.prepare(
            member,
            &EncodedRequest::Grpc { path: "/etcdserverpb.Auth/Authenticate", messages },
            1,
        )?;
        login.await_responses()?;
        login.rejection.map_or(Ok(()), |reason| Err(io::Error::other(reason)))?;
        Ok(Self { login: Some((name, AuthenticateResponse::decode(login.last_grpc_message)?.token)) })
    }

    /// Connects, and queues copies of a request, so that [`Exchange::run_iteration`] sends them together.
    pub fn prepare(&self, member: Ports, encoded: &EncodedRequest, copies: usize) -> io::Result<Exchange> {
        let mut exchange = Exchange::default();
        let copies = copies.min(BATCH_BYTES / encoded.bytes().max(1)).max(1);
        let token = self.login.as_ref().map(|(_, token)| token.as_str());
        match encoded {
            EncodedRequest::Message(body) => {
                self.log_in(member, &mut exchange)?;
                exchange.queue(with_tags(vec![body.clone(); copies]), copies)?;
            }
            EncodedRequest::Pipeline(bodies) => {
                self.log_in(member, &mut exchange)?;
                // Wait for only one response, because the retries of a write share one.
                exchange.queue(with_tags(std::iter::repeat_n(bodies, copies).flatten().cloned()), 1)?;
            }
            EncodedRequest::Frames { row, size } => {
                let bytes = Bytes::from(frames::encode(*row, *size, token.unwrap_or_default()));
                (0..copies).try_for_each(|_| exchange.connect(member.client, Protocol::Http, bytes.clone(), 0))?;
            }
            EncodedRequest::Raw(bytes) => {
                (0..copies).try_for_each(|_| exchange.connect(member.client, Protocol::Http, bytes.clone(), 0))?;
            }
            EncodedRequest::Write(payload) => {
                self.log_in(member, &mut exchange)?;
                let writes = register_sessions(&mut exchange, copies.div_ceil(SESSION_WRITES_MAX))?
                    .into_iter()
                    .flat_map(|session| {
                        (1..=SESSION_WRITES_MAX as u64).map(Sequence).map(move |sequence| Body::Write {
                            session,
                            sequence,
                            acked: Sequence(0),
                            timeout: TIMEOUT,
                            payload: payload.clone(),
                        })
                    });
                exchange.queue(with_tags(writes.take(copies)), copies)?;
            }
            EncodedRequest::Grpc { path, messages } => {
                let mut client = Box::new(Client::new("http://localhost"));
                let mut calls = Vec::new();
                for _ in 0..copies {
                    let call = client.open(path, token.map(|token| ("token", token)).as_slice());
                    let mut call = call.map_err(io::Error::other)?.expect("the server has set no limit yet");
                    messages.iter().for_each(|message| call.send_encoded(message));
                    call.close();
                    calls.push((call, false));
                }
                exchange.connect(member.client, Protocol::Grpc(client, calls), Bytes::new(), copies)?;
            }
            EncodedRequest::Http { line, body, is_monitoring } => {
                let login = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
                let head =
                    format!("{line} HTTP/1.1\r\nHost: localhost\r\n{login}Content-Length: {}\r\n\r\n", body.len());
                let request = Bytes::from([head.as_bytes(), body].concat());
                let address = if *is_monitoring { member.metrics } else { member.client };
                (0..copies).try_for_each(|_| exchange.connect(address, Protocol::Http, request.clone(), 1))?;
            }
        }
        Ok(exchange)
    }

    fn log_in(&self, member: Ports, exchange: &mut Exchange) -> io::Result<()> {
        exchange.connect(member.client, Protocol::Native(Box::default()), Bytes::new(), 0)?;
        let Some((name, _)) = self.login else { return Ok(()) };
        exchange.queue(with_tags([Body::Login(Box::new(credentials(name))), Body::Members]), 1)?;
        exchange.await_responses()
    }
}

/// Registers `count` sessions. If the member rejects a registration, the result has an invented session id instead.
fn register_sessions(exchange: &mut Exchange, count: usize) -> io::Result<Vec<SessionId>> {
    exchange.queue(with_tags(vec![Body::Register; count]), count)?;
    exchange.await_responses()?;
    let session = |response: &ClientResponse| match response {
        ClientResponse::Registered { session, .. } => *session,
        _ => SessionId { index: Index(1), position: 1 },
    };
    Ok(exchange.responses.iter().map(session).collect())
}

fn with_tags(bodies: impl IntoIterator<Item = Body>) -> impl Iterator<Item = ClientRequest> {
    (1..).zip(bodies).map(|(tag, body)| ClientRequest::new(tag, body))
}
