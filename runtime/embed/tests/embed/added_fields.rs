//! Tests upgrades that add fields whose defaults are not empty. The two binaries then serialize equal states
//! differently.

use crate::{Site, assert_fails, eventually};
use iosdb_core::{Index, Revision, message::StateDigest, service::Integrity};
use iosdb_embed::{Client, Context, Error, Member, Start, StateMachine};
use iosdb_sim::{Random, Request, Simulation};
use iosdb_typed::{Digest, Typed};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{any::Any, collections::BTreeMap, fs};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    accounts: BTreeMap<u64, OldAccount>,
    total: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct OldAccount {
    credit: u64,
}

impl StateMachine for Old {
    const NAME: &str = "accounts";
    /// The account whose credit grows by 1.
    type Command = u64;
    type Reply = ();
    type Query = ();
    type QueryReply = u64;

    fn apply(&mut self, account: u64, _: &Context) {
        self.accounts.entry(account).or_default().credit += 1;
        self.total += 1;
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }
}

/// Adds a field to the state, and one to each account. With `IS_EARLY`, the new rule does not wait for version 2.
#[derive(Clone, Serialize, Deserialize)]
struct New<const VERSION: u32 = 2, const IS_EARLY: bool = false> {
    accounts: BTreeMap<u64, NewAccount>,
    total: u64,
    #[serde(default = "default_bonus")]
    bonus: u64,
}

fn default_bonus() -> u64 {
    10
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(default)]
struct NewAccount {
    credit: u64,
    currency: String,
}

impl<const VERSION: u32, const IS_EARLY: bool> Default for New<VERSION, IS_EARLY> {
    fn default() -> Self {
        Self { accounts: BTreeMap::new(), total: 0, bonus: default_bonus() }
    }
}

impl Default for NewAccount {
    fn default() -> Self {
        Self { credit: 0, currency: "EUR".into() }
    }
}

impl<const VERSION: u32, const IS_EARLY: bool> StateMachine for New<VERSION, IS_EARLY> {
    const NAME: &str = Old::NAME;
    const VERSION: u32 = VERSION;
    type Command = u64;
    type Reply = ();
    type Query = ();
    type QueryReply = u64;

    fn apply(&mut self, account: u64, context: &Context) {
        let amount = if context.version >= 2 || IS_EARLY { self.bonus } else { 1 };
        self.accounts.entry(account).or_default().credit += amount;
        self.total += amount;
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }
}

/// A running member of either type.
type AnyMember = Option<Box<dyn Any>>;

fn bootstrap(site: &Site) -> [AnyMember; 3] {
    let members = [0, 1, 2].map(|id| site.start::<Old>(id, Start::Bootstrap).unwrap());
    members[0].propose(1).unwrap();
    members.iter().for_each(|member| await_total(member, 1));
    members.map(|member| Some(Box::new(member) as _))
}

fn await_total<M: StateMachine<Query = (), QueryReply = u64> + Send + 'static>(member: &Member<M>, total: u64) {
    eventually(|| (member.query_local(()).ok()? == total).then_some(()));
}

/// Replaces member `id` with one of the type `M`, sends a command, and waits until all members have hashed the result.
fn install<M>(site: &Site, members: &mut [AnyMember; 3], id: u8, start: Start)
where
    M: StateMachine<Command = u64, Query = (), QueryReply = u64> + Send + 'static,
{
    members[usize::from(id)] = None;
    if start == Start::Join {
        fs::remove_dir_all(site.path(&format!("n{id}"))).unwrap();
    }
    let member = site.start::<M>(id, start).unwrap();
    member.propose(id.into()).unwrap();
    // Each command adds 1 to both the total and the revision.
    let revision = Revision(member.query(()).unwrap());
    for id in 0..3 {
        let stored = || Digest::from_bytes(&fs::read(site.path(&format!("n{id}/state-digest"))).ok()?);
        eventually(|| stored().filter(|digest| digest.revision() == revision));
    }
    members[usize::from(id)] = Some(Box::new(member));
}

#[test]
fn a_versioned_upgrade_rolls_out_and_back() {
    let site = Site::new(3, "");
    let mut members = bootstrap(&site);
    (0..3).for_each(|id| install::<New>(&site, &mut members, id, Start::Restart));
    let client = Client::<New>::new(&site.config).unwrap();
    client.backup(site.path("backup")).unwrap();
    let restored = Site::new(1, "");
    assert_eq!(restored.start::<Old>(0, Start::Restore(site.path("backup"))).unwrap().query(()).unwrap(), 4);

    install::<Old>(&site, &mut members, 0, Start::Join);
    (1..3).for_each(|id| install::<Old>(&site, &mut members, id, Start::Restart));
    (0..3).for_each(|id| install::<New>(&site, &mut members, id, Start::Restart));
    eventually(|| client.raise_version(2).ok());
    client.propose(1).unwrap();
    members.iter().flatten().for_each(|member| await_total::<New>(member.downcast_ref().unwrap(), 20));
}

#[test]
fn the_fields_that_both_versions_have_are_still_compared() {
    let site = Site::new(3, "");
    let mut members = bootstrap(&site);
    members[0] = None;
    let member = site.start::<New<2, true>>(0, Start::Restart).unwrap();
    Client::<Old>::new(&site.config).unwrap().propose(1).unwrap();
    eventually(|| member.health().err().filter(|error| matches!(error, Error::Stopped(_))));
    let error = assert_fails(member.wait(), "`total`");
    assert!(error.to_string().contains("differs from that of n"), "{error}");
}

#[test]
fn without_a_new_version_the_error_names_the_added_field() {
    let site = Site::new(1, "");
    site.start::<Old>(0, Start::Bootstrap).unwrap().propose(1).unwrap();
    let error = assert_fails(site.start::<New<1>>(0, Start::Restart), "`bonus`");
    assert!(error.to_string().contains("without a new `VERSION`"), "{error}");

    // A binary may drop only the fields of a newer version.
    let site = Site::new(1, "");
    site.start::<New<1>>(0, Start::Bootstrap).unwrap().propose(1).unwrap();
    assert_fails(site.start::<Old>(0, Start::Restart), "unknown field");
}

#[test]
fn the_simulator_accepts_the_upgrade() {
    let request = |random: &mut Random| Request::Write(random.below(4));
    let simulation = Simulation::typed::<New>(request, |_| true).upgrading_from::<Old>();
    assert_eq!(simulation.find(0..3).map(|run| (run.seed, run.violation)), None);
}

/// Holds any value as the state of a binary with this `VERSION`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Holder<const VERSION: u32, T>(T);

impl<const VERSION: u32, T: Clone + Default + Serialize + DeserializeOwned> StateMachine for Holder<VERSION, T> {
    const NAME: &str = "holder";
    const VERSION: u32 = VERSION;
    type Command = ();
    type Reply = ();
    type Query = ();
    type QueryReply = ();

    fn apply(&mut self, (): (), _: &Context) {}

    fn query(&self, (): ()) {}
}

fn digest<const VERSION: u32, T: Clone + Default + Serialize + DeserializeOwned>(state: T) -> StateDigest {
    let mut service = Typed::new(Holder::<VERSION, T>(state));
    service.begin_digest(Index::ZERO);
    service.take_digest().unwrap()
}

#[test]
fn a_variant_may_gain_a_field_that_another_variant_has() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum OldJob {
        Mail { to: u64, priority: u8 },
        Sms { to: u64 },
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum NewJob {
        Mail { to: u64, priority: u8 },
        Sms { to: u64, priority: u8 },
    }
    for priority in [0, 1] {
        let old = digest::<1, _>(vec![OldJob::Mail { to: 1, priority }, OldJob::Sms { to: 2 }]);
        let new = |to| digest::<2, _>(vec![NewJob::Mail { to: 1, priority }, NewJob::Sms { to, priority: 5 }]);
        assert!(old.agrees_with(&new(2)));
        assert!(!old.agrees_with(&new(3)));
    }
}

#[test]
fn a_field_that_is_empty_in_only_one_version_is_a_difference() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Card<Added> {
        is_frozen: bool,
        owner: Option<OldAccount>,
        payments: Vec<OldAccount>,
        #[serde(flatten)]
        added: Added,
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Nothing {}

    fn states<Added: Default>() -> [BTreeMap<u64, Card<Added>>; 6] {
        let plain = Card::<Added>::default;
        let account = OldAccount { credit: 1 };
        [
            [(1, plain()), (2, plain())].into(),
            [(1, Card { is_frozen: true, ..plain() }), (2, plain())].into(),
            [(1, plain()), (2, Card { is_frozen: true, ..plain() })].into(),
            [(1, Card { owner: Some(account.clone()), ..plain() }), (2, plain())].into(),
            [(1, Card { payments: vec![account], ..plain() }), (2, plain())].into(),
            BTreeMap::new(),
        ]
    }
    let old = states::<Nothing>().map(digest::<1, _>);
    let with_same_fields = states::<Nothing>().map(digest::<2, _>);
    let with_added_fields = states::<NewAccount>().map(digest::<2, _>);
    for new in [with_same_fields, with_added_fields] {
        for (old_number, old) in old.iter().enumerate() {
            let agreeing: Vec<usize> = (0..new.len()).filter(|number| old.agrees_with(&new[*number])).collect();
            assert_eq!(agreeing, [old_number]);
        }
    }
}

#[test]
fn versions_with_the_same_fields_compare_the_whole_state() {
    let account = |credit, currency: &str| NewAccount { credit, currency: currency.into() };
    let old = digest::<1, _>(vec![account(1, "EUR"), account(2, "USD")]);
    assert!(!old.agrees_with(&digest::<2, _>(vec![account(2, "EUR"), account(1, "USD")])));
}

#[test]
fn a_key_of_a_map_may_gain_a_field() {
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Key {
        id: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        region: Option<u64>,
    }
    let state = |region| BTreeMap::from([(Key { id: 1, region }, OldAccount { credit: 1 })]);
    assert!(digest::<1, _>(state(None)).agrees_with(&digest::<2, _>(state(Some(7)))));
}
