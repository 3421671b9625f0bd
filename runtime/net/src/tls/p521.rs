//! ECDSA on the curve P-521, which `ring` lacks and etcd accepts.

use p521::{
    SecretKey,
    ecdsa::{self, Signature, VerifyingKey, signature::Signer as _, signature::hazmat::PrehashVerifier},
    elliptic_curve::sec1::ToSec1Point,
    pkcs8::DecodePrivateKey,
};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{
        AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
        alg_id,
    },
    sign::{Signer, SigningKey, public_key_to_spki},
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::sync::Arc;

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

static SHA256: P521 = P521 { id: alg_id::ECDSA_SHA256, hash: |message| Sha256::digest(message).to_vec() };
static SHA384: P521 = P521 { id: alg_id::ECDSA_SHA384, hash: |message| Sha384::digest(message).to_vec() };
static SHA512: P521 = P521 { id: alg_id::ECDSA_SHA512, hash: |message| Sha512::digest(message).to_vec() };

pub(super) fn added_to(mut provider: CryptoProvider) -> CryptoProvider {
    let WebPkiSupportedAlgorithms { all, mapping } = provider.signature_verification_algorithms;
    let extend = |known: Algorithms, more: &[&'static dyn SignatureVerificationAlgorithm]| -> Algorithms {
        [known, more].concat().leak()
    };
    // In TLS 1.2 a signature scheme specifies only the hash, not the curve. So the schemes named after P-256 and P-384
    // must accept P-521 keys too. TLS 1.3 is not affected: it uses only the first algorithm listed for a scheme.
    let mapping = mapping.iter().map(|(scheme, known)| match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => (*scheme, extend(known, &[&SHA256])),
        SignatureScheme::ECDSA_NISTP384_SHA384 => (*scheme, extend(known, &[&SHA384])),
        _ => (*scheme, *known),
    });
    let mapping = mapping.chain([(SignatureScheme::ECDSA_NISTP521_SHA512, extend(&[], &[&SHA512]))]);
    let all = extend(all, &[&SHA256, &SHA384, &SHA512]);
    let mapping = mapping.collect::<Vec<_>>().leak();
    provider.signature_verification_algorithms = WebPkiSupportedAlgorithms { all, mapping };
    provider
}

/// Loads a P-521 private key. Returns `None` for a key of another kind.
pub(super) fn signing_key(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let key = match key {
        PrivateKeyDer::Pkcs8(key) => SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok()?,
        PrivateKeyDer::Sec1(key) => SecretKey::from_sec1_der(key.secret_sec1_der()).ok()?,
        _ => return None,
    };
    Some(Arc::new(P521Key(key)))
}

/// Verifies P-521 signatures that use one particular hash function.
#[derive(Debug)]
struct P521 {
    id: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = (self.hash)(message);
        let verify = || VerifyingKey::from_sec1_bytes(key)?.verify_prehash(&hash, &Signature::from_der(signature)?);
        verify().map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

#[derive(Clone, Debug)]
struct P521Key(SecretKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.public_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = ecdsa::SigningKey::from(&self.0);
        let signature: Signature = key.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
