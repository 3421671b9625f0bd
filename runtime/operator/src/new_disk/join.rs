//! Asks a running cluster for its members, so that a new disk can join it.

use crate::Cluster;
use iosdb_client::{ChangeError, MemberError, Operator, Unreachable, driver::ask_status};
use iosdb_core::{NodeId, Roster};
use iosdb_net::clock::Clock;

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
    let mut clock = Clock::default();
    let deadline = clock.now() + cluster.timeout;
    loop {
        let operator = Operator::with_tls([endpoint], cluster.timeout.into(), cluster.tls.clone());
        match operator.and_then(|mut operator| operator.roster()) {
            // A busy member may need longer than one attempt (1 s) to verify the password. The member caches the
            // result, so a retry can succeed.
            Err(ChangeError::Unreachable(why))
                if why.errors().any(|error| matches!(error, MemberError::TimedOut)) && clock.now() < deadline => {}
            Err(ChangeError::Unreachable(why)) => {
                return Err(JoinError::Unreachable { endpoint: endpoint.into(), why });
            }
            result => return result.map_err(JoinError::NoRoster),
        }
    }
}

/// Like [`roster_at`], but fails if a process with this id is already running.
pub fn roster_to_join(cluster: &Cluster, endpoint: &str, id: NodeId) -> Result<Roster, JoinError> {
    let roster = roster_at(cluster, endpoint)?;
    let status = ask_status(cluster.at(endpoint), cluster.timeout);
    let status = status.map_err(|why| JoinError::NoStatus { endpoint: endpoint.into(), why })?;
    if status.reachable.contains(&id) || roster.learners.contains_key(&id) {
        return Err(JoinError::StillRuns(id));
    }
    Ok(roster)
}
