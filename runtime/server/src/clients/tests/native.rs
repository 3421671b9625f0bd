//! Clients of the native protocol: invalid requests, backpressure, and the limits on connections, memory and time.
//!
//! A connection is *identified* once it has sent a complete request. An *over-limit* connection is one beyond the limit
//! on connections.

use super::*;
use iosdb_core::{
    Sequence, SessionId,
    message::{Admin, PeerMessage, ReadMode, Rejection, RequestKey},
    wire::checksum,
};

#[test]
fn invalid_requests_close_only_their_own_connection() {
    let mut fixture = Fixture::new(100);
    let mut good = fixture.connect();
    let connection = fixture.identify(&mut good);
    let mut huge = frame(&ClientRequest::new(1, Body::Hello));
    huge[8..12].copy_from_slice(&(100u32 << 20).to_le_bytes());
    let head_checksum = checksum(&[&huge[..16]]).to_le_bytes();
    huge[16..20].copy_from_slice(&head_checksum);
    let peer_frame = frame(&PeerMessage::PreVote { view: View::ZERO, commit_index: Default::default() });
    let noise: Vec<u8> = (0..4096u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    for bad in [&huge[..], &peer_frame, &noise, b" {}\n", b"\x00"] {
        let mut socket = fixture.connect();
        socket.write_all(bad).unwrap();
        fixture.run_until(|_| is_closed(&mut socket));
    }
    assert!(fixture.inputs.is_empty(), "nothing reaches the node: {:?}", fixture.inputs);
    fixture.reply(connection, 10);
    fixture.run_iteration();
    let mut reader = FrameReader::<ClientResponse>::default();
    let mut bytes = [0; 256];
    let read = good.read(&mut bytes).unwrap();
    assert!(matches!(
        reader.read(&mut &bytes[..read], &mut PayloadArena::default()),
        Ok(Some(ClientResponse::Read { tag: 1, .. }))
    ));
}

#[test]
fn only_connections_without_a_request_are_closed_at_the_identify_deadline() {
    let mut fixture = Fixture::new(100);
    let mut identified = fixture.connect();
    fixture.identify(&mut identified);
    let mut silent = fixture.connect();
    let mut slow = fixture.connect();
    slow.write_all(&frame(&ClientRequest::new(1, Body::Hello))[..12]).unwrap();
    (0..5).for_each(|_| fixture.run_iteration());
    assert!(!is_closed(&mut silent) && !is_closed(&mut slow));
    fixture.now = fixture.clients.deadline().expect("unidentified connections have a deadline");
    assert!(fixture.now > Time(1));
    fixture.run_until(|_| is_closed(&mut silent) && is_closed(&mut slow));
    assert!(!is_closed(&mut identified));
    assert_eq!((fixture.clients.deadline(), fixture.inputs.len()), (None, 0));
}

#[test]
fn a_client_that_does_not_read_gets_backpressure_and_is_then_closed() {
    let flow = |connection, open| Input::FlowControl { connection, open };
    let mut fixture = Fixture::new(100);
    let mut socket = fixture.connect();
    let connection = fixture.identify(&mut socket);
    // This response is larger than the socket buffers and than the backpressure limit.
    let large = 7 << 20;
    fixture.reply(connection, large);
    fixture.run_iteration();
    socket.write_all(&frame(&ClientRequest::new(2, Body::Hello))).unwrap();
    (0..5).for_each(|_| fixture.run_iteration());
    assert_eq!(fixture.inputs, [flow(connection, false)], "the client's requests are not read");
    fixture.inputs.clear();
    let mut read = 0;
    socket.set_nonblocking(true).unwrap();
    let mut buffer = vec![0; 1 << 20];
    fixture.run_until(|fixture| {
        read += socket.read(&mut buffer).unwrap_or(0);
        fixture.inputs.len() == 2
    });
    let caller = iosdb_core::Caller::from_address(socket.local_addr().unwrap());
    let hello = Input::Client { connection, request: ClientRequest { caller, ..ClientRequest::new(2, Body::Hello) } };
    assert_eq!(fixture.inputs, [flow(connection, true), hello]);
    fixture.inputs.clear();

    let before = fixture.clients.usage().memory.used;
    (0..40).for_each(|_| fixture.reply(connection, 1 << 20));
    assert_eq!(fixture.inputs, [Input::ClientClosed { connection }], "the node is told of the close once");
    assert!(fixture.clients.usage().memory.used < before + (9 << 20), "the connection's memory is freed");
}

#[test]
fn surplus_connections_are_rejected_until_there_is_capacity() {
    let mut fixture = Fixture::new(2);
    let mut first = fixture.connect();
    let connection = fixture.identify(&mut first);
    let _second = fixture.connect();
    let mut third = fixture.connect();
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Leader, payload: Bytes::from_static(b"x") });
    let session = SessionId { index: Index(1), position: 0 };
    let write = ClientRequest::new(
        0,
        Body::Write {
            session,
            sequence: Sequence(1),
            acked: Sequence(0),
            timeout: Nanos::FOREVER,
            payload: Bytes::new(),
        },
    );
    third.write_all(&[frame(&read), frame(&write)].concat()).unwrap();
    fixture.run_iterations(3);
    let rejected = |request| ClientResponse::Rejected { request, rejection: Rejection::OVERLOADED };
    assert_eq!(
        responses(&mut third),
        [rejected(RequestKey::Tag(5)), rejected(RequestKey::Write(session, Sequence(1)))]
    );
    assert!(fixture.inputs.is_empty(), "nothing reaches the node: {:?}", fixture.inputs);

    // Requests for the member's status are served even on an over-limit connection.
    third.write_all(&frame(&ClientRequest::new(6, Admin::Status))).unwrap();
    fixture.run_until(|fixture| !fixture.inputs.is_empty());
    drop(first);
    fixture.run_until(|fixture| fixture.inputs.contains(&Input::ClientClosed { connection }));
    fixture.inputs.clear();
    fixture.identify(&mut third);
    fixture.now = fixture.now + Nanos::secs(60);
    fixture.run_iterations(3);
    assert!(!is_closed(&mut third), "there is room for the third connection now");
    assert_eq!((fixture.connection_count(), fixture.clients.usage().rejections.connections), (1, 1));
}

#[test]
fn surplus_connections_time_out_and_the_oldest_is_evicted() {
    let mut fixture = Fixture::new(1);
    let mut first = fixture.connect();
    fixture.identify(&mut first);
    let mut over_limit: Vec<TcpStream> = (0..OVER_LIMIT_CONNECTIONS_MAX).map(|_| fixture.connect()).collect();
    fixture.run_until(|fixture| fixture.connection_count() == 1 + OVER_LIMIT_CONNECTIONS_MAX);
    over_limit.push(fixture.connect());
    let mut oldest = over_limit.remove(0);
    fixture.run_until(|_| is_closed(&mut oldest));
    over_limit[0].write_all(b"\xb5 is followed by rubbish").unwrap();
    fixture.run_until(|_| is_closed(&mut over_limit[0]));
    over_limit[1].write_all(&frame(&ClientRequest::new(1, Body::Register))).unwrap();
    fixture.run_until(|_| responses(&mut over_limit[1]).len() == 1);
    assert!(!is_closed(&mut over_limit[1]) && !is_closed(&mut over_limit[2]));
    let known_to_node = fixture.identify(&mut over_limit[2]);
    fixture.now = fixture.clients.deadline().unwrap();
    fixture.run_until(|fixture| fixture.connection_count() == 1);
    assert!(over_limit.iter_mut().all(is_closed) && !is_closed(&mut first));
    assert_eq!(
        fixture.inputs,
        [Input::ClientClosed { connection: known_to_node }],
        "only a connection known to the node is reported"
    );
}

#[test]
fn only_idle_connections_are_closed() {
    let mut fixture = Fixture::with(ClientLimits { connections: 9, idle: Nanos::secs(10), ..ClientLimits::default() });
    let mut silent = fixture.connect();
    let mut requesting = fixture.connect();
    let mut receiving = fixture.connect();
    let silent_id = fixture.identify(&mut silent);
    fixture.identify(&mut requesting);
    let receiving_id = fixture.identify(&mut receiving);
    fixture.now = Time(1) + Nanos::secs(9);
    fixture.run_iteration();
    fixture.identify(&mut requesting);
    fixture.reply(receiving_id, 10);
    fixture.run_iteration();
    fixture.now = Time(1) + Nanos::secs(10);
    fixture.run_until(|_| is_closed(&mut silent));
    assert_eq!(fixture.inputs, [Input::ClientClosed { connection: silent_id }]);
    fixture.run_iterations(3);
    assert!(!is_closed(&mut requesting) && !is_closed(&mut receiving));
    fixture.now = Time(1) + Nanos::secs(19);
    fixture.run_until(|_| is_closed(&mut requesting) && is_closed(&mut receiving));
}

#[test]
fn clients_return_the_memory_that_they_have_borrowed_from_the_data() {
    let pool = 100 << 20;
    let limits = ClientLimits { connections: 100, memory: 50 << 20, pool, ..ClientLimits::default() };
    let mut fixture = Fixture::with(limits);
    let mut sockets = Vec::new();
    for _ in 0..80 {
        let mut socket = fixture.connect();
        fixture.now = fixture.now + Nanos::millis(1);
        fixture.identify(&mut socket);
        sockets.push(socket);
    }
    let mut limits_with = |free_bytes: usize| {
        let node = NodeMemory { watch_bytes: pool - free_bytes, has_leader: true, ..NodeMemory::default() };
        fixture.clients.set_node_memory(&node);
        fixture.run_iteration();
        let usage = fixture.clients.usage();
        (usage.connections.limit as usize, usage.memory.limit as usize)
    };
    let bytes_of = |connections| connections * ClientLimits::CONNECTION_BYTES;
    assert_eq!(limits_with(pool), (100, 50 << 20));
    assert_eq!(limits_with(bytes_of(80) + (20 << 20)), (100, 20 << 20));
    assert!(!sockets.iter_mut().any(is_closed));
    assert_eq!(limits_with(bytes_of(70) + limits.buffer_bytes_min()), (70, limits.buffer_bytes_min()));
    assert_eq!(Vec::from_iter(sockets.iter_mut().map(is_closed)), [vec![true; 10], vec![false; 70]].concat());
    assert_eq!(limits_with(0), (64, limits.buffer_bytes_min()));
}

#[test]
fn unidentified_connections_take_no_memory_from_identified_ones() {
    let mut fixture = Fixture::with(ClientLimits { connections: 100, memory: 16 << 20, ..ClientLimits::default() });
    let mut identified = fixture.connect();
    let connection = fixture.identify(&mut identified);
    // Each client starts a request and never completes it.
    let request =
        frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: vec![0; 1 << 20].into() }));
    let mut unidentified: Vec<TcpStream> = (0..20).map(|_| fixture.connect()).collect();
    let mut peak = 0;
    for chunk in request.chunks(16 << 10).take(20) {
        for socket in &mut unidentified {
            // The write fails if the member has already closed this connection.
            let _ = socket.write_all(chunk);
        }
        fixture.run_iteration();
        peak = peak.max(fixture.clients.usage().memory.used);
    }
    let closed = unidentified.iter_mut().map(is_closed).filter(|closed| *closed).count();
    assert!((1 << 19..3 << 19).contains(&peak), "the peak is about a sixteenth of the budget: {peak}");
    assert!(closed > 0 && fixture.inputs.is_empty(), "{closed} closed");
    fixture.reply(connection, 1 << 20);
    fixture.run_iteration();
    assert!(!is_closed(&mut identified));

    // When the memory budget for all clients is exceeded, the connection that holds the most memory is closed.
    let mut others: Vec<TcpStream> = (0..3).map(|_| fixture.connect()).collect();
    let ids: Vec<ConnectionId> = others.iter_mut().map(|other| fixture.identify(other)).collect();
    ids.iter().zip([7 << 20, 15 << 20, 7 << 20]).for_each(|(id, length)| fixture.reply(*id, length));
    fixture.run_iteration();
    fixture.inputs.retain(|input| !matches!(input, Input::FlowControl { .. }));
    assert_eq!(fixture.inputs, [Input::ClientClosed { connection: ids[1] }]);
}

#[test]
fn one_iteration_reads_a_limited_number_of_bytes() {
    let mut fixture = Fixture::new(100);
    let mut sockets: Vec<TcpStream> = (0..64).map(|_| fixture.connect()).collect();
    for socket in &mut sockets {
        fixture.identify(socket);
    }
    // Each request is small enough to fit completely into the socket buffers.
    let request =
        frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; 31 << 10]) }));
    for socket in &mut sockets {
        socket.write_all(&request).unwrap();
    }
    let mut per_iteration = Vec::new();
    fixture.run_until(|fixture| {
        per_iteration.push(std::mem::take(&mut fixture.inputs).len());
        per_iteration.iter().sum::<usize>() == 64
    });
    assert!(per_iteration.iter().all(|requests| *requests <= 33), "no turn reads all requests: {per_iteration:?}");
}

#[test]
fn busy_clients_do_not_starve_others() {
    let mut fixture = Fixture::new(100);
    // Each client sends without pause, so one loop iteration cannot read all the requests that are waiting.
    let mut sockets: Vec<TcpStream> = (0..12).map(|_| fixture.connect()).collect();
    let ids: Vec<ConnectionId> = sockets.iter_mut().map(|socket| fixture.identify(socket)).collect();
    let requests =
        frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; 8 << 10]) }))
            .repeat(64);
    let mut written = vec![0; sockets.len()];
    sockets.iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
    let mut received = vec![0; sockets.len()];
    for _ in 0..60 {
        for (socket, written) in sockets.iter_mut().zip(&mut written) {
            while let Ok(more) = socket.write(&requests[*written..]) {
                *written = (*written + more) % requests.len();
            }
        }
        fixture.run_iteration();
        for input in fixture.inputs.drain(..) {
            let Input::Client {
                connection,
                request: ClientRequest { body: Body::Read { mode: ReadMode::Leader, .. }, .. },
            } = input
            else {
                panic!("{input:?}")
            };
            received[ids.iter().position(|id| *id == connection).unwrap()] += 1;
        }
    }
    let least = received.iter().min().unwrap();
    let most = received.iter().max().unwrap();
    assert!(10 * least > *most, "no client is starved: {received:?}");
}

#[test]
fn requests_of_many_clients_are_read_in_order_and_get_responses() {
    let mut fixture = Fixture::new(200);
    let mut sockets: Vec<TcpStream> = (0..100).map(|_| fixture.connect()).collect();
    let ids: Vec<ConnectionId> = sockets.iter_mut().map(|socket| fixture.identify(socket)).collect();
    // Each request is sent in two halves.
    let request = |tag| {
        ClientRequest::new(tag, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; tag as usize * 20]) })
    };
    for tag in 0..150 {
        let bytes = frame(&request(tag));
        sockets.iter_mut().for_each(|socket| socket.write_all(&bytes[..bytes.len() / 2]).unwrap());
        fixture.run_iteration();
        sockets.iter_mut().for_each(|socket| socket.write_all(&bytes[bytes.len() / 2..]).unwrap());
        fixture.run_until(|fixture| fixture.inputs.len() == ids.len());
        for input in fixture.inputs.drain(..) {
            assert!(
                matches!(&input, Input::Client { request: received, .. } if received.body == request(tag).body),
                "{input:?}"
            );
        }
        ids.iter().for_each(|id| fixture.reply(*id, tag as usize * 2));
    }
    fixture.run_iteration();
    for socket in &mut sockets {
        let received = responses(socket);
        assert_eq!(received.len(), 150);
        let lengths = received.iter().map(|response| match response {
            ClientResponse::Read { payload, .. } => payload.len(),
            other => panic!("{other:?}"),
        });
        assert!(lengths.eq((0..150).map(|tag| tag * 2)));
    }
}

#[test]
fn one_host_cannot_take_all_connections() {
    let mut fixture = Fixture::new(4);
    let mut flood: Vec<TcpStream> = (0..4).map(|_| fixture.connect()).collect();
    flood.iter_mut().for_each(|socket| _ = fixture.identify(socket));
    let mut listener = Listener::bind("127.0.0.1:0", "clients").unwrap().listen(None).unwrap();
    let mut other = TcpStream::connect(listener.address().unwrap()).unwrap();
    let (pipe, _) = listener.accept(fixture.now).pop().unwrap();
    let accepted = Accepted { pipe, address: ([10, 0, 0, 7], 1).into(), scope: Scope::Full };
    fixture.clients.adopt(fixture.now, accepted, fixture.poll.registry(), &mut fixture.inputs);
    assert!(matches!(fixture.inputs.pop_front(), Some(Input::ClientClosed { .. })));
    fixture.identify(&mut other);
    assert_eq!(flood.iter_mut().map(is_closed).filter(|is_closed| *is_closed).count(), 1);
}
