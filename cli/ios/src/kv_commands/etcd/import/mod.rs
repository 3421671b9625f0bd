//! `ios import --etcd`: copies a running etcd to Ios, and follows its changes until the clients can switch.
//!
//! The state machine [`Import`] makes the decisions. This module performs its requests, and [`messages`] words what it
//! reports.

mod conflict;
mod messages;

use super::{CopyError, client::EtcdClient, connector, snapshot::read_snapshot};
use crate::{
    connection::{self, CLOSE_TIMEOUT},
    exit::{CommandError, Exit},
    kv_commands::arguments::Etcd,
    options::Global,
    process::signals,
    quota,
};
use iosdb_client::{Store, StoreError};
use iosdb_gateway::database::Database;
use iosdb_import::{
    Clocks, EncodedReply, Error, ExistingKeys, Failure, Import, Limits, Notice, Options, Output, Request, Response,
    Summary,
};
use iosdb_net::clock::{Clock, unix_ns};
use iosdb_store::Operation;
use messages::Notices;
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

struct Driver<'g, C> {
    global: &'g Global,
    connect: C,
    etcd: EtcdClient,
    store: Store,
    clock: Clock,
    is_interrupted: Arc<AtomicBool>,
    notices: Notices,
}

/// Copies the etcd at `url` to Ios.
pub fn import(
    store: &Store,
    global: &Global,
    url: &str,
    options: &Etcd,
    existing_keys: ExistingKeys,
) -> Result<Exit, CommandError> {
    let connect = connector(global, url, options)?;
    let etcd = connect().map_err(CopyError::into_command_error)?;
    let mut driver = Driver {
        global,
        connect,
        etcd,
        store: store.clone(),
        clock: Clock::default(),
        is_interrupted: Arc::default(),
        notices: Notices::default(),
    };
    let login = global.login.name().map(str::to_owned);
    let result = match driver.run(Options { existing_keys, login, limits: Limits::default() }) {
        Ok(summary) => messages::print_summary(global, &summary).map(|()| Exit::Ok),
        Err(failure) => Err(connection::explain_timeout(&driver.store, messages::command_error(failure))),
    };
    driver.store.with_timeout(CLOSE_TIMEOUT.into()).close();
    result
}

impl<C: Fn() -> Result<EtcdClient, CopyError>> Driver<'_, C> {
    fn run(&mut self, options: Options) -> Result<Summary, Failure> {
        let (mut import, mut output) = Import::start(self.read_clocks(), options);
        loop {
            let result = match output {
                Output::Request(request) => self.perform(request),
                Output::Finished(result) => return result,
            };
            if self.is_interrupted.load(Ordering::Relaxed) {
                import.begin_cutover();
            }
            output = import.step(self.read_clocks(), result);
        }
    }

    fn read_clocks(&mut self) -> Clocks {
        Clocks { now: self.clock.now(), unix_ns: unix_ns() }
    }

    fn perform(&mut self, request: Request) -> Result<Response, Error> {
        match request {
            Request::Connect => self.etcd = (self.connect)()?,
            Request::Call { path, messages } => {
                let replies = self.etcd.call_encoded(path, &messages)?;
                return Ok(Response::Messages(replies.into_iter().collect::<Result<_, _>>()?));
            }
            Request::Watch { start_revision } => self.etcd.watch(start_revision)?,
            Request::NextWatchResponse { timeout } => {
                let deadline = self.etcd.now() + timeout;
                return Ok(Response::Watched(self.etcd.next_watch_response(deadline)?));
            }
            Request::Wait(duration) => {
                let deadline = self.etcd.now() + duration;
                self.etcd.wait(deadline)?;
            }
            #[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
            Request::Sleep(duration) => std::thread::sleep(duration.into()),
            Request::ReadAccess => {
                // Loading the users into an empty store shows whether Ios can hold them.
                let access = read_snapshot(&mut self.etcd, |database| {
                    let access = database.access()?;
                    access.load_into(&mut iosdb_store::Store::default()).map(|()| access)
                })?;
                return Ok(Response::Access(access));
            }
            Request::CheckQuota => self.check_quota()?,
            Request::SetProgram(program) => {
                self.store = connection::open_store_as(self.global, program).map_err(CopyError::Fatal)?;
            }
            Request::Send(request) => {
                let response = self.store.send(request).map_err(store_error)?;
                return Ok(Response::Reply(EncodedReply { revision: response.revision, reply: response.reply }));
            }
            Request::Grant(leases) => {
                let grants = leases.into_iter().map(|(lease, ttl)| Operation::Grant { lease, ttl }.into());
                let results = self.store.execute_all(grants.collect()).into_iter();
                return Ok(Response::Granted(results.map(|result| result.map(drop).map_err(store_error)).collect()));
            }
            Request::Notify(notice) => {
                if matches!(notice, Notice::Copied { .. }) {
                    self.handle_signals().map_err(CopyError::Fatal)?;
                }
                self.notices.print(notice);
            }
        }
        Ok(Response::Done)
    }

    /// Fails if the data of etcd would exceed the quota.
    fn check_quota(&mut self) -> Result<(), CopyError> {
        if let Some(current) = quota::query_utilization(self.global)
            && self.etcd.state_bytes_bound()? > current.limit
        {
            let inventory = read_snapshot(&mut self.etcd, Database::inventory)?;
            quota::check_import(current, inventory.state_bytes).map_err(CopyError::Fatal)?;
        }
        Ok(())
    }

    /// Lets the first SIGINT or SIGTERM set `is_interrupted`. A second signal terminates the process immediately.
    fn handle_signals(&self) -> Result<(), CommandError> {
        for signal in [SIGINT, SIGTERM].into_iter().filter(|signal| !signals::is_ignored(*signal)) {
            let result = flag::register_conditional_default(signal, self.is_interrupted.clone());
            let result = result.and_then(|_| flag::register(signal, self.is_interrupted.clone()));
            result.map_err(|error| CommandError::system("handle signals", error))?;
        }
        Ok(())
    }
}

fn store_error(error: StoreError) -> Error {
    match error {
        StoreError::NotDone(reason) => Error::NotDone(reason),
        StoreError::Refused(error) => Error::Rejected(error),
        StoreError::UnexpectedReply => Error::UnexpectedReply,
        StoreError::Invalid(_) => Error::Driver(Box::new(CommandError::from(error))),
        _ => Error::NoReply(Box::new(CommandError::from(error))),
    }
}

impl From<CopyError> for Error {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Etcd(error) => error.into(),
            error => Error::Driver(Box::new(error.into_command_error())),
        }
    }
}
