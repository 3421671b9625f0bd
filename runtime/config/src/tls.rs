//! The `[tls]` table: validates combinations of its settings, and resolves each member's file paths.

use iosdb_core::NodeId;
use iosdb_net::tls::{PeerRules, TlsMode, TlsSettings};
use std::path::{Path, PathBuf};

/// Expands to the member's id in paths, so that all members can share one `ios.toml`.
const ID_PLACEHOLDER: &str = "{id}";

/// The settings in `[tls]`. They are described in `settings.rs`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsTable {
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub client_ca: Option<PathBuf>,
    pub clients: Option<TlsMode>,
    pub peer_certificate: Option<PathBuf>,
    pub peer_key: Option<PathBuf>,
    pub peer_ca: Option<PathBuf>,
    pub peer_names: Option<Vec<String>>,
    pub peers: Option<TlsMode>,
    pub revoked: Option<PathBuf>,
    pub insecure: bool,
    /// The directory of the configuration file. Relative paths are resolved against it.
    pub directory: PathBuf,
}

impl TlsTable {
    /// Rejects a setting that is given without another setting that it needs. The error holds the name of the offending
    /// setting and a message.
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        let certificate = ("certificate", self.certificate.is_some());
        let key = ("key", self.key.is_some());
        let client_ca = ("client_ca", self.client_ca.is_some());
        let peer_certificate = ("peer_certificate", self.peer_certificate.is_some());
        let peer_key = ("peer_key", self.peer_key.is_some());
        let peer_ca = ("peer_ca", self.peer_ca.is_some());
        let needs = [
            (certificate, key),
            (key, certificate),
            (client_ca, certificate),
            (("clients", self.clients.is_some()), certificate),
            (peer_certificate, peer_key),
            (peer_key, peer_ca),
            (peer_ca, peer_certificate),
            (("peer_names", self.peer_names.is_some()), peer_certificate),
            (("peers", self.peers.is_some()), peer_certificate),
            (("revoked", self.revoked.is_some()), ("client_ca or peer_ca", client_ca.1 || peer_ca.1)),
        ];
        match needs.into_iter().find(|((_, is_set), (_, has_needed))| *is_set && !has_needed) {
            Some(((name, _), (needed, _))) => Err((name, format!("{name} in [tls] needs {needed} too"))),
            None => Ok(()),
        }
    }

    fn path(&self, id: NodeId, setting: &Option<PathBuf>) -> Option<PathBuf> {
        let text = setting.as_deref().map(Path::to_string_lossy)?;
        Some(self.directory.join(text.replace(ID_PLACEHOLDER, &id.0.to_string())))
    }

    /// The TLS settings for the client ports of member `id`. `None` means no TLS.
    pub fn for_clients(&self, id: NodeId) -> Option<TlsSettings> {
        Some(TlsSettings {
            mode: self.clients.unwrap_or_default(),
            certificate: self.path(id, &self.certificate)?,
            key: self.path(id, &self.key)?,
            ca: self.path(id, &self.client_ca),
            revoked: self.path(id, &self.revoked),
            unrelated_ca: self.path(id, &self.peer_ca).filter(|_| self.peer_names.is_none()),
            member_names: self.peer_names.clone().unwrap_or_default(),
            ..TlsSettings::default()
        })
    }

    /// The TLS settings for the peer links of member `id`. `None` means no TLS.
    pub fn for_peers(&self, id: NodeId) -> Option<TlsSettings> {
        let names = self.peer_names.clone().unwrap_or_default();
        Some(TlsSettings {
            mode: self.peers.unwrap_or_default(),
            certificate: self.path(id, &self.peer_certificate)?,
            key: self.path(id, &self.peer_key)?,
            ca: self.path(id, &self.peer_ca),
            revoked: self.path(id, &self.revoked),
            unrelated_ca: self.path(id, &self.client_ca).filter(|_| names.is_empty()),
            peers: Some(PeerRules { names, ..PeerRules::default() }),
            ..TlsSettings::default()
        })
    }
}
