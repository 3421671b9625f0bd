//! `ios etcd`, or this program under the name `etcd`, runs a member with the flags of etcd.
//!
//! An empty directory bootstraps or joins, as the flags say. That is safe for a member that has lost its disk and still
//! has the flags of its first start: its new disk has another nonce, so the other members refuse it (H12).
//! If the flags list none of those, the server gives way when they dial it.

use super::{etcd_data::Source, serve};
use crate::{
    exit::{CommandError, Exit},
    process::{logging, nonblocking_output, output},
};
use iosdb_config::{
    ClusterFile, MemberConfig,
    etcd::{self, Flags, InitialCluster, Ports},
    shell_commands::find_listener,
};
use iosdb_core::{
    Fault, NodeId, OpenError, Roster, Span,
    message::LinkRefusal::{Cluster, Genesis, Stranger},
    recover::identity_in,
};
use iosdb_net::{ListenError, LogLimiter, clock::Clock};
use iosdb_operator::{new_disk::advice, serve_command::describe_etcd};
use iosdb_server::{Directory, DirectoryError, End, ReservationError, ServerConfig, ServerError};
use std::{env, ffi::OsString, io, path::Path, time::Duration};

const JOIN_TIMEOUT: Span = Span::secs(30);
const JOIN_INTERVAL: Duration = Duration::from_millis(250);
const BOOTSTRAP_ADVICE: &str = "All members of a new cluster need the same --initial-cluster at their first start";
const REPLACEMENT_ADVICE: &str = "\nIf the other members work, replace this one: run `etcdctl member remove` and \
    `etcdctl member add`, move the data directory away, and start with --initial-cluster-state=existing";

/// The flags, if this process was started as `etcd` or `ios etcd`.
pub fn arguments() -> Option<Vec<OsString>> {
    let mut words = env::args_os();
    (Path::new(&words.next()?).ends_with("etcd") || words.next()? == "etcd").then(|| words.collect())
}

pub fn run(words: Vec<OsString>) -> Result<Exit, CommandError> {
    let text = |word: OsString| {
        word.into_string().map_err(|word| CommandError::new(Exit::Usage, format!("{word:?} is not UTF-8")))
    };
    let variables = env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_"));
    let variables: Result<Vec<_>, CommandError> =
        variables.map(|(name, value)| Ok((text(name)?, text(value)?))).collect();
    let mut variables = variables?;
    let flags = Flags::read(&words.into_iter().map(text).collect::<Result<Vec<_>, _>>()?, &variables)?;
    if flags.is_on("help") || flags.is_on("h") {
        output::data(etcd::help().as_bytes())?;
    } else if flags.is_on("version") {
        output::line(format_args!("etcd Version: {}", ClusterFile::built_in()?.etcd_version))?;
        output::line(format_args!("Ios Version: {}", env!("CARGO_PKG_VERSION")))?;
    } else {
        nonblocking_output::start().map_err(|error| CommandError::system("start a thread", error))?;
        logging::start(flags.log_level()?)?;
        flags.needless().for_each(|line| tracing::info!("{line}"));
        flags.unknown.iter().for_each(|name| tracing::warn!("{name} is ignored: etcd has no such flag"));
        // Variables that are no flags, such as ETCD_ROOT_PASSWORD, may be secrets.
        let has_file = !flags.text("config-file").is_empty();
        variables.retain(|(name, _)| if has_file { name == "ETCD_CONFIG_FILE" } else { !flags.unknown.contains(name) });
        run_member(&flags, &variables)?;
    }
    Ok(Exit::Ok)
}

struct Member {
    id: NodeId,
    file: ClusterFile,
    ports: Ports,
}

impl Member {
    fn new(flags: &Flags, id: NodeId, cluster: &InitialCluster) -> Result<Self, CommandError> {
        let file = flags.cluster_file(id, cluster)?;
        serve::prepare_memory(&file)?;
        // A cluster may have moved to TLS since its first start. A dropped flag must not move it back.
        let advertised = flags.own_peer()?.urls.into_iter().next().filter(|url| url.starts_with("https:"));
        Ok(Self { id, file, ports: flags.ports(advertised.as_ref().unwrap_or(&cluster.0[&id].urls[0]))? })
    }
}

fn run_member(flags: &Flags, variables: &[(String, String)]) -> Result<(), CommandError> {
    let (data, stopper) = (&flags.data(), serve::prepare_process()?);
    if let Some(source) = Source::find(flags, data)? {
        // A mistake in the flags should be found before the directory changes.
        flags.ports(&source.cluster.0[&source.id].urls[0])?;
        source.restore(data, &flags.cluster_file(source.id, &source.cluster)?.configuration)?;
    }
    let Member { id, mut file, ports } =
        match (Directory::is_blank(data).map_err(directory_error(data))?, flags.joins()?) {
            (true, false) => bootstrap(flags, data)?,
            (true, true) => join(flags, data)?,
            (false, _) => restart(flags, data)?,
        };
    serve::warn_if_readable_by_all(data);
    file.options.launch = describe_etcd(data, variables).map(Box::new);
    serve::measure_disk(&mut file, data).map_err(directory_error(data))?;
    let reserved = serve::reservations(&file)?;
    let quota = reserved.store.quota_bytes;
    if flags.text("quota-backend-bytes").parse().is_ok_and(|wanted: u64| wanted > quota) {
        tracing::warn!(quota, "memory and disk allow only a quota below --quota-backend-bytes");
    }
    flags.shortfalls(&file).iter().for_each(|line| tracing::warn!("{line}"));
    if file.history_time == Span::ZERO {
        tracing::info!("even without --auto-compaction-retention, Ios compacts a history that outgrows its memory");
    }
    let Ports { clients, peers: listen_peers, peer_tls } = ports;
    let mut config = file.server_config(&reserved, id, data.clone());
    // The member may have moved since its first start, and its certificate is checked against this address.
    if flags.given("initial-advertise-peer-urls").is_some() {
        config.peers.insert(id, flags.own_peer()?.address());
    }
    // A port is plaintext only if its URL asks for that.
    let config = ServerConfig { clients, listen_peers, peer_tls, insecure: true, ..config };
    let server = serve::start(config, &reserved, &stopper, |error| start_error(error, data))?;
    // Test libraries wait for these words of etcd.
    tracing::info!("ready to serve client requests");
    match server.join().map_err(|_| CommandError::new(Exit::Invariant, "the member panicked"))? {
        End::Stopped => {}
        End::Fenced(fault @ Fault::Removed { .. }) => tracing::info!("{fault}"),
        End::Fenced(fault) => {
            Directory::check_not_displaced(data).map_err(directory_error(data))?;
            let mut error = CommandError::from_fault(&fault);
            // The fault's own advice is for `ios serve`.
            let check = match fault {
                Fault::Refused { why: Genesis | Stranger | Cluster, .. } => Some(BOOTSTRAP_ADVICE),
                _ => advice::needs_new_disk(&fault).then_some("Check --data-dir, and whether its disk is mounted"),
            };
            if let (Fault::Refused { by, why }, Some(check)) = (fault, check) {
                error.message = format!("member {:x} refuses this one: {why}. {check}", iosdb_gateway::member_id(by));
            }
            error.message.extend(check.and(Some(REPLACEMENT_ADVICE)));
            return Err(error);
        }
        End::Poll(error) => return Err(CommandError::system("wait for events", error)),
    }
    Ok(())
}

fn bootstrap(flags: &Flags, data: &Path) -> Result<Member, CommandError> {
    let (id, cluster) = flags.initial_cluster()?;
    let member = Member::new(flags, id, &cluster)?;
    Directory::record_initial_cluster(data, &cluster.to_string()).map_err(directory_error(data))?;
    iosdb_server::format(data, id, &member.file.configuration).map_err(|error| start_error(error, data))?;
    tracing::info!(%cluster, "the data directory was empty: a new cluster begins when all its members have started");
    Ok(member)
}

fn join(flags: &Flags, data: &Path) -> Result<Member, CommandError> {
    let (position, listed) = flags.initial_cluster()?;
    let alone = |id| InitialCluster([(id, listed.0[&position].clone())].into());
    let peers: Vec<_> = listed.0.iter().filter(|(id, _)| **id != position).map(|(_, peer)| peer.address()).collect();
    if peers.is_empty() {
        return Err(flags.error("initial-cluster", "lists no other member, so there is no cluster to join").into());
    }
    let found = await_reservation(&peers, &Member::new(flags, position, &alone(position))?);
    let (id, roster) = found.map_err(join_error)?;
    let mut member = Member::new(flags, id, &alone(id))?;
    member.file.add_members(id, &roster);
    // The ids of the others do not follow from their names, so each gets a line of its own.
    let others = member.file.members.iter().filter(|other| other.id != id);
    let record = others.fold(alone(id).to_string(), |text, other| format!("{text}\n{} {}", other.id.0, other.peer));
    Directory::record_initial_cluster(data, &record).map_err(directory_error(data))?;
    iosdb_server::format_to_join(data, id, &member.file.configuration, &roster)
        .map_err(|error| start_error(error, data))?;
    Ok(member)
}

/// Tries for a while, because the others may be starting, or may not have applied the reservation yet.
#[expect(clippy::disallowed_methods, reason = "a member that cannot join yet has nothing else to do")]
fn await_reservation(peers: &[String], member: &Member) -> Result<(NodeId, Roster), ReservationError> {
    let (mut clock, mut log_limiter) = (Clock::default(), LogLimiter::default());
    let (own, deadline) = (&member.file.options.addresses[&member.id], clock.now() + JOIN_TIMEOUT);
    loop {
        match iosdb_server::find_reservation(peers, own, member.ports.peer_tls.as_ref()) {
            Err(why @ (ReservationError::Unreachable(_) | ReservationError::NotReserved(_)))
                if clock.now() < deadline =>
            {
                if log_limiter.record(clock.now()).is_some() {
                    tracing::warn!("waiting to join: {why}");
                }
                std::thread::sleep(JOIN_INTERVAL);
            }
            result => return result,
        }
    }
}

fn join_error(error: ReservationError) -> CommandError {
    let exit = if matches!(error, ReservationError::Unreachable(_)) { Exit::Unreachable } else { Exit::Usage };
    CommandError::new(exit, format!("cannot join: {error}"))
}

/// As in etcd, `--initial-cluster` counts only at the first start. Tools change or drop it afterwards.
fn restart(flags: &Flags, data: &Path) -> Result<Member, CommandError> {
    let mut directory = Directory::open(data).map_err(directory_error(data))?;
    let unreadable =
        |error| start_error(ServerError::Open { data: data.to_owned(), error: OpenError::Journal(error) }, data);
    let id = identity_in(&mut directory).map_err(unreadable)?.node;
    let recorded = directory.initial_cluster().unwrap_or_default();
    let mut cluster = match recorded.lines().next().and_then(|text| text.parse().ok()) {
        Some(recorded) => recorded,
        None => match flags.initial_cluster()? {
            (listed, cluster) if listed == id => cluster,
            (listed, cluster) => InitialCluster([(id, cluster.0[&listed].clone())].into()),
        },
    };
    // A member that has joined has only itself in the first line.
    if cluster.0.len() == 1 {
        cluster = InitialCluster(cluster.0.into_values().map(|peer| (id, peer)).collect());
    }
    cluster.0.entry(id).or_insert(flags.own_peer()?).name = flags.text("name").to_owned();
    let mut member = Member::new(flags, id, &cluster)?;
    // The log of a member that has not caught up may lack the addresses of the others.
    if Directory::is_joining(data) {
        member.file.members.extend(recorded.lines().skip(1).filter_map(|line| {
            let (id, peer) = line.split_once(' ')?;
            Some(MemberConfig { id: NodeId(id.parse().ok()?), peer: peer.to_owned(), ..MemberConfig::default() })
        }));
        member.file.members.sort_by_key(|member| member.id);
    }
    Ok(member)
}

fn directory_error(data: &Path) -> impl Fn(DirectoryError) -> CommandError {
    |error| start_error(ServerError::Directory(error), data)
}

fn start_error(error: ServerError, data: &Path) -> CommandError {
    let advice = match &error {
        ServerError::Open { error, .. } if advice::is_beyond_repair(error) => Some(REPLACEMENT_ADVICE.to_owned()),
        ServerError::Listen(ListenError::Socket { address, error, .. }) if error.kind() == io::ErrorKind::AddrInUse => {
            Some(format!(": {}", find_listener(address.port())))
        }
        _ => serve::ownership_advice(&error, data),
    };
    let mut error = CommandError::server(error);
    error.message.extend(advice);
    error
}
