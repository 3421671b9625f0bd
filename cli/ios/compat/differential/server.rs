//! A blocking gRPC client for one server, either Ios or etcd.

use crate::fixture::{TIMEOUT, connect};
use iosdb_gateway::client::{CallError, Client, ClientCall};
use prost::Message;
use std::{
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

    pub fn open(&mut self, method: &str) -> ClientCall {
        loop {
            let header = self.token.as_deref().map(|token| ("token", token));
            match self.client.open(&format!("/etcdserverpb.{method}"), header.as_slice()).unwrap() {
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
        let started_at = Instant::now();
        loop {
            match call.poll_next()? {
                Poll::Ready(Some(response)) => responses.push(response),
                Poll::Ready(None) => return Ok(responses),
                Poll::Pending => self.flush_and_read(),
            }
            assert!(started_at.elapsed() < TIMEOUT, "no answer to {method}");
        }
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
