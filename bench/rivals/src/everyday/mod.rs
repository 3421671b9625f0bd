//! Compares everyday performance: the latency of each operation under light load, the duration of a start and of a
//! failover, and the cost of an idle member. `bench/README.md` describes the method.

mod matrix;
mod client;
mod deployment;
mod operations;
mod open_loop;
mod outages;
mod idle;
mod report;

use crate::{
    BoxError,
    cluster::{Paths, etcd_title},
    ios,
    network::{self, Network},
    report::describe_machine,
};
use clap::{Args, ValueEnum, value_parser};
use deployment::Deployment;
use idle::IdleMeasurement;
use matrix::{Condition, Contender, Operation, Role, Row, Security};
use operations::Application;
use report::Results;
use std::{rc::Rc, sync::Arc, time::Duration};
use tokio::task::LocalSet;

#[derive(Args)]
#[group(id = "ordinary_day", requires = "everyday")]
#[command(next_help_heading = "An ordinary day")]
pub struct Options {
    /// Compare Ios with etcd under light load, instead of at their peak
    #[arg(long, conflicts_with_all = ["only", "clients", "leader_only", "seconds", "tsv", "json", "nodes"])]
    everyday: bool,
    /// What to measure
    #[arg(long, value_name = "PART,...", value_delimiter = ',', default_value = "latency,outages,idle")]
    parts: Vec<Part>,
    /// The operations that make up the load [default: all]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    operations: Vec<Operation>,
    /// The member that clients are given
    #[arg(long, value_name = "ROLE,...", value_delimiter = ',', default_value = "leader,follower")]
    at: Vec<Role>,
    /// Operations per second
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "10,1000")]
    #[arg(value_parser = value_parser!(u32).range(10..=1000))]
    rates: Vec<u32>,
    /// Whether there are TLS and a user
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', default_value = "plain,tls")]
    security: Vec<Security>,
    /// Milliseconds of a round trip between members; 0 is loopback
    #[arg(long, value_name = "MS,...", value_delimiter = ',', default_value = "0,30")]
    #[arg(value_parser = value_parser!(u64).range(..=100))]
    round_trips: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Latency,
    Outages,
    Idle,
}

impl Options {
    fn operations(&self, security: Security) -> Vec<Operation> {
        let mut operations = Operation::value_variants().to_vec();
        operations.retain(|operation| self.operations.is_empty() || self.operations.contains(operation));
        operations.retain(|operation| *operation != Operation::Login || security == Security::Tls);
        operations
    }

    fn conditions(&self, round_trip_ms: u64, security: Security) -> Vec<Condition> {
        let at_rate = |&rate| self.at.iter().map(move |&role| Condition { round_trip_ms, security, rate, role });
        self.rates.iter().flat_map(at_rate).collect()
    }
}

/// Measures, and prints the tables. Returns an error if anything has failed or is missing, but not if etcd is faster.
pub async fn compare(options: &Options, rounds: u32, paths: &Paths) -> Result<(), BoxError> {
    if options.security.iter().all(|security| options.operations(*security).is_empty()) {
        return Err("a login needs a user: pass --security tls".into());
    }
    let etcd = etcd_title().await?;
    let results = LocalSet::new().run_until(measure(options, rounds, paths)).await?;
    println!("{}", results.markdown(&etcd));
    println!("Medians over {rounds} rounds. In brackets: the ratio to etcd. {}", describe_machine());
    if let Some([median, p99]) = network::lateness_ms() {
        println!("Delayed messages were late by {median:.2} ms in the median, and {p99:.2} ms at the 99th percentile.");
    }
    match results.problems().len() {
        0 => Ok(()),
        count => Err(format!("{count} measurements have failed or are missing (see above)").into()),
    }
}

async fn measure(options: &Options, rounds: u32, paths: &Paths) -> Result<Results, BoxError> {
    let mut results = Results::default();
    let idle = if options.parts.contains(&Part::Idle) { Some(IdleMeasurement::start(paths).await?) } else { None };
    if options.parts.contains(&Part::Latency) {
        for &round_trip_ms in &options.round_trips {
            for &security in &options.security {
                if let Err(error) = measure_latency(options, rounds, paths, round_trip_ms, security, &mut results).await
                {
                    results.record_failure(format!("the clusters with {round_trip_ms} ms, {security}"), error);
                }
            }
        }
    }
    if options.parts.contains(&Part::Outages) {
        outages::measure(rounds, paths, &mut results).await;
    }
    if let Some(idle) = idle
        && let Err(error) = idle.finish(&mut results).await
    {
        results.record_failure("the idle clusters".to_owned(), error);
    }
    Ok(results)
}

/// Starts a cluster for each contender, and measures all rates and roles on them.
async fn measure_latency(
    options: &Options,
    rounds: u32,
    paths: &Paths,
    round_trip_ms: u64,
    security: Security,
    results: &mut Results,
) -> Result<(), BoxError> {
    let conditions = options.conditions(round_trip_ms, security);
    let operations = options.operations(security);
    for condition in &conditions {
        operations.iter().for_each(|operation| results.expect(Row::Latency(*condition, *operation)));
    }
    let certificates = match security {
        Security::Plain => None,
        Security::Tls => Some(Arc::new(ios::issue_certificates(&paths.ios, client::USER).await?)),
    };
    let mut deployments = Vec::new();
    let mut applications = Vec::new();
    for contender in Contender::ALL {
        let prepare = async {
            let network = Network::new(certificates.clone(), Duration::from_millis(round_trip_ms));
            let mut deployment = Deployment::spawn(contender, paths, network).await?;
            let term = deployment.prepare().await?;
            let leader = deployment.address(term.leader);
            for &role in &options.at {
                let application = Application::start(contender, deployment.address(term.member(role)), &leader);
                applications.push((role, Rc::new(client::with_timeout(application).await?)));
            }
            Ok::<_, BoxError>((deployment, term))
        };
        deployments.push(prepare.await.map_err(|error| format!("{contender}: {error}"))?);
    }
    for round in 1..=rounds {
        for &condition in &conditions {
            eprintln!("{condition}, round {round}");
            let at_role = applications.iter().filter(|(role, _)| *role == condition.role);
            let mut order: Vec<_> = at_role.map(|(_, application)| application.clone()).collect();
            fastrand::shuffle(&mut order);
            let samples = open_loop::run_round(&order, &operations, condition.rate).await?;
            for (deployment, term) in &deployments {
                deployment.check_term(*term).await?;
            }
            for (contender, operation, outcome) in samples {
                results.record_time(Row::Latency(condition, operation), contender, round, outcome);
            }
        }
    }
    Ok(())
}
