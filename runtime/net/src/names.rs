//! Resolves host names. A name is resolved again for every attempt to connect, because an orchestrator that moves a
//! member may give it a new address under the same name.
//!
//! Resolving may take minutes if no name server responds. So every lookup has a thread of its own, and delays only the
//! connections that need that name.

pub use iosdb_core::message::host_of;

use mio::Waker;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt, io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    time::Duration,
};

/// The address of a server, or a name to resolve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address {
    Fixed(SocketAddr),
    /// A name and a port, as `host:port`.
    Named(String),
}

impl From<&str> for Address {
    fn from(text: &str) -> Self {
        text.parse().map_or_else(|_| Address::Named(text.to_owned()), Address::Fixed)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Address::Fixed(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Fixed(address) => address.fmt(f),
            Address::Named(name) => name.fmt(f),
        }
    }
}

impl Address {
    /// Resolves the address to one or more socket addresses, waiting at most `timeout`.
    pub fn find(&self, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
        match self {
            Address::Fixed(address) => Ok(vec![*address]),
            Address::Named(name) => {
                let (sender, results) = channel();
                // The send fails if the wait below has timed out. That error is ignored.
                spawn_lookup(name.clone(), move |addresses| drop(sender.send(addresses)))?;
                wait_for(&results, timeout)
            }
        }
    }
}

fn wait_for(results: &Receiver<io::Result<Vec<SocketAddr>>>, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    results.recv_timeout(timeout).unwrap_or_else(|error| match error {
        RecvTimeoutError::Timeout => Err(io::Error::new(io::ErrorKind::TimedOut, "no name server responds")),
        RecvTimeoutError::Disconnected => Err(io::Error::other("the lookup has failed")),
    })
}

/// Whether `host:port` means loopback on every machine. Names other than `localhost` depend on the resolver.
pub fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Asynchronous name resolution for an event loop. `K` identifies a requester.
#[derive(Debug)]
pub struct Resolver<K> {
    waker: Arc<Waker>,
    sender: Sender<LookupResult>,
    results: Receiver<LookupResult>,
    /// The requesters that wait for each name. A lookup runs to its end even if all its requesters cancel.
    waiting: BTreeMap<String, Vec<K>>,
}

type LookupResult = (String, io::Result<Vec<SocketAddr>>);

/// A finished lookup of a [`Resolver`].
#[derive(Debug)]
pub struct Lookup<K> {
    /// The name, as `host:port`.
    pub name: String,
    /// The requesters that have not cancelled.
    pub requesters: Vec<K>,
    /// A successful lookup has at least one address.
    pub addresses: io::Result<Vec<SocketAddr>>,
}

impl<K: PartialEq> Resolver<K> {
    /// Every finished lookup wakes the loop through `waker`.
    pub fn new(waker: Arc<Waker>) -> Self {
        let (sender, results) = channel();
        Self { waker, sender, results, waiting: BTreeMap::new() }
    }

    /// Starts to resolve `name` for a requester.
    pub fn start(&mut self, requester: K, name: &str) {
        match self.waiting.entry(name.to_owned()) {
            Entry::Occupied(waiting) => return waiting.into_mut().push(requester),
            Entry::Vacant(vacant) => vacant.insert(vec![requester]),
        };
        let sender = self.sender.clone();
        let waker = self.waker.clone();
        let query = name.to_owned();
        if let Err(error) =
            spawn_lookup(name.to_owned(), move |addresses| send_and_wake(&sender, &waker, (query, addresses)))
        {
            send_and_wake(&self.sender, &self.waker, (name.to_owned(), Err(error)));
        }
    }

    /// Cancels all requests of a requester.
    pub fn cancel(&mut self, requester: &K) {
        self.waiting.values_mut().for_each(|waiting| waiting.retain(|other| other != requester));
    }

    /// Returns the next finished lookup.
    pub fn next_result(&mut self) -> Option<Lookup<K>> {
        if self.waiting.is_empty() {
            return None;
        }
        let (name, addresses) = self.results.try_recv().ok()?;
        let requesters = self.waiting.remove(&name).unwrap_or_default();
        Some(Lookup { name, requesters, addresses })
    }
}

fn send_and_wake(sender: &Sender<LookupResult>, waker: &Waker, result: LookupResult) {
    // The send fails if the event loop has exited in the meantime.
    if sender.send(result).is_ok()
        && let Err(error) = waker.wake()
    {
        tracing::error!(%error, "cannot wake the event loop; it will notice the resolved name at its next iteration");
    }
}

fn spawn_lookup(name: String, on_done: impl FnOnce(io::Result<Vec<SocketAddr>>) + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name("lookup".to_owned()).spawn(move || on_done(resolve_all(&name))).map(drop)
}

/// Resolves `host:port` to at least one address. Blocks without a timeout.
pub fn resolve_all(name: &str) -> io::Result<Vec<SocketAddr>> {
    let addresses: Vec<SocketAddr> = name.to_socket_addrs()?.collect();
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mio::{Events, Poll, Token};

    #[test]
    fn an_ip_address_needs_no_lookup() {
        let address: SocketAddr = "127.0.0.1:7200".parse().unwrap();
        assert_eq!(Address::from("127.0.0.1:7200"), Address::Fixed(address));
        assert_eq!(Address::from("127.0.0.1:7200").find(Duration::ZERO).unwrap(), [address]);
    }

    #[test]
    fn a_slow_lookup_times_out() {
        let (_sender, results) = channel();
        assert_eq!(wait_for(&results, Duration::from_millis(1)).unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(!Address::from("localhost:7200").find(Duration::from_secs(20)).unwrap().is_empty());
    }

    #[test]
    fn one_lookup_serves_all_requests_for_a_name_that_were_not_cancelled() {
        let mut poll = Poll::new().unwrap();
        let mut resolver = Resolver::new(Arc::new(Waker::new(poll.registry(), Token(0)).unwrap()));
        ["a", "b", "c"].into_iter().for_each(|requester| resolver.start(requester, "localhost:7200"));
        resolver.cancel(&"b");
        let lookup = loop {
            poll.poll(&mut Events::with_capacity(1), Some(Duration::from_secs(20))).unwrap();
            if let Some(lookup) = resolver.next_result() {
                break lookup;
            }
        };
        assert_eq!((lookup.name.as_str(), lookup.requesters.as_slice()), ("localhost:7200", ["a", "c"].as_slice()));
        assert!(lookup.addresses.unwrap().iter().all(|address| address.port() == 7200));
        assert!(resolver.next_result().is_none());
    }
}
