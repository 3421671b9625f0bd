//! With only `peer` and `client` in its configuration, a member serves all kinds of clients on the client port.

use crate::{
    etcdctl::etcdctl_at,
    fixture::{Cluster, assert_success, eventually},
    prometheus::Prometheus,
    tools::tool,
};
use std::process::Command;

fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_success(&output);
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn ios_etcdctl_curl_and_prometheus_share_the_client_port() {
    let mut cluster = Cluster::prepare_with_config(1, |hosts| {
        format!("[[member]]\nid = 0\npeer = \"{0}:7100\"\nclient = \"{0}:7200\"\n", hosts[0])
    });
    cluster.start_member(0);
    cluster.ios(&["put", "a", "by ios"]);
    let address = cluster.client_address(0).to_string();
    let job = format!("- {{job_name: ios, static_configs: [targets: ['{address}']]}}\n");
    let prometheus = Prometheus::start(cluster.root.path(), &job);

    let etcdctl = |arguments: &[&str]| stdout(&mut etcdctl_at(&address, arguments));
    let curl = |path: &str, options: &[&str]| {
        stdout(tool("curl").args(["-sSf", "--noproxy", "*", &format!("http://{address}{path}")]).args(options))
    };
    assert_eq!(etcdctl(&["get", "a"]), "a\nby ios\n");
    etcdctl(&["put", "b", "by etcdctl"]);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        assert_eq!(curl("/keys/b", &[version]), "by etcdctl");
    }
    curl("/keys/c", &["-X", "PUT", "-d", "by curl"]);
    assert_eq!(cluster.ios(&["get", "c"]), "by curl\n");
    // With `--cluster`, etcdctl connects to the address that the member advertises.
    etcdctl(&["endpoint", "health", "--cluster"]);
    eventually("Prometheus has counted the keys", || prometheus.query("ios_keys").contains(r#","3"]"#));
}
