//! `ios-chaos costly`: a limited user and an unauthenticated client attack three members that have default settings and
//! little memory.
//!
//! In each round, the limited user builds a hostile state. She then sends a batch of copies of one of the worst
//! requests that the search has found, and batches of random other requests. The unauthenticated client only sends
//! batches. Meanwhile another user refreshes a lease, which must not expire.

use crate::{cgroup::Cgroup, costly_tls, steps::longest_step_us};
use clap::Args;
use iosdb::{
    TempDir,
    exit::{CommandError, Exit},
    options::{Format, Global, parse_positive_duration},
    output::print_line,
    own_path,
};
use iosdb_chaos::{
    Caller, Case, Effect, EncodedRequest, Ports, Sender, StateBuilder, StateParameters, User, add_users, pause,
    worst_cases,
};
use iosdb_core::{
    LeaseId, Nanos, Time, View,
    message::{Admin, ClientResponse, Status},
    permissions::UserLimits,
    units,
};
use iosdb_harness::{Addresses, LocalCluster, MemberProcess, unique_loopback_address};
use iosdb_net::clock::Clock;
use iosdb_server::raise_file_limit;
use iosdb_store::{List, Operation, encode_list};
use rand::{SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use std::{
    fs, io,
    num::NonZeroU32,
    os::unix::process::CommandExt,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

const START_TIMEOUT: Nanos = Nanos::secs(120);
const METRICS_PORT: u16 = 7500;
/// The limits that `docs/operations/users.md` suggests.
const LIMITS: UserLimits = UserLimits {
    requests_per_second: NonZeroU32::new(1000),
    watches: NonZeroU32::new(100),
    leases: NonZeroU32::new(100),
};
/// Bytes of the quota for each unit of a state's size. States fill most of the quota.
const QUOTA_BYTES_PER_UNIT: u64 = 480;
/// The numbers of copies in a batch. The largest is just within the user's rate limit.
const BATCH_SIZES: [usize; 3] = [8, 128, 900];
/// How long a sender waits for the responses to a batch.
const BATCH_TIMEOUT: Nanos = Nanos::secs(1);
const TICK: Nanos = Nanos::millis(10);
const LEASE: LeaseId = LeaseId(1 << 40);
const LEASE_TTL: Nanos = Nanos::secs(5);

#[derive(Args, Clone, Debug)]
pub struct CostlyOptions {
    /// Memory of each member's cgroup
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = units::size)]
    memory: u64,
    /// Quota of the limited user. The user's data and requests grow with the quota
    #[arg(long, value_name = "SIZE", default_value = "10MiB", value_parser = units::size)]
    quota: u64,
    /// Give the user only a quota, and no limits on requests, watches and leases
    #[arg(long)]
    no_limits: bool,
    /// How long to send requests
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = parse_positive_duration)]
    length: Nanos,
    /// How long to attack the TLS ports of another cluster beforehand. This needs `openssl`
    #[arg(long = "tls-for", value_name = "TIME", default_value = "30s", value_parser = parse_positive_duration)]
    tls_length: Nanos,
    /// Stop after the attacks on TLS, which do not need root
    #[arg(long)]
    only_tls: bool,
    /// Fail if one step of a member's event loop takes more CPU time than this
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = parse_positive_duration)]
    step_at_most: Nanos,
    /// Seed for the random requests and for the members that receive them
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
    /// The binary that the members run [default: this binary]
    #[arg(long, value_name = "PATH")]
    ios: Option<PathBuf>,
    /// Directory for the data of the temporary cluster; a subdirectory is created and removed
    #[arg(long, value_name = "DIR", default_value = ".")]
    data: PathBuf,
}

fn now() -> Time {
    Clock::default().now()
}

fn ports(member: &MemberProcess) -> Ports {
    Ports { client: member.client, metrics: (member.client.ip(), METRICS_PORT).into() }
}

pub fn costly(global: &Global, options: &CostlyOptions) -> Result<Exit, CommandError> {
    raise_file_limit(4096);
    let binary = options.ios.clone().map_or_else(own_path, Ok)?;
    costly_tls::run(&binary, &options.data, options.tls_length, options.step_at_most)?;
    if options.only_tls {
        return Ok(Exit::Ok);
    }
    let groups = (0..3).map(|id| Cgroup::create(&format!("n{id}"), options.memory)).collect::<io::Result<Vec<_>>>();
    let groups = groups.map_err(|error| CommandError::system("create a cgroup, which needs root", error))?;
    let directory = TempDir::create(&options.data)?;
    let addresses = [(); 3].map(|()| Addresses::on_host(unique_loopback_address()));
    let mut cluster = LocalCluster::prepare(&binary, directory.path(), "", &addresses)?;
    restart_members(&mut cluster, &groups)?;
    cluster.await_leader(START_TIMEOUT)?;
    let members: Vec<Ports> = cluster.members().iter().map(ports).collect();
    let failed = |error| CommandError::system("prepare the users", error);
    let limits = if options.no_limits { UserLimits::default() } else { LIMITS };
    add_users(members[0], options.quota, limits).map_err(failed)?;
    let root = Sender::new(Caller::Root, members[0]).map_err(failed)?;
    let statuses = || members.iter().filter_map(|member| query_member_status(&root, *member)).collect::<Vec<_>>();
    let view = |statuses: &[Status]| statuses.iter().map(|status| status.view).max().unwrap_or(View::ZERO);

    let mut report = Report::default();
    let before = statuses();
    run_attackers(&cluster, options, &mut report).map_err(failed)?;
    let after = statuses();
    report.violations.extend(cluster.check().err().map(|error| error.to_string()));
    report.require(after.len() == members.len(), "a member does not respond");
    report.require(view(&after) <= view(&before), "there was an election");

    restart_members(&mut cluster, &groups)?;
    let applied = after.iter().map(|status| status.applied).max();
    let deadline = now() + START_TIMEOUT;
    let has_recovered = |status: &&Status| status.leader.is_some() && Some(status.applied) >= applied;
    let all_recovered = || statuses().iter().filter(has_recovered).count() == members.len();
    while !all_recovered() && cluster.check().is_ok() && now() < deadline {
        pause(Nanos::millis(200));
    }
    report.require(all_recovered(), "not all members restart");
    report.record_peak_memory(&cluster);
    report.step_us = cluster.members().iter().filter_map(longest_step_us).max();
    report.require(report.step_us.is_some(), "the members logged no long step: the load is too light to tell");
    report.require(report.step_us <= Some(options.step_at_most.0 / 1000), "a step took too long");
    report.finish(global)
}

/// Kills the running members, and starts all members in their cgroups.
fn restart_members(cluster: &mut LocalCluster, groups: &[Cgroup]) -> Result<(), CommandError> {
    cluster.ids().for_each(|id| _ = cluster.get_mut(id).kill());
    for (id, group) in cluster.ids().zip(groups) {
        let member = cluster.get_mut(id);
        let mut command = group.wrap(member.serve_command().args(["--log", "info,steps=debug"]));
        member.spawn(command.env("IOS_METRICS", ports(member).metrics.to_string()).process_group(0))?;
    }
    Ok(())
}

fn query_member_status(root: &Sender, member: Ports) -> Option<Status> {
    let mut exchange = root.prepare(member, &EncodedRequest::Message(Admin::Status.into()), 1).ok()?;
    exchange.await_responses().ok()?;
    if let ClientResponse::Status { status, .. } = exchange.responses.pop()? { Some(*status) } else { None }
}

/// Runs both attackers. This thread refreshes the lease and monitors the members' memory, until the time is up or a
/// member exits.
fn run_attackers(cluster: &LocalCluster, options: &CostlyOptions, report: &mut Report) -> io::Result<()> {
    let members: Vec<Ports> = cluster.members().iter().map(ports).collect();
    let mut holder = User::new(Some("bob"), members[0])?;
    holder.write(&[Operation::Grant { lease: LEASE, ttl: LEASE_TTL }])?;
    let end = now() + options.length;
    let lease = encode_list(&[LEASE]);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let members = &members;
        let is_over = &is_over;
        let attackers = [Caller::Limited, Caller::Unauthenticated]
            .map(|caller| scope.spawn(move || Attacker::run(caller, members, options, is_over)));
        while now() < end && report.record_peak_memory(cluster) {
            let start = now();
            // A single refresh may fail. The check is whether the lease still exists at the end.
            let _ = holder.write(&[Operation::Refresh { leases: List::new(&lease) }]);
            report.slowest_refresh_latency = report.slowest_refresh_latency.max(now().since(start));
            pause(Nanos::secs(1));
        }
        is_over.store(true, Relaxed);
        let revoked = holder.write(&[Operation::Revoke { lease: LEASE }]);
        report.violations.extend(revoked.err().map(|error| format!("another user lost a lease: {error}")));
        for (load, attacker) in report.loads.iter_mut().zip(attackers) {
            *load = attacker.join().expect("an attacker does not panic")?;
        }
        report.require(report.loads[0].successes > 0, "no request of the limited user succeeded");
        Ok(())
    })
}

#[derive(Clone, Copy, Default)]
struct AttackCounts {
    batches: usize,
    successes: usize,
}

struct Attacker<'a> {
    sender: Sender,
    members: &'a [Ports],
    rng: ChaCha8Rng,
    load: AttackCounts,
}

impl<'a> Attacker<'a> {
    fn run(
        caller: Caller,
        members: &'a [Ports],
        options: &CostlyOptions,
        is_over: &AtomicBool,
    ) -> io::Result<AttackCounts> {
        let rng = ChaCha8Rng::seed_from_u64(options.seed ^ caller as u64);
        let mut attacker =
            Self { sender: Sender::new(caller, members[0])?, members, rng, load: AttackCounts::default() };
        let is_own = |case: &Case| case.caller == caller;
        let cases: Vec<Case> = Case::all().into_iter().filter(is_own).collect();
        let worst_cases = worst_cases();
        let size = (options.quota / QUOTA_BYTES_PER_UNIT) as usize;
        let mut builder = (caller == Caller::Limited).then(|| StateBuilder::new(members[0], size)).transpose()?;
        for (state, case) in
            worst_cases.iter().filter(|(_, case)| is_own(case)).cycle().take_while(|_| !is_over.load(Relaxed))
        {
            // The user's limits may reject a part of the state. The attack continues with the part that was built.
            if let Some(Err(error)) =
                builder.as_mut().map(|builder| builder.clear().and_then(|()| builder.build(state)))
            {
                tracing::info!(state = state.name, %error, "incomplete state");
            }
            let parameters = builder.as_ref().map_or(StateParameters::new(size), |builder| builder.parameters.clone());
            attacker.send(*case, &parameters, BATCH_SIZES[2], state.name);
            for copies in BATCH_SIZES {
                let case = *cases.choose(&mut attacker.rng).expect("every caller has cases");
                attacker.send(case, &parameters, copies, state.name);
            }
        }
        Ok(attacker.load)
    }

    fn send(&mut self, case: Case, parameters: &StateParameters, copies: usize, state: &str) {
        let member = *self.members.choose(&mut self.rng).expect("there are members");
        let mut exchange = match self.sender.prepare(member, &case.request.encode(parameters, case.shape), copies) {
            Ok(exchange) => exchange,
            Err(error) => {
                tracing::info!(%case, %error, "not sent");
                return pause(BATCH_TIMEOUT);
            }
        };
        let start = now();
        let waits = case.request.effect == Effect::Waits;
        let mut last_transfer_at = start;
        while now().since(start) < BATCH_TIMEOUT {
            let is_done =
                if waits { now().since(last_transfer_at) > TICK.times(20) } else { exchange.has_all_responses() };
            if exchange.run_iteration() {
                last_transfer_at = now();
            } else if is_done {
                break;
            }
            pause(TICK);
        }
        tracing::info!(state, %case, copies, exchange.successes, exchange.rejection, "sent");
        self.load =
            AttackCounts { batches: self.load.batches + 1, successes: self.load.successes + exchange.successes };
    }
}

#[derive(Default)]
struct Report {
    /// The load that the limited user and the unauthenticated client have generated, in this order.
    loads: [AttackCounts; 2],
    /// The peak resident memory of each member. The cgroup's own peak says little, because it includes the page cache.
    peak_mib: [u64; 3],
    step_us: Option<u64>,
    /// The slowest refresh of the other user's lease.
    slowest_refresh_latency: Nanos,
    violations: Vec<String>,
}

impl Report {
    fn require(&mut self, holds: bool, violation: &str) {
        self.violations.extend((!holds).then(|| violation.to_owned()));
    }

    /// Updates the peak memory of each member. Returns whether all members are alive.
    fn record_peak_memory(&mut self, cluster: &LocalCluster) -> bool {
        cluster
            .members()
            .iter()
            .zip(&mut self.peak_mib)
            .all(|(member, peak)| peak_memory(member).inspect(|bytes| *peak = (bytes >> 20).max(*peak)).is_some())
    }

    fn finish(self, global: &Global) -> Result<Exit, CommandError> {
        let Self { loads: [user, unauthenticated], peak_mib, step_us, slowest_refresh_latency, violations } = self;
        let refresh_ms = slowest_refresh_latency.0 / 1_000_000;
        if global.output == Some(Format::Json) {
            print_line(json!({
                "user_batches": user.batches, "user_successes": user.successes,
                "unauthenticated_batches": unauthenticated.batches,
                "peak_mib": peak_mib, "step_us": step_us, "refresh_ms": refresh_ms, "violations": violations,
            }))?;
        } else {
            let step = step_us.map_or("not known".to_owned(), |us| format!("{} ms of CPU time", us / 1000));
            print_line(format!(
                "batches: {} of the limited user, with {} successful replies; {} of the unauthenticated client\n\
                 peak memory of the members: {peak_mib:?} MiB\n\
                 longest step: {step}\n\
                 slowest refresh of another user's lease: {refresh_ms} ms",
                user.batches, user.successes, unauthenticated.batches
            ))?;
        }
        if violations.is_empty() {
            Ok(Exit::Ok)
        } else {
            Err(CommandError::new(Exit::Unhealthy, violations.join("; ")))
        }
    }
}

/// The peak resident memory of a member in bytes. `None` once its process has exited.
pub fn peak_memory(member: &MemberProcess) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", member.pid()?.as_raw_nonzero())).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kb| kb << 10)
}
