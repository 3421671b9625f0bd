//! HTTP clients, with the certificate authorities and the proxy of this machine.

use super::tls::TlsConnector;
use crate::error::S3ConfigError;
use iosdb_net::tls::web_client_config;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, pem::PemObject},
};
use std::{fs, io, sync::Arc, time::Duration};
use ureq::{
    Agent, Proxy,
    http::Uri,
    unversioned::{
        resolver::DefaultResolver,
        transport::{ConnectProxyConnector, Connector, TcpConnector},
    },
};

/// A request fails after this long without progress.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for the metadata service of an instance. It is short, because most machines have no such service, and
/// the user should learn that quickly.
const METADATA_TIMEOUT: Duration = Duration::from_secs(3);

/// The kind of server that a request goes to, which decides about the proxy and the timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    Remote,
    /// The credentials agent on the container's own machine. A proxy could not reach it, and must not see its
    /// responses.
    Container,
    /// The metadata service of an instance, which is never reached through a proxy either.
    Instance,
}

#[derive(Clone, Debug)]
pub struct Network {
    tls: Arc<ClientConfig>,
    has_roots: bool,
    /// The file with the root certificates, or `None` for those of the operating system.
    bundle: Option<String>,
    /// The proxy for `http`, and the proxy for `https`.
    proxies: [Option<String>; 2],
}

impl Network {
    pub fn new(bundle: Option<String>, proxies: [Option<String>; 2]) -> Result<Self, S3ConfigError> {
        let roots = match &bundle {
            Some(path) => read_bundle(path).map_err(|error| S3ConfigError::Bundle { path: path.clone(), error })?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        Ok(Self { tls: Arc::new(web_client_config(&roots)), has_roots: !roots.is_empty(), bundle, proxies })
    }

    /// A client for the server of `uri`.
    pub fn agent(&self, uri: &Uri, route: Route) -> Result<Agent, S3ConfigError> {
        let is_tls = uri.scheme_str() == Some("https");
        if is_tls && !self.has_roots {
            return Err(S3ConfigError::NoAuthorities);
        }
        // A profile may assume its role with the credentials of the machine. Such requests have the route `Remote`, so
        // they are recognized by the link-local addresses of the metadata services.
        let is_metadata = uri.host().is_some_and(|host| host.starts_with("169.254.") || host.starts_with("[fd00:ec2:"));
        // `ureq` is consulted only for `NO_PROXY`. It does not choose the proxy, because it would use the proxy of one
        // scheme for the other too.
        let is_direct =
            route != Route::Remote || is_metadata || Proxy::try_from_env().is_some_and(|proxy| proxy.is_no_proxy(uri));
        let proxy = self.proxies[usize::from(is_tls)].as_deref().filter(|_| !is_direct);
        let proxy = proxy.map(Proxy::new).transpose().map_err(|_| S3ConfigError::Proxy)?;
        let timeout = Some(if route == Route::Instance { METADATA_TIMEOUT } else { TIMEOUT });
        let config = Agent::config_builder()
            .proxy(proxy)
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(timeout)
            .timeout_per_read(timeout)
            .timeout_per_write(timeout);
        let connector =
            ().chain(ConnectProxyConnector::default())
                .chain(TcpConnector::default())
                .chain(TlsConnector(self.tls.clone()));
        Ok(Agent::with_parts(config.build(), connector, DefaultResolver::default()))
    }

    /// The text of the error, with a hint if the certificate of the server is the cause.
    pub fn describe(&self, error: &ureq::Error) -> String {
        let tls = match error {
            ureq::Error::Io(error) => error.get_ref().and_then(|error| error.downcast_ref()),
            _ => None,
        };
        let Some(tls @ rustls::Error::InvalidCertificate(_)) = tls else { return error.to_string() };
        let trusted = self.bundle.as_deref().unwrap_or("this machine");
        format!(
            "{tls}. The server needs a valid certificate for this name, from an authority of {trusted}. \
             AWS_CA_BUNDLE names a file with other authorities"
        )
    }
}

fn read_bundle(path: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = fs::read(path)?;
    let roots = CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?;
    if roots.is_empty() { Err(io::Error::other("the file holds no certificate in PEM")) } else { Ok(roots) }
}
