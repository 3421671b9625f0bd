//! Lets a member with an empty data directory find out, as a client, as which member it can join a running cluster. The
//! leader makes it a voter later: see `core/node/src/replica/membership/learners.rs`.

pub mod hint;

use crate::{
    Cluster,
    members::{PolledMember, leader, query_all},
};
use iosdb_config::ConfigError;
use iosdb_core::{Nanos, NodeId, lifecycle::Joiner};
use iosdb_engine_client::{Operator, driver::query_status};
use iosdb_server::lifecycle::{JoinDelay, JoinTarget};

/// A timeout that is long enough for a TLS handshake and a login at members with a network delay of 2 s.
const REMOTE_MEMBER_TIMEOUT: Nanos = Nanos::secs(30);

/// Makes one attempt to find the cluster that member `id` can join. If it finds no leader, it doubles the timeout of
/// `cluster` for the next attempt, because the members may merely be far away. In that case, `hint` is appended to the
/// reason that it returns.
pub fn find_join_target(cluster: &mut Cluster, id: NodeId, hint: &str) -> Result<JoinTarget, ConfigError> {
    let members = query_all(cluster)?;
    // Any user may join, but a report needs the role `ios:monitor`. So a member that denies the report is queried for
    // its status instead.
    let status_of = |member: &PolledMember| match member.access_error() {
        Some(_) => query_status(cluster.at(member.queried_address()), cluster.timeout).ok(),
        None => member.status().cloned(),
    };
    let responses: Vec<_> = members.iter().filter_map(|member| Some((member, status_of(member)?))).collect();
    let without_report = responses.iter().find(|(member, status)| member.response.is_err() && status.leader.is_some());
    let leader_and_cluster = leader(&members).and_then(|leader| Some((leader, leader.status()?.cluster)));
    let Some((contact, cluster_id)) =
        leader_and_cluster.or(without_report.map(|(member, status)| (*member, status.cluster)))
    else {
        cluster.timeout = cluster.timeout.times(2).min(REMOTE_MEMBER_TIMEOUT).max(cluster.timeout);
        let others = members.iter().filter(|member| !member.waits_without_data());
        let errors =
            others.filter_map(|member| Some(format!("; {}: {}", member.endpoint, member.response.as_ref().err()?)));
        let reason = match members.iter().find_map(PolledMember::access_error).filter(|_| responses.is_empty()) {
            Some(error) => format!("it cannot query the other members: {error}"),
            None => format!("none of the other members is a leader{}{hint}", errors.collect::<String>()),
        };
        return Ok(Err(JoinDelay::no_cluster(reason)));
    };
    let mut peers = responses.iter().map(|(_, status)| status).filter(|status| status.cluster == cluster_id);
    let joiner = Joiner::Id { id, is_linked: peers.any(|status| status.reachable.contains(&id)) };
    let operator = Operator::with_tls([contact.queried_address()], REMOTE_MEMBER_TIMEOUT.into(), cluster.tls.clone());
    let memberships = match operator.and_then(|mut operator| operator.membership()) {
        Ok(membership) => [membership],
        Err(error) => return Ok(Err(JoinDelay::no_cluster(error.to_string()))),
    };
    Ok(joiner
        .find_join_target(&memberships)
        .map(|(id, membership)| (id, membership.clone()))
        .map_err(|blocker| JoinDelay { blocker, reason: blocker.to_string() }))
}
