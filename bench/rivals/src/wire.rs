//! A load generator for stores with short binary or text requests that are answered in order.
//!
//! One task runs all clients of a connection, like the load generator of `ios bench`: answers that arrive together are
//! read together, and the next requests of those clients are sent together.

use crate::{
    BoxError,
    load::{Ask, Meter, VALUE},
};
use std::{collections::VecDeque, net::SocketAddr};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::Instant,
};

/// The protocol of a store.
pub trait Dialect: Send + Sync {
    /// Bytes to send before all requests. The store answers them.
    fn greeting(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Appends a request for a key.
    fn ask(&mut self, key: u64, out: &mut Vec<u8>);

    /// The length of the first answer in `bytes`, or `None` if it is incomplete.
    fn answer(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError>;

    /// Bytes to send at the end, if any. The store then closes the connection.
    fn farewell(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// Runs `clients` clients on one connection.
pub async fn play(at: SocketAddr, mut dialect: impl Dialect, clients: u32, meter: Meter) -> Result<(), BoxError> {
    let mut stream = TcpStream::connect(at).await?;
    stream.set_nodelay(true)?;
    greet(&mut stream, &dialect).await?;
    // The start times of the requests under way.
    let mut begun = VecDeque::new();
    let (mut out, mut input) = (Vec::new(), Vec::with_capacity(1 << 16));
    let mut free = clients;
    loop {
        let now = Instant::now();
        while free > 0
            && let Some(key) = meter.next_key(now)
        {
            free -= 1;
            dialect.ask(key, &mut out);
            begun.push_back(now);
        }
        if begun.is_empty() {
            break;
        }
        stream.write_all(&out).await?;
        out.clear();
        if stream.read_buf(&mut input).await? == 0 {
            return Err("the server has closed a connection".into());
        }
        let now = Instant::now();
        let mut taken = 0;
        while let Some(length) = dialect.answer(&input[taken..])? {
            taken += length;
            free += 1;
            meter.answered(begun.pop_front().ok_or("more answers than requests")?, now);
        }
        input.drain(..taken);
    }
    let farewell = dialect.farewell();
    if !farewell.is_empty() {
        stream.write_all(&farewell).await?;
        stream.read_to_end(&mut input).await?;
    }
    Ok(())
}

async fn greet(stream: &mut TcpStream, dialect: &impl Dialect) -> Result<(), BoxError> {
    let greeting = dialect.greeting();
    if !greeting.is_empty() {
        stream.write_all(&greeting).await?;
        let length = stream.read_u32().await?;
        stream.read_exact(&mut vec![0; length as usize]).await?;
    }
    Ok(())
}

/// The protocol of Redis, with length-prefixed texts.
pub struct Redis(pub Ask);

impl Dialect for Redis {
    fn ask(&mut self, key: u64, out: &mut Vec<u8>) {
        match self.0 {
            Ask::Fill | Ask::Put => {
                out.extend(format!("*3\r\n$3\r\nSET\r\n$16\r\nbench/{key:010}\r\n${}\r\n", VALUE.len()).as_bytes());
                out.extend(VALUE);
                out.extend(b"\r\n");
            }
            Ask::Get => out.extend(format!("*2\r\n$3\r\nGET\r\n$16\r\nbench/{key:010}\r\n").as_bytes()),
        }
    }

    fn answer(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        let expected: &[u8] = if self.0 == Ask::Get { b"$64\r\n" } else { b"+OK\r\n" };
        let value = if self.0 == Ask::Get { VALUE.len() + 2 } else { 0 };
        if !bytes.starts_with(&expected[..expected.len().min(bytes.len())]) {
            return Err(format!("Redis answers {}", String::from_utf8_lossy(bytes)).into());
        }
        Ok(Some(expected.len() + value).filter(|length| *length <= bytes.len()))
    }
}

/// The protocol of the floor: requests of 88 bytes, answers of 16.
pub struct Floor;

impl Dialect for Floor {
    fn ask(&mut self, key: u64, out: &mut Vec<u8>) {
        out.extend(format!("bench/{key:010}").as_bytes());
        out.extend(VALUE);
        out.extend(key.to_le_bytes());
    }

    fn answer(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        Ok((bytes.len() >= crate::floor::ANSWER).then_some(crate::floor::ANSWER))
    }
}

/// The protocol of ZooKeeper: a length, then numbers and length-prefixed texts, all big-endian.
pub struct ZooKeeper(pub Ask);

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
    /// Appends a request. Its number is always 1, because answers come in order.
    fn request(operation: i32, payload: &[&[u8]], out: &mut Vec<u8>) {
        let length = 8 + payload.iter().map(|part| part.len()).sum::<usize>();
        out.extend((length as i32).to_be_bytes());
        out.extend(1_i32.to_be_bytes());
        out.extend(operation.to_be_bytes());
        payload.iter().for_each(|part| out.extend(*part));
    }

    /// The length of a complete frame. An error if the answer reports one.
    fn frame(bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        let number = |at| bytes.get(at..at + 4).map(|four| i32::from_be_bytes(four.try_into().expect("four bytes")));
        let (Some(length), Some(error)) = (number(0), number(16)) else { return Ok(None) };
        if error != 0 {
            return Err(format!("ZooKeeper answers with error {error}").into());
        }
        Ok(Some(4 + length as usize).filter(|length| *length <= bytes.len()))
    }
}

impl Dialect for ZooKeeper {
    fn greeting(&self) -> Vec<u8> {
        let mut connect = vec![0; 4 + 8];
        connect.extend(SESSION_TIMEOUT_MS.to_be_bytes());
        // No session to resume, with an empty password.
        connect.extend([0; 8]);
        connect.extend(16_i32.to_be_bytes());
        connect.extend([0; 16]);
        [&(connect.len() as i32).to_be_bytes()[..], &connect].concat()
    }

    fn ask(&mut self, key: u64, out: &mut Vec<u8>) {
        let path = format!("/bench{key:010}");
        let path = [&(path.len() as i32).to_be_bytes(), path.as_bytes()].concat();
        let value = [&(VALUE.len() as i32).to_be_bytes()[..], &VALUE].concat();
        match self.0 {
            // One entry in the access control list: all permissions for everyone. No flags.
            Ask::Fill => {
                let anyone = [&[0, 0, 0, 1, 0, 0, 0, 31, 0, 0, 0, 5], &b"world"[..], &[0, 0, 0, 6], b"anyone"].concat();
                Self::request(opcode::CREATE, &[&path, &value, &anyone, &[0; 4]], out);
            }
            // With any version of the key.
            Ask::Put => Self::request(opcode::SET_DATA, &[&path, &value, &(-1_i32).to_be_bytes()], out),
            // `sync` before a read is the documented way to see all acknowledged writes. No watch on the key.
            Ask::Get => {
                Self::request(opcode::SYNC, &[&path], out);
                Self::request(opcode::GET_DATA, &[&path, &[0]], out);
            }
        }
    }

    fn answer(&self, bytes: &[u8]) -> Result<Option<usize>, BoxError> {
        match Self::frame(bytes)? {
            Some(first) if self.0 == Ask::Get => Ok(Self::frame(&bytes[first..])?.map(|second| first + second)),
            answer => Ok(answer),
        }
    }

    fn farewell(&self) -> Vec<u8> {
        let mut out = Vec::new();
        Self::request(opcode::CLOSE_SESSION, &[], &mut out);
        out
    }
}
