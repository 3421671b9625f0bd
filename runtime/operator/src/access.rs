//! Advice for a client that a member does not let in.

use iosdb_client::MemberError;

/// The hint for a TLS failure between client and member.
pub const TLS_ADVICE: &str = "for a member with TLS, pass its CA with --cacert, and a certificate with --cert and \
    --cert-key; for a member without TLS, leave these options out. The corresponding environment variables are \
    IOS_CACERT, IOS_CERT and IOS_CERT_KEY";

/// The hint for the error that a password would be sent in plaintext.
pub const PLAINTEXT_ADVICE: &str = "pass the CA of the members with --cacert. If they have no TLS, and you trust the \
    network, add --plaintext-password, or set IOS_PLAINTEXT_PASSWORD=true";

/// The hint for a denied status or report request.
const DENIAL_ADVICE: &str = "log in as a user with the role ios:monitor, or with ios:operator if you are \
    replacing a disk. To log in, set IOS_USER and IOS_PASSWORD, or name a certificate in IOS_CERT and IOS_CERT_KEY";

/// A hint for the user, if `error` is a TLS or authorization failure. Such an error does not mean that the member is
/// down.
pub fn access_advice(error: &MemberError) -> Option<&'static str> {
    match error {
        MemberError::Tls(_) | MemberError::TlsRequired => Some(TLS_ADVICE),
        MemberError::PasswordNeedsTls => Some(PLAINTEXT_ADVICE),
        _ => error.is_denial().then_some(DENIAL_ADVICE),
    }
}
