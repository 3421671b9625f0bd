//! The "floor", a baseline for the comparison: three processes that copy and sync every write, and do nothing else.
//!
//! There is no consensus: no elections, no checks, no state and no recovery. Every system that replicates to three
//! disks on this machine has to do at least this much, so a system's overhead is the gap between its results and those
//! of the floor.
//!
//! Each process has one thread. The leader takes all waiting requests as a batch, sends the batch to both followers,
//! writes and syncs its own log, waits until one follower has synced the batch too, and responds.

use crate::BoxError;
use rustix::{
    buffer::spare_capacity,
    event::{PollFd, PollFlags, epoll, poll},
};
use std::{
    fs::File,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
};

/// The size of a request in bytes: 16 for the key, 64 for the value, and 8 for the request number.
pub const REQUEST_SIZE: usize = 88;
/// The size of a response in bytes. A response repeats the start of its request.
pub const RESPONSE_SIZE: usize = 16;
/// Size of a log in bytes. The file is filled when it is created, so that a later sync need not update the file's
/// length. Writing wraps around at the end.
const LOG_SIZE: u64 = 64 << 20;
/// Maximum number of requests read from one connection at once.
const REQUESTS_PER_READ_MAX: usize = 64;
/// The epoll token of the listener. All other tokens are indexes into [`Clients::streams`].
const LISTENER_TOKEN: u64 = u64::MAX;

/// Runs a follower, which logs and acknowledges the leader's batches. After the leader disconnects, another leader
/// can connect.
pub fn run_follower(listen: SocketAddr, log: &Path) -> Result<(), BoxError> {
    let mut log = Log::create(log)?;
    let listener = TcpListener::bind(listen)?;
    let mut batch = Vec::new();
    loop {
        let (mut leader, _) = listener.accept()?;
        leader.set_nodelay(true)?;
        let mut length = [0; 4];
        while is_read_complete(leader.read_exact(&mut length))? {
            batch.resize(u32::from_le_bytes(length) as usize, 0);
            leader.read_exact(&mut batch)?;
            log.append(&batch)?;
            leader.write_all(&[1])?;
        }
    }
}

/// Whether a read succeeded. False if the other end has closed the connection.
fn is_read_complete(read: std::io::Result<()>) -> std::io::Result<bool> {
    match read {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

/// Runs the leader, which serves clients on `listen` and replicates to `followers`.
pub fn run_leader(listen: SocketAddr, followers: &[SocketAddr], log: &Path) -> Result<(), BoxError> {
    let mut log = Log::create(log)?;
    let mut followers = followers.iter().map(|address| Follower::connect(*address)).collect::<Result<Vec<_>, _>>()?;
    let mut clients = Clients::listen(listen)?;
    let mut batch = Vec::new();
    loop {
        // Reserves space for the length of the batch.
        batch.clear();
        batch.extend([0; 4]);
        clients.receive_requests(&mut batch)?;
        let length = batch.len() - 4;
        if length == 0 {
            continue;
        }
        batch[..4].copy_from_slice(&(length as u32).to_le_bytes());
        for follower in &mut followers {
            follower.stream.write_all(&batch)?;
            follower.unacked_batches += 1;
        }
        log.append(&batch[4..])?;
        while followers.iter().all(|follower| follower.unacked_batches > 0) {
            wait_for_any_ack(&mut followers)?;
        }
        clients.respond(&batch[4..])?;
    }
}

struct Follower {
    stream: TcpStream,
    /// Number of batches not acknowledged yet.
    unacked_batches: usize,
}

impl Follower {
    fn connect(address: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, unacked_batches: 0 })
    }
}

fn wait_for_any_ack(followers: &mut [Follower]) -> Result<(), BoxError> {
    let mut poll_fds: Vec<PollFd<'_>> =
        followers.iter().map(|follower| PollFd::new(&follower.stream, PollFlags::IN)).collect();
    poll(&mut poll_fds, None)?;
    let ready: Vec<bool> = poll_fds.iter().map(|poll_fd| !poll_fd.revents().is_empty()).collect();
    for (follower, _) in followers.iter_mut().zip(ready).filter(|(_, ready)| *ready) {
        let mut acks = [0; 64];
        match follower.stream.read(&mut acks)? {
            0 => return Err("a follower has disconnected".into()),
            count => follower.unacked_batches -= count,
        }
    }
    Ok(())
}

/// All connected clients, and which of them sent the requests in the current batch.
struct Clients {
    epoll: std::os::fd::OwnedFd,
    listener: TcpListener,
    streams: Vec<Option<TcpStream>>,
    events: Vec<epoll::Event>,
    /// The clients in the order of their requests, each with the number of bytes that it sent.
    senders: Vec<(usize, usize)>,
    responses: Vec<u8>,
    buffer: Vec<u8>,
}

impl Clients {
    fn listen(address: SocketAddr) -> Result<Self, BoxError> {
        let listener = TcpListener::bind(address)?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(&epoll, &listener, epoll::EventData::new_u64(LISTENER_TOKEN), epoll::EventFlags::IN)?;
        Ok(Self {
            epoll,
            listener,
            streams: Vec::new(),
            events: Vec::with_capacity(1024),
            senders: Vec::new(),
            responses: Vec::new(),
            buffer: vec![0; REQUESTS_PER_READ_MAX * REQUEST_SIZE],
        })
    }

    /// Waits for requests and appends them to the batch.
    fn receive_requests(&mut self, batch: &mut Vec<u8>) -> Result<(), BoxError> {
        self.senders.clear();
        epoll::wait(&self.epoll, spare_capacity(&mut self.events), None)?;
        for event in self.events.drain(..) {
            let token = event.data.u64();
            if token == LISTENER_TOKEN {
                let (stream, _) = self.listener.accept()?;
                stream.set_nodelay(true)?;
                let new_token = epoll::EventData::new_u64(self.streams.len() as u64);
                epoll::add(&self.epoll, &stream, new_token, epoll::EventFlags::IN)?;
                self.streams.push(Some(stream));
                continue;
            }
            let slot = &mut self.streams[token as usize];
            let stream = slot.as_mut().expect("a closed connection has no events");
            match read_requests(stream, &mut self.buffer) {
                Ok([]) | Err(_) => *slot = None,
                Ok(requests) => {
                    batch.extend_from_slice(requests);
                    self.senders.push((token as usize, requests.len()));
                }
            }
        }
        Ok(())
    }

    /// Responds to all requests of the batch, with one write for each connection.
    fn respond(&mut self, mut batch: &[u8]) -> Result<(), BoxError> {
        for (client, length) in &self.senders {
            let (requests, rest) = batch.split_at(*length);
            batch = rest;
            self.responses.clear();
            requests.chunks(REQUEST_SIZE).for_each(|request| self.responses.extend(&request[..RESPONSE_SIZE]));
            let stream = self.streams[*client].as_mut().expect("the sender of a request is still connected");
            // Errors are ignored: a closed connection is detected at its next epoll event.
            let _ = stream.write_all(&self.responses);
        }
        Ok(())
    }
}

/// Reads whole requests. Returns an empty slice if the client has closed the connection.
fn read_requests<'a>(stream: &mut TcpStream, buffer: &'a mut [u8]) -> std::io::Result<&'a [u8]> {
    let read = stream.read(buffer)?;
    let rounded_len = read.next_multiple_of(REQUEST_SIZE);
    stream.read_exact(&mut buffer[read..rounded_len])?;
    Ok(&buffer[..rounded_len])
}

struct Log {
    file: File,
    write_offset: u64,
}

impl Log {
    fn create(path: &Path) -> std::io::Result<Self> {
        let mut file = File::create_new(path)?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..LOG_SIZE / zeros.len() as u64 {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        Ok(Self { file, write_offset: 0 })
    }

    fn append(&mut self, batch: &[u8]) -> std::io::Result<()> {
        if self.write_offset + batch.len() as u64 > LOG_SIZE {
            self.write_offset = 0;
        }
        self.file.write_all_at(batch, self.write_offset)?;
        self.write_offset += batch.len() as u64;
        self.file.sync_data()
    }
}
