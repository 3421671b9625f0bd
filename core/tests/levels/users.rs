//! Adds users to the recorded data directories (level 3 and later), and checks that these users still work.

use super::{Cluster, N0};
use bytes::Bytes;
use iosdb_core::{
    Caller, Index, LeaseId, Sequence, SessionId, Span,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Refusal},
    rights::Denial,
};
use iosdb_store::{
    Operation,
    auth::{Allow, AuthReply, AuthRequest},
    encode,
};

const LEASE: LeaseId = LeaseId(7);
const TOKEN: [u8; 32] = [9; 32];
/// The version of `ada`'s password. It equals the revision of the authentication state at which she is added.
const PASSWORD_VERSION: u64 = 2;
const ADAS_SESSION: SessionId = SessionId { index: Index(23), position: 0 };

pub fn caller(name: &str) -> Caller {
    Caller::ANONYMOUS.with_user(name).unwrap()
}

fn ada() -> Caller {
    Caller::ANONYMOUS.logged_in("ada", PASSWORD_VERSION).unwrap()
}

fn ask(cluster: &mut Cluster, caller: &Caller, body: Body) -> Result<ClientResponse, Refusal> {
    match cluster.request(N0, ClientRequest::new(1, body).by(caller.clone())).unwrap() {
        ClientResponse::Refused { refusal, .. } => Err(refusal),
        response => Ok(response),
    }
}

/// Executes requests in a new session, until one is refused.
fn write(cluster: &mut Cluster, caller: &Caller, requests: &[Bytes]) -> Result<SessionId, Refusal> {
    let ClientResponse::Registered { session, .. } = ask(cluster, caller, Body::Register)? else { panic!() };
    for (acked, payload) in (0..).zip(requests.iter().cloned()) {
        let (sequence, acked) = (Sequence(acked + 1), Sequence(acked));
        ask(cluster, caller, Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload })?;
    }
    Ok(session)
}

/// Creates users, a role, a token and a lease. This runs before the snapshot is taken, so the snapshot holds them.
pub fn add(cluster: &mut Cluster) {
    let requests = [
        AuthRequest::AddUser { name: "root", password: None },
        AuthRequest::AddUser { name: "ada", password: Some("hash") },
        AuthRequest::AddUser { name: "bob", password: None },
        AuthRequest::AddRole { name: "r" },
        AuthRequest::GrantPermission { role: "r", key: b"a", end: b"c", allow: Allow::Read },
        AuthRequest::GrantRole { user: "root", role: "root" },
        AuthRequest::GrantRole { user: "ada", role: "r" },
        AuthRequest::Enable,
    ];
    write(cluster, &caller("root"), &requests.map(AuthRequest::to_bytes)).unwrap();
    let token = AuthRequest::IssueToken { name: "ada", version: PASSWORD_VERSION, hash: TOKEN };
    write(cluster, &Caller::member(), &[token.to_bytes()]).unwrap();
    let grant = encode(&[Operation::Grant { lease: LEASE, ttl: Span::secs(600) }]).unwrap();
    assert_eq!(write(cluster, &ada(), &[grant]), Ok(ADAS_SESSION));
}

/// Grants one more permission after the snapshot, so that only the log holds this permission.
pub fn change(cluster: &mut Cluster) {
    let request = AuthRequest::GrantPermission { role: "r", key: b"d", end: b"", allow: Allow::Read };
    write(cluster, &caller("root"), &[request.to_bytes()]).unwrap();
}

pub fn check(cluster: &mut Cluster) {
    let mut read = |caller: &Caller, payload| ask(cluster, caller, Body::Read { mode: ReadMode::Leader, payload });
    let forbidden = Some(Refusal::Denied(Denial::Forbidden));
    for (key, refusal) in [(b"b", None), (b"c", forbidden.clone()), (b"d", None)] {
        assert_eq!(read(&ada(), encode(&[Operation::get(key)]).unwrap()).err(), refusal);
    }
    let token = read(&Caller::member(), AuthRequest::ShowToken { hash: TOKEN }.to_bytes());
    let Ok(ClientResponse::Read { payload, .. }) = token else { panic!("{token:?}") };
    assert!(matches!(AuthReply::from_reply(&payload), Some(Ok(AuthReply::Token { user, .. })) if user == "ada"));
    let revoke = [encode(&[Operation::Revoke { lease: LEASE }]).unwrap()];
    let cases = [(caller("bob"), Some(Refusal::Expired), forbidden), (ada(), None, None)];
    for (caller, session_refusal, lease_refusal) in cases {
        assert_eq!(ask(cluster, &caller, Body::KeepAlive { session: ADAS_SESSION }).err(), session_refusal);
        assert_eq!(write(cluster, &caller, &revoke).err(), lease_refusal);
    }
}
