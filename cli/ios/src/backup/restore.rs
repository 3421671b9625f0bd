//! `ios restore` initializes a data directory from a backup, for one of the initial members of a new cluster.

use super::arguments::Restore;
use crate::{
    connection::{self, point_in_time::PointInTime},
    exit::{CommandError, Exit},
    options::Global,
    process::output::{format_count, print_notice},
    quota::RestoreCheck,
    server::{
        etcd_data,
        serve::{data_directory, member_id, occupied_hint, report_owner},
    },
};
use iosdb_admin::{package, serve_command::ServeCommand};
use iosdb_backup::{
    Archive, Location, etcd,
    file::{Backup, BackupCounts},
};
use iosdb_config::{ClusterFile, Listen};
use iosdb_core::{
    UnixTime,
    backup::{Origin, RestoredLeases},
    service::{Permissions, Timed},
};
use iosdb_net::clock::unix_ns;
use iosdb_server::{DirectoryError, ServerError, clock_warning, early_clock_warning};
use iosdb_store::files::backup::{Head, utc};
use std::{
    net::{TcpStream, ToSocketAddrs},
    path::Path,
    time::Duration,
};

/// How long to wait when checking whether the member is running. Its address is normally on this machine, so a short
/// wait is enough.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

pub fn restore(global: &Global, arguments: &Restore) -> Result<Exit, CommandError> {
    arguments.at.into_iter().for_each(PointInTime::announce_assumptions);
    if let Some(data) = arguments.member.data.as_ref().filter(|_| arguments.for_etcd) {
        return restore_for_etcd(arguments, data);
    }
    let config = connection::read_cluster_file(global)?;
    let id = member_id(&config, &arguments.member, global)?;
    let data = data_directory(&arguments.member, id);
    let mut archive = arguments.identity.open(&arguments.file)?;
    archive.configuration = config.configuration.clone();
    let policy = if arguments.drop_leases { RestoredLeases::Drop } else { RestoredLeases::Keep };
    let Backup { file, head, mut state, .. } = load_within_quota(&archive, arguments, &config, &data, policy)?;
    state.service_mut().add_ancestor(head.cluster);
    let BackupCounts { keys, leases, leased_keys } = BackupCounts::of(&state);
    let source = describe_backup_origin(&file, &head, state.service().auth_status().is_enabled);
    // The check whether the member is running must come before the data is written, because a member that waits for its
    // data directory briefly closes its ports when the data appears.
    let address = config.member(id).expect("checked by `member_id`").client_listen_address();
    let is_running = accepts_connections(address);
    let recorded_time = state.service().wall_clock_time();
    let origin = iosdb_server::restore(&data, id, &config.configuration, &head, state, policy)
        .map_err(|error| restore_write_error(error, global, &data))?;
    report_owner(&data);
    let config_file = global.config.as_deref();
    let listen = Listen::default();
    let command = ServeCommand { id, config: config_file, data: &data, listen: &listen, log: None };
    let restored_keys = if arguments.drop_leases { keys - leased_keys } else { keys };
    print_notice(format_args!(
        "restored {id} of a new cluster with {}, as of revision {}",
        format_count(restored_keys, "key"),
        head.revision
    ));
    print_notice(source);
    if leases > 0 {
        let lease_handling = match policy {
            RestoredLeases::Keep => "kept, with new lease ids and restarted TTLs; to leave them out, use --drop-leases",
            RestoredLeases::Drop => "left out",
        };
        let verb = if leases == 1 { "is" } else { "are" };
        let leases = format_count(leases, "lease");
        print_notice(format_args!("{leases} with {} {verb} {lease_handling}", format_count(leased_keys, "key")));
    }
    // Warn about other clusters in the directory, because the operator may have chosen the wrong one. Ancestors of the
    // restored cluster are expected there, so they cause no warning.
    let timeline_catalogs = archive.timeline_catalogs().unwrap_or_default();
    let ancestors = &timeline_catalogs
        [..timeline_catalogs.iter().position(|timeline| timeline.cluster == head.cluster).unwrap_or(0)];
    let mut others = archive.other_clusters(head.cluster);
    others.retain(|other| ancestors.iter().all(|ancestor| ancestor.cluster != *other));
    if !ancestors.is_empty() {
        print_notice(
            "this cluster was itself restored from an earlier cluster. `ios backup inspect` lists the earlier \
             clusters, which you can select with --timeline",
        );
    }
    for other in others {
        print_notice(format_args!(
            "warning: the directory also holds backups of another cluster. To restore that cluster instead, use \
             --timeline {other}"
        ));
    }
    warn_if_clock_is_wrong(origin, &head, recorded_time);
    if let Origin::Waiting { highest } = origin
        && let Some(warning) = iosdb_server::long_revisions_warning(highest)
    {
        print_notice(format_args!("warning: {warning}"));
    }
    if config.members.len() > 1 {
        // All members must restore the same state. A relative `--at`, or the newest state of a growing archive, would
        // select a later state when the next member is restored. So the notice names an absolute time or a revision.
        let source = match (archive.location.is_directory(), arguments.at) {
            (false, _) => "from this file".to_owned(),
            (true, Some(PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time))) => {
                format!("with --at {time}")
            }
            (true, _) => format!("as of revision {}", head.revision),
        };
        print_notice(format_args!(
            "the cluster bootstraps when all its members have been restored {source} and started"
        ));
    }
    let start = command.start_text().unwrap_or_else(|| "ios serve".to_owned());
    if package::is_service(config_file, &data) {
        print_notice(
            "when the cluster is running, restart its clients, and start the service ios-backup on the machine that \
             takes backups",
        );
        print_notice(
            "if that machine is new, first copy the archive, backup.env and the certificate that backup.env names to \
             it",
        );
        print_notice(format_args!("start this member, after all members of the old cluster have stopped:\n  {start}"));
    } else if is_running {
        print_notice(format_args!(
            "a process is already listening at {address}. If that process is {id}, waiting for this data directory, \
             it continues by itself. Otherwise stop it, and run: {start}"
        ));
    } else {
        print_notice(format_args!("start this member: {start}"));
    }
    Ok(Exit::Ok)
}

/// Reads the state to restore, and checks that it fits into the quota of a member on this machine.
fn load_within_quota(
    archive: &Archive,
    arguments: &Restore,
    file: &ClusterFile,
    data: &Path,
    leases: RestoredLeases,
) -> Result<Backup, CommandError> {
    let check = RestoreCheck { file, data, ignores_quota: arguments.ignore_quota, override_hint: "add --ignore-quota" };
    let backup = check.guard_memory(|| archive.state_at(arguments.at.map(Into::into)))?;
    if let Some(warning) = check.check(backup.state.service(), leases)? {
        print_notice(format_args!("warning: {warning}"));
    }
    Ok(backup)
}

fn restore_write_error(error: ServerError, global: &Global, data: &Path) -> CommandError {
    let hint = occupied_hint(&error, global, data);
    if hint.is_none() && !matches!(error, ServerError::Directory(DirectoryError::Formatted(_))) {
        return CommandError::server(error);
    }
    let hint = hint.as_deref().unwrap_or(". Use a new directory, or move the existing directory away first");
    let message =
        format!("data directory {} holds a member's data already, so nothing was restored{hint}", data.display());
    CommandError::new(Exit::Usage, message)
}

fn restore_for_etcd(arguments: &Restore, data: &Path) -> Result<Exit, CommandError> {
    let archive = arguments.identity.open(&arguments.file)?;
    // The flags of the member are not known yet. `ios etcd` checks again with them.
    let backup = load_within_quota(&archive, arguments, &ClusterFile::built_in()?, data, RestoredLeases::Keep)?;
    let BackupCounts { keys, leases, .. } = BackupCounts::of(&backup.state);
    let revision = backup.head.revision;
    let source = describe_backup_origin(&backup.file, &backup.head, backup.state.service().auth_status().is_enabled);
    let recorded_time = backup.state.service().wall_clock_time();
    etcd_data::stage_backup(data, backup, archive.configuration, arguments.accept_loss)?;
    let keys = format_count(keys, "key");
    let leases = format_count(leases, "lease");
    print_notice(format_args!("restored {keys} and {leases}, as of revision {revision}\n{source}"));
    if let Some(warning) = early_clock_warning(recorded_time) {
        print_notice(format_args!("warning: {warning}"));
    }
    print_notice("start `ios etcd` on this directory. All members need the same backup and the same --initial-cluster");
    Ok(Exit::Ok)
}

/// Describes the origin of a backup, so that an operator notices if it is the wrong one.
fn describe_backup_origin(file: &Location, Head { cluster, time, .. }: &Head, has_authentication: bool) -> String {
    let authentication = if has_authentication { "on" } else { "off" };
    let source = if *cluster == etcd::CLUSTER { "etcd".to_owned() } else { format!("the cluster {cluster} at {time}") };
    let mut text = format!("source: {source}, from {file}\nauthentication is {authentication}");
    if matches!(file, Location::Local(path) if path.ends_with(etcd::DATABASE)) {
        text += "\nwarning: this is the database of a single member. It includes all writes in that member's WAL, but \
             other members may have newer writes";
    }
    text
}

/// Warns if the clock of this machine looks wrong, because the first revision is derived from the time of day.
fn warn_if_clock_is_wrong(origin: Origin, head: &Head, recorded_time: Option<UnixTime>) {
    let now = utc(unix_ns());
    if let Some(warning) = early_clock_warning(recorded_time).or_else(|| clock_warning(origin, recorded_time)) {
        print_notice(format_args!("warning: {warning}"));
    } else if now < head.time {
        print_notice(format_args!(
            "warning: the clock of this machine shows {now}, but the backup was taken at {}. The new cluster derives \
             its first revision from the current time, so check the clock before you start the cluster",
            head.time
        ));
    }
}

fn accepts_connections(address: &str) -> bool {
    let mut resolved = address.to_socket_addrs().into_iter().flatten();
    resolved.any(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
}
