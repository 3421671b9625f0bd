//! Decides whether the replies of a service agree with a sequential model of it.
//!
//! The simulator knows the order in which the log executed the writes. If the service is linearizable, the model gives
//! the same replies in that order, and every read agrees with some state that the model has between the read's
//! beginning and its end.

use super::ServiceUnderTest;
use iosdb_checker::history::Data;
use std::{collections::BTreeSet, fmt};

/// An operation of a client. `began` and `ended` are positions of events in the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub client: u8,
    /// The position of the operation among its client's operations, counted from 1.
    pub number: u32,
    pub is_read: bool,
    pub request: &'a [u8],
    pub began: u64,
    /// The position of the operation's end; `u64::MAX` if the client does not know that it was executed.
    pub ended: u64,
    /// The reply, if the client got one.
    pub reply: Option<&'a [u8]>,
    /// Whether the client learned that the request will never take effect.
    pub is_refused: bool,
}

/// A sequential model with its state.
pub(crate) trait Model {
    /// Executes a write.
    fn write(&mut self, request: &[u8]) -> Vec<u8>;
    /// Answers a read.
    fn read(&self, request: &[u8]) -> Vec<u8>;
}

impl ServiceUnderTest {
    /// Compares all replies with the model. `executed` lists the writes that took effect, in log order, as
    /// positions in `calls`.
    pub fn check(&self, calls: &[Call], executed: &[usize]) -> Result<(), String> {
        check_order(calls, executed)?;
        let Some(model) = &self.model else { return Ok(()) };
        let mut model = model();
        let mut reads = Reads::new(calls, executed);
        reads.match_state(&*model, 0)?;
        for (count, position) in (1..).zip(executed) {
            let call = &calls[*position];
            let expected = model.write(call.request);
            // A retried request can get the abridged form of its reply.
            let is_abridged = |reply: &[u8]| {
                let mut brief = Vec::new();
                iosdb_core::service::Service::abridge(&self.service, &expected, &mut brief);
                reply == brief
            };
            if let Some(reply) = call.reply.filter(|reply| *reply != expected && !is_abridged(reply)) {
                return Err(format!("{call} got {}, and the model says {}", text(reply), text(&expected)));
            }
            reads.match_state(&*model, count)?;
        }
        Ok(())
    }
}

/// Checks that every answered write took effect and no refused write did, in an order consistent with real time.
fn check_order(calls: &[Call], executed: &[usize]) -> Result<(), String> {
    let mut last_begun: Option<&Call> = None;
    for call in executed.iter().map(|position| &calls[*position]) {
        if call.is_refused {
            return Err(format!("{call} took effect, and its client learned that it never would"));
        }
        if let Some(before) = last_begun.filter(|before| call.ended < before.began) {
            return Err(format!("{call} had ended before {before} began, and took effect after it"));
        }
        last_begun = last_begun.into_iter().chain([call]).max_by_key(|call| call.began);
    }
    let executed: BTreeSet<usize> = executed.iter().copied().collect();
    let is_lost =
        |(position, call): &(usize, &Call)| !call.is_read && call.reply.is_some() && !executed.contains(position);
    match calls.iter().enumerate().find(is_lost) {
        Some((_, call)) => Err(format!("{call} was answered, and never took effect")),
        None => Ok(()),
    }
}

/// The answered reads that have not been matched with a state of the model yet, in the order in which they began.
struct Reads<'a> {
    open: Vec<Read<'a>>,
}

struct Read<'a> {
    call: &'a Call<'a>,
    /// The read can take effect after any number of writes from `from` to `to`, inclusive.
    from: usize,
    to: usize,
}

impl<'a> Reads<'a> {
    fn new(calls: &'a [Call], executed: &[usize]) -> Self {
        let writes = || (1..).zip(executed.iter().map(|position| &calls[*position]));
        let read = |call: &'a Call<'a>| Read {
            call,
            from: writes().filter(|(_, write)| write.ended < call.began).map(|(count, _)| count).max().unwrap_or(0),
            to: writes().find(|(_, write)| write.began > call.ended).map_or(executed.len(), |(count, _)| count - 1),
        };
        Self { open: calls.iter().filter(|call| call.is_read && call.reply.is_some()).map(read).collect() }
    }

    /// Matches every open read that agrees with the state after `count` writes. Matching a read with the earliest
    /// possible state is best, because later reads must not see an older state than it did.
    fn match_state(&mut self, model: &dyn Model, count: usize) -> Result<(), String> {
        // The earliest end position among the reads that are deferred to a later state.
        let mut earliest_end = u64::MAX;
        let mut error = None;
        self.open.retain(|read| {
            let Read { call, from, to } = *read;
            let expected = || model.read(call.request);
            let fits = (from..=to).contains(&count) && call.began < earliest_end && call.reply == Some(&expected());
            if !fits {
                earliest_end = earliest_end.min(call.ended);
                if count >= to && error.is_none() {
                    let (reply, last) = (text(call.reply.unwrap_or_default()), text(&expected()));
                    error = Some(format!("{call} got {reply}, as in no state during the read; the last says {last}"));
                }
            }
            !fits
        });
        error.map_or(Ok(()), Err)
    }
}

impl fmt::Display for Call<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}.{} ({})", self.client, self.number, text(self.request))
    }
}

fn text(bytes: &[u8]) -> String {
    format!("{:?}", Data::from(bytes))
}
