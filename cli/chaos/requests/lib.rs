//! Hostile states of the store, and every request of every client interface. The search for costly requests and
//! `ios-chaos costly` use them to look for requests that take a member too much CPU time or memory.
//!
//! Each [`State`] puts its data under the same prefix and lease, and each [`Request`] targets that prefix and lease. So
//! any state combines with any request, in any [`Shape`]. `docs/testing/chaos.md` describes the search.

mod parameters;
mod request;
mod native;
mod etcd;
mod routes;
mod exchange;
mod frames;
mod floods;
mod users;
mod cases;
mod states;

pub use cases::{Case, REQUESTS};
pub use exchange::{Exchange, pause};
pub use parameters::StateParameters;
pub use request::{Effect, EncodedRequest, Interface, Request, Shape};
pub use states::{STATES, State, StateBuilder, worst_cases};
pub use users::{Caller, Ports, Sender, User, add_users};
