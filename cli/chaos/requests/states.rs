//! Hostile states. The limited user builds them; root only compacts and adds roles.

use crate::{
    cases::{Case, REQUESTS},
    exchange::Exchange,
    request::{Door, Shape},
    scene::{BYTES_MAX, LEASE, PREFIX, RANGE, Scene, key},
    users::{Caller, Ports, Sender, User},
};
use iosdb_core::{LeaseId, Nanos};
use iosdb_store::{
    Codec, ExecutionError, Keys, Operation, OperationReply, Reply,
    auth::{Allow, AuthRequest},
    encode_list,
};
use std::io;

const TTL: Nanos = Nanos::secs(3600);
/// Bytes of keys and values in one request that builds a state.
const REQUEST_BYTES: usize = 128 << 10;

pub struct State {
    pub name: &'static str,
    build: fn(&mut Stage, usize) -> io::Result<()>,
}

pub static STATES: &[State] = &[
    State { name: "many keys", build: |stage, n| stage.put(n, 1, |number| (key(number), LeaseId::NONE)) },
    State { name: "large values", build: |stage, n| stage.put(4, (n * 256).min(BYTES_MAX), leased) },
    State { name: "many values", build: |stage, n| stage.put(n / 16, 4 << 10, leased) },
    State {
        name: "long keys",
        build: |stage, n| stage.put(64, 1, |number| (format!("{PREFIX}{}{number}", "0000000/".repeat(n / 8)), LEASE)),
    },
    State { name: "large lease", build: |stage, n| stage.put(n, 1, leased) },
    State { name: "large revision of deletions", build: Stage::deletions },
    State { name: "compacted deletions", build: |stage, n| stage.deletions(n).and_then(|()| stage.compact()) },
    State { name: "long history", build: Stage::history },
    State { name: "many locks", build: |stage, n| stage.locks(n / 16) },
    State { name: "many leases", build: Stage::leases },
    State {
        name: "distinct watches",
        build: |stage, n| {
            stage.put(n, 1, leased)?;
            stage.mark()?;
            stage.hold_as(Shape::Repeated, Door::Native, "Watch new", 1)
        },
    },
    State {
        name: "many roles",
        build: |stage, n| stage.roles(n / 16).and_then(|()| stage.hold(Door::Native, "Watch new", n / 16)),
    },
    State {
        name: "many watches",
        build: |stage, n| {
            stage.put(n / 16, 1, leased)?;
            stage.mark()?;
            stage.hold(Door::Native, "Watch new", n / 16)?;
            stage.hold(Door::Grpc, "Watch/Watch new", n / 16)
        },
    },
    State {
        name: "many connections",
        build: |stage, n| {
            stage.hold(Door::Json, "Watch/Watch new", n.div_ceil(128))?;
            stage.hold(Door::Grpc, "Health/Watch", n / 16)?;
            stage.hold(Door::Native, "Register", n / 16)
        },
    },
];

/// The cases of `worst.txt`: what the search has found, and a costly case for each other state and door.
pub fn worst() -> Vec<(&'static State, Case)> {
    let cases = Case::all();
    let find = |line: &str| {
        let (state, case) = line.split_once(", ")?;
        Some((STATES.iter().find(|it| it.name == state)?, *cases.iter().find(|it| it.to_string() == case)?))
    };
    include_str!("worst.txt").lines().map(|line| find(line).unwrap_or_else(|| panic!("not a case: {line}"))).collect()
}

fn lease(number: usize) -> LeaseId {
    LeaseId(2 + number as u64)
}

fn leased(number: usize) -> (String, LeaseId) {
    (key(number), LEASE)
}

/// Builds states in a cluster that has the users of [`add_users`](crate::add_users).
pub struct Stage {
    member: Ports,
    eve: User,
    root: User,
    sender: Sender,
    /// Connections that belong to the state, and are not read.
    held: Vec<Exchange>,
    /// The number of permissions that root has added. No request removes them.
    permissions: usize,
    pub scene: Scene,
}

impl Stage {
    pub fn new(member: Ports, size: usize) -> io::Result<Self> {
        let eve = User::new(Some("eve"), member)?;
        let root = User::new(Some("root"), member)?;
        let sender = Sender::new(Caller::Limited, member)?;
        Ok(Self { member, eve, root, sender, held: Vec::new(), permissions: 0, scene: Scene::new(size) })
    }

    /// Builds a state, or repairs it. After an error, the part that was built can still be used.
    pub fn build(&mut self, state: &State) -> io::Result<()> {
        self.held.clear();
        self.grant(LEASE)?;
        self.mark()?;
        self.scene.first = self.scene.last;
        self.put(1, 1, leased)?;
        let built = (state.build)(self, self.scene.size);
        self.mark().and(built)
    }

    /// Frees the quota for another state.
    pub fn clear(&mut self) -> io::Result<()> {
        self.held.clear();
        let delete = Operation::Delete { keys: Keys::Between(b"eve/", b"eve0"), limit: 10_000, previous: false };
        loop {
            let (_, reply) = self.eve.write(&[Operation::AllowLarge, delete])?;
            if let Ok(Reply::Outcomes(outcomes)) = Reply::decode(&reply)
                && let Some(OperationReply::Deleted(found)) = outcomes.last()
                && found.count == 0
            {
                return Ok(());
            }
        }
    }

    /// Makes a new last revision, outside the state.
    pub fn mark(&mut self) -> io::Result<()> {
        self.root.write(&[Operation::put(b"mark", b"")]).map(|(revision, _)| self.scene.last = revision)
    }

    /// Returns whether the lease is new.
    fn grant(&mut self, lease: LeaseId) -> io::Result<bool> {
        match self.eve.write(&[Operation::Grant { lease, ttl: TTL }]) {
            Ok(_) => Ok(true),
            Err(error) => match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(ExecutionError::LeaseExists { .. }) => Ok(false),
                _ => Err(error),
            },
        }
    }

    fn put(&mut self, count: usize, value_bytes: usize, entry: impl Fn(usize) -> (String, LeaseId)) -> io::Result<()> {
        let value = vec![b'0'; value_bytes];
        let step = REQUEST_BYTES.div_ceil(entry(0).0.len() + value_bytes);
        self.eve.write_all((0..count).step_by(step).map(|first| {
            let mut request = Vec::new();
            for (key, lease) in (first..count.min(first + step)).map(&entry) {
                Operation::put_with_lease(key.as_bytes(), &value, lease).encode(&mut request);
            }
            request
        }))
    }

    fn deletions(&mut self, count: usize) -> io::Result<()> {
        let filled = self.put(count, 1, |number| (key(number), LeaseId::NONE));
        self.eve
            .write(&[Operation::AllowLarge, Operation::Delete { keys: RANGE, limit: u32::MAX, previous: false }])?;
        self.put(1, 1, leased).and(filled)
    }

    fn compact(&mut self) -> io::Result<()> {
        self.mark()?;
        self.scene.first = self.scene.last;
        self.root.write(&[Operation::Compact { revision: self.scene.last }]).map(drop)
    }

    /// Changes of a single key, 16 in each revision.
    fn history(&mut self, changes: usize) -> io::Result<()> {
        let puts = encode_list(&[Operation::put(key(0).as_bytes(), b"0"); 16]);
        self.eve.write_all(std::iter::repeat_n([encode_list(&[Operation::AllowRewrites]), puts].concat(), changes / 16))
    }

    fn leases(&mut self, count: usize) -> io::Result<()> {
        if self.grant(lease(0))? {
            let grant = |number| encode_list(&[Operation::Grant { lease: lease(number), ttl: TTL }]);
            self.eve.write_all((1..count).map(grant))?;
        }
        Ok(())
    }

    /// Waiters for one lock, each with a lease.
    fn locks(&mut self, count: usize) -> io::Result<()> {
        self.leases(count)?;
        self.put(count, 1, |number| (format!("{PREFIX}{:x}", lease(number).0), lease(number)))
    }

    /// Adjacent permissions of the limited user, in roles that take turns.
    fn roles(&mut self, permissions: usize) -> io::Result<()> {
        const ROLES: usize = 60;
        let new = std::mem::replace(&mut self.permissions, permissions)..permissions;
        for role in new.clone().take_while(|number| *number < ROLES).map(|number| number.to_string()) {
            self.root.write(&[Operation::Auth(AuthRequest::AddRole { name: &role })])?;
            self.root.write(&[Operation::Auth(AuthRequest::GrantRole { user: "eve", role: &role })])?;
        }
        self.root.write_all(new.map(|number| {
            let (role, key, end) = (&(number % ROLES).to_string(), key(number), key(number + 1));
            let key = if number == 0 { PREFIX } else { &key }.as_bytes();
            let end = end.as_bytes();
            AuthRequest::GrantPermission { role, key, end, allow: Allow::ReadWrite }.to_bytes().into()
        }))?;
        self.put(permissions, 1, leased)
    }

    fn hold(&mut self, door: Door, name: &str, copies: usize) -> io::Result<()> {
        self.hold_as(Shape::Once, door, name, copies)
    }

    fn hold_as(&mut self, shape: Shape, door: Door, name: &str, copies: usize) -> io::Result<()> {
        let request = REQUESTS.iter().find(|it| it.door == door && it.name == name).expect("the tables have it");
        let mut exchange = self.sender.prepare(self.member, &request.encode(&self.scene, shape), copies)?;
        exchange.await_responses()?;
        self.held.push(exchange);
        Ok(())
    }
}
