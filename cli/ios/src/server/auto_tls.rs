//! The self-signed certificates of `--auto-tls` and `--peer-auto-tls`.

use iosdb_net::{clock::unix_seconds, tls::GeneratedPair};
use iosdb_server::{GuardedPath, MemberDirectory};
use iosdb_store_server::etcd::AutoTls;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, date_time_ymd};
use rustix::fs::OFlags;
use std::{collections::BTreeSet, io, path::Path, time::Duration};

/// Where etcd keeps these files in the data directory. Clients may have been told to find the certificate there.
const DIRECTORY: [&str; 2] = ["fixtures", "client"];
const FILES: [&str; 2] = ["cert.pem", "key.pem"];
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The maximum lifetime, which keeps the expiry within the dates that a certificate can represent.
const YEARS_MAX: u32 = 1000;

/// Returns a self-signed certificate and its key. The certificate for clients is stored and reused while it is valid,
/// so that they can pin it. The one for peers is generated anew, because nobody verifies it.
pub fn load_or_generate(data: &Path, wanted: AutoTls) -> Result<GeneratedPair, String> {
    let AutoTls::Clients { hosts, years } = wanted else { return generate_for_peers() };
    let dir = data.join(DIRECTORY.join("/"));
    let read = |name| io::read_to_string(GuardedPath::below(data, &dir.join(name))?.open(OFlags::RDONLY)?);
    if let [Ok(certificate), Ok(key)] = FILES.map(read)
        && let stored = (GeneratedPair { certificate, key })
        && stored.is_usable(unix_seconds())
    {
        return Ok(stored);
    }
    let new = generate(hosts, years)?;
    let files = [(FILES[0], &new.certificate[..]), (FILES[1], &new.key[..])];
    MemberDirectory::create(data)
        .and_then(|directory| directory.write_beside_member(&DIRECTORY, &files))
        .map_err(|error| error.to_string())?;
    tracing::info!(certificate = %dir.join(FILES[0]).display(), "made a self-signed certificate for clients");
    Ok(new)
}

pub fn generate_for_peers() -> Result<GeneratedPair, String> {
    generate(Vec::new(), YEARS_MAX)
}

fn generate(hosts: Vec<String>, years: u32) -> Result<GeneratedPair, String> {
    let hosts: BTreeSet<_> = hosts.into_iter().chain(["localhost", "127.0.0.1", "::1"].map(String::from)).collect();
    let sign = || {
        let mut params = CertificateParams::new(Vec::from_iter(hosts))?;
        let key = KeyPair::generate()?;
        let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_seconds());
        params.not_before = now - DAY;
        params.not_after = now + DAY * 365 * years.min(YEARS_MAX);
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "Ios");
        Ok(GeneratedPair { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    };
    sign().map_err(|error: rcgen::Error| format!("cannot make a certificate: {error}"))
}
