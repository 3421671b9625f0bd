//! A load generator for stores that have a simple binary or text protocol and respond to requests in order.
//!
//! One task runs all clients of a connection, as in `ios bench`. Responses that arrive together are read together, and
//! the clients that got them send their next requests in one write.

use crate::{
    BoxError,
    load::{Meter, RequestKind, VALUE},
};
use std::{collections::VecDeque, net::SocketAddr};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::Instant,
};

/// The protocol of a store.
pub trait Protocol: Send + Sync {
    /// Bytes to send before the first request, if any. The store responds with one length-prefixed frame.
    fn handshake(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Appends a request for a key.
    fn push_request(&mut self, key: u64, out: &mut Vec<u8>);

    /// The length of the first response in `bytes`, or `None` if it is incomplete.
    fn response_len(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError>;

    /// Bytes to send at the end, if any. The store then closes the connection.
    fn close_request(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// Runs `clients` clients on one connection.
pub async fn run_connection(
    address: SocketAddr,
    mut protocol: impl Protocol,
    clients: u32,
    meter: Meter,
) -> Result<(), BoxError> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    perform_handshake(&mut stream, &protocol).await?;
    // The start times of the requests in flight.
    let mut start_times = VecDeque::new();
    let mut out = Vec::new();
    let mut input = Vec::with_capacity(1 << 16);
    let mut idle_clients = clients;
    loop {
        let now = Instant::now();
        while idle_clients > 0
            && let Some(key) = meter.next_key(now)
        {
            idle_clients -= 1;
            protocol.push_request(key, &mut out);
            start_times.push_back(now);
        }
        if start_times.is_empty() {
            break;
        }
        stream.write_all(&out).await?;
        out.clear();
        if stream.read_buf(&mut input).await? == 0 {
            return Err("the server has closed a connection".into());
        }
        let now = Instant::now();
        let mut consumed = 0;
        while let Some(length) = protocol.response_len(&input[consumed..])? {
            consumed += length;
            idle_clients += 1;
            meter.record_response(start_times.pop_front().ok_or("more answers than requests")?, now);
        }
        input.drain(..consumed);
    }
    let close_request = protocol.close_request();
    if !close_request.is_empty() {
        stream.write_all(&close_request).await?;
        stream.read_to_end(&mut input).await?;
    }
    Ok(())
}

async fn perform_handshake(stream: &mut TcpStream, protocol: &impl Protocol) -> Result<(), BoxError> {
    let handshake = protocol.handshake();
    if !handshake.is_empty() {
        stream.write_all(&handshake).await?;
        let length = stream.read_u32().await?;
        stream.read_exact(&mut vec![0; length as usize]).await?;
    }
    Ok(())
}

/// The protocol of Redis, with length-prefixed strings.
pub struct Redis(pub RequestKind);

impl Protocol for Redis {
    fn push_request(&mut self, key: u64, out: &mut Vec<u8>) {
        match self.0 {
            RequestKind::Fill | RequestKind::Put => {
                out.extend(format!("*3\r\n$3\r\nSET\r\n$16\r\nbench/{key:010}\r\n${}\r\n", VALUE.len()).as_bytes());
                out.extend(VALUE);
                out.extend(b"\r\n");
            }
            RequestKind::Get => out.extend(format!("*2\r\n$3\r\nGET\r\n$16\r\nbench/{key:010}\r\n").as_bytes()),
        }
    }

    fn response_len(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        let expected: &[u8] = if self.0 == RequestKind::Get { b"$64\r\n" } else { b"+OK\r\n" };
        let value_len = if self.0 == RequestKind::Get { VALUE.len() + 2 } else { 0 };
        if !bytes.starts_with(&expected[..expected.len().min(bytes.len())]) {
            return Err(format!("Redis answers {}", String::from_utf8_lossy(bytes)).into());
        }
        Ok(Some(expected.len() + value_len).filter(|length| *length <= bytes.len()))
    }
}

/// The protocol of the minimal server in [`crate::floor`]: requests of 88 bytes, responses of 16 bytes.
pub struct Floor;

impl Protocol for Floor {
    fn push_request(&mut self, key: u64, out: &mut Vec<u8>) {
        out.extend(format!("bench/{key:010}").as_bytes());
        out.extend(VALUE);
        out.extend(key.to_le_bytes());
    }

    fn response_len(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        Ok((bytes.len() >= crate::floor::RESPONSE_SIZE).then_some(crate::floor::RESPONSE_SIZE))
    }
}

/// The protocol of ZooKeeper: a length, then numbers and length-prefixed strings, all big-endian.
pub struct ZooKeeper(pub RequestKind);

mod opcode {
    pub const CREATE: i32 = 1;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const SYNC: i32 = 9;
    pub const CLOSE_SESSION: i32 = -11;
}

/// Session timeout in milliseconds.
const SESSION_TIMEOUT_MS: i32 = 20_000;

impl ZooKeeper {
    /// Appends a request. Its id (`xid`) is always 1: responses arrive in order, so matching them needs no id.
    fn request(operation: i32, payload: &[&[u8]], out: &mut Vec<u8>) {
        let length = 8 + payload.iter().map(|part| part.len()).sum::<usize>();
        out.extend((length as i32).to_be_bytes());
        out.extend(1_i32.to_be_bytes());
        out.extend(operation.to_be_bytes());
        payload.iter().for_each(|part| out.extend(*part));
    }

    /// The length of the first frame, or `None` if it is incomplete. Fails if the frame reports an error.
    fn frame_len(bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        let i32_at = |offset| {
            bytes.get(offset..offset + 4).map(|field| i32::from_be_bytes(field.try_into().expect("four bytes")))
        };
        let (Some(length), Some(error)) = (i32_at(0), i32_at(16)) else { return Ok(None) };
        if error != 0 {
            return Err(format!("ZooKeeper answers with error {error}").into());
        }
        Ok(Some(4 + length as usize).filter(|length| *length <= bytes.len()))
    }
}

impl Protocol for ZooKeeper {
    fn handshake(&self) -> Vec<u8> {
        let mut connect = vec![0; 4 + 8];
        connect.extend(SESSION_TIMEOUT_MS.to_be_bytes());
        // The session id and the password are all zeros: there is no session to resume.
        connect.extend([0; 8]);
        connect.extend(16_i32.to_be_bytes());
        connect.extend([0; 16]);
        [&(connect.len() as i32).to_be_bytes()[..], &connect].concat()
    }

    fn push_request(&mut self, key: u64, out: &mut Vec<u8>) {
        let path = format!("/bench{key:010}");
        let path = [&(path.len() as i32).to_be_bytes(), path.as_bytes()].concat();
        let value = [&(VALUE.len() as i32).to_be_bytes()[..], &VALUE].concat();
        match self.0 {
            // One entry in the access control list: all permissions for everyone. No flags.
            RequestKind::Fill => {
                let open_acl =
                    [&[0, 0, 0, 1, 0, 0, 0, 31, 0, 0, 0, 5], &b"world"[..], &[0, 0, 0, 6], b"anyone"].concat();
                Self::request(opcode::CREATE, &[&path, &value, &open_acl, &[0; 4]], out);
            }
            // Version -1 matches any version of the key.
            RequestKind::Put => Self::request(opcode::SET_DATA, &[&path, &value, &(-1_i32).to_be_bytes()], out),
            // `sync` before a read is the documented way to see all acknowledged writes. No watch is set.
            RequestKind::Get => {
                Self::request(opcode::SYNC, &[&path], out);
                Self::request(opcode::GET_DATA, &[&path, &[0]], out);
            }
        }
    }

    fn response_len(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        match Self::frame_len(bytes)? {
            Some(first) if self.0 == RequestKind::Get => {
                Ok(Self::frame_len(&bytes[first..])?.map(|second| first + second))
            }
            length => Ok(length),
        }
    }

    fn close_request(&self) -> Vec<u8> {
        let mut out = Vec::new();
        Self::request(opcode::CLOSE_SESSION, &[], &mut out);
        out
    }
}
