//! Restores a backup for `ios etcd`. Only that command knows the member's flags, so it formats the data directory
//! itself, at its first start. It finds the state in that directory, either as a backup from `ios restore --for-etcd`,
//! or as the result of `etcdutl snapshot restore`.

use super::etcd_writes;
use crate::{
    exit::{CommandError, Exit},
    quota::RestoreCheck,
};
use iosdb_backup::{
    Archive, Decryption, Location, Target,
    etcd::{self, DATABASE},
    file::{self, Backup},
};
use iosdb_config::shell_commands::quoted;
use iosdb_core::{Configuration, ConfigurationHistory, NodeId, backup::RestoredLeases, service::Machine};
use iosdb_server::{Directory, DirectoryError, DirectoryState, GuardedPath, MemberDirectory};
use iosdb_store::{Store, files::backup::Head};
use iosdb_store_server::etcd::{Flags, InitialCluster};
use rustix::fs::OFlags;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) const ETCD_MEMBER_DIRECTORY: &str = "member";

/// Leaves `backup` in the directory for `ios etcd`, and sets the files of etcd aside. Unless `accepts_loss` is set,
/// fails if those files have writes that the backup lacks.
pub fn stage_backup(
    data: &Path,
    mut backup: Backup,
    configuration: Configuration,
    accepts_loss: bool,
) -> Result<(), CommandError> {
    let state = Directory::inspect(data).map_err(directory_error)?;
    if state == DirectoryState::Disk {
        return Err(usage_error(format!(
            "nothing was restored: {} holds the data of Ios. To restore, move `{ETCD_MEMBER_DIRECTORY}` away",
            data.display()
        )));
    }
    let database = data.join(ETCD_MEMBER_DIRECTORY).join(DATABASE);
    let file = GuardedPath::below(data, &database).and_then(|database| database.open(OFlags::RDONLY));
    let _lock = file
        .ok()
        .filter(|_| database.is_file())
        .map(|file| etcd::lock(&Location::Local(database), file))
        .transpose()?;
    // The lock keeps etcd from writing between this check and the moment at which its files are set aside.
    etcd_writes::check(data, state, &backup, accepts_loss)?;
    let member = MemberDirectory::create(data).map_err(directory_error)?;
    if member.contents().map_err(directory_error)? != state {
        let message = format!("nothing was restored: another process has changed {} meanwhile", data.display());
        return Err(CommandError::new(Exit::NotDone, message));
    }
    let Head { cluster, member: source, peers, ancestors, .. } = backup.head;
    let head = file::head_of_state((cluster, source), None, &backup.state).with_family(peers, &ancestors);
    let history = ConfigurationHistory::new(configuration);
    let target = Target::ServiceFile(Directory::backup_path(data));
    file::write(&target, head, &mut backup.state, &history, &|notice| tracing::warn!("{notice}"))?;
    member.set_etcd_aside().map_err(directory_error)
}

/// A restored state in the data directory, from which a new cluster is bootstrapped.
pub struct BootstrapSource {
    file: PathBuf,
    is_etcd_format: bool,
}

impl BootstrapSource {
    pub fn find(flags: &Flags) -> Result<Self, CommandError> {
        let data = flags.data();
        let is_of_etcd = Directory::inspect(&data).map_err(directory_error)? == DirectoryState::Etcd;
        Ok(Self {
            file: if is_of_etcd {
                data.join(ETCD_MEMBER_DIRECTORY).join(DATABASE)
            } else {
                Directory::backup_path(&data)
            },
            is_etcd_format: is_of_etcd,
        })
    }

    /// This member's id and the members of the new cluster. Fails for a directory on which etcd has run, because the
    /// other members of that cluster may have later writes.
    pub fn members(&self, flags: &Flags) -> Result<(NodeId, InitialCluster), CommandError> {
        if !self.is_etcd_format {
            if let Some(wal) = separate_wal(flags)? {
                etcd_writes::check_separate_wal(&flags.data(), &wal).map_err(|error| flags.error("wal-dir", error))?;
            }
            return Ok(flags.initial_cluster()?);
        }
        let member = flags.data().join(ETCD_MEMBER_DIRECTORY);
        let data = flags.data();
        let data = quoted(&data.display().to_string());
        let wal = separate_wal(flags)?.unwrap_or_else(|| member.join("wal"));
        let Some(peers) = etcd::restored_cluster(&member, &wal) else {
            // `ios restore` compares the database with the WAL beside it, which must be the current one.
            let own = member.join("wal");
            let text = |path: &Path| quoted(&path.display().to_string());
            let is_separate = fs::canonicalize(&wal).ok() != fs::canonicalize(&own).ok();
            let copy = is_separate.then(|| format!("mkdir {1} && cp {0}/*.wal {1} && ", text(&wal), text(&own)));
            let copy = copy.unwrap_or_default();
            return Err(usage_error(format!(
                "{data} holds the data of etcd. To convert it: {copy}ios restore \
                 {data}/{ETCD_MEMBER_DIRECTORY}/{DATABASE} --data {data} --for-etcd\nIf the cluster has several \
                 members, restore the same file from `etcdctl snapshot save` on each member instead\nTo see first \
                 whether the data fits: ios preflight {data}"
            )));
        };
        // As in etcd, the members are those of the restore. A single one often has etcdutl's default name and URL.
        let listed = peers.iter().map(|(name, url)| format!("{name}={url}")).collect::<Vec<_>>().join(",");
        let mismatch_error =
            |reason| usage_error(format!("{data} was restored with --initial-cluster {listed}: {reason}"));
        let mut cluster = listed.parse::<InitialCluster>().map_err(mismatch_error)?;
        let own = flags.own_peer()?;
        if cluster.0.len() == 1 {
            cluster.0.insert(NodeId(0), own.clone());
        }
        let id = cluster.0.iter().find_map(|(id, peer)| (peer.name == own.name).then_some(*id));
        let id = id.ok_or_else(|| mismatch_error(format!("it lacks this member, whose --name is {}", own.name)))?;
        Ok((id, cluster))
    }

    /// Reads the header and the state, unless the state fails `check`.
    pub fn read(
        &self,
        configuration: &Configuration,
        check: &RestoreCheck<'_>,
    ) -> Result<(Head, Machine<Store>), CommandError> {
        let file = &self.file;
        let mut archive =
            Archive::open(file, None, Decryption::default(), Arc::new(|event| tracing::warn!("{event}")))?;
        archive.configuration = configuration.clone();
        let Backup { head, mut state, .. } = check.guard_memory(|| archive.state_at(None))?;
        if let Some(warning) = check.check(state.service(), RestoredLeases::Keep)? {
            tracing::warn!("{}", warning.replace('\n', "; "));
        }
        state.service_mut().add_ancestor(head.cluster);
        let file = file.display();
        let keys = state.service().len();
        let revision = head.revision.0;
        tracing::info!(%file, keys, revision,
            "restoring: the new cluster starts when all its members have been started");
        Ok((head, state))
    }
}

/// The directory of `--wal-dir`, if it holds a WAL of etcd.
fn separate_wal(flags: &Flags) -> Result<Option<PathBuf>, CommandError> {
    let Some(dir) = flags.explicit_value("wal-dir") else { return Ok(None) };
    let entries: Vec<_> = match fs::read_dir(dir).and_then(Iterator::collect) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(|error| flags.error("wal-dir", format!("cannot read {dir}: {error}")))?,
    };
    let has_wal = entries.iter().any(|entry| entry.path().extension().is_some_and(|extension| extension == "wal"));
    Ok(has_wal.then(|| dir.into()))
}

/// Fails if `--wal-dir` holds a WAL. It shows that etcd has run here, so an empty data directory must not start a new
/// cluster.
pub fn check_no_wal(flags: &Flags) -> Result<(), CommandError> {
    let Some(dir) = separate_wal(flags)? else { return Ok(()) };
    let message = format!(
        "{} holds the data of etcd, but {} has none. To keep it, restore a snapshot with `ios restore --for-etcd`. To \
         start without it, move the WAL away",
        dir.display(),
        flags.data().display()
    );
    Err(flags.error("wal-dir", message).into())
}

fn usage_error(message: String) -> CommandError {
    CommandError::new(Exit::Usage, message)
}

fn directory_error(error: DirectoryError) -> CommandError {
    CommandError::server(error.into())
}
