//! The service `Election`: leader election for clients without a recipe of their own.

use super::{key_value, queue};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
        ResignRequest, ResignResponse,
    },
};
use iosdb_core::ids::{LeaseId, Revision};
use iosdb_store::{Keys, Watch};

pub async fn campaign(call: &Call, campaign: CampaignRequest) -> Result<CampaignResponse, Error> {
    let (revision, place) = queue::enter(call, &campaign.name, campaign.lease, &campaign.value).await?;
    let leader = LeaderKey {
        name: campaign.name,
        key: place.key,
        rev: place.created.0.cast_signed(),
        lease: place.lease.0.cast_signed(),
    };
    Ok(CampaignResponse { header: call.header(revision), leader: Some(leader) })
}

fn place(leader: Option<LeaderKey>) -> Result<queue::Place, Error> {
    let leader = leader.ok_or(error::NO_LEADER_KEY)?;
    let (created, lease) = (Revision(leader.rev.cast_unsigned()), LeaseId(leader.lease.cast_unsigned()));
    Ok(queue::Place { key: leader.key, created, lease })
}

pub async fn proclaim(call: &Call, proclaim: ProclaimRequest) -> Result<ProclaimResponse, Error> {
    let revision = place(proclaim.leader)?.put(call, &proclaim.value).await?.ok_or(error::NOT_ELECTED)?;
    Ok(ProclaimResponse { header: call.header(revision) })
}

/// Resigning from a leadership that is lost is no error.
pub async fn resign(call: &Call, resign: ResignRequest) -> Result<ResignResponse, Error> {
    let revision = match place(resign.leader)?.leave(call).await? {
        Some(revision) => revision,
        None => call.current_revision().await?,
    };
    Ok(ResignResponse { header: call.header(revision) })
}

/// The leader with the current revision, which is known even without one.
async fn current(call: &Call, name: &[u8]) -> Result<(Revision, Option<LeaderResponse>), Error> {
    queue::first(call, name, |revision, reply, leader| {
        let kv = leader.map(|leader| key_value(reply, leader));
        (revision, kv.map(|kv| LeaderResponse { header: call.header(revision), kv: Some(kv) }))
    })
    .await
}

pub async fn leader(call: &Call, leader: LeaderRequest) -> Result<LeaderResponse, Error> {
    current(call, &leader.name).await?.1.ok_or(error::NO_LEADER_ELECTED)
}

/// Sends the leader now, and after each change of the leader or its value. Changes in quick succession may be reported
/// as one.
pub async fn observe(call: &Call) -> Result<(), Error> {
    let request: LeaderRequest = super::decode(call.message().await.ok_or(error::NO_MESSAGE)?)?;
    let prefix = [&request.name[..], b"/"].concat();
    let (mut end, mut last) = (Vec::new(), None);
    let keys = Keys::with_prefix(&prefix, b"", &mut end);
    loop {
        let (revision, leader) = current(call, &request.name).await?;
        if let Some(leader) = leader
            && last != leader.kv
        {
            call.send(&leader).await;
            last = leader.kv;
        }
        queue::change(call, Watch::new(keys), revision.next()).await?;
    }
}
