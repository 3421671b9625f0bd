//! Logins, and the HTTP requests that wait until their credentials are verified.

use super::{AwaitingAuth, Gateway, HttpRequest};
use crate::{
    calls::{AuthRequirement, Call, credentials_of},
    connection::Scope,
    error,
    exchange::rejection_for_unauthenticated,
    grpc::CallOptions,
    ids::{CallId, HttpOrigin, StreamId},
    passwords::{PasswordJob, PasswordResult},
};
use http::HeaderValue;
use iosdb_core::{Caller, ConnectionId, Credentials, Time};

impl Gateway {
    pub(super) fn record_login(&mut self, connection: ConnectionId, caller: Caller) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.has_had_user = state.has_had_user || caller.borrowed().user().is_some();
            state.last_login = Some(caller);
        }
    }

    /// Records that `call` is verifying credentials. If the connection has no user yet, it takes no more input until
    /// the verification is finished.
    pub(super) fn begin_auth_check(&mut self, connection: ConnectionId, call: CallId) {
        if let Some(state) = self.connections.get_mut(&connection).filter(|state| state.has_no_user()) {
            state.auth_checks.insert(call);
        }
    }

    pub(super) fn end_auth_check(&mut self, connection: ConnectionId, call: CallId) {
        if self.connections.get_mut(&connection).is_some_and(|state| state.auth_checks.remove(&call)) {
            // List the connection as having output, because the driver calls `accepts_input` again when it sends on a
            // connection.
            self.connections_with_output.insert(connection);
        }
    }

    /// Whether authentication was enabled in the last iteration.
    pub fn is_auth_enabled(&self) -> bool {
        self.calls.is_auth_enabled()
    }

    /// Starts a login for a connection that uses the native protocol of Ios. The driver serves such connections itself.
    /// The password is verified once the member has started. `client` is a pair: the connection's current caller, and a
    /// flag that says whether the connection may carry a password.
    pub fn log_in(&mut self, connection: ConnectionId, client: (Caller, bool), credentials: Credentials) {
        self.identify(AwaitingAuth::Login(connection), client, async move |call| call.log_in(&credentials).await);
    }

    /// Takes the results of [`Gateway::log_in`]. A wrong password yields a caller marked as rejected; an error means
    /// that the password could not be checked.
    pub fn take_logins(&mut self) -> Vec<(ConnectionId, Result<Caller, String>)> {
        std::mem::take(&mut self.logins)
    }

    /// Takes a job that hashes or verifies a password. The driver must run the job on another thread. At most two jobs
    /// run at the same time.
    pub fn take_password_job(&mut self) -> Option<PasswordJob> {
        self.calls.take_password_job()
    }

    /// Reports the result of the oldest job that is running. `None` means that the job could not be run.
    pub fn finish_password_job(&mut self, now: Time, result: Option<PasswordResult>) {
        self.calls.finish_password_job(now, result);
    }

    /// Starts an internal call that runs `identify` to verify the credentials of `waiting`.
    fn identify(
        &mut self,
        waiting: AwaitingAuth,
        client: (Caller, bool),
        identify: impl AsyncFnOnce(&mut Call) -> Result<Caller, error::Error> + 'static,
    ) {
        if !self.calls.has_capacity(&client.0) {
            return self.finish_identification(waiting, Err(error::TOO_MANY_REQUESTS));
        }
        let serve = async |mut call: Call| identify(&mut call).await.map(|caller| call.report_caller(caller));
        let call = self.calls.start(client, CallOptions::default(), |call| Box::pin(serve(call)));
        if let Some(stream) = waiting.stream() {
            self.begin_auth_check(stream.connection, call);
        }
        self.awaiting_auth.insert(call, waiting);
    }

    pub(super) fn take_awaiting_auth(&mut self, call: CallId) -> Option<AwaitingAuth> {
        let waiting = self.awaiting_auth.remove(&call)?;
        if let Some(stream) = waiting.stream() {
            self.end_auth_check(stream.connection, call);
        }
        Some(waiting)
    }

    /// Verifies the credentials of a long request on an unauthenticated connection, to decide whether the rest of its
    /// body is buffered or discarded. The complete request is checked again, like any other.
    pub(super) fn check_long_body(&mut self, stream: StreamId, credentials: Option<HeaderValue>, is_json: bool) {
        let state = &self.connections[&stream.connection];
        let client = (state.caller.clone(), state.is_confidential);
        self.identify(AwaitingAuth::LongBody { stream, is_json }, client, async move |call| {
            call.admit(credentials, AuthRequirement::Store).await.map(|()| call.caller().clone())
        });
    }

    pub(super) fn finish_identification(&mut self, waiting: AwaitingAuth, result: Result<Caller, error::Error>) {
        match (waiting, result) {
            (AwaitingAuth::Login(id), result) => self.logins.push((id, result.map_err(|error| error.text.into()))),
            (AwaitingAuth::LongBody { stream, .. }, Ok(caller)) => self.record_login(stream.connection, caller),
            (AwaitingAuth::LongBody { stream, is_json }, Err(error)) => {
                if let Some(protocol) = self.protocol_mut(stream.connection) {
                    protocol.reject_body(stream.number, rejection_for_unauthenticated(&error, is_json));
                }
            }
            (AwaitingAuth::Request(request), Ok(caller)) => {
                if let HttpOrigin::Client(stream) = request.id.0 {
                    self.record_login(stream.connection, caller.clone());
                }
                self.requests.push(HttpRequest { caller, ..*request });
            }
            (AwaitingAuth::Request(request), Err(error)) => {
                self.respond_to(request.id, crate::exchange::rejection(error.code.http_status(), &error));
            }
        }
    }

    /// Authenticates an HTTP request, and then passes it to the driver.
    pub(super) fn accept_request(&mut self, connection: ConnectionId, request: HttpRequest) {
        let needs_auth_check = request.scope != Scope::Monitoring && self.is_auth_enabled();
        let header = credentials_of(request.request.headers());
        let bytes = request.request.body().len();
        if !needs_auth_check || header.is_none() && bytes == 0 {
            return self.requests.push(request);
        }
        let caller = request.caller.clone();
        let client = (caller.clone(), self.is_confidential(connection));
        self.identify(AwaitingAuth::Request(Box::new(request)), client, async move |call| {
            call.charge_request(bytes)?;
            match header {
                Some(header) => call.identify(&header).await,
                None => call.check_certified_user().await.map(|()| caller),
            }
        });
    }
}
