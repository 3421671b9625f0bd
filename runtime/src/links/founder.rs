//! Keeps a first member of `ios etcd` from serving an empty cluster after it has lost its disk.
//!
//! Its flags still say to bootstrap. If they list no member that has survived, nobody refuses that bootstrap. But the
//! members that joined later keep dialing it. So a *founder* asks each caller from another cluster for its roster. If
//! that has a voter at the founder's address, the founder is *displaced*: it marks its directory, and stops.
//!
//! This only ever stops a process, so a lost, late or repeated message cannot break a promise of the protocol. To keep
//! strangers from stopping a cluster that has begun, only its sole member gives way, only within [`PROBATION`], and
//! only to a roster that also has its name. With TLS, the caller needs a certificate that is fit for a member. A copy
//! of a disk belongs to the same cluster, so it is never asked. A restored cluster is meant to replace the old one.

use crate::Directory;
use iosdb_core::{
    Addresses, Configuration, DiskNonce, NodeId, Options, Roster, Span, Time, message::Hello, recover::identity_in,
};
use iosdb_net::names::is_loopback;

/// For how long after its bootstrap a sole member gives way.
const PROBATION: Span = Span::secs(24 * 3600);

#[derive(Clone)]
pub(crate) struct Founder {
    disk: DiskNonce,
    own: Addresses,
    until: Time,
    /// Whether the cluster may have served.
    pub(crate) has_begun: bool,
}

/// The member `by` of an older cluster expects another disk at this member's address.
pub(crate) struct Displacement {
    pub(crate) by: NodeId,
    /// The commands that make this machine a member of that cluster again.
    pub(crate) commands: String,
}

impl Founder {
    /// `None` for a member that gives way to nobody. `current` is the configuration in force.
    pub(crate) fn of(directory: &mut Directory, current: &Configuration, options: &Options, now: Time) -> Option<Self> {
        let (age, identity) = (directory.initial_cluster_age()?, identity_in(directory).ok()?);
        let own = options.addresses.get(&identity.node).filter(|own| own.name.is_some() && own.peer.is_some())?.clone();
        let time_left = match &identity.bootstrapped {
            None => PROBATION,
            Some((_, disks)) if *disks == [identity.nonce] && current.members().len() == 1 => {
                Span(PROBATION.0.checked_sub(age.0)?)
            }
            Some(_) => return None,
        };
        let began_empty = identity.genesis == directory.genesis(current).genesis_hash();
        let has_begun = identity.bootstrapped.is_some();
        began_empty.then_some(Self { disk: identity.nonce, own, until: now + time_left, has_begun })
    }

    /// How long to listen before serving. Members dial once a second. If the whole machine was down, their kernels
    /// pause for up to two seconds.
    pub(crate) fn listening_time(&self) -> Span {
        let is_local = self.own.peer.as_deref().is_some_and(is_loopback);
        Span::millis(if is_local { 1250 } else { 2500 })
    }

    pub(super) fn should_ask(&self, now: Time, hello: &Hello) -> bool {
        now < self.until && hello.bootstrapped.as_ref().is_some_and(|(_, disks)| !disks.contains(&self.disk))
    }

    pub(super) fn displacement(&self, roster: &Roster) -> Option<Displacement> {
        let is_own = |it: &Addresses| it.shares_peer_with(&self.own) && (!self.has_begun || it.name == self.own.name);
        let (id, _) = roster.voters.iter().find(|(id, disk)| **id != roster.node && is_own(&disk.addresses))?;
        // The operator copies this text of another machine into a shell.
        let is_plain = |url: &&String| url.chars().all(|it| it.is_ascii_alphanumeric() || ":/.-_[]".contains(it));
        let caller = roster.voters.get(&roster.node).map(|disk| &disk.addresses).filter(|it| it.are_valid());
        let url = caller.and_then(|it| it.client_urls.iter().find(is_plain)).map_or("URL", String::as_str);
        let commands = format!(
            "  etcdctl member remove {:x} --endpoints={url}\n  \
             etcdctl member add {} --peer-urls={} --endpoints={url}\n",
            iosdb_gateway::member_id(*id),
            self.own.name.as_deref()?,
            self.own.peer_urls.join(",")
        );
        Some(Displacement { by: roster.node, commands })
    }
}
