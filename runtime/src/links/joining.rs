//! A new member that knows only peer addresses asks there for the roster, and finds its id among the reservations.
//!
//! An outdated roster does no harm: the new disk joins as a learner, and only a change in the log gives it a vote.

use super::peer_stream::{LinkEvent, PeerStream};
use crate::source::poll;
use iosdb_core::{Addresses, NodeId, Options, Roster, Span, message::SurveyMessage};
use iosdb_net::{
    Pipe, ReadBuffer,
    clock::Clock,
    names::{Address, host_of},
    tls::{Certificates, TlsFileError, TlsMode, TlsSettings},
};
use mio::{Events, Poll, Token, net::TcpStream};
use std::{error::Error, net::SocketAddr, time::Duration};

/// The time to resolve a name, and the time for one address to answer.
const TIMEOUT: Span = Span::secs(3);

/// Why a new member cannot join.
#[derive(Debug, thiserror::Error)]
pub enum ReservationError {
    #[error(transparent)]
    Tls(#[from] TlsFileError),
    #[error("no member of the cluster answers: {0}")]
    Unreachable(String),
    /// Has this member's peer URLs.
    #[error(
        "the cluster expects no member at {0}, or this member's peer certificate is for another host. Announce it \
         first: etcdctl member add NAME --peer-urls={0}"
    )]
    NotReserved(String),
    #[error(
        "member {id:x} has already been bootstrapped, with other data; an empty directory cannot vote in its place. \
         Run `etcdctl member remove {id:x}` and `etcdctl member add`, and start it again",
        id = iosdb_gateway::member_id(*.0)
    )]
    AlreadyMember(NodeId, Box<Roster>),
}

/// Asks `peers`, each a `host:port`, until one has a reservation for the peer address in `own`. Blocks.
pub fn find_reservation(
    peers: &[String],
    own: &Addresses,
    tls: Option<&TlsSettings>,
) -> Result<(NodeId, Roster), ReservationError> {
    let tls = tls.filter(|tls| tls.mode >= TlsMode::Prefer);
    let certificates = tls.map(|tls| Certificates::watch(tls.clone(), None)).transpose()?;
    let (mut failures, mut rosters) = (Vec::new(), Vec::new());
    for peer in peers {
        match ask(peer, certificates.as_ref()) {
            Ok(Some(roster)) => match roster.reservations.iter().find(|(_, it)| it.addresses.shares_peer_with(own)) {
                Some((id, _)) if id.0 < NodeId::LIMIT => return Ok((*id, *roster)),
                _ => rosters.push(roster),
            },
            Ok(None) => {}
            Err(why) => failures.push(format!("{peer}: {why}")),
        }
    }
    if failures.len() == peers.len() {
        return Err(ReservationError::Unreachable(failures.join("; ")));
    }
    if let Some(newest) = rosters.into_iter().max_by_key(|roster| roster.in_force.epoch)
        && let Some((id, _)) = newest.voters.iter().find(|(_, disk)| disk.addresses.shares_peer_with(own))
    {
        return Err(ReservationError::AlreadyMember(*id, newest));
    }
    Err(ReservationError::NotReserved(own.peer_urls.join(",")))
}

type Answer = Result<Option<Box<Roster>>, Box<dyn Error>>;

fn ask(peer: &str, certificates: Option<&Certificates>) -> Answer {
    let mut answer = Err("the name has no address".into());
    for address in Address::from(peer).find(Duration::from_nanos(TIMEOUT.0))? {
        answer = answer.or_else(|_| ask_at(peer, address, certificates));
    }
    answer
}

fn ask_at(peer: &str, address: SocketAddr, certificates: Option<&Certificates>) -> Answer {
    let mut pipe = Pipe::new(TcpStream::connect(address)?);
    if let Some(certificates) = certificates {
        pipe = pipe.with_tls(certificates.session_to(peer)?);
    }
    let (mut poller, mut events, mut clock) = (Poll::new()?, Events::with_capacity(1), Clock::default());
    pipe.register(poller.registry(), Token(0))?;
    let mut stream = PeerStream::new(pipe, &Options::default());
    let (mut buffer, mut question) = (ReadBuffer::default(), Some(SurveyMessage::RosterAsk));
    let (deadline, mut is_connected) = (clock.now() + TIMEOUT, false);
    while clock.now() < deadline {
        let wait = if is_connected && stream.pipe.is_readable() { Span::ZERO } else { deadline.since(clock.now()) };
        poll(&mut poller, &mut events, Some(Duration::from_nanos(wait.0)))?;
        events.iter().for_each(|event| stream.pipe.ready(event));
        is_connected = is_connected || stream.pipe.finish_connect()?;
        if !is_connected {
            continue;
        }
        let mut received = Vec::new();
        let read = stream.read(clock.now(), true, &mut buffer, &mut received);
        if stream.pipe.tls().is_some_and(|tls| !tls.is_handshaking() && !tls.is_valid_for(host_of(peer))) {
            return Err(format!("its certificate is not valid for {}", host_of(peer)).into());
        }
        if let Some(SurveyMessage::Roster(roster)) = received.first().and_then(LinkEvent::as_survey) {
            return Ok(roster.clone());
        }
        read?;
        if let Some(question) = question.take_if(|_| !stream.pipe.is_handshaking()) {
            stream.push_survey(question);
        }
        stream.pipe.flush()?;
    }
    Err("no answer".into())
}
