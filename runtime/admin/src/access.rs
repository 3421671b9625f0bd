//! Hints for a user whose connection a member rejects because of TLS or missing permissions.

use iosdb_engine_client::{MemberError, TlsError};

/// The hint for a client without TLS at a member that requires it.
pub const TLS_HINT: &str = "for a member with TLS, pass its CA with --cacert, and a certificate with --cert and \
    --cert-key. The corresponding environment variables are IOS_CACERT, IOS_CERT and IOS_CERT_KEY";

/// The hint for certificates that have expired, or will soon.
pub const RENEWAL_HINT: &str = "run `ios tls renew` on the machine that has the directory tls/authority, and copy the \
    files that the command lists. If you use another CA, get new certificates from that CA instead. Renewal works \
    while the cluster is down, and the members need no restart";

/// The hint for the error that a password would be sent in plaintext.
pub const PLAINTEXT_HINT: &str = "pass the CA of the members with --cacert. If they have no TLS, and you trust the \
    network, add --plaintext-password, or set IOS_PLAINTEXT_PASSWORD=true";

/// The hint for a denied status or report request.
const DENIAL_HINT: &str = "log in as a user with the role ios:monitor. To log in, set IOS_USER and IOS_PASSWORD, or \
    set IOS_CERT and IOS_CERT_KEY to a client certificate and its key";

/// A hint for the user, if `error` is a TLS or authorization failure. Such an error does not mean that the member is
/// down.
pub fn access_hint(error: &MemberError) -> Option<&'static str> {
    match error {
        MemberError::Tls(error) => Some(tls_hint(error)),
        MemberError::TlsRequired => Some(TLS_HINT),
        MemberError::PasswordNeedsTls => Some(PLAINTEXT_HINT),
        _ => error.is_denial().then_some(DENIAL_HINT),
    }
}

fn tls_hint(error: &TlsError) -> &'static str {
    match error {
        TlsError::CertificateRequired => {
            "pass a certificate with --cert and --cert-key, or IOS_CERT and IOS_CERT_KEY. See `ios tls issue --help`"
        }
        TlsError::Plaintext => {
            "the member does not use TLS, so omit --cacert, --cert and --cert-key, and unset IOS_CACERT, IOS_CERT and \
             IOS_CERT_KEY"
        }
        TlsError::WrongPort => "pass the client address of a member with --endpoints",
        TlsError::ServerIssuer => {
            "set --cacert or IOS_CACERT to the current CA of this cluster, such as tls/trust/ca.crt"
        }
        TlsError::ServerExpired(_) => RENEWAL_HINT,
        TlsError::ServerNotValidYet(_) => {
            "check the clock of this machine, and the clock of the machine that issued the certificate"
        }
        TlsError::ServerName(_) => {
            "connect to one of these names. To add another name to the certificates, run `ios tls renew --host NAME` \
             on the machine that has the directory tls/authority, and copy the new files to the members"
        }
        TlsError::ClientDates => {
            "run `ios tls renew USER` on the machine that has tls/authority, and copy the user's new certificate and \
             key here. If the certificate is new, check the member's clock"
        }
        TlsError::ClientRevoked => {
            "if the user is to have access again, run `ios tls issue USER` on the machine that has tls/authority, and \
             copy the new certificate and key here"
        }
        TlsError::ClientIssuer => {
            "use a certificate from a CA that the member trusts (client_ca or --trusted-ca-file), followed by any \
             intermediate certificates. To create a certificate, run `ios tls issue USER` in the directory of this \
             cluster"
        }
        TlsError::ClientUnsuitable => {
            "set --cert and --cert-key to the files of a user, such as those in tls/users. The certificate of a \
             member or of a CA does not work for a client. The member's log says what is wrong with the certificate"
        }
        TlsError::Other(_) => "read the member's log, and check the certificate and key files in its TLS settings",
    }
}
