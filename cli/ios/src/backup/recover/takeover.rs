//! `ios recover takeover` turns a stopped member into a cluster of one, and `ios recover resume` ends a member's
//! quarantine. Both need only the data directory.

use super::{absolute_path_text, arguments::Loss, cluster_options, is_json, open_data_directory};
use crate::{
    connection,
    exit::{CommandError, Exit},
    options::Global,
    process::output::{print_line, print_notice},
    server::auto_tls,
    server::serve::report_owner,
};
use iosdb_admin::{members::member_names, package};
use iosdb_config::shell_commands::{move_aside_command, program, quoted};
use iosdb_core::{
    Addresses, ClusterId, NodeId, Revision,
    lifecycle::{Metadata, TakeoverRejection},
    message::{PeerAddress, Quarantine},
    recover::{RecoveryError, SurvivingDisk, identity_in},
};
use iosdb_net::{
    BoundSocket, Port,
    tls::{PeerRules, TlsSettings},
};
use iosdb_server::{
    Directory, ServerConfig, ServerError,
    lifecycle::{Takeover, TakeoverError},
};
use iosdb_store::Store;
use serde_json::json;
use std::{
    net::TcpListener,
    path::{Path, PathBuf},
};

pub fn run(global: &Global, data: &Path, loss: &Loss) -> Result<Exit, CommandError> {
    let (id, metadata) = open_data_directory(data)
        .map(|mut disk| (identity_in(&mut disk).ok().map(|identity| identity.node), disk.metadata()))?;
    let sockets = bind_peer_addresses(id.and_then(|id| metadata.addresses.get(&id)))?;
    let to_command_error = |error| takeover_error(global, data, error);
    let takeover = match Takeover::begin(&server_config(global, data, &metadata)?, Store::default(), sockets) {
        // An earlier attempt has committed, and the member has not started since.
        Err(TakeoverError::Recovery(RecoveryError::NotBootstrapped(_))) if !metadata.ancestry.ancestors.is_empty() => {
            return report_already_done(global, data, id, &metadata);
        }
        result => result.map_err(to_command_error)?,
    };
    let check_result = takeover.check(loss.accept_loss.then_some(loss.dead_members(takeover.survivor.members())?));
    match &check_result {
        Err(TakeoverError::Rejected(TakeoverRejection::Alone)) => {
            return report_already_done(global, data, id, &metadata);
        }
        Ok(()) | Err(TakeoverError::Rejected(TakeoverRejection::Loss(_))) => {
            takeover.describe_loss().iter().for_each(print_notice)
        }
        Err(_) => {}
    }
    check_result.map_err(to_command_error)?;
    let id = takeover.survivor.handshake.node;
    let revision = takeover.survivor.handshake.revision;
    let is_complete = takeover.survivor.missing.is_none();
    let report = json!({ "id": id.0, "taken_over": true, "revision": revision.0, "complete": is_complete });
    let former_roles = takeover.survivor.roles_after();
    let recorded_time = takeover.survivor.written;
    takeover.commit(false, Store::add_ancestor).map_err(to_command_error)?;
    report_owner(data);
    let text = format!(
        "{id} has taken over, and is now a single-member cluster. The old files are in {}.old.*",
        Directory::disk_path(data).display()
    );
    print_line(if is_json(global) { report.to_string() } else { text })?;
    print_notice(
        "start this member as before. Then restart its clients, because their sessions were closed and their leases \
         have new ids",
    );
    print_notice("as after a restore, the revision has jumped ahead, and earlier revisions cannot be read or watched");
    print_notice(
        "members of the old cluster are quarantined when they contact this member. A site that is only cut off from \
         the network keeps accepting writes",
    );
    if let Some(warning) = iosdb_server::early_clock_warning(recorded_time) {
        print_notice(format_args!("warning: {warning}"));
    }
    if let Some(warning) = iosdb_server::long_revisions_warning(revision.0) {
        print_notice(format_args!("warning: {warning}"));
    }
    print_rejoin_commands(data, id, &Metadata { former_roles, ..metadata });
    Ok(Exit::Ok)
}

/// Listens at this member's peer addresses, so that another member that takes over at the same time finds this one. If
/// none can be bound, for example because the directory was copied to another machine, any port is used.
fn bind_peer_addresses(own: Option<&Addresses>) -> Result<Vec<BoundSocket>, CommandError> {
    let bind = |address: String| {
        Port::tcp(address).bind("peers").map_err(|error| CommandError::server(ServerError::Listen(error)))
    };
    let mut sockets = Vec::new();
    for peer in own.into_iter().flat_map(PeerAddress::all_of) {
        if let Ok(address) = TcpListener::bind(&peer.address).and_then(|listener| listener.local_addr()) {
            sockets.push(bind(address.to_string())?);
        }
    }
    if sockets.is_empty() {
        sockets.push(bind("127.0.0.1:0".to_owned())?);
    }
    Ok(sockets)
}

/// Reports that there is nothing to do, because the member is already a cluster of one.
fn report_already_done(
    global: &Global,
    data: &Path,
    id: Option<NodeId>,
    metadata: &Metadata,
) -> Result<Exit, CommandError> {
    id.into_iter().for_each(|id| print_rejoin_commands(data, id, metadata));
    let text = format!("nothing to do: {}. Start it as before", TakeoverRejection::Alone);
    print_line(if is_json(global) { json!({ "taken_over": false }).to_string() } else { text }).map(|()| Exit::Ok)
}

fn server_config(global: &Global, data: &Path, metadata: &Metadata) -> Result<ServerConfig, CommandError> {
    let mut file = connection::read_cluster_file(global)?;
    file.options.addresses.retain(|_, _| global.config.is_some());
    let peer_tls = metadata.peer_tls.clone().map(outgoing_tls_settings).transpose()?;
    let peers = file.members.into_iter().map(|member| (member.id, member.peer)).collect();
    let config = ServerConfig::new(NodeId(0), file.configuration, peers, String::new(), data.to_owned());
    Ok(ServerConfig { options: file.options, peer_tls, ..config })
}

/// The TLS settings for connections to the other members. `files` is the value of [`Metadata::peer_tls`]: the paths of
/// the certificate, the key and the CA, each empty if unset.
fn outgoing_tls_settings(files: [String; 3]) -> Result<TlsSettings, CommandError> {
    let [certificate, key, ca] = files.map(|path| (!path.is_empty()).then(|| PathBuf::from(path)));
    let generated = certificate.is_none().then(auto_tls::generate_for_peers).transpose();
    Ok(TlsSettings {
        certificate: certificate.unwrap_or("the generated certificate".into()),
        key: key.unwrap_or("the generated key".into()),
        generated: generated.map_err(|message| CommandError::new(Exit::Error, message))?,
        peers: Some(PeerRules { is_anonymous: ca.is_none(), ..PeerRules::default() }),
        ca,
        ..TlsSettings::default()
    })
}

/// Converts the error of a takeover into a command error that tells the operator what to do next.
fn takeover_error(global: &Global, data: &Path, error: TakeoverError) -> CommandError {
    let command = |step| format!("{} recover {step} {}", quoted(&program()), absolute_path_text(data));
    let hint = match error {
        TakeoverError::Server(error) => return CommandError::server(error),
        TakeoverError::Rejected(TakeoverRejection::Loss(missing)) => {
            let dead = if missing.is_empty() { String::new() } else { format!(" --dead {}", member_names(missing)) };
            format!(
                ".\nIf you can bring back a missing disk, start its member instead of taking over.\nOtherwise, this \
                 command continues without the missing disks, and can lose acknowledged writes:\n  {}{} \
                 --accept-loss{dead}",
                command("takeover"),
                cluster_options(global)
            )
        }
        TakeoverError::Rejected(TakeoverRejection::Quarantined(_)) => {
            format!(". If you really want to abandon that cluster, first run: {}", command("resume"))
        }
        TakeoverError::Rejected(TakeoverRejection::NoAddress(_)) => {
            ". Use --config with a configuration file that lists that member".to_owned()
        }
        TakeoverError::Rejected(TakeoverRejection::RelativeHasLeader(_)) => {
            ". Let this member join that cluster with an empty data directory. To continue with the data of this \
             member instead, stop that cluster first"
                .to_owned()
        }
        TakeoverError::Rejected(_) => ". Start this member as before, and run `ios doctor`".to_owned(),
        TakeoverError::Tls(_) | TakeoverError::Recovery(_) => String::new(),
    };
    CommandError::new(Exit::NotDone, format!("nothing was taken over: {error}{hint}"))
}

/// Prints, for each former member, the commands that add it to the new cluster.
fn print_rejoin_commands(
    data: &Path,
    own_id: NodeId,
    Metadata { addresses, former_members, former_roles, .. }: &Metadata,
) {
    let own_addresses = addresses.get(&own_id).cloned().unwrap_or_default();
    let endpoint =
        quoted(own_addresses.client_urls.first().or(own_addresses.client.as_ref()).map_or("HOST:PORT", String::as_str));
    let others = if addresses.len() > 1 { addresses } else { former_members }.iter().filter(|(id, _)| **id != own_id);
    let mut others = Vec::from_iter(others);
    others.sort_by_key(|(id, _)| former_roles.get(id));
    for (id, Addresses { name, peer, peer_urls, zone, .. }) in others {
        let role = former_roles.get(id);
        let ios = quoted(&program());
        let zone = if zone.is_empty() { String::new() } else { format!(" --zone {zone}") };
        let placement_flags = role.map(|role| format!(" --role {role}")).unwrap_or_default() + &zone;
        let peer = quoted(peer.as_deref().unwrap_or("HOST:PORT"));
        let reserve =
            format!("{ios} member reserve {} --peer {peer} --promote{placement_flags} --endpoints {endpoint}", id.0);
        print_notice(match name {
            Some(name) => format!(
                "to bring {name} back: stop it, move its `member` directory away, and run the command below. Then \
                 start it with the settings that the command prints. If authentication is enabled, add --user to \
                 the command:\n  etcdctl --endpoints={endpoint} member add {} --peer-urls={}",
                quoted(name),
                quoted(&peer_urls.join(","))
            ),
            None if package::is_service(Some(Path::new(package::CONFIG)), data) => format!(
                "to bring {id} back, run these commands as root on its machine:\n  {}\n  [ ! -e {}/member ] || {}\n  \
                 {reserve}\n  {}",
                package::STOP,
                package::DATA,
                move_aside_command(package::DATA),
                package::ENABLE
            ),
            None => format!(
                "to bring {id} back, run the command below. Then start that member with an empty data directory and \
                 --join {endpoint}:\n  {reserve}"
            ),
        });
        if let Some(name) = name.as_ref().filter(|_| !placement_flags.is_empty()) {
            let member_argument = quoted(&role.map_or(name.clone(), |role| format!("{name}={role}")));
            print_notice(format_args!(
                "when that member is ready, restore its role and zone:\n  {ios} member set {member_argument}{zone} \
                 --force --endpoints {endpoint}"
            ));
        }
    }
}

/// `abandoned_revision` is a revision that the cluster `abandoned` has reported, or 0.
pub fn resume(
    global: &Global,
    data: &Path,
    abandoned: Option<ClusterId>,
    abandoned_revision: Revision,
) -> Result<Exit, CommandError> {
    if let Some(quarantine) =
        Directory::peek_identity(data).and_then(|identity| Quarantine::from_marker_incarnation(identity.incarnation))
    {
        return Err(CommandError::new(
            Exit::NotDone,
            format!("this member cannot resume: {quarantine}. `ios doctor` prints the recovery procedure"),
        ));
    }
    if let Some(cluster) = abandoned {
        return abandon(global, data, cluster, abandoned_revision);
    }
    let lifted_quarantine = Directory::resume(data).map_err(|error| CommandError::server(error.into()))?;
    match lifted_quarantine {
        Some(Quarantine::TakenOver(_)) => print_consequences_of_abandonment(),
        Some(_) => {}
        None => print_notice(
            "no takeover was abandoned. To abandon a takeover that this member has not heard of, stop the member, \
             and repeat this command with --abandon and the id of the new cluster. To find that id, run `ios \
             inspect` on the data directory that took over",
        ),
    }
    print_line(match lifted_quarantine {
        _ if is_json(global) => json!({ "resumed": lifted_quarantine.is_some() }).to_string(),
        Some(quarantine) => format!("this member resumes, although {quarantine}"),
        None => "nothing to do: this member is not in quarantine".to_owned(),
    })
    .map(|()| Exit::Ok)
}

fn abandon(global: &Global, data: &Path, cluster: ClusterId, reported: Revision) -> Result<Exit, CommandError> {
    let mut directory = open_data_directory(data)?;
    let bootstrap = identity_in(&mut directory).ok().and_then(|identity| identity.bootstrapped);
    let own_cluster = bootstrap.map(|(own_cluster, _)| own_cluster).or(directory.metadata().cluster);
    let problem = match own_cluster {
        None => Some("this data directory does not belong to a cluster yet"),
        Some(own_cluster) if own_cluster == cluster => {
            Some("this data directory belongs to the cluster that you want to abandon")
        }
        Some(_) => None,
    };
    if let Some(problem) = problem {
        let message = format!(
            "nothing was abandoned, because {problem}. Run this command on the members of the cluster that you want \
             to keep"
        );
        return Err(CommandError::new(Exit::NotDone, message));
    }
    directory.abandon(cluster, reported).map_err(|error| CommandError::server(error.into()))?;
    print_consequences_of_abandonment();
    if reported == Revision(0) {
        print_notice(
            "if the other cluster's revisions have 16 digits and this cluster's revisions are shorter, repeat this \
             command with --revision and the other cluster's highest revision. Otherwise this cluster would continue \
             with lower revisions than clients have seen",
        );
    }
    let text = format!("from its next start, this member ignores the cluster {cluster}");
    print_line(if is_json(global) { json!({ "resumed": true }).to_string() } else { text }).map(|()| Exit::Ok)
}

/// Fails if this machine's clock precedes the last write in `data`. The revision above which the cluster continues
/// after `--abandon` comes from that clock.
pub fn check_clock_for_abandonment(global: &Global, data: &Path) -> Result<(), CommandError> {
    let file = connection::read_cluster_file(global)?;
    let mut directory = open_data_directory(data)?;
    let genesis = directory.genesis(&file.configuration);
    // A directory that cannot be read has no recorded time. The member reports that error when it starts.
    let disk = SurvivingDisk::read(&genesis, &file.options, Store::default(), &mut directory).ok();
    let Some(problem) = iosdb_server::describe_early_clock(disk.and_then(|disk| disk.last_write_time())) else {
        return Ok(());
    };
    let message = format!(
        "nothing was abandoned, because {problem}. Fencing tokens could fall below those of the other cluster. Set \
         the clock, and repeat this command. If the time in the data is wrong instead, add --ignore-clock"
    );
    Err(CommandError::new(Exit::NotDone, message))
}

fn print_consequences_of_abandonment() {
    print_notice(
        "the other cluster is abandoned with its writes as soon as this member is part of a quorum. This cluster \
         then raises its revision above the other cluster's revisions, so that fencing tokens keep growing.\n\
         restart the clients, because earlier revisions can no longer be read or watched",
    );
    print_notice(
        "stop the members of the other cluster now, and give them empty data directories. If that cluster keeps \
         serving, or is resumed too, this member may go into quarantine again",
    );
}
