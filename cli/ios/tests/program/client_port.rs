//! Every client address speaks the native protocol, gRPC and HTTP. The `metrics` address gives no access to keys.

use crate::{
    fixture::{Cluster, connect, eventually},
    http::{get, send_request},
};
use iosdb_client::driver::query_status;
use iosdb_core::Nanos;
use iosdb_gateway::{
    client::{CallError, Client},
    messages::etcdserverpb::{MemberListRequest, MemberListResponse, RangeRequest, RangeResponse},
};
use prost::Message;
use std::{
    io::{Read, Write},
    net::SocketAddr,
    task::Poll,
};

/// Makes one gRPC call on a new connection.
fn call<R: Message + Default>(address: SocketAddr, method: &str, request: &impl Message) -> Result<R, CallError> {
    let mut socket = connect(address);
    let mut client = Client::new(&format!("http://{address}"));
    let mut call = client.open(method, &[]).unwrap().expect("a new connection accepts a call");
    call.send(request);
    call.close();
    loop {
        client.advance().unwrap();
        socket.write_all(&client.take_output()).unwrap();
        if let Poll::Ready(reply) = call.poll_next() {
            return reply.map(|reply| reply.expect("a call has a reply"));
        }
        let mut bytes = [0; 4096];
        let length = socket.read(&mut bytes).unwrap();
        assert!(length > 0, "the connection has ended");
        client.receive(&bytes[..length]);
    }
}

fn range(address: SocketAddr) -> Result<RangeResponse, CallError> {
    call(address, "/etcdserverpb.KV/Range", &RangeRequest { key: "a".into(), ..Default::default() })
}

/// Checks that the address serves the native protocol, gRPC and HTTP. The key `a` must have the value `1`.
fn assert_serves_all_protocols(address: SocketAddr) {
    assert!(query_status(address, Nanos::secs(20)).unwrap().leader.is_some());
    assert_eq!(range(address).unwrap().kvs[0].value, "1");
    assert_eq!(get(address, "/keys/a"), (200, "1".to_owned()));
    assert!(get(address, "/metrics").1.contains("\nios_has_leader 1\n"));
    for line in ["GET /keys/a", "POST /v3/kv/range"] {
        assert_eq!(
            send_request(address, line, "Origin: http://evil.example\r\n", b"").status,
            403,
            "{line} from another origin"
        );
    }
}

/// Starts a one-member cluster that stores the key `a`. The member gets an extra address for each setting
/// in `address_settings`, on ports from 7201 upwards.
fn start(address_settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_with_config(1, |hosts| {
        let ports = [("peer", 7100), ("client", 7200)].into_iter().chain(address_settings.iter().copied().zip(7201..));
        let addresses: String = ports.map(|(name, port)| format!("{name} = \"{}:{port}\"\n", hosts[0])).collect();
        format!("[[member]]\nid = 0\n{addresses}")
    });
    cluster.start_member(0);
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    cluster
}

#[test]
fn client_address_is_enough_for_all_protocols() {
    let cluster = start(&[]);
    let address = cluster.client_address(0);
    assert_serves_all_protocols(address);
    let list: MemberListResponse =
        call(address, "/etcdserverpb.Cluster/MemberList", &MemberListRequest::default()).unwrap();
    assert_eq!(list.members[0].client_ur_ls, [format!("http://{address}")]);
}

#[test]
fn extra_addresses_serve_all_protocols_but_the_metrics_address_serves_no_keys() {
    let cluster = start(&["http", "etcd", "metrics"]);
    let [http, etcd, metrics] = [7201, 7202, 7203].map(|port| SocketAddr::from((cluster.addresses[0], port)));
    assert_serves_all_protocols(http);
    assert_serves_all_protocols(etcd);
    eventually("the member is ready", || get(metrics, "/readyz").0 == 200);
    assert_eq!((get(metrics, "/metrics").0, get(metrics, "/keys/a").0), (200, 403));
    assert!(range(metrics).unwrap_err().text.contains("only health checks and metrics"));
    assert!(query_status(metrics, Nanos::secs(20)).unwrap_err().to_string().contains("a `metrics` address"));
    call::<()>(metrics, "/grpc.health.v1.Health/Check", &()).unwrap();
}
