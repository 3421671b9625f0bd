//! The part of etcd's gRPC interface that is needed here, and clients that share connections.

use crate::{
    BoxError,
    load::{Meter, RequestKind, VALUE},
};
use prost::Message;
use std::net::SocketAddr;
use tokio::{task::JoinSet, time::Instant};
use tonic::{
    Request,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// Whether the member at this address is the leader.
pub async fn is_leader(member: SocketAddr) -> Result<bool, BoxError> {
    let mut grpc = Grpc::new(connect(member).await?);
    let status: StatusResponse = call(&mut grpc, "/etcdserverpb.Maintenance/Status", StatusRequest {}).await?;
    Ok(status.header.is_some_and(|header| header.member == status.leader))
}

/// Runs all clients of one connection. Answers come in any order, so each client is a task.
pub async fn run_connection(member: SocketAddr, kind: RequestKind, clients: u32, meter: Meter) -> Result<(), BoxError> {
    let channel = connect(member).await?;
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        tasks.spawn(run_client(Grpc::new(channel.clone()), kind, meter.clone()));
    }
    while let Some(joined) = tasks.join_next().await {
        joined??;
    }
    Ok(())
}

async fn connect(member: SocketAddr) -> Result<Channel, BoxError> {
    Ok(Endpoint::from_shared(format!("http://{member}"))?.tcp_nodelay(true).connect().await?)
}

async fn run_client(mut grpc: Grpc<Channel>, kind: RequestKind, meter: Meter) -> Result<(), BoxError> {
    loop {
        let started_at = Instant::now();
        let Some(key) = meter.next_key(started_at) else { return Ok(()) };
        let key = format!("bench/{key:010}").into_bytes();
        if kind == RequestKind::Get {
            let found: RangeResponse = call(&mut grpc, "/etcdserverpb.KV/Range", RangeRequest { key }).await?;
            if found.count != 1 {
                return Err("etcd has lost a key".into());
            }
        } else {
            let request = PutRequest { key, value: VALUE.to_vec() };
            let _: PutResponse = call(&mut grpc, "/etcdserverpb.KV/Put", request).await?;
        }
        meter.record_answer(started_at, Instant::now());
    }
}

async fn call<Q, A>(grpc: &mut Grpc<Channel>, method: &'static str, request: Q) -> Result<A, BoxError>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    grpc.ready().await?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(grpc.unary(Request::new(request), PathAndQuery::from_static(method), codec).await?.into_inner())
}
