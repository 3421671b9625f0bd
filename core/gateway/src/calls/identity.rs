//! Authenticates the caller, and checks the permissions that do not depend on keys.
//!
//! A token or password resolves to a user name and a password version. The store checks both on every request, so
//! changing the password or deleting the user takes effect despite the caches here.
//!
//! As in etcd, a token is checked, and thereby renewed, for each watch that a stream creates and for each keep-alive.
//! A watch that is already running continues after its token has expired.

use super::{Call, inbox::Completion};
use crate::{
    error::{self, Error},
    limits::{TokenTtl, UNAUTHENTICATED_STREAMS_MAX},
    passwords::{PASSWORD_BYTES_MAX, PasswordJob},
    rejections::Limit,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use iosdb_core::{
    Caller, Credentials, Index, Nanos, Principal, Time,
    client::ExecutionMode,
    fair::Tenant,
    message::ReadMode,
    permissions::{AuthStatus, ClusterPermission},
    tick_interval,
};
use iosdb_store::auth::{AuthError, AuthReply, AuthRequest, TokenHash, VALID_TOKEN_TTLS};
use sha2::{Digest, Sha256};

const CACHED_TOKENS_MAX: usize = 4096;
/// A verified token is cached for at most its TTL divided by this number. After that, the store must verify it again.
const CACHE_TTL_DIVISOR: u64 = 10;
const STALE: ExecutionMode = ExecutionMode::Read(ReadMode::Stale);
const LINEARIZABLE: ExecutionMode = ExecutionMode::Read(ReadMode::Leader);

/// The authorization that a method requires while authentication is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthRequirement {
    /// Credentials are ignored.
    Nothing,
    /// No credentials are needed, but invalid ones are rejected.
    Optional,
    /// Any authenticated user. The method accesses data only through the store, which authorizes each request.
    Store,
    /// Like `Store`, but the method itself calls [`Call::check_credentials`] and reports a denial, because etcd does
    /// not report it as the usual status of the call.
    Deferred,
    Permission(ClusterPermission),
}

impl AuthRequirement {
    /// Whether a caller without credentials may use the method.
    pub fn is_public(self) -> bool {
        matches!(self, Self::Nothing | Self::Optional)
    }
}

/// A well-formed token. See [`Call::issue_token`].
#[derive(Clone, Copy)]
pub(super) struct Token {
    hash: TokenHash,
    issued_at: Index,
    /// For a token with a fixed lifetime, its expiry time in nanoseconds since 1970.
    fixed_expiry: Option<u64>,
}

/// A token that the store has verified. The entry is valid only while the auth revision is unchanged.
pub(super) struct CachedToken {
    user: String,
    version: u64,
    /// In log time.
    valid_until: Time,
    /// The same bound on the gateway's own clock, which keeps running while log time stands still.
    valid_until_local: Time,
    /// When this gateway has verified the token, on its own clock.
    verified_at: Time,
    revision: u64,
}

/// The header with the token or password of a request.
pub(crate) fn credentials_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.clone();
    value.set_sensitive(true);
    Some(value)
}

/// Strips the case-insensitive `scheme` prefix from an authorization header.
fn strip_scheme<'h>(header: &'h str, scheme: &str) -> Option<&'h str> {
    header.split_once(' ').filter(|(first, _)| first.eq_ignore_ascii_case(scheme)).map(|(_, rest)| rest)
}

fn decode_basic(encoded: &str) -> Option<Credentials> {
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    text.split_once(':').map(|(user, password)| Credentials { user: user.into(), password: password.into() })
}

impl Call {
    pub fn auth_status(&self) -> AuthStatus {
        self.with_member_status(|member| member.auth)
    }

    /// The status of authentication after a linearizable read. The caller needs no permission.
    pub async fn current_auth_status(&self) -> Result<AuthStatus, Error> {
        // The member's status is never older than a reply that the gateway has received.
        self.as_member().current_revision().await?;
        Ok(self.auth_status())
    }

    /// Authenticates the call with `credentials`, and checks that the caller satisfies `requirement`.
    pub async fn admit(&mut self, credentials: Option<HeaderValue>, requirement: AuthRequirement) -> Result<(), Error> {
        if let Some(header) = credentials {
            self.token = self.parse_token(header.to_str().unwrap_or_default());
            self.caller = match self.token {
                Some(token) => self.identify_by_token(token, false).await?,
                None => self.identify(&header).await?,
            };
            self.count_against_caller_tenant()?;
        }
        match requirement {
            _ if !self.auth_status().is_enabled => Ok(()),
            AuthRequirement::Optional if self.caller.borrowed().principal() == Principal::Rejected => {
                self.check_user().await
            }
            AuthRequirement::Nothing | AuthRequirement::Optional => Ok(()),
            AuthRequirement::Store => self.check_user().await,
            AuthRequirement::Deferred => match self.check_user().await {
                Err(error) if error.is_denial() => self.admit_without_user(),
                result => result,
            },
            AuthRequirement::Permission(permission) => self.authorize(AuthRequest::Check(permission).to_bytes()).await,
        }
    }

    /// Checks that the caller is a user.
    async fn check_user(&self) -> Result<(), Error> {
        if self.caller.borrowed().user().is_some() {
            self.check_certified_user().await
        } else {
            self.authorize(AuthRequest::Check(ClusterPermission::User).to_bytes()).await
        }
    }

    /// A stream stays open after a denial, so the number of such streams must be limited.
    fn admit_without_user(&self) -> Result<(), Error> {
        let inbox = self.inbox.borrow();
        if inbox.is_stream && self.shared.borrow().calls.of(inbox.tenant) > UNAUTHENTICATED_STREAMS_MAX {
            return Err(error::TOO_MANY_STREAMS_WITHOUT_USER);
        }
        Ok(())
    }

    /// Checks that the credentials with which the call began are valid now. See [`AuthRequirement::Deferred`].
    pub async fn check_credentials(&self) -> Result<(), Error> {
        if !self.auth_status().is_enabled {
            return Ok(());
        }
        match (self.caller.borrowed().principal(), self.token) {
            (Principal::Nobody, _) => Err(error::NO_USER),
            (Principal::Rejected, _) => Err(error::INVALID_TOKEN),
            // The lookup is urgent, because a keep-alive waits for it. If an overloaded member cannot look the token
            // up, the stream continues, so that no lease is lost. The store still checks the password's version.
            (_, Some(token)) => match self.identify_by_token(token, true).await {
                Ok(caller) if caller.borrowed().user().is_none() => Err(error::INVALID_TOKEN),
                _ => Ok(()),
            },
            (_, None) => self.check_certified_user().await,
        }
    }

    /// Checks that the name in the caller's certificate belongs to a user. Without this check, a follower would forward
    /// the writes of an unknown user into the log.
    pub async fn check_certified_user(&self) -> Result<(), Error> {
        let Principal::Certified(name) = self.caller.borrowed().principal() else { return Ok(()) };
        let revision = self.auth_status().revision;
        if self.shared.borrow().certified_users.get(name) != Some(&revision) {
            self.authorize(AuthRequest::Check(ClusterPermission::User).to_bytes()).await?;
            let users = &mut self.shared.borrow_mut().certified_users;
            users.retain(|_, checked_at| *checked_at >= revision);
            users.insert(name.into(), revision);
        }
        Ok(())
    }

    /// Counts the call against the tenant of its authenticated caller, and fails if that tenant has too many calls. A
    /// tenant is the unit of fair queueing: a user, or an IP address. Until its credentials are verified, a call counts
    /// against the tenant of its connection.
    fn count_against_caller_tenant(&self) -> Result<(), Error> {
        let shared = &mut *self.shared.borrow_mut();
        let tenant = self.caller.borrowed().tenant();
        shared.calls.subtract(std::mem::replace(&mut self.inbox.borrow_mut().tenant, tenant), 1);
        let has_capacity = shared.calls.has_capacity(tenant, shared.limits.calls_max);
        shared.calls.add(tenant, 1);
        if has_capacity { Ok(()) } else { Err(error::TOO_MANY_REQUESTS.with_limit(Limit::CallsMax)) }
    }

    /// Checks that the caller may perform `read`. If this member's own state denies it, the check is repeated with a
    /// linearizable read, because this member may not have applied a recently granted permission yet.
    pub async fn authorize(&self, read: Bytes) -> Result<(), Error> {
        match self.execute(STALE, read.clone()).await {
            Err(error) if error.is_denial() => self.read_with_local_fallback(read).await.map(drop),
            result => result.map(drop),
        }
    }

    /// Reads linearizably, and falls back to a local read if no leader is reachable.
    async fn read_with_local_fallback(&self, read: Bytes) -> Result<Bytes, Error> {
        match self.execute_or_read_locally(LINEARIZABLE, read.clone()).await {
            Err(error) if error.kind == error::Kind::Learner => self.execute(STALE, read).await,
            result => result,
        }
        .map(|(_, reply)| reply)
    }

    /// Resolves an authorization header to a caller. Invalid credentials yield a caller marked as rejected.
    pub async fn identify(&self, header: &HeaderValue) -> Result<Caller, Error> {
        let header = header.to_str().unwrap_or_default();
        match strip_scheme(header, "Basic").map(decode_basic) {
            None => match self.parse_token(header) {
                Some(token) => self.identify_by_token(token, false).await,
                None => Ok(self.caller.with_rejected_credentials()),
            },
            Some(_) if !self.auth_status().is_enabled => Ok(self.caller.clone()),
            Some(Some(credentials)) => self.log_in(&credentials).await,
            Some(None) => Ok(self.caller.with_rejected_credentials()),
        }
    }

    /// Resolves a user name and password to a caller. A correct password is verified locally, without a quorum.
    pub async fn log_in(&self, credentials: &Credentials) -> Result<Caller, Error> {
        let version = self.verify_password(credentials, &[false, true]).await?;
        Ok(self.caller_as(version.map(|version| (&*credentials.user, version))))
    }

    fn caller_as(&self, user: Option<(&str, u64)>) -> Caller {
        let logged_in = user.and_then(|(name, version)| self.caller.with_login(name, version).ok());
        logged_in.unwrap_or_else(|| self.caller.with_rejected_credentials())
    }

    /// Returns the password's version if the password is correct. Each element of `attempts` stands for one attempt,
    /// and says how that attempt reads the stored hash: linearizably for `true`, locally for `false`.
    async fn verify_password(&self, credentials: &Credentials, attempts: &[bool]) -> Result<Option<u64>, Error> {
        let Credentials { user: name, password } = credentials;
        self.check_password_transport_and_length(password)?;
        if Caller::check_user(name).is_err() {
            return Ok(None);
        }
        let mut last_tried_version = None;
        let mut fingerprint = None;
        for is_linearizable in attempts {
            let (hash, version) = match self.read_as_member(AuthRequest::PasswordOf { name }, *is_linearizable).await? {
                Ok(AuthReply::Password { hash, version }) => (hash, version),
                _ if !self.auth_status().is_enabled => continue,
                _ => (None, 0),
            };
            // If a second read finds the same password version, the password is not hashed again.
            let is_new_version = last_tried_version.replace(version) != Some(version);
            let job = PasswordJob::Verify { password: password.clone(), hash };
            fingerprint = job.fingerprint(Tenant::of_user(name));
            if is_new_version && self.run_password_job(Tenant::of_user(name), job).await?.is_some() {
                return Ok(Some(version));
            }
        }
        let address = self.caller.borrowed().address().map(|address| address.ip());
        let failures =
            fingerprint.map(|fingerprint| self.shared.borrow_mut().passwords.count_failure(address, fingerprint));
        // Repeated attempts with the same wrong password are not slowed down, so logging each of them could flood the
        // log. Log only when the count reaches a power of two.
        if let Some(failures) = failures.filter(|count| count.is_power_of_two()) {
            // An unknown user name is not logged, because people sometimes type their password into the field for the
            // name.
            let user = (last_tried_version != Some(0)).then_some(name.as_str());
            tracing::warn!(target: "audit", caller = %self.caller, user, failures, "a login has failed");
        }
        Ok(None)
    }

    /// Verifies a password and issues a token. A token consists of a secret and the log index at which the secret's
    /// hash was stored. If tokens have a fixed lifetime, the expiry time is part of the secret. The hash then covers
    /// the expiry time, so a client cannot change it, and every member enforces it.
    pub async fn issue_token(&self, credentials: &Credentials) -> Result<String, Error> {
        let is_auth_disabled = |reply| matches!(reply, Ok(AuthReply::Status(AuthStatus { is_enabled: false, .. })));
        if !self.auth_status().is_enabled {
            // This member may lag, so confirm with a fresh read. A denial implies that authentication is enabled.
            match self.read_with_local_fallback(AuthRequest::Status.to_bytes()).await {
                Ok(reply) if is_auth_disabled(decode_auth_reply(&reply)?) => return Err(error::AUTH_NOT_ENABLED),
                Err(error) if !error.is_denial() => return Err(error),
                _ => {}
            }
        }
        let version = self.verify_password(credentials, &[true]).await?.ok_or(error::AUTH_FAILED)?;
        let caller = self.caller_as(Some((&credentials.user, version)));
        // This read makes the login count against the user's rate limit. The write below does not count, because the
        // member sends it under its own identity.
        let rate_check = self
            .with_caller(caller.clone())
            .execute(STALE, AuthRequest::Check(ClusterPermission::User).to_bytes())
            .await;
        rate_check.map_err(|error| if error.is_denial() { error::AUTH_FAILED } else { error })?;
        let token_ttl = self.limits().token_ttl;
        if let Some(ttl) = token_ttl.map(|ttl| ttl.duration().max(*VALID_TOKEN_TTLS.start()))
            && self.read_as_member(AuthRequest::TokenTtl, false).await? != Ok(AuthReply::TokenTtl(ttl))
        {
            let request = AuthRequest::SetTokenTtl(ttl).to_bytes();
            decode_auth_reply(&self.as_member().execute(ExecutionMode::Write, request).await?.1)??;
        }
        let mut secret = format!("{:032x}", self.shared.borrow_mut().passwords.next_secret());
        if let Some(TokenTtl::Fixed(ttl, _)) = token_ttl {
            secret += &format!("-{}", self.with_member_status(|member| member.unix_ns).saturating_add(ttl.0));
        }
        let request = AuthRequest::IssueToken { name: &credentials.user, version, hash: self.token_hash(&secret) };
        match decode_auth_reply(&self.as_member().execute(ExecutionMode::Write, request.to_bytes()).await?.1)?? {
            AuthReply::Issued(Index(index)) => {
                tracing::info!(target: "audit", %caller, "logged in");
                Ok(format!("{secret}.{index}"))
            }
            _ => Err(error::UNEXPECTED_REPLY),
        }
    }

    /// The hash under which the store knows the token with this secret.
    fn token_hash(&self, secret: &str) -> TokenHash {
        match self.limits().token_ttl {
            // A secret never contains a dot, so a client cannot append the key's fingerprint to the secret itself.
            Some(TokenTtl::Fixed(_, key)) => Sha256::digest(format!("{secret}.{key}")).into(),
            _ => Sha256::digest(secret).into(),
        }
    }

    /// Returns `None` if the header does not have the form of a token.
    fn parse_token(&self, header: &str) -> Option<Token> {
        let (secret, index) = strip_scheme(header, "Bearer").unwrap_or(header).split_once('.')?;
        let issued_at = Index(index.parse().ok()?);
        let fixed_expiry = secret.split_once('-').map(|(_, end)| end.parse().unwrap_or(0));
        Some(Token { hash: self.token_hash(secret), issued_at, fixed_expiry })
    }

    /// Resolves a token to a caller. A token without a fixed expiry time is also renewed if necessary, so that it stays
    /// valid for at least half of its TTL after each use.
    async fn identify_by_token(&self, token: Token, is_urgent: bool) -> Result<Caller, Error> {
        let Token { hash, issued_at, fixed_expiry } = token;
        let has_expired = match fixed_expiry {
            Some(end) => self.with_member_status(|member| member.unix_ns) >= end,
            None => matches!(self.limits().token_ttl, Some(TokenTtl::Fixed(..))),
        };
        if has_expired {
            return Ok(self.caller.with_rejected_credentials());
        }
        let (revision, now, applied) =
            self.with_member_status(|member| (member.auth.revision, member.status.log_time, member.status.applied));
        let local_now = self.now();
        let state_age = self.with_member_status(|member| member.state_age);
        if let Some(cached) = self.shared.borrow().tokens.get(&hash)
            && cached.revision == revision
            && now < cached.valid_until
            && local_now < cached.valid_until_local
        {
            return Ok(self.caller_as(Some((&cached.user, cached.version))));
        }
        // If this member has not applied the token's log entry yet, a local read would reject a valid token.
        let mode = if issued_at > applied { LINEARIZABLE } else { STALE };
        let outcome = self.as_member().submit(mode, AuthRequest::ShowToken { hash }.to_bytes(), is_urgent).await?;
        let (_, reply) = error::result_of(outcome)?;
        let Ok(AuthReply::Token { user, version, end, ttl }) = decode_auth_reply(&reply)? else {
            return Ok(self.caller.with_rejected_credentials());
        };
        let cache_ttl = Nanos(ttl.0 / CACHE_TTL_DIVISOR);
        // Log time is only as recent as the last batch, so the renewal comes one tick interval earlier.
        let remaining = end.since(now + cache_ttl);
        let mut lifetime = end.since(now + state_age);
        let is_in_use_here = self
            .shared
            .borrow()
            .tokens
            .get(&hash)
            .is_some_and(|cached| cached.revision == revision && local_now < cached.verified_at + ttl);
        if fixed_expiry.is_some() {
            lifetime = cache_ttl;
        } else if lifetime == Nanos::ZERO && !is_in_use_here {
            // By this member's clock the token has expired since the last batch, for example in an outage. That clock
            // may be wrong, so the log decides: a renewal succeeds only if the token is still valid.
            let renewal = AuthRequest::RenewToken { hash }.to_bytes();
            let (_, reply) =
                error::result_of(self.as_member().submit(ExecutionMode::Write, renewal, is_urgent).await?)?;
            if decode_auth_reply(&reply)?.is_err() {
                return Ok(self.caller.with_rejected_credentials());
            }
            lifetime = ttl;
        } else if remaining.min(lifetime) < Nanos(ttl.0 / 2) + tick_interval(remaining) {
            let deadline = self.request_deadline();
            self.as_member().execute_detached(AuthRequest::RenewToken { hash }.to_bytes(), deadline);
            // This use extends the token even if the member has no quorum, so that its local reads go on.
            lifetime = ttl;
        }
        let caller = self.caller_as(Some((&user, version)));
        let tokens = &mut self.shared.borrow_mut().tokens;
        if tokens.len() == CACHED_TOKENS_MAX {
            tokens.pop_first();
        }
        let valid_until = end.min(now + cache_ttl);
        let valid_until_local = local_now + lifetime.min(cache_ttl);
        tokens.insert(
            hash,
            CachedToken { user, version, valid_until, valid_until_local, verified_at: local_now, revision },
        );
        Ok(caller)
    }

    pub async fn hash_password(&self, password: String) -> Result<String, Error> {
        self.check_password_transport_and_length(&password)?;
        let job = PasswordJob::Hash { password };
        self.run_password_job(self.caller.borrowed().tenant(), job).await?.ok_or(error::UNEXPECTED_REPLY)
    }

    fn check_password_transport_and_length(&self, password: &str) -> Result<(), Error> {
        if !self.is_confidential {
            return Err(error::PASSWORD_IN_PLAIN_TEXT);
        }
        if password.len() > PASSWORD_BYTES_MAX { Err(error::PASSWORD_TOO_LONG) } else { Ok(()) }
    }

    /// Runs a password job, and waits for its result: the hash, or `None` if the password is wrong.
    async fn run_password_job(&self, tenant: Tenant, job: PasswordJob) -> Result<Option<String>, Error> {
        let address = self.caller.borrowed().address().map(|address| address.ip());
        let request = self.start_request(|shared, id| shared.passwords.submit(shared.now, id, (address, tenant), job));
        match self.wait_for_completion(request).await {
            Completion::Password(result) => result,
            _ => Err(error::UNEXPECTED_REPLY),
        }
    }

    async fn read_as_member(
        &self,
        request: AuthRequest<'_>,
        is_linearizable: bool,
    ) -> Result<Result<AuthReply, AuthError>, Error> {
        let member = self.as_member();
        let read = request.to_bytes();
        decode_auth_reply(&if is_linearizable {
            member.read_with_local_fallback(read).await?
        } else {
            member.execute(STALE, read).await?.1
        })
    }

    /// A handle to this call that sends requests with the member's own identity.
    pub(super) fn as_member(&self) -> Call {
        self.with_caller(self.caller.as_member())
    }

    pub(super) fn with_caller(&self, caller: Caller) -> Call {
        Call { caller, inbox: self.inbox.clone(), shared: self.shared.clone(), ..*self }
    }
}

/// Decodes the reply to an auth request. A retried request gets only a placeholder if its session no longer caches the
/// original reply. This function turns the placeholder into a timeout error.
pub(crate) fn decode_auth_reply(reply: &[u8]) -> Result<Result<AuthReply, AuthError>, Error> {
    AuthReply::from_reply(reply).ok_or(error::TIMED_OUT)
}
