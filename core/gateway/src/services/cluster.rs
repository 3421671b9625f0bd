//! etcd's service `Cluster`. `MemberAdd` makes a [`Reservation`], so unlike in etcd, it changes no quorum until the new
//! member has caught up. A learner that has joined without a reservation is listed too, and can be promoted.

use crate::{
    calls::Call,
    error::{self, Code, Error},
    messages::etcdserverpb::{
        self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
        MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    },
    status::member_id,
};
use iosdb_core::{
    Addresses, Change, ChangeProgress, ConfiguredRole, Edit, EditError, Membership, Nanos, NodeId, NodeSet, Placement,
    Reservation, Time,
    message::{Admin, ClientRequest, ClientResponse, Rejection, Report, check_address, is_wildcard},
};
use std::collections::BTreeMap;

/// How long a rejected change is retried. It is shorter than the 5 s timeout of `etcdctl`, so that the reason for a
/// rejection arrives before the client gives up.
const CHANGE_TIMEOUT: Nanos = Nanos::secs(3);
const POLL_INTERVAL: Nanos = Nanos::millis(20);
/// Until a change takes effect, it is proposed again at this interval.
const PROPOSAL_INTERVAL: Nanos = Nanos::millis(250);

pub async fn members(call: &Call, request: MemberListRequest) -> Result<MemberListResponse, Error> {
    let revision = match request.linearizable {
        true => call.current_revision().await?,
        false => call.local_revision(),
    };
    Ok(MemberListResponse { header: call.header(revision), members: member_list(call, &local_membership(call).await?) })
}

pub async fn add(call: &Call, request: MemberAddRequest) -> Result<MemberAddResponse, Error> {
    let addresses = peer_addresses(request.peer_ur_ls)?;
    current_membership(call).await?;
    let Placement { role, zone } = placement_of_removed_member(call, &addresses).await?;
    let find_id = |membership: &Membership| {
        listed_members(membership)
            .into_iter()
            .find(|(_, member_addresses)| member_addresses.shares_peer_with(&addresses))
            .map(|entry| entry.0)
    };
    let edit = |membership: &Membership| {
        check_not_a_client_address(membership, &addresses)?;
        let id = match find_id(membership) {
            Some(id) if is_in_configuration(membership, id) => return Err(error::PEER_URL_EXISTS),
            Some(id) if !request.is_learner => return Ok(Edit { add: NodeSet::only(id), ..Edit::default() }),
            None if request.is_learner && learner_count(membership) >= call.limits().learners_max => {
                return Err(error::TOO_MANY_LEARNERS);
            }
            id => id.or(membership.free_id()).ok_or(error::TOO_MANY_LEARNERS)?,
        };
        let addresses = Addresses { zone: zone.clone(), ..addresses.clone() };
        let reservation = Reservation { addresses, promotes: !request.is_learner, role };
        Ok(Edit { reserve: [(id, reservation)].into(), ..Edit::default() })
    };
    let membership = change_configuration(call, edit).await?;
    let members = member_list(call, &membership);
    let id = find_id(&membership).map(member_id);
    let member = members.iter().find(|member| Some(member.id) == id).cloned();
    Ok(MemberAddResponse { header: call.local_header(), member, members })
}

/// The role and the zone of the member that was last removed from this peer address, or the defaults. etcd's tools
/// replace a member by removing it and adding it again, and their requests cannot name a role or a zone.
async fn placement_of_removed_member(call: &Call, addresses: &Addresses) -> Result<Placement, Error> {
    let removed_members = local_report(call).await?.removed_members;
    Ok(match removed_members.into_iter().rfind(|(removed, _)| removed.shares_peer_with(addresses)) {
        Some((removed, role)) => Placement { role, zone: removed.zone },
        None => Placement { role: ConfiguredRole::Voter, zone: String::new() },
    })
}

pub async fn promote(call: &Call, request: MemberPromoteRequest) -> Result<MemberPromoteResponse, Error> {
    let before = current_membership(call).await?;
    let id = node_id(&before, request.id)?;
    if !is_learner(&before, id) {
        return Err(error::NOT_LEARNER);
    }
    match change_configuration(call, |_| Ok(Edit { add: NodeSet::only(id), ..Edit::default() })).await {
        Ok(membership) => {
            Ok(MemberPromoteResponse { header: call.local_header(), members: member_list(call, &membership) })
        }
        Err(error) if error.code == Code::FailedPrecondition => {
            // Tools wait for a learner to catch up by repeating the call for as long as it fails with etcd's error
            // text. So return that error if the learner lags.
            let after = local_membership(call).await?;
            let is_lagging =
                after.learners.get(&id).is_some_and(|entry| entry.commit_index < Some(before.commit_index));
            Err(if is_lagging { error::LEARNER_NOT_READY } else { error })
        }
        Err(error) => Err(error),
    }
}

pub async fn remove(call: &Call, request: MemberRemoveRequest) -> Result<MemberRemoveResponse, Error> {
    let id = configured_id(&current_membership(call).await?, request.id)?;
    let membership = change_configuration(call, |_| Ok(Edit { remove: NodeSet::only(id), ..Edit::default() })).await?;
    Ok(MemberRemoveResponse { header: call.local_header(), members: member_list(call, &membership) })
}

pub async fn update(call: &Call, request: MemberUpdateRequest) -> Result<MemberUpdateResponse, Error> {
    let addresses = peer_addresses(request.peer_ur_ls)?;
    let edit = |membership: &Membership| {
        if addresses.is_https() && call.peer_scheme() != "https" && listed_members(membership).len() > 1 {
            return Err(change_rejected(
                "the members would still connect without TLS; give all of them certificates first",
            ));
        }
        let id = configured_id(membership, request.id)?;
        let addresses = addresses.clone();
        check_not_a_client_address(membership, &addresses)?;
        if listed_members(membership)
            .iter()
            .any(|(other_id, other_addresses)| *other_id != id && other_addresses.shares_peer_with(&addresses))
        {
            return Err(error::PEER_URL_EXISTS);
        }
        Ok(match membership.reservations.get(&id) {
            Some(reservation) => {
                let addresses = Addresses { zone: reservation.addresses.zone.clone(), ..addresses };
                Edit { reserve: [(id, Reservation { addresses, ..*reservation })].into(), ..Edit::default() }
            }
            None if peer_urls(call, &membership.voters[&id].addresses) == addresses.peer_urls => Edit::default(),
            None => Edit { moves: [(id, addresses)].into(), ..Edit::default() },
        })
    };
    current_membership(call).await?;
    let membership = change_configuration(call, edit).await?;
    Ok(MemberUpdateResponse { header: call.local_header(), members: member_list(call, &membership) })
}

/// The membership after a linearizable read. It includes all earlier changes, also those that the client has made at
/// another member. A learner rejects the read.
async fn current_membership(call: &Call) -> Result<Membership, Error> {
    call.current_revision().await?;
    local_membership(call).await
}

pub(super) async fn local_report(call: &Call) -> Result<Box<Report>, Error> {
    match call.query_node(|tag| ClientRequest::new(tag, Admin::Report)).await? {
        ClientResponse::Report { report, .. } => Ok(report),
        ClientResponse::Rejected { rejection, .. } => Err(rejection.into()),
        _ => Err(error::UNEXPECTED_REPLY),
    }
}

/// The cluster's membership as this member knows it.
async fn local_membership(call: &Call) -> Result<Membership, Error> {
    match call.query_node(|tag| ClientRequest::new(tag, Admin::Membership)).await? {
        ClientResponse::Membership { membership, .. } => Ok(*membership),
        ClientResponse::Rejected { rejection, .. } => Err(rejection.into()),
        _ => Err(error::UNEXPECTED_REPLY),
    }
}

/// Changes the configuration through this member, which forwards the change to the leader. Returns the resulting
/// membership. A rejected change is retried until the timeout, because the cause might be transient, such as a learner
/// that is still catching up, or a leadership transfer.
async fn change_configuration(
    call: &Call,
    edit: impl Fn(&Membership) -> Result<Edit, Error>,
) -> Result<Membership, Error> {
    let deadline = call.now() + CHANGE_TIMEOUT;
    loop {
        let old_membership = local_membership(call).await?;
        let error = match old_membership.edited(&edit(&old_membership)?) {
            Ok(None) => return Ok(old_membership),
            Ok(Some(change)) => {
                // As in etcd, a cluster of one may get a second member, although both must then be up for a quorum.
                let force = old_membership.has_one_voter();
                match propose(call, &change, force).await? {
                    ClientResponse::Rejected { rejection: rejection @ Rejection::NoChange(_), .. } => {
                        change_rejected(rejection)
                    }
                    ClientResponse::Rejected { rejection, .. } if rejection.rules_out_execution() => {
                        Rejection::NotLeader { leader: None }.into()
                    }
                    _ => return wait_for_epoch(call, &change, force, call.request_deadline()).await,
                }
            }
            Err(EditError::NotJoined(_)) => return Err(error::LEARNER_NOT_READY),
            Err(EditError::TooManyReservations) => return Err(error::TOO_MANY_LEARNERS),
            Err(error) => return Err(change_rejected(error)),
        };
        if call.now() >= deadline {
            return Err(error);
        }
        call.sleep(POLL_INTERVAL).await;
    }
}

async fn propose(call: &Call, change: &Change, force: bool) -> Result<ClientResponse, Error> {
    call.request_cluster_change(Admin::ChangeMembers { change: Box::new(change.clone()), force }).await
}

/// Waits until the epoch of `change` is in force at this member. A failover can lose the change, so the change is
/// proposed repeatedly during the wait. That is safe: a change names its epoch, and so takes effect at most once.
async fn wait_for_epoch(call: &Call, change: &Change, force: bool, deadline: Time) -> Result<Membership, Error> {
    let mut proposed_at = call.now();
    loop {
        // If the caller is now denied permission to read the membership, the change may still take effect. So a denial
        // is reported as a timeout, which tells the client that the outcome is unknown.
        let membership =
            local_membership(call).await.map_err(|error| if error.is_denial() { error::TIMED_OUT } else { error })?;
        match membership.progress_of(change) {
            ChangeProgress::Done => return Ok(membership),
            ChangeProgress::Lost => {
                return Err(change_rejected(format!(
                    "another change was made first; epoch {} is in force",
                    change.epoch
                )));
            }
            ChangeProgress::Pending if call.now() < deadline => call.sleep(POLL_INTERVAL).await,
            ChangeProgress::Pending | ChangeProgress::Unknown => return Err(Rejection::Deposed { leader: None }.into()),
        }
        if membership.in_force.epoch < change.epoch && call.now() >= proposed_at + PROPOSAL_INTERVAL {
            // Even if this proposal is rejected, an earlier one may take effect. Only the membership shows the outcome.
            _ = propose(call, change, force).await;
            proposed_at = call.now();
        }
    }
}

fn change_rejected(reason: impl ToString) -> Error {
    Error::with_text(Code::FailedPrecondition, reason.to_string())
}

/// The addresses of all voters, reservations and learners. A learner that has a voter's id is replacing that voter's
/// lost data directory, and is left out.
fn listed_members(membership: &Membership) -> BTreeMap<NodeId, Addresses> {
    let entries = membership.learners.iter().chain(&membership.voters);
    let mut members: BTreeMap<_, _> = entries.map(|(id, entry)| (*id, entry.addresses.clone())).collect();
    for (id, reservation) in &membership.reservations {
        let addresses = members.entry(*id).or_default();
        *addresses = reservation.addresses.or(addresses);
    }
    members
}

fn is_in_configuration(membership: &Membership, id: NodeId) -> bool {
    membership.voters.contains_key(&id) || membership.reservations.contains_key(&id)
}

/// Whether etcd clients see this member as a learner. For them, a learner is a member that they have to promote.
fn is_learner(membership: &Membership, id: NodeId) -> bool {
    !membership.voters.contains_key(&id)
        && membership.reservations.get(&id).is_none_or(|reservation| !reservation.promotes)
}

fn learner_count(membership: &Membership) -> usize {
    listed_members(membership).into_keys().filter(|id| is_learner(membership, *id)).count()
}

/// The member that clients of etcd know by this id.
fn node_id(membership: &Membership, id: u64) -> Result<NodeId, Error> {
    listed_members(membership).into_keys().find(|node| member_id(*node) == id).ok_or(error::MEMBER_NOT_FOUND)
}

/// Like [`node_id`], for a voter or a reservation.
fn configured_id(membership: &Membership, id: u64) -> Result<NodeId, Error> {
    let node = node_id(membership, id)?;
    if !is_in_configuration(membership, node) {
        return Err(change_rejected(format!(
            "{node} is a learner that has not been added to the cluster yet. To remove it, stop its process. To \
             change its address, edit its ios.toml and restart it"
        )));
    }
    Ok(node)
}

fn member_list(call: &Call, membership: &Membership) -> Vec<etcdserverpb::Member> {
    // Tools recognize a member that has not started by its empty name.
    let has_started = |id| membership.voters.contains_key(&id) || membership.learners.contains_key(&id);
    let to_message = |(id, addresses): (NodeId, Addresses)| etcdserverpb::Member {
        id: member_id(id),
        peer_ur_ls: peer_urls(call, &addresses),
        client_ur_ls: urls(&addresses.client_urls, call.scheme(), addresses.etcd.or(addresses.client).as_ref()),
        name: addresses.name.or(has_started(id).then(|| id.to_string())).unwrap_or_default(),
        is_learner: is_learner(membership, id),
    };
    listed_members(membership).into_iter().map(to_message).collect()
}

fn peer_urls(call: &Call, addresses: &Addresses) -> Vec<String> {
    urls(&addresses.peer_urls, call.peer_scheme(), addresses.peer.as_ref())
}

/// The URLs as they were configured. If there are none, returns a URL that is built from `scheme` and `address`.
fn urls(given: &[String], scheme: &str, address: Option<&String>) -> Vec<String> {
    match (given, address) {
        ([], Some(address)) => vec![format!("{scheme}://{address}")],
        _ => given.to_vec(),
    }
}

/// Validates the peer URLs of a member. The first URL gives the address that the other members dial first.
fn peer_addresses(peer_urls: Vec<String>) -> Result<Addresses, Error> {
    let mut addresses = Addresses { peer_urls, ..Addresses::default() };
    if addresses.peer_urls.is_empty() || !addresses.are_valid() {
        return Err(error::BAD_MEMBER_URLS);
    }
    for url in &addresses.peer_urls {
        addresses.peer.get_or_insert(peer_address(url)?);
    }
    Ok(addresses)
}

fn peer_address(url: &str) -> Result<String, Error> {
    let address = url.strip_prefix("http://").or(url.strip_prefix("https://")).map(|rest| rest.trim_end_matches('/'));
    let has_port = |address: &&str| address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let address = address.filter(has_port).ok_or(error::BAD_MEMBER_URLS)?;
    check_address(address).map_err(|reason| Error::with_text(Code::InvalidArgument, reason))?;
    if is_wildcard(address) {
        return Err(invalid_peer_address(address, "a member can listen on it, but nobody can connect to it"));
    }
    Ok(address.to_owned())
}

fn invalid_peer_address(address: &str, reason: &str) -> Error {
    Error::with_text(Code::InvalidArgument, format!("{address} cannot be a peer address: {reason}"))
}

/// Fails if a new peer address is already the client address of a voter.
fn check_not_a_client_address(membership: &Membership, new_addresses: &Addresses) -> Result<(), Error> {
    let client_addresses =
        membership.voters.values().flat_map(|entry| [&entry.addresses.client, &entry.addresses.etcd]);
    match client_addresses.flatten().find(|address| new_addresses.has_peer_address(address)) {
        Some(address) => Err(invalid_peer_address(address, "a member serves clients there")),
        None => Ok(()),
    }
}
