//! The thread that hashes a member's state, and the file in which the member keeps its newest digest for its next run.
//!
//! The file is only evidence, and no part of the state. A digest names the commands that led to its state, so an old
//! file never causes a false alarm. A file that is missing or torn is ignored, which skips one check. That is why it is
//! overwritten in place and synced lazily.
//!
//! After a crash, a member may reach the state of the stored digest only with the help of its peers. Until then it
//! keeps the file, because a changed binary would otherwise replace the evidence against itself. Its own digests are
//! compared with those of its peers meanwhile.

use iosdb_core::Revision;
use iosdb_typed::{CodecError, Digest, DigestJob, DigestWorker, StateMachine};
use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

const FILE_NAME: &str = "state-digest";
/// No valid file is larger.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The file is synced after this long without a new digest, and after this many digests.
const SYNC_DELAY: Duration = Duration::from_millis(500);
const UNSYNCED_DIGESTS_MAX: u32 = 16;

type DigestResult = Result<Digest, CodecError>;

/// The digest that an earlier run has stored in the data directory `data`.
pub(crate) fn read_stored(data: &Path) -> Option<Digest> {
    let mut bytes = Vec::new();
    File::open(data.join(FILE_NAME)).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Digest::from_bytes(&bytes)
}

/// Removes the digest of a state that may be wrong, so that a correct binary is not compared with it.
pub(crate) fn remove_stored(data: &Path) {
    let path = data.join(FILE_NAME);
    let removed = fs::remove_file(&path).and_then(|()| iosdb_admin::durable::sync_parent(&path));
    if let Err(error) = removed
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("cannot remove {}: {error}. Remove it before the next start", path.display());
    }
}

/// The queue of a thread's jobs, and its handle.
type RunningThread<M> = (Sender<DigestJob<M>>, JoinHandle<()>);

pub(crate) struct DigestThread<M> {
    /// `None` once the thread has been told to finish.
    running: Mutex<Option<RunningThread<M>>>,
    results: Mutex<Receiver<DigestResult>>,
}

impl<M: StateMachine + Send + 'static> DigestThread<M> {
    /// Starts the thread. It stores only digests with at least the revision `stored_revision`.
    pub fn start(name: String, data: &Path, stored_revision: Revision) -> io::Result<Self> {
        let (job_sender, jobs) = mpsc::channel();
        let (result_sender, results) = mpsc::channel();
        let file =
            DigestFile { path: data.join(FILE_NAME), stored_revision, file: None, unsynced: 0, has_warned: false };
        let thread = thread::Builder::new().name(name).spawn(move || run(&jobs, &result_sender, file))?;
        Ok(Self { running: Mutex::new(Some((job_sender, thread))), results: Mutex::new(results) })
    }

    /// Waits until the last digest is stored.
    pub fn finish(&self) {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((jobs, thread)) = running {
            drop(jobs);
            _ = thread.join();
        }
    }
}

impl<M: Send> DigestWorker<M> for DigestThread<M> {
    fn begin(&self, job: DigestJob<M>) {
        if let Some((jobs, _)) = &*self.running.lock().unwrap_or_else(PoisonError::into_inner) {
            _ = jobs.send(job);
        }
    }

    fn take_result(&self) -> Option<DigestResult> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner).try_recv().ok()
    }
}

fn run<M: StateMachine>(jobs: &Receiver<DigestJob<M>>, results: &Sender<DigestResult>, mut file: DigestFile) {
    loop {
        let next = if file.unsynced > 0 { jobs.recv_timeout(SYNC_DELAY) } else { jobs.recv().map_err(Into::into) };
        match next {
            Ok(job) => {
                let result = catch_unwind(AssertUnwindSafe(|| job.run()));
                let result = result.unwrap_or_else(|_| Err(CodecError("its `Serialize` has panicked".into())));
                let digest = result.as_ref().ok().filter(|digest| digest.revision() >= file.stored_revision);
                let bytes = digest.map(Digest::to_bytes);
                _ = results.send(result);
                if let Some(bytes) = bytes {
                    file.store(&bytes);
                }
            }
            Err(RecvTimeoutError::Timeout) => file.sync(),
            Err(RecvTimeoutError::Disconnected) => return file.sync(),
        }
    }
}

struct DigestFile {
    path: PathBuf,
    /// The revision of the digest that the previous run has left for this one to check.
    stored_revision: Revision,
    /// Opened at the first digest. By then, the member has locked the data directory.
    file: Option<File>,
    /// How many digests were written since the last sync.
    unsynced: u32,
    has_warned: bool,
}

impl DigestFile {
    fn store(&mut self, bytes: &[u8]) {
        let written = self.write(bytes);
        self.warn_once(written);
        self.unsynced += 1;
        if self.unsynced >= UNSYNCED_DIGESTS_MAX {
            self.sync();
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file.is_none() {
            self.file = Some(File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.path)?);
        }
        let file = self.file.as_ref().expect("opened above");
        file.write_all_at(bytes, 0)?;
        file.set_len(bytes.len() as u64)
    }

    fn sync(&mut self) {
        self.unsynced = 0;
        let synced = self.file.as_ref().map_or(Ok(()), File::sync_data);
        self.warn_once(synced);
    }

    /// A member can run without the file, for example while its disk is full.
    fn warn_once(&mut self, result: io::Result<()>) {
        if let Err(error) = result
            && !std::mem::replace(&mut self.has_warned, true)
        {
            let path = self.path.display();
            tracing::warn!("cannot write {path}: {error}. The next start may not be able to verify its state");
        }
    }
}
