//! Simulated clients that react to their replies, and a check that sees each command with its reply.

use super::{Model, Random, Request, clone_by_encoding};
use iosdb_core::{
    Time,
    service::{ApplyContext, Service, Timed},
};
use iosdb_typed::{Context, Request as TypedRequest, StateMachine, Typed, decode_reply};
use std::{fmt, mem};

/// What a simulated client has learned since its last request.
/// [`Simulation::interactive`](crate::Simulation::interactive) passes it to the client. Requests that have failed or
/// are still pending are not listed.
pub struct News<M: StateMachine> {
    /// The simulated time since the run began. Log time, which commands see in their [`Context`], lags behind it.
    pub time: Time,
    /// The client's completed commands, each with its reply, in the order of completion.
    pub replies: Vec<(M::Command, M::Reply)>,
    /// The client's completed queries, each with its reply, in the order of completion.
    pub query_replies: Vec<(M::Query, M::QueryReply)>,
}

/// A command that the cluster has executed, whether or not its client received the reply.
/// [`Simulation::interactive`](crate::Simulation::interactive) passes it to the `check` closure.
pub struct Applied<'a, M: StateMachine> {
    /// The command that a client proposed.
    pub command: M::Command,
    /// The reply that `apply` returned.
    pub reply: M::Reply,
    /// The context that `apply` received with the command.
    pub context: Context,
    /// The state after the command.
    pub state: &'a M,
}

/// The application in one simulated client. It outlives crashes of the client's process.
pub(crate) trait Actor: Send {
    /// Returns the client's next request. `time` is the current simulated time.
    fn request(&mut self, random: &mut Random, time: Time) -> Request;
    /// Called when a request of this client has completed with a reply.
    fn on_reply(&mut self, _request: &[u8], _reply: &[u8]) {}
}

impl fmt::Debug for dyn Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Actor")
    }
}

impl<F: Fn(&mut Random) -> Request + Send> Actor for F {
    fn request(&mut self, random: &mut Random, _: Time) -> Request {
        self(random)
    }
}

type Decide<M> =
    Box<dyn FnMut(&mut Random, News<M>) -> Request<<M as StateMachine>::Command, <M as StateMachine>::Query> + Send>;

pub(crate) struct TypedActor<M: StateMachine> {
    pub decide: Decide<M>,
    /// The requests that have completed since the last call of `decide`, each with its reply.
    pub completed: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<M: StateMachine> Actor for TypedActor<M> {
    fn request(&mut self, random: &mut Random, time: Time) -> Request {
        let mut news = News { time, replies: Vec::new(), query_replies: Vec::new() };
        for (request, reply) in mem::take(&mut self.completed) {
            match TypedRequest::<M>::decode(&request) {
                Ok(TypedRequest::Command(command)) => {
                    news.replies.extend(decode_reply(&reply).ok().map(|reply| (command, reply)))
                }
                Ok(TypedRequest::Query(query)) => {
                    news.query_replies.extend(decode_reply(&reply).ok().map(|reply| (query, reply)))
                }
                _ => {}
            }
        }
        let encode = |request: TypedRequest<M>| request.encode().expect("`duplicate` has encoded it");
        match (self.decide)(random, news) {
            Request::Write(command) => Request::Write(encode(TypedRequest::Command(clone_by_encoding(&command)))),
            Request::Read(query) => Request::Read(encode(TypedRequest::Query(clone_by_encoding(&query)))),
        }
    }

    fn on_reply(&mut self, request: &[u8], reply: &[u8]) {
        self.completed.push((request.to_vec(), reply.to_vec()));
    }
}

/// The model of a typed service: a single instance without faults. It passes each executed command to `check`.
pub(crate) struct TypedModel<M, F> {
    pub service: Typed<M>,
    pub check: F,
}

impl<M: StateMachine, F: FnMut(Applied<'_, M>)> Model for TypedModel<M, F> {
    fn advance(&mut self, apply_context: &ApplyContext) {
        self.service.advance(apply_context);
    }

    fn write(&mut self, apply_context: &ApplyContext, request: &[u8]) -> Vec<u8> {
        let context = self.service.context(apply_context);
        let mut bytes = Vec::new();
        self.service.apply(apply_context, request, &mut bytes);
        if let (Ok(TypedRequest::Command(command)), Ok(reply)) =
            (TypedRequest::<M>::decode(request), decode_reply(&bytes))
        {
            (self.check)(Applied { command, reply, context, state: self.service.state() });
        }
        bytes
    }

    fn read(&self, request: &[u8]) -> Vec<u8> {
        let mut reply = Vec::new();
        self.service.query(request, &mut reply);
        reply
    }
}
