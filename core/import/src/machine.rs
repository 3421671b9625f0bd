//! Turns the future of an import into a state machine with a `step` function.

use crate::{
    driver::Driver,
    error::{Error, Failure},
    interface::{Clocks, Output, Response, Summary},
    options::Options,
    phases,
};
use alloc::boxed::Box;
use core::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

/// One run of the import. Dropping it is like killing the command.
pub struct Import {
    driver: Driver,
    future: Pin<Box<dyn Future<Output = Result<Summary, Failure>>>>,
}

impl Import {
    /// Returns a new import with its first output.
    pub fn start(clocks: Clocks, options: Options) -> (Self, Output) {
        let driver = Driver::new(clocks);
        let mut import = Self { future: Box::pin(phases::run(driver.clone(), options)), driver };
        let output = import.advance();
        (import, output)
    }

    /// Takes the result of the last request. Panics if the import has finished, or if the response does not belong to
    /// that kind of request.
    pub fn step(&mut self, clocks: Clocks, result: Result<Response, Error>) -> Output {
        self.driver.put_result(clocks, result);
        self.advance()
    }

    /// The operator has stopped the clients of etcd, and wants to know whether it is safe to switch.
    pub fn begin_cutover(&mut self) {
        self.driver.request_cutover();
    }

    fn advance(&mut self) -> Output {
        match self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Output::Finished(result),
            Poll::Pending => Output::Request(self.driver.take_request().expect("an import waits only for its driver")),
        }
    }
}
