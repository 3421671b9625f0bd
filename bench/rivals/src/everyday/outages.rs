//! Measures how long a new cluster takes to accept its first write, and to accept writes again after losing its leader.

use super::{
    client::with_timeout,
    deployment::{Deployment, key},
    matrix::{Contender, Fault, Role, Row},
    report::Results,
};
use crate::{BoxError, cluster::Paths, network::Network};
use std::time::Duration;
use tokio::{
    task::JoinSet,
    time::{Instant, interval, sleep},
};

const ATTEMPT_INTERVAL: Duration = Duration::from_millis(10);

pub async fn measure(rounds: u32, paths: &Paths, results: &mut Results) {
    for round in 1..=rounds {
        eprintln!("start and failover, round {round}");
        for fault in [Fault::Kill, Fault::Freeze] {
            results.expect(Row::Failover(fault));
            for contender in Contender::ALL {
                match measure_startup(contender, paths).await {
                    Ok((deployment, time)) => {
                        results.record_time(Row::Start, contender, round, Ok(time));
                        results.record_time(
                            Row::Failover(fault),
                            contender,
                            round,
                            measure_failover(deployment, fault).await,
                        );
                    }
                    Err(error) => results.record_time(Row::Start, contender, round, Err(error)),
                }
            }
        }
    }
}

async fn measure_startup(contender: Contender, paths: &Paths) -> Result<(Deployment, Duration), BoxError> {
    let deployment = Deployment::spawn(contender, paths, Network::default()).await?;
    let attempt = || {
        let address = deployment.address(fastrand::usize(..3));
        async move { address.connect().await?.put(&key(0)).await }
    };
    let time = first_success(attempt).await? - deployment.members.started_at;
    Ok((deployment, time))
}

async fn measure_failover(mut deployment: Deployment, fault: Fault) -> Result<Duration, BoxError> {
    let term = deployment.wait_for_term().await?;
    let client = deployment.address(term.member(Role::Follower)).connect().await?;
    with_timeout(client.put(&key(0))).await?;
    // Wait for a random time, so that the fault can occur at any point between two heartbeats.
    sleep(Duration::from_millis(fastrand::u64(500..600))).await;
    deployment.check_term(term).await?;
    let failed_at = Instant::now();
    match fault {
        Fault::Kill => deployment.servers.kill(term.leader)?,
        Fault::Freeze => deployment.servers.freeze(term.leader)?,
    }
    // The signal is not delivered instantly, and until then the old leader could still respond.
    sleep(ATTEMPT_INTERVAL).await;
    let attempt = || {
        let client = client.clone();
        async move { client.put(&key(0)).await }
    };
    Ok(first_success(attempt).await? - failed_at)
}

/// Starts attempts at a fixed interval, and returns the time of the first success. The attempts overlap, because in
/// etcd a write that was sent to a failed leader waits for seconds.
async fn first_success<A>(attempt: impl Fn() -> A) -> Result<Instant, BoxError>
where
    A: Future<Output = Result<(), BoxError>> + 'static,
{
    let mut ticks = interval(ATTEMPT_INTERVAL);
    let mut attempts = JoinSet::new();
    let mut last_error = "none".into();
    let success = with_timeout(async {
        loop {
            tokio::select! {
                _ = ticks.tick() => drop(attempts.spawn_local(attempt())),
                Some(joined) = attempts.join_next() => match joined? {
                    Ok(()) => return Ok(Instant::now()),
                    Err(error) => last_error = error,
                },
            }
        }
    });
    Ok(success.await.map_err(|error| format!("{error}; last error: {last_error}"))?)
}
