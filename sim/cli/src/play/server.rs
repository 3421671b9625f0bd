//! The HTTP server of `sim play`. It serves one page, and handles that page's POST requests.
//!
//! Every web page and every user of the machine can reach a port on loopback. So each path begins with a secret. Even
//! with the secret, a request is rejected if it names another host (DNS rebinding) or comes from another origin, and no
//! page may show this one in a frame.

use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body, Incoming},
    rt::{self, ReadBufCursor},
    server::conn::http1,
    service::service_fn,
};
use iosdb_sim::internals::scenario::parse::TEXT_BYTES_MAX;
use std::{
    future::poll_fn,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};
use subtle::ConstantTimeEq;

/// The number of connections that are served at once. Further connections wait. A browser opens up to six.
const CONNECTIONS_MAX: usize = 16;
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles a POST request, given its path after the secret and its body. Returns JSON, or `None` for an unknown path.
type PostHandler<'p> = &'p (dyn Fn(&str, &str) -> Option<String> + Sync);

pub struct Server<'p> {
    pub url: String,
    listener: TcpListener,
    /// The secret, between slashes.
    root: String,
    page: String,
    post: PostHandler<'p>,
}

impl<'p> Server<'p> {
    pub fn bind(port: u16, page: String, post: PostHandler<'p>) -> io::Result<Self> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret)?;
        let root = format!("/{:032x}/", u128::from_le_bytes(secret));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        Ok(Self { url: format!("http://{}{root}", listener.local_addr()?), listener, root, page, post })
    }

    pub fn serve(&self) {
        std::thread::scope(|scope| {
            for _ in 0..CONNECTIONS_MAX {
                // Errors are ignored, because a broken connection affects only its own client.
                scope.spawn(|| {
                    self.listener.incoming().for_each(|stream| drop(stream.map(|stream| self.serve_stream(stream))))
                });
            }
        });
    }

    /// Serves a connection, which carries one request.
    fn serve_stream(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        let service = service_fn(|request| async {
            let (status, content_type, body) = match self.respond(request).await {
                Ok((content_type, body)) => (StatusCode::OK, content_type, body),
                Err((status, message)) => (status, "text/plain", message.to_string()),
            };
            Response::builder()
                .status(status)
                .header("content-type", content_type)
                .header("content-security-policy", "frame-ancestors 'none'")
                .header("cross-origin-opener-policy", "same-origin")
                .header("cross-origin-resource-policy", "same-origin")
                .header("x-content-type-options", "nosniff")
                .header("cache-control", "no-store")
                .body(body)
        });
        // With these options, `hyper` reads only while a request is incomplete, so it is safe for reads to block.
        let mut connection = pin!(
            http1::Builder::new().half_close(true).keep_alive(false).serve_connection(BlockingStream(stream), service)
        );
        while connection.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {}
        Ok(())
    }

    /// Returns the content type and the body of the response, or the status and the message of an error.
    async fn respond(&self, request: Request<Incoming>) -> Result<(&'static str, String), (StatusCode, &'static str)> {
        const FORBIDDEN: (StatusCode, &str) = (StatusCode::FORBIDDEN, "Open the address that `sim play` has printed.");
        const NOT_FOUND: (StatusCode, &str) = (StatusCode::NOT_FOUND, "There is no such page.");
        let (head, mut body) = request.into_parts();
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (root, action) = head.uri.path().split_at_checked(self.root.len()).ok_or(FORBIDDEN)?;
        // The port is not checked, because it may differ, for example behind `ssh -L`.
        let is_local = matches!(header("host").split(':').next(), Some("127.0.0.1" | "localhost"));
        if !is_local || !bool::from(root.as_bytes().ct_eq(self.root.as_bytes())) {
            return Err(FORBIDDEN);
        }
        if head.method == Method::GET {
            return action.is_empty().then(|| ("text/html", self.page.clone())).ok_or(NOT_FOUND);
        }
        if head.method != Method::POST || header("origin").strip_prefix("http://") != Some(header("host")) {
            return Err(FORBIDDEN);
        }
        let mut text = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let frame = frame.map_err(|_| (StatusCode::BAD_REQUEST, "The text is incomplete."))?;
            text.extend_from_slice(&frame.into_data().unwrap_or_default());
            if text.len() > TEXT_BYTES_MAX {
                return Err((StatusCode::PAYLOAD_TOO_LARGE, "The text is too long for a scenario."));
            }
        }
        let text = str::from_utf8(&text).map_err(|_| (StatusCode::BAD_REQUEST, "The text is not UTF-8."))?;
        Ok(("application/json", (self.post)(action, text).ok_or(NOT_FOUND)?))
    }
}

/// A socket that blocks instead of returning `Pending`, so that `hyper` needs no async runtime.
struct BlockingStream(TcpStream);

impl rt::Read for BlockingStream {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, mut buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let mut bytes = vec![0; buffer.remaining()];
        Poll::Ready(self.0.read(&mut bytes).map(|length| buffer.put_slice(&bytes[..length])))
    }
}

impl rt::Write for BlockingStream {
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
