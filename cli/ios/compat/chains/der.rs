//! Builds certificates byte by byte, because libraries and `openssl` will not produce most of the hostile ones.

use crate::tools::tool;
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use std::{
    fs,
    rc::Rc,
    sync::atomic::{AtomicU32, Ordering},
};

pub const BOOLEAN: u8 = 0x01;
pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const NULL: u8 = 0x05;
pub const OBJECT_ID: u8 = 0x06;
pub const UTF8_STRING: u8 = 0x0c;
pub const PRINTABLE_STRING: u8 = 0x13;
pub const BMP_STRING: u8 = 0x1e;
const UTC_TIME: u8 = 0x17;
pub const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
/// The tags of the variants of X.509's `GeneralName`.
pub const OTHER_NAME: u8 = 0xa0;
pub const MAIL_ADDRESS: u8 = 0x81;
pub const DNS_NAME: u8 = 0x82;
pub const URI: u8 = 0x86;
pub const IP_ADDRESS: u8 = 0x87;

/// Object identifiers in DER, without tag and length.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
pub const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
pub const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
pub const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
pub const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
pub const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
pub const DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
pub const POLICIES: &[u8] = &[0x55, 0x1d, 32];
pub const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
pub const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
pub const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
pub const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
pub const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
pub const OCSP: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 48, 1];
pub const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];
pub const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
pub const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
pub const UNKNOWN_ID: &[u8] = &[0x2a, 3, 4];
const ECDSA_WITH_SHA1: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1];
const ECDSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
const RSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 11];

const PAST: &str = "000101000000Z";
const RECENT_PAST: &str = "010101000000Z";
const FUTURE: &str = "490101000000Z";
const FAR_FUTURE: &str = "491231000000Z";

/// The servers allow only this common name for peers, and only this host for clients.
pub const ALLOWED_NAME: &str = "member";
pub const ALLOWED_HOST: &str = "member.example";

/// Encodes one DER element: its tag, its length and its content.
pub fn encode(tag: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    let [high, low] = u16::try_from(content.len()).unwrap().to_be_bytes();
    let length = match content.len() {
        0..0x80 => vec![low],
        0x80..0x100 => vec![0x81, low],
        _ => vec![0x82, high, low],
    };
    [&[tag], &length[..], content].concat()
}

pub fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    encode(SEQUENCE, elements.concat())
}

pub enum Key {
    P256(Box<KeyPair>),
    /// A key that `openssl` has generated, in the file `key` of the directory.
    Openssl {
        directory: tempfile::TempDir,
        digest: &'static str,
        algorithm: Vec<u8>,
    },
}

impl Key {
    pub fn rsa(bits: u32, exponent: u64) -> Self {
        let options = format!("RSA -pkeyopt rsa_keygen_bits:{bits} -pkeyopt rsa_keygen_pubexp:{exponent}");
        Self::generate(&options, "-sha256", sequence(&[encode(OBJECT_ID, RSA_WITH_SHA256), encode(NULL, [])]))
    }

    pub fn p521() -> Self {
        Self::generate("EC -pkeyopt ec_paramgen_curve:P-521", "-sha256", algorithm(ECDSA_WITH_SHA256))
    }

    pub fn secp256k1() -> Self {
        Self::generate("EC -pkeyopt ec_paramgen_curve:secp256k1", "-sha256", algorithm(ECDSA_WITH_SHA256))
    }

    pub fn signing_with_sha1() -> Self {
        Self::generate("EC -pkeyopt ec_paramgen_curve:P-256", "-sha1", algorithm(ECDSA_WITH_SHA1))
    }

    fn generate(options: &str, digest: &'static str, algorithm: Vec<u8>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        openssl(&directory, &format!("genpkey -out key -algorithm {options}"));
        Self::Openssl { directory, digest, algorithm }
    }

    pub fn key_pair(&self) -> &KeyPair {
        let Self::P256(pair) = self else { panic!("only authorities have other keys") };
        pair
    }

    fn public_key_info(&self) -> Vec<u8> {
        match self {
            Self::P256(pair) => pair.subject_public_key_info(),
            Self::Openssl { directory, .. } => openssl(directory, "pkey -in key -pubout -outform DER"),
        }
    }

    fn signature_algorithm(&self) -> Vec<u8> {
        match self {
            Self::P256(_) => algorithm(ECDSA_WITH_SHA256),
            Self::Openssl { algorithm, .. } => algorithm.clone(),
        }
    }

    /// Wraps the content of a certificate or of a revocation list with its signature.
    fn sign(&self, content: Vec<u8>) -> Vec<u8> {
        let signature = match self {
            Self::P256(pair) => pair.sign(&content).unwrap(),
            Self::Openssl { directory, digest, .. } => {
                fs::write(directory.path().join("content"), &content).unwrap();
                openssl(directory, &format!("dgst {digest} -sign key content"))
            }
        };
        sequence(&[content, self.signature_algorithm(), encode(BIT_STRING, [&[0], &signature[..]].concat())])
    }
}

fn algorithm(id: &[u8]) -> Vec<u8> {
    sequence(&[encode(OBJECT_ID, id)])
}

fn openssl(directory: &tempfile::TempDir, arguments: &str) -> Vec<u8> {
    let output = tool("openssl").args(arguments.split(' ')).current_dir(directory.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// A certificate that is not signed yet.
#[derive(Clone)]
pub struct Template {
    version: u8,
    serial: Vec<u8>,
    subject: Vec<u8>,
    validity: [&'static str; 2],
    key: Rc<Key>,
    /// The identifier and the encoding of each extension.
    extensions: Vec<(&'static [u8], Vec<u8>)>,
}

#[derive(Clone)]
pub struct Certificate {
    pub der: Vec<u8>,
    pub template: Template,
}

/// A version 3 certificate without extensions, with a new key, and a unique name and serial number.
pub fn blank_template() -> Template {
    static NEXT_SERIAL: AtomicU32 = AtomicU32::new(0x0100_0000);
    let serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
    let template = Template {
        version: 3,
        serial: serial.to_be_bytes().to_vec(),
        subject: Vec::new(),
        validity: [PAST, FAR_FUTURE],
        key: Rc::new(Key::P256(Box::new(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()))),
        extensions: Vec::new(),
    };
    template.named(&serial.to_string())
}

pub fn authority() -> Template {
    blank_template().critical_extension(BASIC_CONSTRAINTS, sequence(&[encode(BOOLEAN, [0xff])]))
}

/// A certificate that both ports accept, if its issuer is trusted.
pub fn leaf() -> Template {
    blank_template().named(ALLOWED_NAME).alternative_names(&[])
}

impl Template {
    pub fn version(self, version: u8) -> Self {
        Self { version, ..self }
    }

    pub fn serial(self, serial: &[u8]) -> Self {
        Self { serial: serial.to_vec(), ..self }
    }

    pub fn key(self, key: Key) -> Self {
        Self { key: Rc::new(key), ..self }
    }

    pub fn expired(self) -> Self {
        Self { validity: [PAST, RECENT_PAST], ..self }
    }

    pub fn not_yet_valid(self) -> Self {
        Self { validity: [FUTURE, FAR_FUTURE], ..self }
    }

    pub fn named(self, name: &str) -> Self {
        self.common_names(&[encode(UTF8_STRING, name)])
    }

    pub fn common_names(self, names: &[Vec<u8>]) -> Self {
        let attribute = |name: &Vec<u8>| encode(SET, sequence(&[encode(OBJECT_ID, COMMON_NAME), name.clone()]));
        Self { subject: sequence(&Vec::from_iter(names.iter().map(attribute))), ..self }
    }

    /// Adds an extension, even if the certificate has it already.
    pub fn append_extension(mut self, id: &'static [u8], value: Vec<u8>) -> Self {
        self.extensions.push((id, sequence(&[encode(OBJECT_ID, id), encode(OCTET_STRING, value)])));
        self
    }

    /// Adds or replaces an extension.
    pub fn extension(mut self, id: &'static [u8], value: Vec<u8>) -> Self {
        self.extensions.retain(|(known, _)| *known != id);
        self.append_extension(id, value)
    }

    /// Adds or replaces an extension, and marks it as critical.
    pub fn critical_extension(mut self, id: &'static [u8], value: Vec<u8>) -> Self {
        self.extensions.retain(|(known, _)| *known != id);
        let fields = [encode(OBJECT_ID, id), encode(BOOLEAN, [0xff]), encode(OCTET_STRING, value)];
        self.extensions.push((id, sequence(&fields)));
        self
    }

    /// Sets the names that the servers require, followed by `more`. etcd requires the address from which a peer
    /// connects.
    pub fn alternative_names(self, more: &[Vec<u8>]) -> Self {
        let required = [encode(DNS_NAME, ALLOWED_HOST), encode(IP_ADDRESS, [127, 0, 0, 1])];
        self.extension(ALTERNATIVE_NAMES, sequence(&[&required, more].concat()))
    }

    pub fn extended_key_usages(self, usages: &[&[u8]]) -> Self {
        self.extension(EXTENDED_KEY_USAGE, sequence(&Vec::from_iter(usages.iter().map(|id| encode(OBJECT_ID, id)))))
    }

    pub fn path_length(self, length: u8) -> Self {
        self.critical_extension(BASIC_CONSTRAINTS, sequence(&[encode(BOOLEAN, [0xff]), encode(INTEGER, [length])]))
    }

    pub fn self_signed(self) -> Certificate {
        Certificate { der: self.encode(&self), template: self }
    }

    pub fn signed_by(self, issuer: &Certificate) -> Certificate {
        Certificate { der: self.encode(&issuer.template), template: self }
    }

    fn encode(&self, issuer: &Self) -> Vec<u8> {
        let mut fields = Vec::new();
        if self.version > 1 {
            fields.push(encode(0xa0, encode(INTEGER, [self.version - 1])));
        }
        fields.push(encode(INTEGER, &self.serial));
        fields.push(issuer.key.signature_algorithm());
        fields.push(issuer.subject.clone());
        fields.push(sequence(&self.validity.map(|time| encode(UTC_TIME, time))));
        fields.push(self.subject.clone());
        fields.push(self.key.public_key_info());
        if self.version == 3 && !self.extensions.is_empty() {
            let extensions: Vec<_> = self.extensions.iter().map(|(_, encoded)| encoded.clone()).collect();
            fields.push(encode(0xa3, sequence(&extensions)));
        }
        issuer.key.sign(sequence(&fields))
    }
}

impl Certificate {
    pub fn key(&self) -> &Key {
        &self.template.key
    }

    /// A revocation list of this authority with the serial numbers of `revoked`.
    pub fn revocation_list(&self, revoked: &[&Self]) -> Vec<u8> {
        let entry = |revoked: &&Self| sequence(&[encode(INTEGER, &revoked.template.serial), encode(UTC_TIME, PAST)]);
        self.key().sign(sequence(&[
            encode(INTEGER, [1]),
            self.key().signature_algorithm(),
            self.template.subject.clone(),
            encode(UTC_TIME, PAST),
            encode(UTC_TIME, FAR_FUTURE),
            sequence(&Vec::from_iter(revoked.iter().map(entry))),
        ]))
    }
}
