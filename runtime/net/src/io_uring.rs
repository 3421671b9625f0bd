//! Uses io_uring to perform a batch of transfers (sends or receives) on many connections with one system call.
//!
//! If every client has its own connection, most of a member's work for a request is system calls: one to receive the
//! request and one to send the answer. `io_uring` accepts a list of transfers in one call. Ios uses io_uring for
//! nothing else. Ordinary polling still determines which connections are ready. No transfer waits for data, so all
//! transfers are finished when the call returns.
//!
//! Batches need Linux 6.1 or later, and many containers forbid io_uring. So a batch may do nothing. After a batch, each
//! connection therefore still runs its ordinary read or write code. That code first handles the result of the batched
//! transfer, if any.

#![expect(unsafe_code, reason = "the kernel gets pointers to buffers and uses them until it reports completion")]

use io_uring::{IoUring, opcode, squeue::Entry, types::Fd};
use rustix::net::{RecvFlags, SendFlags};
use std::{
    cell::RefCell,
    io,
    os::fd::{AsRawFd, BorrowedFd},
};

/// Minimum number of transfers in a batch. With fewer, a separate system call for each transfer is cheaper.
pub const BATCH_MIN: usize = 6;
/// Maximum number of transfers in a batch.
pub const BATCH_MAX: usize = 256;
/// Maximum bytes received on one connection in a batch. This size is an odd multiple of a cache line. If it were a
/// power of two, the buffers of many connections would map to the same cache sets.
const RECEIVE_MAX: usize = 17 * 64;

/// A batch of transfers on different connections. A connection may appear only once: otherwise its data would be sent
/// twice, or received out of order.
#[derive(Debug)]
pub struct IoBatch {
    /// With fewer transfers than this, the batch does nothing, and ordinary system calls do the work.
    transfers_min: usize,
    /// The transfers of the current batch.
    transfers: Vec<Entry>,
    /// The kernel's result for each connection of the last batch: a number of bytes, or a negated error code. `None` if
    /// nothing was attempted.
    results: Vec<Option<i32>>,
    /// Receive buffers: [`RECEIVE_MAX`] bytes for each connection of the largest batch so far.
    buffer: Vec<u8>,
}

/// A batched read on one connection: its result and its buffer.
pub struct BatchRead<'b> {
    pub result: io::Result<usize>,
    pub buffer: &'b [u8],
}

thread_local! {
    /// Each thread has one ring, and keeps it until the thread ends. Closing the ring earlier would interrupt the
    /// thread's next blocking system call, which may belong to other code.
    static RING: RefCell<Ring> = const { RefCell::new(Ring::Unused) };
}

/// The io_uring instance of a thread.
enum Ring {
    /// Not needed yet.
    Unused,
    Ready(Box<IoUring>),
    Unavailable,
}

impl IoBatch {
    /// Creates a batch that uses io_uring only for `min` or more transfers, and otherwise does nothing.
    pub fn with_min(min: usize) -> Self {
        Self { transfers_min: min, transfers: Vec::new(), results: Vec::new(), buffer: Vec::new() }
    }

    /// Sends one piece of data on each of up to [`BATCH_MAX`] connections. A `None` item skips a connection.
    /// [`IoBatch::sent`] returns the results.
    pub fn send<'p>(&mut self, pieces: impl ExactSizeIterator<Item = Option<(BorrowedFd<'p>, &'p [u8])>>) {
        let flags = (SendFlags::DONTWAIT | SendFlags::NOSIGNAL).bits() as i32;
        if !self.begin(pieces.len()) {
            return;
        }
        for (index, piece) in (0..).zip(pieces) {
            self.results.push(None);
            if let Some((socket, piece)) = piece {
                let length = u32::try_from(piece.len()).unwrap_or(u32::MAX);
                let send = opcode::Send::new(Fd(socket.as_raw_fd()), piece.as_ptr(), length).flags(flags);
                self.transfers.push(send.build().user_data(index));
            }
        }
        // SAFETY: the pieces are borrowed for longer than this call.
        unsafe { self.perform() };
    }

    /// The number of bytes sent on the connection at this position of the batch; `None` if nothing was attempted.
    pub fn sent(&self, index: usize) -> Option<io::Result<usize>> {
        let result = (*self.results.get(index)?)?;
        Some(usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result)))
    }

    /// Receives on up to [`BATCH_MAX`] connections. A `None` item skips a connection. [`IoBatch::received`] returns the
    /// results.
    pub fn receive<'s>(&mut self, sockets: impl ExactSizeIterator<Item = Option<BorrowedFd<'s>>>) {
        let flags = RecvFlags::DONTWAIT.bits() as i32;
        if !self.begin(sockets.len()) {
            return;
        }
        self.buffer.resize(self.buffer.len().max(sockets.len() * RECEIVE_MAX), 0);
        for ((index, socket), buffer) in (0..).zip(sockets).zip(self.buffer.chunks_exact_mut(RECEIVE_MAX)) {
            self.results.push(None);
            if let Some(socket) = socket {
                let receive =
                    opcode::Recv::new(Fd(socket.as_raw_fd()), buffer.as_mut_ptr(), RECEIVE_MAX as u32).flags(flags);
                self.transfers.push(receive.build().user_data(index));
            }
        }
        // SAFETY: each transfer has its own part of `buffer`, which nothing else uses during this call.
        unsafe { self.perform() };
    }

    /// The data received on the connection at this position of the batch; `None` if nothing was attempted.
    pub fn received(&self, index: usize) -> Option<BatchRead<'_>> {
        // `sent` only decodes the kernel's result, so it works for a receive too.
        Some(BatchRead { result: self.sent(index)?, buffer: &self.buffer[index * RECEIVE_MAX..][..RECEIVE_MAX] })
    }

    /// Clears the previous batch. Returns true if `count` transfers are enough for a batch, and the system has not
    /// refused io_uring so far.
    fn begin(&mut self, count: usize) -> bool {
        self.transfers.clear();
        self.results.clear();
        count >= self.transfers_min && RING.try_with(|ring| ring.borrow().may_be_available()).unwrap_or(false)
    }

    /// Performs the listed transfers, if there are at least `transfers_min` of them.
    ///
    /// # Safety
    /// As for [`Ring::perform`].
    unsafe fn perform(&mut self) {
        if self.transfers.len() >= self.transfers_min {
            // SAFETY: the caller guarantees that the buffers stay valid.
            RING.with_borrow_mut(|ring| unsafe { ring.perform(&self.transfers, &mut self.results) });
        }
    }
}

impl Ring {
    /// Whether io_uring may be available: the system has not refused it yet.
    fn may_be_available(&self) -> bool {
        !matches!(self, Ring::Unavailable)
    }

    fn get(&mut self) -> Option<&mut IoUring> {
        if matches!(self, Ring::Unused) {
            // With these flags the kernel completes transfers within our call, not at arbitrary times.
            match IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(BATCH_MAX as u32) {
                Ok(ring) => *self = Ring::Ready(Box::new(ring)),
                Err(error) => self.disable(&error),
            }
        }
        match self {
            Ring::Ready(ring) => Some(ring),
            Ring::Unused | Ring::Unavailable => None,
        }
    }

    /// Performs the listed transfers if io_uring is available, and stores each result at the transfer's position.
    ///
    /// # Safety
    /// Until this returns, the buffer of every transfer must stay valid. During that time, no other code may access
    /// a receive buffer.
    unsafe fn perform(&mut self, transfers: &[Entry], results: &mut [Option<i32>]) {
        let Some(ring) = self.get() else { return };
        // SAFETY: the caller keeps the buffers valid until this returns, and below we wait for all transfers.
        unsafe { ring.submission().push_multiple(transfers) }.expect("the submission queue has room for a whole batch");
        let mut pending = transfers.len();
        while pending > 0 {
            let result = ring.submit_and_wait(pending);
            for done in ring.completion() {
                results[done.user_data() as usize] = Some(done.result());
                pending -= 1;
            }
            match result {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    // Transfers that were not submitted are dropped together with the ring.
                    assert_eq!(
                        ring.submission().len(),
                        pending,
                        "only unsubmitted transfers are pending, because a submitted one never waits for data"
                    );
                    return self.disable(&error);
                }
                _ => {}
            }
        }
    }

    fn disable(&mut self, error: &io::Error) {
        *self = Ring::Unavailable;
        tracing::info!(%error, "io_uring is not available: using one system call for each transfer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read, Write},
        os::{fd::AsFd, unix::net::UnixStream},
        thread,
        time::Duration,
    };

    /// Whether the system refuses io_uring. Then no transfer is attempted.
    fn is_refused() -> bool {
        RING.with_borrow(|ring| !ring.may_be_available())
    }

    #[test]
    fn a_batch_reports_the_result_of_every_transfer() {
        // Pieces grow with their index. This count makes the last ones longer than a receive buffer.
        const COUNT: usize = 150;
        let mut batch = IoBatch::with_min(BATCH_MIN);
        let mut pairs: Vec<_> = (0..COUNT).map(|_| UnixStream::pair().unwrap()).collect();
        let pieces: Vec<Vec<u8>> = (0..COUNT).map(|index| vec![index as u8; 1 + index * 9]).collect();
        // Nothing is sent on the pair at `silent`.
        let (silent, broken) = (3, 5);
        // In the pair at `broken`, replace the second socket with one whose peer is closed. Then neither has a peer.
        pairs[broken].1 = UnixStream::pair().unwrap().0;
        let sends = pairs.iter().zip(&pieces).enumerate().map(|(index, ((socket, _), piece))| {
            socket.set_nonblocking(true).unwrap();
            (index != silent).then_some((socket.as_fd(), &piece[..]))
        });
        batch.send(sends);
        for (index, piece) in pieces.iter().enumerate() {
            match batch.sent(index) {
                None => assert!(index == silent || is_refused()),
                Some(Ok(length)) => assert_eq!(length, piece.len()),
                Some(Err(error)) => assert_eq!((index, error.kind()), (broken, io::ErrorKind::BrokenPipe)),
            }
        }

        batch.receive(pairs.iter().map(|(_, socket)| Some(socket.as_fd())));
        for (index, piece) in pieces.iter().enumerate() {
            let Some(BatchRead { result, buffer }) = batch.received(index) else { return assert!(is_refused()) };
            match result {
                // At `broken` we receive on a socket whose peer was dropped, so it reads the end of the stream.
                Ok(0) => assert_eq!(index, broken),
                Ok(length) => assert_eq!(buffer[..length], piece[..piece.len().min(RECEIVE_MAX)], "{index}"),
                Err(error) => assert_eq!((index, error.kind()), (silent, io::ErrorKind::WouldBlock)),
            }
        }
        let mut rest = vec![0; pieces[COUNT - 1].len() - RECEIVE_MAX];
        pairs[COUNT - 1].1.read_exact(&mut rest).unwrap();
        assert!(rest.iter().all(|byte| *byte == (COUNT - 1) as u8));
    }

    #[test]
    fn a_batch_works_on_another_thread_and_small_batches_do_nothing() {
        let mut pairs: Vec<_> = (0..BATCH_MIN).map(|_| UnixStream::pair().unwrap()).collect();
        let mut batch = IoBatch::with_min(BATCH_MIN);
        for round in 0..3 {
            pairs.iter_mut().for_each(|(here, _)| here.write_all(&[round]).unwrap());
            let receive = || {
                batch.receive(pairs.iter().map(|(_, there)| Some(there.as_fd())));
                let received = batch.received(BATCH_MIN - 1).map(|read| read.buffer[..read.result.unwrap()].to_vec());
                assert!(is_refused() || received == Some(vec![round]));
            };
            thread::scope(|scope| scope.spawn(receive).join().unwrap());
        }
        batch.receive(pairs[1..].iter().map(|(_, there)| Some(there.as_fd())));
        assert!(batch.received(0).is_none());
    }

    #[test]
    fn later_system_calls_of_the_thread_are_not_interrupted() {
        let mut pairs: Vec<_> = (0..BATCH_MIN).map(|_| UnixStream::pair().unwrap()).collect();
        let mut batch = IoBatch::with_min(BATCH_MIN);
        batch.receive(pairs.iter().map(|(here, _)| Some(here.as_fd())));
        drop(batch);
        // The timeout is needed because a read without one would not report an interruption.
        pairs[0].0.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        assert_eq!(pairs[0].0.read(&mut [0; 8]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
