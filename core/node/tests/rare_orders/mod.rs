//! Tests orderings of events that are too rare for random runs.

use iosdb_core::{message::*, *};
use iosdb_store::{Operation, Store, encode};

const IDS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Three members with a window of two. The first one leads.
fn start(options: Options) -> RamCluster<Store> {
    let spec = ConfigurationSpec { members: IDS.to_vec(), window: 2, ..Default::default() };
    let mut cluster = RamCluster::formatted(Configuration::new(spec).unwrap(), options, Store::default(), ());
    cluster.start_all();
    assert!(cluster.elect(IDS[0]));
    cluster.register(IDS[0]);
    cluster.run_for(Nanos::secs(1));
    cluster
}

fn send_request(cluster: &mut RamCluster<Store>, id: NodeId, body: Body) {
    cluster.step(id, Input::Client { connection: ConnectionId(1), request: ClientRequest::new(1, body) });
}

/// Requests a new size for the window of proposals. Like every change of the configuration, that ends the epoch.
fn change_window(cluster: &mut RamCluster<Store>) {
    let edit = Edit { settings: vec![Setting::Window(3)], ..Edit::default() };
    let change = Box::new(cluster.node(IDS[0]).unwrap().membership().edited(&edit).unwrap().unwrap());
    send_request(cluster, IDS[0], Admin::ChangeMembers { change, force: true }.into());
}

#[test]
fn a_candidate_ends_the_epoch_with_its_own_spilled_batch_while_a_read_waits() {
    let [old, new, other] = IDS;
    // With this limit, batches are spilled: dropped from memory, and read from the disk when they are needed.
    let limits = Limits { log_memory_bytes: 1, ..Limits::DEFAULT };
    let mut cluster = start(Options { participant_read: true, limits, ..Options::default() });
    change_window(&mut cluster);
    // Only the `Prepare` of the next epoch tells `new` that its last batch is chosen.
    while let Some(envelope) = cluster.network.pop_front() {
        use PeerMessage::{Accept, Accepted, Prepare};
        if envelope.to != other && matches!(envelope.message, Accept { .. } | Accepted { .. } | Prepare { .. }) {
            cluster.deliver(envelope);
        }
    }
    cluster.stop(old);
    for _ in 0..100 {
        let payload = encode(&[Operation::get(b"k")]).unwrap();
        send_request(&mut cluster, new, Body::Read { mode: ReadMode::Participant, payload });
        cluster.fire_timers(cluster.now + Nanos::millis(50), NodeSet::only(new));
        cluster.settle();
    }
    assert_eq!(cluster.node(new).unwrap().epoch(), Epoch(1));
}

#[test]
fn a_forked_snapshot_undoes_the_end_of_an_epoch() {
    let [leader, to, from] = IDS;
    let mut before = start(Options { snapshot_interval: 2, snapshot_growth: 1, ..Options::default() });
    let mut fork = before.clone();
    (0..20).for_each(|_| _ = fork.register(leader));
    let mut respond = |message| {
        fork.deliver(Envelope { from: to, to: from, message });
        fork.network.pop_back().unwrap()
    };
    before.deliver(respond(PeerMessage::SnapshotAsk { above: Index(1) }));
    let chunk = respond(before.network.pop_back().unwrap().message);
    before.member(to).is_disk_paused = true;
    before.deliver(chunk);
    // Try each interleaving: the epoch changes after the first disk operation of the snapshot, after the second, and so
    // on.
    while let Some(input) = before.perform_disk_operation(to) {
        let mut cluster = before.clone();
        change_window(&mut cluster);
        cluster.settle();
        cluster.member(to).is_disk_paused = false;
        cluster.step(to, input.clone());
        before.step(to, input);
    }
    assert!(before.node(to).unwrap().applied() > Index(5), "the snapshot is installed");
}
