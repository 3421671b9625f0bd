//! Builds the login request that is sent first on each connection.

use crate::member_error::MemberError;
use iosdb_core::{
    Credentials,
    message::{Body, ClientRequest},
};
use std::{
    io,
    net::SocketAddr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

static DEFAULT_CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
static IS_PLAINTEXT_ALLOWED: AtomicBool = AtomicBool::new(false);

/// Makes all later connections of this process log in as this user, unless their
/// [`ClientOptions`](crate::ClientOptions) name another user. Returns false, and changes nothing, if a default was
/// set before.
pub fn set_default_credentials(credentials: Credentials) -> bool {
    DEFAULT_CREDENTIALS.set(credentials).is_ok()
}

/// Opts in to sending passwords to remote hosts without TLS, for all later connections of this process. Anyone on the
/// network can then read the passwords.
pub fn allow_plaintext_passwords() {
    IS_PLAINTEXT_ALLOWED.store(true, Relaxed);
}

pub(super) fn has_default() -> bool {
    DEFAULT_CREDENTIALS.get().is_some()
}

/// The login request for a connection to `peer`, or `None` without credentials. Fails if the password would cross the
/// network in plaintext without an opt-in.
pub(super) fn login_request(
    client_credentials: Option<&Credentials>,
    has_tls: bool,
    peer: io::Result<SocketAddr>,
) -> Result<Option<ClientRequest>, MemberError> {
    let Some(credentials) = client_credentials.or(DEFAULT_CREDENTIALS.get()) else { return Ok(None) };
    if !has_tls && !IS_PLAINTEXT_ALLOWED.load(Relaxed) && !peer?.ip().to_canonical().is_loopback() {
        return Err(MemberError::PasswordNeedsTls);
    }
    Ok(Some(ClientRequest::new(0, Body::Login(Box::new(credentials.clone())))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_password_is_not_sent_to_a_remote_host() {
        let credentials = Credentials { user: "ada".into(), password: "marker".into() };
        let login = |peer: &str| login_request(Some(&credentials), false, Ok(peer.parse().unwrap()));
        assert!(matches!(login("10.0.0.1:7200"), Err(MemberError::PasswordNeedsTls)));
        assert!(login_request(Some(&credentials), true, Ok("10.0.0.1:7200".parse().unwrap())).is_ok());
        let request = login("127.0.0.1:7200").unwrap().unwrap();
        assert!(!format!("{request} {request:?}").contains("marker"));
    }
}
