//! The half of `ios ui` that talks to the cluster: chooses a member, and forwards requests to it.

use super::browser::{Reply, header};
use crate::{
    connection::{endpoints, stream::Stream},
    exit::CommandError,
    options::{
        Global,
        client_tls::{TlsOptions, target_at, tls},
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{StatusCode, request::Parts};
use iosdb_client::{
    MemberError, MemberErrors,
    driver::{DirectConnection, Race, connect, find_cluster},
};
use iosdb_core::{
    ClusterId, Credentials, Nanos, Time,
    message::{Admin, Body, ClientRequest, ClientResponse, ReportedRole},
};
use iosdb_net::{clock::Clock, tls::client_config};
use std::{
    io::{self, ErrorKind, Read, Write},
    net::TcpStream,
    sync::{Arc, Mutex, PoisonError},
};

/// A member is probed again after this time, also while its response is pending.
const PROBE_INTERVAL: Nanos = Nanos::secs(1);
/// Once a member without a leader has responded, how long to wait for one that has a leader.
const BETTER_MEMBER_TIMEOUT: Nanos = Nanos::millis(300);
/// The number of probes after which a response counts as lost, although its member is alive.
const PROBES_MAX: usize = 300;
/// The headers of the browser's request that are passed on to the member.
const FORWARDED_HEADERS: [&str; 3] = ["ios-read", "user-agent", "x-user-agent"];
const NO_MEMBER: &str = "no member is usable; ";

pub struct Members {
    cluster: ClusterId,
    timeout: Nanos,
    tls: TlsOptions,
    /// The header lines that are added to every forwarded request.
    headers: String,
    /// The client addresses with the chosen one first, and until when that choice holds.
    chosen_addresses: Mutex<(Vec<String>, Time)>,
}

impl Members {
    /// Fails unless a member accepts the credentials.
    pub fn find(global: &Global, credentials: Option<Credentials>) -> Result<Self, CommandError> {
        let addresses = endpoints(global)?;
        let timeout = global.timeout;
        let cluster = find_cluster(&addresses, tls().as_ref(), timeout);
        let cluster = cluster.map_err(|errors| CommandError::unreachable(NO_MEMBER, errors))?;
        let mut headers = "connection: close\r\n".to_owned();
        if let Some(Credentials { user, password }) = credentials {
            headers += &format!("authorization: Basic {}\r\n", BASE64_STANDARD.encode(format!("{user}:{password}")));
        }
        let members = Self {
            cluster,
            timeout,
            tls: global.tls.clone(),
            headers,
            chosen_addresses: (addresses, Time::ZERO).into(),
        };
        members.choose_member(false).map(|_| members)
    }

    /// Returns the address of the member to use. The choice changes only when that member fails, or lacks a leader that
    /// another one has.
    fn choose_member(&self, has_failed: bool) -> Result<String, CommandError> {
        let (mut addresses, until) = self.chosen_addresses.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if !has_failed && Clock::default().now() < until {
            return Ok(addresses.swap_remove(0));
        }
        let cluster = self.cluster;
        let timeout = self.timeout;
        let mut errors = MemberErrors::default();
        // Try the current member first, because a race would switch away from it whenever it is briefly busy.
        let current = probe(cluster, &addresses[0], PROBE_INTERVAL).ok().filter(|(has_leader, _)| *has_leader);
        let mut best = current.map(|(_, others)| (addresses[0].clone(), others));
        let candidates = addresses.iter().filter(|_| best.is_none()).cloned();
        let mut race = Race::new(candidates, move |address| probe(cluster, address, timeout));
        while let Some((address, result)) = race.next() {
            match result {
                Ok((true, others)) => {
                    best = Some((address, others));
                    break;
                }
                Ok((false, others)) => {
                    best.get_or_insert((address, others));
                    race.finish_within(BETTER_MEMBER_TIMEOUT);
                }
                Err(error) => errors.push(&address, error),
            }
        }
        let (chosen, mut others) = best.ok_or_else(|| CommandError::unreachable(NO_MEMBER, errors))?;
        others.retain(|other| !addresses.contains(other));
        addresses.extend(others);
        addresses.sort_by_key(|address| *address != chosen);
        *self.chosen_addresses.lock().unwrap_or_else(PoisonError::into_inner) =
            (addresses, Clock::default().now() + PROBE_INTERVAL);
        Ok(chosen)
    }

    /// Connects to the chosen member. The certificates are read each time, so that a renewal needs no restart.
    fn connect(&self, has_failed: bool) -> io::Result<(Stream, String)> {
        let address =
            self.choose_member(has_failed).map_err(|error| io::Error::new(ErrorKind::NotConnected, error.message))?;
        let identity = self.tls.cert.as_deref().zip(self.tls.cert_key.as_deref());
        let config = self.tls.cacert.as_deref().map(|ca| client_config(ca, identity, b"http/1.1").map(Arc::new));
        let socket = connect(address.as_str(), self.timeout)?;
        socket.set_read_timeout(Some(self.timeout.into()))?;
        socket.set_write_timeout(Some(self.timeout.into()))?;
        let member = Stream::new(socket, &address, &config.transpose().map_err(io::Error::other)?)?;
        // After the TLS handshake, a read that times out only leads to a probe.
        member.socket().set_read_timeout(Some(PROBE_INTERVAL.into()))?;
        Ok((member, address))
    }

    /// Forwards a request, and streams the response to the browser. The request is sent at most once, because it may be
    /// a write. If the member fails after that, the browser gets an error or a truncated response.
    pub fn forward(&self, request: &Parts, body: &[u8], mut browser: &TcpStream) -> Reply {
        let retry =
            |error: io::Error| if error.kind() == ErrorKind::NotConnected { Err(error) } else { self.connect(true) };
        let (mut member, address) = match self.connect(false).or_else(retry) {
            Ok(connected) => connected,
            Err(error) => return Reply::text(StatusCode::BAD_GATEWAY, &error.to_string()),
        };
        let mut head = format!("{} {} HTTP/1.1\r\nhost: {address}\r\n{}", request.method, request.uri, self.headers);
        head.extend(
            FORWARDED_HEADERS.iter().filter_map(|name| Some(format!("{name}: {}\r\n", header(request, name)?))),
        );
        head += &format!("content-length: {}\r\n\r\n", body.len());
        // A member may reject a long body before it has read all of it, so its response is read even if this write
        // fails.
        _ = member.write_all(&[head.as_bytes(), body].concat()).and_then(|()| member.flush());
        let mut buffer = [0; 16 << 10];
        let mut probes = 0..PROBES_MAX;
        let mut has_begun = false;
        let mut is_alive = || probes.next().is_some() && probe(self.cluster, &address, self.timeout).is_ok();
        loop {
            match member.read(&mut buffer) {
                Ok(length @ 1..) => {
                    has_begun = true;
                    if browser.write_all(&buffer[..length]).is_err() {
                        return Reply::Relayed;
                    }
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) && is_alive() => {}
                _ if has_begun => return Reply::Relayed,
                // Always send a response, because a browser may repeat a request whose connection closes without one.
                _ => return Reply::text(StatusCode::BAD_GATEWAY, &format!("{address} has stopped responding")),
            }
        }
    }
}

/// Whether a member votes and has a leader, and the addresses that it knows. Like every connection of `ios`, this fails
/// at another cluster, and where the password would cross a network in plain text.
fn probe(cluster: ClusterId, address: &str, timeout: Nanos) -> Result<(bool, Vec<String>), MemberError> {
    let mut connection = DirectConnection::to_member(cluster, &target_at(address), timeout)?;
    let mut send = |body| connection.send_request(&ClientRequest::new(0, body));
    match (send(Body::Members)?, send(Admin::Status.into())?) {
        (ClientResponse::Members { members, .. }, ClientResponse::Status { status, .. }) => {
            Ok((status.leader.is_some() && status.role != ReportedRole::Learner, members.into_values().collect()))
        }
        (_, other) => Err(MemberError::from_response(other)),
    }
}
