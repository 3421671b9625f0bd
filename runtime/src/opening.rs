//! Answers HTTP requests while a member starts. Reading its state may take seconds, and resolving its own name minutes.
//! Health checks must see during that time that the process is alive and not ready.

use crate::{etcd::EtcdPort, links::Source};
use iosdb_net::{
    clock::{Clock, until},
    read_buffer::ReadBuffer,
};
use mio::{Events, Poll, Waker};
use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// Ends the serving when dropped, so also if the work panics.
struct Done<'d> {
    is_done: &'d AtomicBool,
    waker: &'d Waker,
}

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Release);
        if let Err(error) = self.waker.wake() {
            tracing::error!(%error, "the thread that serves HTTP cannot be woken");
        }
    }
}

/// Runs `work` on a separate thread, and serves the connections of `port` meanwhile, which is registered with `poll`.
/// They stay open for the event loop that polls next.
pub(crate) fn serve_meanwhile<T: Send>(
    port: Option<&mut EtcdPort>,
    poll: &mut Poll,
    waker: &Waker,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let Some(port) = port else { return Ok(work()) };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let is_done = &is_done;
        let work = move || {
            let _done = Done { is_done, waker };
            work()
        };
        let thread = thread::Builder::new().name("opening".to_owned()).spawn_scoped(scope, work)?;
        serve(port, poll, is_done);
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn serve(port: &mut EtcdPort, poll: &mut Poll, is_done: &AtomicBool) {
    let (mut clock, mut events, mut read_buffer) = (Clock::default(), Events::with_capacity(64), ReadBuffer::default());
    while !is_done.load(Ordering::Acquire) {
        let now = clock.now();
        // The node does not exist yet, so the port has nothing to tell it.
        port.turn(now, poll.registry(), &mut read_buffer.scratch);
        port.serve_while_opening(now);
        port.flush(now);
        let timeout = port.deadline().map(|at| until(clock.now(), at));
        match poll.poll(&mut events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return tracing::error!(%error, "HTTP requests are not answered until this member is open"),
        }
        for event in &events {
            match Source::of(event.token()) {
                Source::WebListener => port.listener_ready(),
                Source::Web(number) => port.ready(number, event),
                _ => {}
            }
        }
    }
}
