//! A request to one of a member's client interfaces, and the shapes in which the request can be sent.

use crate::parameters::{BYTES_MAX, StateParameters};
use bytes::Bytes;
use iosdb_core::message::Body;

/// The protocol or port through which a request reaches a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Interface {
    Native,
    Grpc,
    Json,
    Http,
    /// HTTP at the address of the setting `metrics`.
    Monitoring,
    /// Raw HTTP/2 or HTTP/1.1.
    Frames,
}

/// A way to make a request more expensive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    Once,
    /// With long values, names and new keys.
    Long,
    /// Many times in one transaction, line, stream or pipeline.
    Repeated,
    /// A read as part of a write, so that every member executes it. Repeated, if the request allows that.
    Logged,
}

/// What the sender must expect if a request is not rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    Responds,
    /// The request may wait indefinitely, so there may never be a response.
    Waits,
    /// The request destroys the state, which must then be built again.
    Destroys,
    /// The request makes the cluster unusable for further cases, for example by disabling authentication.
    Disables,
}

/// An encoded request, without its caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EncodedRequest {
    Message(Body),
    /// Messages that are sent without waiting for responses.
    Pipeline(Vec<Body>),
    Write(Bytes),
    Frames {
        row: usize,
        size: usize,
    },
    /// All bytes of a connection. They are the same for every caller.
    Raw(Bytes),
    Grpc {
        path: &'static str,
        messages: Vec<Vec<u8>>,
    },
    Http {
        line: String,
        body: Bytes,
        is_monitoring: bool,
    },
}

impl EncodedRequest {
    /// The approximate length in bytes. A sender uses it to bound its own memory.
    pub fn bytes(&self) -> usize {
        match self {
            EncodedRequest::Write(payload) | EncodedRequest::Message(Body::Read { payload, .. }) => payload.len(),
            EncodedRequest::Message(_) => 0,
            EncodedRequest::Raw(bytes) => bytes.len(),
            EncodedRequest::Frames { size, .. } => size << 10,
            EncodedRequest::Pipeline(bodies) => 8 * size_of_val(&bodies[..]),
            EncodedRequest::Grpc { messages, .. } => messages.iter().map(Vec::len).sum(),
            EncodedRequest::Http { line, body, .. } => line.len() + body.len(),
        }
    }
}

/// Encodes a request in a shape. If the shape does not apply to the request, the result is that of [`Shape::Once`].
type Encode = dyn Fn(&StateParameters, Shape) -> EncodedRequest + Send + Sync;

pub struct Request {
    pub interface: Interface,
    pub name: String,
    pub effect: Effect,
    pub(crate) encode: Box<Encode>,
}

impl Request {
    pub fn encode(&self, parameters: &StateParameters, shape: Shape) -> EncodedRequest {
        let length = if shape == Shape::Long { (parameters.size * 16).min(BYTES_MAX / 2) } else { 1 };
        (self.encode)(&StateParameters { filler: "w".repeat(length), ..*parameters }, shape)
    }
}
