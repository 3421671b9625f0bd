//! Restores for `ios etcd`. Only that command knows the member's flags, so it formats the directory at its first start.
//! It finds the state there as a backup from `ios restore --for-etcd`, or as the result of `etcdutl snapshot restore`.

use crate::exit::{CommandError, Exit};
use iosdb_backup::{
    Archive, Decryption, Location, Target, durable,
    etcd::{self, DATABASE},
    file::{self, Backup},
};
use iosdb_config::{
    etcd::{Flags, InitialCluster},
    shell_commands::quoted,
};
use iosdb_core::{Configuration, ConfigurationHistory, NodeId, backup::RestoredLeases};
use iosdb_server::{Directory, GuardedPath, ServerError};
use rustix::fs::OFlags;
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

const MEMBER: &str = Directory::RESTORE_SOURCES[0];
const OLD_MEMBER: &str = Directory::RESTORE_SOURCES[1];
const STAGED: &str = Directory::RESTORE_SOURCES[2];

/// Leaves `backup` in the directory for `ios etcd`, and sets the files of etcd aside.
pub fn stage(data: &Path, mut backup: Backup, configuration: Configuration) -> Result<(), CommandError> {
    check_unused(data)?;
    let database = data.join(MEMBER).join(DATABASE);
    let file = GuardedPath::below(data, &database).and_then(|database| database.open(OFlags::RDONLY));
    let _lock = file.ok().map(|file| etcd::lock(&Location::Local(database), file)).transpose()?;
    Directory::create_for_sources(data).map_err(|error| CommandError::server(ServerError::Directory(error)))?;
    let (origin, history) = ((backup.head.cluster, backup.head.member), ConfigurationHistory::new(configuration));
    file::write(&Target::ServiceFile(data.join(STAGED)), origin, None, &mut backup.state, &history)?;
    set_etcd_aside(data)
}

/// A state in the data directory, from which a new cluster begins.
pub struct Source {
    file: PathBuf,
    pub id: NodeId,
    pub cluster: InitialCluster,
}

impl Source {
    /// Fails for a directory on which etcd has run, because the other members of that cluster may have later writes.
    pub fn find(flags: &Flags, data: &Path) -> Result<Option<Self>, CommandError> {
        let (member, staged) = (data.join(MEMBER), data.join(STAGED));
        let has_etcd = ["snap", "wal"].iter().any(|name| member.join(name).exists());
        if !has_etcd && !staged.exists() {
            return Ok(None);
        }
        check_unused(data)?;
        if !has_etcd {
            // Such flags list no members, or those of long ago. Each member could begin a cluster of its own.
            if flags.joins()? {
                return Err(usage(format!(
                    "{} holds a restored state, which begins a new cluster. Start all members with \
                     --initial-cluster-state=new and the same --initial-cluster. To join a member that already runs \
                     alone, run `etcdctl member add` there, and move this directory away",
                    data.display()
                )));
            }
            let (id, cluster) = flags.initial_cluster()?;
            return Ok(Some(Self { file: staged, id, cluster }));
        }
        let data = quoted(&data.display().to_string());
        let Some(peers) = etcd::restored_cluster(&member) else {
            return Err(usage(format!(
                "{data} holds the data of etcd. To convert it: ios restore {data}/{MEMBER}/{DATABASE} --data {data} \
                 --for-etcd\nWith several members, give each the same file of `etcdctl snapshot save` instead"
            )));
        };
        // As in etcd, the members are those of the restore. A single one often has etcdutl's default name and URL.
        let listed = peers.iter().map(|(name, url)| format!("{name}={url}")).collect::<Vec<_>>().join(",");
        let unfit = |why| usage(format!("{data} was restored with --initial-cluster {listed}: {why}"));
        let (mut cluster, own) = (listed.parse::<InitialCluster>().map_err(unfit)?, flags.own_peer()?);
        if cluster.0.len() == 1 {
            cluster.0.insert(NodeId(0), own.clone());
        }
        let id = cluster.0.iter().find_map(|(id, peer)| (peer.name == own.name).then_some(*id));
        let id = id.ok_or_else(|| unfit(format!("it lacks this member, whose --name is {}", own.name)))?;
        Ok(Some(Self { file: member.join(DATABASE), id, cluster }))
    }

    pub fn restore(&self, data: &Path, configuration: &Configuration) -> Result<(), CommandError> {
        let Self { file, id, cluster } = self;
        let mut archive = Archive::open(file, None, Decryption::default(), Arc::new(|it| tracing::warn!("{it}")))?;
        archive.configuration = configuration.clone();
        let Backup { head, mut state, .. } = archive.state_at(None)?;
        state.service_mut().add_ancestor(head.cluster);
        let (file, keys, revision) = (file.display(), state.service().len(), head.revision.0);
        Directory::record_initial_cluster(data, &cluster.to_string())
            .map_err(ServerError::Directory)
            .and_then(|()| iosdb_server::restore(data, *id, configuration, state, RestoredLeases::Keep))
            .map_err(CommandError::server)?;
        tracing::info!(%file, keys, revision, %cluster, "restored: a new cluster begins when all members have started");
        Location::Local(data.join(STAGED)).delete()?;
        set_etcd_aside(data)
    }
}

fn check_unused(data: &Path) -> Result<(), CommandError> {
    let path = data.display();
    if !Directory::has_only_sources(data).map_err(|error| CommandError::server(ServerError::Directory(error)))? {
        return Err(usage(format!(
            "nothing was restored: {path} holds the data of Ios, or other files. To restore, move everything out of it \
             but `{MEMBER}` or `{STAGED}`. To go on with the data of Ios, move those out"
        )));
    }
    if data.join(MEMBER).is_dir() && data.join(OLD_MEMBER).exists() {
        return Err(usage(format!("{path} holds etcd's data twice, in `{MEMBER}` and `{OLD_MEMBER}`. Move one away")));
    }
    Ok(())
}

/// Also syncs the directory.
fn set_etcd_aside(data: &Path) -> Result<(), CommandError> {
    let member = data.join(MEMBER);
    if member.is_dir() {
        fs::rename(&member, data.join(OLD_MEMBER)).map_err(unwritable(data))?;
        GuardedPath::new(&member)
            .and_then(|member| member.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL))
            .and_then(|mut file| file.write_all(b"This file keeps etcd from starting empty. Ios has its data.\n"))
            .map_err(unwritable(data))?;
    }
    durable::sync_parent(&member).map_err(unwritable(data))
}

fn usage(why: String) -> CommandError {
    CommandError::new(Exit::Usage, why)
}

fn unwritable(data: &Path) -> impl Fn(io::Error) -> CommandError {
    |error| CommandError::system(&format!("write {}", data.display()), error)
}
