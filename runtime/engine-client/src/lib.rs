//! Calls a cluster by its native protocol, whatever service it replicates. Requests and replies are bytes here:
//! `iosdb-client` gives them the types of the store, and `iosdb-embed` your own.
//!
//! | type | use |
//! | --- | --- |
//! | [`driver::Driver`] | sessions and connections; its caller runs the event loop |
//! | [`worker::Worker`], [`ServiceClient`] | the same on a background thread, with futures |
//! | [`Operator`] | changes the members and settings of a cluster |

mod addresses;
mod blocking;
pub mod driver;
mod error;
mod member_error;
pub mod monitor;
mod operator;
mod service;
pub mod worker;

pub use addresses::parse_addresses;
pub use blocking::{block_on, park_once_for};
pub use error::{CallError, Effect};
pub use iosdb_core::{
    Edit, EditError, Membership, NodeId,
    client::{ClientOptions, WhyNotDone},
    message::Rejection,
};
pub use iosdb_net::{TlsError, tls::ClientTls as Tls};
pub use member_error::{MemberError, MemberErrors, Unreachable, WrongPort};
pub use operator::{ChangeError, EditOutcome, Operator};
pub use service::{EncodedReply, ServiceClient};
