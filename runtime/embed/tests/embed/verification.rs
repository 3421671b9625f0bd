//! Tests that members verify their states without any code from the user.

use crate::{
    Site, assert_fails, eventually,
    page::{MEMBER_VARIABLE, Process},
};
use iosdb_core::{
    Configuration, ConfigurationSpec, Nanos, NodeId, NodeStep, Options, Output, RamCluster, StepObserver,
    message::PeerMessage, service::Integrity,
};
use iosdb_embed::{
    Client, CodecError, Config, Context, Effect, Error, Index, Member, Saved, Start, StateMachine, decode, encode,
};
use iosdb_typed::{Digest, Typed};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet},
    env, fs, io,
    sync::Arc,
    thread,
};

/// Prepaid credit. `FEE` is a rule that shows in no reply.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Meter<const FEE: u64 = 0, Amounts = Vec<u64>> {
    credit: BTreeMap<u64, u64>,
    amounts: Amounts,
}

impl<const FEE: u64, Amounts> StateMachine for Meter<FEE, Amounts>
where
    Amounts: Clone + Default + Serialize + DeserializeOwned + Extend<u64>,
{
    const NAME: &str = "meter";
    /// A key, and the amount to add to its credit. The amount 0 changes nothing but the revision.
    type Command = (u64, u64);
    type Reply = ();
    type Query = u64;
    type QueryReply = u64;

    fn apply(&mut self, (key, amount): (u64, u64), _: &Context) {
        if amount > 0 {
            *self.credit.entry(key).or_default() += amount - FEE;
            self.amounts.extend([amount]);
        }
    }

    fn query(&self, key: u64) -> u64 {
        self.credit.get(&key).copied().unwrap_or(0)
    }
}

/// A correct type whose collections have a different order in every process.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Unordered<const FEE: u64 = 0> {
    credit: HashMap<u64, u64>,
    amounts: HashMap<String, HashSet<u64>>,
    keys: BinaryHeap<u64>,
}

impl<const FEE: u64> StateMachine for Unordered<FEE> {
    const NAME: &str = "meter";
    type Command = (u64, u64);
    type Reply = ();
    type Query = u64;
    type QueryReply = u64;

    fn apply(&mut self, (key, amount): (u64, u64), _: &Context) {
        *self.credit.entry(key).or_default() += amount - FEE;
        self.amounts.entry((key % 5).to_string()).or_default().insert(amount);
        self.keys = self.credit.keys().copied().collect();
    }

    fn query(&self, key: u64) -> u64 {
        self.credit.get(&key).copied().unwrap_or(0)
    }
}

/// In a child process, runs the member that the environment names, and returns true.
fn run_as_member() -> bool {
    let Ok(binary) = env::var(MEMBER_VARIABLE) else { return false };
    match binary.as_str() {
        "plain" => serve::<Meter>(),
        "fee" => serve::<Meter<10>>(),
        "set" => serve::<Meter<0, BTreeSet<u64>>>(),
        "unordered" => serve::<Unordered>(),
        "unordered-fee" => serve::<Unordered<1>>(),
        _ => panic!("{binary} is not a binary"),
    }
    true
}

/// Responds to each key on stdin with its local credit, and stops at the end of the input. Writes any error to a file.
fn serve<M: StateMachine<Query = u64, QueryReply = u64> + Send + 'static>() {
    let id = env::args().nth(1).unwrap().parse().unwrap();
    let start = env::args().nth(2).unwrap().parse().unwrap();
    let fail = move |error: Error| {
        fs::write(format!("error{id}.part"), error.to_string()).unwrap();
        fs::rename(format!("error{id}.part"), format!("error{id}")).unwrap();
    };
    let config = Config { timeout: std::time::Duration::from_secs(60), ..Config::load("ios.toml").unwrap() };
    let Ok(member) = Member::<M>::start(&config, id, format!("n{id}"), start).map_err(fail).map(Arc::new) else {
        return;
    };
    let watched = member.clone();
    thread::spawn(move || watched.wait().map_err(fail));
    for line in io::stdin().lines() {
        println!("{:?}", member.query_local(line.unwrap().parse().unwrap()));
    }
    _ = member.stop();
}

/// Three processes.
struct Cluster {
    members: [Option<Process>; 3],
    client: Client<Meter>,
    site: Site,
}

impl Cluster {
    fn bootstrap(binary: &str) -> Self {
        let site = Site::new(3, "");
        let mut cluster = Self { members: [None, None, None], client: Client::new(&site.config).unwrap(), site };
        (0..3).for_each(|id| cluster.start(id, "bootstrap", binary));
        cluster
    }

    fn start(&mut self, id: usize, start: &str, binary: &str) {
        self.stop(id);
        _ = fs::remove_file(self.site.path(&format!("error{id}")));
        self.members[id] = Some(Process::of(Process::command(&self.site, id, start).env(MEMBER_VARIABLE, binary)));
    }

    fn stop(&mut self, id: usize) {
        self.members[id].take().into_iter().for_each(Process::close_input_and_wait);
    }

    fn error(&self, id: usize) -> Option<String> {
        fs::read_to_string(self.site.path(&format!("error{id}"))).ok()
    }

    #[track_caller]
    fn assert_stops(&self, id: usize, expected: &[&str]) {
        let error = eventually(|| self.error(id));
        assert!(expected.iter().all(|text| error.contains(text)), "{error}");
    }

    /// Waits until all running members have this credit for the key 1.
    #[track_caller]
    fn assert_credit(&mut self, credit: u64) {
        for member in self.members.iter_mut().flatten() {
            eventually(|| (member.send_request("1") == format!("Ok({credit})")).then_some(()));
        }
    }

    /// Waits until member `id` has stored a digest other than `old`, of a state with credit.
    fn await_digest(&self, id: usize, old: Option<&Digest>) -> Digest {
        let stored = || Digest::from_bytes(&fs::read(self.site.path(&format!("n{id}/state-digest"))).ok()?);
        eventually(|| stored().filter(|digest| Some(digest) != old && format!("{digest:?}").contains(".credit")))
    }
}

const DIFFERS: [&str; 4] =
    ["its state after index ", " differs from that of ", "the field `credit`, probably at `credit[1]`.", "`VERSION`"];

#[test]
fn a_member_with_a_changed_rule_stops_and_starts_again_with_the_previous_binary() {
    if run_as_member() {
        return;
    }
    let mut cluster = Cluster::bootstrap("plain");
    (1..20).for_each(|key| cluster.client.propose((key, 100)).unwrap());
    cluster.assert_credit(100);
    cluster.start(0, "restart", "fee");
    cluster.client.propose((1, 100)).unwrap();
    cluster.assert_stops(0, &DIFFERS);
    cluster.start(0, "restart", "plain");
    cluster.assert_credit(200);

    // The same under load, where the state is never unchanged for long.
    cluster.start(0, "restart", "fee");
    cluster.client.propose((1, 100)).unwrap();
    eventually(|| cluster.client.propose((2, 0)).ok().and_then(|()| cluster.error(0)));
    cluster.assert_stops(0, &DIFFERS);
    cluster.stop(0);
    fs::remove_dir_all(cluster.site.path("n0")).unwrap();
    cluster.start(0, "join", "plain");
    cluster.assert_credit(300);
    assert_eq!([0, 1, 2].map(|id| cluster.error(id)), [None, None, None]);
}

#[test]
fn two_members_that_differ_both_stop_if_the_third_is_down() {
    if run_as_member() {
        return;
    }
    let mut cluster = Cluster::bootstrap("plain");
    cluster.client.propose((1, 100)).unwrap();
    cluster.assert_credit(100);
    cluster.stop(2);
    cluster.start(0, "restart", "fee");
    cluster.client.propose((1, 100)).unwrap();
    (0..2).for_each(|id| cluster.assert_stops(id, &DIFFERS));
    (0..3).for_each(|id| cluster.start(id, "restart", "plain"));
    cluster.assert_credit(200);
}

#[test]
fn a_changed_rule_is_rejected_after_a_crash_of_all_members() {
    if run_as_member() {
        return;
    }
    let mut cluster = Cluster::bootstrap("plain");
    cluster.client.propose((1, 100)).unwrap();
    (0..3).for_each(|id| drop(cluster.await_digest(id, None)));
    cluster.members = [None, None, None];
    (0..3).for_each(|id| cluster.start(id, "restart", "fee"));
    for id in 0..3 {
        cluster.assert_stops(id, &DIFFERS);
        cluster.assert_stops(id, &["differs from that of its previous run"]);
    }
    (0..3).for_each(|id| cluster.start(id, "restart", "plain"));
    cluster.assert_credit(100);

    cluster.members = [None, None, None];
    let site = &mut cluster.site;
    assert_fails(site.start::<Meter<10>>(0, Start::Takeover).and_then(|member| member.wait()), "its previous run");
    site.config.check_replay = false;
    let members = [0, 1, 2].map(|id| site.start::<Meter<10>>(id, Start::Restart).unwrap());
    assert_eq!(members[0].query(1).unwrap(), 90);
}

/// After a crash, a member may learn only from its peers that the last commands of its previous run were committed.
#[test]
fn a_stored_digest_is_kept_until_the_member_has_reached_its_revision() {
    let ahead = Site::new(1, "");
    let member = ahead.start::<Meter>(0, Start::Bootstrap).unwrap();
    (0..2).for_each(|_| member.propose((1, 100)).unwrap());
    drop(member);
    let site = Site::new(1, "");
    site.start::<Meter>(0, Start::Bootstrap).unwrap().propose((1, 100)).unwrap();
    fs::copy(ahead.path("n0/state-digest"), site.path("n0/state-digest")).unwrap();

    assert_eq!(site.start::<Meter<10>>(0, Start::Restart).unwrap().query(1).unwrap(), 100);
    let member = site.start::<Meter<10>>(0, Start::Restart).unwrap();
    // The member stops without a reply, so this call lasts until its timeout.
    let client = Client::<Meter>::new(&site.config).unwrap();
    thread::spawn(move || client.propose((1, 100)));
    let has_failed = |error: &Error| error.to_string().contains("differs from that of its previous run");
    eventually(|| member.health().err().filter(has_failed));
}

#[test]
fn a_changed_type_that_loses_values_is_rejected() {
    if run_as_member() {
        return;
    }
    let mut cluster = Cluster::bootstrap("plain");
    (0..2).for_each(|_| cluster.client.propose((1, 100)).unwrap());
    cluster.assert_credit(200);
    cluster.client.backup(cluster.site.path("backup")).unwrap();
    cluster.start(0, "restart", "set");
    cluster.assert_stops(0, &["loses or changes a value in the field `amounts`. Has the type changed?"]);
    cluster.start(0, "restart", "plain");
    cluster.assert_credit(200);
    let restored = Site::new(1, "").start::<Meter<0, BTreeSet<u64>>>(0, Start::Restore(cluster.site.path("backup")));
    assert_fails(restored, "in the field `amounts`");
}

#[test]
fn a_difference_in_order_stops_no_member() {
    if run_as_member() {
        return;
    }
    let mut cluster = Cluster::bootstrap("unordered");
    let mut digests = [None, None, None];
    for round in 1..=4 {
        (1..30).for_each(|key| cluster.client.propose((key, if key == 1 { 1 } else { round * key })).unwrap());
        cluster.assert_credit(round);
        digests = [0, 1, 2].map(|id| Some(cluster.await_digest(id, digests[id].as_ref())));
        // A replay, a snapshot of its own, and the data of the others.
        match round {
            1 => cluster.members[0] = None,
            2 => cluster.stop(0),
            3 => {
                cluster.stop(0);
                fs::remove_dir_all(cluster.site.path("n0")).unwrap();
            }
            _ => break,
        }
        cluster.start(0, if round == 3 { "join" } else { "restart" }, "unordered");
    }
    // Only a majority with equal digests stops this member and no other.
    cluster.start(2, "restart", "unordered-fee");
    cluster.client.propose((1, 1)).unwrap();
    cluster.assert_stops(2, &DIFFERS);
    cluster.stop(2);
    cluster.client.propose((1, 1)).unwrap();
    cluster.assert_credit(6);
    assert_eq!([0, 1].map(|id| cluster.error(id)), [None, None]);
}

#[test]
fn a_load_that_does_not_restore_the_saved_state_is_noticed_unless_verification_is_off() {
    /// `load` forgets to remove the entries of the `Default`.
    #[derive(Clone, Serialize, Deserialize)]
    struct Users(BTreeMap<String, u8>);
    impl Default for Users {
        fn default() -> Self {
            Self([("admin".into(), 1)].into())
        }
    }
    impl StateMachine for Users {
        const NAME: &str = "users";
        type Command = String;
        type Reply = ();
        type Query = ();
        type QueryReply = usize;

        fn apply(&mut self, removed: String, _: &Context) {
            self.0.remove(&removed);
        }

        fn query(&self, (): ()) -> usize {
            self.0.len()
        }

        fn save(&mut self, part: &mut Vec<u8>) -> Result<Saved, CodecError> {
            encode(&self.0, part).map(|()| Saved::All)
        }

        fn load(&mut self, part: &[u8]) -> Result<(), CodecError> {
            decode(part).map(|users: BTreeMap<_, _>| self.0.extend(users))
        }
    }
    let mut site = Site::new(1, "");
    site.start::<Users>(0, Start::Bootstrap).unwrap().propose("admin".into()).unwrap();
    assert_fails(site.start::<Users>(0, Start::Restart), "probably at `[admin]`");
    site.config.verify_state = false;
    assert_eq!(site.start::<Users>(0, Start::Restart).unwrap().query(()).unwrap(), 1);
}

#[test]
fn followers_send_their_digest_and_repeat_it_after_two_seconds() {
    struct DigestCount(usize);
    impl StepObserver for DigestCount {
        fn observe(&mut self, step: &NodeStep<'_>) {
            let is_digest =
                |output: &&Output| matches!(output, Output::Send { message: PeerMessage::StateDigest(_), .. });
            self.0 += step.outputs.iter().filter(is_digest).count();
        }
    }
    let spec = ConfigurationSpec { members: [0, 1, 2].map(NodeId).into(), ..Default::default() };
    let configuration = Configuration::new(spec).unwrap();
    let mut cluster: RamCluster<_, _> =
        RamCluster::formatted(configuration, Options::default(), Typed::<Meter>::default(), DigestCount(0));
    cluster.start_all();
    assert!(cluster.elect(NodeId(0)));
    cluster.run_for(Nanos::secs(3));
    assert_eq!(cluster.observer.0, 4);
}

/// Any value as the state of a service.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State<T>(T);

impl<T: Clone + Default + Serialize + DeserializeOwned> StateMachine for State<T> {
    const NAME: &str = "state";
    type Command = ();
    type Reply = ();
    type Query = ();
    type QueryReply = ();

    fn apply(&mut self, (): (), _: &Context) {}

    fn query(&self, (): ()) {}
}

fn hash<T: Clone + Default + Serialize + DeserializeOwned>(state: T) -> u64 {
    let mut service = Typed::new(State(state));
    service.begin_digest(Index(1));
    service.take_digest().unwrap().hash
}

#[test]
fn the_hash_ignores_order_and_empty_fields_and_nothing_else() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Old {
        from: u32,
        to: u32,
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct New<T> {
        added: T,
        to: u64,
        from: Option<i64>,
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        old: Old,
        added: Vec<u8>,
    }
    fn new<T>(added: T) -> Vec<New<T>> {
        vec![New { added, to: 2, from: Some(1) }]
    }
    let old = Old { from: 1, to: 2 };
    let flattened = hash(vec![Flattened { old: old.clone(), added: vec![] }]);
    for same in [hash(new(0)), hash(new(Some(0))), hash(new(false)), hash(new(String::new())), flattened] {
        assert_eq!(same, hash(vec![old.clone()]));
    }
    assert_eq!(hash(vec![1, 2, 3]), hash(vec![3, 1, 2]));
    // Members of consecutive releases compare their hashes.
    assert_eq!(hash((new("a".to_owned()), BTreeMap::from([(-1, Ok::<_, ()>(0.5))]))), 13_908_935_118_192_491_135);

    let different = [
        hash(vec![old]),
        hash(vec![Old { from: 2, to: 1 }]),
        hash(new(1)),
        hash(vec![0]),
        hash(vec![0, 0]),
        hash(vec![None::<u8>]),
        hash(vec![1, 4]),
        hash(vec![2, 3]),
        hash(vec![(1, 2)]),
        hash(vec![(2, 1)]),
        hash(vec![vec![1], vec![2, 3]]),
        hash(vec![vec![1, 2], vec![3]]),
        hash(BTreeMap::from([(1, 2), (3, 4)])),
        hash(BTreeMap::from([(1, 4), (3, 2)])),
        hash(BTreeMap::from([("a".to_owned(), 0)])),
        hash(BTreeMap::<String, u8>::new()),
        hash(vec![Ok::<u8, u8>(0)]),
        hash(vec![Err::<u8, u8>(0)]),
        hash(u64::MAX),
        hash(-1),
    ];
    assert_eq!(BTreeSet::from(different).len(), different.len());
}

/// Texts, which are cleared by an empty command. The type does not implement `size`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Texts<const SAYS_WHAT_GROWS: bool>(Vec<String>);

impl StateMachine for Texts<false> {
    const NAME: &str = "texts";
    type Command = String;
    type Reply = ();
    type Query = ();
    type QueryReply = ();

    fn apply(&mut self, text: String, _: &Context) {
        if text.is_empty() { self.0.clear() } else { self.0.push(text) }
    }

    fn query(&self, (): ()) {}
}

impl StateMachine for Texts<true> {
    const NAME: &str = "texts";
    type Command = String;
    type Reply = ();
    type Query = ();
    type QueryReply = ();

    fn apply(&mut self, text: String, _: &Context) {
        if text.is_empty() { self.0.clear() } else { self.0.push(text) }
    }

    fn query(&self, (): ()) {}

    fn may_grow(text: &String) -> bool {
        !text.is_empty()
    }
}

#[test]
fn the_size_is_measured_and_the_quota_rejects_only_what_may_grow() {
    let site = Site::new(1, "[node]\nmax_state_bytes = \"4MiB\"\n");
    let text = "x".repeat(500_000);
    let member = site.start::<Texts<false>>(0, Start::Bootstrap).unwrap();
    (0..10).for_each(|_| member.propose(text.clone()).unwrap());
    let warning = "the state has 5000264 bytes, which is above its quota of 4194304";
    eventually(|| member.health().err().filter(|error| error.to_string().contains(warning)));
    assert!(member.metrics().unwrap().contains("ios_state_bytes 5000264\n"));
    member.propose(text.clone()).unwrap();
    member.propose(String::new()).unwrap();
    eventually(|| member.health().ok());
    drop(member);

    let member = site.start::<Texts<true>>(0, Start::Restart).unwrap();
    let error = (0..100).find_map(|_| member.propose(text.clone()).err()).unwrap();
    assert!(matches!(error, Error::Full(4_194_304)) && error.effect() == Effect::NotDone, "{error}");
    member.propose(String::new()).unwrap();
    eventually(|| member.propose(text.clone()).ok());
}
