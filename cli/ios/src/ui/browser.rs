//! The half of `ios ui` that talks to the browser: HTTP/1.1 with one request for each connection.

use http::{Request, Response, StatusCode, request::Parts};
use hyper::{
    body::{Body, Incoming},
    rt::{self, ReadBufCursor},
    server::conn::http1,
    service::service_fn,
};
use iosdb_net::names::host_of;
use std::{
    borrow::Cow,
    future::poll_fn,
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, TcpStream},
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};

/// The limit is generous, because a browser also sends the cookies of all other programs on this host.
const HEAD_BYTES_MAX: usize = 64 << 10;
const BODY_BYTES_MAX: usize = 64 << 20;
/// How long a read may block. `hyper` waits for the start of a body before it lets the handler reject the request, so
/// this also bounds the delay of a rejection if the body never comes.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of handling a request.
pub enum Reply {
    Response(Response<String>),
    /// The handler has copied a member's response to the socket, so there is nothing more to send.
    Relayed,
}

impl Reply {
    pub fn text(status: StatusCode, text: &str) -> Self {
        let response = Response::builder().status(status).header("content-type", "text/plain; charset=utf-8");
        Self::Response(response.body(text.to_owned()).expect("the header is valid"))
    }
}

/// Reads one request, and sends the reply of `handle`.
pub fn serve(socket: &TcpStream, handle: impl AsyncFn(Request<Incoming>) -> Reply) -> io::Result<()> {
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let service = service_fn(|request| async {
        match handle(request).await {
            Reply::Response(response) => Ok(response),
            // If its service fails, `hyper` ends the connection without a response of its own.
            Reply::Relayed => Err("the response was relayed"),
        }
    });
    // With the first two options, `hyper` reads only while the request is incomplete.
    let mut options = http1::Builder::new();
    options.half_close(true).keep_alive(false).max_header_size(HEAD_BYTES_MAX);
    let mut connection = pin!(options.serve_connection(BlockingStream(socket), service));
    while connection.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {}
    // Closing with an unread body would reset the connection, and the browser could miss the response.
    socket.shutdown(Shutdown::Write)?;
    io::copy(&mut socket.take(HEAD_BYTES_MAX as u64), &mut io::sink()).map(drop)
}

/// Reads the whole body, or returns the reply that rejects it.
pub async fn read_body(mut body: Incoming) -> Result<Vec<u8>, Reply> {
    let mut bytes = Vec::new();
    // The hint is the part of the `Content-Length` that has not been read yet.
    while body.size_hint().lower().saturating_add(bytes.len() as u64) <= BODY_BYTES_MAX as u64 {
        match poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            Some(Ok(frame)) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(_)) => return Err(Reply::text(StatusCode::BAD_REQUEST, "the body is incomplete")),
            None => return Ok(bytes),
        }
    }
    Err(Reply::text(StatusCode::PAYLOAD_TOO_LARGE, "the body is too long"))
}

/// The value of a header. A value that is not ASCII still counts as present, so that it cannot evade a check.
pub fn header<'r>(request: &'r Parts, name: &str) -> Option<Cow<'r, str>> {
    request.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()))
}

/// Whether the request comes from a page of another origin, or from one whose host name was rebound to this machine
/// (DNS rebinding). The port in `Host` is not checked, because it may be that of a tunnel.
pub fn is_cross_origin(request: &Parts) -> bool {
    let host = header(request, "host").unwrap_or_default();
    !["127.0.0.1", "localhost"].contains(&host_of(&host))
        || header(request, "origin").is_some_and(|origin| origin.strip_prefix("http://") != Some(&host))
}

/// A socket that blocks, so that `hyper` needs no async runtime. A read is pending only after [`READ_TIMEOUT`].
struct BlockingStream<'s>(&'s TcpStream);

impl rt::Read for BlockingStream<'_> {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, mut buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let mut bytes = vec![0; buffer.remaining()];
        match self.0.read(&mut bytes) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Poll::Pending,
            result => Poll::Ready(result.map(|length| buffer.put_slice(&bytes[..length]))),
        }
    }
}

impl rt::Write for BlockingStream<'_> {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
