//! Lets the simulator test a replicated service other than the key-value store. That service is the *system under
//! test*.

mod actor;
mod any_service;
mod checked;
mod model_check;
mod notation;
mod upgrade;

pub(crate) use actor::{Actor, TypedActor, TypedModel};
pub use actor::{Applied, News};
pub(crate) use any_service::AnyService;
pub(crate) use checked::{Checked, UpgradeRole, clone_by_encoding};
pub(crate) use model_check::{ClientOperation, Model, Step};
pub(crate) use notation::Notation;
pub(crate) use upgrade::{OldBinary, OldType, RAISE_KEYWORD};

use crate::choice::{Chooser, Stream};
use iosdb_core::service::Service;

/// A client's request to your service.
///
/// For a typed state machine, `C` is its command and `Q` is its query. For a service that takes bytes, both are
/// `Vec<u8>`, and a request must have at least one byte.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request<C = Vec<u8>, Q = Vec<u8>> {
    /// Executed through the log, by [`Service::apply`].
    Write(C),
    /// Executed on the current state, by [`Service::query`].
    Read(Q),
}

/// The source of random numbers for one request. Another run of the same scenario gets the same numbers.
#[derive(Clone, Debug)]
pub struct Random {
    choose: Chooser,
    client: u8,
    number: u32,
    sample_count: u64,
}

impl Random {
    #[doc(hidden)]
    pub fn new(choose: Chooser, client: u8, number: u32) -> Self {
        Self { choose, client, number, sample_count: 0 }
    }

    /// Returns a random number from 0 to `limit` - 1, inclusive.
    ///
    /// # Panics
    /// Panics if `limit` is 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        assert!(limit > 0, "there is no number below 0");
        self.sample_count += 1;
        let choice_key = [u64::from(self.client), u64::from(self.number), self.sample_count];
        self.choose.between(0, limit - 1, Stream::Request, &choice_key)
    }

    #[doc(hidden)]
    pub fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Picks one of `items` at random.
    ///
    /// # Panics
    /// Panics if `items` is empty.
    pub fn pick<'i, T>(&mut self, items: &'i [T]) -> &'i T {
        &items[self.below(items.len() as u64) as usize]
    }
}

/// A service under test, with its clients and its model.
pub(crate) struct ServiceUnderTest {
    /// The service in its initial state.
    pub service: AnyService,
    /// Creates the typed service for a given role in an upgrade. `None` for a service that takes bytes.
    pub service_for_role: Option<Box<dyn Fn(UpgradeRole) -> AnyService + Send + Sync>>,
    pub old: Option<OldBinary>,
    pub notation: Notation,
    pub actor: Box<dyn Fn() -> Box<dyn Actor> + Send + Sync>,
    /// Creates the model in its initial state. The model is a sequential implementation that the replies must match.
    pub model: Option<Box<dyn Fn() -> Box<dyn Model> + Send + Sync>>,
}

impl ServiceUnderTest {
    /// The request with which a new cluster gets its version, if that is above 1.
    pub fn first_raise(&self) -> Option<Vec<u8>> {
        let version = self.old.as_ref().map_or(self.service.binary_info()?.version, |old| old.version);
        self.service.request_to_raise_version(version).filter(|_| version > 1)
    }
}
