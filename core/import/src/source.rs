//! The import's calls to etcd.

use crate::{
    continuity::Position,
    driver::Driver,
    error::Error,
    interface::{Request, Response},
    paging::{FIRST_KEY, Pager, count_request},
};
use alloc::{collections::BTreeSet, vec, vec::Vec};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Time};
use iosdb_gateway::{
    client::decode_reply,
    database::AuthState,
    messages::{
        etcdserverpb::{
            LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
            StatusResponse, WatchResponse,
        },
        mvccpb::KeyValue,
    },
};
use prost::Message;

const RANGE: &str = "/etcdserverpb.KV/Range";

pub struct Source {
    driver: Driver,
    pager: Pager,
}

impl Source {
    pub fn new(driver: Driver, page_keys_max: i64) -> Self {
        Self { driver, pager: Pager::new(page_keys_max) }
    }

    pub async fn position(&self) -> Result<Position, Error> {
        // A status is local to the member. The linearizable read before it makes the member catch up.
        let header = self.call::<RangeResponse>(RANGE, &count_request(&FIRST_KEY, 0)).await?.header.unwrap_or_default();
        let status: StatusResponse = self.call("/etcdserverpb.Maintenance/Status", &()).await?;
        Ok(Position { cluster: header.cluster_id, revision: header.revision, log_index: status.raft_index })
    }

    /// The entries that these keys had at `revision`. Returns `None` if that revision is compacted.
    pub async fn entries_at(
        &self,
        keys: impl Iterator<Item = &Bytes>,
        revision: i64,
    ) -> Result<Option<Vec<KeyValue>>, Error> {
        let requests = keys.map(|key| RangeRequest { key: key.clone(), revision, ..Default::default() });
        match self.call_all::<RangeResponse>(RANGE, requests).await {
            Ok(responses) => Ok(Some(responses.into_iter().flat_map(|response| response.kvs).collect())),
            Err(Error::Stale) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// One page of keys at `revision`, starting at `from`. Also returns whether more keys follow.
    pub async fn read_page(&mut self, from: &Bytes, revision: i64) -> Result<(Vec<KeyValue>, bool), Error> {
        loop {
            let result = self.call::<RangeResponse>(RANGE, &self.pager.request(from, revision)).await;
            let error = if let Err(Error::Etcd(error)) = &result { Some(error) } else { None };
            if !self.pager.shrink_after(error) {
                return result.map(|response| (response.kvs, response.more));
            }
        }
    }

    pub async fn leases(&self) -> Result<BTreeSet<LeaseId>, Error> {
        let response: LeaseLeasesResponse = self.call("/etcdserverpb.Lease/LeaseLeases", &()).await?;
        Ok(response.leases.iter().map(|lease| LeaseId(lease.id.cast_unsigned())).collect())
    }

    /// The TTLs with which the given leases were granted. Expired leases are left out.
    pub async fn granted_ttls(&self, leases: &[LeaseId]) -> Result<Vec<(LeaseId, Nanos)>, Error> {
        let requests = leases.iter().map(|lease| LeaseTimeToLiveRequest { id: lease.0.cast_signed(), keys: false });
        let responses: Vec<LeaseTimeToLiveResponse> =
            self.call_all("/etcdserverpb.Lease/LeaseTimeToLive", requests).await?;
        let unexpired = leases.iter().zip(responses).filter(|(_, response)| response.ttl >= 0);
        Ok(unexpired.map(|(lease, response)| (*lease, Nanos::secs(response.granted_ttl.max(1) as u64))).collect())
    }

    pub async fn read_access(&self) -> Result<AuthState, Error> {
        let Response::Access(access) = self.driver.request(Request::ReadAccess).await? else {
            panic!("the driver must respond with the users and roles")
        };
        Ok(access)
    }

    pub async fn watch(&self, start_revision: i64) -> Result<(), Error> {
        self.driver.perform(Request::Watch { start_revision }).await
    }

    /// The next watch response, or `None` if none arrives before `deadline`.
    pub async fn next_watch_response(&self, deadline: Time) -> Result<Option<WatchResponse>, Error> {
        let timeout = deadline.since(self.driver.now());
        let Response::Watched(response) = self.driver.request(Request::NextWatchResponse { timeout }).await? else {
            panic!("the driver must respond with what the watch has received")
        };
        Ok(response)
    }

    pub async fn wait(&self, deadline: Time) -> Result<(), Error> {
        self.driver.perform(Request::Wait(deadline.since(self.driver.now()))).await
    }

    /// Calls a unary method.
    pub async fn call<R: Message + Default>(&self, path: &'static str, request: &impl Message) -> Result<R, Error> {
        let reply = self.call_encoded(path, vec![request.encode_to_vec().into()]).await?.pop();
        Ok(decode_reply(reply.expect("each call has a reply"))?)
    }

    async fn call_all<R: Message + Default>(
        &self,
        path: &'static str,
        requests: impl Iterator<Item: Message>,
    ) -> Result<Vec<R>, Error> {
        let replies = self.call_encoded(path, requests.map(|request| request.encode_to_vec().into()).collect()).await?;
        Ok(replies.into_iter().map(decode_reply).collect::<Result<_, _>>()?)
    }

    async fn call_encoded(&self, path: &'static str, messages: Vec<Bytes>) -> Result<Vec<Bytes>, Error> {
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        let Response::Messages(replies) = self.driver.request(Request::Call { path, messages }).await? else {
            panic!("the driver must respond with messages")
        };
        Ok(replies)
    }
}
