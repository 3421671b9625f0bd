//! The error of a TLS session. It also exists without the feature `tls`, so that callers need no `cfg`.

/// Why a TLS session has failed. "It" is the other side.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TlsError {
    #[error("it requires a client certificate")]
    CertificateRequired,
    #[error("it does not speak TLS")]
    Plaintext,
    #[error("it is not a client port of Ios")]
    WrongPort,
    #[error("the issuer of its certificate is not in this client's CA file")]
    ServerIssuer,
    #[error("its certificate has expired at {0}")]
    ServerExpired(String),
    #[error("its certificate is not valid before {0}")]
    ServerNotValidYet(String),
    /// The certificate does not cover the host. The text lists the names that it has.
    #[error("{0}")]
    ServerName(String),
    #[error("it refuses this client's certificate, which has expired or is not valid yet")]
    ClientDates,
    #[error("it refuses this client's certificate, which is revoked")]
    ClientRevoked,
    #[error("it refuses this client's certificate, whose issuer it does not trust")]
    ClientIssuer,
    #[error("it refuses this client's certificate, which is not fit for a client")]
    ClientUnsuitable,
    /// The text explains the failure to an operator.
    #[error("{0}")]
    Other(String),
}
