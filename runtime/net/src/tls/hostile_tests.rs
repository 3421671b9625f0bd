//! Tests of what a hostile client or server can achieve with its certificates and records. `cli/ios/compat/chains/` has
//! many more chains, and compares the verdicts with those of etcd.

use super::*;
use crate::clock::thread_cpu_time;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
    NameConstraints, SanType, date_time_ymd,
};
use rustls::{ClientConnection, ServerConnection};
use std::{fs, io::Write};

type Issued = CertifiedIssuer<'static, KeyPair>;

const TOO_MUCH_WORK: &str = "takes too much work";

fn leaf_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = leaf_params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn self_signed(params: CertificateParams) -> Issued {
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap()
}

fn issue(params: CertificateParams, issuer: &Issuer<'_, KeyPair>) -> Issued {
    CertifiedIssuer::signed_by(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), issuer).unwrap()
}

/// The files of two parties. The verifier trusts the given certificates, and the other party presents the given chain.
struct Parties {
    directory: tempfile::TempDir,
}

impl Parties {
    fn new(trusted: &[&Issued], chain: &[&Issued]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| fs::write(directory.path().join(name), text).unwrap();
        let verifier = self_signed(leaf_params("verifier"));
        write("verifier.crt", verifier.pem());
        write("verifier.key", verifier.key().serialize_pem());
        write("verifier.ca", trusted.iter().map(|certificate| certificate.pem()).collect());
        write("other.crt", chain.iter().map(|certificate| certificate.pem()).collect());
        write("other.key", chain[0].key().serialize_pem());
        Self { directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn verifier(&self, peers: Option<PeerRules>) -> Certificates {
        let settings = TlsSettings {
            certificate: self.path("verifier.crt"),
            key: self.path("verifier.key"),
            ca: Some(self.path("verifier.ca")),
            peers,
            ..TlsSettings::default()
        };
        Certificates::watch(settings, None).unwrap()
    }

    fn other_as_client(&self, alpn: &[u8]) -> ClientConnection {
        let certificate = self.path("other.crt");
        let key = self.path("other.key");
        let config = client_config(&self.path("verifier.crt"), Some((&certificate, &key)), alpn).unwrap();
        connect(Arc::new(config), "localhost:1").unwrap()
    }

    fn other_as_server(&self) -> ServerConnection {
        let settings =
            TlsSettings { certificate: self.path("other.crt"), key: self.path("other.key"), ..TlsSettings::default() };
        let mut config = (*settings.load(&settings.read().unwrap()).unwrap().config).clone();
        config.alpn_protocols.clear();
        ServerConnection::new(Arc::new(config)).unwrap()
    }

    /// The session of a client port after its handshake, and the client.
    fn connected(&self) -> (Session, rustls::Connection) {
        let mut session = self.verifier(None).session().unwrap();
        let mut client = self.other_as_client(NATIVE_ALPN).into();
        exchange(&mut session, &mut client).unwrap();
        (session, client)
    }

    /// The verdicts of a client port, a peer port, a member that dials, and the native client.
    fn verdicts(&self) -> [Result<(), String>; 4] {
        let peer = self.verifier(Some(PeerRules::default()));
        let client = ClientTls::new(self.path("verifier.ca")).unwrap();
        let handshakes: [(_, rustls::Connection); 4] = [
            (self.verifier(None).session(), self.other_as_client(NATIVE_ALPN).into()),
            (peer.session(), self.other_as_client(peers::PEER_ALPN).into()),
            (peer.session_to("localhost:1"), self.other_as_server().into()),
            (client.session("localhost:1"), self.other_as_server().into()),
        ];
        handshakes.map(|(session, mut other)| {
            let mut session = session.unwrap();
            exchange(&mut session, &mut other)?;
            assert!(!session.is_handshaking());
            Ok(())
        })
    }

    #[track_caller]
    fn assert_accepted(&self) {
        assert_eq!(self.verdicts(), [Ok(()), Ok(()), Ok(()), Ok(())]);
    }

    #[track_caller]
    fn assert_rejected(&self, reason: &str) {
        let verdicts = self.verdicts();
        let has_reason = |verdict: &Result<(), String>| verdict.as_ref().is_err_and(|error| error.contains(reason));
        assert!(verdicts.iter().all(has_reason), "{verdicts:?}");
    }
}

/// Passes bytes in both directions until neither side has any to send. Fails if `session` does.
fn exchange(session: &mut Session, other: &mut rustls::Connection) -> Result<(), String> {
    loop {
        let output = session.take_output();
        let mut unread = &output[..];
        while !unread.is_empty() {
            other.read_tls(&mut unread).unwrap();
            other.process_new_packets().unwrap();
        }
        if !other.wants_write() {
            return Ok(());
        }
        let mut input = Vec::new();
        other.write_tls(&mut input).unwrap();
        session.receive(&input, |_| {}).map_err(|error| error.to_string())?;
    }
}

#[test]
fn a_trusted_certificate_that_is_not_an_authority_is_trusted_only_as_itself() {
    for is_ca in [IsCa::ExplicitNoCa, IsCa::NoCa] {
        let mut params = leaf_params("eve");
        params.is_ca = is_ca;
        let eve = self_signed(params);
        Parties::new(&[&eve], &[&eve]).assert_accepted();
        let forged = issue(leaf_params("root"), &eve);
        Parties::new(&[&eve], &[&forged]).assert_rejected("is not an authority");
        Parties::new(&[&eve], &[&forged, &eve]).assert_rejected("is not an authority");
    }
}

/// `openssl req -x509` makes a self-signed certificate with `CA:true`, which `rustls` by itself rejects as a leaf.
#[test]
fn a_trusted_self_signed_authority_is_accepted_as_exactly_that_certificate() {
    let trusted = self_signed(authority_params("minio"));
    Parties::new(&[&trusted], &[&trusted]).assert_accepted();

    let namesake = self_signed(authority_params("minio"));
    let same_key = KeyPair::from_pem(&trusted.key().serialize_pem()).unwrap();
    let mut params = authority_params("minio");
    params.not_after = date_time_ymd(2999, 1, 1);
    let reissued = CertifiedIssuer::self_signed(params, same_key).unwrap();
    for other in [namesake, reissued] {
        Parties::new(&[&trusted], &[&other]).assert_rejected("is not itself in the file of trusted certificates");
    }
}

#[test]
fn the_client_of_s3_checks_the_name_and_the_dates_of_a_trusted_self_signed_certificate() {
    let verdict = |trusted: &Issued, presented: &Issued, address: &str| {
        let client = connect(Arc::new(web_client_config(&[trusted.der().clone()])), address).unwrap();
        let mut session = Session::new(client.into(), verify::Side::Client);
        exchange(&mut session, &mut Parties::new(&[], &[presented]).other_as_server().into())?;
        assert!(!session.is_handshaking());
        Ok::<(), String>(())
    };
    let trusted = self_signed(authority_params("minio"));
    assert_eq!(verdict(&trusted, &trusted, "localhost:1"), Ok(()));
    let namesake = self_signed(authority_params("minio"));
    let mut params = authority_params("minio");
    params.not_after = date_time_ymd(2001, 1, 1);
    let expired = self_signed(params);
    for (result, reason) in [
        (verdict(&trusted, &trusted, "other.example:1"), "other.example"),
        (verdict(&trusted, &namesake, "localhost:1"), "is not itself in the file"),
        (verdict(&expired, &expired, "localhost:1"), "expired"),
    ] {
        assert!(result.as_ref().is_err_and(|error| error.contains(reason)), "{result:?}");
    }
}

#[test]
fn repeated_intermediate_certificates_cost_little() {
    let mut authorities = vec![self_signed(authority_params("untrusted"))];
    for level in 0..6 {
        authorities.push(issue(authority_params(&level.to_string()), &authorities[level]));
    }
    let leaf = issue(leaf_params("leaf"), &authorities[6]);
    let trusted = self_signed(authority_params("trusted"));
    let cpu_time = |copies: usize| {
        let mut chain = vec![&leaf];
        for authority in &authorities[1..] {
            chain.extend(vec![authority; copies]);
        }
        let parties = Parties::new(&[&trusted], &chain);
        let started_at = thread_cpu_time();
        parties.assert_rejected("issuer");
        thread_cpu_time().0 - started_at.0
    };
    let single = cpu_time(1);
    let repeated = cpu_time(4);
    assert!(repeated < 10 * single, "{repeated} ns, against {single} ns");
}

#[test]
fn the_search_among_intermediate_certificates_with_one_name_is_bounded() {
    let untrusted = self_signed(authority_params("same"));
    let intermediates: Vec<_> = (0..7).map(|_| issue(authority_params("same"), &untrusted)).collect();
    let leaf = issue(leaf_params("leaf"), &untrusted);
    let chain: Vec<_> = [&leaf].into_iter().chain(&intermediates).collect();
    Parties::new(&[&self_signed(authority_params("trusted"))], &chain).assert_rejected(TOO_MUCH_WORK);
}

#[test]
fn expensive_signatures_are_bounded() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let trusted = CertifiedIssuer::self_signed(authority_params("trusted"), key).unwrap();
    let impostor = self_signed(authority_params("trusted"));
    let intermediates: Vec<_> = (0..20).map(|_| issue(authority_params("intermediate"), &impostor)).collect();
    let leaf = issue(leaf_params("leaf"), &intermediates[0]);
    let chain: Vec<_> = [&leaf].into_iter().chain(&intermediates).collect();
    Parties::new(&[&trusted], &chain).assert_rejected(TOO_MUCH_WORK);
}

#[test]
fn comparisons_with_name_constraints_are_bounded() {
    let parties = |count: usize| {
        let excluded_subtrees = (0..count).map(|number| GeneralSubtree::DnsName(format!("x{number}"))).collect();
        let mut params = authority_params("constrained");
        params.name_constraints = Some(NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees });
        let authority = self_signed(params);
        let mut params = leaf_params("leaf");
        params.subject_alt_names = vec![params.subject_alt_names[0].clone(); count];
        Parties::new(&[&authority], &[&issue(params, &authority)])
    };
    parties(50).assert_accepted();
    parties(200).assert_rejected(TOO_MUCH_WORK);
}

#[test]
fn a_malformed_uri_is_rejected_although_a_trusted_authority_has_signed_it() {
    let authority = self_signed(authority_params("authority"));
    let parties = |uri: &str| {
        let mut params = leaf_params("leaf");
        params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
        Parties::new(&[&authority], &[&issue(params, &authority)])
    };
    parties("spiffe://a.b/x").assert_accepted();
    parties("spiffe://a..b/x").assert_rejected("has a malformed extension");
}

#[test]
fn an_intermediate_authority_certifies_only_the_mail_addresses_that_it_is_permitted() {
    let root = self_signed(authority_params("root"));
    let mut params = authority_params("constrained");
    let permitted_subtrees = vec![GeneralSubtree::Rfc822Name("a.example".to_owned())];
    params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    let intermediate = issue(params, &root);
    let parties = |address: &str| {
        let mut params = leaf_params("leaf");
        params.subject_alt_names.push(SanType::Rfc822Name(address.try_into().unwrap()));
        Parties::new(&[&root], &[&issue(params, &intermediate), &intermediate])
    };
    parties("x@a.example").assert_accepted();
    parties("x@b.example").assert_rejected("may not certify");
}

#[test]
fn the_issuer_is_found_among_many_trusted_authorities_with_one_name() {
    let authorities: Vec<_> = (0..150).map(|_| self_signed(authority_params("same"))).collect();
    let leaf = issue(leaf_params("leaf"), &authorities[149]);
    Parties::new(&Vec::from_iter(&authorities), &[&leaf]).assert_accepted();
}

#[test]
fn a_cross_signed_chain_is_accepted_under_either_root() {
    let old_root = self_signed(authority_params("old"));
    let new_root = self_signed(authority_params("new"));
    let new_key = KeyPair::from_pem(&new_root.key().serialize_pem()).unwrap();
    let cross_signed = CertifiedIssuer::signed_by(authority_params("new"), new_key, &old_root).unwrap();
    let intermediate = issue(authority_params("intermediate"), &new_root);
    let leaf = issue(leaf_params("leaf"), &intermediate);
    for root in [&old_root, &new_root] {
        Parties::new(&[root], &[&leaf, &new_root, &old_root, &cross_signed, &intermediate]).assert_accepted();
    }
}

#[test]
fn a_connection_fails_its_recheck_when_its_authority_expires() {
    let mut params = authority_params("authority");
    params.not_after = date_time_ymd(2100, 1, 1);
    let expiry = params.not_after.unix_timestamp().cast_unsigned();
    let authority = self_signed(params);
    let (mut session, _) = Parties::new(&[&authority], &[&issue(leaf_params("leaf"), &authority)]).connected();
    assert!(!session.needs_check(expiry));
    assert!(session.needs_check(expiry + 1));
    assert!(session.recheck_certificate(expiry + 1).unwrap_err().contains("\"authority\", which has expired"));
}

#[test]
fn key_updates_are_accepted_only_in_proportion_to_data() {
    let client_certificate = self_signed(leaf_params("client"));
    let parties = Parties::new(&[&client_certificate], &[&client_certificate]);
    let update_keys = |data_records_per_update: usize| {
        let (mut session, mut client) = parties.connected();
        for _ in 0..300 {
            client.refresh_traffic_keys().unwrap();
            for _ in 0..data_records_per_update {
                client.writer().write_all(b"x").unwrap();
            }
            exchange(&mut session, &mut client)?;
        }
        Ok::<(), String>(())
    };
    assert_eq!(update_keys(64), Ok(()));
    assert!(update_keys(1).unwrap_err().contains("too many TLS records without data"));
}
