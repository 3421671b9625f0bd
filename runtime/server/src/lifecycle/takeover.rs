//! Performs the takeover of a [`Survivor`].

use super::{callers::Callers, install};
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

/// A locked disk whose peers have been asked. Nothing changes before [`Takeover::commit`].
pub struct Takeover<S> {
    pub survivor: Survivor<S>,
    data: PathBuf,
    directory: Directory,
    callers: Callers,
}

impl<S: Service + Default + Send> Takeover<S> {
    /// Reads the disk, and asks all members. It answers them at `sockets`.
    pub fn begin(config: &ServerConfig, sockets: Vec<BoundSocket>) -> Result<Self, TakeoverError> {
        let data = config.data.clone();
        let mut directory = Directory::open(&data).map_err(ServerError::Directory)?;
        let genesis = directory.genesis(&config.configuration);
        let mut metadata = directory.metadata();
        let disk = SurvivingDisk::read(&genesis, &config.options, S::default(), &mut directory);
        let disk = disk.map_err(|error| ServerError::Open { data: data.clone(), error })?;
        let members = disk.identity.entered.as_ref().map_or(genesis.members(), |epoch| &epoch.draft.members);
        for (id, configured) in config.options.addresses.iter().filter(|(id, _)| members.contains(id)) {
            let known = metadata.addresses.entry(*id).or_insert_with(|| configured.clone());
            known.peer = known.peer.take().or_else(|| config.peers.get(id).cloned());
        }
        // A copy may run at another address than its original.
        let me = disk.identity.node;
        if let (Some(Addresses { peer: Some(old), peer_urls, .. }), Some(new)) =
            (metadata.addresses.get_mut(&me), config.peers.get(&me))
            && config.options.addresses.contains_key(&me)
            && !is_wildcard(new)
        {
            peer_urls.iter_mut().for_each(|url| *url = url.replace(old.as_str(), new));
            old.clone_from(new);
        }
        let mut config = config.clone();
        config.options.addresses.clone_from(&metadata.addresses);
        let survivor = Survivor::new(disk, &genesis, metadata)?;
        let callers = Callers::meet(&config, sockets, Some(survivor.handshake.clone()), survivor.peers())?;
        Ok(Self { survivor, data, directory, callers })
    }

    /// Like [`Survivor::check`], but a member with which TLS fails also counts as running.
    pub fn check(&self, dead: Option<NodeSet>) -> Result<(), TakeoverError> {
        self.survivor.check(&self.callers.exchange.heard, dead)?;
        self.callers.peers.handshakes.tls_failure.clone().map_or(Ok(()), |why| Err(TakeoverError::Tls(why)))
    }

    /// Sentences about what may be lost, and whether other disks would save more.
    pub fn describe_loss(&self) -> Vec<String> {
        let Survivor { missing, certain, written, handshake, is_corrupted, .. } = &self.survivor;
        if missing.is_none() {
            return vec!["this disk has every acknowledged write".to_owned()];
        }
        let fresher = Some(self.survivor.fresher(&self.callers.exchange.heard)).filter(|members| !members.is_empty());
        let combine = fresher.map(|members| {
            format!("{members} may have later writes. Take over there, or combine the disks: see `ios recover --help`")
        });
        let time = written.map(|time| format!(", and those after {time} certainly are")).unwrap_or_default();
        let revision = handshake.revision;
        let damage = is_corrupted.then(|| "this disk is damaged, so a backup or another disk may have more".to_owned());
        combine
            .into_iter()
            .chain(damage)
            .chain([format!("this disk ends at revision {revision}. Writes after index {certain} may be lost{time}")])
            .collect()
    }

    /// `is_forced` says whether this start has `--force-new-cluster`.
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
