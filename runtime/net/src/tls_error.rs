//! The error of a TLS session. It also exists without the feature `tls`, so that callers need no `cfg`.

/// Why a TLS session has failed. "It" is the other side.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TlsError {
    #[error("it requires a client certificate")]
    CertificateRequired,
    /// The text explains the failure to an operator.
    #[error("{0}")]
    Other(String),
}
