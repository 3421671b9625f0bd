//! Hostile states, and every request of every door, for the search for costly requests and for `ios-chaos costly`.
//!
//! Each [`State`] puts its data under one prefix and one lease, and each [`Request`] aims at them. So any state
//! combines with any request, in any [`Shape`]. `docs/testing/chaos.md` describes the search.

mod scene;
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
pub use request::{Door, Effect, Request, Shape, Wire};
pub use scene::Scene;
pub use states::{STATES, Stage, State, worst};
pub use users::{Caller, Ports, Sender, User, add_users};
