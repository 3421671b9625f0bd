//! Tests etcd's JSON gateway against a real member.

use crate::{
    fixture::{
        Cluster,
        http::{HttpResponse, get, send_request},
    },
    http::expect_bytes,
};
use iosdb_client::driver::query_status;
use iosdb_core::Nanos;
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
};

fn post(address: SocketAddr, path: &str, body: &str) -> (u16, String) {
    let HttpResponse { status, body: response, .. } =
        send_request(address, &format!("POST {path}"), "", body.as_bytes());
    (status, String::from_utf8(response).unwrap())
}

#[test]
fn keys_written_through_the_json_gateway_are_visible_to_ios() {
    let cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let follower = cluster.etcd_address((leader + 1) % 3);
    let (status, put_response) = post(follower, "/v3/kv/put", r#"{"key": "YQ==", "value": "MQ=="}"#);
    assert!(status == 200 && put_response.contains(r#""revision":"2""#), "{status} {put_response}");
    assert_eq!(cluster.ios(&["get", "a"]), "1\n");
    // A value of the maximum size is accepted, although base64 makes it a third longer.
    let largest_value = "AAAA".repeat((3 << 19) / 3);
    let (status, _) = post(follower, "/v3/kv/put", &format!(r#"{{"key": "Yg==", "value": "{largest_value}"}}"#));
    assert_eq!(status, 200);
    let (status, range_response) = post(follower, "/v3/kv/range", r#"{"key": "Yg=="}"#);
    assert!(status == 200 && range_response.contains(&largest_value));
}

#[test]
fn adding_the_first_user_causes_no_election() {
    let add_with_ios = |cluster: &Cluster| _ = cluster.ios(&["user", "add", "ada", "--no-password"]);
    let add_with_etcd_api = |cluster: &Cluster| {
        let user = r#"{"name": "ada", "options": {"no_password": true}}"#;
        assert_eq!(post(cluster.etcd_address(0), "/v3/auth/user/add", user).0, 200);
    };
    for add_user in [add_with_ios, add_with_etcd_api] {
        // The long timeout keeps a busy machine from causing an election.
        let cluster = Cluster::start(1, "[timing]\nelection_timeout = \"4s\"\n");
        cluster.leader();
        let view = || query_status(cluster.client_address(0), Nanos::secs(20)).unwrap().view;
        let before = view();
        add_user(&cluster);
        assert_eq!(view(), before);
    }
}

#[test]
fn json_watch_streams_events_as_they_happen() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let mut watch = TcpStream::connect(cluster.etcd_address(0)).unwrap();
    let body = r#"{"create_request": {"key": "YQ=="}}"#;
    write!(watch, "POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    expect_bytes(&mut watch, "HTTP/1.1 200 OK\r\n");
    let mut received = String::new();
    let mut wait_for = |text: &str| {
        while !received.contains(text) {
            let mut buffer = [0; 1024];
            let length = watch.read(&mut buffer).unwrap();
            assert!(length > 0, "the watch has ended: {received}");
            received += str::from_utf8(&buffer[..length]).unwrap();
        }
    };
    wait_for(r#""created":true}}"#);
    cluster.ios(&["put", "a", "1"]);
    wait_for(r#""value":"MQ=="}}]}}"#);
}

/// `kubeadm` 1.34 reads `/version`, and rejects an etcd older than 3.5.24.
#[test]
fn the_version_of_etcd_is_current_and_can_be_set() {
    for (settings, version, cluster_version) in
        [("", "3.7.1", "3.7.0"), ("[node]\netcd_version = '3.5.30'", "3.5.30", "3.5.0")]
    {
        let cluster = Cluster::start(1, settings);
        cluster.leader();
        let (_, page) = get(cluster.etcd_address(0), "/version");
        assert!(
            page.starts_with(&format!(r#"{{"etcdserver":"{version}","etcdcluster":"{cluster_version}","#)),
            "{page}"
        );
        let (_, status) = post(cluster.etcd_address(0), "/v3/maintenance/status", "{}");
        assert!(status.contains(&format!(r#""version":"{version}""#)), "{status}");
        let additions = [page.contains(r#""storage":"3.7.0""#), status.contains("downgradeInfo")];
        assert_eq!(additions, [version == "3.7.1"; 2], "{page} {status}");
    }
}
