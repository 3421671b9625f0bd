//! Performs the takeover of a [`Survivor`].

use super::{callers::HandshakeSession, install};
use crate::{Directory, ServerConfig, ServerError};
use iosdb_core::{
    Addresses, ClusterId, NodeSet,
    backup::RestoredLeases,
    lifecycle::{Metadata, Survivor, TakeoverRejection},
    message::is_wildcard,
    recover::{RecoveryError, SurvivingDisk},
    service::Service,
};
use iosdb_net::BoundSocket;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(transparent)]
    Rejected(#[from] TakeoverRejection),
    #[error("a member may still run, but TLS fails at {0}. Renew the certificates, or stop that process")]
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

impl<S: Service + Default + Send> Takeover<S> {
    /// Reads the disk, and exchanges handshakes with all members. `sockets` are the ports on which it responds to them.
    pub fn begin(config: &ServerConfig, sockets: Vec<BoundSocket>) -> Result<Self, TakeoverError> {
        let data = config.data.clone();
        let mut directory = Directory::open(&data).map_err(ServerError::Directory)?;
        let genesis = directory.genesis(&config.configuration);
        let mut metadata = directory.metadata();
        let disk = SurvivingDisk::read(&genesis, &config.options, S::default(), &mut directory);
        let disk = disk.map_err(|error| ServerError::Open { data: data.clone(), error })?;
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
        let mut config = config.clone();
        config.options.addresses.clone_from(&metadata.addresses);
        let survivor = Survivor::new(disk, &genesis, metadata)?;
        let callers = HandshakeSession::exchange_handshakes(
            &config,
            sockets,
            Some(survivor.handshake.clone()),
            survivor.peers(),
        )?;
        Ok(Self { survivor, data, directory, callers })
    }

    /// Like [`Survivor::check`], but a member with which TLS fails also counts as running.
    pub fn check(&self, dead: Option<NodeSet>) -> Result<(), TakeoverError> {
        self.survivor.check(&self.callers.exchange.received, dead)?;
        self.callers.peers.handshakes.tls_failure.clone().map_or(Ok(()), |failure| Err(TakeoverError::Tls(failure)))
    }

    /// Sentences about what may be lost, and whether other disks would save more.
    pub fn describe_loss(&self) -> Vec<String> {
        let Survivor { missing, certain, written, handshake, is_corrupted, .. } = &self.survivor;
        if missing.is_none() {
            return vec!["this disk has every acknowledged write".to_owned()];
        }
        let fresher =
            Some(self.survivor.fresher(&self.callers.exchange.received)).filter(|members| !members.is_empty());
        let fresher_hint = fresher.map(|members| {
            format!("{members} may have later writes. Take over there, or combine the disks: see `ios recover --help`")
        });
        let time = written.map(|time| format!(", and those after {time} certainly are")).unwrap_or_default();
        let revision = handshake.revision;
        let corruption_warning =
            is_corrupted.then(|| "this disk is damaged, so a backup or another disk may have more".to_owned());
        fresher_hint
            .into_iter()
            .chain(corruption_warning)
            .chain([format!("this disk ends at revision {revision}. Writes after index {certain} may be lost{time}")])
            .collect()
    }

    /// Replaces the disk with that of the new cluster, and seals the old one. `is_forced` says whether the member was
    /// started with `--force-new-cluster`.
    pub fn commit(self, is_forced: bool, add_ancestor: fn(&mut S, ClusterId)) -> Result<(), TakeoverError> {
        let Self { survivor, data, mut directory, callers } = self;
        let node = survivor.handshake.node;
        Ok(callers.respond_during(|| {
            let (configuration, mut state, metadata) = survivor.into_successor();
            add_ancestor(state.service_mut(), metadata.ancestry.ancestors[0].0);
            let restoration = install::restoration(node, &configuration, state, RestoredLeases::Keep)?;
            install::perform(
                &directory.member.begin_installation(&Metadata { was_forced: is_forced, ..metadata })?,
                restoration,
            )?;
            install::seal_open(&data, &mut directory)?;
            directory.member.commit().map_err(ServerError::Directory)
        })?)
    }
}
