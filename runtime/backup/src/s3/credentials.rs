//! Finds credentials in the same places as the AWS tools do, and renews them.
//!
//! The first source that is configured is used. If it fails, no later source is tried, and once it has provided a key,
//! no other source is ever queried. So a fault, such as a half-written file, never changes the identity under which
//! backups are stored.

use super::{
    host::{self, Http, ReadFiles, env_var},
    network::{Network, Route},
    settings::read_profile,
};
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, ProfileCredentialProvider,
    SSOCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential, time::Timestamp};
use rusty_s3::Credentials;
use std::{
    fmt,
    sync::{Mutex, PoisonError},
};

/// Seconds from a failed renewal to the next attempt, unless a file changes or the server rejects the old key.
const RETRY_SECONDS: i64 = 10;

/// The key in use. There is one for the whole process, because it is derived from the process's environment.
static CACHED_KEY: Mutex<Option<CachedKey>> = Mutex::new(None);

struct CachedKey {
    key: Key,
    files: ReadFiles,
    /// When to renew the key, as a Unix time in seconds.
    renew_at: i64,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    pub credentials: Credentials,
    source: CredentialSource,
}

/// Shows the key's id and source, but not its secret.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the key {} from {}", self.credentials.key().escape_debug(), self.source)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(
        "no credentials. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or give this machine or pod \
         a role. The metadata service of an instance has none: {0}"
    )]
    NoSource(String),
    #[error("no credentials from {0}: {1}")]
    Failed(CredentialSource, String),
}

/// The key for the next request, renewed if that is due. If the renewal fails, the old key is returned, and the server
/// decides whether it is still valid.
pub fn current(network: &Network) -> Result<Key, CredentialsError> {
    let mut current = CACHED_KEY.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(current) = current.as_mut() else { return Ok(current.insert(find(network)?).key.clone()) };
    if (current.renew_at <= Timestamp::now().as_second() || current.files.have_changed())
        && let Err(error) = current.renew(network)
    {
        tracing::error!("{error}. The old key stays in use");
    }
    Ok(current.key.clone())
}

/// Queries the source again after the server has rejected a key. Returns whether there is a different key now.
pub fn replace(rejected: &Key, network: &Network) -> Result<bool, CredentialsError> {
    let mut current = CACHED_KEY.lock().unwrap_or_else(PoisonError::into_inner);
    let current = current.as_mut().expect("the rejected key was the current one");
    if current.key == *rejected {
        current.renew(network)?;
    }
    Ok(current.key != *rejected)
}

fn find(network: &Network) -> Result<CachedKey, CredentialsError> {
    for source in [
        CredentialSource::Variables,
        CredentialSource::WebIdentity,
        CredentialSource::Profile,
        CredentialSource::Container,
    ] {
        let files = ReadFiles::default();
        if let Some(credential) =
            source.fetch_credential(network, &files).map_err(|reason| CredentialsError::Failed(source, reason))?
        {
            return Ok(CachedKey::new(credential, source, files));
        }
    }
    // There is no local way to tell whether this machine is an EC2 instance, so a failure of the metadata service is
    // taken to mean that it is not.
    let credential = CredentialSource::Instance
        .fetch_credential(network, &ReadFiles::default())
        .map_err(CredentialsError::NoSource)?;
    let credential =
        credential.ok_or_else(|| CredentialsError::NoSource("AWS_EC2_METADATA_DISABLED is set".to_owned()))?;
    Ok(CachedKey::new(credential, CredentialSource::Instance, ReadFiles::default()))
}

impl CachedKey {
    fn new(credential: Credential, source: CredentialSource, files: ReadFiles) -> Self {
        let Credential { access_key_id: id, secret_access_key: secret, session_token, expires_in } = credential;
        let credentials = match session_token.filter(|token| !token.is_empty()) {
            Some(token) => Credentials::new_with_token(id, secret, token),
            None => Credentials::new(id, secret),
        };
        // The key is renewed halfway to its expiry, which leaves time to ride out an outage of the source.
        let renew_at = expires_in.map_or(i64::MAX, |expiry| expiry.as_second().midpoint(Timestamp::now().as_second()));
        Self { key: Key { credentials, source }, files, renew_at }
    }

    fn renew(&mut self, network: &Network) -> Result<(), CredentialsError> {
        let source = self.key.source;
        self.files = ReadFiles::default();
        let result = source
            .fetch_credential(network, &self.files)
            .and_then(|credential| credential.ok_or("it has no key now".to_owned()));
        self.renew_at = Timestamp::now().as_second() + RETRY_SECONDS;
        *self =
            Self::new(result.map_err(|reason| CredentialsError::Failed(source, reason))?, source, self.files.clone());
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CredentialSource {
    Variables,
    WebIdentity,
    Profile,
    Container,
    Instance,
}

impl fmt::Display for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variables => f.write_str("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            Self::WebIdentity => f.write_str("AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN"),
            Self::Profile => write!(f, "the profile {}", env_var("AWS_PROFILE").as_deref().unwrap_or("default")),
            Self::Container => f.write_str("the role of this container"),
            Self::Instance => f.write_str("the role of this instance"),
        }
    }
}

type CredentialResult = Result<Option<Credential>, String>;

impl CredentialSource {
    /// Fetches a key. Returns `None` if this source is not configured. The default provider chain of `reqsign` is not
    /// used, because it hides errors.
    fn fetch_credential(self, network: &Network, files: &ReadFiles) -> CredentialResult {
        let context = |route| host::context(files).with_http_send(Http(network.clone(), route));
        let is_set = |name| env_var(name).is_some();
        let complete =
            |credential: Option<Credential>| credential.map(Some).ok_or("only one of them is set".to_owned());
        match self {
            Self::Variables if is_set("AWS_ACCESS_KEY_ID") || is_set("AWS_SECRET_ACCESS_KEY") => {
                provide_blocking(&EnvCredentialProvider::new(), &context(Route::Remote)).and_then(complete)
            }
            // The role of a profile takes precedence, as in the AWS CLI.
            Self::WebIdentity
                if is_set("AWS_WEB_IDENTITY_TOKEN_FILE") && read_profile(files)?.get("role_arn").is_none() =>
            {
                provide_blocking(&AssumeRoleWithWebIdentityCredentialProvider::new(), &context(Route::Remote))
                    .and_then(complete)
            }
            Self::Variables | Self::WebIdentity => Ok(None),
            Self::Profile => profile_credential(files, &context(Route::Remote)),
            Self::Container => provide_blocking(&ECSCredentialProvider::new(), &context(Route::Container)),
            Self::Instance => provide_blocking(&instance_provider(), &context(Route::Instance)),
        }
    }
}

fn provide_blocking(provider: &impl ProvideCredential<Credential = Credential>, context: &Context) -> CredentialResult {
    host::run(provider.provide_credential(context))
}

fn instance_provider() -> IMDSv2CredentialProvider {
    match env_var("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        Some(url) => IMDSv2CredentialProvider::new().with_endpoint(url.trim_end_matches('/')),
        None => IMDSv2CredentialProvider::new(),
    }
}

fn profile_credential(files: &ReadFiles, context: &Context) -> CredentialResult {
    let profile = read_profile(files)?;
    let has = |key| profile.get(key).is_some();
    if has("role_arn") {
        // Only the default provider chain can assume a role. For a profile with a role, that chain does report errors.
        provide_blocking(&DefaultCredentialProvider::builder().imds(instance_provider()).build(), context)
    } else if has("aws_access_key_id") {
        let credential = provide_blocking(&ProfileCredentialProvider::new(), context)?;
        credential.map(Some).ok_or("it lacks aws_secret_access_key".to_owned())
    } else if let Some(command) = profile.get("credential_process") {
        provide_blocking(&ProcessCredentialProvider::new().with_command(command), context)
    } else {
        provide_blocking(&SSOCredentialProvider::new(), context)
    }
}
