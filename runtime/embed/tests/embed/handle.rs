//! Tests of members that run inside the test process.

use crate::{Site, assert_fails, eventually, transfer};
use bank::Bank;
use iosdb_embed::{Client, ClusterFile, Context, Edit, NodeId, Start, StateMachine, Tls};
use iosdb_harness::{Addresses, unique_loopback_address};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde::{Deserialize, Deserializer, Serialize};
use std::{
    fs,
    sync::{
        RwLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

const TLS: &str = r#"[tls]
certificate = "client{id}.crt"
key = "client{id}.key"
client_ca = "client.ca"
peer_certificate = "peer{id}.crt"
peer_key = "peer{id}.key"
peer_ca = "peer.ca"
"#;

fn issue_certificates(site: &Site) {
    for kind in ["client", "peer"] {
        let write = |suffix: String, text: String| fs::write(site.path(&format!("{kind}{suffix}")), text).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, kind);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        write(".ca".into(), authority.pem());
        for member in &site.config.file.members {
            let host = member.peer.split(':').next().unwrap();
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new([host.to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, host);
            write(format!("{}.crt", member.id.0), params.signed_by(&key, &authority).unwrap().pem());
            write(format!("{}.key", member.id.0), key.serialize_pem());
        }
    }
}

#[test]
fn a_follower_with_tls_proposes_reads_backs_up_and_removes_the_leader() {
    let mut site = Site::new(3, TLS);
    issue_certificates(&site);
    assert_fails(site.start::<Bank>(0, Start::Bootstrap), "set the field `tls`");
    let [ca, certificate, key] = ["client.ca", "client0.crt", "client0.key"].map(|name| site.path(name));
    site.config.tls = Some(Tls::with_certificate(ca, certificate, key).unwrap());
    let mut members = [0, 1, 2].map(|id| site.start::<Bank>(id, Start::Bootstrap).unwrap());
    assert_eq!(members[0].propose(transfer(1, 2, 10)).unwrap(), Ok(90));

    members[2].stop().unwrap();
    fs::remove_dir_all(site.path("n2")).unwrap();
    members[2] = site.start(2, Start::Join).unwrap();

    let leader = members[2].leaders().flatten().next().unwrap();
    let old = &members[usize::from(leader.0)];
    let follower = &members[usize::from(leader.0 + 1) % 3];
    thread::scope(|scope| (0..20).for_each(|_| _ = scope.spawn(|| follower.propose(transfer(1, 2, 1)).unwrap())));
    assert_eq!(follower.query(2).unwrap(), 130);
    fs::write(site.path("backup.7.part"), "of a killed process").unwrap();
    follower.backup(site.path("backup")).unwrap();
    assert!(!site.path("backup.7.part").exists());

    let leaders = follower.leaders();
    let successor = thread::spawn(move || leaders.flatten().find(|id| *id != leader));
    let membership =
        follower.change_members(&Edit { remove: [leader].into_iter().collect(), ..Edit::default() }).unwrap();
    assert!(membership.voters.len() == 2 && membership.voters.contains_key(&successor.join().unwrap().unwrap()));
    old.wait().unwrap();
    assert_eq!(old.leaders().collect::<Vec<_>>(), [None]);
    assert_fails(old.query(1), "this member has stopped");
    assert_eq!(follower.propose(transfer(1, 2, 70)).unwrap(), Ok(0));

    let copy = Site::new(3, "");
    let restored = [0, 1, 2].map(|id| copy.start::<Bank>(id, Start::Restore(site.path("backup"))).unwrap());
    assert_eq!(restored[1].propose(transfer(1, 2, 5)).unwrap(), Ok(65));
}

#[test]
fn a_member_with_a_new_id_is_added_and_keeps_the_state_alone() {
    let mut site = Site::new(1, "");
    assert_fails(site.start::<Bank>(0, Start::Restart), "is empty");
    assert_fails(site.start::<Bank>(1, Start::Join), "no [[member]] with id = 1");
    let first = site.start::<Bank>(0, Start::Bootstrap).unwrap();
    first.propose(transfer(1, 2, 10)).unwrap().unwrap();

    let table = Addresses::on_host(unique_loopback_address()).member_table(1);
    site.config.file = ClusterFile::parse("", &(fs::read_to_string(site.path("ios.toml")).unwrap() + &table)).unwrap();
    let second = site.start::<Bank>(1, Start::Join).unwrap();
    eventually(|| (first.members().unwrap().voters.len() == 2).then_some(()));
    let client = Client::<Bank>::new(&site.config).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let task = runtime.spawn(async move { client.propose_async(transfer(1, 2, 10)).await });
    assert_eq!(runtime.block_on(task).unwrap().unwrap(), Ok(80));

    second.change_members(&Edit { remove: [NodeId(0)].into_iter().collect(), ..Edit::default() }).unwrap();
    drop((first, second));
    assert_fails(site.start::<Bank>(1, Start::Bootstrap), "use `restart`");
    assert_eq!(site.start::<Bank>(1, Start::Restart).unwrap().query(2).unwrap(), 120);
}

#[test]
fn a_survivor_takes_over_once_and_the_others_join() {
    let site = Site::new(3, "");
    let members = [0, 1, 2].map(|id| site.start::<Bank>(id, Start::Bootstrap).unwrap());
    members[2].propose(transfer(1, 2, 10)).unwrap().unwrap();
    // With n0 stopped, the next write needs n2, so n2 is certain to have stored it.
    members[0].stop().unwrap();
    members[2].propose(transfer(1, 2, 10)).unwrap().unwrap();
    drop(members);
    let survivor = site.start::<Bank>(2, Start::Takeover).unwrap();
    assert_eq!(survivor.propose(transfer(1, 2, 10)).unwrap(), Ok(70));
    fs::remove_dir_all(site.path("n0")).unwrap();
    drop((site.start::<Bank>(0, Start::Join).unwrap(), survivor));
    let members = [(2, Start::Takeover), (0, Start::Restart)].map(|(id, start)| site.start::<Bank>(id, start).unwrap());
    assert_eq!(members[1].query(1).unwrap(), 70);
    assert_eq!(members[0].members().unwrap().voters.len(), 2);
}

/// While a test holds this lock, a member cannot finish loading a [`Counter`] that is not zero.
static LOAD_LOCK: RwLock<()> = RwLock::new(());
static LOADS_BEGUN: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    #[serde(deserialize_with = "load_slowly")]
    total: u64,
}

fn load_slowly<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let total = u64::deserialize(deserializer)?;
    if total > 0 {
        LOADS_BEGUN.fetch_add(1, Ordering::SeqCst);
        drop(LOAD_LOCK.read());
    }
    Ok(total)
}

impl StateMachine for Counter {
    const NAME: &str = "counter";
    type Command = u64;
    type Reply = ();
    type Query = ();
    type QueryReply = u64;

    fn apply(&mut self, amount: u64, _: &Context) {
        self.total += amount;
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }
}

#[test]
fn a_stale_member_does_not_take_over_while_a_quorum_is_starting() {
    let site = Site::new(3, "");
    let [first, second, stale] = [0, 1, 2].map(|id| site.start::<Counter>(id, Start::Bootstrap).unwrap());
    stale.query(()).unwrap();
    drop(stale);
    first.propose(7).unwrap();
    assert_eq!(second.query(()).unwrap(), 7);
    drop((first, second));

    thread::scope(|scope| {
        let loading_is_blocked = LOAD_LOCK.write().unwrap();
        LOADS_BEGUN.store(0, Ordering::SeqCst);
        let site = &site;
        let starting = [0, 1].map(|id| scope.spawn(move || site.start::<Counter>(id, Start::Restart).unwrap()));
        eventually(|| (LOADS_BEGUN.load(Ordering::SeqCst) >= 2).then_some(()));
        let stale = site.start::<Counter>(2, Start::Takeover).unwrap();
        drop(loading_is_blocked);
        let _members = starting.map(|thread| thread.join().unwrap());
        assert_eq!(stale.query(()).unwrap(), 7);
    });
}
