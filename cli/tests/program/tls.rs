//! Failed TLS handshakes. `cli/compat/tls.rs` tests certificates made by `openssl`.

use crate::fixture::{Cluster, certificates::write_certificates, code_and_text, connect, eventually, http::get};
use std::{io::Write, net::SocketAddr};

#[test]
fn failed_handshakes_are_counted_and_logged_at_a_limited_rate() {
    let mut cluster = Cluster::prepare(1, "");
    write_certificates(cluster.root.path(), vec![cluster.addresses[0].to_string()]);
    let root = cluster.root.path().display();
    let metrics = SocketAddr::from((cluster.addresses[0], 7500));
    let setup = format!("export IOS_TLS_CERTIFICATE={root}/cert IOS_TLS_KEY={root}/key IOS_METRICS={metrics}");
    cluster.use_tls(["ca", "cert", "key"]);
    cluster.start_member_with_setup(0, &setup);
    cluster.leader();
    drop(connect(cluster.etcd_address(0)));
    for _ in 0..100 {
        connect(cluster.etcd_address(0)).write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
    }
    eventually("all failed handshakes are counted, but not the connection that sent nothing", || {
        get(metrics, "/metrics").1.contains("\nios_tls_handshake_failures_total 100\n")
    });
    eventually("the cause is logged", || cluster.log(0).contains("the client does not speak TLS"));
    assert!(cluster.log(0).matches("a TLS handshake has failed").count() < 20);
}

#[test]
fn commands_verify_the_member_and_say_what_is_missing() {
    let mut cluster = Cluster::prepare(1, "");
    write_certificates(cluster.root.path(), vec![cluster.addresses[0].to_string()]);
    let root = cluster.root.path().display().to_string();
    let files = format!("CERTIFICATE={root}/cert IOS_TLS_KEY={root}/key IOS_TLS_CLIENT_CA={root}/ca");
    cluster.use_tls(["ca", "cert", "key"]);
    cluster.start_member_with_setup(0, &format!("export IOS_TLS_{files}"));
    let without_tls = Cluster::start(1, "");
    let (endpoint, plain) =
        (cluster.client_address(cluster.leader()), without_tls.client_address(without_tls.leader()));
    for (options, expected) in [
        (format!("https://{endpoint} --cacert ca --cert cert --cert-key key"), (3, "")),
        (format!("https://{endpoint}"), (2, "needs --cacert")),
        (format!("{endpoint}"), (6, "it speaks only TLS")),
        (format!("{endpoint} --cacert ca"), (6, "it requires a certificate of the client")),
        (format!("{plain} --cacert ca"), (6, "it does not speak TLS")),
    ] {
        let mut get = without_tls.command(&["get", "a", "--timeout", "15s"]);
        get.arg("--endpoints");
        let (code, text) = code_and_text(get.args(options.split(' ')).current_dir(&root));
        assert!(code == expected.0 && text.contains(expected.1), "{options}: {code}: {text}");
    }
}
