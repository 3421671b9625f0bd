//! The connections on which a [founder](crate::links::founder) asks members of other clusters for their rosters.

use super::{LinkEvent, LinkState, Peers};
use crate::source::{Source, poll};
use iosdb_core::{
    Span, Time,
    message::{PeerMessage, SurveyMessage},
};
use iosdb_net::{ReadBuffer, clock::Clock, enqueue_once};
use mio::{Events, Poll};
use std::{collections::VecDeque, io, time::Duration};

impl Peers {
    /// Returns whether the event is kept from the node. The connection then stays unidentified, and times out.
    pub(super) fn question_caller(&mut self, now: Time, number: u64, event: &LinkEvent) -> bool {
        let Some(founder) = &self.founder else { return false };
        let socket = self.sockets.get_mut(number).expect("the socket was just read");
        let (LinkState::Unidentified { .. }, Some(hello)) = (socket.state, &socket.hello) else { return false };
        if !founder.should_ask(now, hello) {
            return self.is_only_listening;
        }
        if let LinkEvent::Message(PeerMessage::Hello(_)) = event {
            if socket.stream.pipe.queued() == 0 {
                socket.stream.push_survey(SurveyMessage::RosterAsk);
                enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
            }
        } else if let Some(SurveyMessage::Roster(Some(roster))) = event.as_survey() {
            self.displacement = self.displacement.take().or_else(|| founder.displacement(roster));
        }
        true
    }

    /// Accepts callers for `time`, or until this member is displaced. No link comes up. Blocks.
    pub(crate) fn listen_for_callers(&mut self, poller: &mut Poll, clock: &mut Clock, time: Span) -> io::Result<()> {
        self.is_only_listening = true;
        self.listener.register(poller.registry(), Source::PeerListener.token())?;
        let (mut events, mut buffer, mut inputs) = (Events::with_capacity(64), ReadBuffer::default(), VecDeque::new());
        let end = clock.now() + time;
        while self.displacement.is_none() && clock.now() < end {
            let wait = if self.is_ready() { Span::ZERO } else { self.next_deadline.min(end).since(clock.now()) };
            poll(poller, &mut events, Some(Duration::from_nanos(wait.0)))?;
            for event in &events {
                match Source::from_token(event.token()) {
                    Source::Peer(number) => self.ready(number, event),
                    _ => self.listener_ready(),
                }
            }
            self.connect_and_receive(clock.now(), poller.registry(), &mut buffer, &mut inputs);
            self.flush(clock.now(), &mut inputs);
        }
        Ok(())
    }
}
