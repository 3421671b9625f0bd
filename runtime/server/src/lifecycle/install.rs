//! Installs a new disk in a data directory, or seals an existing one.

use crate::{
    Directory, DirectoryError, DirectoryState, Files, MemberDirectory, Persistence, ServerConfig, ServerError,
    directory::DirectoryHandle, server::system_error,
};
use iosdb_core::{
    Configuration, DataDirectoryId, DiskAction, FileId, Membership, NodeId, OpenError, UnixTime, View,
    backup::{Origin, Restoration, RestoredLeases},
    journal,
    lifecycle::Metadata,
    recover::SurvivingDisk,
    service::{Machine, Service, backup_file::Head},
};
use iosdb_net::clock::unix_ns;
use std::{io, path::Path};

/// Formats an empty data directory for a member of a new cluster. It may be repeated until the member has served.
pub fn format(data: &Path, node: NodeId, configuration: &Configuration) -> Result<(), ServerError> {
    let metadata = Metadata { founded_at: Some(UnixTime::from_nanos(unix_ns())), ..Metadata::default() };
    bootstrap(data, DirectoryState::Nothing, node, configuration, &metadata.of_cluster(configuration, [].into()))
}

pub(super) fn bootstrap(
    data: &Path,
    replaces: DirectoryState,
    node: NodeId,
    configuration: &Configuration,
    metadata: &Metadata,
) -> Result<(), ServerError> {
    let actions = journal::format(node, DataDirectoryId(random()?), configuration);
    install(data, replaces, (node, configuration.genesis_hash()), metadata, actions)
}

/// Like [`format()`], but with the state of a backup. All initial members need the same `state` and `leases`.
pub fn restore<S: Service>(
    data: &Path,
    node: NodeId,
    configuration: &Configuration,
    head: &Head,
    state: Machine<S>,
    leases: RestoredLeases,
) -> Result<Origin, ServerError> {
    let restoration = restoration(node, configuration, state, leases)?;
    let origin = restoration.state().origin();
    let metadata = Metadata::default().of_cluster(configuration, [].into()).of_backup(head.origin());
    install_state(data, DirectoryState::Nothing, &metadata, restoration).map(|()| origin)
}

pub(super) fn restoration<S: Service>(
    node: NodeId,
    configuration: &Configuration,
    state: Machine<S>,
    leases: RestoredLeases,
) -> Result<Restoration<S>, ServerError> {
    let overflow = || io::Error::other("its revision is so high that later revisions would overflow");
    Restoration::new(node, configuration, state, leases, random()? as u64)
        .ok_or_else(overflow)
        .map_err(system_error("restore this backup"))
}

pub(super) fn install_state<S: Service>(
    data: &Path,
    replaces: DirectoryState,
    metadata: &Metadata,
    restoration: Restoration<S>,
) -> Result<(), ServerError> {
    let identity = restoration.identity().expect("the restoration has not run yet");
    install(data, replaces, (identity.node, identity.genesis), metadata, restoration)
}

/// Restores the state of a restored disk again, for the members in `config`. The old disk is set aside.
pub(super) fn change_restored_members<S: Service + Default>(
    config: &ServerConfig,
    metadata: Metadata,
) -> Result<(), ServerError> {
    let ServerConfig { data, node, configuration, options, .. } = config;
    let mut directory = Directory::open(data)?;
    let old_genesis = Configuration::decode(&directory.metadata().genesis).unwrap_or(configuration.clone());
    let disk = SurvivingDisk::read(&old_genesis, options, S::default(), &mut directory);
    let state = disk.map_err(|error| ServerError::Open { data: data.clone(), error })?.into_restored_state();
    let random = random()? as u64;
    let restoration = state.and_then(|state| Restoration::of_prepared(*node, configuration, state, random));
    let corruption = || io::Error::other("its snapshot is corrupt. Move it away, and restore the backup again");
    let restoration = restoration.ok_or_else(corruption).map_err(system_error("read the restored data directory"))?;
    let metadata = Metadata { genesis: configuration.encode(), ..metadata };
    perform(&directory.member.begin_installation(&metadata)?, restoration)?;
    directory.member.commit().map_err(ServerError::Directory)
}

/// Installs a disk that joins the cluster of `membership` as `node`.
pub(super) fn join(
    config: &ServerConfig,
    replaces: DirectoryState,
    node: NodeId,
    membership: &Membership,
    metadata: Metadata,
) -> Result<(), ServerError> {
    let join_error = |reason: String| system_error("join the cluster")(io::Error::other(reason));
    let genesis = Configuration::new(membership.genesis.clone()).map_err(|error| join_error(error.to_string()))?;
    let cluster_application = &genesis.spec().application;
    let own_application = &config.configuration.spec().application;
    if cluster_application != own_application {
        return Err(join_error(format!("it runs the application {cluster_application}, and not {own_application}")));
    }
    let bootstrapped = membership.bootstrapped.clone().expect("only a running cluster admits a joining member");
    let hash = bootstrapped.genesis;
    let actions = journal::format_to_join(node, random()?, &genesis, bootstrapped);
    let actions =
        actions.ok_or_else(|| join_error("its first configuration does not match its genesis hash".to_owned()))?;
    let voters = membership.voters.iter().map(|(id, disk)| (*id, disk.addresses.clone()));
    let own = config.options.addresses.get(&config.node).map(|own| (node, own.clone()));
    let addresses = voters.filter(|(id, addresses)| id.0 < NodeId::LIMIT && addresses.are_valid()).chain(own).collect();
    install(&config.data, replaces, (node, hash), &metadata.of_cluster(&genesis, addresses), actions)
}

/// Installs a new disk with `metadata` and `actions`. `wanted` is its member id and genesis hash. The data directory
/// must be empty or hold `replaces`.
fn install(
    data: &Path,
    replaces: DirectoryState,
    wanted: (NodeId, u64),
    metadata: &Metadata,
    actions: impl IntoIterator<Item = DiskAction>,
) -> Result<(), ServerError> {
    // An earlier run of the same command may have been killed just before it could report its success.
    let is_done = || {
        Directory::peek_identity(data)
            .is_some_and(|identity| (identity.node, identity.genesis) == wanted && identity.promised == View::ZERO)
    };
    let is_needed = || match Directory::inspect(data)? {
        found if found == replaces || found == DirectoryState::Nothing => Ok(true),
        DirectoryState::Disk if is_done() => Ok(false),
        DirectoryState::Disk => Err(DirectoryError::Formatted(data.to_owned())),
        _ => Err(DirectoryError::OfEtcd(data.to_owned())),
    };
    // Check twice. The first check fails without modifying the directory, but only the second one holds the lock.
    is_needed()?;
    let member = MemberDirectory::create(data)?;
    if is_needed()? {
        perform(&member.begin_installation(metadata)?, actions)?;
        member.commit()?;
    }
    Ok(())
}

/// Marks the disk of a stopped member, so that no member ever starts from it again.
pub fn seal(data: &Path) -> Result<(), ServerError> {
    seal_open(data, &mut Directory::open(data)?)
}

pub(super) fn seal_open(data: &Path, disk: &mut Directory) -> Result<(), ServerError> {
    let action = journal::seal(disk)
        .map_err(|error| ServerError::Open { data: data.to_owned(), error: OpenError::Journal(error) })?;
    perform(disk.directory_handle(), action)?;
    Ok(disk.directory_handle().remove_marker_of_original()?)
}

fn random() -> Result<u128, ServerError> {
    iosdb_net::random().map_err(system_error("generate a random number"))
}

/// Performs the operations that format or seal a disk.
pub(super) fn perform(
    directory_handle: &DirectoryHandle,
    actions: impl IntoIterator<Item = DiskAction>,
) -> Result<(), ServerError> {
    let files = Files::in_directory(directory_handle.clone(), Persistence::Dsync, Default::default());
    actions.into_iter().try_for_each(|action| match action {
        DiskAction::Create { file: file @ FileId::Identity, head, .. } => {
            Ok(directory_handle.replace(&file.to_string(), &head)?)
        }
        action => files.try_perform(&action).map(drop).map_err(system_error("write the snapshot")),
    })
}
