//! Validates member addresses before a command accepts them.

use crate::{options::client_tls::target_at, process::output::print_notice};
use iosdb_client::{
    MemberError, WrongPort,
    driver::{Race, RequestError, send_request},
};
use iosdb_config::ClusterFile;
use iosdb_core::{
    Addresses, Change, Membership, Nanos, NodeId,
    message::{Body, ClientRequest, ClientResponse},
};
use iosdb_net::names::{Address, is_loopback};
use std::{
    cell::LazyCell,
    collections::BTreeSet,
    io,
    net::{IpAddr, UdpSocket},
    time::Duration,
};

/// Timeout for name resolution, and for probing an address.
const TIMEOUT: Nanos = Nanos::secs(2);
/// How long to wait for the members to respond at their recorded addresses. A response shows that this machine is in
/// their network.
const NETWORK_CHECK_TIMEOUT: Nanos = Nanos::millis(500);

fn resolve(address: &str) -> io::Result<Vec<IpAddr>> {
    let found = Address::from(address).find(Duration::from_nanos(TIMEOUT.0))?;
    Ok(found.iter().map(|address| address.ip()).collect())
}

/// The members whose peer address belongs to this machine.
pub fn local_members(file: &ClusterFile) -> Vec<NodeId> {
    // Only an address of this machine can be bound.
    let is_local = |peer: &str| resolve(peer).into_iter().flatten().any(|ip| UdpSocket::bind((ip, 0)).is_ok());
    let ids = iosdb_net::threads::map_concurrently(&file.members, |member| is_local(&member.peer).then_some(member.id));
    ids.into_iter().flatten().collect()
}

/// Warns if the data directory of member `id` has been formatted on a machine that has the address of another member.
/// This is not an error, because the directory may be copied to the right machine later.
pub fn warn_about_other_machine(file: &ClusterFile, id: NodeId) {
    if file.members.len() > 1
        && let [local] = local_members(file)[..]
        && local != id
    {
        print_notice(format_args!(
            "warning: this machine has the address of {local}, not the address of {id}. To run {local} here, delete \
             the new directory, and use --id {}",
            local.0
        ));
    }
}

/// The kinds of ports that the cluster records for a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Peer,
    Client,
    Etcd,
}

impl Port {
    /// The name of this port's setting in `ios.toml`.
    fn setting_name(self) -> &'static str {
        match self {
            Port::Peer => "peer",
            Port::Client => "client",
            Port::Etcd => "etcd",
        }
    }

    fn address_in(self, addresses: &Addresses) -> Option<&String> {
        match self {
            Port::Peer => addresses.peer.as_ref(),
            Port::Client => addresses.client.as_ref(),
            Port::Etcd => addresses.etcd.as_ref(),
        }
    }
}

/// Probes every address that a change introduces. The error explains why an address is unusable.
pub fn check_new_addresses(membership: &Membership, change: &Change, timeout: Nanos) -> Result<(), String> {
    const PORTS: [Port; 3] = [Port::Peer, Port::Client, Port::Etcd];
    let can_probe = LazyCell::new(|| is_in_network_of(membership));
    for (id, addresses) in change.draft.members.iter().zip(&change.addresses) {
        let current = membership.voters.get(id);
        for port in PORTS {
            let is_new =
                |address: &&String| current.and_then(|voter| port.address_in(&voter.addresses)) != Some(address);
            let Some(address) = port.address_in(addresses).filter(is_new) else { continue };
            let result =
                match PORTS.iter().find(|other| **other != port && other.address_in(addresses) == Some(address)) {
                    Some(other) => Err(format!("{id} would use it as its `{}` address too", other.setting_name())),
                    None if !*can_probe => {
                        print_notice(format_args!(
                            "warning: {address} was not checked, because the members' addresses cannot be reached \
                             from this machine"
                        ));
                        if matches!(Address::from(address.as_str()), Address::Fixed(_)) {
                            check_host(membership, *id, port, address)
                        } else {
                            Ok(())
                        }
                    }
                    None => check_host(membership, *id, port, address)
                        .and_then(|()| check_port(membership, *id, port, address, timeout)),
                };
            result.map_err(|reason| {
                format!("{address} cannot be the `{}` address of {id}: {reason}", port.setting_name())
            })?;
        }
    }
    Ok(())
}

/// Whether addresses mean the same on this machine as they do to the members. Behind a forwarded port or a load
/// balancer they do not. With more than two voters, two members must respond, because a single forwarded port may
/// happen to have the same address as its member.
fn is_in_network_of(membership: &Membership) -> bool {
    let addresses: BTreeSet<String> =
        membership.voters.values().filter_map(|voter| voter.addresses.client.clone()).collect();
    let own_cluster = membership.bootstrapped.as_ref().map(|bootstrapped| bootstrapped.cluster);
    let mut race = Race::new(addresses, move |address| {
        let response = send_request(target_at(address), &ClientRequest::new(0, Body::Members), NETWORK_CHECK_TIMEOUT);
        matches!(
            response,
            Ok(ClientResponse::Members { cluster, .. }) if cluster.map(|remote| remote.id) == own_cluster
        )
    });
    race.finish_within(NETWORK_CHECK_TIMEOUT);
    race.filter(|(_, is_member)| *is_member).nth(usize::from(membership.voters.len() > 2)).is_some()
}

fn check_host(membership: &Membership, id: NodeId, port: Port, address: &str) -> Result<(), String> {
    let ips = resolve(address).map_err(|error| format!("the host name cannot be resolved ({error})"))?;
    if let Some(ip) = ips.iter().find(|ip| ip.is_unspecified()) {
        return Err(format!("a member can listen on {ip}, but other machines cannot connect to that address"));
    }
    // Loopback is allowed for `etcd`, because etcd clients may run on each member's machine. A host name that
    // resolves to loopback here is allowed too, because other machines may resolve it to a different address.
    if port == Port::Etcd || !is_loopback(address) {
        return Ok(());
    }
    let mut others = membership
        .voters
        .iter()
        .filter(|(other, _)| **other != id)
        .filter_map(|entry| port.address_in(&entry.1.addresses));
    match others.find(|other| resolve(other).is_ok_and(|ips| !ips.iter().any(IpAddr::is_loopback))) {
        Some(other) => Err(format!("it is a loopback address, which the member at {other} cannot reach")),
        None => Ok(()),
    }
}

/// Probes `address`, and fails if it is unreachable or the wrong server responds. A closed port is acceptable for an
/// existing member, which listens at its new address only after a restart.
fn check_port(membership: &Membership, id: NodeId, port: Port, address: &str, timeout: Nanos) -> Result<(), String> {
    let cluster = membership.bootstrapped.as_ref().map(|bootstrapped| bootstrapped.cluster);
    match send_request(target_at(address), &ClientRequest::new(0, Body::Members), timeout.max(TIMEOUT)) {
        Ok(ClientResponse::Members { cluster: Some(remote), .. })
            if cluster.is_some_and(|own_cluster| own_cluster != remote.id) =>
        {
            Err("a member of another cluster is listening at that address".to_owned())
        }
        Ok(ClientResponse::Members { node, .. }) if node != id || port == Port::Peer => {
            Err(format!("{node} serves clients at that address"))
        }
        Ok(_) => Ok(()),
        Err(RequestError::NotDelivered(error)) if !is_closed_port(&error) => {
            Err(format!("the host cannot be reached from here ({error})"))
        }
        Err(RequestError::NotDelivered(_)) if membership.voters.contains_key(&id) || port == Port::Etcd => Ok(()),
        Err(RequestError::NotDelivered(_)) => Err(format!("nothing listens there, although {id} is running")),
        Err(RequestError::NoResponse(MemberError::WrongPort(port_kind))) => match (port_kind, port) {
            (WrongPort::Peer, Port::Peer) | (WrongPort::Http, Port::Etcd) => Ok(()),
            _ => Err(port_kind.to_string()),
        },
        // A TLS failure is expected at a peer port, which accepts no clients.
        Err(RequestError::NoResponse(error @ (MemberError::Tls(_) | MemberError::TlsRequired)))
            if port != Port::Peer =>
        {
            Err(error.to_string())
        }
        Err(RequestError::NoResponse(_)) => Ok(()),
    }
}

fn is_closed_port(error: &MemberError) -> bool {
    matches!(error, MemberError::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
}
