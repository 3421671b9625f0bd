//! Hostile states of the store, which make requests as expensive as possible. The limited user builds them. Root only
//! compacts, adds roles and creates revisions.

use crate::{
    cases::{Case, REQUESTS},
    exchange::Exchange,
    parameters::{BYTES_MAX, LEASE, PREFIX, RANGE, StateParameters, key},
    request::{Interface, Shape},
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
    build: fn(&mut StateBuilder, usize) -> io::Result<()>,
}

pub static STATES: &[State] = &[
    State { name: "many keys", build: |builder, size| builder.put(size, 1, |number| (key(number), LeaseId::NONE)) },
    State { name: "large values", build: |builder, size| builder.put(4, (size * 256).min(BYTES_MAX), leased_key) },
    State { name: "many values", build: |builder, size| builder.put(size / 16, 4 << 10, leased_key) },
    State {
        name: "long keys",
        build: |builder, size| {
            builder.put(64, 1, |number| (format!("{PREFIX}{}{number}", "0000000/".repeat(size / 8)), LEASE))
        },
    },
    State { name: "large lease", build: |builder, size| builder.put(size, 1, leased_key) },
    State { name: "large revision of deletions", build: StateBuilder::build_deletions },
    State {
        name: "compacted deletions",
        build: |builder, size| builder.build_deletions(size).and_then(|()| builder.compact()),
    },
    State { name: "long history", build: StateBuilder::build_history },
    State { name: "many locks", build: |builder, size| builder.build_lock_queue(size / 16) },
    State { name: "many leases", build: StateBuilder::build_leases },
    State {
        name: "distinct watches",
        build: |builder, size| {
            builder.put(size, 1, leased_key)?;
            builder.advance_revision()?;
            builder.hold_open_in_shape(Shape::Repeated, Interface::Native, "Watch new", 1)
        },
    },
    State {
        name: "many roles",
        build: |builder, size| {
            builder.build_roles(size / 16).and_then(|()| builder.hold_open(Interface::Native, "Watch new", size / 16))
        },
    },
    State {
        name: "many watches",
        build: |builder, size| {
            builder.put(size / 16, 1, leased_key)?;
            builder.advance_revision()?;
            builder.hold_open(Interface::Native, "Watch new", size / 16)?;
            builder.hold_open(Interface::Grpc, "Watch/Watch new", size / 16)
        },
    },
    State {
        name: "many connections",
        build: |builder, size| {
            builder.hold_open(Interface::Json, "Watch/Watch new", size.div_ceil(128))?;
            builder.hold_open(Interface::Grpc, "Health/Watch", size / 16)?;
            builder.hold_open(Interface::Native, "Register", size / 16)
        },
    },
];

/// The cases of `worst_cases.txt`: the costly cases that the search has found, and one for each remaining state and
/// interface.
pub fn worst_cases() -> Vec<(&'static State, Case)> {
    let cases = Case::all();
    let find = |line: &str| {
        let (state, case) = line.split_once(", ")?;
        Some((
            STATES.iter().find(|candidate| candidate.name == state)?,
            *cases.iter().find(|candidate| candidate.to_string() == case)?,
        ))
    };
    include_str!("worst.txt").lines().map(|line| find(line).unwrap_or_else(|| panic!("not a case: {line}"))).collect()
}

fn lease_id(number: usize) -> LeaseId {
    LeaseId(2 + number as u64)
}

fn leased_key(number: usize) -> (String, LeaseId) {
    (key(number), LEASE)
}

/// Builds states in a cluster that has the users of [`add_users`](crate::add_users).
pub struct StateBuilder {
    member: Ports,
    eve: User,
    root: User,
    sender: Sender,
    /// Open connections that are part of the state, such as watches. Nothing reads from them.
    held_connections: Vec<Exchange>,
    /// The number of permissions that root has added. No request removes them.
    permission_count: usize,
    pub parameters: StateParameters,
}

impl StateBuilder {
    pub fn new(member: Ports, size: usize) -> io::Result<Self> {
        let eve = User::new(Some("eve"), member)?;
        let root = User::new(Some("root"), member)?;
        let sender = Sender::new(Caller::Limited, member)?;
        Ok(Self {
            member,
            eve,
            root,
            sender,
            held_connections: Vec::new(),
            permission_count: 0,
            parameters: StateParameters::new(size),
        })
    }

    /// Builds a state, or repairs it. After an error, the part that was built can still be used.
    pub fn build(&mut self, state: &State) -> io::Result<()> {
        self.held_connections.clear();
        self.grant(LEASE)?;
        self.advance_revision()?;
        self.parameters.first_revision = self.parameters.last_revision;
        self.put(1, 1, leased_key)?;
        let built = (state.build)(self, self.parameters.size);
        self.advance_revision().and(built)
    }

    /// Frees the quota for another state.
    pub fn clear(&mut self) -> io::Result<()> {
        self.held_connections.clear();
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

    /// Creates a new revision by writing a key outside the state, and records it as the last revision.
    pub fn advance_revision(&mut self) -> io::Result<()> {
        self.root.write(&[Operation::put(b"mark", b"")]).map(|(revision, _)| self.parameters.last_revision = revision)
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

    fn build_deletions(&mut self, count: usize) -> io::Result<()> {
        let filled = self.put(count, 1, |number| (key(number), LeaseId::NONE));
        self.eve
            .write(&[Operation::AllowLarge, Operation::Delete { keys: RANGE, limit: u32::MAX, previous: false }])?;
        self.put(1, 1, leased_key).and(filled)
    }

    fn compact(&mut self) -> io::Result<()> {
        self.advance_revision()?;
        self.parameters.first_revision = self.parameters.last_revision;
        self.root.write(&[Operation::Compact { revision: self.parameters.last_revision }]).map(drop)
    }

    /// Builds a long history of a single key, with 16 changes in each revision.
    fn build_history(&mut self, changes: usize) -> io::Result<()> {
        let puts = encode_list(&[Operation::put(key(0).as_bytes(), b"0"); 16]);
        self.eve.write_all(std::iter::repeat_n([encode_list(&[Operation::AllowRewrites]), puts].concat(), changes / 16))
    }

    fn build_leases(&mut self, count: usize) -> io::Result<()> {
        if self.grant(lease_id(0))? {
            let grant = |number| encode_list(&[Operation::Grant { lease: lease_id(number), ttl: TTL }]);
            self.eve.write_all((1..count).map(grant))?;
        }
        Ok(())
    }

    /// Builds a queue of waiters for one lock, each with its own lease.
    fn build_lock_queue(&mut self, count: usize) -> io::Result<()> {
        self.build_leases(count)?;
        self.put(count, 1, |number| (format!("{PREFIX}{:x}", lease_id(number).0), lease_id(number)))
    }

    /// Grants the limited user permissions for adjacent key ranges, distributed round-robin over many roles.
    fn build_roles(&mut self, permissions: usize) -> io::Result<()> {
        const ROLES: usize = 60;
        let new = std::mem::replace(&mut self.permission_count, permissions)..permissions;
        for role in new.clone().take_while(|number| *number < ROLES).map(|number| number.to_string()) {
            self.root.write(&[Operation::Auth(AuthRequest::AddRole { name: &role })])?;
            self.root.write(&[Operation::Auth(AuthRequest::GrantRole { user: "eve", role: &role })])?;
        }
        self.root.write_all(new.map(|number| {
            let role = &(number % ROLES).to_string();
            let start = key(number);
            let end = key(number + 1);
            let key = if number == 0 { PREFIX } else { &start }.as_bytes();
            let end = end.as_bytes();
            AuthRequest::GrantPermission { role, key, end, allow: Allow::ReadWrite }.to_bytes().into()
        }))?;
        self.put(permissions, 1, leased_key)
    }

    fn hold_open(&mut self, interface: Interface, name: &str, copies: usize) -> io::Result<()> {
        self.hold_open_in_shape(Shape::Once, interface, name, copies)
    }

    /// Sends `copies` of the request `name`, and keeps their connections open as part of the state.
    fn hold_open_in_shape(&mut self, shape: Shape, interface: Interface, name: &str, copies: usize) -> io::Result<()> {
        let request = REQUESTS
            .iter()
            .find(|request| request.interface == interface && request.name == name)
            .expect("the tables have it");
        let mut exchange = self.sender.prepare(self.member, &request.encode(&self.parameters, shape), copies)?;
        exchange.await_responses()?;
        self.held_connections.push(exchange);
        Ok(())
    }
}
