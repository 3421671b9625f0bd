//! Client requests: the node answers them, or passes them on to the replica.

use super::{Node, Phase};
use crate::{
    batch::Command,
    histogram::Latencies,
    ids::ConnectionId,
    interface::Output,
    message::{ClientRequest, ClientResponse, ClusterFacts, ReadMode, Refusal, RequestKey},
    replica::{
        Replica,
        admission::{Request, Waiter},
        reads::Read,
        turn::Turn,
    },
    service::{Access, Answer, Service},
    time::Time,
};
use alloc::{boxed::Box, vec::Vec};
use bytes::Bytes;

/// Maximum bytes of read results in one step, exceeded by one result at most. A short query may have a long result, and
/// the driver must see a slow client before too many results have piled up.
const ANSWERS_PER_STEP: usize = 1 << 20;
/// Each result counts as at least this many bytes.
const ANSWER_MIN: usize = 64;
/// A longer write is not urgent. This is room for the ids of 16,000 leases.
const URGENT_MAX: usize = 128 << 10;

/// A request that needs the replica or the service.
enum Work {
    Command(Command),
    Read { tag: u64, mode: ReadMode, payload: Bytes },
}

impl<S: Service> Node<S> {
    /// Handles a client's request. The reply may come later.
    pub(super) fn client(&mut self, out: &mut Vec<Output>, connection: ConnectionId, request: ClientRequest) {
        self.connections.insert(connection);
        let reply = |out: &mut Vec<Output>, response| out.push(Output::Reply { connection, response });
        let mut deadline = Time::NEVER;
        let (request, work) = match request {
            ClientRequest::Inquire { request } => {
                let is_pending = self.replica.is_pending(connection, request);
                return reply(out, ClientResponse::Progress { request, is_pending });
            }
            ClientRequest::Hello { tag } => {
                let (node, leader) = (self.config.node, self.replica.leader());
                return reply(out, ClientResponse::Welcome { tag, node, leader });
            }
            ClientRequest::Members { tag } => return reply(out, self.subscribe_to_members(connection, tag)),
            ClientRequest::Status { .. } | ClientRequest::Report { .. } | ClientRequest::Roster { .. } => {
                return reply(out, self.tell(&request));
            }
            ClientRequest::Suggest { tag } => {
                if self.phase == Phase::Running {
                    self.with_turn(out, Replica::suggested);
                }
                return reply(out, ClientResponse::Done { tag });
            }
            ClientRequest::Transfer { .. } | ClientRequest::ChangeMembers { .. } => {
                return self.command(out, connection, &request);
            }
            ClientRequest::Watch { .. } | ClientRequest::WatchCredit { .. } | ClientRequest::Unwatch { .. } => {
                let response = self.watch(connection, &request);
                return out.extend(response.map(|response| Output::Reply { connection, response }));
            }
            ClientRequest::Snapshot { .. } | ClientRequest::SnapshotBlock { .. } => {
                return self.copy_snapshot(out, connection, &request);
            }
            ClientRequest::Register { tag } => (RequestKey::Tag(tag), Work::Command(Command::Register)),
            ClientRequest::KeepAlive { tag, session } => {
                (RequestKey::Tag(tag), Work::Command(Command::KeepAlive { session }))
            }
            ClientRequest::Close { tag, session } => (RequestKey::Tag(tag), Work::Command(Command::Close { session })),
            ClientRequest::Write { session, sequence, acked, timeout, payload } => {
                deadline = self.now + timeout;
                let command = Command::Request { session, sequence, acked, payload };
                (RequestKey::Write(session, sequence), Work::Command(command))
            }
            ClientRequest::Read { tag, payload } => {
                (RequestKey::Tag(tag), Work::Read { tag, mode: ReadMode::Leader, payload })
            }
            ClientRequest::ParticipantRead { tag, payload } => {
                (RequestKey::Tag(tag), Work::Read { tag, mode: ReadMode::Participant, payload })
            }
            ClientRequest::StaleRead { tag, payload } => {
                (RequestKey::Tag(tag), Work::Read { tag, mode: ReadMode::Stale, payload })
            }
        };
        match self.objection(&work) {
            Some(refusal) => reply(out, ClientResponse::Refused { request, refusal }),
            None => self.begin(out, (connection, request), work, deadline),
        }
    }

    fn begin(
        &mut self,
        out: &mut Vec<Output>,
        (connection, request): (ConnectionId, RequestKey),
        work: Work,
        deadline: Time,
    ) {
        let at = self.now;
        let read = |tag, payload| Read { connection, tag, payload, at };
        match work {
            Work::Command(command) => {
                let waiter = Waiter::Client { connection, request, at };
                let is_urgent = match &command {
                    Command::Request { payload, .. } => {
                        self.machine.service().is_urgent(payload) && payload.len() <= URGENT_MAX
                    }
                    Command::Register | Command::KeepAlive { .. } | Command::Close { .. } => true,
                };
                let request = Request { waiter, command, deadline, is_urgent };
                self.with_turn(out, |replica, turn| replica.submit(turn, request));
            }
            Work::Read { tag, mode: ReadMode::Leader, payload } => {
                self.with_turn(out, |replica, turn| replica.read(turn, read(tag, payload)));
            }
            Work::Read { tag, mode: ReadMode::Participant, payload } => {
                self.with_turn(out, |replica, turn| replica.participant_read(turn, read(tag, payload)));
            }
            Work::Read { tag, mode: ReadMode::Stale, payload } => {
                self.put_off_read(out, read(tag, payload));
            }
        }
    }

    /// Passes an operator's command on to the replica, which carries it out if it leads.
    fn command(&mut self, out: &mut Vec<Output>, connection: ConnectionId, command: &ClientRequest) {
        if self.phase != Phase::Running {
            let (request, refusal) = (command.key(), Refusal::NotReady);
            return out.push(Output::Reply { connection, response: ClientResponse::Refused { request, refusal } });
        }
        self.with_turn(out, |replica, turn| match command {
            ClientRequest::Transfer { tag, to } => replica.transfer_asked(turn, (connection, *tag), *to),
            ClientRequest::ChangeMembers { tag, change, force } => {
                replica.change_asked(turn, (connection, *tag), change, *force)
            }
            _ => unreachable!("other requests are no commands"),
        });
    }

    /// Why this request cannot be served now, or at all.
    fn objection(&self, work: &Work) -> Option<Refusal> {
        match work {
            Work::Read { mode: ReadMode::Stale, .. } if !self.answers() => Some(Refusal::NotReady),
            Work::Command(_) | Work::Read { mode: ReadMode::Leader | ReadMode::Participant, .. } if !self.speaks() => {
                Some(Refusal::NotReady)
            }
            // Without a state even a stale read has no answer.
            Work::Read { .. } if self.replica.has_lost_state() => Some(Refusal::NotReady),
            // A restored state has the revision and the lease ids of the old cluster until its start.
            Work::Read { .. } if self.origin().is_waiting() => Some(Refusal::NotReady),
            Work::Command(Command::Request { payload, .. }) => self.machine.check(Access::Write, payload).err(),
            Work::Command(_) => None,
            Work::Read { payload, .. } => self.machine.check(Access::Read, payload).err(),
        }
    }

    /// Answers a request about the node itself.
    pub(super) fn tell(&self, question: &ClientRequest) -> ClientResponse {
        match *question {
            ClientRequest::Status { tag } => ClientResponse::Status { tag, status: Box::new(self.status()) },
            ClientRequest::Report { tag } => ClientResponse::Report { tag, report: Box::new(self.report()) },
            ClientRequest::Members { tag } => ClientResponse::Members {
                tag,
                node: self.config.node,
                cluster: self.replica.cluster().map(|id| ClusterFacts::new(id, self.replica.configuration())),
                members: self.client_addresses(),
            },
            ClientRequest::Roster { tag } => ClientResponse::Roster { tag, roster: Box::new(self.roster()) },
            _ => unreachable!("other requests are `Work`"),
        }
    }

    /// Handles a request about a watch. Returns the response, unless that follows at the end of the loop iteration.
    fn watch(&mut self, connection: ConnectionId, request: &ClientRequest) -> Option<ClientResponse> {
        let result = match *request {
            ClientRequest::Watch { tag, from, credit, ref payload } => self.may_watch(payload).and_then(|()| {
                let service = self.machine.service();
                self.watches.add(service, (connection, tag), payload, from, credit)
            }),
            ClientRequest::WatchCredit { tag, credit } => self.watches.add_credit((connection, tag), credit),
            ClientRequest::Unwatch { tag } => {
                self.watches.remove((connection, tag));
                return Some(ClientResponse::Done { tag });
            }
            _ => unreachable!("this is not a request about a watch"),
        };
        result.err().map(|refusal| ClientResponse::Refused { request: request.key(), refusal })
    }

    /// A member without a leader accepts only stale watches, because it may be cut off from the others.
    fn may_watch(&self, watch: &[u8]) -> Result<(), Refusal> {
        if !self.speaks() || self.replica.has_lost_state() || self.origin().is_waiting() {
            return Err(Refusal::NotReady);
        }
        let is_served = self.replica.leader().is_some() || self.machine.service().is_stale_watch(watch);
        if is_served { Ok(()) } else { Err(Refusal::NotLeader { leader: None }) }
    }

    /// Sends events of watches.
    pub(super) fn tend_watches(&mut self, out: &mut Vec<Output>) {
        if self.speaks() && !self.watches.is_empty() {
            let progresses = !self.replica.lacks_batches() || self.watches.progresses(self.applied);
            let (follows, timeout) =
                (self.replica.leader().is_some() && progresses, self.config.options.election_timeout);
            self.watches.tend(self.machine.service(), self.now, follows, timeout, out);
            self.watches.serve(self.machine.service(), out);
        }
    }

    /// Queues the reads that may be answered now.
    pub(super) fn collect_reads(&mut self, out: &mut Vec<Output>) {
        while let Some(reads) = self.replica.take_confirmed(self.applied) {
            reads.into_iter().for_each(|read| self.put_off_read(out, read));
        }
    }

    /// Queues a read. It is answered at the end of the loop iteration, or once its client accepts data again.
    fn put_off_read(&mut self, out: &mut Vec<Output>, read: Read) {
        if let Err(read) = self.ready_reads.push(read, self.config.options.reads_max) {
            out.push(overloaded(&read));
        }
    }

    /// Answers reads up to [`ANSWERS_PER_STEP`], and in addition one read of a slow client, so that other clients
    /// cannot starve it.
    pub(super) fn answer_reads(&mut self, out: &mut Vec<Output>) {
        if !self.answers() {
            return;
        }
        if let Some(read) = self.ready_reads.next_slow() {
            self.answer_read(out, &read);
        }
        let mut bytes = 0;
        while bytes < ANSWERS_PER_STEP
            && let Some(read) = self.ready_reads.next()
        {
            bytes += ANSWER_MIN;
            match read {
                Ok(read) => bytes += self.answer_read(out, &read),
                Err(read) => out.push(overloaded(&read)),
            }
        }
    }

    /// Evaluates a read on the current state. Returns the length of the result in bytes.
    fn answer_read(&mut self, out: &mut Vec<Output>, Read { connection, tag, payload, at }: &Read) -> usize {
        let mut reply = Vec::new();
        self.machine.query(payload, &mut reply);
        let length = reply.len();
        let revision = self.machine.revision();
        let response = ClientResponse::Read { tag: *tag, revision, payload: Bytes::from(reply) };
        out.push(Output::Reply { connection: *connection, response });
        self.latencies.reads.record(self.now.since(*at));
        length
    }
}

fn overloaded(&Read { connection, tag, .. }: &Read) -> Output {
    let (request, refusal) = (RequestKey::Tag(tag), Refusal::OVERLOADED);
    Output::Reply { connection, response: ClientResponse::Refused { request, refusal } }
}

/// Answers the client that waits for a command. If a follower forwarded the command, that follower answers.
#[inline]
pub(super) fn reply(turn: &mut Turn, latencies: &mut Latencies, waiter: Waiter, answer: Answer) {
    if let Waiter::Client { connection, request, at } = waiter {
        let kind = match request {
            RequestKey::Write(..) => &mut latencies.writes,
            RequestKey::Tag(_) => &mut latencies.sessions,
        };
        kind.record(turn.now.since(at));
        Output::put(turn.out, || Output::Reply { connection, response: respond(request, answer) });
    }
}

fn respond(request: RequestKey, answer: Answer) -> ClientResponse {
    if let Some(refusal) = answer.refusal() {
        return ClientResponse::Refused { request, refusal };
    }
    match (request, answer) {
        (RequestKey::Write(session, sequence), Answer::Reply { revision, payload, .. }) => {
            ClientResponse::Written { session, sequence, revision, payload }
        }
        (RequestKey::Tag(tag), Answer::Registered { session, ttl }) => ClientResponse::Registered { tag, session, ttl },
        (RequestKey::Tag(tag), Answer::Done) => ClientResponse::Done { tag },
        (request, answer) => unreachable!("{answer:?} does not answer {request:?}"),
    }
}
