//! One run with faults, from the start of the cluster to the verdict.

use crate::{
    arguments::ChaosOptions,
    backups, clock_faults, data_faults,
    deployment::Deployment,
    disk_faults,
    load::Observations,
    lock_rules::{FaultWindow, LockAndLeaseRecords},
    lost_disk, members, network_faults,
    outcome::{FaultOutcome, RunError, violation},
    overload_faults,
    plan::{Fault, Plan},
    procedures, process_faults,
    report::{FaultRecord, Report, RunVerdict, check_history, format_seconds},
    soak::{FAULTS_PER_RUN, ResourceRecorder},
    test_cluster::TestCluster,
    upgrade,
};
use iosdb::{
    exit::{CommandError, Exit},
    options::Global,
    output::print_notice,
    temp_dir,
};
use iosdb_core::{Nanos, Revision, Time};
use iosdb_net::clock::unix_ns;
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use rustix::process::Signal;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The longest time for which a slow network accompanies another fault. It is limited because a member falls behind
/// while its link has less bandwidth than the load needs, and some procedures wait for a response from every member.
const SLOW_NETWORK_MAX: Nanos = Nanos::secs(15);

/// Small segments and frequent snapshots, so that even a short run creates many segments and snapshots. The setting
/// `disk` is fixed, so that the quota does not shrink when a member moves to a small disk.
const SETTINGS: &str = "\
[node]
disk = \"1GiB\"
participant_read = true
snapshot_interval = 3000

[journal]
segment_bytes = 1048576
segment_records = 1024
";

/// Runs `ios-chaos` and prints its report. The exit code is [`Exit::Error`] unless all checks succeeded.
pub fn run(global: &Global, chaos: &ChaosOptions) -> Result<Exit, CommandError> {
    let seed = chaos.seed.unwrap_or_else(|| ChaCha8Rng::seed_from_u64(unix_ns()).random_range(0..1_000_000));
    let root = create_run_directory(chaos)?;
    print_notice(format_args!("chaos with seed {seed}, {} members, in {}", chaos.nodes, root.display()));
    let mut cluster = match set_up(chaos, seed, &root) {
        Ok(cluster) => cluster,
        Err(RunError::Failed(error)) => return Err(error),
        Err(RunError::Stopped) => return Ok(Exit::Error),
        Err(RunError::Violation(reason)) => {
            return Err(CommandError::new(Exit::Error, format!("{reason}; see {}", root.display())));
        }
    };
    let began_at = cluster.now();
    let mut injections = Vec::new();
    let mut injection_result = inject_faults(chaos, &mut cluster, &mut injections);
    if injection_result.is_ok() && chaos.previous.is_some() {
        injection_result = upgrade::finish_upgrade(&mut cluster);
    }
    let report = finish_and_report(chaos, seed, cluster, began_at, injections, injection_result)?;
    report.print(global)?;
    if report.saved_directory.is_none() {
        fs::remove_dir_all(&root)
            .map_err(|error| CommandError::system(&format!("remove {}", root.display()), error))?;
    }
    Ok(if report.verdict == RunVerdict::Ok { Exit::Ok } else { Exit::Error })
}

/// Creates the directory for data, logs and the history. An existing one must be empty.
fn create_run_directory(chaos: &ChaosOptions) -> Result<PathBuf, CommandError> {
    let Some(root) = &chaos.dir else { return temp_dir::create(&std::env::temp_dir(), "ios-chaos") };
    let directory_error = |error| CommandError::system(&format!("use {}", root.display()), error);
    fs::create_dir_all(root).map_err(directory_error)?;
    if fs::read_dir(root).map_err(directory_error)?.next().is_some() {
        let message = format!("{} is not empty; name a new directory for this run", root.display());
        return Err(CommandError::new(Exit::Usage, message));
    }
    root.canonicalize().map_err(directory_error)
}

/// Starts the relay (a TCP proxy between the members), the members and, once there is a leader, the clients.
fn set_up(chaos: &ChaosOptions, seed: u64, root: &Path) -> Result<TestCluster, RunError> {
    let (members, relay, deployment) = if chaos.deployed {
        let (members, relay, deployment) = Deployment::start(root, chaos, seed)?;
        (members, relay, Some(deployment))
    } else {
        let (mut members, relay) = members::prepare(&chaos.first_binary()?, root, chaos.nodes, SETTINGS, seed)?;
        members.start()?;
        (members, relay, None)
    };
    let mut cluster = TestCluster::new(chaos, members, relay, deployment, seed)?;
    cluster.await_first_leader()?;
    if chaos.previous.is_some() {
        upgrade::begin_at_previous_version(&mut cluster)?;
    }
    if chaos.deployed {
        backups::start_load(&mut cluster)?;
    } else {
        cluster.start_load(Revision(1))?;
    }
    Ok(cluster)
}

/// Injects one fault after the other, until the time is up or the plan is finished.
fn inject_faults(
    chaos: &ChaosOptions,
    cluster: &mut TestCluster,
    injections: &mut Vec<FaultRecord>,
) -> Result<(), RunError> {
    let mut plan = Plan::new(&chaos.faults, chaos.cycles);
    let started_at = cluster.now();
    cluster.await_recovery()?;
    while chaos.cycles.is_some() || cluster.now() < started_at + chaos.length {
        let Some(fault) = plan.next(&mut cluster.rng) else { break };
        let began_at = cluster.now();
        print_notice(format_args!("{:>8}  {fault}", format_seconds(began_at.since(started_at))));
        let outcome = inject(fault, cluster)?;
        cluster.relay.heal();
        cluster.heal_at = Time::NEVER;
        cluster.await_recovery()?;
        if chaos.deployed {
            cluster.deployment().check_archiver()?;
            procedures::await_no_diagnostics(cluster)?;
        }
        let recovered_at = cluster.now();
        let outcome_text = match &outcome {
            FaultOutcome::TookEffect(proof) => proof.clone(),
            FaultOutcome::NoEffect(reason) => format!("without effect: {reason}"),
            FaultOutcome::Skipped(reason) => format!("skipped: {reason}"),
        };
        print_notice(format_args!("{:>8}  {fault:13} {outcome_text}", format_seconds(recovered_at.since(started_at))));
        injections.push(FaultRecord { fault, began_at, recovered_at, outcome });
        if chaos.soak {
            cluster.wait((began_at + Nanos(chaos.length.0 / FAULTS_PER_RUN)).since(recovered_at))?;
        }
    }
    Ok(())
}

/// Injects one fault and ends it. In half of the cases, a fault such as a kill is combined with a slow network.
fn inject(fault: Fault, cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    if fault.suits_a_slow_network() && cluster.rng.random_bool(0.5) {
        network_faults::slow_all_links(cluster);
        cluster.heal_at = cluster.now() + SLOW_NETWORK_MAX;
    }
    match fault {
        Fault::Kill => process_faults::kill(cluster),
        Fault::KillAll => process_faults::kill_all(cluster),
        Fault::Pause => process_faults::pause(cluster),
        Fault::Stop => process_faults::stop(cluster),
        Fault::Partition => network_faults::partition(cluster),
        Fault::OneWay => network_faults::one_way(cluster),
        Fault::NetworkStall => network_faults::stall(cluster),
        Fault::SlowNetwork => network_faults::slow_network(cluster),
        Fault::ConnectionReset => network_faults::reset(cluster),
        Fault::BitFlip => data_faults::flip_bits(cluster),
        Fault::LostSegment => data_faults::lost_segment(cluster),
        Fault::OldCopy => data_faults::old_copy(cluster),
        Fault::EmptyDirectory => data_faults::empty_directory(cluster),
        Fault::LostDisk => lost_disk::lost_disk(cluster),
        Fault::FullDisk => disk_faults::full_disk(cluster),
        Fault::DiskError => disk_faults::disk_error(cluster),
        Fault::StuckSync => disk_faults::stuck_sync(cluster),
        Fault::ClockJump => clock_faults::clock_jump(cluster),
        Fault::Burst => overload_faults::burst(cluster),
        Fault::NarrowLink => overload_faults::narrow_link(cluster),
        Fault::SlowDisk => overload_faults::slow_disk(cluster),
        Fault::ClonedMachine => data_faults::cloned_machine(cluster),
        Fault::ZeroedLogTail => data_faults::zero_log_tail(cluster),
        Fault::BitRot => data_faults::bit_rot(cluster),
        Fault::WrongDate => clock_faults::wrong_date(cluster),
        Fault::KillArchiver => backups::kill_archiver(cluster),
        Fault::RollingRestart => procedures::rolling_restart(cluster),
        Fault::Transfer => procedures::transfer_leadership(cluster),
        Fault::ReplaceDisk => lost_disk::replace_disk(cluster),
        Fault::ChangeMembers => procedures::change_members(cluster),
        Fault::RenewCertificates => procedures::renew_certificates(cluster),
        Fault::ChangeAuthorities => procedures::change_authorities(cluster),
        Fault::ChangePassword => procedures::change_password(cluster),
        Fault::RestoreBackup => backups::restore_backup(cluster),
        Fault::RestoreArchive => backups::restore_archive(cluster),
        Fault::Doctor => procedures::check_doctor(cluster),
    }
}

/// Stops the load, checks the history and the members, and returns the report.
fn finish_and_report(
    chaos: &ChaosOptions,
    seed: u64,
    mut cluster: TestCluster,
    began_at: Time,
    injections: Vec<FaultRecord>,
    injection_result: Result<(), RunError>,
) -> Result<Report, CommandError> {
    let duration = cluster.now().since(began_at);
    cluster.relay.heal();
    let soak = cluster.recorder.as_ref().map(|recorder| recorder.report(cluster.members.root())).transpose()?;
    if cluster.load.is_running() {
        cluster.finish_load(injection_result.is_err())?;
    }
    let checked: Result<Vec<_>, _> = cluster.finished_loads.iter().map(check_client_history).collect();
    let (linearizability, mut verdict) = match checked {
        Ok(sentences) => (sentences.join("\nafter a restore: "), RunVerdict::Ok),
        Err(reason) => ("see the verdict".to_owned(), RunVerdict::Violation(reason)),
    };
    // A Kubernetes client that sees a violation exits early, and `injection_result` only reports that exit. So the
    // client's own error takes precedence.
    let injection_result = cluster
        .finished_loads
        .iter()
        .try_for_each(|load| load.kubernetes.clone().map_err(violation))
        .and(injection_result);
    if verdict == RunVerdict::Ok {
        verdict = match injection_result.and_then(|()| check_all_and_stop(&mut cluster, &injections)) {
            Ok(()) => RunVerdict::Ok,
            Err(RunError::Violation(reason)) => RunVerdict::Violation(reason),
            Err(RunError::Stopped) => RunVerdict::Stopped,
            Err(RunError::Failed(error)) => return Err(error),
        };
    }
    let root = cluster.members.root().to_owned();
    let loads = || cluster.finished_loads.iter();
    let mut locks_and_leases = LockAndLeaseRecords::default();
    loads().flat_map(|load| load.locks_and_leases.clone()).for_each(|records| locks_and_leases.merge(records));
    let mut report = Report {
        seed,
        nodes: chaos.nodes,
        duration,
        faults: chaos.faults.0.clone(),
        injections,
        counts: loads().map(|load| load.counts).sum(),
        longest_gap: loads().map(|load| load.longest_gap).max().unwrap_or_default(),
        longest_recovery: cluster.longest_recovery,
        write_once_keys: loads().map(|load| load.write_once_keys).sum(),
        watched_changes: loads().flat_map(|load| &load.watched).map(|watched| watched.changes.len()).sum(),
        locks_and_leases: locks_and_leases.counts(),
        linearizability,
        soak,
        versions: cluster.versions.as_ref().map(|versions| versions.summary),
        verdict,
        saved_directory: chaos.dir.is_some().then(|| root.clone()),
    };
    // A run in which no fault took effect has tested nothing, so it fails even without `--require-all`.
    let ineffective = report.ineffective_faults();
    let lacks_faults =
        if chaos.require_all { !ineffective.is_empty() } else { ineffective.len() == report.faults.len() };
    if report.verdict == RunVerdict::Ok && lacks_faults {
        report.verdict = RunVerdict::Incomplete(ineffective.join("; "));
    }
    if report.verdict == RunVerdict::Ok && report.versions.is_some_and(|versions| versions.mixed_recoveries == 0) {
        report.verdict = RunVerdict::Unmixed;
    }
    if matches!(report.verdict, RunVerdict::Violation(_)) {
        report.saved_directory = Some(root.clone());
    }
    if report.saved_directory.is_some() {
        for (restores, load) in loads().enumerate() {
            let path =
                root.join(if restores == 0 { "history.jsonl".into() } else { format!("history-{restores}.jsonl") });
            let written = fs::write(&path, load.history.to_string());
            written.map_err(|error| CommandError::system(&format!("write {}", path.display()), error))?;
        }
    }
    Ok(report)
}

/// Checks the history of the clients. The check is skipped if the watches have reported a violation: the changes that
/// the watches saw are needed to remove the effects of the lock and lease clients from the history.
fn check_client_history(observations: &Observations) -> Result<String, String> {
    if let Err(reason) = &observations.watched {
        return Ok(format!("not checked: {reason}"));
    }
    print_notice(format_args!("checking {} operations", observations.history.operations().len()));
    check_history(&observations.history)
}

/// Checks the loads and the archive, that all members reach the same state, and that they stop gracefully.
fn check_all_and_stop(cluster: &mut TestCluster, injections: &[FaultRecord]) -> Result<(), RunError> {
    cluster.finished_loads.iter().try_for_each(|observations| check_load(observations, injections))?;
    if cluster.deployment.is_some() {
        backups::check_archive(cluster)?;
        cluster.deployment().stop_archiver(Signal::TERM)?;
    }
    cluster.await_agreement()?;
    cluster.members.ids().try_for_each(|id| cluster.stop(id))?;
    cluster.recorder.iter().try_for_each(ResourceRecorder::check_growth)
}

/// Checks that no acknowledged write is lost, and that watches, locks and leases have kept their guarantees.
fn check_load(observations: &Observations, injections: &[FaultRecord]) -> Result<(), RunError> {
    if !observations.lost_keys.is_empty() {
        return Err(RunError::Violation(format!(
            "acknowledged writes are lost: {}",
            observations.lost_keys.join(", ")
        )));
    }
    let watched = observations.watched.as_ref();
    let locks_and_leases = observations.locks_and_leases.as_ref();
    let watched = watched.map_err(|reason| RunError::Violation(reason.clone()))?;
    let locks_and_leases = locks_and_leases.map_err(|reason| RunError::Violation(reason.clone()))?;
    let fault_windows = injections.iter().map(|injection| FaultWindow {
        from: injection.began_at,
        until: injection.recovered_at,
        is_clock_fault: injection.fault == Fault::ClockJump,
    });
    locks_and_leases.check(watched, &fault_windows.collect::<Vec<_>>()).map_err(RunError::Violation)
}
