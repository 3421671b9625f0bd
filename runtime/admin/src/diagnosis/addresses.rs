//! Checks that members are reachable at their addresses, and that all configurations agree on those addresses.

use super::{
    Diagnosis, Subject,
    hint::{Hint, restart, start},
};
use crate::{access::access_hint, members::PolledMember};
use iosdb_config::shell_commands::{find_listener_command, quoted};
use iosdb_core::{NodeId, message::Report};
use iosdb_server::conditions::LISTENS_ON_LOOPBACK;

pub(super) const ADDRESSES_DIFFER: &str = "addresses-differ";

/// An address that differs between this member's configuration and the most common configuration.
struct AddressDifference<'a> {
    /// The key in `ios.toml`: `peer` or `client`.
    key: &'static str,
    /// The member that the address belongs to.
    node: NodeId,
    own_address: &'a str,
    common_address: &'a str,
}

/// An address mismatch that prevents peers or clients from connecting.
pub(super) fn harmful_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_mismatch(subject).filter(|_| is_harmful(subject))
}

/// An address mismatch that has no effect yet.
pub(super) fn harmless_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_mismatch(subject).filter(|_| !is_harmful(subject))
}

/// The member listens where other machines cannot reach it, and has no connection to at least one peer.
pub(super) fn harmful_loopback(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_loopback(subject).filter(|_| !subject.missing_peers().is_empty())
}

/// The member listens on a loopback address, but is connected to all peers through its outgoing connections.
pub(super) fn harmless_loopback(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_loopback(subject).filter(|_| subject.missing_peers().is_empty())
}

fn diagnose_loopback(subject: &Subject<'_>) -> Option<Diagnosis> {
    let address = subject.report.host.loopback_peer_address.as_ref()?;
    let description = LISTENS_ON_LOOPBACK.describe(subject.report)?;
    let port = address.rsplit_once(':')?.1;
    let change = if subject.has_etcd_flags() {
        "use the host 0.0.0.0 in --listen-peer-urls and --listen-client-urls".to_owned()
    } else {
        format!("set listen_peer = \"0.0.0.0:{port}\" and listen_client likewise in {}", subject.config_file())
    };
    let first_step = format!("correct the entry for its host name in /etc/hosts on its machine, or {change}");
    Some((description, restart(subject.member).preceded_by(&first_step)))
}

/// Detects an endpoint that is not a client port, or that rejects this client because of TLS or permissions.
pub(super) fn wrong_port(member: &PolledMember, members: &[PolledMember]) -> Option<Diagnosis> {
    let error = member.error()?;
    if let Some(hint) = access_hint(error) {
        return Some((error.to_string(), hint.into()));
    }
    let port = member.endpoint.rsplit_once(':').filter(|_| member.has_wrong_port())?.1.parse().ok()?;
    let next_step = if member.node.is_some() {
        let mut next_step = start(member, members)
            .preceded_by("if the member's client address is correct, stop the other process that uses this port");
        next_step.commands.insert(0, find_listener_command(port));
        next_step
    } else {
        "specify the client address of a member with --endpoints".into()
    };
    Some((format!("this is {error}"), next_step))
}

/// The hint for a member that its peers can reach, although this machine cannot connect to its client port.
pub(super) fn unreachable_hint(member: &PolledMember) -> Hint {
    let host = member.endpoint.rsplit_once(':').map_or("", |(host, _)| host);
    let mut text =
        format!("check that it listens on {} (run `ss -ltn` on its machine), and check the firewalls", member.endpoint);
    if member.endpoint.parse::<std::net::SocketAddr>().is_err() {
        text += &format!(
            ". Run `getent hosts {}` on this machine and on the member's machine: both must print the same address, \
             which must not be a loopback address such as 127.0.1.1",
            quoted(host)
        );
    }
    text.into()
}

/// Whether an address mismatch explains why `subject` has no connection to `peer`.
pub(super) fn explains_missing_link(subject: &Subject<'_>, peer: NodeId) -> bool {
    let mut reports = subject.other_reports().filter(|other| other.status.node == peer);
    reports.any(|other| other.host.peer_addresses != subject.report.host.peer_addresses)
}

fn is_harmful(subject: &Subject<'_>) -> bool {
    let misleads_clients =
        |difference: &AddressDifference<'_>| difference.key == "client" && difference.node == subject.status.node;
    !subject.missing_peers().is_empty() || differences(subject).iter().any(misleads_clients)
}

fn differences<'a>(subject: &'a Subject<'_>) -> Vec<AddressDifference<'a>> {
    let Some(other) =
        subject.more_common_report(|report| (report.host.peer_addresses.clone(), report.client_addresses.clone()))
    else {
        return Vec::new();
    };
    let peers = |report: &'a Report| &report.host.peer_addresses;
    let clients = |report: &'a Report| &report.client_addresses;
    let maps = [("peer", peers(subject.report), peers(other)), ("client", clients(subject.report), clients(other))];
    let differences = maps.into_iter().flat_map(|(key, own_map, common_map)| {
        own_map.iter().filter_map(move |(node, own_address)| {
            let common_address = common_map.get(node).filter(|address| *address != own_address)?;
            Some(AddressDifference { key, node: *node, own_address, common_address })
        })
    });
    differences.collect()
}

fn diagnose_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let differences = differences(subject);
    let list = |address: fn(&AddressDifference<'_>) -> String| {
        let entries = differences.iter().map(|difference| {
            if subject.has_etcd_flags() {
                return format!("the {} address {} for {}", difference.key, address(difference), difference.node);
            }
            format!("{} = \"{}\" for member {}", difference.key, address(difference), difference.node.0)
        });
        entries.collect::<Vec<_>>().join(", ")
    };
    if differences.is_empty() {
        return None;
    }
    let file = subject.config_file();
    let description = format!(
        "its addresses differ from those in the configurations of other members: {}",
        list(|difference| difference.own_address.to_owned())
    );
    if subject.has_etcd_flags() {
        return Some((
            description,
            "set the correct address with `etcdctl member update`, because the address flags apply only at the first \
             start"
                .into(),
        ));
    }
    let first_step = format!("write {} into {file}", list(|difference| difference.common_address.to_owned()));
    Some((description, restart(subject.member).preceded_by(&first_step)))
}
