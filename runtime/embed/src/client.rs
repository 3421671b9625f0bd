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

/// A client of a cluster that replicates `M`. It finds the leader, and retries after a failover. Clones share one
/// session, and may be used by many threads at once.
///
/// If the client belongs to a [`Member`](crate::Member), its calls fail with [`Error::Stopped`] once that member has
/// stopped.
#[derive(Clone, Debug)]
pub struct Client<M> {
    service: ServiceClient,
    cluster: Cluster,
    /// Set when the member that owns this client has stopped. It holds an error, unless the member was stopped on
    /// request or removed from the cluster.
    pub(crate) exit_result: Arc<OnceLock<Result<(), String>>>,
    /// Closes after `exit_result` is set. `None` outside a member.
    pub(crate) running: Option<Arc<Monitor<()>>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine> Client<M> {
    /// Creates a client for a process that is not a member. The client connects on the first call.
    ///
    /// # Errors
    /// Returns [`Error::Request`] if an address in `config` is invalid, or if the background thread cannot be started.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Self::of(config.cluster())
    }

    pub(crate) fn of(cluster: Cluster) -> Result<Self, Error> {
        let service = ServiceClient::new(&cluster.endpoints, cluster.timeout.into(), cluster.tls.clone())?;
        Ok(Self { service, cluster, exit_result: Arc::default(), running: None, machine: PhantomData })
    }

    /// Executes `command` at most once, and returns its reply. By then, a quorum has stored the command.
    ///
    /// # Errors
    /// [`Error::effect`] says whether the command was executed.
    /// - [`Error::Invalid`]: the command cannot be encoded, or is larger than [`REQUEST_MAX`] bytes.
    /// - [`Error::Full`]: the state is above its quota, and the command may grow it.
    /// - [`Error::Request`]: the cluster rejected the command, or did not respond within [`Config::timeout`].
    /// - [`Error::Reply`]: the command was executed, but its reply is not available.
    pub fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        block_on(self.propose_async(command))
    }

    /// Runs `query` as a linearizable read: it sees every command that was acknowledged before the call.
    ///
    /// # Errors
    /// - [`Error::Invalid`]: the query cannot be encoded, or is larger than [`REQUEST_MAX`] bytes.
    /// - [`Error::Request`]: the cluster rejected the query, or did not respond within [`Config::timeout`].
    /// - [`Error::Reply`]: the reply is not available, for example because it is too large or the query panicked.
    pub fn query(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        block_on(self.query_async(query))
    }

    /// Repeats `query` whenever the state has changed since the last reply, until `is_enough` accepts a reply. No
    /// change is missed, but one reply may cover several changes.
    ///
    /// After `timeout`, the query runs one last time. So `None` means that the cluster responded, and `is_enough` did
    /// not accept that reply either.
    ///
    /// # Errors
    /// Fails like [`Client::query`]. In particular, a lost quorum is an error, and not `None`.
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
                if let Poll::Ready(result) = park_once_for(wait.as_mut(), deadline.since(clock.now()).into()) {
                    return result.map(Some);
                }
            }
        }
        let last = block_on(self.while_running(async { Ok(self.service.send(Access::Read, request.into()).await?) }))?;
        Ok(Some(decode_reply(&last.reply)?).filter(is_enough))
    }

    /// Like [`Client::propose`], on any executor. If the future is dropped, the command may still be executed.
    ///
    /// # Errors
    /// Fails like [`Client::propose`].
    pub async fn propose_async(&self, command: M::Command) -> Result<M::Reply, Error> {
        Ok(decode_reply(&self.send(Access::Write, Request::Command(command)).await?.reply)?)
    }

    /// Like [`Client::query`], on any executor.
    ///
    /// # Errors
    /// Fails like [`Client::query`].
    pub async fn query_async(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        Ok(decode_reply(&self.send(Access::Read, Request::Query(query)).await?.reply)?)
    }

    /// Like [`Client::query_until`], on any executor. It has no timeout: drop the future to stop waiting.
    ///
    /// # Errors
    /// Fails like [`Client::query`].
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
                if let Some(accepted) = Some(decode_reply(&reply)?).filter(&mut is_enough) {
                    return Ok(accepted);
                }
                self.service.changed(revision).await?;
            }
        })
        .await
    }

    /// Runs `call`, but returns an error as soon as the member that owns this client stops.
    pub(crate) async fn while_running<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let Some(running) = &self.running else { return call.await };
        let mut call = pin!(call);
        let mut stop = pin!(running.closed());
        poll_fn(|context| match stop.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(self.check_running().expect_err("`exit_result` is set first"))),
            Poll::Pending => call.as_mut().poll(context),
        })
        .await
    }

    /// Makes all later commands see at least this [version](StateMachine::VERSION). From then on, older binaries cannot
    /// run in the cluster. The call is idempotent.
    ///
    /// # Errors
    /// If a voter or a learner does not support the version, nothing changes, and the error names that member. The call
    /// also fails if the cluster does not respond within [`Config::timeout`].
    pub fn raise_version(&self, version: u32) -> Result<(), Error> {
        block_on(self.send(Access::Write, Request::Raise(version)))?;
        // The reply may have come from a follower. Wait until the leader has executed the request too, because until
        // then it rejects commands that need the new version.
        let mut operator = self.operator()?;
        while operator.membership()?.versions.is_some_and(|versions| versions.cluster < version) {
            pause(RETRY_INTERVAL);
        }
        Ok(())
    }

    /// Returns the voters and learners and their versions, as the leader knows them.
    ///
    /// # Errors
    /// Fails if no leader responds within [`Config::timeout`].
    pub fn members(&self) -> Result<Membership, Error> {
        Ok(self.operator()?.membership()?)
    }

    /// Changes the members or the settings of the cluster, and returns the new membership when the change is in force.
    /// A new member needs no such call: see [`Start::Join`](crate::Start::Join).
    ///
    /// # Errors
    /// Returns [`Error::Change`] if the change is invalid, is rejected, or times out. [`Error::effect`] says whether it
    /// may still take effect.
    pub fn change_members(&self, edit: &Edit) -> Result<Membership, Error> {
        Ok(self.operator()?.change(edit, false)?.after)
    }

    /// Writes a backup file for [`Start::Restore`](crate::Start::Restore). It holds every command that was acknowledged
    /// before the call. The file is read back as a check, which needs memory for a second copy of the state.
    ///
    /// # Errors
    /// Returns [`Error::Backup`] if `path` exists and is not a backup, or if the state cannot be copied or written.
    /// Returns [`Error::Invalid`] if `M` cannot load the saved state. The call also fails like [`Client::query`].
    pub fn backup(&self, path: impl AsRef<Path>) -> Result<(), Error> {
        let revision = block_on(self.send(Access::Read, Request::Revision))?.revision;
        let configuration = Configuration::new(self.members()?.in_force.draft).map_err(Error::invalid)?;
        let check = |copy: &Path| backup::read::<M>(copy, &configuration).map(drop);
        backup::take(&self.cluster, revision, path.as_ref(), check)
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

    /// Fails if the member that owns this client has stopped. Without this check, the other members would still
    /// respond, and the application would not notice that its own member is gone.
    pub(crate) fn check_running(&self) -> Result<(), Error> {
        match self.exit_result.get() {
            None => Ok(()),
            Some(Ok(())) => Err(Error::Stopped("it was shut down, or removed from its cluster".into())),
            Some(Err(reason)) => Err(Error::Stopped(reason.clone())),
        }
    }
}

pub(crate) fn encode<M: StateMachine>(request: Request<M>) -> Result<Vec<u8>, Error> {
    let bytes = request.encode().map_err(|error| Error::Invalid(format!("cannot encode the request: {error}")))?;
    if bytes.len() > REQUEST_MAX {
        return Err(Error::Invalid(format!("the request has {} bytes; the limit is {REQUEST_MAX}", bytes.len())));
    }
    Ok(bytes)
}

#[expect(clippy::disallowed_methods, reason = "only calls that block use this")]
pub(crate) fn pause(duration: Nanos) {
    std::thread::sleep(duration.into());
}
