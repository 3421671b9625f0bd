//! The relay: a TCP proxy for each pair of members. It can delay, throttle, hold back and drop bytes, and it can close
//! connections.
//!
//! ```text
//! n2 (dials the lower id) --> proxy of the pair --> n0
//!                  link 2->0: read | queue | write
//!                  link 0->2: write | queue | read
//! ```
//! Each pair of members has one connection, and a link is one direction of it, with its own [`LinkConditions`]. A link
//! delays bytes (in order, like TCP), limits the bandwidth, *holds* bytes back until the conditions change, or *drops*
//! them. A connection cannot continue after dropped bytes. So when the link would pass bytes again, the proxy closes
//! the connection instead, and the members reconnect.
//!
//! *Bounds.* Each direction of a connection queues at most [`QUEUE_MAX`] chunks. When the queue is full, the proxy
//! stops reading, and TCP slows the sender down. With a bandwidth limit, the proxy reads no faster than the limit: like
//! a real link, it buffers only a little ([`RECEIVE_BUFFER_SIZE`]), and the rest waits at the sender.

use iosdb_core::{Nanos, Time};
use iosdb_net::clock::{Clock, until};
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use rustix::net::sockopt::set_socket_recv_buffer_size;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    time::Duration,
};

/// Maximum number of bytes that are read at a time.
const CHUNK_SIZE: usize = 16 << 10;
/// Maximum number of queued chunks in one direction of a connection: 1 MiB.
const QUEUE_MAX: usize = 64;
/// The receive buffer of the proxy's sockets. Without a fixed size, the kernel lets it grow to megabytes.
const RECEIVE_BUFFER_SIZE: usize = 64 << 10;
/// If the thread of a throttled link wakes up late, the link makes up for at most this much lost time.
const CATCH_UP_MAX: Nanos = Nanos::millis(2);
/// Timeout for connecting to a member. It rarely expires, because the kernel responds at once: the connection is
/// refused if the member is down, and accepted if the member is paused.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a link does with the bytes it receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Delivery {
    #[default]
    Pass,
    /// Bytes wait in the proxy until the conditions change.
    Hold,
    Drop,
}

/// The conditions of one direction between two members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkConditions {
    pub delivery: Delivery,
    /// The delay of each chunk.
    pub delay: Nanos,
    /// The largest additional random delay.
    pub jitter: Nanos,
    /// The bandwidth; `None` for no limit.
    pub bytes_per_second: Option<u64>,
}

/// The cumulative counters of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkStats {
    /// Chunks that waited because of a delay.
    pub delayed_chunks: u64,
    /// Bytes that passed at a limited bandwidth.
    pub throttled_bytes: u64,
    /// Bytes that were held back, whether or not they passed later.
    pub held_bytes: u64,
    /// Bytes that were dropped.
    pub dropped_bytes: u64,
}

impl std::ops::Add for LinkStats {
    type Output = LinkStats;
    fn add(self, other: LinkStats) -> LinkStats {
        LinkStats {
            delayed_chunks: self.delayed_chunks + other.delayed_chunks,
            throttled_bytes: self.throttled_bytes + other.throttled_bytes,
            held_bytes: self.held_bytes + other.held_bytes,
            dropped_bytes: self.dropped_bytes + other.dropped_bytes,
        }
    }
}

/// One direction between two members.
#[derive(Debug)]
struct Link {
    state: Mutex<LinkState>,
    changed: Condvar,
}

#[derive(Debug)]
struct LinkState {
    conditions: LinkConditions,
    stats: LinkStats,
    rng: ChaCha8Rng,
    /// When the link will have finished sending its latest chunk at the limited bandwidth.
    busy_until: Time,
}

/// What to do with a queued chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChunkAction {
    Pass,
    Drop,
    Close,
}

impl Link {
    fn new(seed: u64) -> Self {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        let state = LinkState {
            conditions: LinkConditions::default(),
            stats: LinkStats::default(),
            rng,
            busy_until: Time::ZERO,
        };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// A poisoned lock is ignored: no thread panics while it holds the state.
    fn state(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, conditions: LinkConditions) {
        self.state().conditions = conditions;
        self.changed.notify_all();
    }

    /// Waits as long as it takes to send `bytes` bytes at the link's bandwidth, or until the limit is lifted.
    fn throttle(&self, clock: &mut Clock, bytes: u64) {
        let mut state = self.state();
        let Some(bytes_per_second) = state.conditions.bytes_per_second else { return };
        let now = clock.now();
        let sending_starts_at = state.busy_until.max(Time(now.0.saturating_sub(CATCH_UP_MAX.0)));
        state.busy_until = sending_starts_at + Nanos(bytes * 1_000_000_000 / bytes_per_second.max(1));
        state.stats.throttled_bytes += bytes;
        let wait = until(now, state.busy_until.max(now));
        drop(self.changed.wait_timeout_while(state, wait, |state| state.conditions.bytes_per_second.is_some()));
    }

    /// The time at which a chunk that arrives now is due to be forwarded. It is never before `previous_due`, the due
    /// time of the previous chunk.
    fn due_time(&self, now: Time, previous_due: Time) -> Time {
        let mut state = self.state();
        let LinkConditions { delay, jitter, .. } = state.conditions;
        let extra = Nanos(state.rng.random_range(0..=jitter.0));
        (now + delay + extra).max(previous_due)
    }

    /// Waits until a chunk of `bytes` bytes can be forwarded or dropped, or until its connection is closed.
    fn next_action(&self, clock: &mut Clock, due_time: Time, bytes: u64, is_closed: &AtomicBool) -> ChunkAction {
        let mut state = self.state();
        let mut counted_as_held = false;
        loop {
            if is_closed.load(Ordering::Acquire) {
                return ChunkAction::Close;
            }
            let now = clock.now();
            match state.conditions.delivery {
                Delivery::Drop => {
                    state.stats.dropped_bytes += bytes;
                    return ChunkAction::Drop;
                }
                Delivery::Hold => {
                    if !std::mem::replace(&mut counted_as_held, true) {
                        state.stats.held_bytes += bytes;
                    }
                    state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                }
                Delivery::Pass => {
                    if now >= due_time {
                        return ChunkAction::Pass;
                    }
                    state.stats.delayed_chunks += 1;
                    let waited = self.changed.wait_timeout(state, until(now, due_time));
                    state = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
            }
        }
    }
}

/// The proxies of all pairs of members.
#[derive(Debug)]
pub struct Relay {
    /// The proxy of each pair. The key is the higher id, followed by the lower id.
    pairs: BTreeMap<(u8, u8), Arc<PairProxy>>,
    /// The listening addresses. After `start`, there is one for each entry of `routes`, in that order. After
    /// `intercept`, there is a single one for all members.
    addresses: Vec<SocketAddr>,
    is_stopped: Arc<AtomicBool>,
}

/// The proxy for two members.
#[derive(Debug)]
struct PairProxy {
    /// The link from the member with the higher id to the other member, followed by the link in the opposite direction.
    links: [Arc<Link>; 2],
    connections: Mutex<Vec<Arc<RelayedConnection>>>,
    reset_count: AtomicU64,
}

#[derive(Debug)]
struct RelayedConnection {
    sockets: [TcpStream; 2],
    is_closed: AtomicBool,
}

impl Relay {
    /// Starts a proxy for each pair of members. `members` are the real peer addresses. The proxies listen on `ip`.
    pub fn start(members: &[SocketAddr], ip: Ipv4Addr, seed: u64) -> io::Result<Self> {
        let mut relay = Self::new(members.len() as u8, seed);
        for ids in relay.routes() {
            relay.serve(TcpListener::bind((ip, 0))?, members.to_vec(), move |_| Some(ids))?;
        }
        Ok(relay)
    }

    /// Starts a transparent proxy for members that each have their own host and use the same port. They dial each
    /// other's real addresses, and the routes of this host must deliver those connections locally.
    #[cfg(target_os = "linux")]
    pub fn intercept(members: &[SocketAddr], seed: u64) -> io::Result<Self> {
        let mut relay = Self::new(members.len() as u8, seed);
        let hosts = members.to_vec();
        let socket = TcpListener::bind((Ipv4Addr::UNSPECIFIED, members[0].port()))?;
        socket2::SockRef::from(&socket).set_ip_transparent_v4(true)?;
        let id = move |address: SocketAddr| hosts.iter().position(|host| host.ip() == address.ip()).map(|id| id as u8);
        relay
            .serve(socket, members.to_vec(), move |end| id(end.peer_addr().ok()?).zip(id(end.local_addr().ok()?)))?;
        Ok(relay)
    }

    fn new(member_count: u8, seed: u64) -> Self {
        let ids = (0..member_count).flat_map(|higher| (0..higher).map(move |lower| (higher, lower)));
        let proxies = (0..).map(|number: u64| {
            let links = [0, 1].map(|direction| Arc::new(Link::new(seed ^ (number * 2 + direction))));
            Arc::new(PairProxy { links, connections: Mutex::default(), reset_count: AtomicU64::new(0) })
        });
        Self { pairs: ids.zip(proxies).collect(), addresses: Vec::new(), is_stopped: Arc::default() }
    }

    /// Relays the connections to `socket`. `identify` returns the ids of a connection's dialer and listener.
    fn serve(
        &mut self,
        socket: TcpListener,
        members: Vec<SocketAddr>,
        identify: impl Fn(&TcpStream) -> Option<(u8, u8)> + Send + 'static,
    ) -> io::Result<()> {
        self.addresses.push(socket.local_addr()?);
        let pairs = self.pairs.clone();
        let is_stopped = self.is_stopped.clone();
        spawn_thread(move || {
            // On an error the connection is closed at once, and the member connects again.
            for dialer_end in socket.incoming().take_while(|_| !is_stopped.load(Ordering::Acquire)).flatten() {
                let Some((dialer, listener)) = identify(&dialer_end) else { continue };
                let target = &members[usize::from(listener)];
                let Ok(listener_end) = TcpStream::connect_timeout(target, CONNECT_TIMEOUT) else { continue };
                let forwarded = match dialer > listener {
                    true => pairs[&(dialer, listener)].forward([dialer_end, listener_end]),
                    false => pairs[&(listener, dialer)].forward([listener_end, dialer_end]),
                };
                if let Err(error) = forwarded {
                    tracing::warn!(%error, "a connection could not be relayed");
                }
            }
        })
    }

    /// The address of the proxy through which member `dialer` reaches member `listener`.
    pub fn address(&self, dialer: u8, listener: u8) -> SocketAddr {
        self.addresses[self.routes().range(..(dialer, listener)).count()]
    }

    /// All ordered pairs of members, as (dialer, listener).
    fn routes(&self) -> BTreeSet<(u8, u8)> {
        self.pairs.keys().flat_map(|&(higher, lower)| [(higher, lower), (lower, higher)]).collect()
    }

    /// Sets the conditions of the link from one member to another.
    pub fn set(&self, from: u8, to: u8, conditions: LinkConditions) {
        self.pair(from, to).links[usize::from(from < to)].set(conditions);
    }

    /// Limits the bandwidth of every link, and removes all other faults from the links. `None` means no limit.
    pub fn limit(&self, bytes_per_second: Option<u64>) {
        self.links().for_each(|link| link.set(LinkConditions { bytes_per_second, ..LinkConditions::default() }));
    }

    /// Delays every link, and removes all other faults.
    pub fn delay(&self, delay: Nanos) {
        self.links().for_each(|link| link.set(LinkConditions { delay, ..LinkConditions::default() }));
    }

    /// Removes all faults and bandwidth limits from the links.
    pub fn heal(&self) {
        self.limit(None);
    }

    /// Closes the connections between two members.
    pub fn reset(&self, first: u8, second: u8) {
        let pair = self.pair(first, second);
        pair.connections().drain(..).for_each(|connection| {
            connection.close();
            pair.reset_count.fetch_add(1, Ordering::Relaxed);
        });
        pair.links.iter().for_each(|link| link.changed.notify_all());
    }

    /// The sum of the counters of all links.
    pub fn stats(&self) -> LinkStats {
        self.links().map(|link| link.state().stats).fold(LinkStats::default(), std::ops::Add::add)
    }

    /// The number of connections closed by [`Relay::reset`] so far.
    pub fn reset_count(&self) -> u64 {
        self.pairs.values().map(|pair| pair.reset_count.load(Ordering::Relaxed)).sum()
    }

    fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.pairs.values().flat_map(|pair| &pair.links)
    }

    fn pair(&self, first: u8, second: u8) -> &PairProxy {
        &self.pairs[&(first.max(second), first.min(second))]
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        // Connect to each listener to wake its accepting thread. An error means that the thread has already exited.
        self.addresses.iter().for_each(|address| drop(TcpStream::connect_timeout(address, CONNECT_TIMEOUT)));
        for pair in self.pairs.values() {
            pair.connections().drain(..).for_each(|connection| connection.close());
            pair.links.iter().for_each(|link| link.set(LinkConditions::default()));
        }
    }
}

impl PairProxy {
    fn connections(&self) -> MutexGuard<'_, Vec<Arc<RelayedConnection>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts forwarding bytes in both directions, until one end closes. The first end belongs to the member with the
    /// higher id.
    fn forward(&self, ends: [TcpStream; 2]) -> io::Result<()> {
        for end in &ends {
            end.set_nodelay(true)?;
            set_socket_recv_buffer_size(end, RECEIVE_BUFFER_SIZE)?;
        }
        let connection = Arc::new(RelayedConnection { sockets: ends, is_closed: AtomicBool::new(false) });
        for (direction, link) in self.links.iter().cloned().enumerate() {
            let (queue, chunks) = sync_channel(QUEUE_MAX);
            let reading = connection.clone();
            let writing = connection.clone();
            let reader_link = link.clone();
            spawn_thread(move || reading.read(direction, &reader_link, &queue))?;
            spawn_thread(move || writing.write(direction, &link, &chunks))?;
        }
        let mut connections = self.connections();
        connections.retain(|connection| !connection.is_closed.load(Ordering::Acquire));
        connections.push(connection);
        Ok(())
    }
}

impl RelayedConnection {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        // An error means that the end is already closed.
        self.sockets.iter().for_each(|end| drop(end.shutdown(Shutdown::Both)));
    }

    fn read(&self, direction: usize, link: &Link, queue: &SyncSender<(Time, Vec<u8>)>) {
        let mut clock = Clock::default();
        let mut scratch = vec![0; CHUNK_SIZE];
        let mut previous_due = Time::ZERO;
        while let Ok(read @ 1..) = (&self.sockets[direction]).read(&mut scratch) {
            link.throttle(&mut clock, read as u64);
            previous_due = link.due_time(clock.now(), previous_due);
            if queue.send((previous_due, scratch[..read].to_vec())).is_err() {
                return;
            }
        }
    }

    fn write(&self, direction: usize, link: &Link, chunks: &Receiver<(Time, Vec<u8>)>) {
        let mut clock = Clock::default();
        let mut has_dropped_bytes = false;
        while let Ok((due_time, bytes)) = chunks.recv() {
            match link.next_action(&mut clock, due_time, bytes.len() as u64, &self.is_closed) {
                ChunkAction::Drop => has_dropped_bytes = true,
                ChunkAction::Pass if !has_dropped_bytes && (&self.sockets[1 - direction]).write_all(&bytes).is_ok() => {
                }
                ChunkAction::Pass | ChunkAction::Close => break,
            }
        }
        self.close();
        link.changed.notify_all();
    }
}

fn spawn_thread(body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name("relay".to_owned()).spawn(body).map(drop)
}

#[cfg(test)]
mod tests;
