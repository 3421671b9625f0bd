//! The limits for connections without a user, while authentication is on.

use super::*;
use crate::clients::unauthenticated::READ_BYTES;
use iosdb_core::{
    message::{ReadMode, Rejection, RequestKey},
    permissions::Denial,
};

fn fixture() -> Fixture {
    let mut fixture = Fixture::with(ClientLimits { memory: 1 << 20, ..ClientLimits::default() });
    fixture.enable_auth();
    fixture
}

#[test]
fn one_iteration_reads_little_from_all_unauthenticated_clients_together() {
    let mut fixture = fixture();
    let request = frame(&ClientRequest::new(1, Body::Members));
    let mut total = 0;
    let mut sockets = [(); 8].map(|()| fixture.connect());
    sockets.iter_mut().for_each(|socket| socket.write_all(&request.repeat(1000)).unwrap());
    fixture.run_until(|fixture| {
        let count = std::mem::take(&mut fixture.inputs).len();
        assert!(count * request.len() <= (16 << 10) + READ_BYTES, "{count}");
        total += count;
        total == 8000
    });
}

#[test]
fn a_long_native_request_is_denied_and_skipped() {
    let mut fixture = fixture();
    let mut socket = fixture.connect();
    let read = Body::Read { mode: ReadMode::Leader, payload: vec![0; 40_000].into() };
    socket.write_all(&[read, Body::Hello].map(|body| frame(&ClientRequest::new(1, body))).concat()).unwrap();
    fixture.run_until(|fixture| {
        assert!(fixture.clients.usage().memory.used < 1000);
        !fixture.inputs.is_empty()
    });
    assert!(matches!(&fixture.inputs[0], Input::Client { request, .. } if request.body == Body::Hello));
    let rejection = Rejection::Denied(Denial::NoUser);
    assert_eq!(responses(&mut socket), [ClientResponse::Rejected { request: RequestKey::Tag(1), rejection }]);
}
