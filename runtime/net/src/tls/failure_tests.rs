//! Tests of sessions in which `rustls` stops encrypting: after an error, and when the keys are used up.

use super::{Session, connect, provider::provider, verify::Side};
use crate::{Pipe, PipeError};
use bytes::Bytes;
use mio::{Events, Poll, Token, net::UnixStream};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, ServerConnection, SupportedCipherSuite, SupportedProtocolVersion,
    Tls12CipherSuite, Tls13CipherSuite,
    crypto::{CipherSuiteCommon, CryptoProvider},
    pki_types::PrivatePkcs8KeyDer,
    version::{TLS12, TLS13},
};
use std::{sync::Arc, time::Duration};

/// How many records one key may encrypt in these tests. With AES-GCM, the real limit is 2^24.
const RECORDS_MAX: u64 = 100;
/// One message that waits to share its record with others, and one that is encrypted at once into two records.
const MESSAGE_LENGTHS: [usize; 2] = [10, 20_000];

fn with_low_limit(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let lowered = |common: &CipherSuiteCommon| CipherSuiteCommon { confidentiality_limit: RECORDS_MAX, ..*common };
    match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: lowered(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: lowered(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    }
}

/// A client and a server after their handshake.
fn connected(version: &'static SupportedProtocolVersion) -> [Session; 2] {
    let cipher_suites = provider().cipher_suites.iter().map(with_low_limit).collect();
    let provider = Arc::new(CryptoProvider { cipher_suites, ..CryptoProvider::clone(&provider()) });
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[version]).unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![identity.cert.der().clone()], key.into()).unwrap();
    let mut client = Session::new(connect(client.into(), "localhost:1").unwrap().into(), Side::Client);
    let mut server = Session::new(ServerConnection::new(server.into()).unwrap().into(), Side::Server);
    while client.is_handshaking() || server.is_handshaking() {
        server.receive(&client.take_output(), |_| {}).unwrap();
        client.receive(&server.take_output(), |_| {}).unwrap();
    }
    [client, server]
}

/// A client and a server, and then a server and a client.
fn in_both_orders(version: &'static SupportedProtocolVersion) -> [[Session; 2]; 2] {
    let [client, server] = connected(version);
    [connected(version), [server, client]]
}

/// Sends up to `count` messages over a socket, and checks that each arrives. Returns how many were sent, and the
/// sender's error if there is one.
fn send_messages(sessions: [Session; 2], length: usize, count: u64) -> (u64, Option<PipeError>) {
    let [sender, receiver] = sessions;
    let (sending_socket, receiving_socket) = UnixStream::pair().unwrap();
    let mut pipes = [Pipe::unix(sending_socket).with_tls(sender), Pipe::unix(receiving_socket).with_tls(receiver)];
    let mut poll = Poll::new().unwrap();
    for (number, pipe) in pipes.iter_mut().enumerate() {
        pipe.register(poll.registry(), Token(number)).unwrap();
    }
    let mut events = Events::with_capacity(2);
    let mut scratch = vec![0; 1 << 16];
    for number in 0..count {
        let message = Bytes::from(vec![number as u8; length]);
        pipes[0].push_chunks(std::slice::from_ref(&message));
        let mut received = Vec::new();
        while received.len() < length {
            if let Err(error) = pipes[0].flush() {
                return (number, Some(error));
            }
            poll.poll(&mut events, Some(Duration::from_secs(60))).unwrap();
            assert!(!events.is_empty(), "message {number} was lost without an error");
            events.iter().for_each(|event| pipes[event.token().0].record_readiness(event));
            let collect = |bytes: &[u8]| {
                received.extend_from_slice(bytes);
                Ok::<(), PipeError>(())
            };
            pipes[1].read_with_budget(&mut { usize::MAX }, &mut scratch, collect).unwrap();
        }
        assert_eq!(received, message);
    }
    (count, None)
}

/// A record from `sender` in which one bit is wrong.
fn corrupted_record(sender: &mut Session) -> Vec<u8> {
    sender.send(b"request");
    let mut record = sender.take_output();
    *record.last_mut().unwrap() ^= 1;
    record
}

#[test]
fn a_tls_1_2_connection_fails_when_its_keys_are_used_up() {
    for length in MESSAGE_LENGTHS {
        for sessions in in_both_orders(&TLS12) {
            let (sent, error) = send_messages(sessions, length, 3 * RECORDS_MAX);
            assert!((RECORDS_MAX / 3..RECORDS_MAX).contains(&sent), "{sent}");
            let Some(PipeError::Tls(error)) = error else { panic!("{error:?}") };
            assert!(error.to_string().contains("TLS 1.2 cannot renew"), "{error}");
        }
    }
}

#[test]
fn a_tls_1_3_connection_renews_its_keys() {
    for length in MESSAGE_LENGTHS {
        for sessions in in_both_orders(&TLS13) {
            let (_, error) = send_messages(sessions, length, 3 * RECORDS_MAX);
            assert!(error.is_none(), "{error:?}");
        }
    }
}

#[test]
fn after_a_corrupted_record_only_an_alert_is_sent() {
    for version in [&TLS12, &TLS13] {
        for length in MESSAGE_LENGTHS {
            for [mut sender, mut receiver] in in_both_orders(version) {
                receiver.send(b"queued before the error");
                assert!(receiver.receive(&corrupted_record(&mut sender), |_| panic!("it is corrupted")).is_err());
                receiver.send(&vec![0; length]);
                let output = receiver.take_output();
                assert_eq!(receiver.unsent(), 0);
                let error = sender.receive(&output, |_| panic!("data follows the error")).unwrap_err();
                assert!(error.to_string().contains("BadRecordMac"), "{error}");
            }
        }
    }
}

#[test]
fn a_closed_session_ignores_a_corrupted_record() {
    for version in [&TLS12, &TLS13] {
        for [mut sender, mut receiver] in in_both_orders(version) {
            receiver.send(b"the last response");
            receiver.close();
            receiver.receive(&corrupted_record(&mut sender), |_| panic!("it is corrupted")).unwrap();
            let mut received = Vec::new();
            sender.receive(&receiver.take_output(), |plaintext| received.extend_from_slice(plaintext)).unwrap();
            assert_eq!(received, b"the last response");
        }
    }
}
