//! The cryptography for TLS: the algorithms of `ring`, and with the feature `etcd-tls` also the curve P-521.

use rustls::{
    crypto::{CryptoProvider, ring},
    pki_types::PrivateKeyDer,
    sign::SigningKey,
};
use std::sync::{Arc, LazyLock};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[expect(deprecated, reason = "the provider with post-quantum algorithms takes far longer to compile")]
    let provider = ring::default_provider();
    #[cfg(feature = "etcd-tls")]
    let provider = super::p521::added_to(provider);
    Arc::new(provider)
});

/// The names of all cipher suites. Those of TLS 1.3 begin with `TLS13_`; the others have their standard names.
pub fn cipher_suites() -> impl Iterator<Item = &'static str> {
    PROVIDER.cipher_suites.iter().filter_map(|suite| suite.suite().as_str())
}

pub(super) fn provider_without(suites: &[&str]) -> Arc<CryptoProvider> {
    let mut provider = CryptoProvider::clone(&PROVIDER);
    provider.cipher_suites.retain(|suite| suite.suite().as_str().is_some_and(|name| !suites.contains(&name)));
    Arc::new(provider)
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// Loads a private key. Returns `None` if the key is corrupted, or of an unsupported kind.
pub(super) fn signing_key(key: PrivateKeyDer<'static>) -> Option<Arc<dyn SigningKey>> {
    #[cfg(feature = "etcd-tls")]
    if let Some(key) = super::p521::signing_key(&key) {
        return Some(key);
    }
    PROVIDER.key_provider.load_private_key(key).ok()
}
