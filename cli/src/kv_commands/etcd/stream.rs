//! The byte stream to etcd: a socket, with TLS if the address begins with `https://`.

use crate::{
    exit::{CommandError, Exit},
    kv_commands::arguments::Etcd,
};
use iosdb_net::tls::{client_config, connect};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::{
    io::{self, ErrorKind, Read, Write},
    net::TcpStream,
    sync::Arc,
};

/// The TLS configuration for new connections. `None` means no TLS.
pub type Tls = Option<Arc<ClientConfig>>;

pub enum Stream {
    Plain(TcpStream),
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

/// Reads the certificates given on the command line for `url`.
pub fn tls(url: &str, options: &Etcd) -> Result<Tls, CommandError> {
    let ca_path = match (url.starts_with("https://"), &options.etcd_cacert) {
        (false, None) => return Ok(None),
        (true, Some(path)) => path,
        (true, None) => {
            let why = "an https:// address needs --etcd-cacert, with the CA certificate of etcd";
            return Err(CommandError::new(Exit::Usage, why));
        }
        (false, Some(_)) => {
            return Err(CommandError::new(Exit::Usage, "--etcd-cacert requires an address that begins with https://"));
        }
    };
    let client_identity = options.etcd_cert.as_deref().zip(options.etcd_key.as_deref());
    let config = client_config(ca_path, client_identity, b"h2")
        .map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
    Ok(Some(Arc::new(config)))
}

impl Stream {
    /// Wraps a socket that is connected to `address` (`host:port`). If `tls` is set, performs the TLS handshake.
    pub fn new(mut socket: TcpStream, address: &str, tls: &Tls) -> io::Result<Self> {
        let Some(config) = tls else { return Ok(Self::Plain(socket)) };
        let mut connection = connect(config.clone(), address)?;
        connection.complete_io(&mut socket).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => io::Error::new(ErrorKind::TimedOut, "the TLS handshake timed out"),
            _ => error,
        })?;
        Ok(Self::Encrypted(Box::new(StreamOwned::new(connection, socket))))
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Encrypted(stream) => &stream.sock,
        }
    }
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(into),
            Self::Encrypted(stream) => stream.read(into),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Encrypted(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.flush(),
            Self::Encrypted(stream) => stream.flush(),
        }
    }
}
