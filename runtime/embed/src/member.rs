//! A member on threads of this process: how it gets its data directory, starts and stops.

use crate::{
    backup,
    client::{Client, RETRY_INTERVAL, encode, pause},
    config::Config,
    error::Error,
};
use iosdb_admin::{Cluster, doctor, new_disk};
use iosdb_config::Replace;
use iosdb_core::{
    Configuration, ConfigurationSpec, Fault, Nanos, OpenError, Reservation, Time,
    journal::JournalError,
    lifecycle::{Contents, Intent, StartRejection, WhenEmpty},
    message::{ReportedRole, Status},
    service::Machine,
};
use iosdb_engine_client::{Edit, NodeId, block_on, driver::query_status, monitor::monitor};
use iosdb_net::{clock::Clock, tls::TlsMode};
use iosdb_server::{
    Directory, End, Leaders, LocalReads, Observer, Server, ServerConfig, ServerError, Stopper,
    health::{self, Check},
    lifecycle::{self, JoinTarget, ServerBinary},
};
use iosdb_typed::{Request, StateMachine, Typed, decode_reply};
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

/// Tells [`Start::Auto`] that the cluster is new. A lost or unmounted disk lacks it.
const BOOTSTRAP_FILE: &str = "bootstrap";
/// A member whose thread is busy for longer is not healthy.
const OBSERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a member gets its state. `Bootstrap`, `Join` and `Restore` need an empty directory. Ios does not guess,
/// because an empty directory may mean a new cluster or a lost disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// Right at every boot: a directory with data restarts. An empty one begins a new cluster only if it holds a file
    /// named `bootstrap`, which is then removed. Otherwise it is refused, or with `replace = "auto"` it joins, and gets
    /// the vote of its lost disk after `replace_after`.
    Auto,
    /// Begins a new cluster, which works once all of its members have started.
    Bootstrap,
    Restart,
    /// Copies the state of the running cluster. Then this disk replaces a lost one with the same id, or else becomes a
    /// further member.
    Join,
    /// Like `Bootstrap`, with the state in a backup. All members need the same file.
    Restore(PathBuf),
    /// Like `Restart`, but if the quorum is lost, this member goes on alone and may lack the last writes. As with
    /// etcd's `--force-new-cluster`, that happens only if the previous start was of another kind.
    Takeover,
}

/// For command lines: `auto`, `bootstrap`, `restart`, `join`, `takeover` or `restore=FILE`.
impl FromStr for Start {
    type Err = Error;

    fn from_str(word: &str) -> Result<Self, Error> {
        match (word, word.strip_prefix("restore=")) {
            ("auto", _) => Ok(Self::Auto),
            ("bootstrap", _) => Ok(Self::Bootstrap),
            ("restart", _) => Ok(Self::Restart),
            ("takeover", _) => Ok(Self::Takeover),
            ("join", _) => Ok(Self::Join),
            (_, Some(file)) => Ok(Self::Restore(file.into())),
            _ => Err(Error::Invalid(format!(
                "\"{word}\" is not auto, bootstrap, restart, join, takeover or restore=FILE"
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
    /// Starts the member `id` of `config` with the directory `data`. Returns when it has read its data, and a disk that
    /// joins by [`Start::Join`] has its vote. If that is interrupted, the same `start` continues it.
    pub fn start(config: &Config, id: u8, data: impl AsRef<Path>, start: Start) -> Result<Self, Error> {
        let mut config = config.clone();
        let id = NodeId(id);
        let data = data.as_ref();
        check_settings(&config, id)?;
        let draft = ConfigurationSpec { application: M::NAME.into(), ..config.file.configuration.spec().clone() };
        config.file.configuration = Configuration::new(draft).map_err(Error::invalid)?;
        let rejoins = config.file.replace == Replace::Auto && start != Start::Join;
        config.file.options.replace_after = Some(if rejoins { config.file.replace_after } else { Nanos::ZERO });
        config.file.options.check_replay = config.check_replay;
        let reserved = config.file.reservations().map_err(Error::invalid)?;
        let settings = config.file.server_config(&reserved, id, data.into());
        let others = config.file.members.iter().filter(|member| member.id != id).map(|member| member.client.clone());
        let others = Cluster { endpoints: others.collect(), ..config.cluster() };
        let deadline = now() + config.join_timeout.into();
        let program = &mut Embedded::<M> { settings: &settings, start: &start, others, deadline, machine: PhantomData };
        let marker = Some(data.join(BOOTSTRAP_FILE)).filter(|it| start == Start::Auto && it.exists());
        lifecycle::prepare(program, data, start.intent(marker.is_some(), rejoins))?;
        let removed = marker.map_or(Ok(()), fs::remove_file);
        removed.map_err(|error| ServerError::System { operation: "remove the file `bootstrap`", error })?;

        // The client learns the other addresses from this member, which knows them better than the file.
        let own_address = &config.file.member(id).expect("checked above").client;
        let cluster = Cluster { endpoints: vec![own_address.clone()], ..config.cluster() };
        let mut client = Client::of(cluster.clone())?;
        let (is_running, running) = monitor(());
        client.running = Some(Arc::new(running));
        let failure = Arc::new(OnceLock::new());
        let end = client.end.clone();
        let reported = failure.clone();
        let service = Typed::<M>::default().on_failure(move |why| _ = reported.set(why.to_owned()));
        let service = service.catching_panics(|query| catch_unwind(AssertUnwindSafe(query)).ok());
        // The start executes the log.
        let server = catch_unwind(AssertUnwindSafe(|| Server::start_with_doctor(settings, service, doctor::examine)));
        let server = server.map_err(|panic| Error::Stopped(describe_panic(&*panic)))?.map_err(start_error::<M>)?;
        let observer = server.observer();
        let leaders = server.leaders();
        let local_reads = server.local_reads();
        let stopper = server.stopper();
        let await_end = move || {
            _ = end.set(explain(server.join(), failure.get()));
            drop(is_running);
        };
        if let Err(error) = thread::Builder::new().name(format!("end-of-{id}")).spawn(await_end) {
            stopper.stop();
            return Err(ServerError::System { operation: "start a thread", error }.into());
        }

        let member = Self { id, client, leaders, local_reads, stopper, observer };
        member.await_status(&cluster)?;
        while !rejoins && Directory::is_joining(data) {
            member.client.check_running()?;
            if now() >= deadline {
                return Err(Error::Join(
                    "this disk has no vote yet; `ios doctor` says why, and `restart` tries again".into(),
                ));
            }
            pause(RETRY_INTERVAL);
        }
        Ok(member)
    }

    /// Answers from the state of this member, without the network or a quorum. It may lack acknowledged commands, even
    /// those of this handle.
    pub fn query_local(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        block_on(self.query_local_async(query))
    }

    pub async fn query_local_async(&self, query: M::Query) -> Result<M::QueryReply, Error> {
        let request = encode(Request::<M>::Query(query))?;
        let (publisher, result) = monitor(None);
        self.local_reads.submit(move |service| {
            let mut reply = Vec::new();
            let reply = service.map(|service| service.query(&request, &mut reply)).map(|()| reply);
            publisher.update(|result| *result = Some(reply));
        });
        self.while_running(async {
            // Only a member that stops drops a read, and its reason follows.
            let Some(reply) = result.wait(Option::take).await else { return pending().await };
            Ok(decode_reply(&reply.ok_or(Error::NotReady)?)?)
        })
        .await
    }

    /// For a readiness probe, like `/readyz` of the store: the member votes, follows a leader, has caught up, and can
    /// write. The next member may then be restarted.
    pub fn ready(&self) -> Result<(), Error> {
        verdict(health::readiness(&self.observe(Observer::report)?))
    }

    /// For an alert, like `/health` of the store: the member is [ready](Member::ready), its log has room, and its
    /// certificates are valid.
    pub fn health(&self) -> Result<(), Error> {
        let report = self.observe(Observer::report)?;
        verdict(health::readiness(&report).into_iter().chain(health::health(&report)))
    }

    /// The member's metrics in the text format of Prometheus, for your own `/metrics`.
    pub fn metrics(&self) -> Result<String, Error> {
        self.observe(Observer::metrics)
    }

    /// Needs neither a connection nor a quorum.
    fn observe<T>(&self, ask: fn(&Observer, Duration) -> Option<T>) -> Result<T, Error> {
        let answer = ask(&self.observer, OBSERVER_TIMEOUT);
        self.client.check_running()?;
        answer.ok_or_else(|| Error::Unhealthy("the member's thread does not answer".into()))
    }

    /// Waits until this member has opened. That also proves that calls reach it.
    fn await_status(&self, cluster: &Cluster) -> Result<Status, Error> {
        let address = &cluster.endpoints[0];
        let mut deadline = now() + cluster.timeout;
        loop {
            self.client.check_running()?;
            match query_status(cluster.at(address), cluster.timeout) {
                Ok(status) if status.role != ReportedRole::Opening => return Ok(status),
                Ok(_) => deadline = now() + cluster.timeout,
                Err(why) if now() >= deadline => {
                    return Err(Error::Invalid(format!("{} cannot call itself at {address}: {why}", self.id)));
                }
                Err(_) => {}
            }
            pause(RETRY_INTERVAL);
        }
    }
}

impl<M> Member<M> {
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The leader as this member sees it: first the current one, and then each change.
    pub fn leaders(&self) -> Leaders {
        self.leaders.clone()
    }

    /// Blocks until the member has stopped. A [stop](Member::stop) and its removal from the cluster are no errors.
    pub fn wait(&self) -> Result<(), Error> {
        self.client.end.wait().clone().map_err(Error::Stopped)
    }

    /// Hands over the leadership, finishes open requests, and releases the directory and the ports.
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
        // An error has been logged already.
        _ = self.stop();
    }
}

fn verdict(checks: impl IntoIterator<Item = Check>) -> Result<(), Error> {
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

struct Embedded<'a, M> {
    settings: &'a ServerConfig,
    start: &'a Start,
    others: Cluster,
    deadline: Time,
    machine: PhantomData<M>,
}

impl<M: StateMachine + Send> ServerBinary for Embedded<'_, M> {
    type Service = Typed<M>;
    type Error = Error;

    fn config(&mut self, _: &Contents) -> Result<ServerConfig, Error> {
        Ok(self.settings.clone())
    }

    fn find_join_target(&mut self) -> Result<JoinTarget, Error> {
        if self.others.endpoints.is_empty() {
            return Err(Error::Join("the configuration lists no other member".into()));
        }
        let advice = if *self.start == Start::Auto { ". Only a new cluster needs a file `bootstrap` here" } else { "" };
        let place = new_disk::find_join_target(&mut self.others, self.settings.node, advice)?;
        let application = &self.settings.configuration.spec().application;
        if let Ok((id, membership)) = &place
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
            if let Err(why) = self.others.operator().and_then(|mut operator| Ok(operator.change(&edit, false)?)) {
                return Ok(Err(why.to_string()));
            }
        }
        Ok(place)
    }

    fn keep_waiting(&mut self, why: &str) -> Result<(), Error> {
        if now() < self.deadline { Ok(()) } else { Err(Error::Join(why.to_owned())) }
    }

    fn backup(&mut self, config: &ServerConfig) -> Result<Machine<Typed<M>>, Error> {
        let Start::Restore(path) = self.start else { return Err(self.rejected(StartRejection::Backup)) };
        backup::read::<M>(path, &config.configuration)
    }

    fn rejected(&self, why: StartRejection) -> Error {
        let advice = match why {
            StartRejection::Empty if *self.start == Start::Auto => {
                "put an empty file `bootstrap` into it for a new cluster, or use `join` once after a lost disk"
            }
            StartRejection::Empty => "use `join` after a lost disk, or `bootstrap` for a new cluster",
            StartRejection::Occupied => "use `restart`",
            StartRejection::Backup => "that belongs to etcd, so choose another directory",
        };
        Error::Invalid(format!("data directory {} {why}: {advice}", self.settings.data.display()))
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
            "{error}. `apply` has changed, or is not deterministic. If the other members run this program, the data \
             of this one is wrong: empty its directory, and start it with `join`. Otherwise run their program, which \
             finds the data intact, and make the change depend on a new `VERSION`. To accept the new result instead, \
             run all members once with `Config::check_replay` set to false"
        )),
        other => other.into(),
    }
}

/// The advice of a [`Fault`] is written for the store. Here the first suspect is the state machine.
fn explain(end: thread::Result<End>, failure: Option<&String>) -> Result<(), String> {
    let why = match (end, failure) {
        (Ok(End::Stopped | End::Fenced(Fault::Removed { .. })), _) => return Ok(()),
        (Ok(End::Fenced(Fault::Memory)), Some(why)) => why.clone(),
        (Ok(End::Fenced(Fault::State { index })), _) => format!(
            "up to index {index}, its replies or checksums differ from those of other members. Either `apply` is not \
             deterministic (a HashMap, a clock, a field that is not saved), or it has changed without a new `VERSION`. \
             Empty the directory of this member, and start it with `join` and the program that the others run"
        ),
        (Ok(End::Fenced(fault)), _) => fault.to_string(),
        (Ok(End::Poll(error)), _) => format!("cannot wait for events: {error}"),
        (Err(panic), _) => describe_panic(&*panic),
    };
    tracing::error!("this member has stopped: {why}");
    Err(why)
}

fn describe_panic(panic: &dyn Any) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    format!("its thread has panicked: {}", text.unwrap_or("without a message"))
}

fn now() -> Time {
    Clock::default().now()
}
