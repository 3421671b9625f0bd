//! Starts three members with `ios serve`, and measures them with `ios bench run`. The members also serve etcd clients.

use crate::{
    BoxError,
    load::{Load, Metrics, RequestKind, WARM_UP},
    servers::{Servers, free_address},
};
use serde_json::Value;
use std::{fs, net::SocketAddr, path::Path, process::Stdio, time::Duration};
use tokio::process::Command;

/// The load generator (`ios bench run`), and the addresses of the members that it measures.
pub struct Bench {
    program: String,
    endpoints: String,
    /// The addresses of the members' etcd API.
    pub etcd: [SocketAddr; 3],
}

/// Starts three members. Their configuration is the output of `ios config example` for `preset`, with the member
/// addresses replaced by free ones.
pub async fn start(servers: &mut Servers, program: &Path, preset: &str) -> Result<Bench, BoxError> {
    let program = program.canonicalize().map_err(|error| format!("{}: {error}", program.display()))?;
    let program = program.to_str().ok_or("the path of `ios` is not UTF-8")?.to_owned();
    let example = run_ios(&program, &["config", "example", "--preset", preset]).await?;
    let mut configuration = example.split("[[member]]").next().unwrap_or_default().to_owned();
    let members = [0, 1, 2].map(|id| (id, free_address(), free_address()));
    for (id, client, etcd) in members {
        let peer = free_address();
        configuration
            .push_str(&format!("[[member]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\netcd = \"{etcd}\"\n"));
    }
    fs::write(servers.path("ios.toml"), configuration)?;
    for (id, ..) in members {
        let (id, data) = (id.to_string(), format!("n{id}"));
        let identity = ["--id", &id, "--data", &data, "--config", "ios.toml"];
        servers.start(&[&[&program, "serve", "--init", "--log", "warn"], &identity[..]].concat())?;
    }
    let endpoints = members.map(|(_, client, _)| client.to_string()).join(",");
    let bench = Bench { program, endpoints, etcd: members.map(|(.., etcd)| etcd) };
    let first_put = ["put", "ready", "yes", "--timeout", "1s", "--endpoints", &bench.endpoints];
    servers.wait_for(async || run_ios(&bench.program, &first_put).await.ok()).await?;
    Ok(bench)
}

impl Bench {
    /// Measures one load.
    pub async fn run(&self, load: Load, length: Duration) -> Result<Metrics, BoxError> {
        let read_percent = if load.kind == RequestKind::Get { "100" } else { "0" };
        let [clients, connections] = [load.clients, load.connections].map(|number| number.to_string());
        let (seconds, warm_up) = (length.as_secs().to_string(), format!("{}s", WARM_UP.as_secs()));
        let mut command = vec!["bench", "run", "--endpoints", &self.endpoints, "-o", "json", "--reads", read_percent];
        command.extend(["--clients", &clients, "--connections", &connections]);
        command.extend(["--seconds", &seconds, "--warm-up", &warm_up]);
        let report: Value = serde_json::from_str(&run_ios(&self.program, &command).await?)?;
        let failed = report["not_done"].as_u64().unwrap_or(0) + report["unknown"].as_u64().unwrap_or(0);
        if failed > 0 {
            return Err(
                format!("{failed} requests failed: {} {}", report["not_done_last"], report["unknown_last"]).into()
            );
        }
        let latencies = &report["latency"][usize::from(load.kind == RequestKind::Get)];
        let number = |value: &Value| value.as_f64().ok_or("the report of `ios bench` lacks a metric");
        Ok(Metrics {
            per_second: number(&report["per_second"])?,
            p50_us: number(&latencies["p50_ns"])? / 1000.0,
            p99_us: number(&latencies["p99_ns"])? / 1000.0,
            servers_cpu_us: number(&report["servers_us_per_request"])?,
            client_cpu_us: number(&report["client_us_per_request"])?,
        })
    }
}

/// Runs `ios` and returns its output.
async fn run_ios(program: &str, arguments: &[&str]) -> Result<String, BoxError> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(format!("ios {}: {}", arguments[0], why.trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
