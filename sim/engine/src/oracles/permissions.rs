//! The oracle `permissions`: the members' authorization decisions must match the [model](crate::store_model).
//!
//! - A write is executed only if its caller owns the session and is authorized at the write's position in the log.
//! - A member sends a reply, an event or a denial only if that response is correct in at least one of the states that
//!   the member passes through in the step that sends it. So a watch gets no event after its member has applied a
//!   revocation of the watcher's permission. A follower may respond to a waiting write after the step that has applied
//!   it, if the leader reports the write's index late. The states of that earlier step count too.
//! - Only the owner of a session gets its stored replies, and only an authorized caller learns that the quota is
//!   exceeded.
//!
//! The model learns the owner of a session from the session's first write while authentication is on. So the model
//! never knows an owner earlier than the members do. A gateway's session carries the writes of many users, so its
//! owner is not checked.

use super::{
    Event, Kind, Verdict,
    availability::has_lost_state,
    model_check::{ModelCheck, WriteKey},
};
use crate::{
    coverage::{CoveragePoint, sometimes},
    oracle::{Oracle, Violation},
    store_model::State,
};
use iosdb_core::{
    Caller, ConnectionId, Fault, Index, Input, NodeEvent, NodeId, Output, SessionId,
    message::{Admin, Body, ClientRequest, ClientResponse, Rejection, RequestKey},
    permissions::{Action, ClusterPermission, Denial},
};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Permissions {
    /// The requests that need a permission, each with the member's applied index at the request's arrival.
    requests: BTreeMap<(NodeId, ConnectionId, RequestKey), (ClientRequest, Index)>,
    /// For each member and write, the applied indexes of the latest step that has executed or repeated it.
    executions: BTreeMap<(NodeId, RequestKey), (Index, Index)>,
    /// Each denial at a member, with the applied indexes of its step. A follower responds to a denied write only when
    /// the leader has named the write's index, and the permissions may have changed by then.
    denials: Vec<(NodeId, Caller, (Index, Index))>,
    /// The member's applied index before its current step.
    applied_before: Index,
    /// The latest write in a session whose owner is known.
    pub latest_owned_write: Option<WriteKey>,
}

/// The action that a request must be authorized for. `None` if anyone may send it.
fn action_of(body: &Body) -> Option<Action<'_>> {
    Some(match body {
        Body::Write { payload, .. } | Body::Read { payload, .. } => Action::Request(payload),
        Body::Watch { payload, .. } => Action::Watch(payload),
        Body::Register | Body::RequestOffer | Body::KeepAlive { .. } | Body::Close { .. } => {
            Action::Use(ClusterPermission::User)
        }
        Body::Admin(Admin::Status | Admin::Membership | Admin::ClusterQuery(_)) => Action::Use(ClusterPermission::User),
        Body::Admin(Admin::Report) => Action::Use(ClusterPermission::Monitor),
        Body::Admin(Admin::Snapshot { .. } | Admin::SnapshotBlock { .. }) => Action::Use(ClusterPermission::Backup),
        Body::Admin(Admin::Transfer { .. } | Admin::ChangeMembers { .. }) => Action::Use(ClusterPermission::Operate),
        Body::Relay { .. } => unreachable!("simulated operators reach every member"),
        Body::Hello | Body::Members | Body::Login(_) => return None,
        Body::Inquire { .. } | Body::WatchCredit { .. } | Body::Unwatch => return None,
    })
}

/// The owner of each session, and the index from which that ownership is known.
#[derive(Debug, Default)]
pub struct SessionOwners(BTreeMap<SessionId, (u64, Index)>);

impl SessionOwners {
    /// Among the callers that sent a write, finds one that is authorized to execute it at `index` in `state`. If the
    /// session has no known owner yet, records that caller's user as the owner.
    pub fn authorized_caller<'c>(
        &mut self,
        (state, index): (&State, Index),
        session: Option<SessionId>,
        callers: &'c [Caller],
        request: &[u8],
    ) -> Option<&'c Caller> {
        let caller = callers.iter().find(|caller| {
            state.authorize(caller.borrowed(), Action::Request(request)).is_ok()
                && self.may_use(session, caller, (state, index))
        })?;
        if let (Some(session), Some(user)) = (session, state.user_id(caller.borrowed())) {
            self.0.entry(session).or_insert((user, index));
        }
        Some(caller)
    }

    /// Whether `caller` may use `session`. False only if another user is known to own the session at `applied`.
    fn may_use(&self, session: Option<SessionId>, caller: &Caller, (state, applied): (&State, Index)) -> bool {
        let owner = session.and_then(|session| self.0.get(&session)).filter(|(_, since)| *since <= applied);
        owner.zip(state.user_id(caller.borrowed())).is_none_or(|((owner, _), user)| *owner == user)
    }
}

impl Permissions {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            _ if !event.scenario.workload.users => {}
            Kind::StepBegins { id, input, .. } => {
                self.applied_before = event.applied(id);
                if let Input::Client { connection, request } = input {
                    self.on_request(event, id, *connection, request, self.applied_before);
                }
            }
            // The member has detected memory corruption, and has discarded what it computed in this step.
            Kind::Stepped { outputs: [.., Output::Fence(Fault::Memory)], .. } => {}
            Kind::Stepped { id, outputs, .. } => {
                let applied = event.applied(id);
                // A member that has dropped its state to load a snapshot is at index 0, but keeps its users.
                let has_dropped_state =
                    applied == Index::ZERO && event.cluster.node(id).is_some_and(|node| has_lost_state(&node.status()));
                let range = if has_dropped_state {
                    (applied, event.model().last_index())
                } else {
                    (self.applied_before, applied)
                };
                self.check_permissions(event, id, range, outputs)?
            }
            _ => {}
        }
        Ok(())
    }

    /// Records a request that arrives at a member.
    fn on_request(
        &mut self,
        event: &Event<'_>,
        id: NodeId,
        connection: ConnectionId,
        request: &ClientRequest,
        applied: Index,
    ) {
        // A local connection comes from the member's own gateway. If such a request needs only a cluster permission
        // (`Action::Use`) and is not an admin request, the member substitutes its own identity for the caller.
        let is_sent_as_member = connection.is_local() && !matches!(request.body, Body::Admin(_));
        match action_of(&request.body) {
            None => return,
            Some(Action::Use(_)) if is_sent_as_member => self.requests.remove(&(id, connection, request.key())),
            Some(_) => self.requests.insert((id, connection, request.key()), (request.clone(), applied)),
        };
        if let RequestKey::Write(session, sequence) = request.key()
            && event.model().owners.0.contains_key(&session)
        {
            self.latest_owned_write = Some((session, sequence));
        }
    }

    /// Whether a member with an applied index in `range` may send this response. `None` if the response implies no
    /// authorization decision.
    fn is_justified(
        &self,
        model: &ModelCheck,
        (ClientRequest { caller, body, .. }, arrived_at): &(ClientRequest, Index),
        response: &ClientResponse,
        range: (Index, Index),
    ) -> Option<bool> {
        let action = action_of(body)?;
        // An operator's request is checked when it arrives. A keep-alive is checked when it is executed, but a follower
        // may learn of the result only later.
        let is_checked_earlier = matches!(body, Body::Admin(_) | Body::KeepAlive { .. });
        let mut states = model.states_during(if is_checked_earlier { (*arrived_at, range.1) } else { range });
        let verdict = |state: &State, action| state.authorize(caller.borrowed(), action);
        Some(match (body, response) {
            (_, ClientResponse::Rejected { rejection: Rejection::Denied(denial), .. }) => {
                states.any(|state| verdict(state, action) == Err(denial.kind()))
            }
            (_, ClientResponse::Rejected { rejection, .. }) if !matches!(rejection, Rejection::Full { .. }) => {
                return None;
            }
            (_, ClientResponse::Progress { .. } | ClientResponse::Members { .. }) => return None,
            (Body::Watch { .. }, ClientResponse::Done { .. }) => return None,
            // The reply may be cached from a time when the owner was still authorized.
            (Body::Write { session, .. }, ClientResponse::Written { .. }) | (Body::KeepAlive { session }, _) => {
                let is_owner = |state| model.owners.may_use(Some(*session), caller, (state, range.0.min(range.1)));
                states.any(|state| verdict(state, Action::Use(ClusterPermission::User)).is_ok() && is_owner(state))
            }
            _ => states.any(|state| verdict(state, action).is_ok()),
        })
    }

    /// Checks the responses of a step, in which the member's applied index has moved through `range`.
    fn check_permissions(
        &mut self,
        event: &Event<'_>,
        id: NodeId,
        range: (Index, Index),
        outputs: &[Output],
    ) -> Verdict {
        for output in outputs {
            if let Output::Event(
                NodeEvent::Executed { session, sequence, .. } | NodeEvent::Repeated { session, sequence, .. },
            ) = output
            {
                self.executions.insert((id, RequestKey::Write(*session, *sequence)), range);
            }
            if let Output::Event(NodeEvent::Denied { caller, .. }) = output {
                self.denials.push((id, caller.clone(), range));
            }
            let Output::Reply { connection, response } = output else { continue };
            let Some(sent) = self.requests.get(&(id, *connection, response.key())) else { continue };
            let (ClientRequest { caller, body, .. }, arrived_at) = sent;
            let execution = self.executions.get(&(id, response.key())).filter(|(_, to)| to > arrived_at);
            let is_wrong =
                |range: &(Index, Index)| self.is_justified(event.model(), sent, response, *range) == Some(false);
            let was_rightly_denied = || {
                matches!(response, ClientResponse::Rejected { rejection: Rejection::Denied(_), .. })
                    && self.denials.iter().any(|(member, denied, range)| {
                        // A caller's encoding may differ between a request and its batch, so addresses are compared.
                        let is_same_client = denied.borrowed().address() == caller.borrowed().address();
                        *member == id && is_same_client && range.1 > *arrived_at && !is_wrong(range)
                    })
            };
            if is_wrong(&range) && execution.is_none_or(is_wrong) && !was_rightly_denied() {
                let text = format!(
                    "{id} sends {caller} a response that contradicts the permissions at index {}: {response} \
                     (request: {})",
                    range.1, sent.0
                );
                return event.violation(Oracle::Permissions, text);
            }
            event.count_check(Oracle::Permissions);
            let ClientResponse::Rejected { rejection, .. } = response else { continue };
            if let Rejection::Denied(denial) = rejection {
                event.tally().coverage.record_variant(&denial.kind());
            }
            match (body, rejection) {
                (Body::Watch { .. }, Rejection::Denied(_)) => {
                    sometimes!(event.tally(), WatchLostPermission, sent.1 < range.1);
                }
                (_, Rejection::Denied(Denial::Credentials)) => {
                    sometimes!(event.tally(), LoginOutdated, caller.borrowed().user().is_some());
                }
                (Body::Write { session, .. }, Rejection::Expired) => {
                    let state = (event.model().model.state(), range.1);
                    if !event.model().owners.may_use(Some(*session), caller, state) {
                        event.tally().coverage.insert(CoveragePoint::ForeignSessionRejected);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{oracles::callers::certified_caller, oracles::fixture::Fixture, world::logins::AUTH_SETUP_REQUESTS};
    use bytes::Bytes;
    use iosdb_core::{Nanos, Revision, Sequence, message::ReadMode};
    use iosdb_store::{Keys, Operation, Watch, encode};

    const SESSION: SessionId = SessionId { index: Index(1), position: 0 };
    /// The last index of the backup from which the test's model starts.
    const RESTORED_INDEX: Index = Index(2);

    /// A model with the users of `AUTH_SETUP_REQUESTS`. Only `ada`, the user of client 1, may access `k0`. That user
    /// owns `SESSION`.
    fn with_users() -> Fixture {
        let mut fixture = Fixture::new("");
        fixture.restore(RESTORED_INDEX, &AUTH_SETUP_REQUESTS.map(|request| request.to_bytes()));
        let ModelCheck { model, owners, .. } = &mut fixture.model;
        let state = model.state();
        let put = encode(&[Operation::put(b"k0", b"")]).unwrap();
        let callers = [certified_caller(2), certified_caller(1)];
        assert_eq!(owners.authorized_caller((state, RESTORED_INDEX), Some(SESSION), &callers, &put), Some(&callers[1]));
        assert_eq!(
            owners.authorized_caller((state, RESTORED_INDEX), Some(SESSION), &[certified_caller(0)], &put),
            None
        );
        assert_eq!(owners.authorized_caller((state, RESTORED_INDEX), None, &callers[..1], &put), None);
        fixture
    }

    /// Whether the oracle reports a violation if the client sends `body` and gets `response`.
    fn reports_violation(client_id: u8, body: &Body, response: &ClientResponse) -> bool {
        let fixture = with_users();
        let mut permissions = Permissions::default();
        let id = NodeId(0);
        let connection = ConnectionId(0);
        let request = ClientRequest::new(1, body.clone()).with_caller(certified_caller(client_id));
        let event = &fixture.event(Kind::RunEnded);
        permissions.on_request(event, id, connection, &request, RESTORED_INDEX);
        let verdict = permissions.check_permissions(
            event,
            id,
            (RESTORED_INDEX, RESTORED_INDEX),
            &[Output::Reply { connection, response: response.clone() }],
        );
        verdict.is_err_and(|violation| violation.oracle == Oracle::Permissions)
    }

    #[test]
    fn detects_unauthorized_response_and_wrongful_denial() {
        let get = encode(&[Operation::get(b"k0")]).unwrap();
        let payload = Bytes::new();
        let revision = Revision(1);
        let session = SESSION;
        let sequence = Sequence(1);
        for (body, response) in [
            (
                Body::Read { mode: ReadMode::Stale, payload: get.clone() },
                ClientResponse::Read { tag: 1, revision, payload: payload.clone() },
            ),
            (
                Body::Watch { from: revision, credit: 1, payload: Watch::new(Keys::Between(b"k0", b"k2")).to_bytes() },
                ClientResponse::Events { tag: 1, from: revision, next: revision, payload: payload.clone() },
            ),
            (
                Body::Write { session, sequence, acked: Sequence(0), timeout: Nanos::FOREVER, payload: get },
                ClientResponse::Written { session, sequence, revision, payload },
            ),
        ] {
            let denial =
                ClientResponse::Rejected { request: response.key(), rejection: Rejection::Denied(Denial::Forbidden) };
            assert_eq!([1, 2].map(|client| reports_violation(client, &body, &response)), [false, true], "{response}");
            assert_eq!([1, 2].map(|client| reports_violation(client, &body, &denial)), [true, false], "{response}");
        }
    }
}
