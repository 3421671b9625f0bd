//! Fuzzes the key-value store: requests, command lines typed by users, and replies read by clients.

use bytes::Bytes;
use iosdb_core::{
    Index, Revision, Time,
    service::{Access, ApplyContext, RequestError, Service},
};
use iosdb_store::{ExecutionError, Keys, List, Operation, Range, Reply, Store, Transaction, text};
use std::str::from_utf8;

/// Tests the same bytes as a request, as a command line and as a reply.
pub fn service_request(bytes: &[u8]) {
    check_request(bytes);
    if let Ok(line) = from_utf8(bytes) {
        check_line(line);
    }
    let list = encode(&[Operation::Range(Range::new(Keys::ALL))]);
    let _ = text::format_reply(&list, bytes);
    text::page(&list, Revision(1), bytes);
}

/// Executes arbitrary bytes as a request. Two equal stores must reach the same result, and clients must be able to
/// decode the reply. A request that is accepted as a read must change nothing, and must give the same reply whether it
/// is run as a read or as a write.
fn check_request(bytes: &[u8]) {
    let before = sample_store();
    let mut first = before.clone();
    let mut second = before.clone();
    let (changed, reply) = apply(&mut first, bytes);
    assert_eq!((changed, &reply), (apply(&mut second, bytes).0, &apply(&mut before.clone(), bytes).1));
    assert_eq!(first.fingerprint(), second.fingerprint());
    assert!(Reply::decode(&reply).is_ok(), "the reply to a write cannot be decoded");

    let mut query_reply = Vec::new();
    before.query(bytes, &mut query_reply);
    assert!(Reply::decode(&query_reply).is_ok(), "the reply to a read cannot be decoded");
    if Operation::is_size_query(bytes) {
        assert!(before.check(Access::Write, bytes).is_err() && !changed, "a size query must stay out of the log");
    } else if before.check(Access::Read, bytes).is_ok() {
        assert!(before.check(Access::Write, bytes).is_ok(), "a valid read is also valid as a write");
        assert!(!changed, "a read changed something");
        // The backup stream differs between members, so a read of it is rejected when it is executed as a write.
        let reads_stream = List::new(bytes).items().any(|operation| matches!(operation, Operation::Backup(_)));
        if reads_stream {
            assert_eq!(Reply::decode(&reply).ok(), Some(Reply::Rejected(ExecutionError::Malformed)));
        } else {
            assert_eq!(query_reply, reply);
        }
    }
}

/// A valid command line must become a request that the store accepts, unless it exceeds a limit.
fn check_line(line: &str) {
    let Ok((access, request)) = text::parse_line(line) else { return };
    let parts = iosdb_store::split_rewrites(&request);
    assert_eq!(parts.concat(), request, "splitting the request changed its bytes");
    match sample_store().check(access, &request) {
        Ok(()) | Err(RequestError::TooLarge { .. }) => check_request(&request),
        Err(error) => panic!("{line:?} became a request that is rejected: {error:?}"),
    }
}

/// Executes a request as a write. Returns whether the store changed, and the reply.
fn apply(store: &mut Store, request: &[u8]) -> (bool, Vec<u8>) {
    let mut reply = Vec::new();
    let before = store.fingerprint();
    store.apply(
        &ApplyContext { index: Index(9), position: 0, log_time: Time(1), caller: Default::default() },
        request,
        &mut reply,
    );
    (store.fingerprint() != before, reply)
}

fn sample_store() -> Store {
    let mut store = Store::default();
    for (key, value) in [("A", "1"), ("B", ""), ("key", "value")] {
        let request = encode(&[Operation::put(key.as_bytes(), value.as_bytes())]);
        store.apply(
            &ApplyContext { index: Index(1), position: 0, log_time: Time(0), caller: Default::default() },
            &request,
            &mut Vec::new(),
        );
    }
    store
}

fn encode(operations: &[Operation<'_>]) -> Bytes {
    iosdb_store::encode(operations).expect("samples are small")
}

/// Sample inputs for the fuzzer: requests, command lines and a reply.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let key = &b"A"[..];
    let value = &b"2"[..];
    let swap = Transaction::compare_and_set(key, Some(b"1"), value);
    let several = [Operation::put(b"C", value), swap.operation(), Operation::delete(b"B"), Operation::get(key)];
    let reads = [Operation::get(key), Operation::count(Keys::One(key)), Operation::count(Keys::ALL)];
    let list = Operation::Range(Range { limit: 10, ..Range::new(Keys::From(b"k")) });
    let (_, reply) = apply(&mut sample_store(), &encode(&several));
    vec![
        ("several", encode(&several).to_vec()),
        ("reads", encode(&reads).to_vec()),
        ("list", encode(&[list]).to_vec()),
        ("line", b"update A 1; get A; cas A 1 2; delete B; count; print".to_vec()),
        (
            "transaction",
            b"if version(A) = 0 and value(prefix 'k') != 2 then put A 1; ls else incr n end; get A".to_vec(),
        ),
        ("reply", reply),
    ]
}
