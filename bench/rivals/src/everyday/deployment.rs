//! The cluster of one contender. Both Ios and etcd are administered through etcd's protocol.

use super::{
    client::{Address, PASSWORD, USER, call, ensure, prefix_range, with_timeout},
    matrix::{Contender, Role},
};
use crate::{
    BoxError,
    cluster::{Paths, spawn_etcd},
    etcd::{self, messages::*},
    ios,
    network::{Members, Network},
    servers::Servers,
};
use tokio::task::JoinSet;

/// The user has permissions for this prefix only.
pub const PREFIX: &str = "day/";
pub const KEY_PREFIX: &str = "day/keys/";
pub const KEYS: usize = 1000;
const FILL_CLIENTS: usize = 100;
/// The `Permission.kind` that allows both reads and writes.
const READ_WRITE: i32 = 2;

pub struct Deployment {
    pub contender: Contender,
    pub servers: Servers,
    pub members: Members,
    network: Network,
}

/// The number of a term, and the index of its leader among the members.
#[derive(Clone, Copy, PartialEq)]
pub struct Term {
    pub leader: usize,
    number: u64,
}

impl Term {
    /// Returns the index of a member that has `role` in this term.
    pub fn member(self, role: Role) -> usize {
        (self.leader + usize::from(role == Role::Follower)) % 3
    }
}

pub fn key(number: usize) -> String {
    format!("{KEY_PREFIX}{number:07}")
}

impl Deployment {
    /// Starts the members, and does not wait for them.
    pub async fn spawn(contender: Contender, paths: &Paths, mut network: Network) -> Result<Self, BoxError> {
        let mut servers = Servers::new(&paths.data)?;
        let members = match contender {
            Contender::Etcd => spawn_etcd(&mut servers, &mut network).await?,
            Contender::Ios | Contender::IosAsEtcd => {
                ios::spawn(&mut servers, &paths.ios, "simple", &mut network).await?
            }
        };
        Ok(Self { contender, servers, members, network })
    }

    /// Waits for a leader, adds the user if there is TLS, and writes all keys.
    pub async fn prepare(&mut self) -> Result<Term, BoxError> {
        let leader = self.wait_for_term().await?.leader;
        if self.network.certificates.is_some() {
            with_timeout(self.enable_users(leader)).await?;
        }
        let client = self.address(leader).connect().await?;
        let mut tasks = JoinSet::new();
        for first in 0..FILL_CLIENTS {
            let client = client.clone();
            tasks.spawn_local(with_timeout(async move {
                for number in (first..KEYS).step_by(FILL_CLIENTS) {
                    client.put(&key(number)).await?;
                }
                Ok(())
            }));
        }
        tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
        self.wait_for_term().await
    }

    pub fn address(&self, member: usize) -> Address {
        let uses_native_protocol = self.contender == Contender::Ios;
        let address = if uses_native_protocol { self.members.native[member] } else { self.members.etcd[member] };
        Address { socket_address: address, uses_native_protocol, tls_files: self.tls_files(USER) }
    }

    pub async fn wait_for_term(&mut self) -> Result<Term, BoxError> {
        let addresses = self.addresses_for_root();
        self.servers.wait_for(async || with_timeout(current_term(&addresses)).await.ok()).await
    }

    /// Fails unless every member has kept its role since `term` was read.
    pub async fn check_term(&self, term: Term) -> Result<(), BoxError> {
        let current = with_timeout(current_term(&self.addresses_for_root())).await;
        let outcome = current.and_then(|current| ensure(current == term, "an election has changed the roles"));
        Ok(outcome.map_err(|error| format!("{}: {error}", self.contender))?)
    }

    fn addresses_for_root(&self) -> [Address; 3] {
        self.members.etcd.map(|address| Address {
            socket_address: address,
            uses_native_protocol: false,
            tls_files: self.tls_files("root"),
        })
    }

    fn tls_files(&self, user: &str) -> Option<[String; 3]> {
        self.network.certificates.as_ref().map(|certificates| certificates.user_tls_files(user))
    }

    async fn enable_users(&self, leader: usize) -> Result<(), BoxError> {
        let root = self.addresses_for_root()[leader].connect_grpc().await?;
        let () = call(&root, "/etcdserverpb.Auth/RoleAdd", AuthRoleAddRequest { name: USER.into() }).await?;
        let (key, range_end) = prefix_range(PREFIX);
        let permission = Permission { kind: READ_WRITE, key, range_end };
        let request = AuthRoleGrantPermissionRequest { name: USER.into(), permission };
        let () = call(&root, "/etcdserverpb.Auth/RoleGrantPermission", request).await?;
        for name in ["root", USER] {
            let request = AuthUserAddRequest { name: name.into(), password: PASSWORD.into() };
            let () = call(&root, "/etcdserverpb.Auth/UserAdd", request).await?;
            let request = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
            let () = call(&root, "/etcdserverpb.Auth/UserGrantRole", request).await?;
        }
        let () = call(&root, "/etcdserverpb.Auth/AuthEnable", ()).await?;
        let forbidden = self.address(leader).connect().await?.put("foreign").await;
        ensure(forbidden.is_err(), "the rights of the user are not checked")
    }
}

impl Drop for Deployment {
    /// Kills the members, because a graceful shutdown of etcd takes seconds.
    fn drop(&mut self) {
        (0..3).for_each(|member| drop(self.servers.kill(member)));
    }
}

async fn current_term(addresses: &[Address]) -> Result<Term, BoxError> {
    let mut statuses = Vec::new();
    for address in addresses {
        statuses.push(etcd::status(&mut address.connect_grpc().await?).await?);
    }
    let leader =
        statuses.iter().position(|candidate| statuses.iter().all(|other| other.leader == candidate.header.member));
    let leader = leader.ok_or("the members agree on no leader")?;
    Ok(Term { leader, number: statuses[leader].raft_term })
}
