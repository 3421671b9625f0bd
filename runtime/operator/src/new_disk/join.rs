//! Asks a running cluster for its members, so that a new disk can join it.

use super::DISTANT_TIMEOUT;
use crate::Cluster;
use iosdb_client::{ChangeError, MemberError, Operator, Unreachable, driver::ask_status};
use iosdb_core::{NodeId, Roster};

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("cannot join at {endpoint}: {why}")]
    Unreachable { endpoint: String, why: Unreachable },
    #[error("cannot join at {endpoint}: {why}")]
    NoStatus { endpoint: String, why: MemberError },
    #[error(transparent)]
    NoRoster(ChangeError),
    #[error("{0} still runs, with another data directory; stop it first")]
    StillRuns(NodeId),
}

/// Fetches the cluster's roster from `endpoint`, the value of `--join`.
pub fn roster_at(cluster: &Cluster, endpoint: &str) -> Result<Roster, JoinError> {
    let operator = Operator::with_tls([endpoint], cluster.timeout.max(DISTANT_TIMEOUT).into(), cluster.tls.clone());
    operator.and_then(|mut operator| operator.roster()).map_err(|error| match error {
        ChangeError::Unreachable(why) => JoinError::Unreachable { endpoint: endpoint.into(), why },
        other => JoinError::NoRoster(other),
    })
}

/// Like [`roster_at`], but fails if a process with this id is already running.
pub fn roster_to_join(cluster: &Cluster, endpoint: &str, id: NodeId) -> Result<Roster, JoinError> {
    let roster = roster_at(cluster, endpoint)?;
    let status = ask_status(cluster.at(endpoint), cluster.timeout.max(DISTANT_TIMEOUT));
    let status = status.map_err(|why| JoinError::NoStatus { endpoint: endpoint.into(), why })?;
    if status.reachable.contains(&id) || roster.learners.contains_key(&id) {
        return Err(JoinError::StillRuns(id));
    }
    Ok(roster)
}
