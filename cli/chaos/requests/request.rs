//! A request at one door, and the shapes in which it is sent.

use crate::scene::{BYTES_MAX, Scene};
use bytes::Bytes;
use iosdb_core::message::Body;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Door {
    Native,
    Grpc,
    Json,
    Http,
    /// HTTP at the address `metrics`.
    Monitoring,
    /// Raw HTTP/2 or HTTP/1.1.
    Frames,
}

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

/// What the sender must expect of a request that is not refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    Answers,
    /// There may never be an answer.
    Waits,
    /// The state must be built again.
    Destroys,
    /// The cluster is of no use for further requests.
    Disables,
}

/// An encoded request, without its caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wire {
    Message(Body),
    /// Messages that are sent without waiting for answers.
    Pipeline(Vec<Body>),
    Write(Bytes),
    Frames {
        row: usize,
        size: usize,
    },
    /// All bytes of a connection, whoever the caller is.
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

impl Wire {
    /// Approximates the length, by which a sender bounds its own memory.
    pub fn bytes(&self) -> usize {
        match self {
            Wire::Write(payload) | Wire::Message(Body::Read { payload, .. }) => payload.len(),
            Wire::Message(_) => 0,
            Wire::Raw(bytes) => bytes.len(),
            Wire::Frames { size, .. } => size << 10,
            Wire::Pipeline(bodies) => 8 * size_of_val(&bodies[..]),
            Wire::Grpc { messages, .. } => messages.iter().map(Vec::len).sum(),
            Wire::Http { line, body, .. } => line.len() + body.len(),
        }
    }
}

/// Gives the encoding of [`Shape::Once`] for a shape that does not apply.
type Encode = dyn Fn(&Scene, Shape) -> Wire + Send + Sync;

pub struct Request {
    pub door: Door,
    pub name: String,
    pub effect: Effect,
    pub(crate) encode: Box<Encode>,
}

impl Request {
    pub fn encode(&self, scene: &Scene, shape: Shape) -> Wire {
        let length = if shape == Shape::Long { (scene.size * 16).min(BYTES_MAX / 2) } else { 1 };
        (self.encode)(&Scene { word: "w".repeat(length), ..*scene }, shape)
    }
}
