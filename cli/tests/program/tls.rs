//! Failed TLS handshakes. `cli/compat/tls.rs` tests certificates made by `openssl`.

use crate::fixture::{Cluster, certificates::write_certificates, code_and_text, connect, eventually, http::get};
use std::io::Write;

#[test]
fn failed_handshakes_are_counted_and_logged_at_a_limited_rate() {
    let mut cluster = Cluster::prepare(1, "");
    write_certificates(cluster.root.path(), vec![cluster.addresses[0].to_string()]);
    let root = cluster.root.path().display();
    let export_tls_paths = format!("export IOS_NODE_ETCD_CERTIFICATE={root}/cert IOS_NODE_ETCD_KEY={root}/key");
    cluster.start_member_with_setup(0, &export_tls_paths);
    cluster.leader();
    drop(connect(cluster.etcd_address(0)));
    for _ in 0..100 {
        connect(cluster.etcd_address(0)).write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
    }
    eventually("all failed handshakes are counted, but not the connection that sent nothing", || {
        get(cluster.http_address(0), "/metrics").1.contains("\nios_tls_handshake_failures_total 100\n")
    });
    eventually("the cause is logged", || cluster.log(0).contains("the client does not speak TLS"));
    assert!(cluster.log(0).matches("a TLS handshake has failed").count() < 20);
}

#[test]
fn commands_verify_the_member_and_say_what_is_missing() {
    let mut cluster = Cluster::prepare(1, "");
    write_certificates(cluster.root.path(), vec![cluster.addresses[0].to_string()]);
    let root = cluster.root.path().display().to_string();
    let files = format!("CERTIFICATE={root}/cert IOS_NODE_ETCD_KEY={root}/key IOS_NODE_ETCD_CLIENT_CA={root}/ca");
    cluster.start_member_with_setup(0, &format!("export IOS_NODE_ETCD_{files}"));
    cluster.leader();
    let (endpoint, plain) = (cluster.etcd_address(0), cluster.client_address(0));
    for (options, expected) in [
        (format!("https://{endpoint} --cacert ca --cert cert --cert-key key"), (3, "")),
        (format!("https://{endpoint}"), (2, "needs --cacert")),
        (format!("{endpoint}"), (6, "it speaks only TLS")),
        (format!("{endpoint} --cacert ca"), (6, "it requires a certificate of the client")),
        (format!("{plain} --cacert ca"), (6, "it does not speak TLS")),
    ] {
        let mut get = cluster.command(&["get", "a", "--timeout", "15s"]);
        get.arg("--endpoints");
        let (code, text) = code_and_text(get.args(options.split(' ')).current_dir(&root));
        assert!(code == expected.0 && text.contains(expected.1), "{options}: {code}: {text}");
    }
}
