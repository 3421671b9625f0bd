//! Lets a new member that knows only peer addresses request the membership of the cluster from them.

use super::peer_stream::{PeerStream, StreamEvent};
use crate::source::poll;
use iosdb_core::{
    Addresses, Membership, Nanos, Options,
    message::{ClusterQueryMessage, PeerAddress, PeerMessage},
};
use iosdb_net::{
    Pipe, ReadBuffer,
    clock::Clock,
    names::{Address, host_of},
    tls::{Certificates, TlsFileError, TlsSettings},
};
use mio::{Events, Poll, Token, net::TcpStream};
use std::{error::Error, net::SocketAddr, time::Duration};

/// The timeout for resolving a name, and for the response from one address.
const TIMEOUT: Nanos = Nanos::secs(3);

/// Requests the membership from each of `members`, until one of them knows a leader. Also returns an error message for
/// each address that sent no membership. Blocks.
pub fn request_memberships(
    members: &[Addresses],
    tls: Option<&TlsSettings>,
) -> Result<(Vec<Membership>, Vec<String>), TlsFileError> {
    let certificates = tls.map(|tls| Certificates::watch(tls.clone(), None)).transpose()?;
    let mut memberships = Vec::new();
    let mut failures = Vec::new();
    for member in members {
        for PeerAddress { address, is_https } in PeerAddress::all_of(member) {
            let uses_tls = |certificates: &&Certificates| certificates.dials_with_tls(&address, is_https == Some(true));
            match send_request(&address, certificates.as_ref().filter(uses_tls)) {
                Ok(Some(membership)) => {
                    memberships.push(*membership);
                    break;
                }
                Ok(None) => failures.push(format!("{address} expects no member on the host of this peer certificate")),
                Err(error) => failures.push(format!("{address}: {error}")),
            }
        }
        if memberships.last().is_some_and(|membership| membership.leader.is_some()) {
            break;
        }
    }
    Ok((memberships, failures))
}

type JoinReply = Result<Option<Box<Membership>>, Box<dyn Error>>;

fn send_request(peer: &str, certificates: Option<&Certificates>) -> JoinReply {
    let mut reply = Err("the name has no address".into());
    for address in Address::from(peer).find(Duration::from_nanos(TIMEOUT.0))? {
        reply = reply.or_else(|_| send_request_to(peer, address, certificates));
    }
    reply
}

fn send_request_to(peer: &str, address: SocketAddr, certificates: Option<&Certificates>) -> JoinReply {
    let mut pipe = Pipe::new(TcpStream::connect(address)?);
    if let Some(certificates) = certificates {
        pipe = pipe.with_tls(certificates.session_to(peer)?);
    }
    let mut poller = Poll::new()?;
    let mut events = Events::with_capacity(1);
    let mut clock = Clock::default();
    pipe.register(poller.registry(), Token(0))?;
    let mut stream = PeerStream::new(pipe, &Options::default());
    let mut buffer = ReadBuffer::default();
    let mut request = Some(ClusterQueryMessage::MembershipRequest);
    let deadline = clock.now() + TIMEOUT;
    let mut is_connected = false;
    while clock.now() < deadline {
        let wait = if is_connected && stream.pipe.is_readable() { Nanos::ZERO } else { deadline.since(clock.now()) };
        poll(&mut poller, &mut events, Some(Duration::from_nanos(wait.0)))?;
        events.iter().for_each(|event| stream.pipe.record_readiness(event));
        is_connected = is_connected || stream.pipe.finish_connect()?;
        if !is_connected {
            continue;
        }
        let mut received = Vec::new();
        let read = stream.read(clock.now(), true, &mut buffer, &mut received);
        let tls = stream.pipe.tls().filter(|tls| tls.is_authenticated());
        if tls.is_some_and(|tls| !tls.is_handshaking() && !tls.is_valid_for(host_of(peer))) {
            return Err(format!("its certificate is not valid for {}", host_of(peer)).into());
        }
        if let Some(ClusterQueryMessage::Membership(membership)) =
            received.first().and_then(StreamEvent::as_cluster_query)
        {
            return Ok(membership.clone());
        }
        read?;
        if let Some(request) = request.take_if(|_| !stream.pipe.is_handshaking()) {
            stream.push_message(&PeerMessage::ClusterQuery(Box::new(request)));
        }
        stream.pipe.flush()?;
    }
    Err("no response".into())
}
