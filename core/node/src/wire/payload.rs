//! Separates payloads from the headers of messages. The types in [`crate::message`] are generic over their payload.
//! In memory they hold the payload itself (a batch or bytes). In a frame's header they hold only its length.

use super::frame::{FrameError, Kind};
use crate::{
    batch::Batch,
    caller::Caller,
    ids::Index,
    message::{Body, ClientRequest, ClientResponse, PeerMessage, Promise, PromiseEntry},
};
use alloc::{boxed::Box, string::String, vec::Vec};
use bytes::Bytes;
use core::convert::Infallible;
use serde::{Serialize, de::DeserializeOwned};

/// A message that can be sent in a frame.
pub trait Framed: Sized {
    const KIND: Kind;
    /// The default limit for one frame in bytes, including the fixed-size head that precedes the header.
    const FRAME_MAX: usize;
    /// The limit for a header in bytes. A header has its own limit because it takes more memory once it is decoded.
    const HEADER_MAX: usize;
    /// The message with a length in place of each payload.
    type Header: Serialize + DeserializeOwned;

    /// Builds the header, and passes each payload in order to the callback `payload`.
    fn to_header<'m>(&'m self, payload: &mut dyn FnMut(&'m Bytes)) -> Self::Header;

    /// Builds the message. The callback `payload` is called with each payload's length, and returns its bytes.
    fn from_header(
        header: &Self::Header,
        payload: &mut dyn FnMut(usize) -> Result<Bytes, FrameError>,
    ) -> Result<Self, FrameError>;
}

impl Framed for PeerMessage {
    const KIND: Kind = Kind::Peer;
    const FRAME_MAX: usize = 32 << 20;
    const HEADER_MAX: usize = 1 << 20;
    type Header = PeerMessage<u32>;

    fn to_header<'m>(&'m self, payload: &mut dyn FnMut(&'m Bytes)) -> PeerMessage<u32> {
        let Ok(header) = self.try_map_payloads(&mut |batch| extract_payload(batch.bytes(), payload));
        header
    }

    fn from_header(
        header: &PeerMessage<u32>,
        payload: &mut dyn FnMut(usize) -> Result<Bytes, FrameError>,
    ) -> Result<Self, FrameError> {
        header.try_map_payloads(&mut |length| Batch::decode(payload(*length as usize)?).map_err(|_| FrameError::Batch))
    }
}

impl Framed for ClientRequest {
    const KIND: Kind = Kind::Request;
    /// Fits the largest configurable request (10.5 MiB) plus headers.
    const FRAME_MAX: usize = 169 << 16;
    /// Fits a configuration change with the longest addresses for 16 members.
    const HEADER_MAX: usize = 16 << 10;
    /// The tag, the name that the client reports for itself, and the body. There is no field in which a client could
    /// state a user or an address, so it cannot forge them.
    type Header = (u64, String, Body<u32>);

    fn to_header<'m>(&'m self, payload: &mut dyn FnMut(&'m Bytes)) -> Self::Header {
        let Ok(body) = self.body.try_map_payloads(&mut |bytes| extract_payload(bytes, payload));
        (self.tag, self.caller.borrowed().program().unwrap_or_default().into(), body)
    }

    fn from_header(
        (tag, program, body): &Self::Header,
        payload: &mut dyn FnMut(usize) -> Result<Bytes, FrameError>,
    ) -> Result<Self, FrameError> {
        let caller = if program.is_empty() { Caller::ANONYMOUS } else { Caller::ANONYMOUS.with_program(program) };
        Ok(Self { tag: *tag, caller, body: body.try_map_payloads(&mut |length| payload(*length as usize))? })
    }
}

/// The limits are high: a reply, such as a listing, may be longer than any request, and the text of a rejection is part
/// of the header.
impl Framed for ClientResponse {
    const KIND: Kind = Kind::Response;
    const FRAME_MAX: usize = 32 << 20;
    const HEADER_MAX: usize = 32 << 20;
    type Header = ClientResponse<u32>;

    fn to_header<'m>(&'m self, payload: &mut dyn FnMut(&'m Bytes)) -> ClientResponse<u32> {
        let Ok(header) = self.try_map_payloads(&mut |bytes| extract_payload(bytes, payload));
        header
    }

    fn from_header(
        header: &ClientResponse<u32>,
        payload: &mut dyn FnMut(usize) -> Result<Bytes, FrameError>,
    ) -> Result<Self, FrameError> {
        header.try_map_payloads(&mut |length| payload(*length as usize))
    }
}

/// Passes `bytes` to the callback `payload`, and returns their length. The cast to `u32` is harmless: the encoder
/// rejects frames whose lengths do not fit in 32 bits.
fn extract_payload<'m>(bytes: &'m Bytes, payload: &mut dyn FnMut(&'m Bytes)) -> Result<u32, Infallible> {
    payload(bytes);
    Ok(bytes.len() as u32)
}

impl<P> PeerMessage<P> {
    /// Converts every payload with `convert`, in the order of the fields.
    pub fn try_map_payloads<'m, Q, E>(
        &'m self,
        convert: &mut impl FnMut(&'m P) -> Result<Q, E>,
    ) -> Result<PeerMessage<Q>, E> {
        Ok(match *self {
            PeerMessage::Hello(ref hello) => PeerMessage::Hello(hello.clone()),
            PeerMessage::Refused { directory_id: nonce, incarnation, reason } => {
                PeerMessage::Refused { directory_id: nonce, incarnation, reason }
            }
            PeerMessage::PreVote { view, commit_index } => PeerMessage::PreVote { view, commit_index },
            PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised } => {
                PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised }
            }
            PeerMessage::Prepare { view, from, prefix } => PeerMessage::Prepare { view, from, prefix },
            PeerMessage::Promise(ref promise) => PeerMessage::Promise(Box::new(promise.try_map_payloads(convert)?)),
            PeerMessage::Reject { view, promised } => PeerMessage::Reject { view, promised },
            PeerMessage::Accept { view, index, ref batch, commit_index, coordinator } => {
                PeerMessage::Accept { view, index, batch: convert(batch)?, commit_index, coordinator }
            }
            PeerMessage::Accepted { view, index, digest, incarnation } => {
                PeerMessage::Accepted { view, index, digest, incarnation }
            }
            PeerMessage::Chosen { view, index, digest } => PeerMessage::Chosen { view, index, digest },
            PeerMessage::Heartbeat { view, number, commit_index, prefix } => {
                PeerMessage::Heartbeat { view, number, commit_index, prefix }
            }
            PeerMessage::HeartbeatAck { view, number, incomplete_until, can_lead, ref checkpoint, prefix } => {
                PeerMessage::HeartbeatAck {
                    view,
                    number,
                    incomplete_until,
                    can_lead,
                    checkpoint: checkpoint.clone(),
                    prefix,
                }
            }
            PeerMessage::Diverged { index, state_hash } => PeerMessage::Diverged { index, state_hash },
            PeerMessage::Fetch { nonce, from, to, chunks, prefix } => {
                PeerMessage::Fetch { nonce, from, to, chunks, prefix }
            }
            PeerMessage::Entries { nonce, leader_state: ref leading, ref entries } => PeerMessage::Entries {
                nonce,
                leader_state: leading.clone(),
                entries: try_map_batches(entries, convert)?,
            },
            PeerMessage::Delegate { view, index, ref batch, commit_index } => {
                PeerMessage::Delegate { view, index, batch: convert(batch)?, commit_index }
            }
            PeerMessage::Forward { nonce, ref batch, ref forward_options } => {
                PeerMessage::Forward { nonce, batch: convert(batch)?, forward_options: forward_options.clone() }
            }
            PeerMessage::Forwarded { nonce, ref outcome } => PeerMessage::Forwarded { nonce, outcome: outcome.clone() },
            PeerMessage::HighWaterAsk { nonce, prefix } => PeerMessage::HighWaterAsk { nonce, prefix },
            PeerMessage::HighWater { nonce, highest_index: high, commit_index, view, prefix } => {
                PeerMessage::HighWater { nonce, highest_index: high, commit_index, view, prefix }
            }
            PeerMessage::Transfer { view } => PeerMessage::Transfer { view },
            PeerMessage::SnapshotAsk { above } => PeerMessage::SnapshotAsk { above },
            PeerMessage::SnapshotOffer { meta } => PeerMessage::SnapshotOffer { meta },
            PeerMessage::SnapshotAck { meta, next } => PeerMessage::SnapshotAck { meta, next },
            PeerMessage::SnapshotChunk { ref meta, number, ref data } => {
                PeerMessage::SnapshotChunk { meta: meta.clone(), number, data: data.clone() }
            }
            PeerMessage::Released { view } => PeerMessage::Released { view },
            PeerMessage::ReadIndexAsk { nonce, promised, prefix } => {
                PeerMessage::ReadIndexAsk { nonce, promised, prefix }
            }
            PeerMessage::ReadIndex { nonce, index, time, prefix } => {
                PeerMessage::ReadIndex { nonce, index, time, prefix }
            }
            PeerMessage::Launched(ref startup_options) => PeerMessage::Launched(startup_options.clone()),
            PeerMessage::Standing(ref status) => PeerMessage::Standing(status.clone()),
            PeerMessage::AcceptDigest(ref accept) => PeerMessage::AcceptDigest(accept.clone()),
            PeerMessage::Missing { view, index, attempt } => PeerMessage::Missing { view, index, attempt },
            PeerMessage::BatchesAsk { view, ref wanted } => PeerMessage::BatchesAsk { view, wanted: wanted.clone() },
            PeerMessage::Batches { ref batches } => {
                PeerMessage::Batches { batches: try_map_batches(batches, convert)? }
            }
            PeerMessage::Progress(ref seen) => PeerMessage::Progress(seen.clone()),
            PeerMessage::Forked(prefix) => PeerMessage::Forked(prefix),
            PeerMessage::Challenge(start) => PeerMessage::Challenge(start),
            PeerMessage::ChallengeAck(start) => PeerMessage::ChallengeAck(start),
            PeerMessage::CopyQuery(start) => PeerMessage::CopyQuery(start),
            PeerMessage::CopyReply(ref reply) => PeerMessage::CopyReply(reply.clone()),
            PeerMessage::Outline(ref outline) => PeerMessage::Outline(outline.clone()),
            PeerMessage::Probe(probe) => PeerMessage::Probe(probe),
            PeerMessage::ProbeAck(probe) => PeerMessage::ProbeAck(probe),
            PeerMessage::Clock(ref reading) => PeerMessage::Clock(reading.clone()),
            PeerMessage::StateDigest(ref digest) => PeerMessage::StateDigest(digest.clone()),
            PeerMessage::DigestDiffers(ref digest) => PeerMessage::DigestDiffers(digest.clone()),
            PeerMessage::Ping(ping) => PeerMessage::Ping(ping),
            PeerMessage::Pong { ping, pause, sync } => PeerMessage::Pong { ping, pause, sync },
            PeerMessage::ClusterQuery(ref message) => PeerMessage::ClusterQuery(message.clone()),
            PeerMessage::ForwardChange(ref request) => PeerMessage::ForwardChange(request.clone()),
            PeerMessage::ChangeReply { nonce, ref rejection } => {
                PeerMessage::ChangeReply { nonce, rejection: rejection.clone() }
            }
        })
    }
}

fn try_map_batches<'m, P, Q, E>(
    batches: &'m [(Index, P)],
    convert: &mut impl FnMut(&'m P) -> Result<Q, E>,
) -> Result<Vec<(Index, Q)>, E> {
    batches.iter().map(|(index, batch)| Ok((*index, convert(batch)?))).collect()
}

impl<P> Promise<P> {
    fn try_map_payloads<'m, Q, E>(&'m self, convert: &mut impl FnMut(&'m P) -> Result<Q, E>) -> Result<Promise<Q>, E> {
        let Promise { view, from, to, end, compacted_through, commit_index, lost_through, ref entries } = *self;
        let mut converted = Vec::with_capacity(entries.len());
        for &PromiseEntry { index, ref accepted, omitted, committed, unknown, certain } in entries {
            let accepted = match accepted {
                Some((view, batch)) => Some((*view, convert(batch)?)),
                None => None,
            };
            converted.push(PromiseEntry { index, accepted, omitted, committed, unknown, certain });
        }
        Ok(Promise { view, from, to, end, compacted_through, commit_index, lost_through, entries: converted })
    }
}

impl<P> Body<P> {
    /// Converts the payload with `convert`.
    fn try_map_payloads<'m, Q, E>(&'m self, convert: &mut impl FnMut(&'m P) -> Result<Q, E>) -> Result<Body<Q>, E> {
        Ok(match *self {
            Body::Hello => Body::Hello,
            Body::Members => Body::Members,
            Body::RequestOffer => Body::RequestOffer,
            Body::Register => Body::Register,
            Body::KeepAlive { session } => Body::KeepAlive { session },
            Body::Close { session } => Body::Close { session },
            Body::Write { session, sequence, acked, timeout, ref payload } => {
                Body::Write { session, sequence, acked, timeout, payload: convert(payload)? }
            }
            Body::Read { mode, ref payload } => Body::Read { mode, payload: convert(payload)? },
            Body::Inquire { request } => Body::Inquire { request },
            Body::Watch { from, credit, ref payload } => Body::Watch { from, credit, payload: convert(payload)? },
            Body::WatchCredit { credit } => Body::WatchCredit { credit },
            Body::Unwatch => Body::Unwatch,
            Body::Admin(ref admin) => Body::Admin(admin.clone()),
            Body::Login(ref credentials) => Body::Login(credentials.clone()),
            Body::Relay { to, ref request } => Body::Relay { to, request: request.clone() },
        })
    }
}

impl<P> ClientResponse<P> {
    /// Converts the payload with `convert`.
    pub fn try_map_payloads<'m, Q, E>(
        &'m self,
        convert: &mut impl FnMut(&'m P) -> Result<Q, E>,
    ) -> Result<ClientResponse<Q>, E> {
        Ok(match *self {
            ClientResponse::Welcome { tag, node, leader } => ClientResponse::Welcome { tag, node, leader },
            ClientResponse::Registered { tag, session, ttl } => ClientResponse::Registered { tag, session, ttl },
            ClientResponse::Written { session, sequence, revision, ref payload } => {
                ClientResponse::Written { session, sequence, revision, payload: convert(payload)? }
            }
            ClientResponse::Progress { request, is_pending } => ClientResponse::Progress { request, is_pending },
            ClientResponse::Done { tag } => ClientResponse::Done { tag },
            ClientResponse::Read { tag, revision, ref payload } => {
                ClientResponse::Read { tag, revision, payload: convert(payload)? }
            }
            ClientResponse::Rejected { request, ref rejection } => {
                ClientResponse::Rejected { request, rejection: rejection.clone() }
            }
            ClientResponse::Status { tag, ref status } => ClientResponse::Status { tag, status: status.clone() },
            ClientResponse::Members { tag, node, cluster, ref members, ref offer } => {
                ClientResponse::Members { tag, node, cluster, members: members.clone(), offer: offer.clone() }
            }
            ClientResponse::Report { tag, ref report } => ClientResponse::Report { tag, report: report.clone() },
            ClientResponse::Events { tag, from, next, ref payload } => {
                ClientResponse::Events { tag, from, next, payload: convert(payload)? }
            }
            ClientResponse::Snapshot { tag, ref snapshot, written } => {
                ClientResponse::Snapshot { tag, snapshot: snapshot.clone(), written }
            }
            ClientResponse::SnapshotBlock { tag, ref payload } => {
                ClientResponse::SnapshotBlock { tag, payload: convert(payload)? }
            }
            ClientResponse::ClusterQuery { tag, ref payload } => {
                ClientResponse::ClusterQuery { tag, payload: convert(payload)? }
            }
            ClientResponse::Membership { tag, ref membership } => {
                ClientResponse::Membership { tag, membership: membership.clone() }
            }
        })
    }
}
