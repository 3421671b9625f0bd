//! How the load's clients connect to the cluster: its addresses, and with `--deployed` also certificates and passwords.

use iosdb::{EtcdClient, exit::CommandError};
use iosdb_client::{ClientOptions, Credentials, Store, Tls, driver::Driver};
use iosdb_core::Nanos;
use iosdb_gateway::{
    client::CallError,
    messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};
use iosdb_net::tls::client_config;
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The user of most clients. It has a certificate, and a password that never changes.
pub const APP_USER: &str = "app";
pub const APP_PASSWORD: &str = "battery staple";
/// The user of the etcd clients that log in. Its password changes during the run.
pub const TOKEN_USER: &str = "token";
/// The name in the certificate of clients that log in. No user has this name, so the clients' permissions come from
/// their password.
pub const GUEST_CERTIFICATE_NAME: &str = "guest";
/// How long an etcd client waits for a connection to one member, and for each of its first calls to that member.
const CONNECT_TIMEOUT: Nanos = Nanos::millis(500);

/// Certificates and passwords. A change of the password is visible in all clones.
#[derive(Clone, Debug)]
pub struct Secrets {
    /// The directory that `ios tls init` has created.
    pub directory: PathBuf,
    pub password_changes: Arc<AtomicU64>,
}

impl Secrets {
    /// The certificate of the CA, and the certificate and the key of `user`.
    pub fn tls_files(&self, user: &str) -> [PathBuf; 3] {
        ["trust/ca.crt", &format!("users/{user}.crt"), &format!("users/{user}.key")]
            .map(|name| self.directory.join(name))
    }

    pub fn tls(&self, user: &str) -> Result<Tls, CommandError> {
        let [ca, certificate, key] = self.tls_files(user);
        Tls::with_certificate(ca, certificate, key).map_err(|error| CommandError::system("read a certificate", error))
    }

    /// The current password of [`TOKEN_USER`].
    pub fn password(&self) -> String {
        format!("correct horse {}", self.password_changes.load(Ordering::Acquire))
    }
}

#[derive(Clone, Debug)]
pub struct Access {
    pub endpoints: Vec<String>,
    /// Whether the client sends a password, if the cluster has users.
    pub sends_password: bool,
    secrets: Option<Secrets>,
}

impl Access {
    pub fn new(endpoints: Vec<String>, secrets: Option<Secrets>) -> Self {
        Self { endpoints, sends_password: false, secrets }
    }

    /// The access for client `number`. Clients start at different members. Half of the even and half of the odd clients
    /// log in.
    pub fn for_client(&self, number: usize) -> Self {
        let mut access = Self { sends_password: number % 4 >= 2, ..self.clone() };
        access.endpoints.rotate_left(number % self.endpoints.len());
        access
    }

    pub fn store(&self, timeout: Nanos) -> Result<Store, CommandError> {
        let options = self.with_credentials(ClientOptions::default());
        Store::with_tls(&self.endpoints, timeout.into(), options, self.tls()?)
            .map_err(|error| CommandError::system("create a client", error))
    }

    pub fn driver(&self, options: ClientOptions) -> Result<Driver, CommandError> {
        let driver = Driver::new(&self.endpoints, self.with_credentials(options).into());
        Ok(driver
            .map_err(|error| CommandError::system("create a client", error))?
            .with_tls(self.tls()?)
            .with_urgent(iosdb_store::is_refresh))
    }

    /// Connects to the first endpoint with etcd's protocol.
    pub fn etcd(&self) -> Result<EtcdClient, CallError> {
        let address = &self.endpoints[0];
        let Some(secrets) = &self.secrets else {
            return EtcdClient::connect(&format!("http://{address}"), &None, CONNECT_TIMEOUT);
        };
        let [ca, certificate, key] = secrets.tls_files(self.certificate_name());
        let tls = client_config(&ca, Some((&certificate, &key)), b"h2").map_err(CallError::unavailable)?;
        let mut connection = EtcdClient::connect(&format!("https://{address}"), &Some(Arc::new(tls)), CONNECT_TIMEOUT)?;
        if self.sends_password {
            log_in(&mut connection, &secrets.password())?;
        }
        Ok(connection)
    }

    fn certificate_name(&self) -> &'static str {
        if self.sends_password { GUEST_CERTIFICATE_NAME } else { APP_USER }
    }

    fn tls(&self) -> Result<Option<Tls>, CommandError> {
        self.secrets.as_ref().map(|secrets| secrets.tls(self.certificate_name())).transpose()
    }

    fn with_credentials(&self, options: ClientOptions) -> ClientOptions {
        let credentials = Credentials { user: APP_USER.into(), password: APP_PASSWORD.into() };
        ClientOptions { credentials: (self.sends_password && self.secrets.is_some()).then_some(credentials), ..options }
    }
}

/// Makes [`TOKEN_USER`] the user of all later calls.
pub fn log_in(connection: &mut EtcdClient, password: &str) -> Result<(), CallError> {
    let request = AuthenticateRequest { name: TOKEN_USER.into(), password: password.into() };
    let response: AuthenticateResponse = connection.call("/etcdserverpb.Auth/Authenticate", &request)?;
    connection.set_token(response.token);
    Ok(())
}
