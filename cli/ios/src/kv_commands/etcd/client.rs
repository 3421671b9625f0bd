//! One connection to an etcd server, and the few calls that an import or an export needs.

use crate::{
    connection::stream::{Stream, Tls},
    exit::{CommandError, Exit},
    kv_commands::arguments::Etcd,
};
use iosdb_client::driver::connect;
use iosdb_core::{Nanos, Time};
use iosdb_gateway::{
    client::{CallError, Client, ClientCall, decode_reply},
    messages::{
        etcdserverpb::{
            LeaseLeasesResponse, RangeRequest, RangeResponse, SnapshotResponse, StatusResponse, WatchCreateRequest,
            WatchRequest, WatchResponse, watch_request::RequestUnion,
        },
        mvccpb::KeyValue,
    },
};
use iosdb_import::{FIRST_KEY, Pager, count_request};
use iosdb_net::{
    clock::{Clock, until},
    tls::client_config,
};
use iosdb_store::Store;
use prost::{Message, bytes::Bytes};
use std::{
    io::{ErrorKind, Read, Write},
    task::Poll,
};

/// Maximum number of concurrent calls.
const CONCURRENT_CALLS_MAX: usize = 64;
/// A server may take this long to prepare a snapshot.
const SNAPSHOT_TIMEOUT: Nanos = Nanos::secs(300);

pub struct EtcdClient {
    stream: Stream,
    client: Client,
    clock: Clock,
    /// The read timeout while a call is pending.
    timeout: Nanos,
    token: Option<String>,
    watch: Option<ClientCall>,
    pager: Pager,
    read_buffer: Vec<u8>,
}

/// Reads the certificates given on the command line for `url`. `protocol` is offered by ALPN.
pub fn load_tls(url: &str, options: &Etcd, protocol: &[u8]) -> Result<Tls, CommandError> {
    let ca_path = match (url.starts_with("https://"), &options.etcd_cacert) {
        (false, None) => return Ok(None),
        (true, Some(path)) => path,
        (true, None) => {
            let message = "an https:// address needs --etcd-cacert, with the CA certificate of etcd";
            return Err(CommandError::new(Exit::Usage, message));
        }
        (false, Some(_)) => {
            return Err(CommandError::new(Exit::Usage, "--etcd-cacert requires an address that begins with https://"));
        }
    };
    let client_identity = options.etcd_cert.as_deref().zip(options.etcd_key.as_deref());
    let config = client_config(ca_path, client_identity, protocol)
        .map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
    Ok(Some(config.into()))
}

impl EtcdClient {
    /// Connects to a URL without a path.
    pub fn connect(url: &str, tls: &Tls, timeout: Nanos) -> Result<Self, CallError> {
        let address = url.split_once("://").map_or(url, |(_, address)| address);
        let socket = connect(address, timeout).map_err(CallError::unavailable)?;
        socket.set_nodelay(true).map_err(CallError::unavailable)?;
        let socket_timeout = Some(until(Time::ZERO, Time::ZERO + timeout));
        socket
            .set_write_timeout(socket_timeout)
            .and_then(|()| socket.set_read_timeout(socket_timeout))
            .map_err(CallError::unavailable)?;
        let stream = Stream::new(socket, address, tls).map_err(CallError::unavailable)?;
        let client = Client::new(url);
        let clock = Clock::default();
        Ok(Self {
            stream,
            client,
            clock,
            timeout,
            token: None,
            watch: None,
            pager: Pager::default(),
            read_buffer: vec![0; 64 << 10],
        })
    }

    /// Sets how long later calls wait for the server.
    pub fn set_timeout(&mut self, timeout: Nanos) {
        self.timeout = timeout;
    }

    /// Sends this token, a result of `Authenticate`, with all later calls.
    pub fn set_token(&mut self, token: String) {
        self.token = Some(token);
    }

    pub fn now(&mut self) -> Time {
        self.clock.now()
    }

    /// The current revision.
    pub fn revision(&mut self) -> Result<i64, CallError> {
        Ok(self.count(&FIRST_KEY, 0)?.header.unwrap_or_default().revision)
    }

    /// Whether `key` existed at `revision`.
    pub fn had_key(&mut self, key: &Bytes, revision: i64) -> Result<bool, CallError> {
        Ok(self.count(key, revision)?.count > 0)
    }

    fn count(&mut self, key: &Bytes, revision: i64) -> Result<RangeResponse, CallError> {
        self.call("/etcdserverpb.KV/Range", &count_request(key, revision))
    }

    /// An upper bound on the size that the keys and leases would have in Ios. It is cheap, but it includes the history.
    pub fn state_bytes_bound(&mut self) -> Result<u64, CallError> {
        let status: StatusResponse = self.call("/etcdserverpb.Maintenance/Status", &())?;
        let request = RangeRequest { key: FIRST_KEY, range_end: FIRST_KEY, count_only: true, ..Default::default() };
        let keys = self.call::<RangeResponse>("/etcdserverpb.KV/Range", &request)?.count.cast_unsigned();
        let overhead = keys.saturating_mul(Store::entry_bytes(0, true));
        let leases = self.call::<LeaseLeasesResponse>("/etcdserverpb.Lease/LeaseLeases", &())?.leases;
        let lease_bytes = leases.len() as u64 * Store::LEASE_BYTES;
        Ok(status.db_size.cast_unsigned().saturating_add(overhead).saturating_add(lease_bytes))
    }

    /// One page of keys at `revision`, starting at `from`. Also returns whether more keys follow.
    pub fn read_page(&mut self, from: &Bytes, revision: i64) -> Result<(Vec<KeyValue>, bool), CallError> {
        loop {
            let result = self.call::<RangeResponse>("/etcdserverpb.KV/Range", &self.pager.request(from, revision));
            if !self.pager.shrink_after(result.as_ref().err()) {
                return result.map(|response| (response.kvs, response.more));
            }
        }
    }

    /// Calls the gRPC method `path` once per encoded request, with several calls in flight. Returns each call's result.
    pub fn call_encoded(&mut self, path: &str, requests: &[Bytes]) -> Result<Vec<Result<Bytes, CallError>>, CallError> {
        let mut results = Vec::new();
        for chunk in requests.chunks(CONCURRENT_CALLS_MAX) {
            let calls: Vec<ClientCall> =
                chunk.iter().map(|request| self.open(path, request)).collect::<Result<_, _>>()?;
            for call in calls {
                match self.await_reply(call) {
                    // If the connection is lost, give up at once. Otherwise each remaining call would wait for the
                    // timeout.
                    Err(error) if error.is_unavailable() => return Err(error),
                    result => results.push(result),
                }
            }
        }
        Ok(results)
    }

    /// Like [`EtcdClient::call_encoded`], but encodes the requests and decodes the replies.
    pub fn call_all<R: Message + Default>(
        &mut self,
        path: &str,
        requests: &[impl Message],
    ) -> Result<Vec<Result<R, CallError>>, CallError> {
        let requests: Vec<Bytes> = requests.iter().map(|request| request.encode_to_vec().into()).collect();
        let results = self.call_encoded(path, &requests)?;
        Ok(results.into_iter().map(|result| result.and_then(decode_reply)).collect())
    }

    /// Passes the bytes of a snapshot to `write`.
    pub fn snapshot<E: From<CallError>>(&mut self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut call = self.open("/etcdserverpb.Maintenance/Snapshot", &[])?;
        call.close();
        loop {
            let deadline = self.now() + SNAPSHOT_TIMEOUT;
            match call.poll_next::<SnapshotResponse>()? {
                Poll::Ready(Some(response)) => write(&response.blob)?,
                Poll::Ready(None) => return Ok(()),
                Poll::Pending if self.flush_and_read(deadline)? => {}
                Poll::Pending => return Err(CallError::unavailable("the snapshot does not arrive").into()),
            }
        }
    }

    /// Watches all keys. This replaces any earlier watch.
    pub fn watch(&mut self, start_revision: i64) -> Result<(), CallError> {
        let key = FIRST_KEY;
        let range_end = FIRST_KEY;
        let create = WatchCreateRequest { key, range_end, start_revision, fragment: true, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.watch = Some(self.open("/etcdserverpb.Watch/Watch", &request.encode_to_vec())?);
        Ok(())
    }

    /// The next watch response, or `None` if none arrives before `deadline`.
    pub fn next_watch_response(&mut self, deadline: Time) -> Result<Option<WatchResponse>, CallError> {
        loop {
            let watch = self.watch.as_mut().expect("a watch is open");
            match watch.poll_next::<WatchResponse>()? {
                Poll::Ready(None) => return Err(CallError::unavailable("the watch was closed")),
                Poll::Ready(Some(response)) if response.compact_revision > 0 => return Err(CallError::compacted()),
                Poll::Ready(Some(response)) if response.canceled => {
                    return Err(CallError::unavailable(format!("the watch was closed: {}", response.cancel_reason)));
                }
                Poll::Ready(response) => return Ok(response),
                Poll::Pending if self.flush_and_read(deadline)? => {}
                Poll::Pending => return Ok(None),
            }
        }
    }

    /// Waits until `deadline`, and receives messages meanwhile.
    pub fn wait(&mut self, deadline: Time) -> Result<(), CallError> {
        while self.flush_and_read(deadline)? {}
        Ok(())
    }

    /// Calls a unary method.
    pub fn call<R: Message + Default>(&mut self, path: &str, request: &impl Message) -> Result<R, CallError> {
        let call = self.open(path, &request.encode_to_vec())?;
        decode_reply(self.await_reply(call)?)
    }

    /// Opens a call and sends one message on it. The header `hasleader` makes an etcd member reject the call if that
    /// member knows no leader.
    fn open(&mut self, path: &str, request: &[u8]) -> Result<ClientCall, CallError> {
        loop {
            let mut headers = vec![("hasleader", "true")];
            headers.extend(self.token.as_deref().map(|token| ("token", token)));
            if let Some(mut call) = self.client.open(path, &headers)? {
                call.send_encoded(request);
                return Ok(call);
            }
            self.receive_or_time_out()?;
        }
    }

    /// Waits for the single reply of a unary call.
    fn await_reply(&mut self, mut call: ClientCall) -> Result<Bytes, CallError> {
        call.close();
        let mut reply = None;
        loop {
            match call.poll_encoded()? {
                Poll::Ready(Some(message)) => reply = Some(message),
                Poll::Ready(None) => {
                    return reply.ok_or_else(|| CallError::unavailable("a call was closed without a response"));
                }
                Poll::Pending => self.receive_or_time_out()?,
            }
        }
    }

    fn receive_or_time_out(&mut self) -> Result<(), CallError> {
        let deadline = self.now() + self.timeout;
        match self.flush_and_read(deadline)? {
            true => Ok(()),
            false => Err(CallError::unavailable(format!("no response for {}", self.timeout))),
        }
    }

    /// Flushes pending output, and waits for input until `deadline`. Returns whether any input arrived.
    fn flush_and_read(&mut self, deadline: Time) -> Result<bool, CallError> {
        self.client.advance().map_err(CallError::unavailable)?;
        let output = self.client.take_output();
        self.stream.write_all(&output).and_then(|()| self.stream.flush()).map_err(CallError::unavailable)?;
        loop {
            let remaining = until(self.clock.now(), deadline);
            if remaining.is_zero() {
                return Ok(false);
            }
            self.stream.socket().set_read_timeout(Some(remaining)).map_err(CallError::unavailable)?;
            match self.stream.read(&mut self.read_buffer) {
                Ok(0) => return Err(CallError::unavailable("the server has closed the connection")),
                Ok(length) => {
                    self.client.receive(&self.read_buffer[..length]);
                    return self.client.advance().map(|()| true).map_err(CallError::unavailable);
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(CallError::unavailable(error)),
            }
        }
    }
}
