//! The calls of etcd's gRPC interface that the benchmarks need. Several clients share one connection.

pub mod messages;

use crate::{
    BoxError,
    load::{Meter, RequestKind, VALUE},
};
use messages::{PutRequest, RangeRequest, RangeResponse, StatusResponse};
use prost::Message;
use std::net::SocketAddr;
use tokio::{task::JoinSet, time::Instant};
use tokio_stream::Stream;
use tonic::{
    Request, Status, Streaming,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

pub const RANGE: &str = "/etcdserverpb.KV/Range";

/// Whether the member at this address is the leader.
pub async fn is_leader(member: SocketAddr) -> Result<bool, BoxError> {
    let status = status(&mut Grpc::new(endpoint(member)?.connect().await?)).await?;
    Ok(status.header.member == status.leader)
}

pub async fn status(grpc: &mut Grpc<Channel>) -> Result<StatusResponse, Status> {
    call(grpc, "/etcdserverpb.Maintenance/Status", ()).await
}

/// Runs all clients of one connection. Responses arrive in any order, so each client runs in its own task.
///
/// As in etcd's own client, a connection consists of a socket to each member, and requests go round robin.
pub async fn run_connection(
    members: &[SocketAddr],
    kind: RequestKind,
    clients: u32,
    meter: Meter,
) -> Result<(), BoxError> {
    let mut channels = Vec::new();
    for member in members {
        channels.push(Grpc::new(endpoint(*member)?.connect().await?));
    }
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        tasks.spawn(run_client(channels.clone(), kind, meter.clone()));
    }
    while let Some(joined) = tasks.join_next().await {
        joined??;
    }
    Ok(())
}

pub fn endpoint(member: SocketAddr) -> Result<Endpoint, BoxError> {
    Ok(Endpoint::from_shared(format!("http://{member}"))?.tcp_nodelay(true))
}

async fn run_client(mut channels: Vec<Grpc<Channel>>, kind: RequestKind, meter: Meter) -> Result<(), BoxError> {
    let mut member = fastrand::usize(..channels.len());
    loop {
        member = (member + 1) % channels.len();
        let grpc = &mut channels[member];
        let started_at = Instant::now();
        let Some(key) = meter.next_key(started_at) else { return Ok(()) };
        let key = format!("bench/{key:010}").into_bytes();
        if kind == RequestKind::Get {
            let request = RangeRequest { key, ..Default::default() };
            let response: RangeResponse = call(grpc, RANGE, request).await?;
            if response.count != 1 {
                return Err("etcd has lost a key".into());
            }
        } else {
            let request = PutRequest { key, value: VALUE.to_vec(), lease: 0 };
            let () = call(grpc, "/etcdserverpb.KV/Put", request).await?;
        }
        meter.record_response(started_at, Instant::now());
    }
}

/// Opens a bidirectional stream.
pub async fn open<Q, A>(
    grpc: &mut Grpc<Channel>,
    method: &'static str,
    requests: impl Stream<Item = Q> + Send + 'static,
) -> Result<Streaming<A>, BoxError>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    grpc.ready().await?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(grpc.streaming(Request::new(requests), PathAndQuery::from_static(method), codec).await?.into_inner())
}

pub async fn call<Q, A>(grpc: &mut Grpc<Channel>, method: &'static str, request: Q) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    call_with_metadata(grpc, method, Request::new(request)).await
}

pub async fn call_with_metadata<Q, A>(
    grpc: &mut Grpc<Channel>,
    method: &'static str,
    request: Request<Q>,
) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(grpc.unary(request, PathAndQuery::from_static(method), codec).await?.into_inner())
}
