//! Checks that each member is healthy, and that the cluster commits writes.

use crate::{
    Cluster,
    diagnosis::{diagnose, format_duration},
    members::{PolledMember, leader, observations, query_all, statuses},
};
use iosdb_config::ConfigError;
use iosdb_core::{
    Nanos,
    diagnosis::describe_missing_leader,
    message::{Body, ClientRequest, ClientResponse, Rejection, ReportedRole},
};
use iosdb_engine_client::{
    MemberError,
    driver::{connect, query_member},
};
use iosdb_net::clock::{Clock, until};
use serde_json::{Value, json};
use std::{
    io::{self, ErrorKind, Read, Write},
    sync::mpsc::channel,
    time::Duration,
};

/// Retry interval after a failed test commit: an election may be in progress.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Polling interval for a member that has not caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Pause between two checks of `--wait`. Each check makes two commits.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum timeout for a test commit, and for the last check of `--wait`. Without this minimum, healthy members
/// could fail a check just because little time was left.
const CHECK_TIMEOUT_MIN: Nanos = Nanos::secs(1);
/// `--probe` reads at most this much of a response. A member's response has only a few lines.
const PROBE_BYTES_MAX: usize = 64 << 10;
/// Members load renewed certificates within this time, so a TLS error may go away during it.
const RELOAD_TIME: Nanos = Nanos::secs(5);

/// Checks the cluster. If `wait` is given, repeats the check until it passes or `wait` has elapsed.
pub fn check(cluster: &Cluster, wait: Option<Nanos>) -> Result<(ClusterHealth, Vec<HealthLine>), ConfigError> {
    let mut clock = Clock::default();
    let deadline = wait.map(|wait| clock.now() + wait);
    let reloaded_at = clock.now() + RELOAD_TIME;
    loop {
        let time_left = deadline.map_or(cluster.timeout, |deadline| deadline.since(clock.now()).max(CHECK_TIMEOUT_MIN));
        let (health, lines) = check_once(&Cluster { timeout: cluster.timeout.min(time_left), ..cluster.clone() })?;
        let is_last_check = deadline.is_none_or(|deadline| clock.now() >= deadline);
        let has_tls_error = health.members.iter().any(|member| matches!(member.error(), Some(MemberError::Tls(_))));
        let is_hopeless = have_permanent_errors(&health.members) && !(has_tls_error && clock.now() < reloaded_at);
        if is_last_check || is_hopeless || lines.iter().all(|line| line.problem.is_none()) {
            return Ok((health, lines));
        }
        pause(WAIT_POLL_INTERVAL);
    }
}

/// Requests `/readyz`. Returns whether the response has the status 200, and its body. The request uses HTTP/1.0, so
/// that the body is not chunked and ends when the connection closes.
pub fn query_readiness(address: &str, timeout: Nanos) -> io::Result<(bool, String)> {
    let mut clock = Clock::default();
    let deadline = clock.now() + timeout;
    let mut socket = connect(address, timeout)?;
    socket.write_all(format!("GET /readyz HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = Vec::new();
    let mut chunk = [0; 1024];
    while response.len() < PROBE_BYTES_MAX {
        let time_left = Some(until(clock.now(), deadline)).filter(|left| !left.is_zero()).ok_or(ErrorKind::TimedOut)?;
        socket.set_read_timeout(Some(time_left))?;
        match socket.read(&mut chunk) {
            Ok(0) => break,
            Ok(length) => response.extend(&chunk[..length]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
    }
    let response = String::from_utf8_lossy(&response);
    let parts = response.split_once("\r\n\r\n").filter(|(head, _)| head.starts_with("HTTP/1."));
    let (head, body) = parts.ok_or_else(|| io::Error::other("it does not speak HTTP"))?;
    Ok((head.split_whitespace().nth(1) == Some("200"), body.to_owned()))
}

fn check_once(cluster: &Cluster) -> Result<(ClusterHealth, Vec<HealthLine>), ConfigError> {
    let health = ClusterHealth::check(cluster)?;
    let mut lines = health.lines();
    let mut clock = Clock::default();
    let deadline = clock.now() + cluster.timeout;
    let wait = || {
        pause(CATCH_UP_POLL_INTERVAL);
        clock.now() < deadline
    };
    health.wait_for_catch_up(&mut lines, wait, |member| member.request_again(cluster));
    Ok((health, lines))
}

/// Whether every endpoint has an error that waiting cannot fix: the wrong kind of port, or a TLS failure.
fn have_permanent_errors(members: &[PolledMember]) -> bool {
    members.iter().all(PolledMember::has_permanent_error)
}

/// Why the test commit has failed.
#[derive(Debug, thiserror::Error)]
pub enum TestCommitError {
    /// No member that responds is a leader. The text says whether the others may have one.
    #[error("{0}")]
    NoLeader(String),
    #[error(
        "new writes cannot be committed: {leader}, the leader, {}: {error}",
        if matches!(error, MemberError::Refused(_)) { "rejects the request" } else { "does not respond" }
    )]
    Leader { leader: String, error: MemberError },
}

/// The reports of all members, and the result of a test commit.
pub struct ClusterHealth {
    pub members: Vec<PolledMember>,
    /// Duration of the commit, or why it failed.
    pub test_commit_latency: Result<Nanos, TestCommitError>,
}

impl ClusterHealth {
    /// Asks all members for their reports and tries a commit. Repeats both until a commit succeeds or `--timeout`
    /// expires.
    pub fn check(cluster: &Cluster) -> Result<Self, ConfigError> {
        let mut clock = Clock::default();
        let deadline = clock.now() + cluster.timeout;
        loop {
            let members = query_all(cluster)?;
            // Waiting for a hung member may have used up the timeout, so the test commit has a minimum timeout of its
            // own.
            let time_left = deadline.since(clock.now());
            let test_commit_latency =
                test_commit(cluster, &members, time_left.max(cluster.timeout.min(CHECK_TIMEOUT_MIN)));
            if test_commit_latency.is_ok() && statuses(&members).any(|status| status.leader.is_none()) {
                // The reports predate the commit and may still show no leader although the election has ended. So the
                // reports are fetched again.
                return Ok(Self { members: query_all(cluster)?, test_commit_latency });
            }
            if test_commit_latency.is_ok() || clock.now() >= deadline || have_permanent_errors(&members) {
                return Ok(Self { members, test_commit_latency });
            }
            pause(RETRY_INTERVAL.min(until(clock.now(), deadline)));
        }
    }

    /// Waits until each healthy member has applied the log up to the leader's reported commit index. This matters
    /// because the operator may stop a member next, as in a rolling restart. `wait` pauses between polls, and returns
    /// false after the timeout.
    fn wait_for_catch_up(
        &self,
        lines: &mut [HealthLine],
        mut wait: impl FnMut() -> bool,
        mut request_again: impl FnMut(&PolledMember) -> PolledMember,
    ) {
        let Some(committed) = leader(&self.members).and_then(PolledMember::status).map(|status| status.commit_index)
        else {
            return;
        };
        let lags = |member: &PolledMember| member.status().is_some_and(|status| status.applied < committed);
        let healthy = self.members.iter().zip(lines).filter(|(_, line)| line.problem.is_none());
        let mut lagging: Vec<_> = healthy.filter(|(member, _)| lags(member)).collect();
        while !lagging.is_empty() && wait() {
            lagging.retain_mut(|(member, line)| {
                let polled_again = request_again(member);
                line.problem =
                    polled_again.response.as_ref().err().map(|error| format!("it has stopped responding: {error}"));
                line.problem.is_none() && lags(&polled_again)
            });
        }
        for (_, line) in lagging {
            line.problem = Some(format!("it has not caught up with index {committed}; wait, or raise --timeout"));
        }
    }

    fn lines(&self) -> Vec<HealthLine> {
        let diagnostics = diagnose(&self.members);
        let problem = |position| {
            let mut current =
                diagnostics.iter().filter(|diagnostic| diagnostic.is_current && diagnostic.member == Some(position));
            current.next().map(|diagnostic| format!("{}; {}", diagnostic.description, diagnostic.hint()))
        };
        let members = self.members.iter().enumerate().map(|(position, member)| HealthLine {
            name: member.name(),
            address: Some(member.endpoint.clone()),
            latency: member.response.is_ok().then_some(member.latency),
            problem: problem(position),
        });
        let cluster = HealthLine {
            name: "cluster".to_owned(),
            address: None,
            latency: self.test_commit_latency.as_ref().ok().copied(),
            problem: self.test_commit_latency.as_ref().err().map(ToString::to_string),
        };
        members.chain([cluster]).collect()
    }
}

fn pause(time: Duration) {
    // No message is ever sent: the channel serves as a timer.
    let (_sender, timer) = channel::<()>();
    let _ = timer.recv_timeout(time);
}

/// Opens and closes a session. Neither step changes any data, but both are committed like writes, so a
/// quorum must store them durably. Returns the duration of the first commit.
fn test_commit(cluster: &Cluster, members: &[PolledMember], timeout: Nanos) -> Result<Nanos, TestCommitError> {
    let found = leader(members).and_then(|leader| Some((leader, leader.status()?.cluster?)));
    let Some((leader, cluster_id)) = found else {
        return Err(TestCommitError::NoLeader(describe_missing_leader(&observations(members))));
    };
    let failed = |error| TestCommitError::Leader { leader: leader.name(), error };
    let register = |address| {
        (address, query_member(cluster_id, cluster.at(address), &ClientRequest::new(0, Body::Register), timeout))
    };
    let mut clock = Clock::default();
    let started = clock.now();
    let (address, response) = match register(leader.queried_address()) {
        // The member through which the leader was reached does not forward requests, so the leader's own address is
        // tried.
        (_, Ok(ClientResponse::Rejected { rejection: Rejection::NotLeader { leader: leader_hint }, .. }))
            if leader.relayed_by.is_some() && leader_hint == leader.node =>
        {
            register(&leader.endpoint)
        }
        // A leader without room for another connection still commits the requests that its followers forward.
        result if is_overloaded(&result.1) => {
            let is_follower = |member: &&PolledMember| {
                member
                    .status()
                    .is_some_and(|status| status.cluster == Some(cluster_id) && status.role == ReportedRole::Follower)
            };
            let mut results = members.iter().filter(is_follower).map(|follower| register(follower.queried_address()));
            let forwarded = results.find(|(_, response)| !is_overloaded(response));
            forwarded
                .filter(|(_, response)| matches!(response, Ok(ClientResponse::Registered { .. })))
                .unwrap_or(result)
        }
        result => result,
    };
    match response {
        Ok(ClientResponse::Registered { session, .. }) => {
            let latency = clock.now().since(started);
            // If closing fails, the session simply expires.
            let close = ClientRequest::new(0, Body::Close { session });
            let _ = query_member(cluster_id, cluster.at(address), &close, timeout.min(Nanos::secs(1)));
            Ok(latency)
        }
        Ok(other) => Err(failed(MemberError::from_response(other))),
        Err(error) => Err(failed(error.into())),
    }
}

fn is_overloaded<E>(response: &Result<ClientResponse, E>) -> bool {
    matches!(response, Ok(ClientResponse::Rejected { rejection: Rejection::Overloaded { .. }, .. }))
}

/// The result for one member, or for the cluster.
pub struct HealthLine {
    pub name: String,
    pub address: Option<String>,
    pub latency: Option<Nanos>,
    pub problem: Option<String>,
}

impl HealthLine {
    fn health(&self) -> &'static str {
        if self.problem.is_none() { "healthy" } else { "unhealthy" }
    }

    pub fn row(&self) -> Vec<String> {
        let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
        let latency = self.latency.map(format_duration);
        vec![self.name.clone(), or_dash(self.address.clone()), self.health().to_owned(), or_dash(latency)]
    }

    /// The problem, to be printed below the table.
    pub fn to_paragraph(&self) -> Option<String> {
        self.problem.as_ref().map(|problem| format!("{}: {problem}", self.name))
    }

    pub fn to_line(&self) -> String {
        let address = self.address.iter().map(|address| format!(" {address}")).collect::<String>();
        let latency =
            self.latency.iter().map(|latency| format!(" took={}", format_duration(*latency))).collect::<String>();
        let problem = self.problem.iter().map(|problem| format!(": {problem}")).collect::<String>();
        format!("{}{address} {}{latency}{problem}", self.name, self.health())
    }

    pub fn to_json(&self) -> Value {
        json!({
            "who": self.name,
            "address": self.address,
            "healthy": self.problem.is_none(),
            "took_ns": self.latency.map(|latency| latency.0),
            "why_not": self.problem,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{cluster, member, unresponsive_member};
    use iosdb_core::Index;

    #[test]
    fn each_line_shows_a_member_and_why_it_is_unhealthy() {
        let members = vec![member(0, |_| ()), unresponsive_member(1)];
        let health = ClusterHealth { members, test_commit_latency: Ok(Nanos::micros(1200)) };
        let lines: Vec<String> = health.lines().iter().map(HealthLine::to_line).collect();
        assert_eq!(lines[0], "n0 127.0.0.1:8080 healthy took=1.0ms");
        assert!(
            lines[1].starts_with("n1 127.0.0.1:8081 unhealthy: it is running, but does not respond to this machine"),
            "{lines:?}"
        );
        assert_eq!(lines[2], "cluster healthy took=1.2ms");
    }

    #[test]
    fn a_member_is_healthy_only_once_it_has_caught_up() {
        let applied_up_to = |applied| member(1, |report| report.status.applied = Index(applied));
        let health = ClusterHealth {
            members: vec![member(0, |_| ()), applied_up_to(3)],
            test_commit_latency: Ok(Nanos::millis(1)),
        };
        let problem = |responses: Vec<PolledMember>| {
            let mut lines = health.lines();
            let mut rounds = 0..responses.len();
            let mut responses = responses.into_iter();
            health.wait_for_catch_up(&mut lines, || rounds.next().is_some(), |_| responses.next().unwrap());
            lines.into_iter().find_map(|line| line.problem)
        };
        assert_eq!(problem(vec![applied_up_to(9), applied_up_to(10)]), None);
        assert!(
            problem(vec![applied_up_to(8), applied_up_to(9)])
                .unwrap()
                .starts_with("it has not caught up with index 10")
        );
        assert!(
            problem(vec![applied_up_to(9), unresponsive_member(1)]).unwrap().starts_with("it has stopped responding")
        );
    }

    #[test]
    fn the_test_commit_fails_without_a_leader() {
        let message = test_commit(&cluster(), &[unresponsive_member(0), member(1, |_| ())], Nanos::secs(1))
            .unwrap_err()
            .to_string();
        assert_eq!(message, "new writes cannot be committed: there is no leader, and 1 of 2 members respond");
    }

    #[test]
    fn unreachable_cluster_has_unknown_state() {
        let message = test_commit(&cluster(), &[unresponsive_member(0), unresponsive_member(1)], Nanos::secs(1))
            .unwrap_err()
            .to_string();
        assert_eq!(message, "no member responds to this machine, so the state of the cluster is unknown");
    }
}
