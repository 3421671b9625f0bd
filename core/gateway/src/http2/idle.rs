//! The calls of a connection that are not polled, because nothing has happened to them for a while.
//!
//! One connection may carry thousands of watches or waiters for locks. If all of them were polled for each message, the
//! work would be the number of streams times the number of messages. An idle call has no buffered bytes and cannot be
//! stalled.

use super::call::Stream;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    task::{Wake, Waker},
};

#[derive(Default)]
pub(super) struct IdleCalls {
    pub streams: BTreeMap<u32, Stream>,
    /// The streams that `h2` has woken. The mutex is needed only because a waker must be `Sync`: there is just one
    /// thread.
    woken: Arc<Mutex<Vec<u32>>>,
}

struct StreamWaker {
    number: u32,
    woken: Arc<Mutex<Vec<u32>>>,
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().unwrap_or_else(PoisonError::into_inner).push(self.number);
    }
}

impl IdleCalls {
    /// The waker for the last poll of a stream before it becomes idle.
    pub fn waker(&self, number: u32) -> Waker {
        Arc::new(StreamWaker { number, woken: self.woken.clone() }).into()
    }

    pub fn take_woken(&mut self) -> impl Iterator<Item = (u32, Stream)> {
        let woken = std::mem::take(&mut *self.woken.lock().unwrap_or_else(PoisonError::into_inner));
        woken.into_iter().filter_map(|number| self.streams.remove_entry(&number))
    }
}

#[cfg(test)]
mod tests {
    use super::super::*;
    use crate::client::Client;

    /// Lets both sides run until all calls are idle, and returns the events.
    fn settle(client: &mut Client, server: &mut Http2Connection) -> Vec<Event> {
        let mut events = Vec::new();
        for _ in 0..30 {
            client.advance().unwrap();
            server.receive(&client.take_output());
            server.advance(Time::ZERO, &mut events).unwrap();
            client.receive(&server.take_output());
        }
        assert_eq!(server.polling_work(), work::SEARCH, "no stream is polled");
        events
    }

    #[test]
    fn an_idle_call_costs_no_work_and_misses_nothing() {
        let client = &mut Client::new("http://h:2379");
        let server =
            &mut Http2Connection::new(Time::ZERO, Rc::default(), 100, 100, crate::limits::STREAMS_MAX, Nanos::FOREVER);
        let mut calls = [(); 3].map(|()| client.open("/etcdserverpb.Watch/Watch", &[]).unwrap().unwrap());
        assert_eq!((settle(client, server).len(), server.buffered_bytes()), (3, 3 * STREAM_OVERHEAD_BYTES));
        calls[0].send(&());
        assert!(matches!(settle(client, server)[..], [Event::Message { stream: 1, .. }]));
        calls[0].close();
        assert!(matches!(settle(client, server)[..], [Event::End { stream: 1 }]));
        server.send(1, ReplyPart::Whole(Bytes::new()), &mut ReplyBodyCache::default());
        assert!(matches!(settle(client, server)[..], [Event::ReplyConsumed { stream: 1, .. }]));
        calls[..2].iter_mut().for_each(|call| call.sender.send_reset(h2::Reason::CANCEL));
        assert!(matches!(settle(client, server)[..], [Event::Cancel { stream: 1 }, Event::Cancel { stream: 3 }]));
        assert_eq!(server.abortable_streams(), [(5, STREAM_OVERHEAD_BYTES)]);
        server.finish(5, Ok(()));
        assert_eq!((settle(client, server).len(), server.buffered_bytes()), (0, 0));
    }
}
