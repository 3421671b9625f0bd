//! Tests of users and permissions, on a store with sessions. The environment variable `NONINTERFERENCE_REQUESTS` sets
//! the size of the random test.

use crate::{
    ChangeQuery, Compare, ExecutionError, Keys, List, Measure, Operation, OperationReply, Order, Part, Put, PutLease,
    Range, Relation, Reply, SizeQuery, SortBy, Store, Target, Watch,
    auth::{Allow, AuthError, AuthReply, AuthRequest, DEFAULT_TOKEN_TTL, Subject},
    encode_list,
    locks::{LeaseCursor, LeaseQuery},
    stream::BackupRequest,
    undo::{PlanQuery, Scope},
};
use alloc::{string::ToString, vec, vec::Vec};
use iosdb_core::{
    Caller, Index, LeaseId, Nanos, Revision, Time, UnixTime,
    backup::RestoredLeases,
    permissions::{Action, ClusterPermission, Denial, UserLimits},
    service::{Access, ApplyContext, Captured, Costs, Integrity, Permissions, Service, Timed, Watchable},
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

fn user(name: &str) -> Caller {
    Caller::ANONYMOUS.with_user(name).unwrap()
}

#[derive(Clone)]
struct Harness {
    store: Store,
    index: u64,
    now: Time,
}

impl Harness {
    /// A store with authentication, and the users `root`, `ada` and `bob`. Each user has a role of the same name,
    /// without permissions.
    fn new() -> Self {
        let mut harness = Self { store: Store::default(), index: 0, now: Time::ZERO };
        for name in ["root", "ada", "bob"] {
            harness.send_as_root(AuthRequest::AddUser { name, password: Some("hash") }).unwrap();
            harness.send_as_root(AuthRequest::AddRole { name }).unwrap();
            harness.send_as_root(AuthRequest::GrantRole { user: name, role: name }).unwrap();
        }
        harness.send_as_root(AuthRequest::Enable).unwrap();
        harness
    }

    fn send(&mut self, caller: &Caller, request: &[u8]) -> Result<Vec<u8>, Denial> {
        self.index += 1;
        let context =
            ApplyContext { index: Index(self.index), position: 0, log_time: self.now, caller: caller.borrowed() };
        self.store.advance(&context);
        self.store.authorize(context.caller, Action::Request(request))?;
        let mut reply = Vec::new();
        match crate::check(request).unwrap() {
            Access::Read => self.store.query(request, &mut reply),
            Access::Write => self.store.apply(&context, request, &mut reply),
        }
        Ok(reply)
    }

    /// Whether the user is authorized for the operation. If so, the operation is also executed.
    fn is_allowed(&mut self, name: &str, operation: Operation<'_>) -> bool {
        self.send(&user(name), &encode_list(&[operation])).is_ok()
    }

    /// Sends a request about users or tokens. Panics if `caller` has no permission to send it.
    fn send_request(&mut self, caller: &Caller, request: AuthRequest<'_>) -> Result<AuthReply, AuthError> {
        AuthReply::from_reply(&self.send(caller, &request.to_bytes()).unwrap()).unwrap()
    }

    /// Sends a request as `root`.
    fn send_as_root(&mut self, request: AuthRequest<'_>) -> Result<AuthReply, AuthError> {
        self.send_request(&user("root"), request)
    }

    fn grant_permission(&mut self, role: &str, key: &[u8], end: &[u8], allow: Allow) {
        self.send_as_root(AuthRequest::GrantPermission { role, key, end, allow }).unwrap();
    }

    /// Issues the token `[number; 32]` to `ada`. The version of the password that `ada` starts with is 4.
    fn issue_token(&mut self, number: u8) -> Result<AuthReply, AuthError> {
        self.send_request(&Caller::member(), AuthRequest::IssueToken { name: "ada", version: 4, hash: [number; 32] })
    }

    fn has_token(&mut self, number: u8) -> bool {
        self.send_request(&Caller::member(), AuthRequest::ShowToken { hash: [number; 32] }).is_ok()
    }
}

const LEASE: LeaseId = LeaseId(7);
const GRANT: Operation<'static> = Operation::Grant { lease: LEASE, ttl: Nanos::secs(1 << 20) };

#[test]
fn root_cannot_be_removed_while_authentication_is_enabled() {
    let mut harness = Harness::new();
    let revoke = AuthRequest::RevokeRole { user: "root", role: "root" };
    for request in [AuthRequest::DeleteUser { name: "root" }, AuthRequest::DeleteRole { name: "root" }, revoke] {
        assert_eq!(harness.send_as_root(request), Err(AuthError::RootIsNeeded));
    }
    harness.send_as_root(AuthRequest::Disable).unwrap();
    harness.send_as_root(revoke).unwrap();
    assert_eq!(harness.send_as_root(AuthRequest::Enable), Err(AuthError::NoRootRole));
}

#[test]
fn a_role_that_does_not_exist_cannot_be_granted() {
    let mut harness = Harness::new();
    assert_eq!(
        harness.send_as_root(AuthRequest::GrantRole { user: "root", role: "absent" }),
        Err(AuthError::RoleNotFound)
    );
}

#[test]
fn password_change_invalidates_logins_and_tokens() {
    let mut harness = Harness::new();
    let ada = Caller::ANONYMOUS.with_login("ada", 4).unwrap();
    let check = |harness: &Harness, caller: &Caller| {
        harness.store.authorize(caller.borrowed(), Action::Use(ClusterPermission::User))
    };
    assert_eq!(check(&harness, &Caller::ANONYMOUS), Err(Denial::NoUser));
    assert_eq!(check(&harness, &user("root").with_rejected_credentials()), Err(Denial::Credentials));
    assert_eq!(check(&harness, &user("eve")).unwrap_err().kind(), Denial::Forbidden);
    assert!(check(&harness, &ada).is_ok() && harness.issue_token(1).is_ok() && harness.has_token(1));
    harness.send_as_root(AuthRequest::SetPassword { name: "ada", password: Some("other") }).unwrap();
    assert_eq!((check(&harness, &ada), harness.has_token(1)), (Err(Denial::Credentials), false));
    assert_eq!(harness.issue_token(2), Err(AuthError::InvalidToken));
    assert!(
        !harness.is_allowed("root", Operation::Auth(AuthRequest::PasswordOf { name: "ada" })),
        "only members see hashes"
    );
    assert!(
        harness.send(&Caller::member(), &encode_list(&[Operation::get(b"a")])).is_err(),
        "members may not read keys"
    );
}

#[test]
fn tokens_expire_and_are_bounded() {
    let mut harness = Harness::new();
    assert!(harness.issue_token(1).is_ok() && harness.issue_token(2).is_ok());
    harness.now = Time(DEFAULT_TOKEN_TTL.0 - 1);
    harness.send_request(&Caller::member(), AuthRequest::RenewToken { hash: [2; 32] }).unwrap();
    assert_eq!(harness.store.next_expiry(), Some(Time(DEFAULT_TOKEN_TTL.0)));
    harness.now = Time(DEFAULT_TOKEN_TTL.0);
    assert!(!harness.has_token(1) && harness.has_token(2));
    for number in 0..20_000_u32 {
        let hash = [number.to_le_bytes(); 8].as_flattened().try_into().unwrap();
        harness.send_request(&Caller::member(), AuthRequest::IssueToken { name: "bob", version: 7, hash }).unwrap();
    }
    assert_eq!((harness.store.users.tokens.table.len(), harness.has_token(2)), (16_385, true));
    harness.store.audit().unwrap();
}

#[test]
fn root_sets_the_lifetime_of_later_tokens() {
    let mut harness = Harness::new();
    let set = |seconds| AuthRequest::SetTokenTtl(Nanos::secs(seconds));
    assert!(harness.issue_token(1).is_ok() && !harness.is_allowed("ada", Operation::Auth(set(5))));
    assert_eq!(harness.send_as_root(set(1)), Err(AuthError::InvalidTokenTtl));
    harness.send_as_root(set(5)).unwrap();
    harness.reload_from_snapshot();
    harness.issue_token(2).unwrap();
    for (seconds, is_valid) in [(4, true), (5, false)] {
        harness.now = Time::ZERO + Nanos::secs(seconds);
        assert_eq!((harness.has_token(1), harness.has_token(2)), (true, is_valid));
    }
}

#[test]
fn built_in_roles_give_their_permission_and_no_keys() {
    use ClusterPermission::{Backup, Monitor, Operate, Root, User};
    for (role, expected) in [
        ("ios:monitor", &[User, Monitor][..]),
        ("ios:backup", &[User, Monitor, Backup]),
        ("ios:operator", &[User, Monitor, Operate]),
    ] {
        let mut harness = Harness::new();
        harness.send_as_root(AuthRequest::GrantRole { user: "ada", role }).unwrap();
        let mut permissions = vec![User, Monitor, Backup, Operate, Root];
        permissions
            .retain(|permission| harness.store.authorize(user("ada").borrowed(), Action::Use(*permission)).is_ok());
        assert_eq!(permissions, expected);
        let report = BackupRequest::Report { time: UnixTime(1), warn_after: Nanos::ZERO };
        for request in [BackupRequest::Follow, BackupRequest::Read { position: 0, time: UnixTime(u64::MAX) }, report] {
            let decisions = ["ada", "bob"].map(|name| harness.is_allowed(name, Operation::Backup(request)));
            assert_eq!(decisions, [role == "ios:backup", false]);
        }
        assert!(
            !harness.is_allowed("ada", Operation::get(b"a"))
                && !harness.is_allowed("ada", Operation::Auth(AuthRequest::Disable))
        );
        assert_eq!(harness.send_as_root(AuthRequest::AddRole { name: role }), Err(AuthError::BuiltInRole));
    }
}

#[test]
fn a_lease_can_be_used_by_its_owner_and_by_whoever_may_write_all_its_keys() {
    let mut harness = Harness::new();
    ["ada", "bob"].into_iter().for_each(|role| harness.grant_permission(role, b"a", b"", Allow::ReadWrite));
    let ids = encode_list(&[LEASE]);
    let uses = [
        Operation::put_with_lease(b"a", b"", LEASE),
        Operation::Refresh { leases: List::new(&ids) },
        Operation::Revoke { lease: LEASE },
    ];
    let decisions = |harness: &Harness, name| uses.map(|operation| harness.clone().is_allowed(name, operation));
    assert!(harness.is_allowed("ada", GRANT));
    assert_eq!(["ada", "bob", "root"].map(|name| decisions(&harness, name)), [[true; 3], [false; 3], [true; 3]]);
    assert!(harness.is_allowed("ada", uses[0]));
    assert_eq!(["ada", "bob"].map(|name| decisions(&harness, name)), [[true; 3]; 2]);
    assert!(harness.is_allowed("root", Operation::put_with_lease(b"z", b"", LEASE)));
    assert_eq!(["ada", "bob"].map(|name| decisions(&harness, name)), [[false, true, true], [false; 3]]);
    assert!(!harness.is_allowed("ada", Operation::ShowLease { lease: LEASE, keys: true }));

    harness.send_as_root(AuthRequest::Disable).unwrap();
    assert!(harness.is_allowed("ada", uses[2]) && harness.is_allowed("ada", GRANT));
    harness.send_as_root(AuthRequest::Enable).unwrap();
    assert_eq!(decisions(&harness, "bob"), [true; 3], "for an unowned lease, only the rights on its keys count");
    assert!(harness.is_allowed("root", Operation::put_with_lease(b"z", b"", LEASE)));
    assert_eq!(decisions(&harness, "bob"), [false; 3]);
}

#[test]
fn a_list_of_locks_stays_within_its_key_range_for_any_cursor() {
    let mut harness = Harness::new();
    harness.grant_permission("ada", b"b", b"c", Allow::Read);
    assert!(harness.is_allowed("root", GRANT));
    for key in [b"a/7", b"b/7", b"c/7"] {
        assert!(harness.is_allowed("root", Operation::put_with_lease(key, b"", LEASE)));
    }
    for (lease, key, count) in [(LEASE, b"a", 1), (LEASE, b"c", 0), (LeaseId(1), b"c", 1)] {
        let query = LeaseQuery { locks: Some(Keys::Between(b"b", b"c")), from: LeaseCursor { lease, key } };
        let reply = harness.send(&user("ada"), &encode_list(&[Operation::DescribeLeases(query)])).unwrap();
        let Ok(OperationReply::LeasePage(page)) = Reply::only_outcome(&reply) else { panic!("{reply:?}") };
        assert_eq!(Vec::from_iter(page.rows.items().map(|row| row.pair.unwrap().key)), vec![b"b/7"; count]);
    }
}

#[test]
fn snapshots_keep_users_and_a_restore_drops_tokens() {
    let mut harness = Harness::new();
    harness.grant_permission("ada", b"a", b"b", Allow::ReadWrite);
    assert!(harness.issue_token(1).is_ok() && harness.is_allowed("ada", GRANT));
    let before = harness.clone();
    let mut copy = harness.store.blank();
    let mut part = Vec::new();
    harness.store.snapshot_begin();
    assert!(harness.issue_token(2).is_ok() && harness.is_allowed("ada", Operation::Revoke { lease: LEASE }));
    harness.send_as_root(AuthRequest::DeleteRole { name: "ada" }).unwrap();
    harness.send_as_root(AuthRequest::Disable).unwrap();
    while harness.store.snapshot_next(&mut part) != Captured::End {
        assert!(part.is_empty() || copy.restore(&core::mem::take(&mut part)));
    }
    assert_eq!((&copy.users, copy.fingerprint()), (&before.store.users, before.store.fingerprint()));
    assert_ne!(copy.fingerprint(), harness.store.fingerprint());
    harness.store.audit().unwrap();

    copy.prepare_restore(RestoredLeases::Keep);
    copy.start_restored(1000);
    copy.audit().unwrap();
    harness.store = copy;
    let revoke = Operation::Revoke { lease: harness.store.leases().next().unwrap() };
    assert!(
        !harness.has_token(1)
            && harness.is_allowed("ada", Operation::get(b"a1"))
            && !harness.is_allowed("bob", revoke)
            && harness.is_allowed("ada", revoke)
    );
}

/// The keys of the random test, in order. Some are adjacent, to expose off-by-one errors in bounds.
const KEYS: [&[u8]; 10] = [b"", b"\0", b"a", b"a\0", b"a0", b"b", b"b\xff", b"c", b"\xff", b"\xff\xff"];

struct Random(ChaCha8Rng);

impl Random {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.next_u32() as usize % choices.len()]
    }

    fn random_bool(&mut self) -> bool {
        self.pick(&[false, true])
    }

    /// A random interval in any notation, biased toward the keys in `likely_keys`.
    fn keys(&mut self, likely_keys: &[&'static [u8]]) -> Keys<'static> {
        let [first, end] = [(); 2]
            .map(|()| if self.pick(&[true, false, false, false]) { self.pick(&KEYS) } else { self.pick(likely_keys) });
        self.pick(&[
            Keys::One(first),
            Keys::One(first),
            Keys::Between(first, end),
            Keys::Between(first, end),
            Keys::From(first),
        ])
    }

    fn operations(&mut self, likely_keys: &[&'static [u8]], depth: usize) -> Vec<u8> {
        let keys = self.keys(likely_keys);
        let previous = self.random_bool();
        let limit = self.pick(&[0, 1, u32::MAX, u32::MAX]);
        let key = keys.first();
        let value = self.pick(&[&b"1"[..], b"x"]);
        let lease = self.pick(&[LeaseId::NONE, LeaseId(1)]);
        let order =
            Order { by: self.pick(&[SortBy::Key, SortBy::Value, SortBy::Version]), descending: self.random_bool() };
        let part = self.pick(&[Part::Entries, Part::Keys, Part::Count]);
        let relation = self.pick(&[Relation::Equal, Relation::Greater]);
        let target =
            self.pick(&[Target::Value(value), Target::Version(0), Target::Lease(lease), Target::Changed(Revision(3))]);
        let compares = encode_list(&[Compare { keys, relation, target }]);
        let kind = self.pick(&[0, 0, 1, 1, 2, 3, 4, 5, 5]);
        let [then, otherwise] = [(); 2].map(|()| {
            if kind == 5 && depth > 0 && self.random_bool() {
                self.operations(likely_keys, depth - 1)
            } else {
                Vec::new()
            }
        });
        encode_list(&[match kind {
            0 => {
                Operation::Range(Range { limit, order, part, at: Revision(self.pick(&[0, 0, 3])), ..Range::new(keys) })
            }
            1 => {
                let lease = self.pick(&[PutLease::To(lease), PutLease::Keep]);
                Operation::Put(Put { key, value: self.pick(&[Some(value), Some(value), None]), lease, previous })
            }
            2 => Operation::Delete { keys, limit, previous },
            3 => Operation::Increment { key, by: 1 },
            4 => Operation::PutSequential { prefix: key, value, lease },
            _ => Operation::If {
                compares: List::new(&compares),
                then: List::new(&then),
                otherwise: List::new(&otherwise),
            },
        }])
    }

    fn request(&mut self, likely_keys: &[&'static [u8]]) -> Vec<u8> {
        let lease = LeaseId(self.pick(&[1, 2]));
        let ids = encode_list(&[lease]);
        let measure = self.pick(&[Measure::Children, Measure::History { depth: 1 }, Measure::Matches(b"")]);
        let sizes =
            SizeQuery { prefix: self.pick(likely_keys), measure, cursor: self.pick(&KEYS), limit: self.pick(&[1, 9]) };
        let keys = self.keys(likely_keys);
        let changes = ChangeQuery {
            newest_first: self.random_bool(),
            cursor: self.pick(&[None, None, Some(1), Some(6), Some(u64::MAX)]),
            limit: self.pick(&[0, 1, u32::MAX]),
            ..ChangeQuery::new(keys)
        };
        let from = LeaseCursor { lease, key: self.pick(&KEYS) };
        let standalone = self.pick(&[
            Operation::Changes(changes),
            Operation::Sizes(sizes),
            Operation::PlanUndo(PlanQuery { keys, scope: Scope::after(Revision(3), true) }),
            Operation::DescribeLeases(LeaseQuery { locks: Some(keys), from }),
            Operation::DescribeLeases(LeaseQuery { locks: None, from: Default::default() }),
            Operation::Grant { lease, ttl: Nanos::secs(100) },
            Operation::Refresh { leases: List::new(&ids) },
            Operation::Revoke { lease },
            Operation::ShowLease { lease, keys: true },
            Operation::Leases { from: lease },
        ]);
        match self.pick(&[0, 1, 1, 1, 1, 1, 2, 2]) {
            0 => encode_list(&[standalone]),
            count => (0..count).flat_map(|_| self.operations(likely_keys, 3)).collect(),
        }
    }
}

/// Whether a reply shows a key or value that `may_read` forbids. The key that a sequential put returns does not count,
/// because the caller has just created it.
fn leaks_unreadable_keys(outcomes: &[OperationReply<'_>], may_read: &impl Fn(&[u8]) -> bool) -> bool {
    outcomes.iter().any(|outcome| match outcome {
        OperationReply::Found(found) | OperationReply::Deleted(found) => {
            found.pairs.items().any(|pair| !may_read(pair.key)) || !found.next.is_empty() && !may_read(found.next)
        }
        OperationReply::Written { previous } => previous.is_some_and(|pair| !may_read(pair.key)),
        OperationReply::Branch { outcomes, .. } => leaks_unreadable_keys(outcomes, may_read),
        OperationReply::Sizes(page) => page.rows.items().chain(page.largest.items()).any(|row| !may_read(row.name)),
        OperationReply::Changes(page) => page.changes.items().any(|change| !may_read(change.event.pair.key)),
        OperationReply::UndoPlan(page) => {
            page.steps.items().map(|step| step.key).chain(page.next).any(|key| !may_read(key))
        }
        OperationReply::LeasePage(page) => page.rows.items().filter_map(|row| row.pair).any(|pair| !may_read(pair.key)),
        OperationReply::Lease { keys, .. } => keys.items().any(|key| !may_read(key)),
        _ => false,
    })
}

/// Runs 100 requests as `ada` on two stores that differ only in keys which `ada` cannot access. Returns the number of
/// allowed requests. The expected permissions come from a linear search of the grants.
fn check_noninterference(random: &mut Random) -> usize {
    let mut original = Harness::new();
    let mut granted = Vec::new();
    original.send_as_root(AuthRequest::GrantRole { user: "ada", role: "bob" }).unwrap();
    for _ in 0..random.pick(&[1, 2, 3, 5]) {
        let role = random.pick(&["ada", "bob"]);
        let key = random.pick(&KEYS);
        let end = random.pick(&KEYS);
        let allow = random.pick(&[Allow::Read, Allow::Write, Allow::ReadWrite, Allow::ReadWrite]);
        let is_new = granted.iter().all(|(first, last, _)| (*first, *last) != (key, end));
        if is_new && original.send_as_root(AuthRequest::GrantPermission { role, key, end, allow }).is_ok() {
            granted.push((key, end, allow));
        }
    }
    // Whether a permission of any kind other than `except` covers the key.
    let is_covered = |except: Allow, key: &[u8]| {
        granted.iter().filter(|(.., allow)| *allow != except).any(|&(first, end, _)| match end {
            b"" => key == first,
            b"\0" => key >= first || first == b"\0",
            _ => first <= key && key < end,
        })
    };
    // Every permission except a write-only one allows reading, and every one except a read-only one allows writing.
    let may_read = |key: &[u8]| is_covered(Allow::Write, key);
    let may_write = |key: &[u8]| is_covered(Allow::Read, key);
    let likely_keys: Vec<_> = KEYS.into_iter().filter(|key| may_read(key) || may_write(key) || *key == b"c").collect();
    assert!(original.is_allowed("root", Operation::Grant { lease: LeaseId(2), ttl: Nanos::secs(100) }));
    let mut twin = original.clone();
    for key in KEYS {
        if may_read(key) || may_write(key) {
            assert!(
                original.is_allowed("root", Operation::put(key, b"5"))
                    && twin.is_allowed("root", Operation::put(key, b"5"))
            );
        } else {
            // Both stores get one write, so that their revisions stay equal.
            let hidden = KEYS.into_iter().find(|key| !may_read(key) && !may_write(key)).unwrap();
            assert!(original.is_allowed("root", Operation::put_with_lease(key, b"1", LeaseId(2))));
            assert!(twin.is_allowed("root", Operation::put_with_lease(random.pick(&[key, hidden]), b"x", LeaseId(2))));
        }
    }
    let unwritable_entries = |harness: &Harness| {
        let pairs = harness.store.iter().filter(|pair| !may_write(pair.key));
        pairs.map(|pair| (pair.key.to_vec(), pair.value.to_vec(), pair.metadata)).collect::<Vec<_>>()
    };
    let ada = user("ada");
    let before = unwritable_entries(&original);
    let mut allowed = 0;
    for _ in 0..100 {
        let request = random.request(&likely_keys);
        let reply = original.send(&ada, &request);
        let operations = List::<Operation<'_>>::new(&request);
        assert_eq!(reply, twin.send(&ada, &request), "{operations:?} with {granted:?}");
        assert_eq!(unwritable_entries(&original), before, "{operations:?} with {granted:?}");
        if let Some(Ok(Reply::Outcomes(outcomes))) = reply.as_deref().ok().map(Reply::decode) {
            assert!(!leaks_unreadable_keys(&outcomes, &may_read), "{operations:?} with {granted:?}");
        }
        allowed += usize::from(reply.is_ok());
        let keys = random.keys(&likely_keys);
        let may_watch = original.store.authorize(ada.borrowed(), Action::Watch(&Watch::new(keys).to_bytes())).is_ok();
        // Each gap between two permissions contains at least one of these sample keys.
        let samples = KEYS.into_iter().flat_map(|key| [key.to_vec(), [key, b"\0"].concat()]);
        let is_readable = may_read(keys.first()) && samples.filter(|key| keys.contains(key)).all(|key| may_read(&key));
        assert_eq!(may_watch, is_readable, "{keys:?} with {granted:?}");
    }
    original.store.audit().unwrap();
    allowed
}

#[test]
fn hidden_keys_change_no_response_and_unwritable_keys_never_change() {
    let requests =
        std::env::var_os("NONINTERFERENCE_REQUESTS").map_or(20_000, |value| value.to_str().unwrap().parse().unwrap());
    let rounds = 0..requests as u64 / 100;
    let allowed: usize = rounds.map(|seed| check_noninterference(&mut Random(ChaCha8Rng::seed_from_u64(seed)))).sum();
    std::println!("{allowed} of {requests} requests were allowed");
    assert!((requests / 10..requests * 9 / 10).contains(&allowed), "allowed and denied requests must both be common");
}

impl Harness {
    /// The reason why the store rejects a request of `ada`, if it does.
    fn failure(&mut self, operations: &[Operation<'_>]) -> Option<ExecutionError> {
        let reply = self.send(&user("ada"), &encode_list(operations)).unwrap();
        self.store.audit().unwrap();
        if let Ok(Reply::Rejected(error)) = Reply::decode(&reply) { Some(error) } else { None }
    }

    /// Replaces the store with one that is restored from its snapshot.
    fn reload_from_snapshot(&mut self) {
        let mut copy = self.store.blank();
        let mut part = Vec::new();
        self.store.snapshot_begin();
        while self.store.snapshot_next(&mut part) != Captured::End {
            assert!(part.is_empty() || copy.restore(&core::mem::take(&mut part)));
        }
        assert_eq!(copy.fingerprint(), self.store.fingerprint());
        self.store = copy;
    }
}

#[test]
fn a_quota_rejects_only_growth_below_its_prefix() {
    let mut harness = Harness::new();
    harness.grant_permission("ada", b"a", b"z", Allow::ReadWrite);
    let put = |key, value| {
        Operation::Put(Put { key, value: Some(value), lease: PutLease::To(LeaseId::NONE), previous: false })
    };
    let delete = |key| Operation::Delete { keys: Keys::One(key), limit: u32::MAX, previous: false };
    assert_eq!(harness.failure(&[put(b"a/1", b"12"), put(b"a/2", b"12"), put(b"b", b"12")]), None);
    harness.send_as_root(AuthRequest::SetQuota { prefix: b"a/", limit: Some(300) }).unwrap();
    for prefix in [&b"a"[..], b"a/b"] {
        assert_eq!(harness.send_as_root(AuthRequest::SetQuota { prefix, limit: Some(1) }), Err(AuthError::NestedQuota));
    }
    harness.reload_from_snapshot();
    let over = Some(ExecutionError::OverQuota(b"a/"[..].into(), 300));
    assert_eq!(harness.failure(&[put(b"c", b""), put(b"a/1", b"123")]), over);
    assert_eq!(harness.store.get(b"c"), None);
    assert_eq!(harness.failure(&[put(b"a/1", b"1"), put(b"a0", &[0; 999])]), None);
    assert_eq!(harness.failure(&[delete(b"a/1"), put(b"a/3", b"1")]), None);
    assert_eq!(harness.failure(&[delete(b"a/2"), put(b"a/3", &[0; 97])]), None);
    assert_eq!(harness.failure(&[put(b"a/3", &[0; 98])]), over);
    harness.send_as_root(AuthRequest::SetQuota { prefix: b"a/", limit: None }).unwrap();
    assert_eq!(harness.failure(&[put(b"a/3", &[0; 98])]), None);
}

#[test]
fn user_limit_overrides_role_limit() {
    let mut harness = Harness::new();
    let limit = |harness: &mut Harness, subject, leases: u32| {
        let limits = UserLimits { leases: leases.try_into().ok(), ..UserLimits::default() };
        harness.send_as_root(AuthRequest::SetLimits { subject, name: "ada", limits }).unwrap();
        harness.reload_from_snapshot();
    };
    let grant = [Operation::Grant { lease: LeaseId::NONE, ttl: Nanos::secs(10) }];
    let granted = |harness: &mut Harness| (0..9).take_while(|_| harness.failure(&grant).is_none()).count();
    limit(&mut harness, Subject::Role, 3);
    limit(&mut harness, Subject::User, 2);
    assert_eq!((granted(&mut harness), harness.failure(&grant)), (2, Some(ExecutionError::TooManyLeases(2))));
    limit(&mut harness, Subject::User, 0);
    assert_eq!(granted(&mut harness), 1);
    harness.now = harness.now + Nanos::secs(11);
    assert_eq!(granted(&mut harness), 3);
    harness.send_as_root(AuthRequest::DeleteRole { name: "ada" }).unwrap();
    assert_eq!(granted(&mut harness), 9);
}

#[test]
fn quota_check_reads_no_keys_for_an_unauthorized_caller() {
    let mut harness = Harness::new();
    let put = encode_list(&[Operation::put(b"secret", &[0; 999])]);
    harness.send(&user("root"), &encode_list(&[Operation::put(b"secret", b"")])).unwrap();
    harness.store.limits.quota_bytes = 1;
    assert_eq!(harness.store.check(Access::Write, &put), Ok(()));
    let is_rejected = |caller: Caller| harness.store.check_quota(caller.borrowed(), &put).is_err();
    assert_eq!([user("root"), user("ada"), Caller::ANONYMOUS].map(is_rejected), [true, false, false]);
}

#[test]
fn the_leases_of_one_user_leave_half_of_the_store_free() {
    let mut harness = Harness::new();
    harness.store.set_capacity(Some(iosdb_core::Capacity { quota_bytes: 1 << 20, ..iosdb_core::Capacity::UNLIMITED }));
    // `Harness::failure` would audit the whole store after each of thousands of grants, which takes quadratic time.
    let failure = (1..).find_map(|id| {
        let grant = encode_list(&[Operation::Grant { lease: LeaseId(id), ttl: Nanos::secs(10) }]);
        let reply = harness.send(&user("ada"), &grant).unwrap();
        if let Ok(Reply::Rejected(error)) = Reply::decode(&reply) { Some(error) } else { None }
    });
    harness.store.audit().unwrap();
    assert!(matches!(failure, Some(ExecutionError::TooManyLeases(_))), "{failure:?}");
    assert!(harness.store.leases.bytes().abs_diff(512 << 10) < 1 << 10);
}

#[test]
fn cost_estimate_respects_the_work_limit() {
    let mut harness = Harness::new();
    (0..100).for_each(|key| assert!(harness.is_allowed("root", Operation::put(&[key + 1], b""))));
    harness.store.work_limits.request_work = 300_000;
    let delete_all = Operation::Delete { keys: Keys::ALL, limit: u32::MAX, previous: false };
    let request = encode_list(&[Operation::AllowLarge, delete_all]);
    let time = |name, count| harness.store.request_time(user(name).borrowed(), &request.repeat(count));
    assert_eq!(time("root", 1000), time("root", 5));
    assert_eq!(["root", "ada"].map(|name| time(name, 1) == Nanos::ZERO), [false, true]);
}

#[test]
fn scans_of_changes_and_leases_have_a_cost_in_a_store_without_keys() {
    let mut harness = Harness::new();
    let grant = Operation::Grant { lease: LeaseId::NONE, ttl: Nanos::secs(10) };
    for operation in [grant, Operation::put(b"k", b""), Operation::delete(b"k")].repeat(100) {
        assert!(harness.is_allowed("root", operation));
    }
    for scan in [
        Operation::Changes(ChangeQuery::new(Keys::ALL)),
        Operation::PlanUndo(PlanQuery { keys: Keys::ALL, scope: Scope::after(Revision(1), false) }),
        Operation::DescribeLeases(LeaseQuery { locks: Some(Keys::ALL), from: Default::default() }),
        Operation::Leases { from: LeaseId::NONE },
    ] {
        let request = encode_list(&[scan]);
        let before = harness.store.work();
        harness.store.query(&request, &mut Vec::new());
        assert!(harness.store.work() - before >= 100, "{scan:?} as a read");
        assert!(harness.store.request_time(user("root").borrowed(), &request) > Nanos::ZERO, "{scan:?} as a write");
    }
}

#[test]
fn sorting_long_values_counts_against_the_work_limit() {
    let mut harness = Harness::new();
    harness.grant_permission("ada", b"a", b"z", Allow::ReadWrite);
    assert_eq!(harness.failure(&[Operation::put(b"a", &[0; 50 << 10]), Operation::put(b"b", &[0; 50 << 10])]), None);
    harness.store.work_limits.request_work = 20_000;
    let failure = [SortBy::Version, SortBy::Value].map(|sort_by| {
        let keys = Keys::Between(b"a", b"z");
        let order = Order { by: sort_by, descending: false };
        harness.failure(&[Operation::Range(Range { order, part: Part::Keys, ..Range::new(keys) })])
    });
    assert_eq!(failure, [None, Some(ExecutionError::TooLarge)]);
}

#[test]
fn the_summary_of_a_rejected_request_is_one_short_line_without_a_secret() {
    let summary = |operation| Store::default().summarize(Action::Request(&encode_list(&[operation])));
    let add_user = |name| Operation::Auth(AuthRequest::AddUser { name, password: Some("secret") });
    assert_eq!(summary(Operation::put(b"k\n", b"secret")), r#"put "k\n""#);
    assert_eq!(summary(add_user("a\nb")), "add user a?b");
    assert!(summary(Operation::get(&[b'k'; 9999])).len() < 300);
    assert_eq!(Store::default().summarize(Action::Request(&[255])), "a malformed request");
}

#[test]
fn an_operation_gets_the_same_decision_after_the_roles_are_merged() {
    let mut harness = Harness::new();
    harness.send_as_root(AuthRequest::GrantRole { user: "ada", role: "bob" }).unwrap();
    harness.grant_permission("ada", b"a", b"b", Allow::ReadWrite);
    harness.grant_permission("bob", b"b", b"c", Allow::Read);
    harness.grant_permission("bob", b"\0", b"a", Allow::Write);
    // Each of these operations needs both roles. After many such lookups, the check merges the roles' permissions.
    let allowed = encode_list(&[Operation::count(Keys::Between(b"a", b"c"))]).repeat(40);
    let decision = |request: &[u8]| harness.store.authorize(user("ada").borrowed(), Action::Request(request));
    let random = &mut Random(ChaCha8Rng::seed_from_u64(1));
    for last in (0..1000).map(|_| random.operations(&KEYS, 0)) {
        assert_eq!(decision(&[&allowed[..], &last].concat()), decision(&last));
    }
}

#[test]
fn users_roles_and_permissions_are_bounded() {
    /// How often `add` succeeds, each time with a new name, before it is rejected as too large.
    fn count_until_limit(mut add: impl FnMut(&mut Harness, &str) -> Result<AuthReply, AuthError>) -> usize {
        let mut harness = Harness::new();
        let first_error = (0..5000).find_map(|count| Some((count, add(&mut harness, &count.to_string()).err()?)));
        first_error.filter(|(_, error)| *error == AuthError::TooLarge).expect("a limit is reached").0
    }
    fn grant(key: &[u8]) -> AuthRequest<'_> {
        AuthRequest::GrantPermission { role: "ada", key, end: b"", allow: Allow::Read }
    }
    assert_eq!(
        count_until_limit(|harness, name| harness.send_as_root(AuthRequest::AddUser { name, password: None })),
        4096 - 3
    );
    assert_eq!(count_until_limit(|harness, name| harness.send_as_root(AuthRequest::AddRole { name })), 4096 - 3);
    let roles = count_until_limit(|harness, role| {
        harness.send_as_root(AuthRequest::AddRole { name: role })?;
        harness.send_as_root(AuthRequest::GrantRole { user: "ada", role })
    });
    assert_eq!(roles, 64 - 1);
    assert_eq!(count_until_limit(|harness, key| harness.send_as_root(grant(key.as_bytes()))), 1000);
    assert_eq!([1024, 1025].map(|length| Harness::new().send_as_root(grant(&vec![1; length])).is_ok()), [true, false]);
}

#[test]
#[ignore = "nightly"]
fn the_bytes_of_all_roles_are_bounded() {
    let mut harness = Harness::new();
    let end = [u8::MAX; 1024];
    let granted = (0..9000_u32).take_while(|number| {
        let role = (number / 4).to_string();
        let key = number.to_be_bytes().repeat(256);
        _ = harness.send_as_root(AuthRequest::AddRole { name: &role });
        harness
            .send_as_root(AuthRequest::GrantPermission { role: &role, key: &key, end: &end, allow: Allow::Read })
            .is_ok()
    });
    assert!((7000..=8192).contains(&granted.count()), "16 MiB hold that many permissions of 2 KiB");
}

#[test]
fn tokens_expire_in_steps_and_a_full_table_leaves_a_few_to_each_user() {
    let mut harness = Harness::new();
    for number in 0..1500_u32 {
        let hash = [number.to_le_bytes(); 8].as_flattened().try_into().unwrap();
        harness.send_request(&Caller::member(), AuthRequest::IssueToken { name: "bob", version: 7, hash }).unwrap();
    }
    harness.store.users.tokens.bytes_max = Some(1500 * 300);
    (1..=65).for_each(|number| _ = harness.issue_token(number).unwrap());
    assert_eq!((harness.has_token(1), harness.has_token(2)), (false, true));
    harness.now = Time(DEFAULT_TOKEN_TTL.0);
    let left = [(); 2].map(|()| {
        harness.send_as_root(AuthRequest::Status).unwrap();
        harness.store.users.tokens.table.len()
    });
    assert_eq!(left, [564, 0]);
}
