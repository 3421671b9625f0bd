//! Measures the resources that clusters without clients use. These clusters run during all other measurements, so that
//! the period is long enough to include their rare disk writes.

use super::{
    client::with_timeout,
    deployment::{Deployment, Term},
    matrix::{Contender, Resource, Row},
    report::Results,
};
use crate::{BoxError, cluster::Paths, network::Network, servers::Usage};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long to wait before measuring, so that the background work caused by the start and the last write can finish.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// The shortest period of measurement.
const WINDOW_MIN: Duration = Duration::from_secs(60);

pub struct IdleMeasurement {
    clusters: Vec<IdleCluster>,
    since: Instant,
}

struct IdleCluster {
    deployment: Deployment,
    term: Term,
    has_lease: bool,
    before: Usage,
}

impl IdleMeasurement {
    pub async fn start(paths: &Paths) -> Result<Self, BoxError> {
        eprintln!("starting the idle clusters");
        let mut clusters = Vec::new();
        for has_lease in [false, true] {
            for contender in Contender::ALL {
                let mut deployment = Deployment::spawn(contender, paths, Network::default()).await?;
                let term = deployment.prepare().await?;
                if has_lease {
                    with_timeout(deployment.address(term.leader).connect().await?.grant_lease()).await?;
                }
                clusters.push(IdleCluster { deployment, term, has_lease, before: Usage::default() });
            }
        }
        sleep(SETTLING_TIME).await;
        for cluster in &mut clusters {
            cluster.before = cluster.deployment.servers.usage()?;
        }
        Ok(Self { clusters, since: Instant::now() })
    }

    /// Records the mean of the three members of each cluster.
    pub async fn finish(self, results: &mut Results) -> Result<(), BoxError> {
        sleep_until(self.since + WINDOW_MIN).await;
        let seconds = self.since.elapsed().as_secs_f64();
        eprintln!("the idle clusters were observed for {seconds:.0} s");
        for IdleCluster { deployment, term, has_lease, before } in self.clusters {
            let after = deployment.servers.usage()?;
            let memory: u64 = (0..3).map(|member| deployment.servers.memory(member).current_bytes).sum();
            deployment.check_term(term).await?;
            for (resource, total) in [
                (Resource::Cpu, (after.cpu_us - before.cpu_us) as f64 / 1e6 / seconds * 100.0),
                (Resource::Memory, memory as f64 / f64::from(1 << 20)),
                (Resource::Disk, (after.written_bytes - before.written_bytes) as f64 / 1e6 / seconds * 86_400.0),
            ] {
                results.record(Row::Idle { has_lease, resource }, deployment.contender, 1, total / 3.0);
            }
        }
        Ok(())
    }
}
