//! Non-blocking standard output and standard error, for `ios serve` and `ios dev`.
//!
//! A write to a full pipe, a stopped terminal or a hanging disk can block for ever, and a member must not block on its
//! output. So each stream has a buffer of at most [`BUFFER_BYTES_MAX`] bytes, and a thread that writes the buffer out.
//! All other threads only append to the buffer. Lines that do not fit are dropped, and the number of dropped lines is
//! logged once the buffer has space again.

use std::{
    io::{self, ErrorKind, Write},
    sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::Duration,
};

const BUFFER_BYTES_MAX: usize = 1 << 20;
/// How long the process waits for its last lines to be written before it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before retrying a write that has failed with `WouldBlock`. That error occurs only if another process has
/// set `O_NONBLOCK` on the descriptor.
const RETRY_DELAY: Duration = Duration::from_millis(10);

static STDOUT: OnceLock<Stream> = OnceLock::new();
static STDERR: OnceLock<Stream> = OnceLock::new();
static FILE_STREAMS: Mutex<Vec<&Stream>> = Mutex::new(Vec::new());

/// The buffer of one output stream.
#[derive(Debug, Default)]
pub struct Stream {
    state: Mutex<Buffer>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Buffer {
    pending: Vec<u8>,
    dropped_lines: u64,
    is_writing: bool,
}

impl Buffer {
    fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.dropped_lines == 0 && !self.is_writing
    }
}

/// Makes standard output and standard error non-blocking from now on.
pub fn start() -> io::Result<()> {
    let spawn_writer = |stream: &'static OnceLock<Stream>, name: &str, write: fn(&[u8])| {
        let stream = stream.get_or_init(Stream::default);
        thread::Builder::new().name(name.to_owned()).spawn(move || stream.run_writer(write)).map(drop)
    };
    spawn_writer(&STDOUT, "stdout", |bytes| write_to(io::stdout().lock(), bytes))?;
    spawn_writer(&STDERR, "stderr", |bytes| write_to(io::stderr().lock(), bytes))
}

/// Starts an additional stream for a log file. Its thread passes the lines to `write`.
pub fn start_file(write: impl FnMut(&[u8]) + Send + 'static) -> io::Result<&'static Stream> {
    let stream: &Stream = Box::leak(Box::default());
    thread::Builder::new().name("log file".to_owned()).spawn(move || stream.run_writer(write))?;
    FILE_STREAMS.lock().unwrap_or_else(PoisonError::into_inner).push(stream);
    Ok(stream)
}

/// Standard output, if [`start`] was called.
pub fn stdout() -> Option<&'static Stream> {
    STDOUT.get()
}

/// Standard error, if [`start`] was called.
pub fn stderr() -> Option<&'static Stream> {
    STDERR.get()
}

/// Waits until all lines are written, but no longer than [`FLUSH_TIMEOUT`] for each stream.
pub fn finish() {
    let files = FILE_STREAMS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    [stderr(), stdout()].into_iter().flatten().chain(files).for_each(|stream| stream.finish(FLUSH_TIMEOUT));
}

/// Calls [`finish`] and exits the process. Any thread may do this.
pub fn exit(code: i32) -> ! {
    finish();
    std::process::exit(code)
}

impl Stream {
    /// Appends whole lines, or drops them if the buffer is full.
    pub fn push(&self, lines: &[u8]) {
        let mut state = self.lock();
        if state.pending.len() + lines.len() <= BUFFER_BYTES_MAX {
            state.pending.extend_from_slice(lines);
        } else {
            state.dropped_lines += 1;
        }
        self.changed.notify_all();
    }

    /// Loops for ever, and writes out the buffer whenever it has lines.
    fn run_writer(&self, mut write: impl FnMut(&[u8])) {
        let mut state = self.lock();
        loop {
            state = self.changed.wait_while(state, |state| state.is_idle()).unwrap_or_else(PoisonError::into_inner);
            state.is_writing = true;
            let pending = std::mem::take(&mut state.pending);
            let dropped = std::mem::take(&mut state.dropped_lines);
            drop(state);
            write(&pending);
            if dropped > 0 {
                tracing::warn!(
                    dropped,
                    "some log lines were dropped here, because the program that reads this log did not keep up"
                );
            }
            state = self.lock();
            state.is_writing = false;
            self.changed.notify_all();
        }
    }

    fn finish(&self, timeout: Duration) {
        // After a timeout the remaining lines are lost.
        drop(self.changed.wait_timeout_while(self.lock(), timeout, |state| !state.is_idle()));
    }

    /// Ignores poisoning: no code that holds the lock can panic half-way through a change.
    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes all bytes. Gives up silently on a permanent error, such as a closed pipe or a full disk, because there is
/// nowhere to report it.
pub fn write_to(mut writer: impl Write, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match writer.write(bytes) {
            Ok(0) => return,
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::park_timeout(RETRY_DELAY),
            Err(_) => return,
        }
    }
    let _ = writer.flush();
}
