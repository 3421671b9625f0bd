//! The error of a TLS session. It also exists without the feature `tls`, so that callers need no `cfg`.

/// Why a TLS session has failed. In the messages, "it" is the other side of the connection, usually a member.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TlsError {
    /// The server requires a client certificate, and this client has presented none.
    #[error("it requires a client certificate")]
    CertificateRequired,
    /// The server does not use TLS on this port.
    #[error("it does not speak TLS")]
    Plaintext,
    /// The server uses TLS, but does not offer the native client protocol on this port. It may be a peer port.
    #[error("it is not a client port of Ios")]
    WrongPort,
    /// The server's certificate was not issued by an authority in this client's CA file.
    #[error("the issuer of its certificate is not in this client's CA file")]
    ServerIssuer,
    /// The server's certificate has expired. The text is the time of its expiry, in UTC.
    #[error("its certificate has expired at {0}")]
    ServerExpired(String),
    /// The server's certificate is not valid yet. The text is the start of its validity, in UTC.
    #[error("its certificate is not valid before {0}")]
    ServerNotValidYet(String),
    /// The server's certificate is not valid for the host that the client has connected to. The text lists the names
    /// that it is valid for.
    #[error("{0}")]
    ServerName(String),
    /// The server has rejected this client's certificate, because it has expired or is not valid yet.
    #[error("it rejects this client's certificate, which has expired or is not valid yet")]
    ClientDates,
    /// The server has rejected this client's certificate, because it is revoked.
    #[error("it rejects this client's certificate, which is revoked")]
    ClientRevoked,
    /// The server has rejected this client's certificate, because it does not trust the issuer.
    #[error("it rejects this client's certificate, whose issuer it does not trust")]
    ClientIssuer,
    /// The server has rejected this client's certificate for another reason, such as a wrong key usage. The server's
    /// log names the reason.
    #[error("it rejects this client's certificate, which is not fit for a client")]
    ClientUnsuitable,
    /// Any other failure. The text explains it to an operator.
    #[error("{0}")]
    Other(String),
}
