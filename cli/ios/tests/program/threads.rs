//! Members whose clients are served by worker threads.

use crate::fixture::{
    Cluster, connect, eventually,
    http::{get, send_request},
};
use iosdb_client::Store;
use rustix::process::Signal;
use std::{
    io::{Read, Write},
    thread,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(20);

fn has_metric(cluster: &Cluster, id: u8, line: &str) -> bool {
    get(cluster.http_address(id), "/metrics").1.lines().any(|found| found == line)
}

#[test]
fn workers_serve_all_protocols_through_a_failover() {
    let mut cluster = Cluster::start(3, "[node]\nthreads = 3\n");
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let endpoints = [0, 1, 2].map(|id| cluster.client_address(id));
    let count = || {
        let store = Store::new(endpoints, TIMEOUT).unwrap();
        (0..200).for_each(|_| _ = store.increment("counter", 1).unwrap());
    };
    let mut watch = connect(cluster.etcd_address(follower));
    let body = r#"{"create_request": {"key": "YQ==", "start_revision": 1}}"#;
    write!(watch, "POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    thread::scope(|scope| {
        (0..6).for_each(|_| _ = scope.spawn(count));
        eventually("the clients write", || cluster.status(leader).is_some_and(|status| status.revision.0 > 100));
        cluster.kill(leader);
    });
    assert_eq!(cluster.ios(&["get", "counter"]), "1200\n");
    for _ in 0..9 {
        let put = br#"{"key": "YQ==", "value": "MQ=="}"#;
        assert_eq!(send_request(cluster.etcd_address(follower), "POST /v3/kv/put", "", put).status, 200);
    }
    let puts = r#"grpc_server_started_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 9"#;
    eventually("the metrics add up over all workers", || has_metric(&cluster, follower, puts));
    assert!(has_metric(&cluster, follower, "ios_etcd_watches 1"));
    cluster.signal(follower, Signal::TERM);
    let mut streamed = String::new();
    watch.read_to_string(&mut streamed).unwrap();
    assert!(streamed.contains(r#""version":"9""#) && streamed.contains("server stopped"), "{streamed}");
    assert_eq!(cluster.wait(follower), Some(0));
}

#[cfg(target_os = "linux")]
#[test]
fn connections_are_spread_over_the_workers() {
    let cluster = Cluster::start(1, "[node]\nthreads = 2\n");
    cluster.leader();
    let stores = [(); 4].map(|()| Store::new([cluster.client_address(0)], TIMEOUT).unwrap());
    stores.iter().cycle().take(400).for_each(|store| _ = store.put("k", "v").unwrap());
    let tasks = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(0).as_raw_nonzero())).unwrap();
    let statuses = tasks.map(|task| std::fs::read_to_string(task.unwrap().path().join("status")).unwrap());
    let wakeups = |status: &str| {
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap();
        count.trim().parse::<u64>().unwrap()
    };
    let wakeups: Vec<_> = statuses.filter(|status| status.contains("worker-")).map(|status| wakeups(&status)).collect();
    assert!(wakeups.len() == 2 && wakeups.iter().all(|count| *count >= 50), "{wakeups:?}");
}
