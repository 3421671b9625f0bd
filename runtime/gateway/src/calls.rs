//! Calls: each is a future that waits for messages of its client, outcomes of its requests, and events of its watches.
//!
//! Everything that arrives for a call goes into its inbox and makes the call *ready*. [`Calls::run`] polls the ready
//! ones. A call that waits costs nothing, and dropping its future ends it at any point, unless it has something to
//! [finish](Call::finish).
//!
//! *Bounds.* [`Call::send`] waits while much of a stream is unread, and meanwhile the inbox grows. Its messages are
//! limited by [`INBOX_MAX`], and everything that waits inside calls by the limits of the [`crate::Gateway`].

use crate::{
    error::{self, Error},
    messages::etcdserverpb::ResponseHeader,
    version::Version,
};
use bytes::Bytes;
use iosdb_core::{
    client::{Ask, Outcome},
    ids::{NodeId, Revision},
    membership::Edit,
    message::{ClientRequest, ClientResponse, ReadMode, Refusal, RequestKey, Status, Storage, Usage},
    time::{Span, Time},
};
use iosdb_store::{Transaction, codec::encode_list};
use prost::Message;
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, Waker},
};

/// How long the cluster may take to execute a request, as in etcd with its default settings.
const PATIENCE: Span = Span::secs(7);
/// How long to go on with a write that nobody waits for.
const LONG_PATIENCE: Span = Span::secs(600);
/// Bytes of messages that may wait in the inbox of one call.
const INBOX_MAX: usize = 8 << 20;
/// Bytes that each item in an inbox counts besides its length.
const NEWS_BYTES: usize = 64;
/// Bytes of unread replies from which on [`Call::send`] waits.
const UNREAD_MAX: usize = 1 << 20;
/// How long a member may be without a leader before it ends the calls that require one, and how often it looks.
const LEADERLESS_MAX: Span = Span::secs(3);
const LEADER_CHECKED_EVERY: Span = Span::secs(1);

/// An action that the gateway asks its driver to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Execute a request of the store. One [`crate::Gateway::complete`] must follow, by `deadline` at the latest.
    Submit {
        request: u64,
        ask: Ask,
        payload: Bytes,
        deadline: Time,
        /// It keeps a lease or checks the health, and must not wait behind many other requests.
        is_urgent: bool,
    },
    /// Give this request to the node, as one of a local connection that only the gateway uses. Responses come back by
    /// [`crate::Gateway::respond`].
    Send(ClientRequest),
    /// Have the leader change the configuration. Its roster after that, or a refusal, comes back with this tag by
    /// [`crate::Gateway::respond`].
    Edit { tag: u64, edit: Box<Edit> },
    /// Tell by [`crate::Gateway::respond`] whether this member is ready: `Done` with this tag, or a refusal.
    CheckReadiness { tag: u64 },
}

/// What the gateway knows of its member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub status: Status,
    /// Changes before this revision are compacted.
    pub oldest: Revision,
    pub usage: Usage,
    pub storage: Storage,
    /// The time of day in nanoseconds since 1970.
    pub unix_ns: u64,
}

impl Member {
    /// The id of a member for clients of etcd, where 0 means none.
    pub(crate) fn id_of(node: NodeId) -> u64 {
        u64::from(node.0) + 1
    }

    /// A number that grows with each view. A view is a round and a node, and there are fewer than 64 nodes.
    pub(crate) fn term(&self) -> u64 {
        self.status.view.round << 6 | u64::from(self.status.view.node.0)
    }

    /// Whether it follows the log without a vote. It then passes no requests to the leader.
    pub(crate) fn is_learner(&self) -> bool {
        self.status.role == "learner"
    }

    fn cluster(&self) -> u64 {
        self.status.cluster.map_or(0, |cluster| cluster.0 as u64)
    }
}

/// Something that has arrived for a call.
#[derive(Debug)]
pub(crate) enum News {
    Message(Bytes),
    /// The client sends no more messages.
    End,
    /// Events of a watch. The call has every event before `next`.
    Events {
        watch: u64,
        next: Revision,
        payload: Bytes,
    },
    WatchRefused {
        watch: u64,
        refusal: Refusal,
    },
    /// The time to wait is over.
    Timeout,
}

impl News {
    /// Bytes that it takes while it waits.
    fn size(&self) -> usize {
        match self {
            Self::Message(payload) | Self::Events { payload, .. } => NEWS_BYTES + payload.len(),
            _ => NEWS_BYTES,
        }
    }
}

#[derive(Debug)]
enum Answer {
    Outcome(Outcome),
    Response(ClientResponse),
}

/// Bytes that wait inside one call. They are part of the sum for all calls, as long as the call exists.
#[derive(Default)]
struct Held {
    bytes: usize,
    all: Rc<Cell<usize>>,
}

impl Held {
    fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.all.set(self.all.get() + bytes);
    }

    fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.all.set(self.all.get() - bytes);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.remove(self.bytes);
    }
}

#[derive(Default)]
struct Inbox {
    news: VecDeque<News>,
    answers: Vec<(u64, Answer)>,
    held: Held,
    /// Bytes of waiting messages.
    bytes: usize,
    /// Number of messages that have arrived.
    received: u64,
    /// Bytes of replies that the transport has not taken yet.
    unread: usize,
    /// The call has many messages or replies.
    is_stream: bool,
    /// The call must not end now, even if its client cancels it.
    is_finishing: bool,
    is_cancelled: bool,
    watches: BTreeSet<u64>,
}

impl Inbox {
    fn push(&mut self, news: News) {
        self.held.add(news.size());
        if let News::Message(_) = news {
            self.bytes += news.size();
            self.received += 1;
        }
        self.news.push_back(news);
    }

    fn pop(&mut self) -> Option<News> {
        let news = self.news.pop_front()?;
        self.held.remove(news.size());
        if let News::Message(_) = news {
            self.bytes -= news.size();
        }
        Some(news)
    }
}

/// What a call has to say to its client.
#[derive(Debug)]
pub(crate) enum Reply {
    Message(Bytes),
    End(Result<(), Error>),
}

/// The data that all calls share with the gateway.
struct State {
    now: Time,
    /// Of the URLs at which members speak the protocol of etcd.
    scheme: &'static str,
    version: Version,
    member: Option<Member>,
    /// Bytes that one call may collect for a reply.
    reply_max: usize,
    /// The last number that was given to a request or a watch.
    last: u64,
    /// The call that waits for each request or watch.
    owners: BTreeMap<u64, u64>,
    timers: BTreeSet<(Time, u64)>,
    actions: Vec<Action>,
    replies: Vec<(u64, Reply)>,
}

impl State {
    /// A new number for a request or watch of this call.
    fn number(&mut self, owner: u64) -> u64 {
        self.last += 1;
        self.owners.insert(self.last, owner);
        self.last
    }
}

type Serving = Pin<Box<dyn Future<Output = Result<(), Error>>>>;

struct Running {
    serving: Serving,
    inbox: Rc<RefCell<Inbox>>,
    needs_leader: bool,
}

/// All calls that are being served.
pub(crate) struct Calls {
    state: Rc<RefCell<State>>,
    running: BTreeMap<u64, Running>,
    ready: VecDeque<u64>,
    last: u64,
    /// Bytes that wait inside all calls.
    held: Rc<Cell<usize>>,
    /// Number of calls that require a leader.
    needing_leader: usize,
    leaderless_since: Option<Time>,
}

impl Calls {
    pub fn new(scheme: &'static str, reply_max: usize) -> Self {
        let state = State {
            now: Time::ZERO,
            scheme,
            version: Version::default(),
            member: None,
            reply_max,
            last: 0,
            owners: BTreeMap::new(),
            timers: BTreeSet::new(),
            actions: Vec::new(),
            replies: Vec::new(),
        };
        Self {
            state: Rc::new(RefCell::new(state)),
            running: BTreeMap::new(),
            ready: VecDeque::new(),
            last: 0,
            held: Rc::default(),
            needing_leader: 0,
            leaderless_since: None,
        }
    }

    pub fn set_version(&mut self, version: Version) {
        self.state.borrow_mut().version = version;
    }

    pub fn len(&self) -> usize {
        self.running.len()
    }

    /// Number of open watches.
    pub fn watches(&self) -> usize {
        self.running.values().map(|running| running.inbox.borrow().watches.len()).sum()
    }

    /// Bytes that wait inside all calls.
    pub fn held(&self) -> usize {
        self.held.get()
    }

    /// Bytes that wait inside one call.
    pub fn held_by(&self, call: u64) -> usize {
        self.running.get(&call).map_or(0, |running| running.inbox.borrow().held.bytes)
    }

    /// Whether calls can go on, or have left something to do.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty() || !self.state.borrow().actions.is_empty()
    }

    /// Whether the member has started.
    pub fn has_member(&self) -> bool {
        self.state.borrow().member.is_some()
    }

    pub fn has_leader(&self) -> bool {
        self.state.borrow().member.as_ref().is_some_and(|member| member.status.leader.is_some())
    }

    /// Updates the time and the state of the member. Wakes calls whose time has come, and ends the streams that require
    /// a leader if there has been none for [`LEADERLESS_MAX`]. Other calls go on: they may have written something, and
    /// `no leader` would mean that they have not.
    pub fn update(&mut self, now: Time, member: Member) {
        let has_leader = member.status.leader.is_some();
        let mut state = self.state.borrow_mut();
        (state.now, state.member) = (now, Some(member));
        while let Some((_, call)) = state.timers.first().copied().filter(|(time, _)| *time <= now) {
            state.timers.pop_first();
            self.ready.push_back(call);
        }
        drop(state);
        if has_leader {
            self.leaderless_since = None;
        } else if now.since(*self.leaderless_since.get_or_insert(now)) >= LEADERLESS_MAX {
            let is_abandoned = |running: &Running| running.needs_leader && running.inbox.borrow().is_stream;
            let abandoned = self.running.iter().filter(|(_, running)| is_abandoned(running)).map(|(call, _)| *call);
            for call in abandoned.collect::<Vec<_>>() {
                self.end(call, Err(error::NO_LEADER));
            }
        }
    }

    pub fn deadline(&self) -> Option<Time> {
        let state = self.state.borrow();
        let look = (self.needing_leader > 0).then_some(state.now + LEADER_CHECKED_EVERY);
        [state.timers.first().map(|(time, _)| *time), look].into_iter().flatten().min()
    }

    /// Starts a call, and returns its number. `serve` gets a handle of it.
    pub fn start(&mut self, needs_leader: bool, serve: impl FnOnce(Call) -> Serving) -> u64 {
        self.last += 1;
        let held = Held { bytes: 0, all: self.held.clone() };
        let inbox = Rc::new(RefCell::new(Inbox { held, ..Inbox::default() }));
        let call = Call { id: self.last, inbox: inbox.clone(), state: self.state.clone() };
        self.running.insert(self.last, Running { serving: serve(call), inbox, needs_leader });
        self.needing_leader += usize::from(needs_leader);
        self.ready.push_back(self.last);
        self.last
    }

    /// Delivers a message of the client.
    pub fn message(&mut self, call: u64, message: Bytes) {
        let Some(running) = self.running.get(&call) else { return };
        let mut inbox = running.inbox.borrow_mut();
        inbox.push(News::Message(message));
        let is_full = inbox.bytes > INBOX_MAX;
        drop(inbox);
        if is_full {
            return self.end(call, Err(error::TOO_MANY_REQUESTS));
        }
        self.ready.push_back(call);
    }

    /// The client sends no more messages.
    pub fn end_of_messages(&mut self, call: u64) {
        self.deliver(call, News::End);
    }

    /// The transport has taken bytes of replies.
    pub fn taken(&mut self, call: u64, bytes: usize) {
        if let Some(running) = self.running.get(&call) {
            let mut inbox = running.inbox.borrow_mut();
            let was_full = inbox.unread > UNREAD_MAX;
            inbox.unread = inbox.unread.saturating_sub(bytes);
            if was_full && inbox.unread <= UNREAD_MAX {
                self.ready.push_back(call);
            }
        }
    }

    /// The client does not want the reply any more. The call ends, after work that it has to [finish](Call::finish).
    pub fn cancel(&mut self, call: u64) {
        let Some(running) = self.running.get(&call) else { return };
        let is_finishing = running.inbox.borrow().is_finishing;
        if is_finishing {
            running.inbox.borrow_mut().is_cancelled = true;
            return;
        }
        let running = self.running.remove(&call).expect("it was found");
        self.needing_leader -= usize::from(running.needs_leader);
        let watches = std::mem::take(&mut running.inbox.borrow_mut().watches);
        // Dropping the future may submit requests, so the state must not be borrowed.
        drop(running);
        let mut state = self.state.borrow_mut();
        for watch in watches {
            state.owners.remove(&watch);
            state.actions.push(Action::Send(ClientRequest::Unwatch { tag: watch }));
        }
    }

    fn end(&mut self, call: u64, result: Result<(), Error>) {
        self.cancel(call);
        self.state.borrow_mut().replies.push((call, Reply::End(result)));
    }

    /// Ends all calls, because the member is stopping.
    pub fn stop(&mut self) {
        for call in self.running.keys().copied().collect::<Vec<_>>() {
            self.end(call, Err(error::STOPPED));
        }
    }

    /// Delivers the outcome of a submitted request.
    pub fn complete(&mut self, request: u64, outcome: Outcome) {
        self.answer(request, Answer::Outcome(outcome));
    }

    fn answer(&mut self, request: u64, answer: Answer) {
        let owner = self.state.borrow_mut().owners.remove(&request);
        if let Some(call) = owner
            && let Some(running) = self.running.get(&call)
        {
            running.inbox.borrow_mut().answers.push((request, answer));
            self.ready.push_back(call);
        }
    }

    fn deliver(&mut self, call: u64, news: News) {
        if let Some(running) = self.running.get(&call) {
            running.inbox.borrow_mut().push(news);
            self.ready.push_back(call);
        }
    }

    /// Delivers a response of the node.
    pub fn respond(&mut self, response: ClientResponse) {
        let owner = |watch| self.state.borrow().owners.get(&watch).copied();
        match response {
            ClientResponse::Events { tag: watch, next, payload, .. } => {
                if let Some(call) = owner(watch) {
                    self.deliver(call, News::Events { watch, next, payload });
                }
            }
            ClientResponse::Refused { request: RequestKey::Tag(tag), refusal } => {
                let Some(call) = owner(tag) else { return };
                let is_watch =
                    self.running.get(&call).is_some_and(|running| running.inbox.borrow_mut().watches.remove(&tag));
                if is_watch {
                    self.state.borrow_mut().owners.remove(&tag);
                    return self.deliver(call, News::WatchRefused { watch: tag, refusal });
                }
                let response = ClientResponse::Refused { request: RequestKey::Tag(tag), refusal };
                self.answer(tag, Answer::Response(response));
            }
            ClientResponse::Done { tag }
            | ClientResponse::Roster { tag, .. }
            | ClientResponse::Snapshot { tag, .. }
            | ClientResponse::SnapshotBlock { tag, .. } => self.answer(tag, Answer::Response(response)),
            _ => {}
        }
    }

    /// Lets all ready calls go on.
    pub fn run(&mut self) {
        let context = &mut Context::from_waker(Waker::noop());
        while let Some(call) = self.ready.pop_front() {
            let Some(running) = self.running.get_mut(&call) else { continue };
            match running.serving.as_mut().poll(context) {
                Poll::Ready(result) => self.end(call, result),
                Poll::Pending if running.inbox.borrow().is_cancelled => self.cancel(call),
                Poll::Pending => {}
            }
        }
    }

    pub fn take_replies(&mut self) -> Vec<(u64, Reply)> {
        std::mem::take(&mut self.state.borrow_mut().replies)
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.state.borrow_mut().actions)
    }
}

fn empty_request() -> Bytes {
    encode_list(&[Transaction::default().operation()]).into()
}

/// The handle by which a service talks to its client and to the cluster.
#[derive(Clone)]
pub(crate) struct Call {
    id: u64,
    inbox: Rc<RefCell<Inbox>>,
    state: Rc<RefCell<State>>,
}

impl Call {
    pub fn now(&self) -> Time {
        self.state.borrow().now
    }

    /// Looks at the state of this member, as of this iteration of the loop.
    pub fn member<T>(&self, look: impl FnOnce(&Member) -> T) -> T {
        look(self.state.borrow().member.as_ref().expect("the gateway is updated before it runs calls"))
    }

    /// `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        self.state.borrow().scheme
    }

    /// The version of etcd that this member reports.
    pub fn version(&self) -> Version {
        self.state.borrow().version
    }

    /// The header of a reply. `revision` is the current one.
    pub fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        self.member(|member| {
            Some(ResponseHeader {
                cluster_id: member.cluster(),
                member_id: Member::id_of(member.status.node),
                revision: revision.0.cast_signed(),
                raft_term: member.term(),
            })
        })
    }

    // ---- The client.

    /// The next message. `None` after the last one.
    pub async fn message(&self) -> Option<Bytes> {
        loop {
            match self.next(None).await {
                News::Message(message) => return Some(message),
                News::End => return None,
                _ => {}
            }
        }
    }

    /// Whatever comes next, or [`News::Timeout`] at `deadline`.
    pub async fn next(&self, deadline: Option<Time>) -> News {
        poll_fn(|_| {
            if let Some(news) = self.inbox.borrow_mut().pop() {
                return Poll::Ready(news);
            }
            if deadline.is_some_and(|deadline| self.is_due(deadline)) {
                return Poll::Ready(News::Timeout);
            }
            Poll::Pending
        })
        .await
    }

    /// Does nothing for some time. Everything that arrives meanwhile waits.
    pub async fn pause(&self, span: Span) {
        let end = self.now() + span;
        poll_fn(|_| if self.is_due(end) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Whether a time has come. If not, this call goes on when it has.
    fn is_due(&self, at: Time) -> bool {
        let mut state = self.state.borrow_mut();
        let is_due = state.now >= at;
        if !is_due {
            state.timers.insert((at, self.id));
        }
        is_due
    }

    /// Another message that has arrived already, if it comes next.
    pub fn waiting_message(&self) -> Option<Bytes> {
        let mut inbox = self.inbox.borrow_mut();
        if !matches!(inbox.news.front(), Some(News::Message(_))) {
            return None;
        }
        match inbox.pop() {
            Some(News::Message(message)) => Some(message),
            _ => None,
        }
    }

    /// Takes note that this call has many messages or replies.
    pub fn mark_as_stream(&self) {
        self.inbox.borrow_mut().is_stream = true;
    }

    /// Number of messages that have arrived so far.
    pub fn received(&self) -> u64 {
        self.inbox.borrow().received
    }

    pub fn reply(&self, message: &impl Message) {
        let bytes = Bytes::from(message.encode_to_vec());
        self.inbox.borrow_mut().unread += bytes.len();
        self.state.borrow_mut().replies.push((self.id, Reply::Message(bytes)));
    }

    /// Takes note that this call collects bytes for its only reply. Refuses a reply that would be too long.
    pub fn collect(&self, bytes: usize) -> Result<(), Error> {
        let (most, mut inbox) = (self.state.borrow().reply_max, self.inbox.borrow_mut());
        inbox.held.add(bytes);
        if inbox.held.bytes > most { Err(Error::reply_too_long(most)) } else { Ok(()) }
    }

    /// The most bytes that one reply, or one message of a stream, may have.
    pub fn reply_max(&self) -> usize {
        self.state.borrow().reply_max
    }

    /// Takes note that this call keeps bytes for a later message, until [`Call::release`].
    pub fn hold(&self, bytes: usize) {
        self.inbox.borrow_mut().held.add(bytes);
    }

    pub fn release(&self, bytes: usize) {
        self.inbox.borrow_mut().held.remove(bytes);
    }

    /// Waits until the client has read enough of a stream to send more.
    pub async fn wait_for_room(&self) {
        poll_fn(|_| if self.is_full() { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    fn is_full(&self) -> bool {
        self.inbox.borrow().unread > UNREAD_MAX
    }

    /// Sends one message of many. Waits first if the client has not read enough of those before it.
    pub async fn send(&self, message: &impl Message) {
        if self.is_full() {
            let length = message.encoded_len();
            self.inbox.borrow_mut().held.add(length);
            self.wait_for_room().await;
            self.inbox.borrow_mut().held.remove(length);
        }
        self.reply(message);
    }

    // ---- The cluster.

    /// Executes a request of the store. Returns the current revision and the store's reply.
    pub async fn execute(&self, ask: Ask, payload: Bytes) -> Result<(Revision, Bytes), Error> {
        self.submit(ask, payload, false).await
    }

    /// As [`Call::execute`], but ahead of others.
    pub async fn execute_urgently(&self, ask: Ask, payload: Bytes) -> Result<(Revision, Bytes), Error> {
        self.submit(ask, payload, true).await
    }

    /// Executes a request that changes nothing. As soon as this member has no leader, its own state answers instead.
    pub async fn execute_or_read_locally(&self, ask: Ask, payload: Bytes) -> Result<(Revision, Bytes), Error> {
        let (mut execution, mut check_at) = (pin!(self.execute(ask, payload.clone())), Time::ZERO);
        let executed = poll_fn(|context| {
            if self.member(|member| member.status.leader.is_none()) {
                return Poll::Ready(None);
            }
            while self.is_due(check_at) {
                check_at = self.now() + LEADER_CHECKED_EVERY;
            }
            execution.as_mut().poll(context).map(Some)
        });
        match executed.await {
            Some(result) => result,
            None => self.execute(Ask::Read(ReadMode::Stale), payload).await,
        }
    }

    /// The current revision of the cluster.
    pub async fn current_revision(&self) -> Result<Revision, Error> {
        Ok(self.execute(Ask::Read(ReadMode::Leader), empty_request()).await?.0)
    }

    /// The revision that a request finds which does nothing. As a write, it adds an entry to the log. Without a leader,
    /// it is the revision of this member.
    pub async fn latest_revision(&self, ask: Ask) -> Result<Revision, Error> {
        Ok(self.execute_or_read_locally(ask, empty_request()).await?.0)
    }

    async fn submit(&self, ask: Ask, payload: Bytes, is_urgent: bool) -> Result<(Revision, Bytes), Error> {
        if ask != Ask::Read(ReadMode::Stale) && self.member(Member::is_learner) {
            return Err(error::AT_LEARNER);
        }
        let request = {
            let mut state = self.state.borrow_mut();
            let (request, deadline) = (state.number(self.id), state.now + PATIENCE);
            state.actions.push(Action::Submit { request, ask, payload, deadline, is_urgent });
            request
        };
        match self.answer(request).await {
            Answer::Outcome(Outcome::Done { revision, reply }) => Ok((revision, reply)),
            Answer::Outcome(Outcome::NotDone { why }) => Err(why.into()),
            Answer::Outcome(Outcome::Unknown { why }) => Err(why.into()),
            Answer::Response(_) => Err(error::UNEXPECTED),
        }
    }

    /// Executes a write without waiting for its outcome. It is executed even if this call ends.
    pub fn execute_later(&self, payload: Bytes) {
        let mut state = self.state.borrow_mut();
        state.last += 1;
        let (request, deadline) = (state.last, state.now + LONG_PATIENCE);
        state.actions.push(Action::Submit { request, ask: Ask::Write, payload, deadline, is_urgent: true });
    }

    /// Completes this work even if the client cancels the call meanwhile. The call then ends when it waits next.
    pub async fn finish<T>(&self, work: impl Future<Output = T>) -> T {
        self.inbox.borrow_mut().is_finishing = true;
        let result = work.await;
        self.inbox.borrow_mut().is_finishing = false;
        result
    }

    async fn answer(&self, request: u64) -> Answer {
        poll_fn(|_| {
            let mut inbox = self.inbox.borrow_mut();
            match inbox.answers.iter().position(|(answered, _)| *answered == request) {
                Some(place) => Poll::Ready(inbox.answers.swap_remove(place).1),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Makes another member the leader, and waits until that is done.
    pub async fn transfer(&self, to: NodeId) -> Result<(), Error> {
        match self.ask(|tag| ClientRequest::Transfer { tag, to: Some(to) }).await? {
            ClientResponse::Done { .. } => Ok(()),
            ClientResponse::Refused { refusal: Refusal::NotLeader { .. }, .. } => Err(error::NOT_LEADER),
            ClientResponse::Refused { refusal, .. } => Err(refusal.into()),
            _ => Err(error::UNEXPECTED),
        }
    }

    /// Gives this member a request about itself, and waits for its response.
    pub async fn ask(&self, request: impl FnOnce(u64) -> ClientRequest) -> Result<ClientResponse, Error> {
        self.act(|tag| Action::Send(request(tag))).await
    }

    /// Has the leader change the configuration, and waits for the response.
    pub async fn edit(&self, edit: Edit) -> Result<ClientResponse, Error> {
        self.act(|tag| Action::Edit { tag, edit: Box::new(edit) }).await
    }

    /// Whether this member is ready for clients, as its driver judges it.
    pub async fn is_ready(&self) -> Result<bool, Error> {
        Ok(matches!(self.act(|tag| Action::CheckReadiness { tag }).await?, ClientResponse::Done { .. }))
    }

    async fn act(&self, action: impl FnOnce(u64) -> Action) -> Result<ClientResponse, Error> {
        let tag = {
            let mut state = self.state.borrow_mut();
            let tag = state.number(self.id);
            state.actions.push(action(tag));
            tag
        };
        match self.answer(tag).await {
            Answer::Response(response) => Ok(response),
            Answer::Outcome(_) => Err(error::UNEXPECTED),
        }
    }

    /// Opens a watch at this member. Its events come by [`Call::next`], at most `credit` bytes ahead of
    /// [`Call::add_credit`].
    pub fn watch(&self, payload: Bytes, from: Revision, credit: u32) -> u64 {
        let mut state = self.state.borrow_mut();
        let tag = state.number(self.id);
        state.actions.push(Action::Send(ClientRequest::Watch { tag, from, credit, payload }));
        self.inbox.borrow_mut().watches.insert(tag);
        tag
    }

    /// Lets the member send more events, and asks for the progress of a watch.
    pub fn add_credit(&self, watch: u64, credit: u32) {
        self.state.borrow_mut().actions.push(Action::Send(ClientRequest::WatchCredit { tag: watch, credit }));
    }

    pub fn unwatch(&self, watch: u64) {
        if self.inbox.borrow_mut().watches.remove(&watch) {
            let mut state = self.state.borrow_mut();
            state.owners.remove(&watch);
            state.actions.push(Action::Send(ClientRequest::Unwatch { tag: watch }));
        }
    }
}
