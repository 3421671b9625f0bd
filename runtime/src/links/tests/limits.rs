//! Tests of the limits on connections, memory and time under many clients.

use super::*;
use crate::links::{clients::SURPLUS_MAX, peers::UNIDENTIFIED_MAX};
use iosdb_core::{
    ids::{Sequence, SessionId},
    message::{Admin, ReadMode, Refusal, RequestKey},
};

impl ClientSide {
    fn turns(&mut self, count: usize) {
        (0..count).for_each(|_| self.turn());
    }
}

/// The responses received on a blocking socket.
fn heard(socket: &mut TcpStream) -> Vec<ClientResponse> {
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    let (mut reader, mut said) = (FrameReader::default(), Vec::new());
    let mut scratch = [0; 1024];
    while let Ok(read @ 1..) = socket.read(&mut scratch) {
        let mut bytes = &scratch[..read];
        said.extend(std::iter::from_fn(|| reader.read(&mut bytes, &mut SmallPayloads::default()).unwrap()));
    }
    said
}

#[test]
fn surplus_connections_are_refused_until_a_place_is_free() {
    let mut side = client_side(2);
    let mut first = side.connect();
    let connection = side.identify(&mut first);
    let _second = side.connect();
    let mut third = side.connect();
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Leader, payload: Bytes::from_static(b"x") });
    let session = SessionId { index: iosdb_core::ids::Index(1), position: 0 };
    let write = ClientRequest::new(
        0,
        Body::Write {
            session,
            sequence: Sequence(1),
            acked: Sequence(0),
            timeout: Span::FOREVER,
            payload: Bytes::new(),
        },
    );
    third.write_all(&[frame(&read), frame(&write)].concat()).unwrap();
    side.turns(3);
    let refused = |request| ClientResponse::Refused { request, refusal: Refusal::OVERLOADED };
    assert_eq!(heard(&mut third), [refused(RequestKey::Tag(5)), refused(RequestKey::Write(session, Sequence(1)))]);
    assert!(side.inputs.is_empty(), "the node hears nothing of it: {:?}", side.inputs);

    // Requests for the member's status are answered in any case.
    third.write_all(&frame(&ClientRequest::new(6, Admin::Status))).unwrap();
    side.turn_until(|side| !side.inputs.is_empty());
    drop(first);
    side.turn_until(|side| side.inputs.contains(&Input::Gone { connection }));
    side.inputs.clear();
    side.identify(&mut third);
    side.now = side.now + Span::secs(60);
    side.turns(3);
    assert!(!is_closed(&mut third), "it has a place now");
    assert_eq!((side.clients.count(), side.clients.refused()), (1, 1));
}

#[test]
fn surplus_connections_are_closed_soon_and_further_ones_at_once() {
    let mut side = client_side(1);
    let mut first = side.connect();
    side.identify(&mut first);
    let mut surplus: Vec<TcpStream> = (0..SURPLUS_MAX).map(|_| side.connect()).collect();
    side.turn_until(|side| side.clients.count() == 1 + SURPLUS_MAX);
    let mut further = side.connect();
    side.turn_until(|_| is_closed(&mut further));
    surplus[0].write_all(b"rubbish").unwrap();
    side.turn_until(|_| is_closed(&mut surplus[0]));
    surplus[1].write_all(&frame(&ClientRequest::new(1, Body::Register))).unwrap();
    side.turn_until(|_| heard(&mut surplus[1]).len() == 1);
    assert!(!is_closed(&mut surplus[1]) && !is_closed(&mut surplus[2]));
    let heard = side.identify(&mut surplus[2]);
    side.now = side.clients.deadline().unwrap();
    side.turn_until(|side| side.clients.count() == 1);
    assert!(surplus.iter_mut().all(is_closed) && !is_closed(&mut first));
    assert_eq!(side.inputs, [Input::Gone { connection: heard }], "only a connection known to the core is reported");
}

#[test]
fn only_idle_connections_are_closed() {
    let mut side = limited(ClientLimits { connections: 9, memory: 1 << 20, idle: Span::secs(10) });
    let [mut silent, mut asking, mut told] = [side.connect(), side.connect(), side.connect()];
    let gone = side.identify(&mut silent);
    side.identify(&mut asking);
    let to = side.identify(&mut told);
    side.now = Time(1) + Span::secs(9);
    side.turn();
    side.identify(&mut asking);
    side.reply(to, 10);
    side.now = Time(1) + Span::secs(10);
    side.turn_until(|_| is_closed(&mut silent));
    assert_eq!(side.inputs, [Input::Gone { connection: gone }]);
    side.turns(3);
    assert!(!is_closed(&mut asking) && !is_closed(&mut told));
    side.now = Time(1) + Span::secs(19);
    side.turn_until(|_| is_closed(&mut asking) && is_closed(&mut told));
}

#[test]
fn unidentified_connections_take_no_memory_from_clients() {
    let mut side = limited(ClientLimits { connections: 100, memory: 16 << 20, idle: Span::ZERO });
    let mut known = side.connect();
    let connection = side.identify(&mut known);
    // Each starts a request and never completes it.
    let request =
        frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: vec![0; 1 << 20].into() }));
    let mut unidentified: Vec<TcpStream> = (0..20).map(|_| side.connect()).collect();
    let mut most = 0;
    for piece in request.chunks(16 << 10).take(20) {
        for unidentified in &mut unidentified {
            // Closed connections refuse the data.
            let _ = unidentified.write_all(piece);
        }
        side.turn();
        most = most.max(side.clients.memory().used);
    }
    let closed = unidentified.iter_mut().map(is_closed).filter(|closed| *closed).count();
    assert!((1 << 19..3 << 19).contains(&most), "a sixteenth, give or take what one turn brings: {most}");
    assert!(closed > 0 && side.inputs.is_empty(), "{closed} closed");
    side.reply(connection, 1 << 20);
    side.turn();
    assert!(!is_closed(&mut known));

    // At the limit for all clients, an answer that does not fit closes its own connection.
    let mut others: Vec<TcpStream> = (0..3).map(|_| side.connect()).collect();
    let names: Vec<ConnectionId> = others.iter_mut().map(|other| side.identify(other)).collect();
    names.iter().for_each(|name| side.reply(*name, 7 << 20));
    assert_eq!(side.inputs, [Input::Gone { connection: names[2] }]);
}

#[test]
fn one_iteration_reads_a_limited_share() {
    let mut side = client_side(100);
    let mut sockets: Vec<TcpStream> = (0..64).map(|_| side.connect()).collect();
    for socket in &mut sockets {
        side.identify(socket);
    }
    // Small enough that the system buffers each request completely until it is read.
    let request =
        frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; 32 << 10]) }));
    for socket in &mut sockets {
        socket.write_all(&request).unwrap();
    }
    let mut turns = Vec::new();
    side.turn_until(|side| {
        turns.push(std::mem::take(&mut side.inputs).len());
        turns.iter().sum::<usize>() == 64
    });
    assert!(turns.iter().all(|requests| *requests <= 33), "no turn takes all of them: {turns:?}");
}

#[test]
fn busy_clients_do_not_starve_others() {
    let mut side = client_side(100);
    // Each sends without pause, and one iteration reads the data of at most four.
    let mut sockets: Vec<TcpStream> = (0..12).map(|_| side.connect()).collect();
    let names: Vec<ConnectionId> = sockets.iter_mut().map(|socket| side.identify(socket)).collect();
    let requests =
        frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; 8 << 10]) }))
            .repeat(64);
    let mut written = vec![0; sockets.len()];
    sockets.iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
    let mut heard = vec![0; sockets.len()];
    for _ in 0..60 {
        for (socket, written) in sockets.iter_mut().zip(&mut written) {
            while let Ok(more) = socket.write(&requests[*written..]) {
                *written = (*written + more) % requests.len();
            }
        }
        side.turn();
        for input in side.inputs.drain(..) {
            let Input::Client {
                connection,
                request: ClientRequest { body: Body::Read { mode: ReadMode::Leader, .. }, .. },
            } = input
            else {
                panic!("{input:?}")
            };
            heard[names.iter().position(|name| *name == connection).unwrap()] += 1;
        }
    }
    let (least, most) = (heard.iter().min().unwrap(), heard.iter().max().unwrap());
    assert!(10 * least > *most, "nobody has to wait for ever: {heard:?}");
}

#[test]
fn requests_of_many_clients_are_read_in_order_and_answered() {
    let mut side = client_side(200);
    let mut sockets: Vec<TcpStream> = (0..100).map(|_| side.connect()).collect();
    let names: Vec<ConnectionId> = sockets.iter_mut().map(|socket| side.identify(socket)).collect();
    // Some requests are longer than a batched read, and some arrive in halves.
    let request = |tag| {
        ClientRequest::new(tag, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; tag as usize * 20]) })
    };
    for tag in 0..150 {
        let bytes = frame(&request(tag));
        sockets.iter_mut().for_each(|socket| socket.write_all(&bytes[..bytes.len() / 2]).unwrap());
        side.turn();
        sockets.iter_mut().for_each(|socket| socket.write_all(&bytes[bytes.len() / 2..]).unwrap());
        side.turn_until(|side| side.inputs.len() == names.len());
        for input in side.inputs.drain(..) {
            assert!(matches!(&input, Input::Client { request: heard, .. } if *heard == request(tag)), "{input:?}");
        }
        names.iter().for_each(|name| side.reply(*name, tag as usize * 20));
    }
    side.turn();
    for socket in &mut sockets {
        let said = heard(socket);
        assert_eq!(said.len(), 150);
        let lengths = said.iter().map(|response| match response {
            ClientResponse::Read { payload, .. } => payload.len(),
            other => panic!("{other:?}"),
        });
        assert!(lengths.eq((0..150).map(|tag| tag * 20)));
    }
}

#[test]
fn unidentified_connections_cannot_keep_a_member_out() {
    let (mut low, mut high) = pair();
    let address = low.peers.listener().local_addr().unwrap();
    let mut now = Time(1);
    let mut unidentified: Vec<TcpStream> =
        (0..UNIDENTIFIED_MAX + 5).map(|_| TcpStream::connect(address).unwrap()).collect();
    (0..10).for_each(|_| low.turn(now));
    let closed = unidentified.iter_mut().map(is_closed).collect::<Vec<_>>();
    assert!(
        closed[..5].iter().all(|closed| *closed) && closed[5..].iter().all(|closed| !closed),
        "the oldest ones are closed"
    );
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].links(1, true) == 1 && sides[1].links(0, true) == 1);
}
