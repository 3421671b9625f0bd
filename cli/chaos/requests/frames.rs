//! Frames of HTTP/2 that no client library sends.

use crate::request::{Door, Effect, Request, Wire};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const HEALTH: &str = "/grpc.health.v1.Health/Check";

type Build = fn(&mut Frames<'_>, usize);

const ROWS: &[(&str, Build)] = &[
    ("streams and settings", |frames, n| {
        frames.calls(n / 4, WATCH, "identity", b"");
        (0..n / 16).for_each(|number| frames.push(4, 0, 0, &[0, 4, 0, 1, 0, number as u8]));
    }),
    ("streams and gzip", |frames, n| {
        frames.calls(n / 4, WATCH, "gzip", b"");
        frames.calls(1, WATCH, "gzip", &empty_gzip(0).repeat(n / 16));
    }),
    // Reads all keys with different limits, through a window that leaves the end of a reply of 1 MiB unsent.
    ("unread tails", |frames, n| {
        frames.push(4, 0, 0, &[0, 4, 0, 16, 0, 0]);
        frames.push(8, 0, 0, &[0x7f, 0, 0, 0]);
        for number in 0..n / 32 {
            let range = [&b"\x0a\x06eve/s/\x12\x06eve/s0\x18"[..], &[0x80 | (number % 8) as u8, 2]].concat();
            frames.calls(1, "/etcdserverpb.KV/Range", "identity", &message(0, &range));
        }
    }),
    ("empty blocks", |frames, n| frames.calls(n / 64, HEALTH, "gzip", &empty_gzip(1600))),
    ("long header", |frames, n| frames.calls(n / 4, HEALTH, &"%".repeat(3000), b"")),
    ("empty messages", |frames, n| frames.calls(n / 32, WATCH, "identity", &[0; 21_000])),
    // An unknown field of 512 KiB, and the first byte of the next message.
    ("trailing byte", |frames, n| {
        let data = [message(0, &[vec![0x7a, 0x80, 0x80, 0x20], vec![0; 1 << 19]].concat()), vec![0]].concat();
        frames.calls(n / 64, WATCH, "identity", &data);
    }),
];

fn message(flag: u8, body: &[u8]) -> Vec<u8> {
    [&[flag][..], &(body.len() as u32).to_be_bytes(), body].concat()
}

/// A compressed message of no bytes, with `groups` times four empty blocks.
fn empty_gzip(groups: usize) -> Vec<u8> {
    message(1, &[&[0x1f, 0x8b, 8][..], &[0; 7], &[2, 8, 0x20, 0x80, 0].repeat(groups), &[3], &[0; 9]].concat())
}

pub(crate) struct Frames<'a> {
    pub bytes: Vec<u8>,
    token: &'a str,
    next_stream: u32,
}

impl<'a> Frames<'a> {
    /// The beginning of a connection.
    pub fn new(token: &'a str) -> Self {
        let mut frames = Self { bytes: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), token, next_stream: 1 };
        frames.push(4, 0, 0, b"");
        // Acknowledges the member's settings in advance, which opens its windows.
        frames.push(4, 1, 0, b"");
        frames
    }

    pub fn push(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        for part in [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload] {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Opens calls, and leaves them open. The first adds its headers to the table of HPACK, and the others index them.
    pub fn calls(&mut self, count: usize, path: &str, encoding: &str, data: &[u8]) {
        let string = |text: &str| match text.len().checked_sub(127) {
            None => [&[text.len() as u8], text.as_bytes()].concat(),
            Some(rest) => [&[127, rest as u8 | 0x80, (rest >> 7) as u8], text.as_bytes()].concat(),
        };
        let headers =
            [(":path", path), ("content-type", "application/grpc"), ("grpc-encoding", encoding), ("token", self.token)];
        let mut fields = headers.map(|(name, value)| [vec![0x40], string(name), string(value)].concat()).concat();
        for _ in 0..count {
            let stream = self.next_stream;
            // The indexes 3 and 6 are POST and http.
            self.push(1, 4, stream, &[vec![0x83, 0x86], fields].concat());
            data.chunks(16 << 10).for_each(|chunk| self.push(0, 0, stream, chunk));
            fields = vec![0xc1, 0xc0, 0xbf, 0xbe];
            self.next_stream = stream + 2;
        }
    }
}

/// All bytes of the connection for a [`Wire::Frames`].
pub fn encode(row: usize, size: usize, token: &str) -> Vec<u8> {
    let mut frames = Frames::new(token);
    ROWS[row].1(&mut frames, size);
    frames.bytes
}

pub fn requests() -> impl Iterator<Item = Request> {
    ROWS.iter().enumerate().map(|(row, (name, _))| Request {
        door: Door::Frames,
        name: (*name).to_owned(),
        effect: Effect::Waits,
        encode: Box::new(move |scene, _| Wire::Frames { row, size: scene.size }),
    })
}
