//! The sessions by which requests in the protocol of etcd reach the node of this process.
//!
//! A session has at most 64 writes in flight, so there are as many as the load needs. Beyond all of them, requests are
//! refused. Urgent requests have a session of their own, so that leases are kept and health checks answered under any
//! load.

mod local_client;

pub use local_client::first_connection;

use crate::Action;
use iosdb_core::{
    client::{Outcome, WhyNotDone},
    ids::ConnectionId,
    interface::Input,
    message::ClientResponse,
    time::Time,
};
use local_client::{LocalClient, user_of};
use std::collections::VecDeque;

/// Operations of one session at a time.
const SHARE: usize = 64;
/// Sessions besides the one for urgent requests.
const SESSIONS_MAX: usize = 64;

/// - The first client has the urgent requests.
/// - The client at position P is the local client number `first` + P of the node.
#[derive(Debug)]
pub struct Sessions {
    clients: Vec<LocalClient>,
    first: u64,
    seed: u64,
    refused: Vec<(u64, Outcome)>,
}

impl Sessions {
    pub fn new(first: u64, seed: u64, now: Time) -> Self {
        Self { clients: vec![LocalClient::new(first, seed, now)], first, seed, refused: Vec::new() }
    }

    pub fn deadline(&self) -> Option<Time> {
        self.clients.iter().filter_map(LocalClient::deadline).min()
    }

    pub fn wake(&mut self, now: Time, node: &mut VecDeque<Input>) {
        self.clients.iter_mut().for_each(|client| client.wake(now, node));
    }

    /// Submits a request, given as an [`Action::Submit`].
    pub fn submit(&mut self, now: Time, action: Action, node: &mut VecDeque<Input>) {
        let Action::Submit { request, ask, payload, deadline, is_urgent } = action else {
            unreachable!("other actions are for the node itself")
        };
        let place = if is_urgent { Some(0) } else { self.free_client(now) };
        match place {
            Some(place) => self.clients[place].submit(now, request, ask, payload, deadline, node),
            None => {
                let why = WhyNotDone::QueueFull { limit: SHARE * SESSIONS_MAX };
                self.refused.push((request, Outcome::NotDone { why }));
            }
        }
    }

    /// The first client with room, so that few requests share few sessions.
    fn free_client(&mut self, now: Time) -> Option<usize> {
        let free = self.clients.iter().skip(1).position(|client| client.outstanding() < SHARE);
        if free.is_none() && self.clients.len() <= SESSIONS_MAX {
            let number = self.clients.len() as u64;
            self.clients.push(LocalClient::new(self.first + number, self.seed.wrapping_add(number), now));
            return Some(self.clients.len() - 1);
        }
        free.map(|place| place + 1)
    }

    pub fn reply(&mut self, now: Time, connection: ConnectionId, response: ClientResponse, node: &mut VecDeque<Input>) {
        if let Some(client) = self.client(connection) {
            client.reply(now, connection, response, node);
        }
    }

    pub fn hang_up(&mut self, now: Time, connection: ConnectionId, node: &mut VecDeque<Input>) {
        if let Some(client) = self.client(connection) {
            client.hang_up(now, connection, node);
        }
    }

    fn client(&mut self, connection: ConnectionId) -> Option<&mut LocalClient> {
        let place = user_of(connection).checked_sub(self.first)?;
        self.clients.get_mut(usize::try_from(place).ok()?)
    }

    /// Finished requests with their outcomes.
    pub fn ended(&mut self) -> impl Iterator<Item = (u64, Outcome)> {
        self.refused.drain(..).chain(self.clients.iter_mut().flat_map(LocalClient::ended))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use iosdb_core::{client::Ask, message::ReadMode};

    #[test]
    fn requests_beyond_all_sessions_are_refused_but_urgent_ones_are_not() {
        let (mut sessions, mut node) = (Sessions::new(2, 1, Time(1)), VecDeque::new());
        let mut submit = |request, is_urgent| {
            let (ask, payload, deadline) = (Ask::Read(ReadMode::Leader), Bytes::from_static(b"r"), Time(1 << 40));
            sessions.submit(Time(1), Action::Submit { request, ask, payload, deadline, is_urgent }, &mut node);
            sessions.ended().map(|(request, _)| request).collect::<Vec<_>>()
        };
        let most = (SHARE * SESSIONS_MAX) as u64;
        for request in 0..most {
            assert!(submit(request, false).is_empty());
        }
        assert_eq!(submit(most, false), [most]);
        assert!(submit(most + 1, true).is_empty());
        assert_eq!(sessions.clients.len(), 1 + SESSIONS_MAX);
    }
}
