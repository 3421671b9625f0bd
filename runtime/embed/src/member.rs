//! A member on threads of this process: how it gets its data directory, starts and stops.

use crate::{
    backup,
    client::{Client, RETRY_INTERVAL, encode, pause},
    config::Config,
    digests::{self, DigestThread},
    error::Error,
};
use iosdb_admin::{Cluster, doctor, new_disk};
use iosdb_config::Replace;
use iosdb_core::{
    Configuration, ConfigurationSpec, Fault, Nanos, OpenError, Reservation, Revision, Time,
    journal::JournalError,
    lifecycle::{Contents, Intent, StartRejection, WhenEmpty},
    message::{ReportedRole, Status},
    service::{Machine, backup_file::Head},
};
use iosdb_engine_client::{Edit, NodeId, block_on, driver::query_status, monitor::monitor};
use iosdb_net::{clock::Clock, tls::TlsMode};
use iosdb_server::{
    Directory, ExitReason, Leaders, LocalReads, Observer, Server, ServerConfig, ServerError, Stopper,
    health::{self, Check},
    lifecycle::{self, JoinDelay, JoinTarget, ServerBinary},
};
use iosdb_typed::{Digest, Request, StateMachine, Typed, decode_reply};
use std::{
    any::Any,
    fs,
    future::pending,
    marker::PhantomData,
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    str::FromStr,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

/// The marker file that tells [`Start::Auto`] that the cluster is new. A replaced or unmounted disk lacks the file, so
/// it cannot start a second cluster by accident.
const BOOTSTRAP_FILE: &str = "bootstrap";
/// A member whose thread is busy for longer than this is reported as unhealthy.
const OBSERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a member gets its state. `Bootstrap`, `Join` and `Restore` need an empty directory. Ios does not guess,
/// because an empty directory may mean a new cluster or a lost disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// Chooses by the contents of the directory, so the same value can be passed at every boot.
    /// - A directory with data restarts.
    /// - An empty directory starts a new cluster only if it holds a file named `bootstrap`, which is then removed.
    /// - Any other empty directory is an error, unless `replace = "auto"` is set. Then the member joins, and takes over
    ///   the vote of its lost data directory after `replace_after`.
    Auto,
    /// Starts a new cluster, which works once all of its members have started.
    Bootstrap,
    /// Continues with the data in the directory. An empty directory is an error.
    Restart,
    /// Copies the state of the running cluster. Then this data directory replaces the lost one of the member with the
    /// same id, or else is added as a new member.
    Join,
    /// Like `Bootstrap`, with the state in a backup. All members need the same file.
    Restore(PathBuf),
    /// Like `Restart`, but if the quorum is lost, this member continues alone and may lack the last writes. As with
    /// etcd's `--force-new-cluster`, that happens only if the previous start was not a `Takeover` too.
    Takeover,
}

/// For command lines: `auto`, `bootstrap`, `restart`, `join`, `takeover` or `restore=FILE`.
impl FromStr for Start {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match (text, text.strip_prefix("restore=")) {
            ("auto", _) => Ok(Self::Auto),
            ("bootstrap", _) => Ok(Self::Bootstrap),
            ("restart", _) => Ok(Self::Restart),
            ("takeover", _) => Ok(Self::Takeover),
            ("join", _) => Ok(Self::Join),
            (_, Some(file)) => Ok(Self::Restore(file.into())),
            _ => Err(Error::Invalid(format!(
                "\"{text}\" is not auto, bootstrap, restart, join, takeover or restore=FILE"
            ))),
        }
    }
}

/// A running member. It has all methods of a [`Client`], whether it leads or follows. Dropping it stops the member.
#[derive(Debug)]
#[must_use = "the member stops when this is dropped"]
pub struct Member<M> {
    id: NodeId,
    client: Client<M>,
    leaders: Leaders,
    local_reads: LocalReads,
    stopper: Stopper,
    observer: Observer,
}

impl<M: StateMachine + Send + 'static> Member<M> {
    /// Starts the member `id` of `config` with the data directory `data`. Returns when the member has read its data
    /// and, with [`Start::Join`], has become a voter. If the call is interrupted, call it again with the same `start`
    /// to continue.
    ///
    /// # Errors
    /// - [`Error::Invalid`]: `config` has no member `id` or has an unsupported setting, the directory does not match
    ///   `start` or belongs to another cluster, or `apply` executes the log differently than before.
    /// - [`Error::Start`]: the member cannot open its data directory or its ports.
    /// - [`Error::Join`]: the member could not join within [`Config::join_timeout`].
    /// - [`Error::Backup`]: the file of [`Start::Restore`] cannot be read.
    /// - [`Error::Stopped`]: the member stopped while starting, for example because `apply` panicked, or because its
    ///   state differs from that of its previous run.
    pub fn start(config: &Config, id: u8, data: impl AsRef<Path>, start: Start) -> Result<Self, Error> {
        let mut config = config.clone();
        let id = NodeId(id);
        let data = data.as_ref();
        check_settings(&config, id)?;
        let spec = ConfigurationSpec { application: M::NAME.into(), ..config.file.configuration.spec().clone() };
        config.file.configuration = Configuration::new(spec).map_err(Error::invalid)?;
        let rejoins = config.file.replace == Replace::Auto && start != Start::Join;
        config.file.options.replace_after = Some(if rejoins { config.file.replace_after } else { Nanos::ZERO });
        config.file.options.check_replay = config.check_replay;
        let reserved = config.file.reservations_for_copies().map_err(Error::invalid)?;
        let settings = config.file.server_config(&reserved, id, data.into());
        let others = config.file.members.iter().filter(|member| member.id != id).map(|member| member.client.clone());
        let others = Cluster { endpoints: others.collect(), ..config.cluster() };
        let deadline = now() + config.join_timeout.into();
        let marker = Some(data.join(BOOTSTRAP_FILE)).filter(|path| start == Start::Auto && path.exists());
        let intent = Intent {
            own_addresses: config.file.options.addresses.get(&id).cloned().unwrap_or_default(),
            repeats_takeover: config.file.repeat_force_new_cluster,
            ..start.intent(marker.is_some(), rejoins)
        };
        let checks_digest = config.check_replay && config.verify_state && !intent.is_first_start && marker.is_none();
        let stored_digest = if checks_digest { digests::read_stored(data) } else { None };
        let stored_revision = stored_digest.as_ref().map_or(Revision(0), Digest::revision);
        let mut binary = EmbeddedBinary::<M> {
            settings: &settings,
            start: &start,
            others,
            deadline,
            stored_digest,
            machine: PhantomData,
        };
        lifecycle::prepare(&mut binary, data, intent)?;
        let service = binary.service();
        let removed = marker.map_or(Ok(()), fs::remove_file);
        removed.map_err(|error| ServerError::System { operation: "remove the file `bootstrap`", error })?;

        let member = Self::run(&config, settings, service, stored_revision)?;
        while !rejoins && Directory::is_joining(data) {
            member.client.check_running()?;
            if now() >= deadline {
                return Err(Error::Join(
                    "this member has not become a voter in time. Run `ios doctor` to find out why, and then start the \
                     member with `restart` to continue"
                        .into(),
                ));
            }
            pause(RETRY_INTERVAL);
        }
        Ok(member)
    }

    /// Starts the member's threads on a prepared data directory, and waits until it has been opened.
    fn run(
        config: &Config,
        settings: ServerConfig,
        service: Typed<M>,
        stored_revision: Revision,
    ) -> Result<Self, Error> {
        let id = settings.node;
        let data = settings.data.clone();
        // The client starts with this member's address only. It learns the others from this member, whose membership is
        // more current than the file.
        let own_address = &config.file.member(id).expect("checked by `check_settings`").client;
        let cluster = Cluster { endpoints: vec![own_address.clone()], ..config.cluster() };
        let mut client = Client::of(cluster.clone())?;
        let (is_running, running) = monitor(());
        client.running = Some(Arc::new(running));
        let failure = Arc::new(OnceLock::new());
        let end = client.exit_result.clone();
        let failure_slot = failure.clone();
        let service = service.on_failure(move |reason| _ = failure_slot.set(reason.to_owned()));
        let service = service.catching_panics(|query| catch_unwind(AssertUnwindSafe(query)).ok());
        let thread_error = |error| ServerError::System { operation: "start a thread", error };
        let digest_thread =
            config.verify_state.then(|| DigestThread::start(format!("digests-{id}"), &data, stored_revision));
        let digest_thread = digest_thread.transpose().map_err(thread_error)?.map(Arc::new);
        let service = match &digest_thread {
            Some(thread) => service.verifying_with(thread.clone()),
            None => service.without_verification(),
        };
        // Starting replays the log, so a panic in `apply` can happen here.
        let server = catch_unwind(AssertUnwindSafe(|| {
            Server::start_with_doctor(settings, service, doctor::console_diagnostics)
        }));
        let server = server.map_err(|panic| Error::Stopped(describe_panic(&*panic)))?.map_err(start_error::<M>)?;
        let observer = server.observer();
        let leaders = server.leaders();
        let local_reads = server.local_reads();
        let stopper = server.stopper();
        let await_exit = move || {
            let exit = server.join();
            digest_thread.iter().for_each(|thread| thread.finish());
            if matches!(exit, Ok(ExitReason::Fenced(Fault::State { .. }))) {
                digests::remove_stored(&data);
            }
            _ = end.set(explain_exit(exit, failure.get()));
            drop(is_running);
        };
        if let Err(error) = thread::Builder::new().name(format!("end-of-{id}")).spawn(await_exit) {
            stopper.stop();
            return Err(thread_error(error).into());
        }

        let member = Self { id, client, leaders, local_reads, stopper, observer };
        member.await_status(&cluster)?;
        Ok(member)
    }

    /// Runs `query` on the state of this member, without the network or a quorum. The state may lack acknowledged
    /// commands, even those that were proposed through this handle.
    ///
    /// # Errors
    /// Returns [`Error::NotReady`] if the member has no state yet or too many local queries are waiting, and
    /// [`Error::Stopped`] if it has stopped. [`Error::Invalid`] and [`Error::Reply`] mean the same as for
    /// [`Client::query`].
    pub fn query_local(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        block_on(self.query_local_async(query))
    }

    /// Like [`Member::query_local`], on any executor.
    ///
    /// # Errors
    /// Fails like [`Member::query_local`].
    pub async fn query_local_async(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        let request = encode(Request::<M>::Query(query))?;
        let (publisher, result) = monitor(None);
        self.local_reads.submit(move |service| {
            let mut reply = Vec::new();
            let reply = service.map(|service| service.query(&request, &mut reply)).map(|()| reply);
            publisher.update(|result| *result = Some(reply));
        });
        self.while_running(async {
            // A read is dropped only when the member stops. Then `while_running` returns the reason.
            let Some(reply) = result.wait(Option::take).await else { return pending().await };
            Ok(decode_reply(&reply.ok_or(Error::NotReady)?)?)
        })
        .await
    }

    /// A readiness probe, like `/readyz` of the store. It checks that the member votes, follows a leader, has caught
    /// up, and can write. In a rolling restart, the next member may then be restarted.
    ///
    /// # Errors
    /// Returns [`Error::Unhealthy`] with the failed checks, or [`Error::Stopped`].
    pub fn ready(&self) -> Result<(), Error> {
        combine_checks(health::readiness(&self.observe(Observer::report)?))
    }

    /// A health check for alerts, like `/health` of the store. It checks that the member is [ready](Member::ready),
    /// that its state is within the quota, that its log has free capacity, and that its certificates are valid.
    ///
    /// # Errors
    /// Returns [`Error::Unhealthy`] with the failed checks, or [`Error::Stopped`].
    pub fn health(&self) -> Result<(), Error> {
        let report = self.observe(Observer::report)?;
        combine_checks(health::readiness(&report).into_iter().chain(health::health(&report)))
    }

    /// Returns the member's metrics in the text format of Prometheus, for your own `/metrics`.
    ///
    /// # Errors
    /// Returns [`Error::Unhealthy`] if the member's thread does not respond within 5 seconds, or [`Error::Stopped`].
    pub fn metrics(&self) -> Result<String, Error> {
        self.observe(Observer::metrics)
    }

    /// Queries the member's thread directly, which needs neither a connection nor a quorum.
    fn observe<T>(&self, query: fn(&Observer, Duration) -> Option<T>) -> Result<T, Error> {
        let response = query(&self.observer, OBSERVER_TIMEOUT);
        self.client.check_running()?;
        response.ok_or_else(|| Error::Unhealthy("the member's thread does not respond".into()))
    }

    /// Waits until this member has opened its data directory. A response also proves that the client can reach it.
    fn await_status(&self, cluster: &Cluster) -> Result<Status, Error> {
        let address = &cluster.endpoints[0];
        let mut deadline = now() + cluster.timeout;
        loop {
            self.client.check_running()?;
            match query_status(cluster.at(address), cluster.timeout) {
                Ok(status) if status.role != ReportedRole::Opening => return Ok(status),
                Ok(_) => deadline = now() + cluster.timeout,
                Err(error) if now() >= deadline => {
                    return Err(Error::Invalid(format!("{} cannot call itself at {address}: {error}", self.id)));
                }
                Err(_) => {}
            }
            pause(RETRY_INTERVAL);
        }
    }
}

impl<M> Member<M> {
    /// The id of this member.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns an iterator over the leader as this member sees it: first the current one, and then each change.
    pub fn leaders(&self) -> Leaders {
        self.leaders.clone()
    }

    /// Blocks until the member has stopped.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the member stopped because of a failure. A call of [`Member::stop`] and a removal
    /// from the cluster are not errors.
    pub fn wait(&self) -> Result<(), Error> {
        self.client.exit_result.wait().clone().map_err(Error::Stopped)
    }

    /// Stops the member: hands over the leadership, finishes open requests, and releases the directory and the ports.
    ///
    /// # Errors
    /// Fails like [`Member::wait`].
    pub fn stop(&self) -> Result<(), Error> {
        self.stopper.stop();
        self.wait()
    }
}

impl<M> Deref for Member<M> {
    type Target = Client<M>;

    fn deref(&self) -> &Client<M> {
        &self.client
    }
}

impl<M> Drop for Member<M> {
    fn drop(&mut self) {
        // `explain_exit` has already logged any error.
        _ = self.stop();
    }
}

/// Combines the failed checks into one error.
fn combine_checks(checks: impl IntoIterator<Item = Check>) -> Result<(), Error> {
    let failures = checks.into_iter().filter_map(|Check { name, failure }| Some(format!("{name}: {}", failure?)));
    let text = Vec::from_iter(failures).join("; ");
    if text.is_empty() { Ok(()) } else { Err(Error::Unhealthy(text)) }
}

fn check_settings(Config { file, tls, .. }: &Config, id: NodeId) -> Result<(), Error> {
    if file.member(id).is_none() {
        return Err(Error::Invalid(format!("the configuration has no [[member]] with id = {}", id.0)));
    }
    if let keys @ [_, ..] = &file.store_settings()[..] {
        return Err(Error::Invalid(format!(
            "only `ios serve` honours {}; remove that from the configuration. An embedded member has no store and no \
             HTTP, so export `Member::health` and `Member::metrics` yourself",
            keys.join(", ")
        )));
    }
    if tls.is_none() && file.tls.for_clients(id).is_some_and(|port| port.mode == TlsMode::Require) {
        return Err(Error::invalid("the client ports require TLS, so set the field `tls` of `Config`"));
    }
    Ok(())
}

impl Start {
    fn intent(&self, is_new_cluster: bool, rejoins: bool) -> Intent {
        let when_empty = match self {
            Self::Auto if is_new_cluster => WhenEmpty::Bootstrap,
            Self::Auto if rejoins => WhenEmpty::Rejoin,
            Self::Bootstrap => WhenEmpty::Bootstrap,
            Self::Join => WhenEmpty::Join,
            Self::Restore(_) => WhenEmpty::Restore,
            Self::Auto | Self::Restart | Self::Takeover => WhenEmpty::Refuse,
        };
        Intent {
            when_empty,
            is_first_start: matches!(self, Self::Bootstrap | Self::Join | Self::Restore(_)),
            forces_new_cluster: *self == Self::Takeover,
            ..Intent::default()
        }
    }
}

/// The decisions that [`lifecycle::prepare`] leaves to the server binary, for an embedded member.
struct EmbeddedBinary<'a, M> {
    settings: &'a ServerConfig,
    start: &'a Start,
    others: Cluster,
    deadline: Time,
    /// The digest that the state must reproduce.
    stored_digest: Option<Digest>,
    machine: PhantomData<M>,
}

impl<M: StateMachine + Send> ServerBinary for EmbeddedBinary<'_, M> {
    type Service = Typed<M>;
    type Error = Error;

    fn config(&mut self, _: &Contents) -> Result<ServerConfig, Error> {
        Ok(self.settings.clone())
    }

    fn find_join_target(&mut self) -> Result<JoinTarget, Error> {
        if self.others.endpoints.is_empty() {
            return Err(Error::Join("the configuration lists no other member".into()));
        }
        let hint = if *self.start == Start::Auto { ". Only a new cluster needs a file `bootstrap` here" } else { "" };
        let target = new_disk::find_join_target(&mut self.others, self.settings.node, hint)?;
        let application = &self.settings.configuration.spec().application;
        if let Ok((id, membership)) = &target
            && *self.start == Start::Join
            && !membership.voters.contains_key(id)
            && membership.genesis.application == *application
        {
            let reservation = Reservation {
                addresses: self.settings.options.addresses[id].clone(),
                promotes: true,
                role: self.settings.configuration.role(*id),
            };
            let edit = Edit { reserve: [(*id, reservation)].into(), ..Edit::default() };
            if let Err(error) = self.others.operator().and_then(|mut operator| Ok(operator.change(&edit, false)?)) {
                return Ok(Err(JoinDelay::no_cluster(error.to_string())));
            }
        }
        Ok(target)
    }

    fn keep_waiting(&mut self, reason: &str) -> Result<(), Error> {
        if now() < self.deadline { Ok(()) } else { Err(Error::Join(reason.to_owned())) }
    }

    fn service(&self) -> Typed<M> {
        Typed::default().expecting(self.stored_digest.clone())
    }

    fn backup(&mut self, config: &ServerConfig) -> Result<(Head, Machine<Typed<M>>), Error> {
        let Start::Restore(path) = self.start else { return Err(self.rejected(StartRejection::Backup)) };
        backup::read::<M>(path, &config.configuration)
    }

    fn rejected(&self, rejection: StartRejection) -> Error {
        let hint = match rejection {
            StartRejection::Empty if *self.start == Start::Auto => {
                "put an empty file `bootstrap` into it for a new cluster, or use `join` once after a lost disk"
            }
            StartRejection::Empty => "use `join` after a lost disk, or `bootstrap` for a new cluster",
            StartRejection::Occupied => "use `restart`",
            StartRejection::Backup => "that belongs to etcd, so choose another directory",
            StartRejection::Moved => "use `restart` if this member has really moved. A copy must not join its original",
        };
        Error::Invalid(format!("data directory {} {rejection}: {hint}", self.settings.data.display()))
    }

    fn failed(&self, error: ServerError) -> Error {
        start_error::<M>(error)
    }
}

fn start_error<M: StateMachine>(error: ServerError) -> Error {
    match error {
        ServerError::Open { data, error: OpenError::Journal(JournalError::ForeignGenesis { .. }) } => {
            let data = data.display();
            let name = M::NAME;
            Error::Invalid(format!("data directory {data} is of another cluster, or of another `NAME` than {name:?}"))
        }
        ServerError::Open { error: OpenError::ReplayDiffers(_), .. } => Error::Invalid(format!(
            "{error}.\n\
             `apply` has changed, or is not deterministic. The data on disk is unchanged.\n\
             - If you have changed the program, start this member with the previous one. Then make the change depend \
             on a new `VERSION`.\n\
             - If a majority of the members already runs this program, the data of this member is wrong. Empty its \
             data directory, and start it with `join`.\n\
             - To accept the new result instead, run all members once with `Config::check_replay` set to false"
        )),
        other => other.into(),
    }
}

/// Turns the way in which the server exited into the result of [`Member::wait`]. The hint of a [`Fault`] is written for
/// the store, so some are replaced: here the most likely cause is the user's state machine.
fn explain_exit(exit: thread::Result<ExitReason>, failure: Option<&String>) -> Result<(), String> {
    let reason = match (exit, failure) {
        (Ok(ExitReason::Stopped | ExitReason::Fenced(Fault::Removed { .. })), _) => return Ok(()),
        (Ok(ExitReason::Fenced(Fault::Memory)), Some(reason)) => reason.clone(),
        (Ok(ExitReason::Fenced(Fault::State { .. })), Some(difference)) => format!(
            "{difference}.\n\
             Either `apply` or the type has changed without a new `VERSION`, or a change does not wait for \
             `context.version`, or `apply` is not deterministic (it may use a clock, or the order of a HashMap).\n\
             1. Start each stopped member with the previous program, which rebuilds the state from its own data.\n\
             2. If this member stops again, check that a majority of the members runs without it.\n\
             3. Only then empty its data directory, and start it with `join`"
        ),
        (Ok(ExitReason::Fenced(Fault::State { index })), _) => format!(
            "up to index {index}, its replies or checksums differ from those of other members.\n\
             Either `apply` is not deterministic (it may use a HashMap, a clock, or a field that is not saved), or it \
             has changed without a new `VERSION`.\n\
             1. Check that a majority of the members runs without this member. If not, its data may be right.\n\
             2. Only then empty its data directory, and start it with `join` and the program that the others run"
        ),
        (Ok(ExitReason::Fenced(fault)), _) => fault.to_string(),
        (Ok(ExitReason::Poll(error)), _) => format!("cannot wait for events: {error}"),
        (Err(panic), _) => describe_panic(&*panic),
    };
    tracing::error!("this member has stopped: {reason}");
    Err(reason)
}

fn describe_panic(panic: &dyn Any) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    format!("its thread has panicked: {}", text.unwrap_or("without a message"))
}

fn now() -> Time {
    Clock::default().now()
}
