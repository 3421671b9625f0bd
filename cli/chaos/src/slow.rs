//! `ios-chaos slow`: checks that clusters with default settings work although all their links, or all their disks, are
//! slow.

use crate::{access::Access, members, slow_disk::SlowDisks};
use iosdb::{
    TempDir,
    exit::{CommandError, Exit},
    output::print_line,
    own_path,
};
use iosdb_core::Nanos;
use iosdb_gateway::messages::etcdserverpb::{PutRequest, PutResponse};
use iosdb_harness::LocalCluster;
use iosdb_net::clock::Clock;
use rustix::process::Signal;
use std::{fmt::Display, ops::RangeInclusive, time::Duration};

/// The time limit for each step while the cluster is slow. It is sized for the first start, which needs the most syncs.
const SLOW_STEP_MAX: Nanos = Nanos::secs(240);
const FAST_FAILOVER_MAX: Nanos = Nanos::secs(4);

/// Checks all cases in parallel, because the clusters mostly wait.
pub fn run() -> Result<Exit, CommandError> {
    // Each case is the number of members, the round-trip time in seconds, and the duration of a sync in seconds.
    let cases = [(3, 2, 0), (5, 2, 0), (3, 0, 5), (5, 0, 5)];
    std::thread::scope(|scope| {
        let runs = cases.map(|(nodes, round_trip, sync)| {
            scope.spawn(move || check_case(nodes, Nanos::secs(round_trip), Nanos::secs(sync)))
        });
        runs.into_iter().try_for_each(|run| run.join().expect("a check does not panic"))
    })?;
    Ok(Exit::Ok)
}

fn check_case(nodes: u8, round_trip: Nanos, sync: Nanos) -> Result<(), CommandError> {
    let name = |step| format!("{nodes} members, round trips of {round_trip}, syncs of {sync}: {step}");
    // A step also has a minimum duration, because a faster step would show that the delay has no effect.
    let allowed = round_trip + sync..=SLOW_STEP_MAX;
    let directory = TempDir::create(&std::env::temp_dir())?;
    let (mut members, relay) = members::prepare(&own_path()?, directory.path(), nodes, "", 0)?;
    let disks =
        SlowDisks::prepare(directory.path(), members.ids()).map_err(|reason| CommandError::new(Exit::Error, reason))?;
    relay.delay(Nanos(round_trip.0 / 2));
    disks.delay_syncs(sync)?;
    members.ids().try_for_each(|id| members.get_mut(id).start(&[], &disks.environment(id)))?;
    let leader = run_timed_step(&name("start"), &allowed, || members.await_leader(SLOW_STEP_MAX))?;
    for id in [leader, (leader + 1) % nodes] {
        let access = access_to(&members, id);
        let store = access.store(SLOW_STEP_MAX)?;
        run_timed_step(&name("write"), &allowed, || store.put("key", ""))?;
        run_timed_step(&name("write of etcd"), &allowed, || -> Result<PutResponse, _> {
            let mut connection = access.etcd()?;
            connection.set_timeout(SLOW_STEP_MAX);
            connection.call("/etcdserverpb.KV/Put", &PutRequest { key: "key".into(), ..Default::default() })
        })?;
    }
    check_failover(&name("failover"), &allowed, &mut members)?;
    relay.heal();
    disks.delay_syncs(Nanos::ZERO)?;
    #[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
    std::thread::sleep(Duration::from_secs(60));
    check_failover(&name("failover after a quick minute"), &(Nanos::ZERO..=FAST_FAILOVER_MAX), &mut members)
}

/// Pauses the leader until a write succeeds. Its connections stay open, so only a timeout reveals the failure.
fn check_failover(name: &str, allowed: &RangeInclusive<Nanos>, members: &mut LocalCluster) -> Result<(), CommandError> {
    let leader = members.await_leader(*allowed.end())?;
    let store = access_to(members, (leader + 1) % members.ids().end).store(SLOW_STEP_MAX)?;
    members.get(leader).signal(Signal::STOP)?;
    run_timed_step(name, allowed, || store.put("key", ""))?;
    Ok(members.get(leader).signal(Signal::CONT)?)
}

fn access_to(members: &LocalCluster, id: u8) -> Access {
    Access::new(vec![members.get(id).client.to_string()], None)
}

/// Runs `step` and prints its duration. Fails if the step fails, or if its duration is outside `allowed`.
fn run_timed_step<T, E: Display>(
    name: &str,
    allowed: &RangeInclusive<Nanos>,
    step: impl FnOnce() -> Result<T, E>,
) -> Result<T, CommandError> {
    let mut clock = Clock::default();
    let started = clock.now();
    let result = step();
    let elapsed = clock.now().since(started);
    print_line(format!("{name}: {:.1?}", Duration::from(elapsed)))?;
    let reason = match result {
        Ok(value) if allowed.contains(&elapsed) => return Ok(value),
        Ok(_) => format!("it must take from {} to {}", allowed.start(), allowed.end()),
        Err(error) => error.to_string(),
    };
    Err(CommandError::new(Exit::Unhealthy, format!("{name}: {reason}")))
}
