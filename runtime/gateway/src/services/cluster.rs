//! etcd's service `Cluster`. Unlike in etcd, a new member is started first and added afterwards. Until it is added, the
//! new member is a learner. The configuration does not list learners, but the *roster* lists both voters and learners.

use crate::{
    calls::Call,
    error::{self, Code, Error},
    messages::etcdserverpb::{
        self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
        MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    },
    status::{MemberStatus, member_id},
};
use iosdb_core::{
    Addresses, Change, ChangeProgress, Edit, EditError, NodeId, NodeSet, Roster, RosterDisk, Span, Time,
    message::{Admin, ClientRequest, ClientResponse, Refusal, check_address, is_wildcard},
};

/// How long a refused change is retried. It is shorter than the 5 s timeout of `etcdctl`, so that the reason for a
/// refusal arrives before the client gives up.
const CHANGE_TIMEOUT: Span = Span::secs(3);
const POLL_INTERVAL: Span = Span::millis(20);
/// Until a change takes effect, it is proposed again at this interval.
const PROPOSAL_INTERVAL: Span = Span::millis(250);

pub async fn members(call: &Call, list: MemberListRequest) -> Result<MemberListResponse, Error> {
    let revision = match list.linearizable {
        true => call.current_revision().await?,
        false => call.with_member(|member| member.status.revision),
    };
    Ok(MemberListResponse { header: call.header(revision), members: member_list(call, &roster(call).await?) })
}

/// Adds a member by promoting the running learner that has the request's peer address. If the request has `is_learner`
/// set, the learner stays a learner, and nothing changes.
pub async fn add(call: &Call, add: MemberAddRequest) -> Result<MemberAddResponse, Error> {
    let (peer, mut roster) = (peer_address(&add.peer_ur_ls)?, roster(call).await?);
    let has_address = |(_, disk): &(&NodeId, &RosterDisk)| disk.addresses.peer.as_ref() == Some(&peer);
    if roster.voters.iter().any(|voter| has_address(&voter)) {
        return Err(error::PEER_URL_EXISTS);
    }
    let id = new_learners(&roster).find(has_address).map(|(id, _)| *id).ok_or_else(|| not_joined(&roster, &peer))?;
    if !add.is_learner {
        roster = change(call, Edit { add: NodeSet::only(id), ..Edit::default() }).await?;
    }
    let members = member_list(call, &roster);
    let member = members.iter().find(|member| member.id == member_id(id)).cloned();
    Ok(MemberAddResponse { header: call.local_header(), member, members })
}

pub async fn promote(call: &Call, promote: MemberPromoteRequest) -> Result<MemberPromoteResponse, Error> {
    let roster = roster(call).await?;
    let Some((id, _)) = new_learners(&roster).find(|(id, _)| member_id(**id) == promote.id) else {
        return Err(voter(&roster, promote.id).map_or(error::MEMBER_NOT_FOUND, |_| error::NOT_LEARNER));
    };
    let roster = change(call, Edit { add: NodeSet::only(*id), ..Edit::default() }).await?;
    Ok(MemberPromoteResponse { header: call.local_header(), members: member_list(call, &roster) })
}

pub async fn remove(call: &Call, remove: MemberRemoveRequest) -> Result<MemberRemoveResponse, Error> {
    let id = voter(&roster(call).await?, remove.id)?;
    let roster = change(call, Edit { remove: NodeSet::only(id), ..Edit::default() }).await?;
    Ok(MemberRemoveResponse { header: call.local_header(), members: member_list(call, &roster) })
}

pub async fn update(call: &Call, update: MemberUpdateRequest) -> Result<MemberUpdateResponse, Error> {
    let (peer, roster) = (peer_address(&update.peer_ur_ls)?, roster(call).await?);
    let id = voter(&roster, update.id)?;
    let mut client_addresses = roster.voters.values().flat_map(|disk| [&disk.addresses.client, &disk.addresses.etcd]);
    if client_addresses.any(|address| address.as_ref() == Some(&peer)) {
        return Err(invalid_peer_address(&peer, "a member serves clients there"));
    }
    let addresses = Addresses { peer: Some(peer), ..Addresses::default() };
    let roster = change(call, Edit { moves: [(id, addresses)].into(), ..Edit::default() }).await?;
    Ok(MemberUpdateResponse { header: call.local_header(), members: member_list(call, &roster) })
}

/// The cluster's roster as this member knows it.
async fn roster(call: &Call) -> Result<Roster, Error> {
    match call.ask_node(|tag| ClientRequest::new(tag, Admin::Roster)).await? {
        ClientResponse::Roster { roster, .. } => Ok(*roster),
        ClientResponse::Refused { refusal, .. } => Err(refusal.into()),
        _ => Err(error::UNEXPECTED_REPLY),
    }
}

/// Changes the configuration through this member, which forwards the change to the leader. Returns the resulting
/// roster. A refused change is retried until the timeout, because the cause might be transient, such as a learner that
/// is still catching up, or a leadership transfer.
async fn change(call: &Call, edit: Edit) -> Result<Roster, Error> {
    if call.with_member(MemberStatus::is_learner) {
        return Err(error::NOT_SUPPORTED_FOR_LEARNER);
    }
    let (deadline, mut is_roster_fresh) = (call.now() + CHANGE_TIMEOUT, false);
    loop {
        let old_roster = roster(call).await?;
        let error = match old_roster.edited(&edit) {
            Ok(None) if is_roster_fresh => return Ok(old_roster),
            Ok(None) => {
                // The edit seems to change nothing, but the local roster may be stale. Catch up with a read, and check
                // again.
                is_roster_fresh = call.current_revision().await.map(|_| true)?;
                continue;
            }
            Ok(Some(change)) => {
                // As in etcd, a cluster of one may get a second member, although both must then be up for a quorum.
                let force = old_roster.voters.len() == 1;
                match propose(call, &change, force).await? {
                    ClientResponse::Refused { refusal: refusal @ Refusal::NoChange(_), .. } => change_refused(refusal),
                    ClientResponse::Refused { refusal, .. } if refusal.rules_out_execution() => {
                        Refusal::NotLeader { leader: None }.into()
                    }
                    _ => return await_epoch(call, &change, force, call.request_deadline()).await,
                }
            }
            Err(error @ EditError::NotJoined(_)) => change_refused(error),
            Err(error) => return Err(change_refused(error)),
        };
        if call.now() >= deadline {
            return Err(error);
        }
        call.sleep(POLL_INTERVAL).await;
    }
}

async fn propose(call: &Call, change: &Change, force: bool) -> Result<ClientResponse, Error> {
    call.ask_node(|tag| ClientRequest::new(tag, Admin::ChangeMembers { change: Box::new(change.clone()), force })).await
}

/// Waits until the epoch of `change` is in force at this member. A failover can lose the change, so the change is
/// proposed repeatedly during the wait. That is safe: a change names its epoch, and so takes effect at most once.
async fn await_epoch(call: &Call, change: &Change, force: bool, deadline: Time) -> Result<Roster, Error> {
    let mut proposed_at = call.now();
    loop {
        // If the caller is now denied permission to read the roster, the change may still take effect. So a denial is
        // reported as a timeout, which tells the client that the outcome is unknown.
        let roster = roster(call).await.map_err(|error| if error.is_denial() { error::TIMED_OUT } else { error })?;
        match roster.progress_of(change) {
            ChangeProgress::Done => return Ok(roster),
            ChangeProgress::Lost => {
                return Err(change_refused(format!("another change came first; epoch {} is in force", change.epoch)));
            }
            ChangeProgress::Pending if call.now() < deadline => call.sleep(POLL_INTERVAL).await,
            ChangeProgress::Pending | ChangeProgress::Unknown => return Err(Refusal::Deposed { leader: None }.into()),
        }
        if roster.in_force.epoch < change.epoch && call.now() >= proposed_at + PROPOSAL_INTERVAL {
            // Even if this proposal is refused, an earlier one may take effect. Only the roster shows the outcome.
            _ = propose(call, change, force).await;
            proposed_at = call.now();
        }
    }
}

fn change_refused(why: impl ToString) -> Error {
    Error::with_text(Code::FailedPrecondition, why.to_string())
}

/// The learners whose ids belong to no voter. (A learner with a voter's id is not new: it replaces that voter's lost
/// disk.)
fn new_learners(roster: &Roster) -> impl Iterator<Item = (&NodeId, &RosterDisk)> {
    roster.learners.iter().filter(|(id, _)| !roster.voters.contains_key(id))
}

/// The voter that clients of etcd know by this id.
fn voter(roster: &Roster, id: u64) -> Result<NodeId, Error> {
    if let Some((node, _)) = new_learners(roster).find(|(node, _)| member_id(**node) == id) {
        return Err(change_refused(format!(
            "{node} is a learner that is in no configuration yet. To remove it, stop its process. To change its \
             address, edit its ios.toml and restart it"
        )));
    }
    roster.voters.keys().copied().find(|node| member_id(*node) == id).ok_or(error::MEMBER_NOT_FOUND)
}

fn member_list(call: &Call, roster: &Roster) -> Vec<etcdserverpb::Member> {
    let to_message = |(id, RosterDisk { addresses, .. }): (&NodeId, &RosterDisk)| etcdserverpb::Member {
        id: member_id(*id),
        name: id.to_string(),
        peer_ur_ls: addresses.peer.iter().map(|peer| format!("http://{peer}")).collect(),
        client_ur_ls: client_url(call, addresses).into_iter().collect(),
        is_learner: !roster.voters.contains_key(id),
    };
    roster.voters.iter().chain(new_learners(roster)).map(to_message).collect()
}

/// The URL at which etcd clients reach a member: its `etcd` address, or else its `client` address.
fn client_url(call: &Call, addresses: &Addresses) -> Option<String> {
    let address = addresses.etcd.as_ref().or(addresses.client.as_ref())?;
    Some(format!("{}://{address}", call.scheme()))
}

/// Extracts `host:port` from `urls`. There must be exactly one URL, because a member has only one peer address.
fn peer_address(urls: &[String]) -> Result<String, Error> {
    let [url] = urls else { return Err(error::BAD_MEMBER_URLS) };
    let address = url.split_once("://").map(|(_, address)| address.trim_end_matches('/'));
    let has_port = |address: &&str| address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let address = address.filter(has_port).ok_or(error::BAD_MEMBER_URLS)?;
    check_address(address).map_err(|why| Error::with_text(Code::InvalidArgument, why))?;
    if is_wildcard(address) {
        return Err(invalid_peer_address(address, "a member can listen on it, but nobody can connect to it"));
    }
    Ok(address.to_owned())
}

fn invalid_peer_address(address: &str, why: &str) -> Error {
    Error::with_text(Code::InvalidArgument, format!("{address} cannot be a peer address: {why}"))
}

/// The error for an attempt to add a member that is not running yet.
fn not_joined(roster: &Roster, peer: &str) -> Error {
    let id = roster.voters.keys().chain(roster.learners.keys()).max().map_or(0, |last| last.0 + 1);
    let join_address = roster.voters.get(&roster.node).and_then(|disk| disk.addresses.client.as_deref());
    let text = format!(
        "no new member has joined with the peer address {peer}. Add a [[member]] with id = {id} and this address to \
         its ios.toml, start it, and repeat this command: ios serve --id {id} --config ios.toml --data DIR --join {}",
        join_address.unwrap_or("HOST:PORT")
    );
    Error::with_text(Code::FailedPrecondition, text)
}
