//! Typed calls to a cluster.

use crate::{backup, config::Config, error::Error};
use iosdb_admin::Cluster;
use iosdb_core::{Configuration, Nanos, service::Access};
use iosdb_engine_client::{
    Edit, EncodedReply, Membership, Operator, ServiceClient, block_on, monitor::Monitor, park_once_for,
};
use iosdb_net::clock::Clock;
use iosdb_typed::{REQUEST_MAX, Request, StateMachine, decode_reply};
use std::{
    future::poll_fn,
    marker::PhantomData,
    path::Path,
    pin::pin,
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

/// The pause between two attempts while a call waits for a member.
pub(crate) const RETRY_INTERVAL: Nanos = Nanos::millis(20);

/// Calls a cluster that replicates `M`. It finds the leader, and retries after a failover. Clones share one session,
/// and may be used by many threads at once.
#[derive(Clone, Debug)]
pub struct Client<M> {
    service: ServiceClient,
    cluster: Cluster,
    /// Set when the member that owns this client has stopped. It holds the reason, unless the stop was asked for.
    pub(crate) end: Arc<OnceLock<Result<(), String>>>,
    /// Closes after `end` is set. `None` outside a member.
    pub(crate) running: Option<Arc<Monitor<()>>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine> Client<M> {
    /// A client for a process that is not a member. It connects on the first call.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Self::of(config.cluster())
    }

    pub(crate) fn of(cluster: Cluster) -> Result<Self, Error> {
        let service = ServiceClient::new(&cluster.endpoints, cluster.timeout.into(), cluster.tls.clone())?;
        Ok(Self { service, cluster, end: Arc::default(), running: None, machine: PhantomData })
    }

    /// Executes `command` at most once, and returns when a quorum has stored it. After an error, see [`Error::effect`].
    pub fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        block_on(self.propose_async(command))
    }

    /// A linearizable read: it sees every command that was acknowledged before the call.
    pub fn query(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        block_on(self.query_async(query))
    }

    /// Repeats `query` whenever the state has changed since its last answer, until `is_enough` accepts an answer. No
    /// change is overlooked, but one answer may cover several.
    ///
    /// After `timeout`, one last query decides. So `None` is an answer of the cluster, and a lost quorum is an error.
    pub fn query_until(
        &self,
        query: M::Query,
        timeout: Duration,
        mut is_enough: impl FnMut(&M::QueryReply) -> bool,
    ) -> Result<Option<M::QueryReply>, Error> {
        let request = encode(Request::<M>::Query(query))?;
        let mut clock = Clock::default();
        let deadline = clock.now() + timeout.into();
        {
            let mut wait = pin!(self.repeat_until(&request, &mut is_enough));
            while clock.now() < deadline {
                if let Poll::Ready(answer) = park_once_for(wait.as_mut(), deadline.since(clock.now()).into()) {
                    return answer.map(Some);
                }
            }
        }
        let last = block_on(self.while_running(async { Ok(self.service.send(Access::Read, request.into()).await?) }))?;
        Ok(Some(decode_reply(&last.reply)?).filter(is_enough))
    }

    /// Like [`Client::propose`], on any executor. The command of a dropped future may still be executed.
    pub async fn propose_async(&self, command: M::Command) -> Result<M::Reply, Error> {
        Ok(decode_reply(&self.send(Access::Write, Request::Command(command)).await?.reply)?)
    }

    pub async fn query_async(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        Ok(decode_reply(&self.send(Access::Read, Request::Query(query)).await?.reply)?)
    }

    /// Like [`Client::query_until`]. It has no timeout: drop the future to give up.
    pub async fn query_until_async(
        &self,
        query: M::Query,
        is_enough: impl FnMut(&M::QueryReply) -> bool,
    ) -> Result<M::QueryReply, Error> {
        self.repeat_until(&encode(Request::<M>::Query(query))?, is_enough).await
    }

    async fn repeat_until(
        &self,
        request: &[u8],
        mut is_enough: impl FnMut(&M::QueryReply) -> bool,
    ) -> Result<M::QueryReply, Error> {
        self.while_running(async {
            loop {
                let EncodedReply { revision, reply } = self.service.send(Access::Read, request.to_vec().into()).await?;
                if let Some(answer) = Some(decode_reply(&reply)?).filter(&mut is_enough) {
                    return Ok(answer);
                }
                self.service.changed(revision).await?;
            }
        })
        .await
    }

    /// Ends `call` with an error when the member has stopped.
    pub(crate) async fn while_running<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let Some(running) = &self.running else { return call.await };
        let mut call = pin!(call);
        let mut stop = pin!(running.closed());
        poll_fn(|context| match stop.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(self.check_running().expect_err("`end` is set first"))),
            Poll::Pending => call.as_mut().poll(context),
        })
        .await
    }

    /// Makes all later commands see at least this [version](StateMachine::VERSION). From then on, older programs cannot
    /// run in the cluster. If a voter or a learner lacks the version, nothing changes, and the error names it. The
    /// call may be repeated.
    pub fn raise_version(&self, version: u32) -> Result<(), Error> {
        block_on(self.send(Access::Write, Request::Raise(version)))?;
        // A follower may have answered. The leader refuses new commands until it has executed the request too.
        let mut operator = self.operator()?;
        while operator.membership()?.versions.is_some_and(|versions| versions.cluster < version) {
            pause(RETRY_INTERVAL);
        }
        Ok(())
    }

    /// The voters and learners and their versions, as the leader knows them.
    pub fn members(&self) -> Result<Membership, Error> {
        Ok(self.operator()?.membership()?)
    }

    /// Changes the members or the settings of the cluster, and returns when the change is in force. A new member needs
    /// no such call: see [`Start::Join`](crate::Start::Join).
    pub fn change_members(&self, edit: &Edit) -> Result<Membership, Error> {
        Ok(self.operator()?.change(edit, false)?.after)
    }

    /// Writes a new file for [`Start::Restore`](crate::Start::Restore). It holds every command that was acknowledged
    /// before the call. The file is read back, which needs memory for one more state.
    pub fn backup(&self, path: impl AsRef<Path>) -> Result<(), Error> {
        let revision = block_on(self.send(Access::Read, Request::Revision))?.revision;
        let configuration = Configuration::new(self.members()?.in_force.draft).map_err(Error::invalid)?;
        backup::take(&self.cluster, revision, path.as_ref())?;
        backup::read::<M>(path.as_ref(), &configuration).map(drop)
    }

    async fn send(&self, access: Access, request: Request<M>) -> Result<EncodedReply, Error> {
        self.check_running()?;
        let bytes = encode(request)?;
        Ok(self.service.send(access, bytes.into()).await?)
    }

    pub(crate) fn operator(&self) -> Result<Operator, Error> {
        self.check_running()?;
        Ok(Operator::with_tls(&self.cluster.endpoints, self.cluster.timeout.into(), self.cluster.tls.clone())?)
    }

    /// The other members would still answer, and so hide that this one is gone.
    pub(crate) fn check_running(&self) -> Result<(), Error> {
        match self.end.get() {
            None => Ok(()),
            Some(Ok(())) => Err(Error::Stopped("it was shut down, or removed from its cluster".into())),
            Some(Err(why)) => Err(Error::Stopped(why.clone())),
        }
    }
}

pub(crate) fn encode<M: StateMachine>(request: Request<M>) -> Result<Vec<u8>, Error> {
    let bytes = request.encode().map_err(|why| Error::Invalid(format!("cannot encode the request: {why}")))?;
    if bytes.len() > REQUEST_MAX {
        return Err(Error::Invalid(format!("the request has {} bytes; the limit is {REQUEST_MAX}", bytes.len())));
    }
    Ok(bytes)
}

#[expect(clippy::disallowed_methods, reason = "only calls that block use this")]
pub(crate) fn pause(length: Nanos) {
    std::thread::sleep(length.into());
}
