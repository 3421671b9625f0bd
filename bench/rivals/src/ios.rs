//! Starts three members with `ios serve`, and measures them with `ios bench run`. The members also serve etcd clients.

use crate::{
    BoxError,
    load::{Load, Metrics, RequestKind, WARM_UP},
    network::{Certificates, Members, Network},
    servers::{Servers, free_address},
};
use serde_json::Value;
use std::{fs, net::SocketAddr, path::Path, process::Stdio, time::Duration};
use tokio::{process::Command, time::Instant};

/// The load generator (`ios bench run`), and the addresses of the members that it measures.
pub struct Bench {
    binary: String,
    endpoints: String,
    /// The addresses of the members' etcd API.
    pub etcd: [SocketAddr; 3],
}

/// Starts three members, and waits until they accept a write.
pub async fn start(servers: &mut Servers, binary: &Path, preset: &str) -> Result<Bench, BoxError> {
    let members = spawn(servers, binary, preset, &mut Network::default()).await?;
    let endpoints = members.native.map(|client| client.to_string()).join(",");
    let bench = Bench { binary: absolute_path(binary)?, endpoints, etcd: members.etcd };
    let first_put = ["put", "ready", "yes", "--timeout", "1s", "--endpoints", &bench.endpoints];
    servers.wait_for(async || run_ios(&bench.binary, &first_put).await.ok()).await?;
    Ok(bench)
}

/// Starts three members. Their configuration is the output of `ios config example` for `preset`, with the member
/// addresses replaced by free ones.
pub async fn spawn(
    servers: &mut Servers,
    binary: &Path,
    preset: &str,
    network: &mut Network,
) -> Result<Members, BoxError> {
    let binary = absolute_path(binary)?;
    let example = run_ios(&binary, &["config", "example", "--preset", preset]).await?;
    let mut configuration = example.split("[[member]]").next().unwrap_or_default().to_owned();
    let members = [0, 1, 2].map(|id| (id, free_address(), free_address()));
    for (id, client, etcd) in members {
        let (peer, listen) = network.peer_addresses().await?;
        configuration += &format!("[[member]]\nid = {id}\nclient = \"{client}\"\netcd = \"{etcd}\"\n");
        configuration += &format!("peer = \"{peer}\"\nlisten_peer = \"{listen}\"\n");
    }
    if let Some(certificates) = &network.certificates {
        configuration += &certificates.ios_settings;
    }
    fs::write(servers.path("ios.toml"), configuration)?;
    let started_at = Instant::now();
    for (id, ..) in members {
        let data = format!("n{id}");
        let id = id.to_string();
        let identity = ["--id", &id, "--data", &data, "--config", "ios.toml"];
        servers.start(&[&[&binary, "serve", "--init", "--log", "warn"], &identity[..]].concat())?;
    }
    Ok(Members { native: members.map(|(_, client, _)| client), etcd: members.map(|(.., etcd)| etcd), started_at })
}

/// Makes certificates for three members on loopback, for root and for `user`.
pub async fn issue_certificates(binary: &Path, user: &str) -> Result<Certificates, BoxError> {
    let binary = absolute_path(binary)?;
    let dir = tempfile::tempdir()?;
    let root = absolute_path(dir.path())?;
    let file = format!("{root}/ios.toml");
    let directory = format!("{root}/tls");
    let member = |id| format!("[[member]]\nid = {id}\npeer = \"127.0.0.1:710{id}\"\nclient = \"127.0.0.1:720{id}\"\n");
    fs::write(&file, [0, 1, 2].map(member).concat())?;
    let ios_settings = run_ios(&binary, &["tls", "init", "--config", &file, "--dir", &directory]).await?;
    run_ios(&binary, &["tls", "issue", user, "--dir", &directory]).await?;
    Ok(Certificates { dir, ios_settings })
}

fn absolute_path(path: &Path) -> Result<String, BoxError> {
    let path = path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path.to_str().ok_or_else(|| format!("{} is not UTF-8", path.display()))?.to_owned())
}

impl Bench {
    /// Measures one load.
    pub async fn run(&self, load: Load, duration: Duration) -> Result<Metrics, BoxError> {
        let read_percent = if load.kind == RequestKind::Get { "100" } else { "0" };
        let [clients, connections] = [load.clients, load.connections].map(|number| number.to_string());
        let seconds = duration.as_secs().to_string();
        let warm_up = format!("{}s", WARM_UP.as_secs());
        let mut command = vec!["bench", "run", "--endpoints", &self.endpoints, "-o", "json", "--reads", read_percent];
        command.extend(["--clients", &clients, "--connections", &connections]);
        command.extend(["--seconds", &seconds, "--warm-up", &warm_up]);
        let report: Value = serde_json::from_str(&run_ios(&self.binary, &command).await?)?;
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
async fn run_ios(binary: &str, arguments: &[&str]) -> Result<String, BoxError> {
    let output = Command::new(binary).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(format!("ios {}: {}", arguments[0], stderr.trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
