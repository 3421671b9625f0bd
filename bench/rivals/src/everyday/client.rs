//! A client that makes the same calls either through etcd's protocol or through the Rust client of Ios. Each call
//! checks its response.

use crate::{
    BoxError,
    etcd::{self, RANGE, messages::*},
    load::VALUE,
};
use iosdb_client::{
    ClientOptions, Credentials, LeaseId, ReadMode, Tls,
    asynchronous::{self, LockGuard, Store},
};
use prost::Message;
use std::{fs, net::SocketAddr, time::Duration};
use tokio::time::timeout;
use tokio_stream::{StreamExt, once, pending};
use tonic::{
    Request, Streaming,
    client::Grpc,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

pub const USER: &str = "application";
pub const PASSWORD: &str = "an ordinary password";
const TIMEOUT: Duration = Duration::from_secs(20);
/// The TTL is long enough that no lease expires or needs a refresh during a run.
const TTL: Duration = Duration::from_secs(3600);

/// The address of a member, with the protocol and the certificates to use for it.
pub struct Address {
    pub socket_address: SocketAddr,
    pub uses_native_protocol: bool,
    /// With TLS: the paths of the authority's certificate, the user's certificate, and its key.
    pub tls_files: Option<[String; 3]>,
}

#[derive(Clone)]
pub enum Client {
    Etcd(Grpc<Channel>),
    Ios(Store),
}

pub enum Watch {
    Etcd(Box<Streaming<WatchResponse>>),
    Ios(asynchronous::Watch),
}

pub enum HeldLock {
    Etcd(Grpc<Channel>, Vec<u8>),
    Ios(LockGuard),
}

impl Address {
    /// Creates a client as a new process would: it reads its certificates, and has no TLS session to resume.
    pub async fn connect(&self) -> Result<Client, BoxError> {
        Ok(if self.uses_native_protocol {
            Client::Ios(self.connect_native(None)?)
        } else {
            Client::Etcd(self.connect_grpc().await?)
        })
    }

    pub async fn connect_grpc(&self) -> Result<Grpc<Channel>, BoxError> {
        let endpoint = match &self.tls_files {
            None => etcd::endpoint(self.socket_address)?,
            Some([authority, certificate, key]) => {
                let tls = ClientTlsConfig::new()
                    .ca_certificate(Certificate::from_pem(fs::read(authority)?))
                    .identity(Identity::from_pem(fs::read(certificate)?, fs::read(key)?));
                Endpoint::from_shared(format!("https://{}", self.socket_address))?.tcp_nodelay(true).tls_config(tls)?
            }
        };
        Ok(Grpc::new(endpoint.connect().await?))
    }

    fn connect_native(&self, credentials: Option<Credentials>) -> Result<Store, BoxError> {
        let tls = self.tls_files.as_ref().map(|[ca, certificate, key]| Tls::with_certificate(ca, certificate, key));
        let options = ClientOptions { credentials, ..ClientOptions::default() };
        Ok(Store::with_tls([self.socket_address], TIMEOUT, options, tls.transpose()?)?)
    }

    /// Connects, logs in with a password, and makes a serializable read of `key`. The read is included because the Ios
    /// client has no separate login call.
    pub async fn log_in(&self, key: &str) -> Result<(), BoxError> {
        if self.uses_native_protocol {
            let credentials = Credentials { user: USER.into(), password: PASSWORD.into() };
            return Client::Ios(self.connect_native(Some(credentials))?).get(key, true).await;
        }
        let mut grpc = self.connect_grpc().await?;
        let login = AuthenticateRequest { name: USER.into(), password: PASSWORD.into() };
        let AuthenticateResponse { token } = call(&grpc, "/etcdserverpb.Auth/Authenticate", login).await?;
        let mut read = Request::new(RangeRequest { key: key.into(), serializable: true, ..Default::default() });
        read.metadata_mut().insert("token", token.parse()?);
        let response: RangeResponse = etcd::call_with_metadata(&mut grpc, RANGE, read).await?;
        ensure(response.kvs.len() == 1, "a key is missing")
    }
}

impl Client {
    pub async fn put(&self, key: &str) -> Result<(), BoxError> {
        match self {
            Self::Etcd(grpc) => call(grpc, "/etcdserverpb.KV/Put", put_request(key)).await,
            Self::Ios(store) => Ok(store.put(key, VALUE).await.map(drop)?),
        }
    }

    /// A transaction that puts `key` if it does not exist.
    pub async fn create(&self, key: &str) -> Result<(), BoxError> {
        let succeeded = match self {
            Self::Etcd(grpc) => {
                let compare = vec![Compare { target: MOD_REVISION, key: key.into(), mod_revision: Some(0) }];
                let success = vec![RequestOp { put: Some(put_request(key)), ..Default::default() }];
                let request = TxnRequest { compare, success, failure: Vec::new() };
                call::<TxnResponse>(grpc, "/etcdserverpb.KV/Txn", request).await?.succeeded
            }
            Self::Ios(store) => store.put_if_absent(key, VALUE).await?,
        };
        ensure(succeeded, "a new key exists already")
    }

    pub async fn get(&self, key: &str, serializable: bool) -> Result<(), BoxError> {
        let is_found = match self {
            Self::Etcd(grpc) => {
                let request = RangeRequest { key: key.into(), serializable, ..Default::default() };
                call::<RangeResponse>(grpc, RANGE, request).await?.kvs.len() == 1
            }
            Self::Ios(store) if serializable => store.with_read_mode(ReadMode::Stale).get(key).await?.is_some(),
            Self::Ios(store) => store.get(key).await?.is_some(),
        };
        ensure(is_found, "a key is missing")
    }

    /// Reads the first `limit` keys that have `prefix`.
    pub async fn read_page(&self, prefix: &str, limit: u32) -> Result<(), BoxError> {
        let length = match self {
            Self::Etcd(grpc) => {
                let (key, range_end) = prefix_range(prefix);
                let request = RangeRequest { key, range_end, limit: limit.into(), ..Default::default() };
                call::<RangeResponse>(grpc, RANGE, request).await?.kvs.len()
            }
            Self::Ios(store) => store.range(prefix).limit(limit).entries().await?.len(),
        };
        ensure(length == limit as usize, "a page has the wrong length")
    }

    /// Grants a lease, and returns its id.
    pub async fn grant_lease(&self) -> Result<i64, BoxError> {
        match self {
            Self::Etcd(grpc) => {
                let request = LeaseGrantRequest { ttl: TTL.as_secs() as i64 };
                Ok(call::<LeaseGrantResponse>(grpc, "/etcdserverpb.Lease/LeaseGrant", request).await?.id)
            }
            Self::Ios(store) => Ok(store.grant(TTL).await?.0 as i64),
        }
    }

    pub async fn refresh_lease(&self, id: i64) -> Result<(), BoxError> {
        let is_alive = match self {
            // Open a stream for each refresh, like `KeepAliveOnce` of etcd's client. On a shared stream, etcd would
            // serve the refreshes one after the other.
            Self::Etcd(grpc) => {
                let request = once(LeaseKeepAliveRequest { id });
                let mut responses =
                    etcd::open(&mut grpc.clone(), "/etcdserverpb.Lease/LeaseKeepAlive", request).await?;
                let response = responses.message().await?;
                // Read the stream to its end. Dropping it earlier would reset it, and servers treat many resets as an
                // attack.
                tokio::spawn(async move { responses.message().await });
                matches!(response, Some(LeaseKeepAliveResponse { ttl: 1.. }))
            }
            Self::Ios(store) => store.refresh(LeaseId(id as u64)).await?,
        };
        ensure(is_alive, "a lease has ended")
    }

    pub async fn watch(&self, prefix: &str) -> Result<Watch, BoxError> {
        match self {
            Self::Etcd(grpc) => {
                let (key, range_end) = prefix_range(prefix);
                let create = Some(WatchCreateRequest { key, range_end, ..Default::default() });
                let requests = once(WatchRequest { create, progress: None }).chain(pending());
                let mut responses = etcd::open(&mut grpc.clone(), "/etcdserverpb.Watch/Watch", requests).await?;
                let first = responses.message().await?;
                ensure(matches!(first, Some(WatchResponse { canceled: false, .. })), "a watch was refused")?;
                Ok(Watch::Etcd(Box::new(responses)))
            }
            // A linearizable read of the first revision would move the client to the leader.
            Self::Ios(store) => Ok(Watch::Ios(store.with_read_mode(ReadMode::Stale).watch(prefix).await?)),
        }
    }

    /// Gets a new lease, and waits for the lock.
    pub async fn lock(self, name: String) -> Result<HeldLock, BoxError> {
        match &self {
            Self::Etcd(grpc) => {
                let request = LockRequest { name: name.into(), lease: self.grant_lease().await? };
                let LockResponse { key } = call(grpc, "/v3lockpb.Lock/Lock", request).await?;
                Ok(HeldLock::Etcd(grpc.clone(), key))
            }
            Self::Ios(store) => Ok(HeldLock::Ios(store.lock(name).ttl(TTL).acquire().await?)),
        }
    }
}

impl Watch {
    /// Waits for the next events, and returns their keys.
    pub async fn next(&mut self) -> Result<Vec<Vec<u8>>, BoxError> {
        match self {
            Self::Etcd(responses) => {
                let response =
                    responses.message().await?.filter(|response| !response.canceled).ok_or("the watch has ended")?;
                Ok(response.events.into_iter().map(|event| event.kv.key.into()).collect())
            }
            Self::Ios(watch) => Ok(vec![watch.next().await.ok_or("the watch has ended")??.key]),
        }
    }
}

impl HeldLock {
    pub async fn release(self) -> Result<(), BoxError> {
        match self {
            Self::Etcd(grpc, key) => call(&grpc, "/v3lockpb.Lock/Unlock", UnlockRequest { key }).await,
            Self::Ios(guard) => ensure(guard.release().await, "a lock was lost"),
        }
    }
}

pub async fn call<A: Message + Default + 'static>(
    grpc: &Grpc<Channel>,
    method: &'static str,
    request: impl Message + 'static,
) -> Result<A, BoxError> {
    Ok(etcd::call(&mut grpc.clone(), method, request).await?)
}

/// Runs `future`, and fails if it takes longer than [`TIMEOUT`].
pub async fn with_timeout<T>(future: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    timeout(TIMEOUT, future).await.map_err(|_| format!("no answer in {TIMEOUT:?}"))?
}

pub fn ensure(condition: bool, message: &str) -> Result<(), BoxError> {
    if condition { Ok(()) } else { Err(message.into()) }
}

/// Returns the `key` and `range_end` that select all keys with `prefix`.
pub fn prefix_range(prefix: &str) -> (Vec<u8>, Vec<u8>) {
    let mut end = Vec::from(prefix);
    *end.last_mut().expect("no prefix is empty") += 1;
    (prefix.into(), end)
}

fn put_request(key: &str) -> PutRequest {
    PutRequest { key: key.into(), value: VALUE.into(), lease: 0 }
}
