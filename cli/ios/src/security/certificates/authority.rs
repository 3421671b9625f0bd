//! A directory with two certificate authorities, and everything that they have issued.
//!
//! ```text
//! authority/   ca.key, peer-ca.key, the lists of issued and of revoked certificates, SERIAL.crt. No member needs it
//! trust/       ca.crt, peer-ca.crt, revoked.crl. Every member needs it; clients need ca.crt
//! n0/ ...      member.crt, member.key, peer.crt, peer.key. Only that member needs it
//! users/       NAME.crt, NAME.key
//! ```
//! No certificate serves two purposes. `member.crt` is valid only for server authentication, and `peer.crt` comes from
//! a separate CA. So a removed member cannot act as a client, and a client cannot act as a member.

use crate::{
    exit::{CommandError, Exit},
    options::parse_node_id,
};
use iosdb_backup::durable;
use iosdb_config::MemberConfig;
use iosdb_core::{NodeId, message::is_wildcard};
use iosdb_net::{clock::unix_seconds, names::host_of, random, tls::PemEntry};
use iosdb_server::GuardedPath;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth},
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustix::fs::{AtFlags, Mode, OFlags, openat, renameat, unlinkat};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

/// The names of the two CAs: one for clients and client ports, and one for peer links.
const CLIENT_CA: &str = "ca";
const PEER_CA: &str = "peer-ca";
/// The lists of issued and of revoked certificates. Each has one line `SERIAL AUTHORITY NAME` per certificate.
const ISSUED_FILE: &str = "authority/issued";
const REVOKED_FILE: &str = "authority/revoked";
const REVOCATION_LIST_FILE: &str = "trust/revoked.crl";
/// The lifetime of a CA, which is also the maximum lifetime of a certificate.
pub const DAYS_MAX: u32 = 3650;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates are backdated by this much, to tolerate clock skew.
const BACKDATING: Duration = Duration::from_secs(3600);

/// The `[tls]` section of a configuration file, with the paths of the certificates and keys in `directory`.
pub fn tls_table(directory: &Path) -> String {
    let files = [
        ("certificate", "n{id}/member.crt"),
        ("key", "n{id}/member.key"),
        ("client_ca", "trust/ca.crt"),
        ("peer_certificate", "n{id}/peer.crt"),
        ("peer_key", "n{id}/peer.key"),
        ("peer_ca", "trust/peer-ca.crt"),
        ("revoked", "trust/revoked.crl"),
    ];
    let line = |(key, file)| format!("{key} = {}\n", toml::Value::from(directory.join(file).display().to_string()));
    format!("\n[tls]\n{}", files.map(line).concat())
}

/// Whom a certificate is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Owner {
    Member(NodeId),
    User(String),
}

/// The hosts in a member's two certificates.
#[derive(Clone, Default)]
pub struct Hosts {
    pub client: BTreeSet<String>,
    pub peer: BTreeSet<String>,
}

impl Hosts {
    /// The hosts of the member's addresses, and localhost for clients.
    pub fn of(member: &MemberConfig) -> Self {
        let addresses = [&member.client].into_iter().chain(&member.http).chain(&member.etcd);
        let hosts = addresses.filter(|address| !is_wildcard(address)).map(|address| host_of(address));
        let client = hosts.chain(["localhost", "127.0.0.1", "::1"]).map(str::to_owned).collect();
        Self { client, peer: [host_of(&member.peer).to_owned()].into() }
    }

    /// Adds hosts to the certificate for clients. Wildcard hosts are added to the peer certificate too.
    pub fn with_client_hosts(mut self, hosts: impl IntoIterator<Item = String>) -> Self {
        self.client.extend(hosts);
        self.peer.extend(self.client.iter().filter(|host| host.starts_with("*.")).cloned());
        self
    }
}

/// The latest certificates of one owner.
#[derive(Default)]
pub struct IssuedCertificates {
    /// The certificates, each with the name of its file.
    pub certificates: Vec<(String, PemEntry)>,
    pub hosts: Hosts,
    pub days: Option<u32>,
    pub is_revoked: bool,
}

pub struct Authority {
    directory: PathBuf,
    /// Locks the directory, so that concurrent commands do not overwrite each other's updates to the lists.
    _lock: File,
}

impl Authority {
    /// Creates both CAs in `directory`, which must not exist yet.
    pub fn create(directory: &Path) -> Result<Self, CommandError> {
        if directory.exists() {
            let message = format!(
                "{} exists already. To issue new certificates with the certificate authorities in that directory, \
                 use `ios tls renew`. To create new authorities, choose another --dir",
                directory.display()
            );
            return Err(CommandError::new(Exit::Usage, message));
        }
        let private = directory.join("authority");
        let result = durable::create_ancestors(&private).and_then(|()| durable::create_new_directory(&private, 0o700));
        result.map_err(|error| CommandError::system(&format!("make {}", private.display()), error))?;
        let authority = Self::open(directory)?;
        for ca in [CLIENT_CA, PEER_CA] {
            let key = new_key()?;
            authority.write(&format!("authority/{ca}.key"), &key.serialize_pem())?;
            authority.write(&format!("trust/{ca}.crt"), &ca_certificate(ca, &key)?)?;
        }
        authority.write(ISSUED_FILE, "")?;
        authority.write_revoked(&BTreeSet::new())?;
        Ok(authority)
    }

    pub fn open(directory: &Path) -> Result<Self, CommandError> {
        let private = directory.join("authority");
        let lock = GuardedPath::new(&private).and_then(|private| private.open_directory());
        let lock = lock.and_then(|lock| lock.lock().map(|()| lock)).map_err(|error| {
            let hint = "Run this on the machine where `ios tls init` ran, with --dir set to the directory that it made";
            CommandError::new(Exit::Usage, format!("cannot open {}: {error}. {hint}", private.display()))
        })?;
        Ok(Self { directory: directory.to_owned(), _lock: lock })
    }

    /// The latest certificates of every member and user, including revoked ones.
    pub fn latest_certificates(&self) -> Result<BTreeMap<Owner, IssuedCertificates>, CommandError> {
        let issued = self.read(ISSUED_FILE)?;
        let revoked = self.revoked_lines()?;
        let mut latest = BTreeMap::new();
        for line in issued.lines() {
            let [serial, ca, name] = Vec::from_iter(line.splitn(3, ' '))[..] else {
                return Err(CommandError::system(
                    &format!("read {ISSUED_FILE}"),
                    format!("the line {line:?} is corrupted"),
                ));
            };
            latest.insert((name, ca), (serial, line));
        }
        let mut by_owner = BTreeMap::<_, IssuedCertificates>::new();
        for ((name, ca), (serial, line)) in latest {
            let (owner, file) = match parse_node_id(name).ok().filter(|_| name.starts_with('n')) {
                Some(id) if ca == PEER_CA => (Owner::Member(id), format!("{name}/peer.crt")),
                Some(id) => (Owner::Member(id), format!("{name}/member.crt")),
                None => (Owner::User(name.to_owned()), format!("users/{name}.crt")),
            };
            let entry = by_owner.entry(owner).or_default();
            entry.is_revoked |= revoked.contains(line);
            let text = self.read(&format!("authority/{serial}.crt")).or_else(|_| self.read(&file));
            let Some(certificate) = text.ok().and_then(|text| PemEntry::parse(text.as_bytes()).pop()) else {
                if entry.is_revoked {
                    continue;
                }
                let reason =
                    format!("it is lost or corrupted. Run `ios tls revoke {name}`, and issue a new certificate");
                return Err(CommandError::system(&format!("read {}", self.directory.join(file).display()), reason));
            };
            let hosts = if ca == PEER_CA { &mut entry.hosts.peer } else { &mut entry.hosts.client };
            hosts.extend(certificate.hosts.clone());
            entry.days = Some((certificate.expiry.lifetime() / DAY.as_secs()).clamp(1, DAYS_MAX.into()) as u32);
            entry.certificates.push((file, certificate));
        }
        Ok(by_owner)
    }

    /// The lines of [`ISSUED_FILE`] that the revocation list covers. `None` if that list is missing or corrupted.
    fn published_revocations(&self) -> Result<Option<BTreeSet<String>>, CommandError> {
        let lists = PemEntry::parse(self.read(REVOCATION_LIST_FILE).unwrap_or_default().as_bytes());
        let serials = BTreeSet::from_iter(
            lists.iter().flat_map(PemEntry::revoked_numbers).map(|serial| format!("{serial:032x}")),
        );
        let issued = self.read(ISSUED_FILE)?;
        let lines = issued.lines().filter(|line| line.split_once(' ').is_some_and(|parts| serials.contains(parts.0)));
        Ok((lists.len() >= [CLIENT_CA, PEER_CA].len()).then(|| lines.map(str::to_owned).collect()))
    }

    /// The lines of all revoked certificates. This is the union of [`REVOKED_FILE`] and the revocation list, so that
    /// restoring an old copy of one file does not make a revoked certificate valid again.
    fn revoked_lines(&self) -> Result<BTreeSet<String>, CommandError> {
        Ok(self
            .read(REVOKED_FILE)?
            .lines()
            .map(str::to_owned)
            .chain(self.published_revocations()?.unwrap_or_default())
            .collect())
    }

    /// Whether the revocation list covers all revoked certificates. It does not after an interrupted revocation, for
    /// example.
    pub fn is_revocation_list_complete(&self) -> Result<bool, CommandError> {
        Ok(self.published_revocations()? == Some(self.revoked_lines()?))
    }

    /// Renews the CAs and revocation lists that would cause a warning within `days`. Returns whether there were any. A
    /// CA keeps its key and name, so its old and its new certificate accept the same certificates.
    pub fn renew_trust(&self, days: u32) -> Result<bool, CommandError> {
        let horizon = unix_seconds() + (DAY * days).as_secs();
        let mut has_renewed = false;
        let first_expiry =
            |pem: &str| PemEntry::parse(pem.as_bytes()).into_iter().next().map(|description| description.expiry);
        let lasts_long_enough = |pem: &str| first_expiry(pem).is_some_and(|expiry| expiry.warn_after() > horizon);
        for ca in [CLIENT_CA, PEER_CA] {
            let file = format!("trust/{ca}.crt");
            let old = self.read(&file)?;
            let new = ca_certificate(ca, &self.read_ca_key(ca)?)?;
            // The operator may have added other authorities to the file.
            let is_own = |pem: &&str| {
                first_expiry(pem).map(|expiry| expiry.name) == first_expiry(&new).map(|expiry| expiry.name)
            };
            let (own, others): (Vec<_>, Vec<_>) = old.split_inclusive("-----END CERTIFICATE-----").partition(is_own);
            if !own.is_empty() && !own.into_iter().any(lasts_long_enough) {
                self.write(&file, &format!("{new}{}", others.concat().trim_start()))?;
                has_renewed = true;
            }
        }
        if !self.is_revocation_list_complete()? || !lasts_long_enough(&self.read(REVOCATION_LIST_FILE)?) {
            self.write_revoked(&self.revoked_lines()?)?;
            has_renewed = true;
        }
        Ok(has_renewed)
    }

    /// Issues a member's server and peer certificates.
    pub fn issue_member(&self, id: NodeId, hosts: &Hosts, days: u32) -> Result<(), CommandError> {
        let name = id.to_string();
        self.issue(
            &format!("{name}/member"),
            CLIENT_CA,
            leaf_params(&name, &hosts.client, &[ServerAuth], days)?,
            &name,
        )?;
        self.issue(
            &format!("{name}/peer"),
            PEER_CA,
            leaf_params(&name, &hosts.peer, &[ServerAuth, ClientAuth], days)?,
            &name,
        )
    }

    /// Issues a client certificate. Returns [the files](Self::user_tls_files) that the user needs.
    pub fn issue_user(&self, user: &str, days: u32) -> Result<[PathBuf; 3], CommandError> {
        let stem = format!("users/{user}");
        self.issue(&stem, CLIENT_CA, leaf_params(user, &BTreeSet::new(), &[ClientAuth], days)?, user)?;
        Ok(self.user_tls_files(user))
    }

    /// The paths of the CA certificate, the user's certificate and its key.
    pub fn user_tls_files(&self, user: &str) -> [PathBuf; 3] {
        [format!("trust/{CLIENT_CA}.crt"), format!("users/{user}.crt"), format!("users/{user}.key")]
            .map(|file| self.directory.join(file))
    }

    /// Writes `STEM.crt` and `STEM.key`. Records the serial first, so that every certificate on disk can be revoked.
    /// Keeps a copy for renewals, because the files may be moved to their holder.
    fn issue(&self, stem: &str, ca: &str, mut params: CertificateParams, name: &str) -> Result<(), CommandError> {
        let serial = random().map_err(|error| CommandError::system("generate a random number", error))? >> 1;
        params.serial_number = Some(serial_number(serial));
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer(ca)?).map_err(certificate_error)?;
        self.write(&format!("authority/{serial:032x}.crt"), &certificate.pem())?;
        self.write(ISSUED_FILE, &format!("{}{serial:032x} {ca} {name}\n", self.read(ISSUED_FILE)?))?;
        self.write(&format!("{stem}.key"), &key.serialize_pem())?;
        self.write(&format!("{stem}.crt"), &certificate.pem())
    }

    /// Revokes all certificates that were issued for a user or a member so far. Returns how many.
    pub fn revoke(&self, name: &str) -> Result<usize, CommandError> {
        let issued = self.read(ISSUED_FILE)?;
        let mut revoked = self.revoked_lines()?;
        let lines_to_revoke: Vec<&str> =
            issued.lines().filter(|line| line.splitn(3, ' ').nth(2) == Some(name)).collect();
        if lines_to_revoke.is_empty() {
            let message = format!("{} lists no certificate of {name}", self.directory.join(ISSUED_FILE).display());
            return Err(CommandError::new(Exit::Usage, message));
        }
        revoked.extend(lines_to_revoke.iter().copied().map(str::to_owned));
        self.write_revoked(&revoked)?;
        Ok(lines_to_revoke.len())
    }

    /// Writes `lines` to the file [`REVOKED_FILE`]. Also writes them to `trust/revoked.crl`, as one signed CRL per CA.
    fn write_revoked(&self, lines: &BTreeSet<String>) -> Result<(), CommandError> {
        let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_seconds());
        let mut lists = String::new();
        for ca in [CLIENT_CA, PEER_CA] {
            let mut revoked_certs = Vec::new();
            for line in lines.iter().filter(|line| line.split(' ').nth(1) == Some(ca)) {
                let serial = u128::from_str_radix(line.split(' ').next().unwrap_or_default(), 16);
                let serial = serial.map_err(|error| CommandError::system(&format!("read the entry {line}"), error))?;
                let serial_number = serial_number(serial);
                let reason_code = None;
                let invalidity_date = None;
                revoked_certs.push(RevokedCertParams {
                    serial_number,
                    revocation_time: now,
                    reason_code,
                    invalidity_date,
                });
            }
            let list = CertificateRevocationListParams {
                this_update: now - BACKDATING,
                next_update: now + DAY * DAYS_MAX,
                crl_number: (unix_seconds() + lines.len() as u64).into(),
                issuing_distribution_point: None,
                revoked_certs,
                key_identifier_method: KeyIdMethod::Sha256,
            };
            lists += &list.signed_by(&self.issuer(ca)?).and_then(|list| list.pem()).map_err(certificate_error)?;
        }
        self.write(REVOKED_FILE, &String::from_iter(lines.iter().flat_map(|line| [line.as_str(), "\n"])))?;
        self.write(REVOCATION_LIST_FILE, &lists)
    }

    fn issuer(&self, ca: &str) -> Result<Issuer<'static, KeyPair>, CommandError> {
        self.read_ca_key(ca).map(|key| Issuer::new(ca_params(ca, &key), key))
    }

    fn read_ca_key(&self, ca: &str) -> Result<KeyPair, CommandError> {
        let name = format!("authority/{ca}.key");
        let key = KeyPair::from_pem(&self.read(&name)?);
        key.map_err(|error| CommandError::system(&format!("use {}", self.directory.join(name).display()), error))
    }

    /// Opens the directory of the file `name`, and returns it with the rest of the name. This may run as root on files
    /// that a service owns, so neither a symbolic link nor a name from [`ISSUED_FILE`] may lead out of the directory.
    fn open_parent<'a>(&self, name: &'a str) -> io::Result<(File, &'a str)> {
        let (parent, file) =
            name.split_once('/').filter(|parts| !parts.1.contains('/')).ok_or(io::ErrorKind::InvalidFilename)?;
        let path = self.directory.join(parent);
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let parent = openat(rustix::fs::CWD, &path, flags, Mode::empty()).map_err(|error| open_error(&path, error))?;
        Ok((parent.into(), file))
    }

    fn read(&self, name: &str) -> Result<String, CommandError> {
        let path = self.directory.join(name);
        let text = self.open_parent(name).and_then(|(parent, name)| {
            let file = GuardedPath::at(parent, name.as_ref())?.open(OFlags::NOFOLLOW | OFlags::NONBLOCK);
            io::read_to_string(file.map_err(|error| open_error(&path, error))?)
        });
        text.map_err(|error| CommandError::system(&format!("read {}", path.display()), error))
    }

    /// Replaces a file durably, and atomically because a member may be reading it. Only the owner can read a new key.
    fn write(&self, name: &str, text: &str) -> Result<(), CommandError> {
        let path = self.directory.join(name);
        let mode = Mode::from_raw_mode(if name.ends_with(".key") { 0o600 } else { 0o644 });
        let write = || {
            durable::create_directory(&self.directory.join(name.split('/').next().unwrap_or(name)), 0o777)?;
            let (parent, name) = self.open_parent(name)?;
            let new = format!("{name}.new");
            // Remove a temporary file from an earlier attempt instead of reusing it, because it may be a link, or open
            // in another process. If the removal fails, so does the exclusive creation below.
            _ = unlinkat(&parent, &new, AtFlags::empty());
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file = File::from(openat(&parent, &new, flags, mode)?);
            if let Ok(old) = fs::symlink_metadata(&path)
                && old.is_file()
            {
                copy_owner_and_mode(&old, &file)?;
            }
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            renameat(&parent, &new, &parent, name)?;
            durable::sync_parent(&path)
        };
        write().map_err(|error| CommandError::system(&format!("write {}", path.display()), error))
    }
}

fn open_error(path: &Path, error: impl Into<io::Error>) -> io::Error {
    if !path.is_symlink() {
        return error.into();
    }
    io::Error::other(format!("{} is a symbolic link, which is not followed; move its target there", path.display()))
}

/// Gives a new file the owner and the mode of the file that it replaces, so that a service can still read its keys
/// after root has renewed them. Changes nothing if the owner differs and this process is not root.
fn copy_owner_and_mode(old: &fs::Metadata, new: &File) -> io::Result<()> {
    let created = new.metadata()?;
    let has_other_owner = (old.uid(), old.gid()) != (created.uid(), created.gid());
    if has_other_owner && created.uid() != 0 {
        return Ok(());
    } else if has_other_owner {
        fchown(new, Some(old.uid()), Some(old.gid()))?;
    }
    if old.mode() == created.mode() {
        Ok(())
    } else {
        new.set_permissions(fs::Permissions::from_mode(old.mode() & 0o777))
    }
}

fn ca_certificate(ca: &str, key: &KeyPair) -> Result<String, CommandError> {
    Ok(ca_params(ca, key).self_signed(key).map_err(certificate_error)?.pem())
}

fn certificate_error(error: rcgen::Error) -> CommandError {
    CommandError::system("make a certificate", error)
}

/// Generates a P-256 key. Handshakes with P-384 are many times slower.
fn new_key() -> Result<KeyPair, CommandError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(certificate_error)
}

fn serial_number(serial: u128) -> SerialNumber {
    SerialNumber::from_slice(&serial.to_be_bytes())
}

/// The parameters that all certificates have: the common name `name`, and a validity of `days` from now.
fn base_params(name: &str, days: u32) -> CertificateParams {
    let mut params = CertificateParams::default();
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_seconds());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = now - BACKDATING;
    params.not_after = now + DAY * days;
    params
}

/// The parameters of a CA's certificate. The CA's name is derived from its key. So the key alone suffices to issue
/// certificates, and if a file of trusted CAs holds both an old and a new CA, the two have different names.
fn ca_params(ca: &str, key: &KeyPair) -> CertificateParams {
    let suffix = hex::encode(Vec::from_iter(key.public_key_raw().iter().copied().rev().take(6)));
    let mut params = base_params(&format!("Ios {ca} {suffix}"), DAYS_MAX);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// The parameters of a certificate for a member or a user.
fn leaf_params(
    name: &str,
    hosts: &BTreeSet<String>,
    usages: &[ExtendedKeyUsagePurpose],
    days: u32,
) -> Result<CertificateParams, CommandError> {
    let mut params = base_params(name, days);
    let hosts = Vec::from_iter(hosts.iter().cloned());
    params.subject_alt_names = CertificateParams::new(hosts).map_err(certificate_error)?.subject_alt_names;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages.to_vec();
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_authorities_are_never_replaced() {
        let root = tempfile::tempdir().unwrap();
        let key = || fs::read(root.path().join("tls/authority/ca.key")).unwrap();
        assert!(Authority::create(&root.path().join("tls")).is_ok());
        let first_key = key();
        for path in ["tls", "missing/../tls"] {
            assert!(Authority::create(&root.path().join(path)).is_err() && key() == first_key, "{path}");
        }
    }
}
