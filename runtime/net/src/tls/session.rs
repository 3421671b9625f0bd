//! The TLS state of one connection, without any I/O.

use super::{
    Certificates, LoadedFiles,
    certificate::{Certificate, Usage},
    expiry::ClientCertificate,
    records::RecordCounter,
    verify::{self, Side},
};
use crate::{clock::unix_seconds, tls_error::TlsError};
use rustls::{
    Connection, Error,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use std::{
    io::{BufRead, IoSlice, Write},
    sync::{Arc, PoisonError, Weak},
    time::Duration,
};

/// The number of plaintext bytes in a full TLS record.
const RECORD_BYTES: usize = 16 << 10;

/// One side of a TLS connection, for [`Pipe::with_tls`](crate::Pipe::with_tls).
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    side: Side,
    state: State,
    records: RecordCounter,
    /// Plaintext that is not encrypted yet. Small messages gather here and share one record.
    unsent: Vec<u8>,
    /// The plaintext length of the data that is already encrypted and waits inside `connection`.
    encrypted_bytes: usize,
    /// Whether the other side has sent anything. If not, it may only be probing whether the port is open.
    has_received_data: bool,
    /// Whether the handshake failure was already reported. More data may arrive and cause another failure, which must
    /// not be reported.
    is_failure_reported: bool,
    /// Why the handshake has failed. Unlike the error in `state`, it outlives [`Session::close`].
    failure: Option<String>,
    /// `Some` only if this side is a member and requires a certificate from the other side.
    last_check: Option<CertificateCheck>,
}

/// A session that is not open has sent its last alert. It discards all plaintext, and passes no more records to
/// `rustls`, which must not be made to send a second alert.
#[derive(Debug)]
enum State {
    Open,
    /// The owner must close the connection, because data may have been lost.
    Failed(TlsError),
    /// The owner has ended the session, and expects nothing more from it.
    Closed,
}

/// The latest check of the other side's certificate.
#[derive(Debug)]
struct CertificateCheck {
    certificates: Certificates,
    /// The files used for that check.
    files: Weak<LoadedFiles>,
    /// The earliest Unix time at which a certificate of the chain will expire. `None` until the handshake is complete.
    expires: Option<u64>,
    /// The earliest Unix time at which a trusted certificate will expire. The chain may depend on that certificate.
    trust_expires: u64,
    /// This reference keeps the client's certificate in the member's report while the connection is open.
    client: Option<Arc<ClientCertificate>>,
}

impl Session {
    pub(super) fn new(mut connection: Connection, side: Side) -> Self {
        // The owner of the pipe limits how much output it queues, so `rustls` needs no limit.
        connection.set_buffer_limit(None);
        Self {
            connection,
            side,
            state: State::Open,
            records: RecordCounter::default(),
            unsent: Vec::new(),
            encrypted_bytes: 0,
            has_received_data: false,
            is_failure_reported: false,
            failure: None,
            last_check: None,
        }
    }

    /// Records that the handshake is verified against `files`, the current contents of `certificates`.
    pub(super) fn with_certificate_check(self, certificates: &Certificates, files: &Arc<LoadedFiles>) -> Self {
        let last_check = files.verifier.as_ref().map(|verifier| CertificateCheck {
            certificates: certificates.clone(),
            files: Arc::downgrade(files),
            expires: None,
            trust_expires: verifier.trusted.next_expiry(unix_seconds()),
            client: None,
        });
        Self { last_check, ..self }
    }

    /// Whether a certificate has expired, or this side's TLS files have changed, since the last check.
    /// This call is much cheaper than [`Session::recheck_certificate`].
    pub fn needs_check(&self, unix_seconds: u64) -> bool {
        let Some(CertificateCheck { certificates, files, expires: Some(expires), trust_expires, .. }) =
            &self.last_check
        else {
            return false;
        };
        unix_seconds > *expires.min(trust_expires) || files.as_ptr() != Arc::as_ptr(&certificates.loaded())
    }

    /// Checks the other side's certificate with the files now in use. If the check fails, the caller must close the
    /// connection, and the error says why.
    pub fn recheck_certificate(&mut self, unix_seconds: u64) -> Result<(), String> {
        let role = self.role_of_other_side();
        let (Some(check), Some(chain @ [leaf, intermediates @ ..])) =
            (&mut self.last_check, self.connection.peer_certificates())
        else {
            return Ok(());
        };
        let files = check.certificates.loaded();
        let verifier = files.verifier.as_ref().expect("a port with a CA keeps its verifier across reloads");
        let now = UnixTime::since_unix_epoch(Duration::from_secs(unix_seconds));
        verifier.verify(leaf, intermediates, now, role).map_err(|error| verify::explain(&error, self.side))?;
        check.files = Arc::downgrade(&files);
        check.expires = Some(next_expiry(&parse_chain(chain), unix_seconds));
        check.trust_expires = verifier.trusted.next_expiry(unix_seconds);
        Ok(())
    }

    /// The protocol that both sides have agreed on in the handshake.
    pub fn alpn(&self) -> Option<&[u8]> {
        self.connection.alpn_protocol()
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    pub(crate) fn has_received_data(&self) -> bool {
        self.has_received_data
    }

    fn role_of_other_side(&self) -> Usage {
        if matches!(self.connection, Connection::Client(_)) { Usage::Server } else { Usage::Client }
    }

    /// Whether the other side is authenticated by a certificate. If not, the session deserves no more trust than
    /// plaintext.
    pub fn is_authenticated(&self) -> bool {
        self.last_check.is_some() || self.side == Side::Client
    }

    fn verified_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.connection.peer_certificates().filter(|_| self.is_authenticated() && !self.is_handshaking())?.first()
    }

    /// The common name in the verified certificate of the other side. `None` if that name is [a member's
    /// name](super::TlsSettings::member_names), or if common names are ignored.
    pub fn identity(&self) -> Option<String> {
        let name = Certificate::parse(self.verified_certificate()?)?.common_name()?;
        let loaded = self.last_check.as_ref().map(|check| check.certificates.loaded());
        (!loaded.is_some_and(|files| files.ignores_common_names || files.member_names.contains(&name))).then_some(name)
    }

    /// Whether the other side has a verified certificate for `host`, a name or an IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let Some(der) = self.verified_certificate() else { return false };
        let counts_for_all = || {
            let verifier = self.last_check.as_ref()?.certificates.loaded().verifier.clone()?;
            Some(verifier.ignores_hosts_of(&Certificate::parse(der)?, self.role_of_other_side()))
        };
        ServerName::try_from(host).is_ok_and(|host| Certificate::covers(der, &host)) || counts_for_all() == Some(true)
    }

    /// Why the handshake has failed. Call this when the connection closes. A failure is returned only once.
    pub fn take_handshake_failure(&mut self) -> Option<String> {
        let has_failed = self.has_received_data
            && self.connection.is_handshaking()
            && !std::mem::replace(&mut self.is_failure_reported, true);
        let default_reason =
            "the client has not completed the handshake. Check that it trusts this member's certificate";
        has_failed.then(|| self.failure.take().unwrap_or_else(|| default_reason.to_owned()))
    }

    /// Decrypts received bytes, and passes the plaintext to `consume`. After an error, [`Session::take_output`]
    /// returns a TLS alert for the other side.
    pub fn receive(&mut self, bytes: &[u8], consume: impl FnMut(&[u8])) -> Result<(), TlsError> {
        self.has_received_data = true;
        if matches!(self.state, State::Open)
            && let Err(error) = self.decrypt(bytes, consume)
        {
            self.fail(error);
        }
        self.check_failure()
    }

    fn decrypt(&mut self, mut bytes: &[u8], mut consume: impl FnMut(&[u8])) -> Result<(), TlsError> {
        while !bytes.is_empty() && !self.records.is_over_limit() {
            let unread = bytes;
            let length = self.connection.read_tls(&mut bytes).map_err(|error| TlsError::Other(error.to_string()))?;
            // `rustls` reads nothing after the other side has closed the session.
            if length == 0 {
                return Ok(());
            }
            self.records.count_records(&unread[..length]);
            self.connection.process_new_packets().map_err(|error| self.explain(&error))?;
            if let Some(CertificateCheck { expires: expires @ None, certificates, client, .. }) = &mut self.last_check
                && !self.connection.is_handshaking()
            {
                let chain = parse_chain(self.connection.peer_certificates().unwrap_or_default());
                *expires = Some(next_expiry(&chain, 0));
                if self.side == Side::Server {
                    let mut clients = certificates.clients.lock().unwrap_or_else(PoisonError::into_inner);
                    *client = clients.record(&chain, unix_seconds());
                }
            }
            // The reader returns the plaintext of one record at a time.
            let mut reader = self.connection.reader();
            while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
                let length = plaintext.len();
                consume(plaintext);
                reader.consume(length);
                self.records.count_record_with_data();
            }
        }
        if self.records.is_over_limit() {
            let reason = "the other side has sent too many TLS records without data, such as key updates";
            return Err(TlsError::Other(reason.to_owned()));
        }
        Ok(())
    }

    fn explain(&self, error: &Error) -> TlsError {
        match self.side {
            Side::Client => verify::client_error(error),
            side => TlsError::Other(verify::explain(error, side)),
        }
    }

    fn fail(&mut self, error: TlsError) {
        self.failure = Some(error.to_string());
        self.state = State::Failed(error);
    }

    /// Fails if the session can carry no more data. The caller should then send the result of
    /// [`Session::take_output`], which ends with an alert for the other side, and must close the connection.
    pub fn check_failure(&self) -> Result<(), TlsError> {
        match &self.state {
            State::Failed(error) => Err(error.clone()),
            State::Open | State::Closed => Ok(()),
        }
    }

    /// Queues plaintext for [`Session::take_output`]. If it cannot be encrypted, [`Session::check_failure`] says why.
    pub fn send(&mut self, plaintext: &[u8]) {
        if self.unsent.len() + plaintext.len() < RECORD_BYTES {
            self.unsent.extend_from_slice(plaintext);
        } else {
            self.encrypt(plaintext);
        }
    }

    /// Bytes of queued plaintext.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent.len() + self.encrypted_bytes
    }

    /// Tells the other side that no data follows the queued plaintext.
    pub(crate) fn close(&mut self) {
        self.encrypt(&[]);
        self.connection.send_close_notify();
        self.state = State::Closed;
    }

    /// Encrypted bytes for the socket.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.encrypt(&[]);
        // An idle connection keeps no buffer.
        self.unsent.shrink_to_fit();
        self.encrypted_bytes = 0;
        let mut output = Vec::new();
        while self.connection.wants_write() {
            self.connection.write_tls(&mut output).expect("writing to a vector cannot fail");
        }
        output
    }

    /// Encrypts the queued plaintext, and then `more`. During the handshake both stay in `unsent`, so that they still
    /// count as queued.
    fn encrypt(&mut self, more: &[u8]) {
        let length = self.unsent.len() + more.len();
        if !matches!(self.state, State::Open) {
            self.unsent.clear();
        } else if self.connection.is_handshaking() {
            self.unsent.extend_from_slice(more);
        } else if length > 0 {
            let written = self.connection.writer().write_vectored(&[IoSlice::new(&self.unsent), IoSlice::new(more)]);
            self.unsent.clear();
            // Without a buffer limit or an earlier error, `rustls` takes everything unless its keys are used up. With
            // AES-GCM, that happens after 2^24 records. TLS 1.3 renews its keys in time.
            if written.is_ok_and(|written| written == length) {
                self.encrypted_bytes += length;
            } else {
                let reason = "the connection has used up its keys, which TLS 1.2 cannot renew";
                self.fail(TlsError::Other(reason.to_owned()));
            }
        }
    }
}

fn parse_chain(chain: &[CertificateDer<'_>]) -> Vec<Certificate> {
    chain.iter().filter_map(Certificate::parse).collect()
}

/// The earliest expiry time in `chain` at or after the Unix time `from`, or 0 if there is none.
fn next_expiry(chain: &[Certificate], from: u64) -> u64 {
    let expiries = chain.iter().map(|certificate| certificate.not_after);
    expiries.filter(|expiry| *expiry >= from).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::provider::provider;
    use rustls::ClientConfig;

    #[test]
    fn failed_handshake_is_reported_once() {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let config = builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        let mut session = Session::new(super::super::connect(config.into(), "h:1").unwrap().into(), Side::Client);
        let has_reported = [(); 2].map(|()| {
            assert!(session.receive(b"this is no TLS", |_| {}).is_err());
            session.take_handshake_failure().is_some()
        });
        assert_eq!(has_reported, [true, false]);
    }
}
