//! Stands in for the module `tls` when the feature `tls` is off. Its types cannot be instantiated.

#[derive(Debug)]
pub enum Certificates {}

impl Certificates {
    pub(crate) fn accepts_plaintext(&self) -> bool {
        match *self {}
    }

    pub fn session(&self) -> std::io::Result<Session> {
        match *self {}
    }
}

/// The TLS settings of a client. This build has no TLS, so the type has no values. Enable the feature `tls` to use it.
#[derive(Clone, Debug)]
pub enum ClientTls {}

impl ClientTls {
    /// Begins the client's side of a TLS connection. It can never be called in a build without the feature `tls`.
    pub fn session(&self, _: &str) -> std::io::Result<Session> {
        match *self {}
    }
}

#[derive(Debug)]
pub enum Session {}

impl Session {
    pub fn is_handshaking(&self) -> bool {
        match *self {}
    }

    pub(crate) fn has_received_data(&self) -> bool {
        match *self {}
    }

    pub fn receive(&mut self, _: &[u8], _: impl FnMut(&[u8])) -> Result<(), crate::tls_error::TlsError> {
        match *self {}
    }

    pub fn check_failure(&self) -> Result<(), crate::tls_error::TlsError> {
        match *self {}
    }

    pub fn send(&mut self, _: &[u8]) {}

    pub(crate) fn unsent(&self) -> usize {
        match *self {}
    }

    pub(crate) fn close(&mut self) {}

    pub fn take_output(&mut self) -> Vec<u8> {
        match *self {}
    }
}
