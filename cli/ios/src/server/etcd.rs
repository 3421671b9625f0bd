//! `ios etcd`, or this program under the name `etcd`, runs a member with the flags of etcd.

use super::{
    auto_tls,
    etcd_data::{self, BootstrapSource},
    etcd_log, fault_variable, serve,
};
use crate::{
    exit::{CommandError, Exit},
    process::{allocator, nonblocking_output, output, signals, systemd},
    quota::{IGNORE_VARIABLE, RestoreCheck},
};
use iosdb_admin::{new_disk::hint, serve_command::describe_etcd};
use iosdb_config::{ClusterFile, shell_commands::find_listener_command};
use iosdb_core::{
    Addresses, ClusterId, Fault, Nanos, NodeId,
    journal::Identity,
    lifecycle::{Contents, JoinBlocker, Joiner, Metadata, StartRejection, WhenEmpty},
    service::Machine,
};
use iosdb_gateway::faults::Plan;
use iosdb_net::ListenError;
use iosdb_server::{
    Directory, DirectoryState, ExitReason, ServerConfig, ServerError,
    lifecycle::{self, JoinDelay, JoinTarget, ServerBinary},
};
use iosdb_store::{Store, files::backup::Head};
use iosdb_store_server::{
    Protocols,
    etcd::{self, Flags, InitialCluster, Peer, Ports},
};
use signal_hook::consts::SIGINT;
use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    path::Path,
};

const REPLACEMENT_HINT: &str = "\nIf the other members work, replace this one: run `etcdctl member remove` and \
    `etcdctl member add`, move the data directory away, and start with --initial-cluster-state=existing.\n\
    Last resort, which can lose acknowledged writes: if their quorum is lost for good, start the member with the \
    newest data once with --force-new-cluster";

/// The flags, if this process was started as `etcd` or `ios etcd`.
///
/// Under the name `etcd`, a first argument that is a command of `ios` runs that command, as in `etcd doctor`. So an
/// installation that only replaces etcd's binary has all tools. etcd itself has no command with such a name.
pub fn etcd_flags_if_invoked(is_command: impl Fn(&OsStr) -> bool) -> Option<Vec<OsString>> {
    let mut arguments = env::args_os().peekable();
    let is_named_etcd = Path::new(&arguments.next()?).ends_with("etcd");
    if arguments.next_if(|first| *first == "etcd").is_some() {
        return Some(arguments.collect());
    }
    let has_command = arguments
        .peek()
        .is_some_and(|first| is_named_etcd && !first.as_encoded_bytes().starts_with(b"-") && is_command(first));
    (is_named_etcd && !has_command).then(|| arguments.collect())
}

fn into_text(argument: OsString) -> Result<String, CommandError> {
    argument.into_string().map_err(|argument| CommandError::new(Exit::Usage, format!("{argument:?} is not UTF-8")))
}

/// The environment variables that may set flags of etcd.
pub fn flag_variables() -> Result<Vec<(String, String)>, CommandError> {
    let variables = env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_"));
    variables.map(|(name, value)| Ok((into_text(name)?, into_text(value)?))).collect()
}

pub fn run(arguments: Vec<OsString>) -> Result<Exit, CommandError> {
    allocator::avoid_huge_pages();
    let mut variables = flag_variables()?;
    let flags = Flags::read(&arguments.into_iter().map(into_text).collect::<Result<Vec<_>, _>>()?, &variables)?;
    if flags.is_enabled("help") || flags.is_enabled("h") {
        output::print_bytes(etcd::help().as_bytes())?;
    } else if flags.is_enabled("version") {
        output::print_line(format_args!("etcd Version: {}", ClusterFile::built_in()?.etcd_version))?;
        output::print_line(format_args!("Ios Version: {}", env!("CARGO_PKG_VERSION")))?;
    } else {
        nonblocking_output::start().map_err(|error| CommandError::system("start a thread", error))?;
        let log = flags.log()?;
        etcd_log::start(&log)?;
        flags.ignored_flag_messages().for_each(|line| tracing::info!("{line}"));
        flags.unknown.iter().for_each(|name| tracing::warn!("{name} is ignored: etcd has no such flag"));
        // Keep only the variables that are flags, because the others, such as ETCD_ROOT_PASSWORD, may be secrets.
        let has_file = !flags.text("config-file").is_empty();
        variables.retain(|(name, _)| if has_file { name == "ETCD_CONFIG_FILE" } else { !flags.unknown.contains(name) });
        signals::stop_ignoring(SIGINT)?;
        // The caller prints the error only to standard error, so log it too if the log goes elsewhere.
        run_member(&flags, &variables).inspect_err(|error| {
            if !log.has_stderr {
                tracing::error!("{}", error.message);
            }
        })?;
    }
    Ok(Exit::Ok)
}

struct Member {
    id: NodeId,
    file: ClusterFile,
    ports: Ports,
}

impl Member {
    fn new(flags: &Flags, contents: &Contents) -> Result<Self, CommandError> {
        let (id, cluster) = match contents {
            Contents::Empty => flags.initial_cluster()?,
            Contents::Backup => BootstrapSource::find(flags)?.members(flags)?,
            Contents::Disk(identity, metadata) => stored_cluster(flags, identity.as_deref(), metadata)?,
        };
        let file = flags.cluster_file(id, &cluster)?;
        // A cluster may have switched to TLS since its first start. Omitting a flag must not switch it back to
        // plaintext.
        let needs_peer_tls = flags.own_peer()?.is_https()
            || match contents {
                // `etcdctl member update` may have stored an https URL before the member got its TLS flags, so the URL
                // alone is not enough.
                Contents::Disk(_, stored) => stored.peer_tls.is_some() && cluster.0[&id].is_https(),
                Contents::Empty | Contents::Backup => cluster.0.values().any(Peer::is_https),
            };
        Ok(Self {
            id,
            file,
            ports: flags.ports(needs_peer_tls, &|wanted| auto_tls::load_or_generate(&flags.data(), wanted))?,
        })
    }

    fn into_server_config(self, flags: &Flags, faults: Option<Plan>) -> Result<ServerConfig, CommandError> {
        let Self { id, file, ports } = self;
        let Ports { clients, http_rules, token_ttl, streams_max, learners_max, peers: listen_peers, peer_tls, .. } =
            ports;
        let reserved = serve::reservations(&file)?;
        let protocols = Protocols {
            http_rules,
            token_ttl,
            streams_max,
            learners_max: Some(learners_max),
            limits_whole_writes: true,
            faults,
            has_public_metrics: true,
            ..Protocols::of(&file, &reserved)
        };
        let mut config = protocols.added_to(file.server_config(&reserved, id, flags.data()));
        // The member may have moved since its first start, and its certificate is checked against this address.
        if flags.explicit_value("initial-advertise-peer-urls").is_some() {
            config.peers.insert(id, flags.own_peer()?.address());
        }
        // A port is plaintext only if its URL asks for that.
        Ok(ServerConfig { clients, listen_peers, peer_tls, insecure: true, ..config })
    }
}

/// The member's id and the cluster's members, as stored in the data directory. As in etcd, `--initial-cluster` counts
/// only at the first start, because deployment tools change or drop it afterwards.
fn stored_cluster(
    flags: &Flags,
    identity: Option<&Identity>,
    stored: &Metadata,
) -> Result<(NodeId, InitialCluster), CommandError> {
    let own = flags.own_peer()?;
    let peer = |(id, Addresses { name, peer_urls, .. }): (&NodeId, &Addresses)| {
        let peer = Peer { name: name.clone().unwrap_or_default(), urls: peer_urls.clone() };
        peer_urls.first()?.contains("://").then_some((*id, peer))
    };
    let mut cluster = InitialCluster(stored.addresses.iter().filter_map(peer).collect());
    let named = cluster.0.iter().find_map(|(id, peer)| (peer.name == own.name).then_some(*id));
    let id = identity.map(|identity| identity.node).or(named).unwrap_or_default();
    // `ios serve` and `ios restore` store no URLs.
    if cluster.0.is_empty()
        && let (position, listed) = flags.initial_cluster()?
        && position == id
    {
        cluster = listed;
    }
    cluster.0.entry(id).or_insert(own.clone()).name = own.name.clone();
    Ok((id, cluster))
}

struct EtcdBinary<'a>(&'a Flags);

impl ServerBinary for EtcdBinary<'_> {
    type Service = Store;
    type Error = CommandError;

    fn config(&mut self, contents: &Contents) -> Result<ServerConfig, CommandError> {
        Member::new(self.0, contents)?.into_server_config(self.0, None)
    }

    fn find_join_target(&mut self) -> Result<JoinTarget, CommandError> {
        let Member { id, file, ports } = Member::new(self.0, &Contents::Empty)?;
        let peers: Vec<_> = file
            .options
            .addresses
            .iter()
            .filter(|(other, _)| **other != id)
            .map(|(_, addresses)| addresses.clone())
            .collect();
        if peers.is_empty() {
            return Err(self
                .0
                .error("initial-cluster", "lists no other member, so there is no cluster to join")
                .into());
        }
        let result = iosdb_server::request_memberships(&peers, ports.peer_tls.as_ref());
        let (memberships, failures) = result.map_err(|error| self.failed(ServerError::Tls(error)))?;
        let own = &file.options.addresses[&id];
        let add_command = format!("etcdctl member add {} --peer-urls={}", self.0.text("name"), own.peer_urls.join(","));
        let blocker = match Joiner::Address(own.clone()).find_join_target(&memberships) {
            Ok((id, membership)) => return Ok(Ok((id, membership.clone()))),
            Err(blocker) => blocker,
        };
        let reason = match blocker {
            JoinBlocker::AlreadyMember(id) => format!(
                "{blocker}. Start this member with its old data directory. Only if that directory is lost, run \
                 `etcdctl member remove {:x}`, and then `{add_command}`",
                iosdb_server::member_id(id)
            ),
            JoinBlocker::NotReserved => format!("{blocker}. Add this member to the cluster first: {add_command}"),
            _ => format!(
                "{blocker}: {}. A new member must first be added to the cluster: {add_command}",
                failures.join("; ")
            ),
        };
        Ok(Err(JoinDelay { blocker, reason }))
    }

    fn backup(&mut self, config: &ServerConfig) -> Result<(Head, Machine<Store>), CommandError> {
        let source = BootstrapSource::find(self.0)?;
        let (id, cluster) = source.members(self.0)?;
        let check = RestoreCheck {
            file: &self.0.cluster_file(id, &cluster)?,
            data: &config.data,
            ignores_quota: env::var_os(IGNORE_VARIABLE).is_some_and(|value| value == "true"),
            override_hint: &format!("start once with {IGNORE_VARIABLE}=true"),
        };
        source.read(&config.configuration, &check)
    }

    fn add_ancestor(store: &mut Store, cluster: ClusterId) {
        store.add_ancestor(cluster);
    }

    fn rejected(&self, rejection: StartRejection) -> CommandError {
        let choices = if rejection == StartRejection::Moved {
            "Its data is unchanged, and a repetition of this command does not take over either. Choose one:\n\
             - To make a separate cluster from a copy, for example for a test, give it another --name and another \
             --initial-advertise-peer-urls.\n\
             - If this member has really moved, run `etcdctl member update`, and start it without \
             --force-new-cluster.\n\
             - If this is the original, start it with its former --initial-advertise-peer-urls.\n\
             - To take over because the other members are lost, make sure that they are stopped, and start it with \
             IOS_NODE_REPEAT_FORCE_NEW_CLUSTER=true. This can lose acknowledged writes"
        } else {
            "Start all members with --initial-cluster-state=new and the same --initial-cluster. To join a member that \
             already runs alone, run `etcdctl member add` there, and move this directory away"
        };
        let message = format!("{} {rejection}. {choices}", self.0.data().display());
        CommandError::new(Exit::Usage, message)
    }

    fn failed(&self, error: ServerError) -> CommandError {
        start_error(error, &self.0.data())
    }
}

fn run_member(flags: &Flags, variables: &[(String, String)]) -> Result<(), CommandError> {
    let data = &flags.data();
    serve::warn_unless_linux();
    let stopper = serve::prepare_process()?;
    let mut intent = flags.intent()?;
    match Directory::inspect(data) {
        // As in etcd, the result of `etcdutl snapshot restore` names the members, whatever the flags say.
        Ok(DirectoryState::Etcd) => intent.when_empty = WhenEmpty::Bootstrap,
        Ok(DirectoryState::Nothing) => etcd_data::check_no_wal(flags)?,
        _ => {}
    }
    let is_single = flags.initial_cluster().is_ok_and(|(_, cluster)| cluster.0.len() == 1);
    let (contents, faults) =
        fault_variable::prepare_with_faults(data, is_single && intent.when_empty == WhenEmpty::Bootstrap, || {
            lifecycle::prepare(&mut EtcdBinary(flags), data, intent)
        })?;
    let mut member = Member::new(flags, &contents)?;
    member.ports.warnings.iter().for_each(|line| tracing::warn!("{line}"));
    let file = &mut member.file;
    serve::prepare_memory(file)?;
    serve::warn_if_readable_by_all(data);
    file.options.startup_options = describe_etcd(data, variables).map(Box::new);
    serve::measure_disk(file, data).map_err(|error| start_error(error.into(), data))?;
    let reserved = serve::reservations(file)?;
    let quota = reserved.store.quota_bytes;
    if flags.text("quota-backend-bytes").parse().is_ok_and(|wanted: u64| wanted > quota) {
        tracing::warn!(
            quota,
            "the quota is lower than --quota-backend-bytes, because there is not enough memory or disk space"
        );
    }
    flags.unmet_flag_warnings(file).iter().for_each(|line| tracing::warn!("{line}"));
    if file.history_time == Nanos::ZERO {
        tracing::info!("even without --auto-compaction-retention, Ios compacts a history that outgrows its memory");
    }
    let server =
        serve::start(member.into_server_config(flags, faults)?, &reserved, &stopper, |error| start_error(error, data))?;
    if server.await_first_service() {
        // Test libraries wait for this exact log line of etcd.
        tracing::info!("ready to serve client requests");
        systemd::notify_ready("this member has joined a quorum");
    }
    match server.join().map_err(|_| CommandError::new(Exit::Invariant, "the member panicked"))? {
        ExitReason::Stopped => {}
        ExitReason::Fenced(fault @ Fault::Removed { .. }) => tracing::info!("{fault}"),
        ExitReason::Fenced(fault) => {
            let mut error = CommandError::from_fault(&fault);
            error.message.extend(hint::needs_new_disk(&fault).then_some(REPLACEMENT_HINT));
            return Err(error);
        }
        ExitReason::Poll(error) => return Err(CommandError::system("wait for events", error)),
    }
    Ok(())
}

fn start_error(error: ServerError, data: &Path) -> CommandError {
    let hint = match &error {
        ServerError::Open { error, .. } if hint::is_beyond_repair(error) => Some(REPLACEMENT_HINT.to_owned()),
        ServerError::Listen(ListenError::Socket { address, error, .. }) if error.kind() == io::ErrorKind::AddrInUse => {
            Some(format!(": {}", find_listener_command(address.port())))
        }
        _ => serve::ownership_hint(&error, data),
    };
    let mut error = CommandError::server(error);
    error.message.extend(hint);
    error
}
