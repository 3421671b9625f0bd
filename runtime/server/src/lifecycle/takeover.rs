//! Turns the disk of a [`Survivor`] into a cluster of one, by a takeover or as a clone.

use super::{install, listen_for_peers};
use crate::{Directory, ServerConfig, ServerError, links::handshake_session::HandshakeSession, server::system_error};
use iosdb_core::{
    Addresses, ClusterId, Configuration, NodeSet,
    backup::RestoredLeases,
    lifecycle::{Metadata, Survivor, TakeoverRejection},
    message::{Handshake, MemberState, is_wildcard},
    recover::{RecoveryError, SurvivingDisk, identity_in},
    service::{Machine, Service},
};
use iosdb_net::BoundSocket;
use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(transparent)]
    Rejected(#[from] TakeoverRejection),
    #[error(
        "a member may still be running at {0}, but TLS to that address fails. Renew the certificates, or stop \
        that process"
    )]
    Tls(String),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Server(#[from] ServerError),
}

/// A takeover in preparation: the disk is locked, and its peers have been contacted. Nothing changes before
/// [`Takeover::commit`].
pub struct Takeover<S> {
    pub survivor: Survivor<S>,
    data: PathBuf,
    directory: Directory,
    callers: HandshakeSession,
}

impl<S: Service + Send> Takeover<S> {
    /// Reads the disk into the empty `service`, and exchanges handshakes with all members. `sockets` are the ports on
    /// which it responds to them.
    pub fn begin(config: &ServerConfig, service: S, sockets: Vec<BoundSocket>) -> Result<Self, TakeoverError> {
        let data = config.data.clone();
        let mut directory = Directory::open(&data).map_err(ServerError::Directory)?;
        // Reading the disk may take seconds. Another member must not begin a takeover of its own meanwhile.
        let starting =
            identity_in(&mut directory).ok().map(|identity| directory.metadata().starting_handshake(&identity));
        let taking_over = starting.map(|own| Handshake { state: MemberState::TakingOver, details: None, ..own });
        let mut callers = listen_for_peers(config, sockets, taking_over)?;
        let survivor = callers.respond_during(|| read_survivor(config, service, &mut directory));
        let survivor = survivor.map_err(system_error("start a thread"))??;
        callers
            .query(survivor.handshake.clone(), survivor.probes())
            .map_err(system_error("query the other members"))?;
        Ok(Self { survivor, data, directory, callers })
    }

    /// Like [`Survivor::check`], but a member with which TLS fails also counts as running.
    pub fn check(&self, dead: Option<NodeSet>) -> Result<(), TakeoverError> {
        self.survivor.check(self.callers.received(), dead)?;
        self.callers.tls_failure().map_or(Ok(()), |failure| Err(TakeoverError::Tls(failure.to_owned())))
    }

    /// Sentences about what may be lost, and whether other disks would save more.
    pub fn describe_loss(&self) -> Vec<String> {
        let Survivor { missing, certain, written, handshake, is_corrupted, gives_up_other_cluster, .. } =
            &self.survivor;
        if missing.is_none() {
            let text = "this disk has every write that its cluster has acknowledged. If another member has taken over \
                before, or a backup was restored, the writes of that cluster are not on this disk";
            return vec![text.to_owned()];
        }
        let abandonment_warning = gives_up_other_cluster.then(|| {
            "another cluster has replaced this member's cluster, and was given up with `ios recover resume`. The \
             writes of that cluster are not on this disk"
                .to_owned()
        });
        let fresher = Some(self.survivor.fresher(self.callers.received())).filter(|members| !members.is_empty());
        let fresher_hint = fresher.map(|members| {
            format!(
                "{members} may have newer writes. Take over on the member with the newest data, or combine the \
                disks: see `ios recover --help`"
            )
        });
        let time = written.map(|time| format!(", and writes after {time} are certainly lost")).unwrap_or_default();
        let revision = handshake.revision;
        let corruption_warning = is_corrupted
            .then(|| "this disk is corrupted, so a backup or another disk may have more of the data".to_owned());
        let copy_warning = self
            .directory
            .is_copy()
            .then(|| "this data directory is a copy, so its original may have later writes".to_owned());
        abandonment_warning
            .into_iter()
            .chain(fresher_hint)
            .chain(copy_warning)
            .chain(corruption_warning)
            .chain([format!("this disk ends at revision {revision}. Writes after index {certain} may be lost{time}")])
            .collect()
    }

    /// Replaces the disk with that of the new cluster, and seals the old one. `is_forced` says whether the member was
    /// started with `--force-new-cluster`.
    pub fn commit(self, is_forced: bool, add_ancestor: fn(&mut S, ClusterId)) -> Result<(), TakeoverError> {
        let Self { survivor, data, mut directory, mut callers } = self;
        let replaced = callers.respond_during(|| {
            let (configuration, mut state, metadata) = survivor.into_successor();
            add_ancestor(state.service_mut(), metadata.ancestry.ancestors[0].0);
            replace_disk(&data, &mut directory, &configuration, state, &Metadata { was_forced: is_forced, ..metadata })
        });
        Ok(replaced.map_err(system_error("start a thread"))??)
    }
}

/// Turns the disk into a [clone](Survivor::into_clone) of its cluster. No other member is contacted.
pub(super) fn clone_cluster<S: Service + Default>(
    config: &ServerConfig,
    metadata: Metadata,
    addresses: Addresses,
) -> Result<(), ServerError> {
    let mut directory = Directory::open(&config.data)?;
    let survivor = read_survivor(config, S::default(), &mut directory).map_err(|error| match error {
        TakeoverError::Server(error) => error,
        error => system_error("make a separate cluster from this data directory")(io::Error::other(error.to_string())),
    })?;
    // Unlike a takeover, a clone does not record the original in its state. So it cannot continue the original's
    // archive.
    let (configuration, state, metadata) = survivor.into_clone(metadata, addresses);
    replace_disk(&config.data, &mut directory, &configuration, state, &metadata)
}

fn read_survivor<S: Service>(
    config: &ServerConfig,
    service: S,
    directory: &mut Directory,
) -> Result<Survivor<S>, TakeoverError> {
    let genesis = directory.genesis(&config.configuration);
    let mut metadata = directory.metadata();
    let disk = SurvivingDisk::read(&genesis, &config.options, service, directory);
    let mut disk = disk.map_err(|error| ServerError::Open { data: config.data.clone(), error })?;
    disk.is_copy = directory.is_copy();
    let members = disk.identity.entered.as_ref().map_or(genesis.members(), |epoch| &epoch.spec.members);
    for (id, configured) in config.options.addresses.iter().filter(|(id, _)| members.contains(id)) {
        let known = metadata.addresses.entry(*id).or_insert_with(|| configured.clone());
        known.peer = known.peer.take().or_else(|| config.peers.get(id).cloned());
    }
    // A copy of a data directory may run at a different address than its original, so use the configured address.
    let own_id = disk.identity.node;
    if let (Some(Addresses { peer: Some(old), peer_urls, .. }), Some(new)) =
        (metadata.addresses.get_mut(&own_id), config.peers.get(&own_id))
        && config.options.addresses.contains_key(&own_id)
        && !is_wildcard(new)
    {
        peer_urls.iter_mut().for_each(|url| *url = url.replace(old.as_str(), new));
        old.clone_from(new);
    }
    Ok(Survivor::new(disk, &genesis, metadata)?)
}

/// Installs the disk of a cluster of one. The old disk is sealed before the commit, so that the two never both vote.
fn replace_disk<S: Service>(
    data: &Path,
    directory: &mut Directory,
    configuration: &Configuration,
    state: Machine<S>,
    metadata: &Metadata,
) -> Result<(), ServerError> {
    let restoration = install::restoration(configuration.members()[0], configuration, state, RestoredLeases::Keep)?;
    install::perform(&directory.member.begin_installation(metadata)?, restoration)?;
    install::seal_open(data, directory)?;
    directory.member.commit().map_err(ServerError::Directory)
}
