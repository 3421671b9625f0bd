//! The mailbox through which the future of an import exchanges requests and results with its driver.

use crate::{
    error::Error,
    interface::{Clocks, Notice, Request, Response},
};
use alloc::rc::Rc;
use core::{cell::RefCell, future::poll_fn, task::Poll};
use iosdb_core::Time;

struct Mailbox {
    clocks: Clocks,
    is_cutover_requested: bool,
    request: Option<Request>,
    result: Option<Result<Response, Error>>,
}

/// The driver, as the future of an import sees it.
#[derive(Clone)]
pub struct Driver(Rc<RefCell<Mailbox>>);

impl Driver {
    // ---- For the state machine around the future.

    pub fn new(clocks: Clocks) -> Self {
        Self(Rc::new(RefCell::new(Mailbox { clocks, is_cutover_requested: false, request: None, result: None })))
    }

    pub fn take_request(&self) -> Option<Request> {
        self.0.borrow_mut().request.take()
    }

    pub fn put_result(&self, clocks: Clocks, result: Result<Response, Error>) {
        let mut mailbox = self.0.borrow_mut();
        mailbox.clocks = clocks;
        mailbox.result = Some(result);
    }

    pub fn request_cutover(&self) {
        self.0.borrow_mut().is_cutover_requested = true;
    }

    // ---- For the future.

    pub fn now(&self) -> Time {
        self.0.borrow().clocks.now
    }

    pub fn unix_ns(&self) -> u64 {
        self.0.borrow().clocks.unix_ns
    }

    pub fn is_cutover_requested(&self) -> bool {
        self.0.borrow().is_cutover_requested
    }

    pub async fn request(&self, request: Request) -> Result<Response, Error> {
        self.0.borrow_mut().request = Some(request);
        poll_fn(|_| self.0.borrow_mut().result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Makes a request whose response has no content.
    pub async fn perform(&self, request: Request) -> Result<(), Error> {
        self.request(request).await.map(drop)
    }

    pub async fn notify(&self, notice: Notice) -> Result<(), Error> {
        self.perform(Request::Notify(notice)).await
    }
}
