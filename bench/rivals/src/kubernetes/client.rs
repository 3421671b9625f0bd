//! A client that sends its calls to the members in round-robin order, and retries a failed call at the next member.

use crate::{BoxError, etcd};
use prost::Message;
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, client::Grpc, transport::Channel};

const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

pub struct Client {
    channels: Vec<Channel>,
    /// The timeout for a call, including all retries.
    timeout: Duration,
    calls: AtomicUsize,
    retries: AtomicUsize,
}

impl Client {
    /// Connects lazily, and reconnects after a failure.
    pub fn new(members: [SocketAddr; 3], timeout: Duration) -> Result<Self, BoxError> {
        let channels = members.iter().map(|member| Ok(etcd::endpoint(*member)?.connect_lazy()));
        let channels = channels.collect::<Result<_, BoxError>>()?;
        Ok(Self { channels, timeout, calls: AtomicUsize::new(0), retries: AtomicUsize::new(0) })
    }

    /// The connection to member `number`, modulo the cluster size. The connection accepts replies of any size,
    /// because the pages of a Kubernetes list request exceed gRPC's default limit.
    pub fn member(&self, number: usize) -> Grpc<Channel> {
        Grpc::new(self.channels[number % self.channels.len()].clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn retries(&self) -> usize {
        self.retries.load(Relaxed)
    }

    pub async fn call<Q, A>(&self, method: &'static str, request: &Q) -> Result<A, Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let mut last_error = Status::deadline_exceeded("no answer");
        let attempts = async {
            let mut member = self.calls.fetch_add(1, Relaxed);
            let mut backoff = Duration::ZERO;
            loop {
                match etcd::call(&mut self.member(member), method, request.clone()).await {
                    // Retry every error except a compacted revision, which is permanent.
                    Err(error) if error.code() != Code::OutOfRange => last_error = error,
                    outcome => return outcome,
                }
                self.retries.fetch_add(1, Relaxed);
                // The first retry is immediate, because etcd's own client would have skipped a dead member.
                if !backoff.is_zero() {
                    sleep(backoff).await;
                }
                member += 1;
                backoff = (backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            }
        };
        timeout(self.timeout, attempts).await.unwrap_or(Err(last_error))
    }
}
