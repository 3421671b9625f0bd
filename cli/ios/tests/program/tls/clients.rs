//! TLS on client ports: which clients are accepted, when they are disconnected, and which errors they see.

use super::{
    Protocol, assert_closed, enable_tls, frame, is_served_in_plaintext, issue_certificate, run_script,
    start_capturing_relay, start_secure, try_protocol, try_protocol_on,
};
use crate::fixture::{
    Cluster,
    certificates::write_certificates,
    connect, eventually, exit_code_and_output,
    http::{get, send_request},
    unique_loopback_address,
};
use iosdb_core::message::{Body, ClientRequest};
use rcgen::date_time_ymd;
use rustix::net;
use std::{
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    time::{Duration, SystemTime},
};

fn native_protocol() -> Protocol {
    Protocol("ios", frame(&ClientRequest::new(0, Body::Members)))
}

#[test]
fn init_suggests_adding_the_tls_table_only_if_the_configuration_lacks_it() {
    let cluster = Cluster::prepare(1, "");
    for (arguments, hint) in [
        ("--dir first", "Add the printed table to ios.toml"),
        (">> ios.toml", "The table [tls] in ios.toml names these files"),
        ("--dir second", "ios.toml has a table [tls] already"),
        ("--dir third >> ios.toml", "ios.toml has more than one table [tls] now"),
    ] {
        run_script(&cluster, &format!("ios tls init --config ios.toml {arguments} 2> notices"));
        let notices = std::fs::read_to_string(cluster.root.path().join("notices")).unwrap();
        assert!(notices.contains(hint), "{arguments}: {notices}");
    }
}

#[test]
fn days_option_sets_the_expiry_date_of_a_certificate() {
    let cluster = Cluster::prepare(1, "");
    // A certificate stores its dates as ASCII digits, so `grep` can find them. The expected date is computed both
    // before and after the certificate is issued, because midnight may pass in between.
    let script = r#"ios tls init --config ios.toml > table
        day() { date -ud '+3 days' +%y%m%d; }
        before=$(day)
        ios tls issue brief --days 3
        grep -v -e ----- tls/users/brief.crt | base64 -d | grep -aqE "($before|$(day))[0-9]{6}Z""#;
    run_script(&cluster, script);
}

#[test]
fn all_client_ports_and_protocols_require_a_valid_certificate() {
    let mut cluster = Cluster::prepare(1, "");
    enable_tls(&mut cluster);
    run_script(&cluster, "ios tls issue gone; ios tls revoke gone; ios tls init --dir tls/other");
    issue_certificate(&cluster, "ca", "good", 0, |_| ());
    issue_certificate(&cluster, "ca", "expired", 0, |params| params.not_after = date_time_ymd(2020, 1, 1));
    cluster.start_member(0);
    cluster.leader();
    let protocols = [
        native_protocol(),
        Protocol("http/1.1", b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec()),
        Protocol("h2", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec()),
    ];
    for address in [cluster.client_address(0), cluster.http_address(0), cluster.etcd_address(0)] {
        for protocol in &protocols {
            let is_served = |files| try_protocol(&cluster, address, protocol, files).is_some();
            assert!(is_served(Some("good")) && is_served(Some("users/root")), "{address} {}", protocol.0);
            assert!(!is_served(None) && !is_served_in_plaintext(address, protocol), "{address} {}", protocol.0);
            for invalid_certificate in ["other/users/root", "expired", "users/gone", "n0/member", "n0/peer"] {
                assert!(!is_served(Some(invalid_certificate)), "{address} {} {invalid_certificate}", protocol.0);
            }
        }
    }
}

#[test]
fn connection_is_closed_when_its_certificate_expires_or_is_revoked() {
    // Connections must behave alike whether worker threads or the node's own thread serve them.
    for threads in [0, 2] {
        let cluster = start_secure(1, &format!("[node]\nthreads = {threads}\n"));
        run_script(&cluster, "ios tls issue billing");
        issue_certificate(&cluster, "ca", "brief", 0, |params| {
            params.not_after = (SystemTime::now() + Duration::from_secs(3)).into()
        });
        let open = |files| try_protocol(&cluster, cluster.client_address(0), &native_protocol(), Some(files));
        let [short_lived, billing, mut root] =
            ["brief", "users/billing", "users/root"].map(|files| open(files).unwrap());
        assert_closed(short_lived, "an expired certificate");
        // Update the revocation list as Kubernetes updates a volume: by swapping a symbolic link.
        run_script(&cluster, "cd tls; mkdir next; cp -r authority trust next; mv trust old; ln -s old trust");
        run_script(&cluster, "cd tls; ios tls revoke billing --dir next; ln -s next/trust t; mv -T t trust");
        assert_closed(billing, "a revoked certificate");
        assert!(open("users/billing").is_none());
        // The connection of `root` must still work. `try_protocol` has read one byte of the first response, so drain
        // the rest. Then send the request again, and expect a response of the same length.
        let remaining_length = root.read(&mut [0; 4096]).unwrap();
        root.write_all(&native_protocol().1)
            .and_then(|()| root.read_exact(&mut vec![0; remaining_length + 1]))
            .unwrap();
    }
}

#[test]
fn plaintext_clients_are_served_and_counted_until_tls_is_required() {
    for (mode, scheme) in [("accept", "http"), ("prefer", "https")] {
        let mut cluster = Cluster::prepare(1, "");
        enable_tls(&mut cluster);
        cluster.start_member_with_setup(0, &format!("export IOS_TLS_CLIENTS={mode}"));
        let address = cluster.client_address(cluster.leader());
        assert!(
            is_served_in_plaintext(address, &native_protocol())
                && try_protocol(&cluster, address, &native_protocol(), None).is_none()
        );
        assert!(get(address, "/metrics").1.contains("\nios_client_plaintext_connections_total 2\n"));
        let members = send_request(address, "POST /v3/cluster/member/list", "", b"{}").body;
        assert!(String::from_utf8(members).unwrap().contains(&format!("{scheme}://{}", cluster.etcd_address(0))));
    }
}

#[test]
fn failed_handshakes_are_counted_and_logged_at_a_limited_rate() {
    let mut cluster = Cluster::prepare(1, "");
    write_certificates(cluster.root.path(), vec![cluster.addresses[0].to_string()]);
    let root = cluster.root.path().display();
    let metrics = SocketAddr::from((cluster.addresses[0], 7500));
    let setup = format!("export IOS_TLS_CERTIFICATE={root}/cert IOS_TLS_KEY={root}/key IOS_METRICS={metrics}");
    cluster.use_tls(["ca", "cert", "key"]);
    cluster.start_member_with_setup(0, &setup);
    // Poll the metrics port, which has no TLS, because a poll that timed out in its handshake would count as a failed
    // handshake too.
    eventually("the member is ready", || get(metrics, "/readyz").0 == 200);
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
fn commands_verify_the_server_certificate_and_explain_tls_errors() {
    let mut cluster = Cluster::prepare(1, "");
    write_certificates(cluster.root.path(), vec![cluster.addresses[0].to_string()]);
    let root = cluster.root.path().display().to_string();
    let files = format!("CERTIFICATE={root}/cert IOS_TLS_KEY={root}/key IOS_TLS_CLIENT_CA={root}/ca");
    cluster.use_tls(["ca", "cert", "key"]);
    cluster.start_member_with_setup(0, &format!("export IOS_TLS_{files}"));
    run_script(&cluster, "ios tls init --dir outsider");
    let without_tls = Cluster::start(1, "");
    // The certificate is not valid for the host of this address.
    let other_name = SocketAddr::from((unique_loopback_address(), 7200));
    let _capture = start_capturing_relay(other_name, cluster.client_address(0));
    let endpoint = cluster.client_address(cluster.leader());
    let plaintext_endpoint = without_tls.client_address(without_tls.leader());
    for (options, expected) in [
        (format!("https://{endpoint} --cacert ca --cert cert --cert-key key"), (3, "")),
        (format!("https://{endpoint}"), (2, "needs --cacert")),
        (format!("{endpoint}"), (6, "it speaks only TLS")),
        (format!("{endpoint} --cacert ca"), (6, "it requires a client certificate")),
        (format!("{endpoint} --cacert outsider/trust/ca.crt"), (6, "is not in this client's CA file")),
        (format!("{other_name} --cacert ca --cert cert --cert-key key"), (6, "not valid for name")),
        (format!("{plaintext_endpoint} --cacert ca"), (6, "it does not speak TLS")),
    ] {
        let mut get = without_tls.command(&["get", "a", "--timeout", "15s"]);
        get.arg("--endpoints");
        let (code, text) = exit_code_and_output(get.args(options.split(' ')).current_dir(&root));
        assert!(code == expected.0 && text.contains(expected.1), "{options}: {code}: {text}");
    }
}

#[test]
fn non_loopback_listener_needs_tls_or_insecure_opt_in() {
    for variable in ["IOS_LISTEN_PEER", "IOS_LISTEN_CLIENT", "IOS_HTTP", "IOS_ETCD"] {
        let mut cluster = Cluster::prepare(1, "");
        let wildcard_address = TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap();
        let start = |cluster: &mut Cluster, extra_variables: &str| {
            let earlier_starts = cluster.log(0).matches("taking requests").count();
            cluster.start_member_with_setup(0, &format!("export {variable}={wildcard_address} {extra_variables}"));
            earlier_starts
        };
        let assert_starts = |cluster: &mut Cluster, extra_variables| {
            let before = start(cluster, extra_variables);
            eventually("it leads", || cluster.log(0).matches("taking requests").count() > before);
            cluster.kill(0);
        };
        start(&mut cluster, "");
        assert_eq!(cluster.wait(0), Some(2), "{variable}");
        let log = cluster.log(0);
        assert!(log.contains(&format!("on {wildcard_address} without requiring TLS")), "{log}");
        assert_starts(&mut cluster, "IOS_TLS_INSECURE=true");
        run_script(&cluster, log.lines().find(|line| line.contains(" tls init ")).unwrap());
        assert_starts(&mut cluster, "");
        start(&mut cluster, "IOS_TLS_CLIENTS=prefer IOS_TLS_PEERS=prefer");
        assert_eq!(cluster.wait(0), Some(2), "{variable}: `prefer` still serves anyone");
    }
}

#[test]
fn new_connection_must_finish_its_handshake_before_it_evicts_an_authenticated_one() {
    let cluster = start_secure(1, "[node]\nclients_max = 8\n");
    let address = cluster.client_address(0);
    let users: Vec<_> =
        (0..8).map(|_| try_protocol(&cluster, address, &native_protocol(), Some("users/root")).unwrap()).collect();
    let is_closed = |mut socket: &TcpStream| {
        socket.set_nonblocking(true).unwrap();
        !std::io::copy(&mut socket, &mut std::io::sink()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    let closed = || users.iter().filter(|user| is_closed(&user.sock)).count();
    let from_other_host = || {
        let socket = net::socket(net::AddressFamily::INET, net::SocketType::STREAM, None).unwrap();
        net::bind(&socket, &SocketAddr::from(([127, 0, 0, 9], 0))).unwrap();
        net::connect(&socket, &address).unwrap();
        TcpStream::from(socket)
    };
    let mut unauthenticated = from_other_host();
    unauthenticated.write_all(b"this is no TLS").unwrap();
    assert_closed(unauthenticated, "a connection without TLS");
    assert_eq!(closed(), 0);
    let _user = try_protocol_on(&cluster, from_other_host(), &native_protocol(), Some("users/root")).unwrap();
    eventually("the authenticated connection from the other host evicts an older one", || closed() > 0);
}
