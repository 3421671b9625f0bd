//! How commands affect expiries. A leader needs this before the commands are executed, to choose its timestamps.

use super::Machine;
use crate::{
    batch::{Batch, Command},
    service::Service,
    time::{Nanos, Time},
};

/// Tells a leader how commands will affect the expiry of sessions, and of the service's own objects, such as leases.
pub trait Lifetimes {
    /// The shortest time to live that a command of the batch starts or renews. `assumed` stands in for a time to live
    /// that is not known before the execution. Returns `None` for a batch without commands.
    fn shortest_ttl(&self, batch: &Batch, assumed: Nanos) -> Option<Nanos>;

    /// The earliest expiry later than `after` that the command would postpone, if its purpose is to postpone one.
    fn renewed_expiry(&self, command: &Command, after: Time) -> Option<Time>;
}

impl<S: Service> Lifetimes for Machine<S> {
    fn shortest_ttl(&self, batch: &Batch, assumed: Nanos) -> Option<Nanos> {
        if batch.is_empty() {
            return None;
        }
        let requests = batch.commands().filter_map(Command::payload);
        let service_ttls = requests.filter_map(|request| self.service.shortest_ttl(request, assumed));
        // Every command renews its session.
        Some(service_ttls.fold(self.sessions.ttl(), Nanos::min))
    }

    fn renewed_expiry(&self, command: &Command, after: Time) -> Option<Time> {
        match command {
            Command::Request { payload, .. } => self.service.renewed_expiry(payload, after),
            Command::KeepAlive { session } => self.sessions.expiry(*session).filter(|expiry| *expiry > after),
            Command::Register | Command::Close { .. } => None,
        }
    }
}

/// For a replica without a state, in which nothing expires.
impl Lifetimes for () {
    fn shortest_ttl(&self, _batch: &Batch, _assumed: Nanos) -> Option<Nanos> {
        None
    }

    fn renewed_expiry(&self, _command: &Command, _after: Time) -> Option<Time> {
        None
    }
}
