//! Client-side TLS for `ios`: the command-line options, and the certificates loaded from them.
//!
//! [`load_certificates`] stores the certificates globally, so that every client connection of the process uses them,
//! including connections after a redirect.

use crate::{
    exit::{CommandError, Exit},
    process::output::print_notice,
};
use clap::Args;
use iosdb_client::{Tls, driver::Target};
use iosdb_core::message::check_address;
use iosdb_net::{clock::unix_seconds, names::Address, tls::PemEntry};
use std::{ffi::OsString, path::PathBuf, sync::OnceLock};

const HTTPS_SCHEME: &str = "https://";

static TLS: OnceLock<Tls> = OnceLock::new();

#[derive(Args, Clone, Debug)]
pub struct TlsOptions {
    /// Connect to members with TLS, and trust the certificate authorities in this file
    #[arg(long, global = true, value_name = "FILE", env = "IOS_CACERT")]
    pub cacert: Option<PathBuf>,
    /// Present this client certificate to the members
    #[arg(long, global = true, value_name = "FILE", env = "IOS_CERT")]
    pub cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, global = true, value_name = "FILE", env = "IOS_CERT_KEY")]
    pub cert_key: Option<PathBuf>,
}

impl TlsOptions {
    /// These options as environment variables. An unset option has an empty value.
    pub fn variables(&self) -> [(&'static str, OsString); 3] {
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        [("IOS_CACERT", &self.cacert), ("IOS_CERT", &self.cert), ("IOS_CERT_KEY", &self.cert_key)]
            .map(|(name, path)| (name, path.as_ref().map(absolute).unwrap_or_default().into()))
    }

    /// Strips `https://` from `endpoints`. Fails if an endpoint uses that scheme but no CA is configured.
    pub fn strip_schemes<'e>(&self, endpoints: impl Iterator<Item = &'e mut String>) -> Result<(), CommandError> {
        for endpoint in endpoints.filter(|endpoint| endpoint.starts_with(HTTPS_SCHEME)) {
            if self.cacert.is_none() {
                let message =
                    format!("{endpoint} needs --cacert FILE, with the CA that issued the member's certificate");
                return Err(CommandError::new(Exit::Usage, message));
            }
            endpoint.drain(..HTTPS_SCHEME.len());
        }
        Ok(())
    }
}

/// Parses a member's client address: `host:port` or `https://host:port`.
pub fn parse_endpoint(text: &str) -> Result<String, String> {
    let address = text.strip_prefix(HTTPS_SCHEME).filter(|rest| !rest.contains('/')).unwrap_or(text);
    check_address(address).map(|()| text.to_owned())
}

/// Loads the certificates that `options` name, for all later connections of this process.
pub fn load_certificates(options: &TlsOptions) -> Result<(), CommandError> {
    let reject = |message: &str| Err(CommandError::new(Exit::Usage, message));
    let tls = match (&options.cacert, &options.cert, &options.cert_key) {
        (None, None, None) => return Ok(()),
        (Some(ca), None, None) => Tls::new(ca),
        (Some(ca), Some(certificate), Some(key)) => Tls::with_certificate(ca, certificate, key),
        (None, ..) => return reject("--cert and --cert-key need --cacert, with the CA of the members"),
        (Some(_), ..) => return reject("a client certificate needs both --cert and --cert-key"),
    };
    TLS.set(tls.map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?)
        .expect("the certificates are loaded only once");
    warn_of_expiry(options);
    Ok(())
}

/// Warns if the client's certificate expires soon, or if all CA certificates do.
fn warn_of_expiry(options: &TlsOptions) {
    let expiries = |path: &PathBuf| PemEntry::read(path).into_iter().flatten().map(|description| description.expiry);
    let client =
        options.cert.as_ref().and_then(|path| Some((path, expiries(path).min_by_key(|expiry| expiry.not_after)?)));
    let ca =
        options.cacert.as_ref().and_then(|path| Some((path, expiries(path).max_by_key(|expiry| expiry.not_after)?)));
    for (path, expiry) in client.into_iter().chain(ca) {
        if let Some(warning) = expiry.warning(unix_seconds()) {
            print_notice(format_args!("warning: {}: {expiry} {warning}; see `ios tls renew --help`", path.display()));
        }
    }
}

/// The certificates of this process. `None` means no TLS.
pub fn tls() -> Option<Tls> {
    TLS.get().cloned()
}

/// A target for this client address, with the TLS settings of this process.
pub fn target_at(address: impl Into<Address>) -> Target {
    Target { address: address.into(), tls: tls() }
}
