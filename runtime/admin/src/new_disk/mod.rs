//! A member with an empty data directory asks a running cluster for its place, as a client. Its vote then comes from
//! the leader: see `core/node/src/replica/membership/learners.rs`.

pub mod hint;

use crate::{
    Cluster,
    members::{PolledMember, leader, query_all},
};
use iosdb_config::ConfigError;
use iosdb_core::{Nanos, NodeId, lifecycle::Joiner};
use iosdb_engine_client::{Operator, driver::query_status};
use iosdb_server::lifecycle::JoinTarget;

/// A timeout that suffices for members 2 s away, with TLS and a login.
const DISTANT_TIMEOUT: Nanos = Nanos::secs(30);

/// Asks once. Without a leader, it doubles the timeout of `cluster`, because the members may merely be far away.
/// `advice` is appended in that case.
pub fn find_join_target(cluster: &mut Cluster, id: NodeId, advice: &str) -> Result<JoinTarget, ConfigError> {
    let members = query_all(cluster)?;
    // Any user may join, but a report needs the role `ios:monitor`.
    let status_of = |member: &PolledMember| match member.access_error() {
        Some(_) => query_status(cluster.at(member.route()), cluster.timeout).ok(),
        None => member.status().cloned(),
    };
    let answers: Vec<_> = members.iter().filter_map(|member| Some((member, status_of(member)?))).collect();
    let without_report = answers.iter().find(|(member, status)| member.response.is_err() && status.leader.is_some());
    let leading = leader(&members).and_then(|leader| Some((leader, leader.status()?.cluster)));
    let Some((contact, cluster_id)) = leading.or(without_report.map(|(member, it)| (*member, it.cluster))) else {
        cluster.timeout = cluster.timeout.times(2).min(DISTANT_TIMEOUT).max(cluster.timeout);
        let others = members.iter().filter(|member| !member.waits_without_data());
        let errors =
            others.filter_map(|member| Some(format!("; {}: {}", member.endpoint, member.response.as_ref().err()?)));
        return Ok(Err(match members.iter().find_map(PolledMember::access_error).filter(|_| answers.is_empty()) {
            Some(why) => format!("it cannot ask the others: {why}"),
            None => format!("no other member leads a cluster{}{advice}", errors.collect::<String>()),
        }));
    };
    let mut peers = answers.iter().map(|(_, status)| status).filter(|status| status.cluster == cluster_id);
    let joiner = Joiner::Id { id, is_linked: peers.any(|status| status.reachable.contains(&id)) };
    let operator = Operator::with_tls([contact.route()], DISTANT_TIMEOUT.into(), cluster.tls.clone());
    let memberships = match operator.and_then(|mut operator| operator.membership()) {
        Ok(membership) => [membership],
        Err(why) => return Ok(Err(why.to_string())),
    };
    Ok(joiner
        .find_join_target(&memberships)
        .map(|(id, membership)| (id, membership.clone()))
        .map_err(|why| why.to_string()))
}
