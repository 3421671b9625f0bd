//! How the members of a cluster are reached: with or without TLS, and with or without a delay between them.

use crate::{BoxError, load::latency_histogram, servers::free_address};
use hdrhistogram::Histogram;
use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::{Arc, LazyLock, Mutex, mpsc},
    thread,
    time::Duration,
};
use tempfile::TempDir;
use tokio::{net::TcpListener, task::JoinSet, time::Instant};

/// The maximum number of chunks in flight in one direction of a connection. Beyond it, the sender has to wait.
const CHUNKS_MAX: usize = 4096;

/// By how many nanoseconds the relays have exceeded their delay.
static RELAY_LATENESS: LazyLock<Mutex<Histogram<u64>>> = LazyLock::new(|| Mutex::new(latency_histogram()));

/// Three members that were started, in the order of their processes.
pub struct Members {
    /// The addresses for the system's own protocol.
    pub native: [SocketAddr; 3],
    pub etcd: [SocketAddr; 3],
    pub started_at: Instant,
}

/// The default is plain loopback.
#[derive(Default)]
pub struct Network {
    pub certificates: Option<Arc<Certificates>>,
    round_trip: Duration,
    relays: JoinSet<io::Result<()>>,
}

impl Network {
    pub fn new(certificates: Option<Arc<Certificates>>, round_trip: Duration) -> Self {
        Self { certificates, round_trip, relays: JoinSet::new() }
    }

    /// Allocates the peer addresses of a new member: the one that the other members connect to, and the one that the
    /// member listens on. They differ if a relay adds a delay between them.
    pub async fn peer_addresses(&mut self) -> Result<(SocketAddr, SocketAddr), BoxError> {
        let listen = free_address();
        if self.round_trip.is_zero() {
            return Ok((listen, listen));
        }
        let advertised = free_address();
        self.relays.spawn(relay(TcpListener::bind(advertised).await?, listen, self.round_trip / 2));
        Ok((advertised, listen))
    }
}

/// The median and the 99th percentile of the milliseconds by which relays were late, if there were any relays.
pub fn lateness_ms() -> Option<[f64; 2]> {
    let lateness = RELAY_LATENESS.lock().expect("no thread panics while it holds this lock");
    (!lateness.is_empty()).then(|| [0.5, 0.99].map(|quantile| lateness.value_at_quantile(quantile) as f64 / 1e6))
}

/// Forwards every connection to `member`, with `delay` added in each direction.
async fn relay(listener: TcpListener, member: SocketAddr, delay: Duration) -> io::Result<()> {
    loop {
        let caller = listener.accept().await?.0.into_std()?;
        caller.set_nonblocking(false)?;
        // If the member has not started yet, the caller loses its connection and tries again.
        if let Ok(callee) = TcpStream::connect(member) {
            copy_with_delay(caller.try_clone()?, callee.try_clone()?, delay)?;
            copy_with_delay(callee, caller, delay)?;
        }
    }
}

/// Starts a reader thread and a writer thread, which exit when the connection closes.
#[expect(clippy::disallowed_methods, reason = "tokio has coarse timers, and its thread is busy with the load")]
fn copy_with_delay(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due_at, chunk) in chunks {
            thread::sleep(due_at.duration_since(Instant::now()));
            let lateness = due_at.elapsed().as_nanos() as u64;
            to.write_all(&chunk)?;
            RELAY_LATENESS.lock().expect("no thread panics while it holds this lock").saturating_record(lateness);
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}

/// The files that `ios tls init` creates. Ios and etcd use the same files.
pub struct Certificates {
    /// The parent of the directory `tls`.
    pub dir: TempDir,
    /// The `[tls]` table for the configuration file of Ios.
    pub ios_settings: String,
}

impl Certificates {
    /// The paths of the authority's certificate, the user's certificate, and its key.
    pub fn user_tls_files(&self, user: &str) -> [String; 3] {
        ["trust/ca.crt", &format!("users/{user}.crt"), &format!("users/{user}.key")].map(|name| self.path(name))
    }

    pub fn etcd_flags(&self, id: usize) -> Vec<String> {
        // The JSON gateway would try forever to connect with the member's certificate, which is not valid for clients.
        let mut flags = vec!["--enable-grpc-gateway=false".to_owned()];
        // On a TLS port that also serves HTTP, etcd uses a slower gRPC server.
        flags.push(format!("--listen-client-http-urls=https://{}", free_address()));
        for (prefix, name) in [("", "member"), ("peer-", "peer")] {
            let stem = self.path(&format!("n{id}/{name}"));
            flags.extend([
                format!("--{prefix}cert-file={stem}.crt"),
                format!("--{prefix}key-file={stem}.key"),
                format!("--{prefix}trusted-ca-file={}", self.path(&format!("trust/{prefix}ca.crt"))),
                format!("--{prefix}client-cert-auth"),
            ]);
        }
        flags
    }

    fn path(&self, name: &str) -> String {
        format!("{}/tls/{name}", self.dir.path().display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn relay_delays_both_directions_and_forwards_the_close() {
        let round_trip = Duration::from_millis(30);
        let mut network = Network::new(None, round_trip);
        let (advertised, listen) = network.peer_addresses().await.unwrap();
        let listener = TcpListener::bind(listen).await.unwrap();
        let mut caller = tokio::net::TcpStream::connect(advertised).await.unwrap();
        let (mut callee, _) = listener.accept().await.unwrap();
        let started_at = Instant::now();
        caller.write_u8(7).await.unwrap();
        let byte = callee.read_u8().await.unwrap();
        callee.write_u8(byte).await.unwrap();
        drop(callee);
        let mut response = Vec::new();
        caller.read_to_end(&mut response).await.unwrap();
        assert!(response == [7] && started_at.elapsed() >= round_trip);
    }
}
