//! Collects the reports of all members, for `ios status`, `ios health` and `ios doctor`.

use crate::{
    Cluster,
    access::access_hint,
    dev, package,
    serve_command::{ProcessManager, stateful_set_pod},
};
use iosdb_config::{
    ClusterFile, ConfigError,
    shell_commands::{command_as_user, host_name, program, quoted},
};
use iosdb_core::{
    ClusterId, Epoch, Nanos, NodeId, NodeSet, Placement, Time, UnixTime,
    diagnosis::{self, DirectoryState, Observation, Observations, Silence, SilenceCause},
    journal::UnsealedDisk,
    message::{
        Admin, Body, ClientRequest, ClientResponse, Quarantine, Rejection, Report, ReportedRole, StartupOptions,
        Status, is_address,
    },
};
use iosdb_engine_client::{
    MemberError,
    driver::{Race, RequestError, send_request, send_request_without_login},
};
use iosdb_net::{
    clock::{Clock, unix_ns},
    names,
};
use iosdb_server::{
    Directory, NoReplyReason, Owner,
    overview::{Overview, OverviewReply},
};
use std::{collections::BTreeSet, net::UdpSocket, path::Path};

/// How much longer to wait for the remaining endpoints once every member's report has arrived, directly or relayed.
const STRAGGLER_TIMEOUT: Nanos = Nanos::millis(250);

/// A member, or an address at which one is expected.
pub struct PolledMember {
    /// The member's client address, as `host:port`.
    pub endpoint: String,
    /// The endpoint of the member that relayed the report, if it was relayed. In that case, `endpoint` may be
    /// unreachable from this machine.
    pub relayed_by: Option<String>,
    /// The member's id. If it did not respond, this is the id that other members associate with its address.
    pub node: Option<NodeId>,
    /// The member's report, or the reason why there is none.
    pub response: Result<Report, ReportError>,
    /// Duration of the request.
    pub latency: Nanos,
    /// How far the member's clock is ahead of this machine's, in nanoseconds. The measurement is off by at most half of
    /// `latency`.
    pub clock_offset_ns: i64,
    /// Whether a process accepted the connection, even if it did not respond as a member.
    pub is_connected: bool,
    /// How the member was started, if that is known from its own report or from another member's.
    pub start: Option<StartInfo>,
}

/// Why there is no report from a member.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReportError {
    #[error("{}", without_errno(.0))]
    Failed(#[from] MemberError),
    /// The member that ran the cluster-wide query has no connection to this member.
    #[error("{0} has no connection to it")]
    NoLink(NodeId),
}

/// How and where a member was started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartInfo {
    /// The member's own description of how it was started.
    pub startup_options: StartupOptions,
    /// Whether the member was started on this machine.
    pub is_local: bool,
    /// Whether the member was started on this machine, and its data directory is missing or empty.
    pub is_blank: bool,
}

/// The cluster's time of day, from the first endpoint that responds and knows it.
pub fn wall_clock_time(cluster: &Cluster) -> Result<Option<UnixTime>, ConfigError> {
    let request = ClientRequest::new(1, Admin::Status);
    let timeout = cluster.member_timeout();
    Ok(cluster.addresses()?.iter().find_map(|endpoint| match send_request(cluster.at(endpoint), &request, timeout) {
        Ok(ClientResponse::Status { status, .. }) => Some(status.wall_clock_time).filter(|time| time.is_known()),
        _ => None,
    }))
}

impl StartInfo {
    fn of(startup_options: &StartupOptions, endpoint: &str) -> Self {
        // Comparing host names is not enough, because two machines can have the same name. So this also tries to bind
        // a socket to the member's IP address, which succeeds only for a local address.
        let has_local_address = || {
            names::resolve_all(endpoint).into_iter().flatten().any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
        };
        let is_local =
            [&host_name(), names::host_of(endpoint)].contains(&startup_options.machine.as_str()) && has_local_address();
        let is_blank = is_local && Directory::is_blank(Path::new(&startup_options.data)).unwrap_or(false);
        Self { startup_options: startup_options.clone(), is_local, is_blank }
    }

    pub fn manager(&self) -> ProcessManager {
        ProcessManager::of(&self.startup_options)
    }

    /// If the member runs under systemd: the command `systemctl` with its options, and the member's unit.
    pub fn service(&self) -> Option<(&str, &str)> {
        self.startup_options.start.split_once(" restart ").filter(|_| self.manager() == ProcessManager::Systemd)
    }

    pub fn has_etcd_flags(&self) -> bool {
        self.startup_options.config == StartupOptions::ETCD_FLAGS
    }

    /// The binary that runs `ios` commands on the member's machine, quoted for a shell.
    pub fn program(&self) -> String {
        if self.is_local {
            return quoted(&program());
        }
        // The binary may be installed there only as `etcd`. The start command is `env -C DIRECTORY VARIABLES BINARY`.
        let mut arguments = shlex::Shlex::new(&self.startup_options.start).skip(3);
        let binary = arguments.find(|argument| !argument.contains('=')).filter(|_| self.has_etcd_flags());
        let is_etcd = |binary: &String| binary == "etcd" || binary.starts_with('/') && binary.ends_with("/etcd");
        binary.filter(is_etcd).map_or_else(|| "ios".to_owned(), |binary| quoted(&binary))
    }

    /// Whether the disk of this stopped member is sealed, and can be read from here.
    pub fn is_sealed(&self) -> bool {
        // A member that has started since it was polled holds the lock, so waiting for the lock is pointless.
        let open = || Directory::try_open_to_read(Path::new(&self.startup_options.data));
        self.is_local && open().is_ok_and(|mut disk| UnsealedDisk::new(&mut disk).is_sealed())
    }

    /// The command that starts the member from this shell. If the current user is root, the command runs as the owner
    /// of the member's files, so that a restart gives the member no privileges.
    pub fn command(&self) -> String {
        let StartupOptions { start, data, .. } = &self.startup_options;
        let owner = (self.is_local && self.manager() == ProcessManager::Shell)
            .then(|| Owner::of_files_as_root(Path::new(data)))
            .flatten();
        owner.map_or_else(|| start.clone(), |owner| command_as_user(owner, start))
    }
}

/// Requests the reports of the endpoints of `cluster`, and has them relay the reports of the members that they are
/// connected to.
pub fn query_reachable(cluster: &Cluster) -> Result<Vec<PolledMember>, ConfigError> {
    let endpoints = cluster.addresses()?;
    let thread_cluster = cluster.clone();
    let mut race =
        Race::new(endpoints.clone(), move |endpoint| PolledMember::send_request(endpoint.to_owned(), &thread_cluster));
    race.finish_within(Nanos::FOREVER);
    let mut members = Vec::new();
    let mut queried = BTreeSet::new();
    while let Some((endpoint, member)) = race.next() {
        if let (Ok(Report { status, client_addresses, .. }), None) = (&member.response, &member.relayed_by) {
            queried.insert((status.cluster, status.node));
            for &node in status.reachable.iter().filter(|node| queried.insert((status.cluster, **node))) {
                let address = client_addresses.get(&node).unwrap_or(&endpoint).clone();
                let cluster = cluster.clone();
                race.add(endpoint.clone(), move |relayed_by| {
                    PolledMember::query_through(relayed_by, node, address, &cluster)
                });
            }
        }
        members.extend(Some(member).filter(|member| member.response.is_ok() || member.relayed_by.is_none()));
        let responded: BTreeSet<_> = members.iter().filter_map(PolledMember::identity).collect();
        let is_complete =
            |status: &Status| status.members.iter().all(|node| responded.contains(&(status.cluster, *node)));
        if !responded.is_empty() && statuses(&members).all(is_complete) {
            race.finish_within(STRAGGLER_TIMEOUT);
        }
    }
    let (mut members, mut relayed): (Vec<_>, Vec<_>) =
        members.into_iter().partition(|member| member.relayed_by.is_none());
    members.sort_by_key(|member| endpoints.iter().position(|endpoint| *endpoint == member.endpoint));
    // A relayed report is dropped if the member has responded directly. It is also dropped if the member rejects this
    // client, because the report would hide that error.
    let rejects_client = |member: &PolledMember| member.has_permanent_error() || member.access_error().is_some();
    relayed.retain(|relayed_member| {
        !members.iter().any(|member| {
            member.identity() == relayed_member.identity()
                || member.endpoint == relayed_member.endpoint && rejects_client(member)
        })
    });
    members.append(&mut relayed);
    Ok(members)
}

/// Requests the reports of all members: first as [`query_reachable`] does, and then from the missing members at their
/// own addresses.
pub fn query_all(cluster: &Cluster) -> Result<Vec<PolledMember>, ConfigError> {
    let mut members = query_reachable(cluster)?;
    let clusters: BTreeSet<ClusterId> = statuses(&members).filter_map(|status| status.cluster).collect();
    for mut member in query_each(unqueried_addresses(&members), cluster) {
        // From this machine, the address may lead to a different cluster than the one that the user has named.
        let cluster_id = member.status().and_then(|status| status.cluster);
        if let Some(other) = cluster_id.filter(|cluster_id| !clusters.is_empty() && !clusters.contains(cluster_id)) {
            member.response = Err(MemberError::OtherCluster(other).into());
            member.node = None;
            member.is_connected = false;
        }
        members.push(member);
    }
    let known_addresses: Vec<(NodeId, String)> =
        addresses(&members).map(|(node, address)| (*node, address.clone())).collect();
    for member in members.iter_mut().filter(|member| member.node.is_none()) {
        member.node = known_addresses.iter().find(|(_, address)| *address == member.endpoint).map(|(node, _)| *node);
    }
    // If a member responded at one address, its other, unresponsive addresses are dropped.
    let responders: BTreeSet<NodeId> = statuses(&members).map(|status| status.node).collect();
    members.retain(|member| member.response.is_ok() || member.node.is_none_or(|node| !responders.contains(&node)));
    // After a membership change, the configuration file might still list the addresses of removed members. So addresses
    // that belong to no known member are dropped.
    // The same goes for a removed member that is still listed in the report of a member that lags behind.
    let changed = leader(&members).and_then(PolledMember::status).filter(|status| status.view.epoch() > Epoch::ZERO);
    if let Some(current) = changed.map(|status| status.members.clone()) {
        members.retain(|member| member.response.is_ok() || member.node.is_some_and(|node| current.contains(&node)));
    }
    if responders.is_empty()
        && let Some(file) = cluster.config.as_deref().and_then(|path| ClusterFile::load(path).ok())
    {
        for member in &mut members {
            member.node = file.members.iter().find(|listed| listed.client == member.endpoint).map(|listed| listed.id);
        }
    }
    members.sort_by_key(|member| (member.node.is_none(), member.node));
    let starts: Vec<Option<StartInfo>> = members
        .iter()
        .map(|member| find_start_info(&members, member).or_else(|| infer_start_info(cluster, &members, member)))
        .collect();
    members.iter_mut().zip(starts).for_each(|(member, start)| member.start = start);
    Ok(members)
}

/// Queries the given endpoints that [`query_all`] has left out, because they were slow or belong to no current member.
/// Adds the members that it finds to `members`, and returns the endpoints that do not respond.
pub(crate) fn query_skipped_endpoints(cluster: &Cluster, members: &mut Vec<PolledMember>) -> Vec<String> {
    let is_skipped = |endpoint: &&String| members.iter().all(|member| member.endpoint != **endpoint);
    let skipped = cluster.endpoints.iter().filter(is_skipped).cloned().collect();
    add_late_members(members, query_each(skipped, cluster))
}

fn add_late_members(members: &mut Vec<PolledMember>, late_members: Vec<PolledMember>) -> Vec<String> {
    let mut silent_endpoints = Vec::new();
    for mut member in late_members {
        if member.response.is_err() {
            silent_endpoints.push(member.endpoint);
        } else if members.iter().all(|known| known.identity() != member.identity()) {
            member.start = find_start_info(&[], &member);
            members.push(member);
        }
    }
    silent_endpoints
}

/// Converts the result of a cluster-wide query, in which one member has requested the reports of all others. The web
/// console uses this. No member counts as local, because the user's browser may be on any machine. A member is left out
/// if it is running but has no link to the querying member, because the querying member already reports the missing
/// link.
pub fn from_overview(overview: &Overview) -> Vec<PolledMember> {
    let own_report = &overview.own;
    let latency = overview.duration;
    let midpoint_ns = own_report.host.unix_ns.saturating_sub(latency.0 / 2);
    let is_reachable_by_others =
        |node| overview.members.values().flatten().any(|other| other.report.status.reachable.contains(&node));
    let member = |(&node, result): (&NodeId, &Result<OverviewReply, NoReplyReason>)| {
        let response = match result {
            Ok(reply) => Ok(reply.report.clone()),
            Err(NoReplyReason::Timeout) => Err(MemberError::TimedOut.into()),
            Err(NoReplyReason::NoLink) if !is_reachable_by_others(node) => {
                Err(ReportError::NoLink(own_report.status.node))
            }
            Err(_) => return None,
        };
        let startup_options =
            own_report.member_startup_options.get(&node).filter(|startup_options| startup_options.is_printable());
        Some(PolledMember {
            endpoint: own_report.client_addresses.get(&node).cloned().unwrap_or_default(),
            node: Some(node),
            relayed_by: None,
            clock_offset_ns: response.as_ref().map_or(0, |report| report.host.unix_ns.wrapping_sub(midpoint_ns) as i64),
            response,
            latency,
            is_connected: own_report.status.reachable.contains(&node),
            start: startup_options.map(|startup_options| StartInfo {
                startup_options: startup_options.clone(),
                is_local: false,
                is_blank: false,
            }),
        })
    };
    overview.members.iter().filter_map(member).collect()
}

/// How a member was started, from its own report or that of another member.
fn find_start_info(members: &[PolledMember], member: &PolledMember) -> Option<StartInfo> {
    let node = member.node?;
    let others = members.iter().filter_map(|other| other.response.as_ref().ok());
    let mut reports = member.response.as_ref().ok().into_iter().chain(others);
    let startup_options = reports
        .find_map(|report| report.member_startup_options.get(&node))
        .filter(|startup_options| startup_options.is_printable())?;
    Some(StartInfo::of(startup_options, &member.endpoint))
}

/// Infers how a member was started if no report says so. That happens because a member forgets the startup options of
/// its peers when it restarts. The inference works for `ios dev`, the package and the Helm chart, whose members all
/// start alike.
fn infer_start_info(cluster: &Cluster, members: &[PolledMember], member: &PolledMember) -> Option<StartInfo> {
    let id = member.node?;
    let reports = members.iter().filter_map(|other| other.response.as_ref().ok());
    let other_options = reports.flat_map(|report| report.member_startup_options.values()).next();
    if let Some(options) = dev::infer_options(other_options, cluster.config.as_deref(), id, &member.endpoint) {
        return Some(StartInfo::of(&options, &member.endpoint));
    }
    let is_packaged = match other_options {
        Some(other) => ProcessManager::of(other) == ProcessManager::Systemd && other.data == package::DATA,
        None => package::is_service(cluster.config.as_deref(), Path::new(package::DATA)),
    };
    let (machine, start, stop) = match stateful_set_pod(&member.endpoint) {
        Some((kubectl, pod)) => (pod.clone(), format!("{kubectl} delete pod {pod}"), ""),
        None if is_packaged => (names::host_of(&member.endpoint).into(), package::RESTART.into(), package::STOP),
        None => return None,
    };
    let [stop, config, data, client] = [stop, package::CONFIG, package::DATA, &member.endpoint].map(str::to_owned);
    let startup_options =
        Some(StartupOptions { machine, start, stop, config, data, client }).filter(StartupOptions::is_printable)?;
    Some(StartInfo::of(&startup_options, &member.endpoint))
}

/// The members' client addresses, collected from all reports.
pub fn addresses(members: &[PolledMember]) -> impl Iterator<Item = (&NodeId, &String)> {
    members.iter().filter_map(|member| member.response.as_ref().ok()).flat_map(|report| &report.client_addresses)
}

/// Further addresses to try for the members that have not responded. They come from the reports of the other members. A
/// report has addresses from two sources: the reporting member's configuration, and the address that each peer
/// announced when it connected.
fn unqueried_addresses(members: &[PolledMember]) -> Vec<String> {
    let responders: BTreeSet<NodeId> = statuses(members).map(|status| status.node).collect();
    let reports = members.iter().filter_map(|member| member.response.as_ref().ok());
    let member_startup_options = reports
        .flat_map(|report| &report.member_startup_options)
        .map(|(node, startup_options)| (node, &startup_options.client));
    let missing = addresses(members).chain(member_startup_options.filter(|(_, address)| is_address(address))).filter(
        |(node, address)| !responders.contains(node) && members.iter().all(|member| member.endpoint != **address),
    );
    missing.map(|(_, address)| address.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Queries all endpoints concurrently, each from its own thread.
fn query_each(endpoints: Vec<String>, cluster: &Cluster) -> Vec<PolledMember> {
    iosdb_net::threads::map_concurrently(&endpoints, |address| PolledMember::send_request(address.clone(), cluster))
}

impl PolledMember {
    /// Requests the report of the member at `endpoint`.
    pub fn send_request(endpoint: String, cluster: &Cluster) -> Self {
        Self::query_with(Admin::Report.into(), endpoint, cluster)
    }

    /// Requests the report of `node`, whose own address is `endpoint`, by way of the member at `relayed_by`.
    fn query_through(relayed_by: &str, node: NodeId, endpoint: String, cluster: &Cluster) -> Self {
        let relayed = Self::query_with(Admin::Report.relay_to(node), relayed_by.to_owned(), cluster);
        Self { endpoint, relayed_by: Some(relayed_by.to_owned()), ..relayed }
    }

    fn query_with(request: Body, endpoint: String, cluster: &Cluster) -> Self {
        let mut clock = Clock::default();
        let started: Time = clock.now();
        let started_ns: u64 = unix_ns();
        let timeout = cluster.member_timeout();
        let target = cluster.at(&endpoint);
        let request = ClientRequest::new(1, request);
        let result = or_quarantine_report(send_request(target.clone(), &request, timeout), || {
            send_request_without_login(&target, &request, timeout)
        });
        let is_connected = !matches!(result, Err(RequestError::NotDelivered(_)));
        let response = match result {
            Ok(ClientResponse::Report { report, .. }) => Ok(*report),
            Ok(other) => Err(MemberError::from_response(other).into()),
            Err(error) => Err(MemberError::from(error).into()),
        };
        let latency = clock.now().since(started);
        let midpoint_ns = started_ns + latency.0 / 2;
        let clock_offset_ns =
            response.as_ref().map_or(0, |report| report.host.unix_ns.wrapping_sub(midpoint_ns) as i64);
        let node = response.as_ref().ok().map(|report| report.status.node);
        Self { endpoint, relayed_by: None, node, response, latency, clock_offset_ns, is_connected, start: None }
    }

    /// The error of the request to this member.
    pub fn error(&self) -> Option<&MemberError> {
        if let Err(ReportError::Failed(error)) = &self.response { Some(error) } else { None }
    }

    /// Whether the member runs with an empty data directory, and waits for a cluster to join.
    pub fn waits_without_data(&self) -> bool {
        matches!(self.error(), Some(MemberError::Refused(Rejection::NoData)))
    }

    /// Whether the member's data directory is known to be empty or missing.
    pub fn lacks_data(&self) -> bool {
        self.waits_without_data() || self.response.is_err() && self.start.as_ref().is_some_and(|start| start.is_blank)
    }

    pub fn quarantine(&self) -> Option<&Quarantine> {
        self.response.as_ref().ok()?.quarantine.as_ref()
    }

    pub fn manager(&self) -> Option<ProcessManager> {
        self.start.as_ref().map(StartInfo::manager)
    }

    /// Whether the endpoint responds, but is not a client port.
    pub fn has_wrong_port(&self) -> bool {
        matches!(self.error(), Some(MemberError::WrongPort(_)))
    }

    /// Whether the endpoint is reachable, but fails in a way that retries cannot fix.
    pub fn has_permanent_error(&self) -> bool {
        self.error().is_some_and(MemberError::is_permanent)
    }

    /// An error message with a hint, if the endpoint is reachable but denies this client access. Such a member must not
    /// be reported as stopped.
    pub fn access_error(&self) -> Option<String> {
        let error = self.error()?;
        Some(format!("{}: {error}; {}", self.endpoint, access_hint(error)?))
    }

    /// Requests a fresh report from this member.
    pub fn request_again(&self, cluster: &Cluster) -> Self {
        // The request names the member, because a load balancer may route each connection to a different one.
        let request = self.node.map_or(Admin::Report.into(), |node| Admin::Report.relay_to(node));
        Self::query_with(request, self.queried_address().to_owned(), cluster)
    }

    /// The address at which the report was obtained.
    pub fn queried_address(&self) -> &str {
        self.relayed_by.as_ref().unwrap_or(&self.endpoint)
    }

    fn observation(&self) -> Observation<'_> {
        Observation {
            endpoint: &self.endpoint,
            node: self.node,
            response: self.response.as_ref().map_err(|error| Silence {
                cause: self.silence_cause(),
                error: error.to_string(),
                directory: self.start.as_ref().filter(|start| start.is_local).map(|start| self.directory_state(start)),
            }),
            startup_options: self.start.as_ref().map(|start| &start.startup_options),
            latency: self.latency,
            clock_offset_ns: self.clock_offset_ns,
        }
    }

    fn silence_cause(&self) -> SilenceCause {
        let is_local = self.start.as_ref().map_or_else(|| names::is_loopback(&self.endpoint), |start| start.is_local);
        match self.error() {
            Some(error) if access_hint(error).is_some() => SilenceCause::AccessDenied,
            Some(MemberError::WrongPort(_)) => SilenceCause::WrongPort,
            Some(MemberError::Refused(Rejection::NoData)) => SilenceCause::WaitsWithoutData,
            Some(MemberError::Refused(Rejection::NotReady)) => SilenceCause::Starting,
            _ if self.is_connected => SilenceCause::Unresponsive,
            None | Some(MemberError::TimedOut) => SilenceCause::Unreachable,
            Some(_) if is_local => SilenceCause::Stopped,
            Some(_) => SilenceCause::Unreachable,
        }
    }

    fn directory_state(&self, start: &StartInfo) -> DirectoryState {
        if start.is_blank {
            DirectoryState::Blank
        } else if !self.is_connected && start.is_sealed() {
            DirectoryState::Sealed
        } else {
            DirectoryState::Present
        }
    }

    fn identity(&self) -> Option<(Option<ClusterId>, NodeId)> {
        self.status().map(|status| (status.cluster, status.node))
    }

    /// Where and as whom to run a command for this member, to be appended to a hint. Empty if the command can be run in
    /// the current shell.
    pub fn machine_suffix(&self) -> String {
        let Some(start) = &self.start else { return String::new() };
        let StartupOptions { machine, start: command, .. } = &start.startup_options;
        match start.manager() {
            ProcessManager::Systemd if !command.contains(" --user ") => format!(" as root on its machine, {machine}"),
            ProcessManager::Systemd | ProcessManager::Shell if !start.is_local => format!(" on its machine, {machine}"),
            _ => String::new(),
        }
    }

    pub fn status(&self) -> Option<&Status> {
        self.response.as_ref().ok().map(|report| &report.status)
    }

    /// The member's name, such as `n0`, or `?` if its id is unknown.
    pub fn name(&self) -> String {
        self.node.map_or_else(|| "?".to_owned(), |node| node.to_string())
    }
}

/// A member in quarantine cannot check a password, and closes the connection of a client that logs in. So after such a
/// failure, this repeats the request without a login. Only a report of a quarantine replaces the first result. The
/// member still decides whether an anonymous caller may read its report.
fn or_quarantine_report(
    result: Result<ClientResponse, RequestError>,
    send_without_login: impl FnOnce() -> Result<ClientResponse, RequestError>,
) -> Result<ClientResponse, RequestError> {
    if !matches!(result, Err(RequestError::NoResponse(MemberError::Closed))) {
        return result;
    }
    match send_without_login() {
        Ok(ClientResponse::Report { report, tag }) if report.status.role == ReportedRole::Quarantined => {
            Ok(ClientResponse::Report { report, tag })
        }
        _ => result,
    }
}

/// The text of an error without its errno.
fn without_errno(error: &MemberError) -> String {
    let text = error.to_string();
    text.split_once(" (os error ").map_or_else(|| text.clone(), |(message, _)| message.to_lowercase())
}

/// What `members` show, as the input of a diagnosis.
pub fn observations(members: &[PolledMember]) -> Observations<'_> {
    Observations { members: members.iter().map(PolledMember::observation).collect(), ..Observations::default() }
}

fn reports(members: &[PolledMember]) -> impl Iterator<Item = &Report> + Clone {
    members.iter().filter_map(|member| member.response.as_ref().ok())
}

/// The member that has sent `report`.
fn sender<'a>(members: &'a [PolledMember], report: &Report) -> Option<&'a PolledMember> {
    members.iter().find(|member| member.response.as_ref().is_ok_and(|own| std::ptr::eq(own, report)))
}

/// The statuses of all members that responded.
pub fn statuses(members: &[PolledMember]) -> impl Iterator<Item = &Status> {
    members.iter().filter_map(PolledMember::status)
}

/// Whether the members are applications that embed the engine with their own service. Commands of the store's server,
/// such as `ios serve`, do not apply to them.
pub fn is_embedded(members: &[PolledMember]) -> bool {
    members.iter().any(|member| member.response.as_ref().is_ok_and(|report| report.service_versions.is_some()))
}

/// Whether `member` is configured with etcd's flags. If it is not known how the member was started, the other members
/// decide.
pub fn uses_etcd_flags(member: &PolledMember, members: &[PolledMember]) -> bool {
    let has_flags = |member: &PolledMember| member.start.as_ref().map(StartInfo::has_etcd_flags);
    has_flags(member).unwrap_or_else(|| members.iter().any(|other| has_flags(other) == Some(true)))
}

/// The leader of `cluster`. If several members claim to lead, the one with the highest view.
pub fn leader_of(members: &[PolledMember], cluster: ClusterId) -> Option<&PolledMember> {
    sender(members, diagnosis::leader_of(reports(members), cluster)?)
}

/// The leader. If the members belong to different clusters, this is the leader of the cluster with the most members.
pub fn leader(members: &[PolledMember]) -> Option<&PolledMember> {
    sender(members, diagnosis::leader(reports(members))?)
}

/// The role and the zone of a member, even of one that does not respond, according to the leader or else the newest
/// report.
pub fn placement(members: &[PolledMember], node: NodeId) -> Option<Placement> {
    diagnosis::newest_report(reports(members))?.placement(node)
}

pub fn is_reader(members: &[PolledMember], node: NodeId) -> bool {
    placement(members, node).is_some_and(|placement| placement.role == iosdb_core::ConfiguredRole::Reader)
}

/// Member names separated by commas, for use in a sentence or an option.
pub fn member_names(nodes: NodeSet) -> String {
    nodes.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{member, unresponsive_member};

    #[test]
    fn a_quarantine_is_reported_although_the_login_fails() {
        let closed = || Err(RequestError::NoResponse(MemberError::Closed));
        let report_with = |role| {
            let report = member(1, |report| report.status.role = role).response.unwrap();
            Ok(ClientResponse::Report { tag: 1, report: Box::new(report) })
        };
        assert!(or_quarantine_report(closed(), || report_with(ReportedRole::Quarantined)).is_ok());
        assert!(or_quarantine_report(closed(), || report_with(ReportedRole::Follower)).is_err());
        let timed_out = Err(RequestError::NoResponse(MemberError::TimedOut));
        assert!(or_quarantine_report(timed_out, || panic!("a hung member must not be queried twice")).is_err());
    }

    #[test]
    fn a_skipped_endpoint_is_checked_or_returned() {
        let mut members = vec![member(0, |_| ())];
        let late_members = vec![member(0, |_| ()), member(1, |_| ()), unresponsive_member(2)];
        assert_eq!(add_late_members(&mut members, late_members), ["127.0.0.1:8082"]);
        assert_eq!(Vec::from_iter(members.iter().map(PolledMember::name)), ["n0", "n1"]);
    }
}
