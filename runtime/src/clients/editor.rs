//! Carries out the member calls of etcd. Only the leader takes a change, and a client of etcd may ask any member. So a
//! thread acts as an [`Operator`], as `ios member` does, starting at this member's own port for clients.

use iosdb_client::{ChangeError, Changed, Operator};
use iosdb_core::{
    membership::Edit,
    message::{ClientResponse, Refusal, RequestKey},
    time::{Span, Time},
};
use std::thread::{self, JoinHandle};

/// How long a change may take. `etcdctl` waits for 5 s, and is to get the reason of a refusal.
const CHANGE_WITHIN: Span = Span::secs(3);
/// How often the event loop looks whether the thread has ended.
const LOOK_EVERY: Span = Span::millis(10);

/// Runs one change at a time.
pub(super) struct Editor {
    /// This member's address for clients, as `host:port`.
    endpoint: String,
    running: Option<Running>,
}

struct Running {
    tag: u64,
    thread: JoinHandle<Result<Changed, ChangeError>>,
    look_at: Time,
}

impl Editor {
    pub(super) fn new(endpoint: String) -> Self {
        Self { endpoint, running: None }
    }

    /// Begins a change. Returns the response if it is refused at once.
    pub(super) fn begin(&mut self, now: Time, tag: u64, edit: Edit) -> Option<ClientResponse> {
        if self.running.is_some() {
            return Some(refused(tag, Refusal::NoChange("another change is under way".to_owned())));
        }
        let endpoints = [self.endpoint.clone()];
        let change = move || {
            let mut operator = Operator::connect(&endpoints, CHANGE_WITHIN)?;
            // As in etcd, a cluster of one may get a second member, although it then depends on both.
            let force = operator.roster()?.voters.len() == 1;
            operator.change(&edit, force)
        };
        match thread::Builder::new().name("member-change".to_owned()).spawn(change) {
            Ok(thread) => {
                self.running = Some(Running { tag, thread, look_at: now + LOOK_EVERY });
                None
            }
            Err(error) => Some(refused(tag, Refusal::NoChange(format!("cannot start a thread: {error}")))),
        }
    }

    /// When [`Editor::finish`] is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.running.as_ref().map(|running| running.look_at)
    }

    /// The response, once the change has ended: the leader's roster, or a refusal.
    pub(super) fn finish(&mut self, now: Time) -> Option<ClientResponse> {
        self.running.as_mut()?.look_at = now + LOOK_EVERY;
        let Running { tag, thread, .. } = self.running.take_if(|running| running.thread.is_finished())?;
        Some(match thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            Ok(Changed { after, .. }) => ClientResponse::Roster { tag, roster: Box::new(after) },
            Err(ChangeError::Unreachable(_)) => refused(tag, Refusal::NotLeader { leader: None }),
            Err(ChangeError::Unknown(_)) => refused(tag, Refusal::Deposed { leader: None }),
            Err(ChangeError::Edit(error)) => refused(tag, Refusal::NoChange(error.to_string())),
            Err(ChangeError::NotDone(why)) => refused(tag, Refusal::NoChange(why)),
        })
    }
}

fn refused(tag: u64, refusal: Refusal) -> ClientResponse {
    ClientResponse::Refused { request: RequestKey::Tag(tag), refusal }
}
