//! Simulated clients that react to their replies, and a check that sees each command with its reply.

use super::{Model, Random, Request, duplicate};
use iosdb_core::{
    Time,
    service::{ApplyContext, Service, Timed},
};
use iosdb_typed::{Context, Request as TypedRequest, StateMachine, Typed, decode_reply};
use std::{fmt, mem};

/// What a client has learned since its last request. A request that has failed or is still open is not listed.
pub struct News<M: StateMachine> {
    /// The time since the run began. Log time lags behind it.
    pub time: Time,
    pub replies: Vec<(M::Command, M::Reply)>,
    pub answers: Vec<(M::Query, M::QueryReply)>,
}

/// A command that the log has executed, whether or not its client got the reply.
pub struct Applied<'a, M: StateMachine> {
    pub command: M::Command,
    pub reply: M::Reply,
    pub context: Context,
    /// The state after the command.
    pub state: &'a M,
}

/// The application in one simulated client. It outlives crashes of the client's process.
pub(crate) trait Actor: Send {
    fn request(&mut self, random: &mut Random, time: Time) -> Request;
    fn hear(&mut self, _request: &[u8], _reply: &[u8]) {}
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
    /// Requests and their replies.
    pub heard: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<M: StateMachine> Actor for TypedActor<M> {
    fn request(&mut self, random: &mut Random, time: Time) -> Request {
        let mut news = News { time, replies: Vec::new(), answers: Vec::new() };
        for (request, reply) in mem::take(&mut self.heard) {
            match TypedRequest::<M>::decode(&request) {
                Ok(TypedRequest::Command(it)) => news.replies.extend(decode_reply(&reply).ok().map(|ok| (it, ok))),
                Ok(TypedRequest::Query(it)) => news.answers.extend(decode_reply(&reply).ok().map(|ok| (it, ok))),
                _ => {}
            }
        }
        let encode = |request: TypedRequest<M>| request.encode().expect("`duplicate` has encoded it");
        match (self.decide)(random, news) {
            Request::Write(command) => Request::Write(encode(TypedRequest::Command(duplicate(&command)))),
            Request::Read(query) => Request::Read(encode(TypedRequest::Query(duplicate(&query)))),
        }
    }

    fn hear(&mut self, request: &[u8], reply: &[u8]) {
        self.heard.push((request.to_vec(), reply.to_vec()));
    }
}

/// A single member without faults.
pub(crate) struct TypedModel<M, F> {
    pub service: Typed<M>,
    pub check: F,
}

impl<M: StateMachine, F: FnMut(Applied<'_, M>)> Model for TypedModel<M, F> {
    fn advance(&mut self, at: &ApplyContext) {
        self.service.advance(at);
    }

    fn write(&mut self, at: &ApplyContext, request: &[u8]) -> Vec<u8> {
        let context = self.service.context(at);
        let mut bytes = Vec::new();
        self.service.apply(at, request, &mut bytes);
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
