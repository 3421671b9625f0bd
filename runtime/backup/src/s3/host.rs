//! Gives `reqsign` access to the environment variables, files, programs and network of this machine. Its traits are
//! asynchronous, but these implementations block, so its futures need no async runtime.

use super::network::{Network, Route};
use bytes::Bytes;
use iosdb_net::child::{self, Purpose};
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, StaticEnv, crypto::CryptoProvider,
};
use ring::{digest, hmac};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use std::{
    collections::BTreeMap,
    env,
    error::Error as _,
    fs,
    io::{self, Read},
    pin::pin,
    process::{Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
    task::{self, Poll, Waker},
    thread,
    time::Duration,
};
use ureq::http::{Request, Response};

type Result<T, E = Error> = std::result::Result<T, E>;

/// A `credential_process` is killed after this long, so that it cannot stall an archive forever.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a response from a source of credentials.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// The value of an environment variable. An empty variable counts as unset.
pub fn env_var(name: &str) -> Option<String> {
    env::var_os(name)?.into_string().ok().filter(|value| !value.is_empty())
}

/// A context without network access, which records in `files` each file that it reads.
pub fn context(files: &ReadFiles) -> Context {
    let entry = |name: String| env_var(&name).map(|value| (name, value));
    let envs = env::vars_os().filter_map(|(name, _)| entry(name.into_string().ok()?)).collect();
    Context::new()
        .with_env(StaticEnv { home_dir: env::home_dir(), envs })
        .with_file_read(files.clone())
        .with_command_execute(ProcessRunner)
        .with_crypto(RingCrypto)
}

/// Runs a future of `reqsign`. The error includes the causes and the details, which `reqsign` does not display.
pub fn run<T>(future: impl Future<Output = Result<T>>) -> Result<T, String> {
    match pin!(future).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Pending => unreachable!("every operation of the context blocks until it is done"),
        Poll::Ready(result) => result.map_err(|error| {
            let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            let details: String = error.context().iter().map(|detail| format!("; {detail}")).collect();
            format!("{error}{cause}{details}").replace(char::is_control, " ")
        }),
    }
}

type FileContents = BTreeMap<String, Result<Vec<u8>, io::ErrorKind>>;

/// The files that were read, with their contents at that time.
#[derive(Clone, Debug, Default)]
pub struct ReadFiles(Arc<Mutex<FileContents>>);

impl ReadFiles {
    pub fn contents(&self) -> MutexGuard<'_, FileContents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any file has changed since it was read. Contents are compared, because a modification time may be too
    /// coarse, or may have been copied from another file.
    pub fn have_changed(&self) -> bool {
        self.contents().iter().any(|(path, old)| fs::read(path).map_err(|error| error.kind()) != *old)
    }
}

impl FileRead for ReadFiles {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let content = fs::read(path);
        self.contents().insert(path.to_owned(), content.as_ref().cloned().map_err(io::Error::kind));
        Ok(content?)
    }
}

#[derive(Debug)]
pub struct Http(pub Network, pub Route);

impl HttpSend for Http {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let Self(network, route) = self;
        let agent = network
            .agent(request.uri(), *route)
            .map_err(|usage_error| Error::config_invalid(usage_error.to_string()))?;
        let (head, body) = request.into_parts();
        let response = match head.method.as_str() {
            "GET" => agent.run(Request::from_parts(head, ())),
            _ => agent.run(Request::from_parts(head, &body[..])),
        };
        let failed = |error| Error::unexpected(network.describe(&error));
        let (head, mut body) = response.map_err(failed)?.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(failed)?;
        Ok(Response::from_parts(head, body.into()))
    }
}

#[derive(Debug)]
struct ProcessRunner;

impl CommandExecute for ProcessRunner {
    async fn command_execute<'a>(&'a self, program: &'a str, arguments: &'a [&'a str]) -> Result<CommandOutput> {
        execute(child::command(program, Purpose::CredentialProcess).args(arguments))
            .map_err(|error| Error::unexpected(format!("cannot run the credential_process {program}: {error}")))
    }
}

/// Runs a credential process. It inherits our standard error, but not our standard input, which may carry a key.
fn execute(command: &mut Command) -> io::Result<CommandOutput> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let pipe = child.stdout.take().expect("the output is piped");
    let (sender, receiver) = mpsc::channel();
    let id = Pid::from_child(&child);
    thread::Builder::new().name("credentials".to_owned()).spawn(move || {
        let mut output = Vec::new();
        let read = pipe.take(RESPONSE_BYTES_MAX).read_to_end(&mut output);
        // A program may close its output and keep running, so the thread also waits for its exit, within the same
        // timeout.
        let await_exit = || waitid(WaitId::Pid(id), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        _ = rustix::io::retry_on_intr(await_exit);
        sender.send(read.map(|_| output))
    })?;
    let stdout = receiver.recv_timeout(PROCESS_TIMEOUT).unwrap_or_else(|_| {
        child.kill()?;
        Err(io::Error::other(format!("it has not responded within {PROCESS_TIMEOUT:?}")))
    });
    let status = child.wait()?.code().unwrap_or(-1);
    Ok(CommandOutput { status, stdout: stdout?, stderr: Vec::new() })
}

#[derive(Debug)]
struct RingCrypto;

fn array<const N: usize>(hash: impl AsRef<[u8]>) -> Result<[u8; N]> {
    Ok(hash.as_ref().try_into().expect("the algorithm gives this length"))
}

impl CryptoProvider for RingCrypto {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}
