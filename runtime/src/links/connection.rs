//! One client connection: its stage, backpressure, and the requests read from it.

use super::memory_budget::{Held, MemoryBudget};
use iosdb_core::{
    caller::Caller,
    ids::ConnectionId,
    interface::Input,
    message::{ANNOUNCEMENT, Admin, Body, ClientRequest, ClientResponse, Refusal, RequestKey},
    time::Time,
    wire::{Encoder, FrameReader},
};
use iosdb_net::{
    io_uring::BatchRead,
    pipe::Pipe,
    read_buffer::ReadBuffer,
    stream::{Lost, PROGRESS_EVERY},
};
use mio::net::TcpStream;
use std::{collections::VecDeque, os::fd::BorrowedFd};

/// Backpressure begins above this many bytes of unsent answers: the client's requests are not read.
const HIGH_WATER: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// No complete request has arrived yet.
    Unidentified,
    /// Accepted above the limit on connections, only to be told about the overload. Its deadline is that of an
    /// unidentified connection.
    Surplus,
    /// A complete request has arrived.
    Identified,
}

pub(super) struct Connection {
    pub(super) pipe: Pipe,
    reader: FrameReader<ClientRequest>,
    caller: Caller,
    pub(super) stage: Stage,
    /// When the last request was read or the last answer queued.
    pub(super) active_at: Time,
    /// Since when requests arrive without a pause, or since the client was last told so.
    uploading_since: Option<Time>,
    /// Whether the core has got a request from it, and so must be told when it closes.
    pub(super) is_known_to_core: bool,
    /// Whether the core was told about backpressure on this connection.
    pub(super) is_reported_full: bool,
    /// Whether it is in `Clients::active`, and in `Clients::unsent`.
    pub(super) active: bool,
    pub(super) unsent: bool,
    /// Its bytes in the memory budget.
    pub(super) held: Held,
}

impl Connection {
    pub(super) fn new(socket: TcpStream, stage: Stage, now: Time) -> Self {
        Self {
            caller: socket.peer_addr().map(Caller::at).unwrap_or_default(),
            pipe: Pipe::new(socket),
            reader: FrameReader::default(),
            stage,
            active_at: now,
            uploading_since: None,
            is_known_to_core: false,
            is_reported_full: false,
            active: false,
            unsent: false,
            held: Held::default(),
        }
    }

    /// Whether there may be data to read, and no backpressure forbids it.
    pub(super) fn may_read(&self) -> bool {
        self.pipe.is_readable() && !self.has_backpressure()
    }

    /// The socket for a batched read, if [`Connection::may_read`].
    pub(super) fn source(&self) -> Option<BorrowedFd<'_>> {
        if self.may_read() { self.pipe.source() } else { None }
    }

    /// Backpressure: whether too many unsent answers are queued to read more requests.
    pub(super) fn has_backpressure(&self) -> bool {
        self.pipe.queued() > HIGH_WATER
    }

    /// Reads available data and appends complete requests to `inputs`. `ahead` is what an io_uring batch has already
    /// read. Subtracts the bytes from this iteration's `share`.
    pub(super) fn read(
        &mut self,
        number: u64,
        ahead: Option<BatchRead<'_>>,
        read_buffer: &mut ReadBuffer,
        share: &mut usize,
        inputs: &mut VecDeque<Input>,
    ) -> Result<(), Lost> {
        let before = inputs.len();
        let Self { pipe, reader, caller, stage, .. } = self;
        let mut refused = Vec::new();
        let connection = ConnectionId(number);
        let result = pipe.read_share(ahead, *share, &mut read_buffer.scratch, |mut bytes| {
            *share = share.saturating_sub(bytes.len());
            while let Some(mut request) = reader.read(&mut bytes, &mut read_buffer.payloads)? {
                request.set_caller(caller);
                match stage {
                    Stage::Surplus if !is_always_answered(&request) => refused.push(request.key()),
                    _ => inputs.push_back(Input::Client { connection, request }),
                }
            }
            Ok(())
        });
        self.is_known_to_core |= inputs.len() > before;
        if *stage == Stage::Unidentified && inputs.len() > before {
            *stage = Stage::Identified;
        }
        for request in refused {
            let response = ClientResponse::Refused { request, refusal: Refusal::OVERLOADED };
            self.pipe.push(Encoder::default().encode_for_one(&response).expect("a refusal is short"));
        }
        self.report_upload();
        result
    }

    /// Tells a client on a slow link that its bytes arrive. Otherwise it would time out, and send them again.
    fn report_upload(&mut self) {
        if self.reader.pending() == 0 || self.stage != Stage::Identified {
            self.uploading_since = None;
        } else if self.active_at.since(*self.uploading_since.get_or_insert(self.active_at)) >= PROGRESS_EVERY {
            self.uploading_since = Some(self.active_at);
            let progress = ClientResponse::Progress { request: RequestKey::Tag(ANNOUNCEMENT), is_pending: false };
            self.pipe.push(Encoder::default().encode_for_one(&progress).expect("a report of progress is short"));
        }
    }

    /// Updates its bytes in the memory budget. The error says why it must be closed.
    pub(super) fn update_budget(&mut self, memory_budget: &mut MemoryBudget) -> Result<(), &'static str> {
        let bytes = self.pipe.queued() + self.reader.memory();
        let unidentified = matches!(self.stage, Stage::Unidentified | Stage::Surplus);
        memory_budget.update(&mut self.held, Held { bytes, unidentified })
    }
}

/// Requests that are answered even above the limit on connections: a client uses them to find another member, and an
/// operator to see what is wrong. The refusal of an inquiry would pass for that of a later attempt.
fn is_always_answered(request: &ClientRequest) -> bool {
    matches!(
        request.body,
        Body::Hello | Body::Members | Body::Inquire { .. } | Body::Admin(Admin::Status | Admin::Report)
    )
}
