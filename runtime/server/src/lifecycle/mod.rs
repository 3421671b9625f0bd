//! Performs the steps of a [`Startup`] on a real data directory, for every kind of [`ServerBinary`].

pub(crate) mod install;
mod takeover;

pub use takeover::{Takeover, TakeoverError};

use crate::{
    Directory, DirectoryState, ServerConfig, ServerError,
    links::{handshake_session::HandshakeSession, markers::is_undialed},
    server::{bind_peers, listen, serve_probes_during, system_error},
};
use iosdb_core::{
    ClusterId, Membership, NodeId, UnixTime,
    backup::RestoredLeases,
    lifecycle::{Contents, Intent, JoinBlocker, Metadata, Probe, StartRejection, Startup, Step, TakeoverRejection},
    message::Handshake,
    recover::identity_in,
    service::{Costs, Machine, Service, backup_file::Head},
};
use iosdb_net::{BoundSocket, clock::unix_ns, names::is_loopback, tls::Certificates};
use std::{path::Path, time::Duration};

const JOIN_INTERVAL: Duration = Duration::from_millis(250);

/// The id of a joining member and the membership of its cluster, or the reason why it has to wait.
pub type JoinTarget = Result<(NodeId, Membership), JoinDelay>;

#[derive(Debug)]
pub struct JoinDelay {
    pub blocker: JoinBlocker,
    /// The explanation for the operator.
    pub reason: String,
}

impl JoinDelay {
    /// For a query that has got no usable response.
    pub fn no_cluster(reason: String) -> Self {
        Self { blocker: JoinBlocker::NoCluster, reason }
    }
}

/// What differs between the server binaries: their settings, how they query the cluster, and their error messages.
pub trait ServerBinary: Send {
    type Service: Service + Default + Send;
    type Error: Send;

    /// The settings of the member for a directory with these contents.
    fn config(&mut self, contents: &Contents) -> Result<ServerConfig, Self::Error>;

    /// Queries the cluster once for the id under which this member may join.
    fn find_join_target(&mut self) -> Result<JoinTarget, Self::Error>;

    /// Called before each pause while the member waits to join. An error aborts the wait.
    fn keep_waiting(&mut self, _reason: &str) -> Result<(), Self::Error> {
        Ok(())
    }

    /// The empty service with which a takeover executes the log.
    fn service(&self) -> Self::Service {
        Self::Service::default()
    }

    /// The header and the state of the backup to restore.
    fn backup(&mut self, config: &ServerConfig) -> Result<(Head, Machine<Self::Service>), Self::Error>;

    /// Records in the service's state the cluster that this one was taken over from.
    fn add_ancestor(_service: &mut Self::Service, _cluster: ClusterId) {}

    fn rejected(&self, rejection: StartRejection) -> Self::Error;

    fn failed(&self, error: ServerError) -> Self::Error;
}

/// Makes `data` ready for [`Server::start`](crate::Server::start), and returns what it then holds. Blocks, and responds
/// to health checks meanwhile.
pub fn prepare<P: ServerBinary>(binary: &mut P, data: &Path, intent: Intent) -> Result<Contents, P::Error> {
    let mut driver = Driver {
        binary,
        data,
        startup: Startup::new(intent),
        found: DirectoryState::Nothing,
        wait_reason: String::new(),
    };
    let mut next = driver.decide()?;
    while !may_take_long(&next.1) && next.1 != Step::Start {
        next = driver.perform(next)?;
    }
    if next.1 == Step::Start {
        return Ok(next.0);
    }
    let config = driver.binary.config(&next.0)?;
    // A member tries to join only if its directory has no data of the cluster.
    let lacks_data = next.0 == Contents::Empty || !driver.wait_reason.is_empty();
    let finish = || {
        while next.1 != Step::Start {
            next = driver.perform(next)?;
        }
        Ok(next.0)
    };
    serve_probes_during(&config, lacks_data, finish).map_err(|error| driver.binary.failed(error))?
}

/// Whether health checks must be served while `step` is performed.
fn may_take_long(step: &Step) -> bool {
    matches!(
        step,
        Step::Wait | Step::Listen | Step::Query(..) | Step::TakeOver | Step::Clone(..) | Step::ChangeRestoredMembers(_)
    )
}

struct Driver<'a, P> {
    binary: &'a mut P,
    data: &'a Path,
    startup: Startup,
    found: DirectoryState,
    wait_reason: String,
}

impl<P: ServerBinary> Driver<'_, P> {
    fn decide(&mut self) -> Result<(Contents, Step), P::Error> {
        let contents = self.read().map_err(|error| self.binary.failed(error))?;
        let step = self.startup.next_step(&contents, UnixTime::from_nanos(unix_ns()));
        Ok((contents, step.map_err(|rejection| self.binary.rejected(rejection))?))
    }

    fn read(&mut self) -> Result<Contents, ServerError> {
        self.found = Directory::inspect(self.data)?;
        Ok(match self.found {
            DirectoryState::Nothing => Contents::Empty,
            DirectoryState::Backup | DirectoryState::Etcd => Contents::Backup,
            DirectoryState::Disk => {
                let mut directory = Directory::open(self.data)?;
                Contents::Disk(identity_in(&mut directory).ok().map(Box::new), Box::new(directory.metadata()))
            }
        })
    }

    /// Queries the cluster. An error is fatal only for an empty directory, so that a member with a disk starts even if
    /// its flags name no member to query.
    fn find_join_target(&mut self, contents: &Contents) -> Result<Option<(NodeId, Membership)>, P::Error> {
        let reason = match self.binary.find_join_target() {
            Ok(Ok(target)) => return Ok(Some(target)),
            Ok(Err(JoinDelay { blocker, reason })) => {
                self.startup.record_join_blocker(blocker);
                reason
            }
            Err(error) if *contents == Contents::Empty => return Err(error),
            Err(_) => "it cannot query the cluster".to_owned(),
        };
        if std::mem::replace(&mut self.wait_reason, reason) != self.wait_reason {
            tracing::warn!("this member waits to join: {}", self.wait_reason);
        }
        Ok(None)
    }

    /// Performs a step, and returns the next one together with the directory's contents.
    #[expect(clippy::disallowed_methods, reason = "a member that cannot join yet has nothing else to do")]
    fn perform(&mut self, (contents, step): (Contents, Step)) -> Result<(Contents, Step), P::Error> {
        let config = match (&step, &contents) {
            (Step::Bootstrap(_), _) => self.binary.config(&Contents::Empty)?,
            (Step::ChangeRestoredMembers(metadata), Contents::Disk(identity, _)) => {
                self.binary.config(&Contents::Disk(identity.clone(), Box::new(metadata.clone())))?
            }
            _ => self.binary.config(&contents)?,
        };
        let ServerConfig { data, node, configuration, options, .. } = &config;
        let complete = |metadata: Metadata| metadata.of_cluster(configuration, options.addresses.clone());
        let result = match step {
            Step::Bootstrap(metadata) => install::bootstrap(
                data,
                if metadata.first_members.is_some() { self.found } else { DirectoryState::Nothing },
                *node,
                configuration,
                &complete(metadata),
            )
            .map(|()| {
                tracing::info!(
                    "the data directory was empty, so a new cluster will form when all its members have \
                    started"
                )
            }),
            Step::Restore(metadata) => {
                let replaces = if contents == Contents::Backup { self.found } else { DirectoryState::Nothing };
                let (head, state) = self.binary.backup(&config)?;
                let metadata = complete(metadata).of_backup(head.origin());
                let bytes = state.service().size();
                let capacity = options.upgraded_capacity.or(options.capacity);
                if let Some(quota) = capacity.map(|capacity| capacity.quota_bytes).filter(|quota| bytes > *quota) {
                    tracing::warn!(
                        bytes,
                        quota,
                        "the restored data exceeds the quota, so writes that add data will \
                        be rejected"
                    );
                }
                install::restoration(*node, configuration, state, RestoredLeases::Keep)
                    .and_then(|restoration| install::install_state(data, replaces, &metadata, restoration))
            }
            Step::Join(metadata) => match self.find_join_target(&contents)? {
                Some((id, membership)) => install::join(&config, self.found, id, &membership, metadata),
                None => Ok(()),
            },
            Step::Wait => {
                self.binary.keep_waiting(&self.wait_reason)?;
                std::thread::sleep(JOIN_INTERVAL);
                Ok(())
            }
            Step::ChangeRestoredMembers(metadata) => install::change_restored_members::<P::Service>(&config, metadata)
                .map(|()| {
                    tracing::warn!(
                        "the list of members has changed, so the restored cluster now begins with {} members. All of \
                         these members need the same list. You can add further members later, with empty data \
                         directories",
                        configuration.members().len()
                    )
                }),
            Step::IgnoreMemberList(rejection) => {
                tracing::warn!(
                    "the changed list of members is ignored, because {rejection}. To start the cluster with different \
                     members, restore the backup again"
                );
                Ok(())
            }
            Step::TakeOver => force_new_cluster::<P>(&config, self.binary.service()),
            Step::IgnoreForce => {
                tracing::warn!(
                    "--force-new-cluster is ignored, because the previous start had it too. Remove the flag. If you \
                     really want another takeover, start once without it, and then with it. If a cluster manager \
                     passes the flag only when it wants a takeover, set IOS_NODE_REPEAT_FORCE_NEW_CLUSTER=true"
                );
                Ok(())
            }
            Step::Clone(metadata, addresses) => takeover::clone_cluster::<P::Service>(&config, metadata, addresses)
                .map(|()| {
                    tracing::warn!(
                        "--force-new-cluster was given with another name and another peer URL, so this data directory \
                         is now a clone: a separate cluster with one member. The clone never contacts, joins or \
                         stops the original cluster. All leases have new ids. Remove --force-new-cluster before \
                         the next start"
                    )
                }),
            Step::Listen => wait_for_callers(&config).map(|callers| self.startup.heard(callers)),
            Step::Query(own, probes) => query(&config, *own, probes).map(|responses| self.startup.heard(responses)),
            Step::Store(metadata) => Directory::open(data)
                .and_then(|disk| disk.directory_handle().store_metadata(&metadata))
                .map_err(Into::into),
            Step::Start => Ok(()),
        };
        result.map_err(|error| self.binary.failed(error))?;
        self.decide()
    }
}

/// Begins to exchange handshakes on the sockets for peers. `own` is the response to callers.
fn listen_for_peers(
    config: &ServerConfig,
    sockets: Vec<BoundSocket>,
    own: Option<Handshake>,
) -> Result<HandshakeSession, ServerError> {
    let certificates =
        config.peer_tls.clone().map(|tls| Certificates::watch(tls, None)).transpose().map_err(ServerError::Tls)?;
    let listener = listen(sockets, certificates.as_ref())?.expect("there is a port for peers");
    HandshakeSession::new(config.node, &config.options, listener, own).map_err(system_error("listen for peers"))
}

/// Performs [`Step::Listen`], and returns the handshakes of the callers.
fn wait_for_callers(config: &ServerConfig) -> Result<Vec<Handshake>, ServerError> {
    let listening = config.listen_peers.iter().filter(|port| !port.is_unix).map(|port| &port.address);
    let announced = config.peers.get(&config.node);
    let addresses: Vec<&String> = listening.chain(announced).collect();
    let is_local = announced.is_some() && addresses.iter().all(|address| is_loopback(address));
    if is_local && addresses.iter().all(|address| is_undialed(address)) {
        return Ok(Vec::new());
    }
    let mut session = listen_for_peers(config, bind_peers(config)?, None)?;
    session.wait_for_callers(is_local).map_err(system_error("listen for peers"))?;
    Ok(session.received().to_vec())
}

/// Performs [`Step::Query`], and returns the handshakes of the other members.
fn query(config: &ServerConfig, own: Handshake, probes: Vec<Probe>) -> Result<Vec<Handshake>, ServerError> {
    let mut session = listen_for_peers(config, bind_peers(config)?, None)?;
    session.query(own, probes).map_err(system_error("query the members of the old cluster"))?;
    Ok(session.received().to_vec())
}

fn force_new_cluster<P: ServerBinary>(config: &ServerConfig, service: P::Service) -> Result<(), ServerError> {
    let attempt = || {
        let takeover = Takeover::begin(config, service, bind_peers(config)?)?;
        takeover.check(Some(takeover.survivor.missing.unwrap_or_default()))?;
        takeover.describe_loss().iter().for_each(|line| tracing::warn!("{line}"));
        takeover.commit(true, P::add_ancestor)
    };
    match attempt() {
        Ok(()) => tracing::warn!(
            "this member has taken over, and is now the only member of a new cluster. All leases have new ids. Old \
             members that cannot reach this member may continue to serve clients. Remove --force-new-cluster \
             before the next start. Then add each other member again, and let it join with an empty directory"
        ),
        Err(TakeoverError::Rejected(rejection @ TakeoverRejection::Alone)) => {
            tracing::info!("--force-new-cluster: {rejection}")
        }
        Err(TakeoverError::Server(error)) => return Err(error),
        Err(error) => tracing::error!("--force-new-cluster was rejected, and nothing was taken over: {error}"),
    }
    Ok(())
}
