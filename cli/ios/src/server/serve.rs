//! `ios init` formats the data directory of a member, `ios serve` runs the member.

use super::fault_variable;
use crate::{
    cluster::address_checks,
    connection::read_cluster_file,
    exit::{CommandError, Exit},
    options::{Global, MemberArguments, Serve, client_tls::tls},
    process::{allocator, nonblocking_output, output::print_notice, signals, systemd},
};
use iosdb_admin::{
    Cluster,
    access::TLS_HINT,
    dev::with_dev_commands,
    doctor, new_disk, package,
    serve_command::{ServeCommand, systemctl},
};
use iosdb_config::{
    ClusterFile, DISK_MIN, Listen, Replace, Reservations,
    shell_commands::{absolute_text, find_listener_command, move_aside_command, own_command, program, quoted},
};
use iosdb_core::{
    ClusterId, Fault, Nanos, NodeId, OpenError,
    journal::JournalError,
    lifecycle::{Contents, Intent, StartRejection, WhenEmpty},
    service::Machine,
};
use iosdb_net::{ListenError, tls::TlsMode};
use iosdb_server::{
    Directory, DirectoryError, ExitReason, Owner, Server, ServerConfig, ServerError, Stopper,
    lifecycle::{self, JoinTarget, ServerBinary},
};
use iosdb_store::{Store, files::backup::Head};
use iosdb_store_server::Protocols;
use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The time limit for a graceful shutdown, during which the member transfers its leadership and finishes open requests.
/// A shutdown exceeds the limit only if the disk hangs. Many service managers kill a process after 30 s, so the limit
/// is shorter than that.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

const NO_DATA_HINT: &str = ". If this member has run before, check the path, and whether the disk is mounted: a \
    cluster rejects a member that returns with an empty directory. Use --init only for a member of a new cluster";

pub fn init(global: &Global, arguments: &MemberArguments) -> Result<Exit, CommandError> {
    let file = read_cluster_file(global)?;
    let id = member_id(&file, arguments, global)?;
    let data = data_directory(arguments, id);
    let config = global.config.as_deref();
    let listen = Listen::default();
    let command = ServeCommand { id, config, data: &data, listen: &listen, log: None };
    iosdb_server::format(&data, id, &file.configuration).map_err(|error| {
        let hint = occupied_hint(&error, global, &data);
        let mut error = start_error(error, &file, &command);
        error.message.extend(hint);
        error
    })?;
    report_owner(&data);
    print_notice(format_args!("formatted {} for member {id} of a cluster of {}", data.display(), file.members.len()));
    address_checks::warn_about_other_machine(&file, id);
    if package::is_service(config, &data) {
        print_notice(format_args!("start this member: {}", package::ENABLE));
    }
    Ok(Exit::Ok)
}

/// Lines to append to the error of a command that needs the directory of the package's service to be empty.
pub fn occupied_hint(error: &ServerError, global: &Global, data: &Path) -> Option<String> {
    let is_occupied =
        matches!(error, ServerError::Directory(DirectoryError::Formatted(_) | DirectoryError::Locked { .. }));
    (is_occupied && package::is_service(global.config.as_deref(), data)).then(|| {
        let stop = package::STOP;
        let empty = move_aside_command(package::DATA);
        format!(
            "\nIf you really want to give up that cluster, stop all its members. Then move the data aside:\n  \
             {stop}\n  {empty}\n  {}",
            own_command()
        )
    })
}

/// Prints who owns the new files, after root has written into the data directory of another user.
pub fn report_owner(data: &Path) {
    let path = data.display();
    if let Some(owner) = Owner::of_files_as_root(data) {
        print_notice(format_args!("the new files in {path} belong to {owner}, like their parent directory"));
    } else if let Some(owner) = Owner::to_preserve_as_root(data) {
        print_notice(format_args!(
            "warning: the owner of the files in {path} could not be changed to {owner}; change it with `chown -R`"
        ));
    }
}

/// Runs a member until shutdown or a fatal fault.
pub fn serve(global: &Global, serve: &Serve) -> Result<Exit, CommandError> {
    if serve.dev_socket.is_none() {
        warn_unless_linux();
    }
    let mut file = read_cluster_file(global)?;
    let id = member_id(&file, &serve.member, global)?;
    let Serve { listen_peer: peer, listen_client: client, http, etcd, metrics, .. } = serve.clone();
    let listen = Listen { peer, client, http, etcd, metrics };
    file.override_listen(id, listen.clone()).map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
    prepare_memory(&file)?;
    let stopper = prepare_process()?;
    if serve.until_eof {
        stop_at_end_of_input(stopper.clone())?;
    }
    let data = data_directory(&serve.member, id);
    let config = global.config.as_deref();
    let log = global.log.as_deref();
    let command = ServeCommand { id, config, data: &data, listen: &listen, log };
    check_replace_options(global, serve, &file, &command)?;
    let mut cluster = global.cluster();
    let when_empty = match (&serve.join, file.replace) {
        (Some(endpoint), _) => {
            cluster.endpoints = vec![endpoint.clone()];
            WhenEmpty::Join
        }
        (None, Replace::Auto) => WhenEmpty::Rejoin,
        (None, Replace::Manual) if serve.init => WhenEmpty::Bootstrap,
        (None, Replace::Manual) => WhenEmpty::Refuse,
    };
    if serve.init && global.config.is_none() && Directory::is_blank(&data).unwrap_or(false) {
        warn_about_new_cluster(&file, id, &data);
    }
    let other_dev_members = serve.detour.iter().filter(|(peer, _)| peer.ip().is_loopback()).count();
    let bootstraps_test_cluster = when_empty == WhenEmpty::Bootstrap && file.members.len() == 1 + other_dev_members;
    let binary = &mut ServeBinary { file: &file, command, cluster, is_automatic: serve.join.is_none() };
    let intent = Intent {
        when_empty,
        first_members: config.map(|_| file.configuration.genesis_hash().to_string()),
        listed_members: file.options.addresses.clone(),
        own_addresses: file.options.addresses[&id].clone(),
        forces_new_cluster: serve.force_new_cluster == Some(id),
        repeats_takeover: file.repeat_force_new_cluster,
        ..Intent::default()
    };
    let (_, faults) = fault_variable::prepare_with_faults(&data, bootstraps_test_cluster, || {
        lifecycle::prepare(binary, &data, intent)
    })?;
    file.options.replace_after =
        if serve.replace { Some(Nanos::ZERO) } else { (file.replace == Replace::Auto).then_some(file.replace_after) };
    warn_if_readable_by_all(&data);
    let mut startup_options = command.describe(file.options.addresses[&id].client.as_ref());
    if let Some(socket) = &serve.dev_socket {
        startup_options = startup_options.and_then(|options| with_dev_commands(options, id, socket));
    }
    file.options.startup_options = startup_options.map(Box::new);
    measure_disk(&mut file, &data).map_err(|error| start_error(ServerError::Directory(error), &file, &command))?;
    let reserved = reservations(&file)?;
    let protocols = Protocols { faults, ..Protocols::of(&file, &reserved) };
    let mut config = protocols.added_to(file.server_config(&reserved, id, data.clone()));
    config.detours.extend(serve.detour.iter().copied());
    if serve.root_on_loopback {
        tracing::warn!(
            "--root-on-loopback: every process on this machine can act as the user root; restart the member without \
             this option as soon as possible"
        );
        config.clients.root_on_loopback = true;
        // This member forwards requests to the leader. It must not redirect the client there, because only this member
        // treats the client as root.
        config.options.participant = iosdb_core::Participant::Forward;
    }
    let server = start(config, &reserved, &stopper, |error| start_error(error, &file, &command))?;
    systemd::notify_ready(&format!("{id} has loaded its data and is listening"));
    if Directory::is_joining(&data) {
        log_how_to_become_a_voter(id, file.options.replace_after);
    }
    let end = server.join().map_err(|_| CommandError::new(Exit::Invariant, "the member panicked"))?;
    exit_code_of(end, &file, &command)
}

fn log_how_to_become_a_voter(NodeId(id): NodeId, replace_after: Option<Nanos>) {
    let wait = replace_after.map(|wait| format!(", or wait until the old disk has been unreachable for {wait}"));
    tracing::info!(
        "this member cannot vote yet. To give it a vote, run `ios member add {id}` (new member) or `ios member \
         replace {id}` (lost disk){}. With TLS, a new host must first be registered with `ios member reserve` (new \
         member) or `ios member move` (existing member)",
        wait.unwrap_or_default()
    );
}

/// Installs the handlers for panics and signals. That comes before startup, which can be slow. Otherwise, a member that
/// is PID 1 of a container would ignore signals until its startup is complete.
pub(super) fn prepare_process() -> Result<Arc<OnceLock<Stopper>>, CommandError> {
    exit_on_panic();
    let stopper = Arc::new(OnceLock::new());
    stop_on_signals(stopper.clone()).map(|()| stopper)
}

pub(super) fn start(
    config: ServerConfig,
    reserved: &Reservations,
    stopper: &OnceLock<Stopper>,
    explain: impl FnOnce(ServerError) -> CommandError,
) -> Result<Server, CommandError> {
    // This comes first, so that a large state is loaded into huge pages.
    spawn_thread("free memory", allocator::run_purge_loop)?;
    let server = Server::start_with_doctor(config, iosdb_store_server::store(reserved), doctor::console_diagnostics)
        .map_err(explain)?;
    stopper.set(server.stopper()).expect("there is one server");
    Ok(server)
}

/// Checks the options for `replace = "auto"`: `--init` is not allowed, and the client's TLS certificates must be given
/// if the members require them. The check applies even if the data directory is not empty now.
fn check_replace_options(
    global: &Global,
    serve: &Serve,
    file: &ClusterFile,
    command: &ServeCommand<'_>,
) -> Result<(), CommandError> {
    if file.replace != Replace::Auto {
        return Ok(());
    }
    if let Some(clients) = file.tls.for_clients(command.id).filter(|clients| clients.mode == TlsMode::Require)
        && (global.tls.cacert.is_none() || clients.ca.is_some() && global.tls.cert.is_none())
    {
        let message = format!(
            "with replace = \"auto\", a member that has lost its disk contacts the other members as a client: \
                 {TLS_HINT}"
        );
        return Err(CommandError::new(Exit::Usage, message));
    }
    if !serve.init {
        return Ok(());
    }
    let message = format!(
        "--init cannot be used with replace = \"auto\": an empty data directory would mean both a new cluster and a \
         lost disk. Remove --init. To bootstrap a new cluster, run this once: {}",
        command.init_text()
    );
    Err(CommandError::new(Exit::Usage, message))
}

struct ServeBinary<'a> {
    file: &'a ClusterFile,
    command: ServeCommand<'a>,
    cluster: Cluster,
    is_automatic: bool,
}

impl ServerBinary for ServeBinary<'_> {
    type Service = Store;
    type Error = CommandError;

    fn config(&mut self, _: &Contents) -> Result<ServerConfig, CommandError> {
        Ok(iosdb_store_server::server_config(
            self.file,
            &reservations(self.file)?,
            self.command.id,
            self.command.data.to_owned(),
        ))
    }

    fn find_join_target(&mut self) -> Result<JoinTarget, CommandError> {
        let hint = || {
            format!(
                ". If a quorum of the members has lost its disks, `ios doctor` prints what to do. Only to bootstrap \
                 a new cluster, run: {}",
                self.command.init_text()
            )
        };
        Ok(new_disk::find_join_target(
            &mut self.cluster,
            self.command.id,
            &self.is_automatic.then(hint).unwrap_or_default(),
        )?)
    }

    fn keep_waiting(&mut self, _: &str) -> Result<(), CommandError> {
        systemd::notify_ready("the data directory is empty; waiting for a cluster to join, or for `ios init`");
        Ok(())
    }

    fn backup(&mut self, _: &ServerConfig) -> Result<(Head, Machine<Store>), CommandError> {
        Err(self.rejected(StartRejection::Backup))
    }

    fn add_ancestor(store: &mut Store, cluster: ClusterId) {
        store.add_ancestor(cluster);
    }

    fn rejected(&self, rejection: StartRejection) -> CommandError {
        let data = self.command.data.to_owned();
        self.failed(ServerError::Directory(match rejection {
            StartRejection::Empty if data.exists() => DirectoryError::Blank(data),
            StartRejection::Empty => DirectoryError::Missing(data),
            StartRejection::Occupied => DirectoryError::Formatted(data),
            StartRejection::Backup => DirectoryError::OfEtcd(data),
            StartRejection::Moved => {
                let message = format!(
                    "{} {rejection}. Nothing was changed. Choose one:\n\
                     - To make a separate cluster from this data, for example for a test, use `ios backup` and \
                     `ios restore`.\n\
                     - If this member has really moved, run `ios member move`, and start it without \
                     --force-new-cluster.\n\
                     - To take over because the other members are lost, make sure that they are stopped, and run \
                     `ios recover takeover`. This can lose acknowledged writes",
                    data.display()
                );
                return CommandError::new(Exit::Usage, message);
            }
        }))
    }

    fn failed(&self, error: ServerError) -> CommandError {
        start_error(error, self.file, &self.command)
    }
}

/// The exit code of a member that has stopped. If the member has failed, returns its error with a suggested command.
fn exit_code_of(end: ExitReason, file: &ClusterFile, command: &ServeCommand<'_>) -> Result<Exit, CommandError> {
    match end {
        ExitReason::Stopped => Ok(Exit::Ok),
        ExitReason::Fenced(fault @ Fault::Removed { .. }) => {
            tracing::info!("{fault}");
            if let Some(disable) = systemctl("disable") {
                tracing::info!("to keep this member from starting again after a reboot, run: {disable}");
            }
            Ok(Exit::Ok)
        }
        ExitReason::Fenced(fault) => {
            let mut error = CommandError::from_fault(&fault);
            if matches!(fault, Fault::Disk { .. }) {
                error.message.extend(command.start_text().map(|text| format!(": {text}")));
            }
            error.message.extend(new_disk::hint::for_fault(&fault, file, command, tls()));
            Err(error)
        }
        ExitReason::Poll(error) => Err(CommandError::system("wait for events", error)),
    }
}

/// Warns on a system other than Linux, where neither durability nor the memory limits have been tested.
pub(super) fn warn_unless_linux() {
    if !cfg!(target_os = "linux") {
        tracing::warn!(
            system = std::env::consts::OS,
            "this build is for development only; run production clusters on Linux"
        );
    }
}

/// Warns if all users can read the data directory. A directory that `ios init` creates has stricter permissions.
pub(super) fn warn_if_readable_by_all(data: &Path) {
    if Directory::is_open_to_all(data) {
        let path = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let path = quoted(&path.display().to_string());
        tracing::warn!("every user of this machine can read the data directory. To change that: chmod o-rwx {path}");
    }
}

/// Warns that this member bootstraps a cluster of its own, because it has no configuration file. The user may have
/// meant to restart an existing member, and forgotten `--config`.
fn warn_about_new_cluster(file: &ClusterFile, id: NodeId, data: &Path) {
    let client = file.member(id).expect("checked by the caller").client_listen_address();
    tracing::warn!(
        data = %data.display(), client,
        "there is no --config, so this member bootstraps a new cluster of one. To run a member of an existing cluster: \
         ios serve --id N --config FILE --data DIR"
    );
}

/// Adds a suggested command to a startup error.
fn start_error(error: ServerError, file: &ClusterFile, command: &ServeCommand<'_>) -> CommandError {
    use DirectoryError::{Blank, Formatted, Missing};
    // Only an unfinished restore leaves a snapshot in a directory that counts as blank.
    if let ServerError::Directory(Blank(path)) = &error
        && Directory::disk_path(path)
            .with_extension("tmp")
            .join("snap")
            .read_dir()
            .is_ok_and(|mut files| files.next().is_some())
    {
        let path = path.display();
        let message =
            format!("the restore into data directory {path} has not finished. Run the same `ios restore` again");
        return CommandError::new(Exit::Usage, message);
    }
    let next_command = match &error {
        ServerError::Directory(Missing(_) | Blank(_)) => match systemctl("restart") {
            Some(restart) => Some(format!("{} && {restart}", command.init_text())),
            None => command.text().map(|text| format!("{text} --init")),
        },
        ServerError::Directory(Formatted(_)) => command.start_text(),
        ServerError::Listen(ListenError::Socket { address, error, .. }) if error.kind() == io::ErrorKind::AddrInUse => {
            Some(find_listener_command(address.port()))
        }
        _ => None,
    };
    let is_unformatted = matches!(&error, ServerError::Directory(Missing(_) | Blank(_)));
    let hint =
        new_disk::hint::for_start_error(&error, file, command, tls()).or_else(|| ownership_hint(&error, command.data));
    let hint = hint.or_else(|| matches!(error, ServerError::Insecure { .. }).then(|| tls_hint(file, command)));
    let explanation = match &error {
        ServerError::Directory(Missing(_) | Blank(_)) => NO_DATA_HINT.to_owned(),
        ServerError::Directory(Formatted(_)) => "; start the member without formatting".to_owned(),
        ServerError::Directory(DirectoryError::OfEtcd(_)) => {
            ". Start `ios etcd` on it, or choose another directory".to_owned()
        }
        ServerError::Open { error: OpenError::Journal(JournalError::ForeignNode { found, wanted }), .. } => {
            format!(". Start the member with --id {}, or give {wanted} its own directory with --data", found.0)
        }
        _ => String::new(),
    };
    let mut error = CommandError::server(error);
    error.message += &explanation;
    if is_unformatted && command.config.is_none() {
        error.message += ", and without --config its cluster has one member";
    }
    error.message.extend(next_command.into_iter().flat_map(|next_command| [": ".to_owned(), next_command]));
    error.message.extend(hint);
    error
}

/// The hint that is appended to the error about a plaintext port on a non-loopback address.
fn tls_hint(file: &ClusterFile, command: &ServeCommand<'_>) -> String {
    let insecure_hint = "set insecure = true in [tls], or IOS_TLS_INSECURE=true";
    if file.tls.certificate.is_some() || file.tls.peer_certificate.is_some() {
        return format!(
            "\nIn [tls], set both certificate and peer_certificate, and leave `clients` and `peers` at \"require\". \
             While a running cluster switches to TLS, {insecure_hint}"
        );
    }
    let ios = quoted(&program());
    let config = command.config.and_then(absolute_text).map(|path| quoted(&path));
    let write_config = config.is_none().then(|| format!("\n  {ios} config example -n 1 --host HOST > ios.toml"));
    let write_config = write_config.unwrap_or_default();
    let config = config.unwrap_or_else(|| "ios.toml".to_owned());
    format!(
        "\nTo make certificates, run this once for the cluster, and copy the results to the other members:\
         {write_config}\n  {ios} tls init --config {config} >> {config}\n\
         Only in a network that you trust: {insecure_hint}"
    )
}

/// Lines to append to the error if this process runs as the wrong user for the data directory.
pub(super) fn ownership_hint(error: &ServerError, data: &Path) -> Option<String> {
    let data = quoted(&absolute_text(data)?);
    let user = rustix::process::geteuid().as_raw();
    let group = rustix::process::getegid().as_raw();
    let chown_command = format!("mkdir -p {data} && chown -R {user}:{group} {data}/ && chmod -R u+rwX,o-rwx {data}/");
    match error {
        ServerError::Directory(DirectoryError::Unusable { error, .. })
            if error.kind() == io::ErrorKind::PermissionDenied && user != 0 =>
        {
            Some(format!(
                "\nIf a service runs this member, repeat the command with sudo.\nOnly if this user should run the \
                 member, run this as root to make this user the owner of the data directory:\n  {chown_command}"
            ))
        }
        _ => None,
    }
}

/// Checks the memory budget before a data directory is formatted, and adapts the allocator to it.
pub(super) fn prepare_memory(file: &ClusterFile) -> Result<(), CommandError> {
    let budget = file.memory_budget();
    let available = iosdb_server::memory_limit();
    if budget > available {
        tracing::warn!(
            budget,
            available,
            "`memory` exceeds the container or the machine, so the system may kill this member"
        );
    }
    if budget < allocator::SMALL_BUDGET_BYTES {
        allocator::keep_free_memory_briefly();
    }
    reservations(file).map(drop)
}

/// Uses the measured disk space as the default of the setting `disk`, and logs if the space limits the quota.
pub(super) fn measure_disk(file: &mut ClusterFile, data: &Path) -> Result<(), DirectoryError> {
    let Some(space) = Directory::open(data)?.measure_space()? else { return Ok(()) };
    let quota_with = |disk| Some(ClusterFile { disk, ..file.clone() }.reservations().ok()?.store.quota_bytes);
    let disk = file.disk.unwrap_or(space);
    let quota = quota_with(Some(disk));
    if space < disk.max(DISK_MIN) {
        tracing::warn!(space, "the data directory has less space than `disk` or 64 MiB, so this member may fill it");
    } else if quota < file.max_state_bytes {
        tracing::warn!(
            disk,
            quota,
            "the quota is below `max_state_bytes`, because the disk must have room for five times the quota"
        );
    } else if quota < quota_with(None) {
        tracing::info!(disk, quota, "the disk space limits the quota");
    }
    file.disk = Some(disk);
    Ok(())
}

pub(super) fn reservations(file: &ClusterFile) -> Result<Reservations, CommandError> {
    file.reservations().map_err(|error| CommandError::new(Exit::Usage, error.to_string()))
}

/// The member that `--id` selects. If the file lists several members, there is no default, because with a default every
/// machine would run as the same member.
pub fn member_id(file: &ClusterFile, arguments: &MemberArguments, global: &Global) -> Result<NodeId, CommandError> {
    let known: Vec<String> = file.members.iter().map(|member| member.id.0.to_string()).collect();
    let id = match (arguments.id, &file.members[..]) {
        (Some(id), _) => id,
        (None, [only]) => only.id,
        (None, _) => {
            let mut message = format!("--id is missing: the configuration lists the members {}", known.join(", "));
            if let [local_id] = address_checks::local_members(file)[..] {
                message +=
                    &format!(". This machine has the address of {local_id}: {} --id {}", own_command(), local_id.0);
            }
            return Err(CommandError::new(Exit::Usage, message));
        }
    };
    if file.member(id).is_some() {
        return Ok(id);
    }
    let source = match &global.config {
        Some(path) => format!("{} lists", path.display()),
        None => "choose a configuration with --config; the built-in one has only member".to_owned(),
    };
    let mut message = format!("there is no member {}: {source} {}", id.0, known.join(", "));
    if global.config.is_some() {
        message += ". A new member needs its own [[member]] table in that file";
    }
    Err(CommandError::new(Exit::Usage, message))
}

/// The data directory: `--data`, or else the default for this member.
pub fn data_directory(arguments: &MemberArguments, id: NodeId) -> PathBuf {
    arguments.data.clone().unwrap_or_else(|| PathBuf::from(format!("ios-data-{}", id.0)))
}

/// Exits the whole process when any thread panics: a member must not keep running with only some of its threads.
fn exit_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        // The default hook is not called, because it writes directly to stderr and could block for ever.
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        print_notice(format_args!("thread '{thread}' {info}"));
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            print_notice(trace);
        }
        print_notice("ios: internal error, see above. This member exits without a graceful shutdown; start it again");
        nonblocking_output::exit(Exit::Invariant as i32);
    }));
}

/// Shuts the member down gracefully, and forces an exit after [`SHUTDOWN_TIMEOUT`]. If the member has not started yet,
/// exits immediately.
fn stop(stopper: &OnceLock<Stopper>) {
    let Some(stopper) = stopper.get() else {
        tracing::info!("stopped before the member had started");
        nonblocking_output::exit(Exit::Ok as i32);
    };
    stopper.stop();
    #[expect(clippy::disallowed_methods, reason = "this thread exists only to wait for the timeout")]
    let exit_after_timeout = || {
        std::thread::sleep(SHUTDOWN_TIMEOUT);
        print_notice("ios: the member does not stop, perhaps because its disk hangs; forcing it to exit");
        nonblocking_output::exit(Exit::Error as i32);
    };
    if let Err(error) = spawn_thread("stop timeout", exit_after_timeout) {
        print_notice(format_args!("ios: {error}"));
    }
}

/// The first stop signal triggers a graceful shutdown, the second an immediate exit. Reload signals are ignored,
/// because tools such as logrotate send them to all members at once.
fn stop_on_signals(stopper: Arc<OnceLock<Stopper>>) -> Result<(), CommandError> {
    let mut is_stopping = false;
    signals::spawn_handler(&[signals::STOP_SIGNALS, signals::RELOAD_SIGNALS].concat(), move |signal| {
        if signals::RELOAD_SIGNALS.contains(&signal) {
            tracing::warn!("{} is ignored: a member reads its settings only at startup", signals::name(signal));
        } else if std::mem::replace(&mut is_stopping, true) {
            nonblocking_output::exit(128 + signal);
        } else {
            tracing::info!(signal, "stopping");
            stop(&stopper);
        }
    })
}

fn stop_at_end_of_input(stopper: Arc<OnceLock<Stopper>>) -> Result<(), CommandError> {
    // A member that is paused when its parent dies would never see the end of its input, so it is resumed then.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT))
        .map_err(|error| CommandError::system("request the parent-death signal", error))?;
    spawn_thread("input", move || {
        let mut ignored = [0; 256];
        while !matches!(io::stdin().read(&mut ignored), Ok(0) | Err(_)) {}
        stop(&stopper);
    })
}

fn spawn_thread(name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), CommandError> {
    let result = std::thread::Builder::new().name(name.to_owned()).spawn(body);
    result.map(drop).map_err(|error| CommandError::system("start a thread", error))
}
