//! Compares what a small Kubernetes cluster costs on a small device: the memory of its single member, and the bytes
//! that each write sends to the disk, which wear out flash storage. Both systems get the same flags and requests.

use crate::{
    BoxError,
    cluster::{Paths, etcd_title, wait_for_leader},
    disk::Disk,
    etcd::{self, messages::PutRequest},
    report::describe_machine,
    servers::{Servers, free_address},
    systems::System,
};
use std::time::Duration;
use tokio::{
    process::Command,
    time::{Instant, sleep, sleep_until},
};
use tonic::{client::Grpc, transport::Channel};

const OBJECTS: usize = 1500;
const OBJECT_BYTES: usize = 3000;
/// The writes renew this many leases of nodes and controllers.
const LEASES: u32 = 20;
const LEASE_BYTES: usize = 600;
const WRITES_PER_SECOND: f64 = 10.0;
/// How long to wait after the objects are loaded, so that their delayed disk writes are not counted.
const SETTLING_TIME: Duration = Duration::from_secs(6);

struct Cost {
    resident_bytes: u64,
    /// `None` if the file system has no disk of its own.
    bytes_per_write: Option<f64>,
}

/// Measures one system after the other, and prints a table.
pub async fn compare(duration: Duration, systems: &[(&str, System)], paths: &Paths) -> Result<(), BoxError> {
    println!("| system | resident memory | written to disk for each put |\n| --- | --- | --- |");
    for (_, system) in systems {
        let ios = paths.ios.canonicalize()?.display().to_string();
        let (title, program) = match system {
            System::Etcd => (etcd_title().await?, vec!["etcd"]),
            _ => ("Ios".to_owned(), vec![&ios, "etcd"]),
        };
        let cost = measure(&program, duration, paths).await.map_err(|error| format!("{title}: {error}"))?;
        let written = cost.bytes_per_write.map_or("-".to_owned(), |bytes| format!("{bytes:.0} B"));
        println!("| {title} | {:.1} MiB | {written} |", cost.resident_bytes as f64 / f64::from(1 << 20));
    }
    println!("\nOne member, {WRITES_PER_SECOND} puts a second for {duration:?}. {}", describe_machine());
    Ok(())
}

async fn measure(program: &[&str], duration: Duration, paths: &Paths) -> Result<Cost, BoxError> {
    let mut servers = Servers::new(&paths.data)?;
    let address = free_address();
    let [client_url, peer_url] = [address, free_address()].map(|address| format!("http://{address}"));
    let cluster = format!("default={peer_url}");
    let mut command = program.to_vec();
    command.extend(["--log-level", "error", "--initial-cluster", &cluster]);
    command.extend(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
    command.extend(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
    servers.start(&command)?;
    wait_for_leader(&mut servers, &[address]).await?;
    let mut grpc = Grpc::new(etcd::endpoint(address)?.connect().await?);
    for object in 0..OBJECTS {
        put(&mut grpc, format!("/registry/objects/{object}"), OBJECT_BYTES).await?;
    }
    sleep(SETTLING_TIME).await;
    Command::new("sync").arg("--file-system").arg(&paths.data).status().await?;

    let disk = Disk::containing(&paths.data)?;
    let before = disk.bytes_written();
    // etcd commits its database every 100 ms, so evenly spaced writes would be a special case. The gaps are random, but
    // the same for both systems.
    let mut rng = fastrand::Rng::with_seed(1);
    let mut due = Instant::now();
    let end = due + duration;
    let mut writes = 0;
    while due < end {
        put(&mut grpc, format!("/registry/leases/{}", writes % LEASES), LEASE_BYTES).await?;
        writes += 1;
        due += Duration::from_secs_f64(-(1.0 - rng.f64()).ln() / WRITES_PER_SECOND);
        sleep_until(due).await;
    }
    let bytes_per_write = disk.bytes_written().zip(before).map(|(after, before)| (after - before) / f64::from(writes));
    Ok(Cost { resident_bytes: servers.memory(0).current_bytes, bytes_per_write })
}

async fn put(grpc: &mut Grpc<Channel>, key: String, value_bytes: usize) -> Result<(), BoxError> {
    let value = std::iter::repeat_with(|| fastrand::u8(..)).take(value_bytes).collect();
    Ok(etcd::call(grpc, "/etcdserverpb.KV/Put", PutRequest { key: key.into_bytes(), value, lease: 0 }).await?)
}
