//! Decides whether the replies of a service agree with a sequential model of it.
//!
//! The simulator knows the order in which the log executed the writes. If the service is linearizable, the model gives
//! the same replies in that order, and every read agrees with a state that the model passes through while that read
//! is in progress.

use super::ServiceUnderTest;
use iosdb_checker::history::Data;
use iosdb_core::{
    CallerRef, Index, Time,
    service::{Access, ApplyContext, Service},
};
use std::{collections::BTreeSet, fmt};

/// An operation of a client. `began` and `ended` are positions of events in the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientOperation<'a> {
    pub client: u8,
    /// The position of the operation among its client's operations, counted from 1.
    pub number: u32,
    pub is_read: bool,
    pub request: &'a [u8],
    /// The request in the notation of its service.
    pub text: &'a [u8],
    pub began: u64,
    /// The position of the operation's end in the history; `u64::MAX` if the client does not know that the operation
    /// was executed.
    pub ended: u64,
    /// The reply in that notation, if the client got one.
    pub reply: Option<&'a [u8]>,
    /// Whether the client learned that the request will never take effect.
    pub is_rejected: bool,
}

/// One step of the log: a write that took effect or, if `write` is `None`, a batch that advanced log time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub index: Index,
    /// The position of the write among the operations.
    pub write: Option<usize>,
    pub log_time: Time,
}

/// A sequential model with its state.
pub(crate) trait Model {
    /// Advances the model's log time.
    fn advance(&mut self, _context: &ApplyContext) {}
    /// Executes a write.
    fn write(&mut self, context: &ApplyContext, request: &[u8]) -> Vec<u8>;
    /// Executes a read.
    fn read(&self, request: &[u8]) -> Vec<u8>;
}

impl ServiceUnderTest {
    /// Compares all replies with the model. `steps` are in log order. `first_version` is the version to which the
    /// cluster was raised before its first request.
    pub fn check(
        &self,
        operations: &[ClientOperation],
        steps: &[Step],
        first_version: Option<u32>,
    ) -> Result<(), String> {
        let executed: &[usize] = &steps.iter().filter_map(|step| step.write).collect::<Vec<_>>();
        check_order(operations, executed)?;
        let Some(model) = &self.model else { return Ok(()) };
        let mut model = model();
        if let Some(raise) = first_version.and_then(|version| self.service.request_to_raise_version(version)) {
            let context =
                ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
            model.write(&context, &raise);
        }
        let mut reads = UnmatchedReads::new(operations, executed);
        let show = self.notation.reply;
        let mut write_count = 0;
        for &Step { index, write, log_time } in steps {
            reads.match_state(&|request| show(Access::Read, &model.read(request)), write_count, write.is_some())?;
            let context = ApplyContext { index, position: 0, log_time, caller: CallerRef::default() };
            let Some(operation) = write.map(|position| &operations[position]) else {
                model.advance(&context);
                continue;
            };
            write_count += 1;
            let expected = model.write(&context, operation.request);
            // If the session had no capacity to keep the full reply, a retried request gets a summary of that reply.
            let is_summary = |reply: &[u8]| {
                let mut summary = Vec::new();
                self.service.write_reply_summary(&expected, &mut summary);
                reply == show(Access::Write, &summary)
            };
            let expected = show(Access::Write, &expected);
            if let Some(reply) = operation.reply.filter(|reply| *reply != expected && !is_summary(reply)) {
                return Err(format!("{operation} got {}, but the model says {}", text(reply), text(&expected)));
            }
        }
        reads.match_state(&|request| show(Access::Read, &model.read(request)), write_count, true)
    }
}

/// Checks that every acknowledged write took effect, that no rejected write did, and that the order agrees with real
/// time.
fn check_order(operations: &[ClientOperation], executed: &[usize]) -> Result<(), String> {
    let mut latest_begun: Option<&ClientOperation> = None;
    for operation in executed.iter().map(|position| &operations[*position]) {
        if operation.is_rejected {
            return Err(format!("{operation} took effect, although its client was told that it never would"));
        }
        if let Some(begun_later) = latest_begun.filter(|other| operation.ended < other.began) {
            return Err(format!("{operation} ended before {begun_later} began, but took effect after that operation"));
        }
        latest_begun = latest_begun.into_iter().chain([operation]).max_by_key(|operation| operation.began);
    }
    let executed: BTreeSet<usize> = executed.iter().copied().collect();
    let is_lost = |(position, operation): &(usize, &ClientOperation)| {
        !operation.is_read && operation.reply.is_some() && !executed.contains(position)
    };
    match operations.iter().enumerate().find(is_lost) {
        Some((_, operation)) => Err(format!("{operation} was acknowledged, but never took effect")),
        None => Ok(()),
    }
}

/// The completed reads that have not been matched with a state of the model yet, in the order in which they began.
struct UnmatchedReads<'a> {
    reads: Vec<Read<'a>>,
}

struct Read<'a> {
    operation: &'a ClientOperation<'a>,
    /// The read can take effect after any number of writes from `min_writes` to `max_writes`, inclusive.
    min_writes: usize,
    max_writes: usize,
}

impl<'a> UnmatchedReads<'a> {
    fn new(operations: &'a [ClientOperation], executed: &[usize]) -> Self {
        let writes = || (1..).zip(executed.iter().map(|position| &operations[*position]));
        let read = |operation: &'a ClientOperation<'a>| Read {
            operation,
            min_writes: writes()
                .filter(|(_, write)| write.ended < operation.began)
                .map(|(count, _)| count)
                .max()
                .unwrap_or(0),
            max_writes: writes()
                .find(|(_, write)| write.began > operation.ended)
                .map_or(executed.len(), |(count, _)| count - 1),
        };
        Self {
            reads: operations
                .iter()
                .filter(|operation| operation.is_read && operation.reply.is_some())
                .map(read)
                .collect(),
        }
    }

    /// Removes every unmatched read that agrees with the state after `write_count` writes. So each read is matched with
    /// the earliest possible state. That leaves the most choice to later reads, which must not see an older state.
    ///
    /// `is_last` says that this is the last state before the next write. If it is false, advancing log time may still
    /// change the state, so a read without a match is not an error yet.
    fn match_state(
        &mut self,
        execute_read: &dyn Fn(&[u8]) -> Vec<u8>,
        write_count: usize,
        is_last: bool,
    ) -> Result<(), String> {
        // The earliest end position among the reads that are deferred to a later state. A read that began after that
        // position must be deferred too.
        let mut earliest_end = u64::MAX;
        let mut error = None;
        self.reads.retain(|read| {
            let Read { operation, min_writes, max_writes } = *read;
            let expected = || execute_read(operation.request);
            let is_match = (min_writes..=max_writes).contains(&write_count)
                && operation.began < earliest_end
                && operation.reply == Some(&expected());
            if !is_match {
                earliest_end = earliest_end.min(operation.ended);
                if is_last && write_count >= max_writes && error.is_none() {
                    let reply = text(operation.reply.unwrap_or_default());
                    let last = text(&expected());
                    error = Some(format!(
                        "{operation} got {reply}, which matches no state during the read; the last state gives {last}"
                    ));
                }
            }
            !is_match
        });
        error.map_or(Ok(()), Err)
    }
}

impl fmt::Display for ClientOperation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}.{} ({})", self.client, self.number, text(self.text))
    }
}

fn text(bytes: &[u8]) -> String {
    format!("{:?}", Data::from(bytes))
}
