//! Badly behaved clients: connections that stay silent, send garbage, or request data and never read it.

use bytes::Bytes;
use iosdb_core::{
    message::{Body, ClientRequest, ReadMode},
    wire::{Encoder, Framed},
};
use iosdb_store::{Operation, encode};
use rustix::net::sockopt::set_socket_linger;
use std::{
    io::{self, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::JoinHandle,
    time::Duration,
};

/// The key that `deaf` connections request repeatedly. A deaf connection never reads its replies.
pub const LARGE_KEY: &[u8] = b"bench/large";
/// The size in bytes of the value of [`LARGE_KEY`].
pub const LARGE_VALUE_SIZE: usize = 512 << 10;
/// The number of read requests that a `deaf` connection sends in one burst.
const READS_PER_BURST: usize = 200;
/// The preface of an HTTP/2 connection, and an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Number of preface bytes that a client sends before it stalls in the handshake.
const PARTIAL_PREFACE_LEN: usize = 20;
/// Bytes that a `garbage` connection sends at a time.
const GARBAGE_SIZE: usize = 4096;
/// Timeout for connecting, and for the first answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Each connection of [`ActiveClients`] gets a turn to send once in this many ticks.
const TICKS_PER_TURN: usize = 1000;
const TICK: Duration = Duration::from_millis(1);

/// The number of connections of each kind.
#[derive(Clone, Copy, Debug)]
pub struct ClientCounts {
    /// Connections that send one request and then stay silent.
    pub idle: usize,
    /// Connections that send garbage, and reconnect when they are closed.
    pub garbage: usize,
    /// Connections that request a lot of data and never read it. They reconnect when they are closed.
    pub deaf: usize,
    /// etcd clients. One third send garbage, one third stall in the handshake, and one third never read.
    pub etcd: usize,
}

impl ClientCounts {
    pub fn total(self) -> usize {
        self.idle + self.garbage + self.deaf + self.etcd
    }
}

/// The addresses of the member that these clients attack.
#[derive(Clone, Copy, Debug)]
pub struct Targets {
    pub client: SocketAddr,
    pub etcd: SocketAddr,
}

/// How the member treated the abusive connections.
#[derive(Clone, Copy, Default, Debug)]
pub struct AbuseStats {
    /// Idle connections that were still open at the end.
    pub idle_still_open: usize,
    /// The number of times that a connection was closed after sending garbage.
    pub garbage_closed: usize,
    /// The number of times that an etcd connection was closed after sending garbage.
    pub etcd_garbage_closed: usize,
    /// The number of times that an etcd connection was closed because it did not complete its handshake.
    pub handshakes_closed: usize,
}

/// The idle connections, and the thread that drives all other connections.
pub struct AbusiveClients {
    idle: Vec<TcpStream>,
    active_thread: JoinHandle<AbuseStats>,
    /// Dropping the sender stops the thread.
    stop: Sender<()>,
}

impl AbusiveClients {
    /// Connects to a member. All idle connections are open when this returns.
    pub fn connect(targets: Targets, counts: ClientCounts) -> io::Result<Self> {
        let hello = frame(&ClientRequest::new(0, Body::Hello));
        let idle = (0..counts.idle).map(|_| {
            let mut socket = connect(targets.client)?;
            socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            socket.write_all(&hello)?;
            // One byte of the answer is enough.
            BufReader::new(&mut socket).read_exact(&mut [0])?;
            Ok(socket)
        });
        let idle = idle.collect::<io::Result<Vec<_>>>()?;
        let (stop, stopped) = channel();
        let active = move || ActiveClients::new(targets, counts).run(&stopped);
        let active_thread = std::thread::Builder::new().name("abuse".to_owned()).spawn(active)?;
        Ok(Self { idle, active_thread, stop })
    }

    /// Closes all connections, and returns how the member treated them.
    pub fn disconnect(self) -> AbuseStats {
        drop(self.stop);
        let stats = self.active_thread.join().expect("the thread does not panic");
        AbuseStats {
            idle_still_open: self.idle.into_iter().filter_map(|mut socket| is_open(&mut socket).then_some(())).count(),
            ..stats
        }
    }
}

/// The connections that send garbage, stall in a handshake, or never read.
struct ActiveClients {
    targets: Targets,
    /// First the `garbage` connections, then the `deaf` ones, then the etcd ones. `None` if not connected.
    sockets: Vec<Option<TcpStream>>,
    counts: ClientCounts,
    garbage_payloads: [Vec<u8>; 4],
    read_requests: Vec<u8>,
    /// An etcd range request for the large value.
    range_request: Vec<u8>,
    stats: AbuseStats,
}

impl ActiveClients {
    fn new(targets: Targets, counts: ClientCounts) -> Self {
        let noise = (0..GARBAGE_SIZE as u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        // There are four kinds of garbage: random bytes, the beginning of a large request, repeated braces, and the
        // beginning of a TLS handshake.
        let mut large = frame(&ClientRequest::new(
            0,
            Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![0; 1 << 20]) },
        ));
        large.truncate(GARBAGE_SIZE);
        let tls = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec();
        let payload = encode(&[Operation::get(LARGE_KEY)]).expect("the request is not too large");
        Self {
            targets,
            sockets: (0..counts.garbage + counts.deaf + counts.etcd).map(|_| None).collect(),
            counts,
            garbage_payloads: [noise, large, vec![b'{'; GARBAGE_SIZE], tls],
            read_requests: frame(&ClientRequest::new(0, Body::Read { mode: ReadMode::Leader, payload }))
                .repeat(READS_PER_BURST),
            range_request: range_request(),
            stats: AbuseStats::default(),
        }
    }

    fn run(mut self, stopped: &Receiver<()>) -> AbuseStats {
        for tick in 0.. {
            (tick % TICKS_PER_TURN..self.sockets.len())
                .step_by(TICKS_PER_TURN)
                .for_each(|number| self.run_turn(number));
            if stopped.recv_timeout(TICK) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        self.stats
    }

    fn run_turn(&mut self, number: usize) {
        if let Some(etcd_number) = number.checked_sub(self.counts.garbage + self.counts.deaf) {
            return self.run_etcd_turn(etcd_number);
        }
        let is_deaf = number >= self.counts.garbage;
        let bytes =
            if is_deaf { &self.read_requests } else { &self.garbage_payloads[number % self.garbage_payloads.len()] };
        let socket = self.sockets[number].take().map_or_else(|| connect(self.targets.client), Ok);
        // If connecting fails, the connection's next turn tries again.
        let Ok(mut socket) = socket else { return };
        let sent = socket.set_nonblocking(true).and_then(|()| socket.write(bytes));
        let is_closed = match sent {
            Err(error) => error.kind() != ErrorKind::WouldBlock,
            Ok(_) => !is_deaf && !is_open(&mut socket),
        };
        if is_closed {
            self.stats.garbage_closed += usize::from(!is_deaf);
        } else {
            self.sockets[number] = Some(socket);
        }
    }

    /// Runs one turn of an etcd client. The client sends only once, right after connecting, and reconnects when it
    /// notices that the member has closed the connection.
    fn run_etcd_turn(&mut self, etcd_number: usize) {
        let AbuseStats { etcd_garbage_closed, handshakes_closed, .. } = &mut self.stats;
        // A client that never reads cannot tell that its connection was closed.
        let (bytes, close_count) = match etcd_number % 3 {
            0 => (&self.garbage_payloads[0][..], Some(etcd_garbage_closed)),
            1 => (&HTTP2_PREFACE[..PARTIAL_PREFACE_LEN], Some(handshakes_closed)),
            _ => (&self.range_request[..], None),
        };
        let slot = &mut self.sockets[self.counts.garbage + self.counts.deaf + etcd_number];
        if let Some(close_count) = close_count
            && slot.take_if(|socket| !is_open(socket)).is_some()
        {
            *close_count += 1;
        }
        if slot.is_none() {
            let socket = connect(self.targets.etcd).ok();
            *slot = socket.filter(|mut socket| socket.write_all(bytes).is_ok());
        }
    }
}

/// The client's side of the HTTP/2 handshake, and a gRPC call that reads the large value.
fn range_request() -> Vec<u8> {
    const PATH: &str = "/etcdserverpb.KV/Range";
    let http2_frame = |kind, flags, payload: &[u8]| {
        let length = payload.len() as u8;
        [&[0, 0, length, kind, flags, 0, 0, 0, 1][..], payload].concat()
    };
    // HPACK's static table has `:method POST` and `:scheme http`. For path and authority, only the names are indexed.
    let headers = [&[0x83, 0x86, 0x04, PATH.len() as u8][..], PATH.as_bytes(), b"\x41\x01h"].concat();
    let range = [&[10, LARGE_KEY.len() as u8][..], LARGE_KEY].concat();
    let message = [&[0, 0, 0, 0, range.len() as u8][..], &range].concat();
    [HTTP2_PREFACE, &http2_frame(1, 4, &headers), &http2_frame(0, 1, &message)].concat()
}

fn frame<M: Framed>(message: &M) -> Vec<u8> {
    Encoder::default().encode(message).expect("the request is not too large").concat()
}

/// Connects with a linger time of zero, so that a closed connection frees its port at once. Otherwise each port stays
/// in TIME_WAIT for a minute, and the ports run out.
fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
    set_socket_linger(&socket, Some(Duration::ZERO))?;
    Ok(socket)
}

/// Whether the other end has kept the connection open. Reads and drops everything that has arrived.
fn is_open(socket: &mut TcpStream) -> bool {
    if socket.set_nonblocking(true).is_err() {
        return false;
    }
    loop {
        match socket.read(&mut [0; GARBAGE_SIZE]) {
            Ok(0) => return false,
            Ok(_) => {}
            Err(error) => return error.kind() == ErrorKind::WouldBlock,
        }
    }
}
