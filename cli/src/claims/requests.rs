//! Single requests to the store, on the client that also keeps the claims.

use crate::{
    exit::{Exit, Failure},
    kv_commands::outcome_of,
};
use iosdb_client::PipelinedClient;
use iosdb_core::{
    client::{self, Ask},
    ids::LeaseId,
    message::ReadMode,
    time::Span,
};
use iosdb_store::{List, Operation, Outcome, Problem, Reply, codec::encode_list};

#[derive(Clone, Copy)]
pub struct Requests<'a> {
    pub client: &'a PipelinedClient,
    /// The timeout of each request.
    pub timeout: Span,
}

pub struct Entry {
    pub value: Vec<u8>,
    pub lease: LeaseId,
}

impl Requests<'_> {
    /// Executes an operation, and converts its outcome with `read`. A lease that has ended gives [`Exit::False`].
    pub fn execute<T>(
        self,
        operation: Operation<'_>,
        read: impl FnOnce(Outcome<'_>) -> Option<T>,
    ) -> Result<T, Failure> {
        let ask = if operation.writes() { Ask::Write } else { Ask::Read(ReadMode::Leader) };
        let outcome = self.client.call(ask, encode_list(&[operation]).into(), self.timeout);
        let reply = match outcome.map_err(|error| Failure::system("wait for an answer", error))? {
            client::Outcome::Done { reply, .. } => reply,
            client::Outcome::NotDone { why } => return Err(Failure::not_done(&why)),
            client::Outcome::Unknown { why } => return Err(Failure::unknown(&why)),
        };
        if let Ok(Reply::Refused(problem @ Problem::NoLease(_))) = Reply::decode(&reply) {
            return Err(Failure::new(Exit::False, problem.to_string()));
        }
        read(outcome_of(&reply)?)
            .ok_or_else(|| Failure::new(Exit::Error, "invalid answer: it does not belong to the request"))
    }

    pub fn get(self, key: &[u8]) -> Result<Option<Entry>, Failure> {
        self.execute(Operation::get(key), |outcome| {
            let Outcome::Found(found) = outcome else { return None };
            Some(found.first().map(|pair| Entry { value: pair.value.to_vec(), lease: pair.marks.lease }))
        })
    }

    /// Fails if another cluster has replaced that of the client, which would wait for its own for ever.
    pub fn check_cluster(self) -> Result<(), Failure> {
        // Any key will do: the read shows whether the client's cluster answers at other addresses.
        match self.client.seems_replaced().then(|| self.get(b"-")) {
            Some(Err(failure)) if failure.exit == Exit::Unreachable => Err(failure),
            _ => Ok(()),
        }
    }

    pub fn grant(self, ttl: Span) -> Result<LeaseId, Failure> {
        let granted = self.execute(Operation::Grant { lease: LeaseId::NONE, ttl }, |outcome| match outcome {
            Outcome::Granted { lease, .. } => Some(lease),
            _ => None,
        });
        granted.map_err(Failure::of_preparation)
    }

    /// The time since a lease was granted or refreshed, or `None` if it has ended.
    pub fn age(self, lease: LeaseId) -> Result<Option<Span>, Failure> {
        let age = self.execute(Operation::ShowLease { lease, keys: false }, |outcome| match outcome {
            Outcome::Lease { ttl, left, .. } => Some(Span(ttl.0.saturating_sub(left.0))),
            _ => None,
        });
        match age {
            Err(failure) if failure.exit == Exit::False => Ok(None),
            age => age.map(Some),
        }
    }

    /// Returns whether the lease still exists.
    pub fn refresh(self, lease: LeaseId) -> Result<bool, Failure> {
        self.execute(Operation::Refresh { leases: List::new(&encode_list(&[lease])) }, |outcome| match outcome {
            Outcome::Refreshed(ttls) => ttls.items().next().map(|ttl| ttl > Span::ZERO),
            _ => None,
        })
    }

    /// A lease that has already ended is no error.
    pub fn revoke(self, lease: LeaseId) -> Result<(), Failure> {
        match self.execute(Operation::Revoke { lease }, |_| Some(())) {
            Err(failure) if failure.exit == Exit::False => Ok(()),
            result => result,
        }
    }
}
