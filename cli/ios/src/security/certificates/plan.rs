//! Decides which certificates `ios tls init` and `ios tls renew` make, and what they keep of the earlier ones.

use super::{
    DEFAULT_DAYS,
    authority::{Authority, Hosts, IssuedCertificates, Owner},
};
use crate::{
    exit::{CommandError, Exit},
    options::parse_node_id,
    process::output::print_notice,
};
use iosdb_config::MemberConfig;
use iosdb_core::NodeId;
use std::collections::{BTreeMap, BTreeSet};

pub struct Plan {
    pub already_issued: BTreeMap<Owner, IssuedCertificates>,
    /// The members in the configuration file. Empty if there is no such file.
    pub members: Vec<MemberConfig>,
    pub added_hosts: Vec<String>,
    pub dropped_hosts: Vec<String>,
    pub days: Option<u32>,
}

impl Plan {
    fn member(&self, id: NodeId) -> Option<&MemberConfig> {
        self.members.iter().find(|member| member.id == id)
    }

    /// All members and users, except the revoked and the removed ones.
    pub fn all_owners(&self) -> BTreeSet<Owner> {
        let mut owners: BTreeSet<_> = self.members.iter().map(|member| Owner::Member(member.id)).collect();
        for (owner, IssuedCertificates { is_revoked, .. }) in &self.already_issued {
            match owner {
                Owner::Member(id) if *is_revoked && owners.remove(owner) => {
                    print_notice(format_args!(
                        "skipped {id}, which is revoked; to give it new certificates, run `ios tls renew {id}`"
                    ));
                }
                _ if *is_revoked => {}
                Owner::Member(id) if !self.members.is_empty() && self.member(*id).is_none() => {
                    print_notice(format_args!(
                        "skipped {id}, which has no [[member]]; if it is gone, run `ios tls revoke {id}`"
                    ));
                }
                _ => _ = owners.insert(owner.clone()),
            }
        }
        owners
    }

    /// The owner that a name on the command line stands for. A bare number means a member only if no user has that
    /// name.
    pub fn owner_named(&self, name: &str) -> Owner {
        let user = Owner::User(name.to_owned());
        parse_node_id(name).ok().filter(|_| !self.already_issued.contains_key(&user)).map_or(user, Owner::Member)
    }

    /// Fails unless the certificates of `owner`, whom the command line names, can be renewed.
    pub fn check_renewable(&self, owner: &Owner) -> Result<(), CommandError> {
        let message = match (owner, self.already_issued.get(owner).map(|issued| issued.is_revoked)) {
            (_, Some(false)) => return Ok(()),
            (Owner::Member(id), _) if self.member(*id).is_some() => return Ok(()),
            (Owner::Member(id), _) => format!("the hosts of {id} are missing: add --config FILE, with its [[member]]"),
            (Owner::User(user), None) => {
                format!("{user} has no certificate; to create one, run `ios tls issue {user}`")
            }
            (Owner::User(user), _) => {
                format!("{user} is revoked; to give the user a new certificate, run `ios tls issue {user}`")
            }
        };
        Err(CommandError::new(Exit::Usage, message))
    }

    pub fn lifetime_days(&self, owner: &Owner) -> u32 {
        self.days.or_else(|| self.already_issued.get(owner)?.days).unwrap_or(DEFAULT_DAYS)
    }

    pub fn issue(&self, authority: &Authority, owner: &Owner) -> Result<(), CommandError> {
        match owner {
            Owner::Member(id) => authority.issue_member(*id, &self.hosts_of(*id), self.lifetime_days(owner)),
            Owner::User(user) => authority.issue_user(user, self.lifetime_days(owner)).map(drop),
        }
    }

    fn hosts_of(&self, id: NodeId) -> Hosts {
        let earlier = self.already_issued.get(&Owner::Member(id)).map(|issued| issued.hosts.clone());
        let mut retained = earlier.unwrap_or_else(|| Hosts::default().with_client_hosts(self.common_hosts()));
        retained.client.retain(|host| !self.dropped_hosts.contains(host));
        retained.peer.retain(|host| !host.starts_with("*.") || retained.client.contains(host));
        // The peer certificate of a member that has moved no longer includes its old host. Otherwise the member could
        // impersonate the next member on that host.
        let hosts = self
            .member(id)
            .map(|member| Hosts::of(member).with_client_hosts(retained.client.clone()))
            .unwrap_or(retained);
        hosts.with_client_hosts(self.added_hosts.clone())
    }

    /// The additional hosts that all members have, such as that of a load balancer. A new member needs them too.
    fn common_hosts(&self) -> BTreeSet<String> {
        let additional = self.members.iter().filter_map(|member| {
            Some(&self.already_issued.get(&Owner::Member(member.id))?.hosts.client - &Hosts::of(member).client)
        });
        additional.reduce(|common, hosts| &common & &hosts).unwrap_or_default()
    }
}
