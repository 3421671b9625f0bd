//! Hints for a user whose connection a member rejects because of TLS or missing permissions.

use iosdb_engine_client::{MemberError, TlsError};

/// The hint for a client without TLS at a member that requires it.
pub const TLS_HINT: &str = "for a member with TLS, pass its CA with --cacert, and a certificate with --cert and \
    --cert-key. The corresponding environment variables are IOS_CACERT, IOS_CERT and IOS_CERT_KEY";

/// The hint for certificates that have expired, or will soon.
pub const RENEWAL_HINT: &str = "run `ios tls renew` on the machine that has tls/authority, and copy the files that \
    it lists; with another CA, get new files from there. That needs no running cluster, and no restart of a member";

/// The hint for the error that a password would be sent in plaintext.
pub const PLAINTEXT_HINT: &str = "pass the CA of the members with --cacert. If they have no TLS, and you trust the \
    network, add --plaintext-password, or set IOS_PLAINTEXT_PASSWORD=true";

/// The hint for a denied status or report request.
const DENIAL_HINT: &str = "log in as a user with the role ios:monitor. To log in, set IOS_USER and \
    IOS_PASSWORD, or name a certificate in IOS_CERT and IOS_CERT_KEY";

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
            "leave out --cacert, --cert and --cert-key, and unset IOS_CACERT, IOS_CERT and IOS_CERT_KEY"
        }
        TlsError::WrongPort => "pass the `client` address of a member with --endpoints",
        TlsError::ServerIssuer => {
            "set --cacert or IOS_CACERT to the current CA of this cluster, such as tls/trust/ca.crt"
        }
        TlsError::ServerExpired(_) => RENEWAL_HINT,
        TlsError::ServerNotValidYet(_) => {
            "check the clocks of this machine and of the one that has made the certificate"
        }
        TlsError::ServerName(_) => {
            "use one of these names, or add yours: run `ios tls renew --host NAME` on the machine that has \
             tls/authority, and copy the members' files"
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
            "use a certificate from an authority in the member's client_ca, followed by any intermediate ones. \
             `ios tls issue USER` makes one in the directory of this cluster"
        }
        TlsError::ClientUnsuitable => {
            "set --cert and --cert-key to the files of a user, as in tls/users, and not to those of a member or an \
             authority. The member's log names the defect"
        }
        TlsError::Other(_) => "see the member's log, and check the files that its table [tls] names",
    }
}
