//! Decides which hosts may claim which member ids on TLS links.
//!
//! A link carries the whole log, so a certificate from the right authority is not enough. A peer that claims an id
//! needs a certificate for one of these hosts:
//! - A host of that id in the cluster's configuration. A replacement disk on that host may connect too.
//! - The host that the id had before a membership change, until the change is complete and [`GRACE_PERIOD`] has passed.
//!   A removed member keeps its links for two reasons: the new members may need its log, and it must learn of its
//!   removal in order to stop.
//! - The host of that id in the local configuration file, but only in two cases: the local member is a learner that is
//!   catching up, or it started during a membership change that is not complete yet. In these cases the local member
//!   may know the other members' hosts only from the file. Afterwards the file is ignored, because the file may still
//!   list a removed member.
//! - A host in the setting `admit_hosts`. A member that was down while all others moved cannot distinguish their new
//!   hosts from hosts that do not belong to the cluster, so the operator has to name them.
//! - Both the name of that id and the IP address of the connection, if the member runs with etcd's flags. Its
//!   installer may move it first, and then update its URL through the member itself. etcd checks only the IP address.
//!
//! Here, a [reservation](crate::Reservation) counts as a member.

use super::Topology;
use crate::{
    configuration::address::host_of,
    ids::NodeId,
    message::PeerAddress,
    time::{Nanos, Time},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::{mem, net::IpAddr};

/// Grace period during which a member may still connect after its removal is complete.
const GRACE_PERIOD: Nanos = Nanos::secs(3);

pub(super) struct Admission {
    /// The addresses in this member's configuration file.
    configured_addresses: BTreeMap<NodeId, Vec<PeerAddress>>,
    /// The addresses of the members in this epoch. No list is empty.
    members: BTreeMap<NodeId, Vec<PeerAddress>>,
    /// The addresses that recent membership changes have removed.
    former_addresses: BTreeSet<(NodeId, String)>,
    /// When `former_addresses` is cleared. `None` until the change is complete.
    grace_ends_at: Option<Time>,
    is_changing: bool,
    /// Becomes true, and stays true, once this member is caught up while no membership change is in progress.
    /// From then on the member sees every change, so `former_addresses` gets every removed address.
    has_settled: bool,
    is_catching_up: bool,
    /// The hosts from the setting `admit_hosts`. They may claim any id.
    extra_hosts: Vec<String>,
    /// The names of the members that run with etcd's flags.
    names: BTreeMap<NodeId, String>,
}

impl Admission {
    /// Admits no member until [`Admission::set_topology`].
    pub(super) fn new(configured_addresses: &BTreeMap<NodeId, Vec<PeerAddress>>, extra_hosts: Vec<String>) -> Self {
        Self {
            configured_addresses: configured_addresses.clone(),
            members: BTreeMap::new(),
            former_addresses: BTreeSet::new(),
            grace_ends_at: None,
            is_changing: false,
            has_settled: false,
            is_catching_up: false,
            extra_hosts,
            names: BTreeMap::new(),
        }
    }

    /// Sets the members of this epoch. A missing address is taken from the configuration file.
    pub(super) fn set_topology(&mut self, topology: &Topology) {
        self.is_catching_up = topology.is_catching_up;
        self.names = topology.members.iter().filter_map(|(id, member)| Some((*id, member.name.clone()?))).collect();
        let mut members = BTreeMap::new();
        for (id, member) in topology.reservations.iter().chain(&topology.members) {
            let recorded = Some(PeerAddress::all_of(member)).filter(|addresses| !addresses.is_empty());
            match recorded.or_else(|| self.configured_addresses.get(id).cloned()) {
                Some(addresses) => members.insert(*id, addresses),
                None => members.remove(id),
            };
        }
        for (id, old_addresses) in mem::replace(&mut self.members, members) {
            for PeerAddress { address, .. } in old_addresses {
                if !self.members.get(&id).into_iter().flatten().any(|current| current.address == address) {
                    self.former_addresses.insert((id, address));
                    self.grace_ends_at = None;
                }
            }
        }
    }

    /// Records whether a membership change is still in progress at this member.
    pub(super) fn set_membership_changing(&mut self, now: Time, is_changing: bool) {
        self.is_changing = is_changing;
        self.has_settled |= !is_changing && !self.is_catching_up;
        if !is_changing && *self.grace_ends_at.get_or_insert(now + GRACE_PERIOD) <= now {
            self.former_addresses.clear();
        }
    }

    /// Whether a certificate covers the host of any member.
    pub(super) fn knows_host(&self, is_valid_for: impl Fn(&str) -> bool) -> bool {
        self.members.values().flatten().any(|member| is_valid_for(host_of(&member.address)))
    }

    /// Checks a peer that connects from `ip` and claims the id `peer`. `is_valid_for` says whether its certificate
    /// covers a host.
    pub(super) fn check(&self, peer: NodeId, ip: IpAddr, is_valid_for: impl Fn(&str) -> bool) -> Result<(), String> {
        let former = self.former_addresses.iter().filter(|(id, _)| *id == peer).map(|(_, address)| address);
        let configured_addresses = self
            .configured_addresses
            .get(&peer)
            .filter(|_| self.is_changing && !self.has_settled || self.is_catching_up);
        let current = self.members.get(&peer).into_iter().chain(configured_addresses).flatten();
        let hosts = current.map(|member| &member.address).chain(former).map(|address| host_of(address));
        let name = self.names.get(&peer).filter(|_| self.members.contains_key(&peer));
        let has_moved = || name.is_some_and(|name| is_valid_for(name)) && is_valid_for(&ip.to_canonical().to_string());
        if hosts.chain(self.extra_hosts.iter().map(String::as_str)).any(&is_valid_for) || has_moved() {
            return Ok(());
        }
        Err(match self.members.get(&peer) {
            Some(addresses) => format!(
                "its certificate is not valid for {}, the host of {peer}. If {peer} has moved, run `ios member move` \
                 or `etcdctl member update`. If all other members have moved while this member was down, start \
                 this member once with IOS_NODE_ADMIT_HOSTS=\"['HOST', 'HOST']\"",
                host_of(&addresses[0].address)
            ),
            None => format!("{peer} is not a member. To let it join: ios member reserve {} --peer HOST:PORT", peer.0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Addresses;
    use alloc::{borrow::ToOwned, vec};

    fn members(all: &[(u8, Option<&str>)]) -> Topology {
        let addresses =
            |host: Option<&str>| Addresses { peer: host.map(|host| format!("{host}:1")), ..Addresses::default() };
        Topology {
            members: all.iter().map(|(id, host)| (NodeId(*id), addresses(*host))).collect(),
            ..Topology::default()
        }
    }

    /// A voter whose file lists the hosts a, b and c, although only a and b are members.
    fn voter() -> Admission {
        let addresses =
            ["a:1", "b:1", "c:1"].map(|address| vec![PeerAddress { address: address.into(), is_https: None }]);
        let mut admission = Admission::new(&(0..).map(NodeId).zip(addresses).collect(), Vec::new());
        admission.set_topology(&members(&[(0, None), (1, None)]));
        admission
    }

    fn admits(admission: &Admission, id: u8, host: &str) -> bool {
        admission.check(NodeId(id), [10, 0, 0, 9].into(), |name| name == host).is_ok()
    }

    #[test]
    fn voter_accepts_only_hosts_of_members() {
        let verdicts = [(1, "b"), (1, "a"), (2, "c"), (7, "b")].map(|(id, host)| admits(&voter(), id, host));
        assert_eq!(verdicts, [true, false, false, false]);
    }

    #[test]
    fn the_host_of_each_peer_url_is_admitted() {
        let mut topology = members(&[(0, None), (1, Some("b"))]);
        topology.members.get_mut(&NodeId(1)).unwrap().peer_urls = vec!["https://b:1".into(), "https://second:1".into()];
        let mut admission = voter();
        admission.set_topology(&topology);
        assert!(admits(&admission, 1, "b") && admits(&admission, 1, "second") && !admits(&admission, 0, "second"));
        assert!(admission.knows_host(|host| host == "second"));
    }

    #[test]
    fn file_hosts_are_admitted_only_while_catching_up_or_in_a_change_pending_at_startup() {
        let mut admission = voter();
        admission.set_membership_changing(Time(1), true);
        assert!(admits(&admission, 2, "c"));
        admission.set_membership_changing(Time(1), false);
        assert!(!admits(&admission, 2, "c"));
        admission.set_membership_changing(Time(1), true);
        assert!(!admits(&admission, 2, "c"));
        admission.is_catching_up = true;
        assert!(admits(&admission, 2, "c") && !admits(&admission, 2, "b"));
    }

    #[test]
    fn extra_hosts_may_claim_any_id() {
        let admission = Admission { extra_hosts: vec!["new".into()], ..voter() };
        assert!(admits(&admission, 1, "new") && admits(&admission, 7, "new") && !admits(&admission, 1, "c"));
    }

    #[test]
    fn moved_member_needs_its_own_name_and_its_address() {
        let names = [(0, "zero"), (1, "one"), (2, "removed")].map(|(id, name)| (NodeId(id), name.to_owned()));
        let admission = Admission { names: names.into(), ..voter() };
        let admits = |id, ip: &str, hosts: [&str; 2]| {
            admission.check(NodeId(id), ip.parse().unwrap(), |host| hosts.contains(&host)).is_ok()
        };
        assert!(admits(1, "10.0.0.9", ["one", "10.0.0.9"]) && admits(1, "::ffff:10.0.0.9", ["one", "10.0.0.9"]));
        assert!(!admits(1, "10.0.0.8", ["one", "10.0.0.9"]));
        assert!(!admits(1, "10.0.0.9", ["zero", "10.0.0.9"]));
        assert!(!admits(2, "10.0.0.9", ["removed", "10.0.0.9"]));
    }

    #[test]
    fn former_host_is_rejected_after_the_grace_period() {
        for new_members in [members(&[(0, None)]), members(&[(0, None), (1, Some("new"))])] {
            let mut admission = voter();
            let completed_at = Time(1) + Nanos::secs(999);
            admission.set_membership_changing(Time(1), false);
            admission.set_topology(&new_members);
            for (now, is_changing, expected) in
                [(Time(2), true, true), (completed_at, false, true), (completed_at + GRACE_PERIOD, false, false)]
            {
                admission.set_membership_changing(now, is_changing);
                assert_eq!(admits(&admission, 1, "b"), expected);
            }
        }
    }
}
