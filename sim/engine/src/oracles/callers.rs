//! The callers (client identities) of simulated writes, and the check that each write keeps its caller through
//! forwarding, retries and restarts.
//!
//! In a run without users or an import, the caller is a function of session and sequence number. So one session has
//! several callers, like a session that the gateway shares among its clients.

use super::{Event, Kind, Verdict, model_check::WriteKey};
use crate::{
    oracle::{Oracle, Violation},
    system_under_test::ServiceUnderTest,
};
use iosdb_core::{Batch, Caller, CallerRef, Command, NodeId, Sequence, SessionId, message::PeerMessage};
use iosdb_store::auth::ROOT;
use std::{net::SocketAddr, sync::LazyLock};

static CALLERS: LazyLock<[Caller; 4]> = LazyLock::new(|| {
    let from_address =
        |address: &str| Caller::from_address(address.parse().expect("the literal is a valid socket address"));
    let ada = from_address("10.0.0.1:4000").with_user("ada").expect("the name is short enough for a user");
    [Caller::ANONYMOUS, ada.with_program("ios"), ada, from_address("[fe80::2]:4001").with_program("grpc-go/1.59.0")]
});

pub const TENANTS: [&str; 2] = ["ada", "bob"];
pub const ROLES: [&str; 2] = ["a", "b"];

/// The user that a client acts as. Client 0 is root, and the others alternate between the tenants.
pub fn user_of(client_id: u8) -> &'static str {
    if client_id == 0 { ROOT } else { TENANTS[usize::from(client_id - 1) % TENANTS.len()] }
}

/// A caller without credentials. Its port is the number of the client.
pub fn anonymous_caller(client_id: u8) -> Caller {
    Caller::from_address(SocketAddr::from(([10, 0, 0, 1], u16::from(client_id))))
}

/// The caller of a client that presents a certificate for its user.
pub fn certified_caller(client_id: u8) -> Caller {
    anonymous_caller(client_id).with_user(user_of(client_id)).expect("the name is valid")
}

/// A session keeps each caller for two consecutive writes, so that some adjacent commands in a batch share a caller.
pub fn caller_of(session: SessionId, sequence: Sequence) -> &'static Caller {
    let number = (session.index.0 ^ u64::from(session.position)).wrapping_add(sequence.0 / 2);
    &CALLERS[(number % CALLERS.len() as u64) as usize]
}

/// Describes the first write in `batch` that carries a caller who never sent that write. Callers are compared field by
/// field, to ignore the "relayed" flag that a member sets on the callers of requests from its gateway.
fn describe_wrong_caller<'c>(batch: &Batch, callers_of: impl Fn(WriteKey) -> &'c [Caller]) -> Option<String> {
    let is_same = |left: CallerRef<'_>, right: CallerRef<'_>| {
        let parts = |caller| (CallerRef::principal(caller), caller.address(), caller.program());
        left == right || parts(left) == parts(right)
    };
    batch.commands_with_callers().find_map(|(found, command)| {
        let Command::Request { session, sequence, .. } = command else { return None };
        let expected = callers_of((session, sequence));
        (!expected.iter().any(|caller| is_same(caller.borrowed(), found)))
            .then(|| format!("write {sequence} of session {session} with the caller {found}, not {expected:?}"))
    })
}

pub(super) struct Callers<'a> {
    pub system_under_test: Option<&'a ServiceUnderTest>,
}

impl Callers<'_> {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        let Kind::Broadcast { from, message } = event.kind else { return Ok(()) };
        self.check_callers(event, from, message)
    }

    /// Whether `batch` is the one in which a leader raises the version of a new cluster. No client has sent it.
    fn is_first_raise(&self, batch: &Batch) -> bool {
        let Some(system_under_test) = self.system_under_test else { return false };
        match batch.commands().collect::<Vec<_>>()[..] {
            [Command::Register, Command::Request { payload, .. }, Command::Close { .. }] => {
                (system_under_test.notation.raised_version)(payload).is_some()
            }
            _ => false,
        }
    }

    /// Checks the callers in the batches of a message. Executed batches need no separate check, because the ghost
    /// checks by digest that members execute the same bytes.
    fn check_callers(&self, event: &Event<'_>, from: NodeId, message: &PeerMessage) -> Verdict {
        let workload = &event.scenario.workload;
        let callers_of = |key @ (session, sequence): WriteKey| match workload.users || workload.import.is_enabled() {
            true => event.model().writes.get(&key).map_or(&[][..], |write| &write.callers),
            false => std::slice::from_ref(caller_of(session, sequence)),
        };
        let wrong_caller =
            |batch| if self.is_first_raise(batch) { None } else { describe_wrong_caller(batch, callers_of) };
        let mismatch = match message {
            PeerMessage::Accept { batch, .. }
            | PeerMessage::Delegate { batch, .. }
            | PeerMessage::Forward { batch, .. } => wrong_caller(batch),
            PeerMessage::Entries { entries, .. } => entries.iter().find_map(|(_, batch)| wrong_caller(batch)),
            _ => None,
        };
        if let Some(mismatch) = mismatch {
            return event.violation(Oracle::Encoding, format!("{from} sends {mismatch}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{BatchBuilder, Index, Time, Timestamp};

    #[test]
    fn detects_lost_caller() {
        let session = SessionId { index: Index(1), position: 0 };
        let sequence = Sequence(1);
        let check = |caller: &Caller| {
            let mut batch = BatchBuilder::default();
            batch.push_with_caller(
                caller.borrowed(),
                &Command::Request { session, sequence, acked: Sequence(0), payload: "".into() },
            );
            describe_wrong_caller(&batch.finish(Timestamp::without_leader(Time::ZERO)), |_| &CALLERS[1..2])
        };
        assert_eq!(check(caller_of(session, sequence)), None);
        assert!(check(&Caller::ANONYMOUS).unwrap().contains("anonymous, not [ada@10.0.0.1:4000 (ios)]"));
    }
}
