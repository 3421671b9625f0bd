//! The half of `ios ui` that talks to the browser: HTTP/1.1 with one request for each connection.

use http::Response;
use iosdb_net::names::host_of;
use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read, Write},
    net::{Shutdown, TcpStream},
    time::Duration,
};

/// The limit is generous, because a browser also sends the cookies of all other programs on this host.
const HEAD_BYTES_MAX: u64 = 64 << 10;
const HEADERS_MAX: usize = 64;
const BODY_BYTES_MAX: usize = 64 << 20;

pub struct Request {
    pub method: String,
    pub target: String,
    headers: BTreeMap<String, String>,
}

impl Request {
    /// Reads the request line and the headers, but not the body.
    pub fn read(reader: &mut impl BufRead) -> Option<Self> {
        let mut head = Vec::new();
        let mut reader = reader.take(HEAD_BYTES_MAX);
        while reader.read_until(b'\n', &mut head).ok()? > "\r\n".len() {}
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        parsed.parse(&head).ok().filter(httparse::Status::is_complete)?;
        let headers = parsed
            .headers
            .iter()
            .map(|header| (header.name.to_lowercase(), String::from_utf8_lossy(header.value).into()));
        Some(Self { method: parsed.method?.into(), target: parsed.path?.into(), headers: headers.collect() })
    }

    pub fn read_body(&self, reader: &mut impl Read) -> Option<Vec<u8>> {
        let length = self.header("content-length").unwrap_or("0").parse().ok()?;
        let mut body =
            (length <= BODY_BYTES_MAX && self.header("transfer-encoding").is_none()).then(|| vec![0; length])?;
        reader.read_exact(&mut body).ok().map(|()| body)
    }

    /// The value of a header. `name` must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Whether the request comes from a page of another origin, or from one whose host name was rebound to this machine
    /// (DNS rebinding). The port in `Host` is not checked, because it may be that of a tunnel.
    pub fn is_cross_origin(&self) -> bool {
        let host = self.header("host").unwrap_or_default();
        !["127.0.0.1", "localhost"].contains(&host_of(host))
            || self.header("origin").is_some_and(|origin| origin.strip_prefix("http://") != Some(host))
    }
}

pub fn respond(mut socket: &TcpStream, response: &Response<String>) -> io::Result<()> {
    let status = response.status();
    let body = response.body();
    let mut head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    for (name, value) in response.headers().iter().filter(|(name, _)| *name != "content-length") {
        head += &format!("{name}: {}\r\n", String::from_utf8_lossy(value.as_bytes()));
    }
    socket.write_all(format!("{head}\r\n{body}").as_bytes())?;
    // Closing with an unread body would reset the connection, and the browser could miss the response.
    socket.shutdown(Shutdown::Write)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    io::copy(&mut socket.take(HEAD_BYTES_MAX), &mut io::sink()).map(drop)
}

pub fn respond_with_text(socket: &TcpStream, status: u16, text: &str) -> io::Result<()> {
    let response = Response::builder().status(status).header("content-type", "text/plain; charset=utf-8");
    respond(socket, &response.body(text.to_owned()).map_err(io::Error::other)?)
}
