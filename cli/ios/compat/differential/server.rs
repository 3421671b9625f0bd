//! A blocking gRPC client for one server, either Ios or etcd.

use crate::fixture::{TIMEOUT, connect};
use iosdb_gateway::{
    client::{CallError, Client, ClientCall},
    messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};
use prost::Message;
use std::{
    any::type_name,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    task::Poll,
    time::{Duration, Instant},
};

pub struct Server {
    socket: TcpStream,
    client: Client,
    buffer: Vec<u8>,
    /// The authentication token that new calls carry.
    pub token: Option<String>,
}

impl Server {
    pub fn connect(address: SocketAddr) -> Self {
        let socket = connect(address);
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
        Self { socket, client: Client::new(&format!("http://{address}")), buffer: vec![0; 1 << 16], token: None }
    }

    pub fn address(&self) -> SocketAddr {
        self.socket.peer_addr().unwrap()
    }

    /// `method` is a whole path, or the rest of a path after `/etcdserverpb.`.
    pub fn open(&mut self, method: &str) -> ClientCall {
        let path = if method.starts_with('/') { method.to_owned() } else { format!("/etcdserverpb.{method}") };
        loop {
            let header = self.token.as_deref().map(|token| ("token", token));
            match self.client.open(&path, header.as_slice()).unwrap() {
                Some(call) => return call,
                None => self.flush_and_read(),
            }
        }
    }

    /// Sends all requests of a call, and returns all its responses.
    pub fn call<R: Message + Default>(&mut self, method: &str, requests: &[impl Message]) -> Result<Vec<R>, CallError> {
        let mut call = self.open(method);
        requests.iter().for_each(|request| call.send(request));
        call.close();
        let mut responses = Vec::new();
        while let Some(response) = self.next_response(&mut call)? {
            responses.push(response);
        }
        Ok(responses)
    }

    /// Waits for the next response of a call. Returns `None` if the call has ended without an error.
    #[track_caller]
    pub fn next_response<R: Message + Default>(&mut self, call: &mut ClientCall) -> Result<Option<R>, CallError> {
        let started_at = Instant::now();
        loop {
            match call.poll_next() {
                Poll::Ready(result) => return result,
                Poll::Pending => self.flush_and_read(),
            }
            assert!(started_at.elapsed() < TIMEOUT, "no {} from {}", type_name::<R>(), self.address());
        }
    }

    /// Logs in as a user whose password is the user's name. Later calls carry the token, which is also returned.
    pub fn log_in(&mut self, name: &str) -> String {
        self.token = None;
        let login = [AuthenticateRequest { name: name.into(), password: name.into() }];
        let token = self.call::<AuthenticateResponse>("Auth/Authenticate", &login).unwrap().remove(0).token;
        self.token.insert(token).clone()
    }

    /// Sends the queued frames, and reads from the socket for at most 10 ms.
    pub fn flush_and_read(&mut self) {
        loop {
            self.client.advance().unwrap();
            let output = self.client.take_output();
            if output.is_empty() {
                break;
            }
            self.socket.write_all(&output).unwrap();
        }
        match self.socket.read(&mut self.buffer) {
            // If the panic message shows port 2379, the server is etcd, which may have crashed. With some seeds, such
            // as 43, etcd exits with "range failed to find revision pair".
            Ok(0) => panic!("{:?} has closed the connection", self.socket.peer_addr()),
            Ok(length) => self.client.receive(&self.buffer[..length]),
            Err(error) => assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted), "{error}"),
        }
        self.client.advance().unwrap();
    }
}
