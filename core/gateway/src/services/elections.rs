//! etcd's `Election` service, with which clients elect a leader among themselves. In this file, *leader* means the
//! winning client, not the leader of the cluster.

use super::{OperationResult, decode, locks, only_result, recipes::RecipeDriver, to_key_value};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
        ResignRequest, ResignResponse,
    },
};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{
    Operation, Transaction,
    recipes::{Contender, Fence, Observer},
};

pub async fn campaign(call: &Call, campaign: CampaignRequest) -> Result<CampaignResponse, Error> {
    let lease = locks::lease_or_grant(call, campaign.lease).await?;
    let (revision, Fence { key, token }) =
        locks::acquire(call, Contender::new(campaign.name.clone(), campaign.value, lease)).await?;
    let leader = LeaderKey { name: campaign.name, key, rev: token.0.cast_signed(), lease: lease.0.cast_signed() };
    Ok(CampaignResponse { header: call.header(revision), leader: Some(leader) })
}

pub async fn proclaim(call: &Call, proclaim: ProclaimRequest) -> Result<ProclaimResponse, Error> {
    let leader = proclaim.leader.ok_or(error::MISSING_LEADER_KEY)?;
    locks::check_holder_key(&leader.key)?;
    let put = Operation::put_with_lease(&leader.key, &proclaim.value, LeaseId(leader.lease.cast_unsigned()));
    let (revision, is_leader) = locks::write_if(call, fence_of(&leader).compare(), put).await?;
    if is_leader { Ok(ProclaimResponse { header: call.header(revision) }) } else { Err(error::NOT_ELECTED) }
}

/// Gives up the leadership. It is not an error if the leadership is already lost.
pub async fn resign(call: &Call, resign: ResignRequest) -> Result<ResignResponse, Error> {
    let leader = resign.leader.ok_or(error::MISSING_LEADER_KEY)?;
    locks::check_holder_key(&leader.key)?;
    let deletion = Transaction::default().when(fence_of(&leader).compare()).then(Operation::delete(&leader.key));
    let revision = locks::release(call, &leader.key, deletion.operation()).await?;
    Ok(ResignResponse { header: call.header(revision) })
}

fn fence_of(leader: &LeaderKey) -> Fence {
    Fence { key: leader.key.clone(), token: Revision(leader.rev.cast_unsigned()) }
}

/// Waits for the result of the observer's next read, and returns the leader in that result, if any.
async fn next_leader(call: &Call, observer: &mut RecipeDriver<'_, Observer>) -> Result<Option<LeaderResponse>, Error> {
    let (revision, reply) = observer.next_result().await??;
    let OperationResult::Found(found) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    Ok(found.first().map(|pair| LeaderResponse { header: call.header(revision), kv: Some(to_key_value(&reply, pair)) }))
}

pub async fn leader(call: &Call, leader: LeaderRequest) -> Result<LeaderResponse, Error> {
    let mut observer = RecipeDriver::start(call, Observer::etcd_compatible(&leader.name));
    next_leader(call, &mut observer).await?.ok_or(error::NO_LEADER_ELECTED)
}

/// Reports the current leader, and then every change of the leader or of the value that the leader has proclaimed.
/// Changes in quick succession may be reported as one.
///
/// As in etcd, a denial closes the stream without an error.
pub async fn observe(call: &Call) -> Result<(), Error> {
    match report_leaders(call).await {
        Err(error) if error.is_denial() => Ok(()),
        result => result,
    }
}

async fn report_leaders(call: &Call) -> Result<(), Error> {
    call.check_credentials().await?;
    let request: LeaderRequest = decode(call.request().await?)?;
    let mut observer = RecipeDriver::start(call, Observer::etcd_compatible(&request.name));
    let mut last_sent = None;
    loop {
        if let Some(leader) = next_leader(call, &mut observer).await?
            && last_sent != leader.kv
        {
            call.send(&leader).await;
            last_sent = leader.kv;
        }
    }
}
