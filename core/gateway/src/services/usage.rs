//! The service `Usage`: which clients use the cluster, and which keys take up its space. The service `Events` is also
//! here, because it is another cluster-wide query.

use super::{encode_request, only_result};
use crate::{
    calls::Call,
    code::Code,
    error::{self, Error},
    messages::iospb::{
        self, ClientsRequest, ClientsResponse, DuRequest, EventsRequest, EventsResponse, SearchRequest, SizesResponse,
        TopRequest, TopResponse,
    },
};
use iosdb_core::{
    client::ExecutionMode,
    message::{Admin, ClientRequest, ClientResponse, ReadMode, Topic},
};
use iosdb_store::{Measure, Operation, OperationReply, SEARCH_BYTES_MAX, SizeQuery, SizeRow};
use prost::Message;

/// The maximum number of rows in a page.
const ROWS_MAX: u32 = 1000;

pub async fn top(call: &Call, _: TopRequest) -> Result<TopResponse, Error> {
    cluster_query(call, Topic::Top).await
}

pub async fn clients(call: &Call, _: ClientsRequest) -> Result<ClientsResponse, Error> {
    cluster_query(call, Topic::Clients).await
}

pub async fn events(call: &Call, _: EventsRequest) -> Result<EventsResponse, Error> {
    cluster_query(call, Topic::Events).await
}

pub async fn du(call: &Call, DuRequest { prefix, cursor, limit, history }: DuRequest) -> Result<SizesResponse, Error> {
    let measure = if history { Measure::History { depth: 1 } } else { Measure::Children };
    sizes(call, SizeQuery { prefix: &prefix, measure, cursor: &cursor, limit }).await
}

pub async fn search(call: &Call, request: SearchRequest) -> Result<SizesResponse, Error> {
    let SearchRequest { prefix, cursor, limit, text } = request;
    if text.len() > SEARCH_BYTES_MAX {
        return Err(Error::with_text(
            Code::InvalidArgument,
            format!("the text has more than {SEARCH_BYTES_MAX} bytes"),
        ));
    }
    sizes(call, SizeQuery { prefix: &prefix, measure: Measure::Matches(&text), cursor: &cursor, limit }).await
}

/// Queries all members about a topic. The driver merges their responses into one encoded `R`, which is decoded here.
pub async fn cluster_query<R: Message + Default>(call: &Call, topic: Topic) -> Result<R, Error> {
    match call.query_node(|tag| ClientRequest::new(tag, Admin::ClusterQuery(topic))).await? {
        ClientResponse::ClusterQuery { payload, .. } => R::decode(payload).map_err(|_| error::UNEXPECTED_REPLY),
        ClientResponse::Rejected { rejection, .. } => Err(rejection.into()),
        _ => Err(error::UNEXPECTED_REPLY),
    }
}

async fn sizes(call: &Call, query: SizeQuery<'_>) -> Result<SizesResponse, Error> {
    let limit = if query.limit == 0 { ROWS_MAX } else { query.limit.min(ROWS_MAX) };
    let payload = encode_request(Operation::Sizes(SizeQuery { limit, ..query }));
    let (revision, reply) = call.execute(ExecutionMode::Read(ReadMode::Leader), payload).await?;
    call.charge_reply(reply.len())?;
    let OperationReply::Sizes(page) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    let row = |SizeRow { name, is_prefix, count, bytes }| iospb::SizeRow {
        key: reply.slice_ref(name),
        is_prefix,
        count,
        bytes,
    };
    Ok(SizesResponse {
        rows: page.rows.items().map(row).collect(),
        largest: page.largest.items().map(row).collect(),
        more: page.cursor.is_some(),
        cursor: reply.slice_ref(page.cursor.unwrap_or_default()),
        revision: revision.0.cast_signed(),
    })
}
