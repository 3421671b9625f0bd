//! The pages of a long range, in the order that the client wants. The store returns pages only in key order.
//!
//! - In descending key order, a first pass finds where each page begins. The pages are then read from last to first.
//! - In other orders, a first pass collects the keys with their revisions, and sorts them. With a `limit`, the pass
//!   keeps only the keys that sort first. The values are then read key by key. A sort by value needs no such reads,
//!   because its first pass has already collected the values.

use super::{
    decode_reply,
    long_messages::{LongMessage, PairEncoding},
    ranges::{self, PartialRange, ReadSnapshot, ReadStrategy},
};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::{
        etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader},
        mvccpb::KeyValue,
    },
};
use bytes::Bytes;
use iosdb_store::{Keys, Order, Range, SortBy};
use std::rc::Rc;

/// Maximum memory of one page of sorted pairs. Small enough that the page's keys fit into one store request.
const SORTED_PAGE_BYTES: usize = 128 << 10;

/// A cursor over the pages of a range. A clone reads the same pairs again.
#[derive(Clone)]
pub(super) struct RangePages {
    request: RangeRequest,
    snapshot: ReadSnapshot,
    /// The pass over the range in key order. It also determines the response's fields `more` and `count`.
    scan: PartialRange,
    source: PageSource,
}

#[derive(Clone)]
enum PageSource {
    /// Pages come directly from the scan.
    Ascending,
    /// Pages are read from last to first.
    Descending {
        /// The first key and the number of pairs of each unread page.
        pages: Vec<(Bytes, usize)>,
        /// How many more pairs the request's `limit` allows.
        limit_left: usize,
    },
    /// Pages are slices of `pairs`, which the gateway has sorted. The next page starts at `position`.
    Sorted { pairs: Rc<Vec<KeyValue>>, position: usize, needs_values: bool },
}

impl RangePages {
    /// `first_read` holds the first page, if it was already read at `snapshot`.
    pub async fn open(
        call: &Call,
        request: RangeRequest,
        snapshot: ReadSnapshot,
        first_read: Option<PartialRange>,
    ) -> Result<Self, Error> {
        let order = if request.count_only { Order::default() } else { ranges::sort_order_of(&request) };
        if order == Order::default() {
            let first_read = first_read.filter(|first_read| first_read.strategy == ReadStrategy::Paged);
            let scan = first_read.unwrap_or_else(|| PartialRange::unread(&request, ReadStrategy::Paged));
            return Ok(Self { request, snapshot, scan, source: PageSource::Ascending });
        }
        drop(first_read);
        let truncates_first = ranges::truncates_before_sort(&request);
        let strategy = if truncates_first { ReadStrategy::Paged } else { ReadStrategy::SortInGateway };
        let mut scan = PartialRange::unread(&request, strategy);
        let source = if order.by == SortBy::Key {
            let mut pages = Vec::new();
            while let Some(pairs) = scan.next_page(call, &request, snapshot).await? {
                let Some(first) = pairs.first() else { continue };
                call.charge_reply(size_of::<(Bytes, usize)>() + first.key.len())?;
                pages.push((Bytes::copy_from_slice(&first.key), pairs.len()));
            }
            PageSource::Descending {
                pages,
                limit_left: if request.limit > 0 { request.limit as usize } else { usize::MAX },
            }
        } else {
            let needs_values = !request.keys_only && order.by != SortBy::Value;
            let scan_request = RangeRequest { keys_only: request.keys_only || needs_values, ..request.clone() };
            PageSource::Sorted {
                pairs: Rc::new(scan.read_sorted(call, &scan_request, snapshot).await?),
                position: 0,
                needs_values,
            }
        };
        Ok(Self { request, snapshot, scan, source })
    }

    /// The pairs of the next page, which may be empty. `None` after the last page.
    pub async fn next(&mut self, call: &Call) -> Result<Option<Vec<KeyValue>>, Error> {
        let Self { request, snapshot, scan, source } = self;
        match source {
            PageSource::Ascending => scan.next_page(call, request, *snapshot).await,
            PageSource::Descending { pages, limit_left } => {
                let Some((key, count)) = pages.pop().filter(|_| *limit_left > 0) else { return Ok(None) };
                // The store may end its page earlier than in the first pass, because its scan also visits the keys that
                // were created after the first pass.
                let page = RangeRequest { key, limit: count as i64, sort_order: 0, ..request.clone() };
                let mut scan = PartialRange::unread(&page, ReadStrategy::Paged);
                let mut pairs = Vec::new();
                while pairs.len() < count {
                    pairs.extend(scan.next_page(call, &page, *snapshot).await?.ok_or(error::UNEXPECTED_REPLY)?);
                }
                pairs.reverse();
                pairs.truncate(*limit_left);
                *limit_left -= pairs.len();
                Ok(Some(pairs))
            }
            PageSource::Sorted { pairs, position, needs_values } => {
                let page = match first_page(&pairs[*position..]) {
                    [] => return Ok(None),
                    page if *needs_values => read_values(call, page, snapshot.for_request(request)).await?,
                    page => page.to_vec(),
                };
                *position += page.len();
                Ok(Some(page))
            }
        }
    }

    /// Returns a response with `more` and `count` set. Call this after the last page.
    pub async fn totals(mut self, call: &Call) -> Result<RangeResponse, Error> {
        self.scan.count_remaining(call, &self.request, self.snapshot).await?;
        Ok(self.scan.finish(&self.request))
    }

    /// Builds the range response from all pages.
    pub async fn response(self, call: &Call, header: Option<ResponseHeader>) -> Result<LongMessage, Error> {
        let mut message = LongMessage::new(&RangeResponse { header, ..Default::default() });
        // 2 is the field number of `RangeResponse.kvs`.
        let measured = message.add_range(call, self, PairEncoding::Pairs { tag: 2 }).await?;
        message.add_fields(&measured.totals(call).await?);
        Ok(message)
    }
}

/// The longest prefix of `pairs` that fits into [`SORTED_PAGE_BYTES`], but at least one pair unless `pairs` is empty.
fn first_page(pairs: &[KeyValue]) -> &[KeyValue] {
    let mut bytes = 0;
    let fitting = pairs.iter().take_while(|pair| {
        bytes += ranges::memory_of(pair);
        bytes <= SORTED_PAGE_BYTES
    });
    &pairs[..fitting.count().max(1).min(pairs.len())]
}

/// Reads the values for the longest prefix of `pairs` that fits into one store reply.
async fn read_values(call: &Call, pairs: &[KeyValue], snapshot: ReadSnapshot) -> Result<Vec<KeyValue>, Error> {
    let reply = snapshot.read(call, pairs.iter().map(|pair| Range::new(Keys::One(&pair.key)))).await?;
    let found = decode_reply(&reply)?.into_iter().map_while(|result| ranges::expect_found(Some(result)).ok()?.first());
    let page: Vec<_> = found.map(|pair| super::to_key_value(&reply, pair)).collect();
    if page.is_empty() { Err(error::UNEXPECTED_REPLY) } else { Ok(page) }
}
