//! Sequences of HTTP/2 frames that no client library would send.

use crate::request::{Effect, EncodedRequest, Interface, Request};

const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";
const HEALTH_CHECK_PATH: &str = "/grpc.health.v1.Health/Check";

// The frame types of HTTP/2 (RFC 9113).
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

// The flags of frames.
const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// Adds the frames of one attack. The second argument is the size parameter of the search.
type BuildAttack = fn(&mut Frames<'_>, usize);

const ATTACKS: &[(&str, BuildAttack)] = &[
    ("streams and settings", |frames, size| {
        frames.open_calls(size / 4, WATCH_PATH, "identity", b"");
        (0..size / 16).for_each(|number| frames.push(SETTINGS, 0, 0, &[0, 4, 0, 1, 0, number as u8]));
    }),
    ("streams and gzip", |frames, size| {
        frames.open_calls(size / 4, WATCH_PATH, "gzip", b"");
        frames.open_calls(1, WATCH_PATH, "gzip", &empty_gzip(0).repeat(size / 16));
    }),
    // Reads all keys with different limits. The flow control window of 1 MiB leaves the end of each response unsent.
    ("unread tails", |frames, size| {
        frames.push(SETTINGS, 0, 0, &[0, 4, 0, 16, 0, 0]);
        frames.push(WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]);
        for number in 0..size / 32 {
            let range = [&b"\x0a\x06eve/s/\x12\x06eve/s0\x18"[..], &[0x80 | (number % 8) as u8, 2]].concat();
            frames.open_calls(1, "/etcdserverpb.KV/Range", "identity", &message(0, &range));
        }
    }),
    ("empty blocks", |frames, size| frames.open_calls(size / 64, HEALTH_CHECK_PATH, "gzip", &empty_gzip(1600))),
    ("long header", |frames, size| frames.open_calls(size / 4, HEALTH_CHECK_PATH, &"%".repeat(3000), b"")),
    ("empty messages", |frames, size| frames.open_calls(size / 32, WATCH_PATH, "identity", &[0; 21_000])),
    // An unknown field of 512 KiB, and the first byte of the next message.
    ("trailing byte", |frames, size| {
        let data = [message(0, &[vec![0x7a, 0x80, 0x80, 0x20], vec![0; 1 << 19]].concat()), vec![0]].concat();
        frames.open_calls(size / 64, WATCH_PATH, "identity", &data);
    }),
];

/// Adds gRPC's length prefix to a message. `flag` is 1 if the message is compressed.
fn message(flag: u8, body: &[u8]) -> Vec<u8> {
    [&[flag][..], &(body.len() as u32).to_be_bytes(), body].concat()
}

/// A gzip message that decompresses to nothing, and consists of `groups` times four empty deflate blocks.
fn empty_gzip(groups: usize) -> Vec<u8> {
    message(1, &[&[0x1f, 0x8b, 8][..], &[0; 7], &[2, 8, 0x20, 0x80, 0].repeat(groups), &[3], &[0; 9]].concat())
}

/// Builds the bytes that a client sends on an HTTP/2 connection.
pub(crate) struct Frames<'a> {
    pub bytes: Vec<u8>,
    token: &'a str,
    next_stream: u32,
}

impl<'a> Frames<'a> {
    /// Starts with the connection preface. `token` is the authentication token of all calls.
    pub fn new(token: &'a str) -> Self {
        let mut frames = Self { bytes: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), token, next_stream: 1 };
        frames.push(SETTINGS, 0, 0, b"");
        // Acknowledges the member's settings in advance, which opens its windows.
        frames.push(SETTINGS, ACK, 0, b"");
        frames
    }

    pub fn push(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        for part in [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload] {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Opens `count` calls, and leaves them open. The first call adds its headers to HPACK's dynamic table, and the
    /// others refer to them by index.
    pub fn open_calls(&mut self, count: usize, path: &str, encoding: &str, data: &[u8]) {
        let string = |text: &str| match text.len().checked_sub(127) {
            None => [&[text.len() as u8], text.as_bytes()].concat(),
            Some(rest) => [&[127, rest as u8 | 0x80, (rest >> 7) as u8], text.as_bytes()].concat(),
        };
        let headers =
            [(":path", path), ("content-type", "application/grpc"), ("grpc-encoding", encoding), ("token", self.token)];
        let mut fields = headers.map(|(name, value)| [vec![0x40], string(name), string(value)].concat()).concat();
        for _ in 0..count {
            let stream = self.next_stream;
            // The entries 3 and 6 of HPACK's static table are `:method: POST` and `:scheme: http`.
            self.push(HEADERS, END_HEADERS, stream, &[vec![0x83, 0x86], fields].concat());
            data.chunks(16 << 10).for_each(|chunk| self.push(DATA, 0, stream, chunk));
            fields = vec![0xc1, 0xc0, 0xbf, 0xbe];
            self.next_stream = stream + 2;
        }
    }
}

/// All bytes of the connection for a [`EncodedRequest::Frames`].
pub fn encode(row: usize, size: usize, token: &str) -> Vec<u8> {
    let mut frames = Frames::new(token);
    ATTACKS[row].1(&mut frames, size);
    frames.bytes
}

pub fn requests() -> impl Iterator<Item = Request> {
    ATTACKS.iter().enumerate().map(|(row, (name, _))| Request {
        interface: Interface::Frames,
        name: (*name).to_owned(),
        effect: Effect::Waits,
        encode: Box::new(move |parameters, _| EncodedRequest::Frames { row, size: parameters.size }),
    })
}
