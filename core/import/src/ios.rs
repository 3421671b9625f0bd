//! Encodes the import's requests to Ios, and decodes the replies.

use crate::{
    authorship::Change,
    driver::Driver,
    error::Error,
    interface::{EncodedReply, Request, Response},
};
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision};
use iosdb_store::{
    ChangeQuery, Keys, List, Metadata, Operation, OperationReply, Pair, Part, Range, Reply, ReplySummary, encode_list,
    next_page,
};

#[derive(Clone)]
pub struct Ios(pub Driver);

pub struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    pub metadata: Metadata,
}

/// The part of a range that fits into one reply.
pub struct Page {
    pub revision: Revision,
    pub entries: Vec<Entry>,
    pub count: u64,
    /// The key at which the range continues.
    pub next: Option<Bytes>,
}

pub struct ChangePage {
    pub changes: Vec<Change>,
    /// Where to continue, if more changes may follow.
    pub cursor: Option<u64>,
    /// The oldest revision that is not compacted.
    pub oldest: Revision,
}

impl EncodedReply {
    /// Decodes the reply to a single operation.
    pub fn outcome(&self) -> Result<OperationReply<'_>, Error> {
        match Reply::decode(&self.reply) {
            Ok(Reply::Outcomes(mut outcomes)) if outcomes.len() == 1 => Ok(outcomes.remove(0)),
            Ok(Reply::Rejected(error)) => Err(Error::Rejected(error)),
            Ok(Reply::Summary(summary)) => Err(Error::ReplyLost(summary)),
            _ => Err(Error::UnexpectedReply),
        }
    }

    /// The revision, unless the request was rejected.
    pub(crate) fn accepted_revision(&self) -> Result<Revision, Error> {
        self.outcome().map(|_| self.revision)
    }

    fn page(&self) -> Result<Page, Error> {
        let OperationReply::Found(found) = self.outcome()? else { return Err(Error::UnexpectedReply) };
        let entry = |Pair { key, value, metadata }| Entry {
            key: self.reply.slice_ref(key),
            value: self.reply.slice_ref(value),
            metadata,
        };
        Ok(Page {
            revision: self.revision,
            entries: found.pairs.items().map(entry).collect(),
            count: found.count,
            next: found.more.then(|| Bytes::copy_from_slice(found.next)),
        })
    }
}

impl Ios {
    pub async fn send(&self, request: Bytes) -> Result<EncodedReply, Error> {
        let Response::Reply(reply) = self.0.request(Request::Send(request)).await? else {
            panic!("the driver must respond with the reply of Ios")
        };
        Ok(reply)
    }

    pub async fn execute(&self, operation: Operation<'_>) -> Result<EncodedReply, Error> {
        self.send(encode_list(&[operation]).into()).await
    }

    pub async fn revision(&self) -> Result<Revision, Error> {
        // Any key will do.
        self.execute(Operation::count(Keys::One(b"-"))).await?.accepted_revision()
    }

    pub async fn first_page(&self, keys: Keys<'_>, part: Part) -> Result<Page, Error> {
        self.execute(Operation::Range(Range { part, ..Range::new(keys) })).await?.page()
    }

    /// Reads all keys as of one revision.
    pub async fn visit_pages(&self, part: Part, mut visit: impl FnMut(Page)) -> Result<(), Error> {
        let mut next = Some(Bytes::from(encode_list(&[Operation::Range(Range { part, ..Range::new(Keys::ALL) })])));
        while let Some(request) = next {
            let response = self.send(request.clone()).await?;
            visit(response.page()?);
            next = next_page(&request, response.revision, &response.reply);
        }
        Ok(())
    }

    pub async fn changes(&self, query: ChangeQuery<'_>) -> Result<ChangePage, Error> {
        let response = self.execute(Operation::Changes(query)).await?;
        let OperationReply::Changes(page) = response.outcome()? else { return Err(Error::UnexpectedReply) };
        Ok(ChangePage {
            changes: page.changes.items().map(Change::of).collect(),
            cursor: page.cursor,
            oldest: page.oldest,
        })
    }

    /// Returns a result for each lease.
    pub async fn grant(&self, leases: Vec<(LeaseId, Nanos)>) -> Result<Vec<Result<(), Error>>, Error> {
        let Response::Granted(results) = self.0.request(Request::Grant(leases)).await? else {
            panic!("the driver must respond with the results of the grants")
        };
        Ok(results)
    }

    /// Refreshes leases with one request. Returns those that no longer exist.
    pub async fn refresh(&self, leases: &[LeaseId]) -> Result<Vec<LeaseId>, Error> {
        loop {
            let response = self.execute(Operation::Refresh { leases: List::new(&encode_list(leases)) }).await?;
            match response.outcome() {
                Ok(OperationReply::Refreshed(ttls)) if ttls.items().count() == leases.len() => {
                    let expired = leases.iter().zip(ttls.items()).filter(|(_, ttl)| *ttl == Nanos::ZERO);
                    return Ok(expired.map(|(lease, _)| *lease).collect());
                }
                // Refreshing twice does no harm.
                Err(Error::ReplyLost(ReplySummary::Done { .. })) => {}
                other => return Err(other.err().unwrap_or(Error::UnexpectedReply)),
            }
        }
    }
}
