//! A member with an empty data directory replaces its lost disk: it joins the cluster, catches up, and asks to become a
//! voter. With `ios serve --join HOST:PORT --replace` it asks at once. With `replace = "auto"` it asks after the old
//! disk has been unreachable for `replace_after`.
//!
//! The directory is marked as joining before the member joins, and stays marked until the disk is a voter. So the
//! replacement continues after a restart. Both a joining disk and an old disk that was replaced are learners (they have
//! no vote). Only the joining disk has the mark, so the old disk never tries to become a voter again.
//!
//! A replacement is safe even if the old disk is still running: the leader changes the voters through the log, as for
//! `ios member replace`. The wait for `replace_after` only gives the old disk time to come back.

pub mod advice;
mod join;

pub use join::{JoinError, roster_at, roster_to_join};

use crate::{
    Cluster, ClusterError,
    access::access_advice,
    edits::describe,
    members::{PolledMember, ask_all, leader, statuses},
    serve_command::ServeCommand,
};
use iosdb_client::driver::ask_status;
use iosdb_config::{ClusterFile, ConfigError, Replace};
use iosdb_core::{
    Configuration, ConfigurationError, Edit, NodeId, NodeSet, Span,
    message::{Role, Status},
    silence::{NotSilent, Observation, Silence},
};
use iosdb_net::clock::Clock;
use iosdb_server::{Directory, DirectoryError, ServerConfig, ServerError};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// The interval at which the members are polled.
const POLL_INTERVAL: Span = Span::millis(500);
/// A timeout that suffices for members 2 s away, with TLS and a login.
const DISTANT_TIMEOUT: Span = Span::secs(30);
/// A hint for the log of a new disk that has no link to any member. Members that do not admit a disk close its link and
/// write the reason only to their own logs. So the new disk can only guess the reason.
const NOT_ADMITTED: &str = "this disk waits for a link to a member. If this host is new, announce it with \
    `ios member reserve`, or for the id of a member with `ios member move`";

/// Why a member cannot wait for a cluster.
#[derive(Debug, thiserror::Error)]
pub enum AwaitError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The ports for health probes cannot be opened.
    #[error(transparent)]
    Ports(#[from] ServerError),
}

/// Why a new disk is not a voter yet.
#[derive(Debug, thiserror::Error)]
enum NoVote {
    #[error("{0} is not a member; `ios member add {id}` adds it", id = .0.0)]
    NotAMember(NodeId),
    #[error(transparent)]
    NotSilent(#[from] NotSilent),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}

/// For `replace = "auto"`: waits while the data directory is empty and there is no cluster to join. Returns the client
/// address of the leader, or `None` once the directory has data, as after `ios init` or `ios restore`. The member
/// answers health probes during the wait. `on_wait` is called once its ports are open for them.
pub fn await_cluster(
    cluster: &Cluster,
    config: &ServerConfig,
    command: &ServeCommand<'_>,
    on_wait: impl FnOnce() + Send,
) -> Result<Option<String>, AwaitError> {
    let is_blank = || Directory::is_blank(&config.data);
    let wait = || {
        on_wait();
        let (mut cluster, mut wait_log) = (cluster.clone(), WaitLog::default());
        while is_blank()? {
            let members = ask_all(&cluster)?;
            if statuses(&members).any(|status| status.reachable.contains(&command.id)) {
                wait_log.log(format!("this member waits, because {} still runs with another directory", command.id));
            } else if let Some(leader) = leader(&members) {
                // After the old disk has disconnected, the other members refuse a new disk for a heartbeat interval.
                pause(config.options.heartbeat);
                return Ok(Some(leader.endpoint.clone()));
            } else if let Some(why) = members.iter().find_map(PolledMember::access_error) {
                wait_log.log(format!("this member waits, because it cannot ask the others: {why}"));
            } else {
                wait_log.log(format!(
                    "this member waits: its data directory is empty, and no other member leads a cluster that it could \
                     join. If the disks of a quorum are lost, `ios doctor` prints what to do. Only \
                     to bootstrap a new cluster, run: {}",
                    command.init_text()
                ));
                allow_more_time(&mut cluster);
            }
            pause(POLL_INTERVAL);
        }
        Ok(None)
    };
    if is_blank()? { iosdb_server::answer_probes_during(config, wait)? } else { Ok(None) }
}

/// A disk that has joined the cluster but is not a voter yet.
pub struct NewDisk {
    cluster: Cluster,
    id: NodeId,
    /// The address at which this process serves clients.
    address: String,
    data: PathBuf,
    condition: VoteCondition,
    has_peer_tls: bool,
}

/// What a new disk waits for before it becomes a voter.
enum VoteCondition {
    /// The operator must run `ios member replace`.
    Operator,
    /// The disk only has to catch up with the log.
    CaughtUp,
    /// The old disk must be silent for this long.
    Silence(Span),
}

impl NewDisk {
    /// Returns `None` unless the directory is marked as joining. It has no mark if the disk has been a voter since the
    /// cluster's bootstrap, or has become a voter later. With `at_once`, it does not wait for the old disk.
    pub fn of(cluster: &Cluster, file: &ClusterFile, id: NodeId, data: &Path, at_once: bool) -> Option<Self> {
        let condition = match file.replace {
            _ if at_once => VoteCondition::CaughtUp,
            Replace::Auto => VoteCondition::Silence(file.replace_after),
            Replace::Manual => VoteCondition::Operator,
        };
        let member = file.member(id).expect("checked by the caller");
        // With TLS, use the advertised address: the certificate does not cover a listen address such as 0.0.0.0.
        let address = if cluster.tls.is_some() { &member.client } else { member.client_listen_address() }.clone();
        Directory::is_joining(data).then(|| Self {
            cluster: cluster.clone(),
            id,
            address,
            data: data.to_owned(),
            condition,
            has_peer_tls: file.tls.peer_certificate.is_some(),
        })
    }

    /// Waits for the [`VoteCondition`], asks for the promotion unless that is left to the operator, and returns once
    /// this disk is a voter.
    pub fn become_voter(mut self) {
        let (mut clock, mut silence, mut wait_log) = (Clock::default(), Silence::default(), WaitLog::default());
        let mut was_linked = false;
        loop {
            pause(POLL_INTERVAL);
            let own_status = match ask_status(self.cluster.at(&self.address), self.cluster.timeout) {
                Ok(status) => status,
                // The member does not answer while it is busy or stopping. The next iteration retries.
                Err(error) => {
                    if let Some(advice) = access_advice(&error) {
                        wait_log.log(format!("this disk cannot ask for its own status: {error}; {advice}"));
                    }
                    continue;
                }
            };
            was_linked |= own_status.leader.is_some() || own_status.reachable.iter().any(|member| *member != self.id);
            match own_status.role {
                Role::Learner if was_linked => {}
                Role::Learner if self.has_peer_tls => {
                    wait_log.log(NOT_ADMITTED.to_owned());
                    continue;
                }
                Role::Opening | Role::Bootstrapping | Role::Learner | Role::Stopping => continue,
                _ => break,
            }
            let result = match self.condition {
                _ if !own_status.members.contains(&self.id) => Err(NoVote::NotAMember(self.id)),
                VoteCondition::Operator => continue,
                VoteCondition::CaughtUp => self.request_promotion(),
                VoteCondition::Silence(timeout) => {
                    let silence_check = self
                        .observe(&own_status)
                        .and_then(|observation| Ok(silence.check(observation, clock.now(), timeout)?));
                    silence_check.and_then(|()| self.request_promotion())
                }
            };
            if let Err(why) = result {
                if matches!(why, NoVote::NotSilent(NotSilent::NoQuorum) | NoVote::Cluster(_)) {
                    allow_more_time(&mut self.cluster);
                }
                wait_log.log(format!("this disk waits to become a voter: {why}"));
            }
        }
        if let Err(error) = Directory::end_joining(&self.data) {
            tracing::warn!("this disk is a voter, but its directory is still marked as joining: {error}");
        }
    }

    fn request_promotion(&self) -> Result<(), NoVote> {
        let replacement = Edit { replace: NodeSet::only(self.id), ..Edit::default() };
        let outcome = self.cluster.operator()?.change(&replacement, false).map_err(ClusterError::from)?;
        tracing::info!("{}", describe(&replacement, &outcome).concat());
        Ok(())
    }

    /// Asks the other members whether the old disk is connected to them.
    fn observe(&self, own_status: &Status) -> Result<Observation, NoVote> {
        let members = ask_all(&self.cluster).map_err(ClusterError::from)?;
        let this_member_only = Cluster { endpoints: vec![self.address.clone()], ..self.cluster.clone() };
        let configuration = Configuration::new(this_member_only.in_force()?.draft)?;
        Ok(Observation::of(own_status, statuses(&members), configuration.quorums()))
    }
}

/// Doubles the timeout, because the members that did not answer may merely be far away.
fn allow_more_time(cluster: &mut Cluster) {
    cluster.timeout = cluster.timeout.times(2).min(DISTANT_TIMEOUT).max(cluster.timeout);
}

/// Logs the reason for a wait whenever it changes.
#[derive(Default)]
struct WaitLog {
    last_reason: String,
}

impl WaitLog {
    fn log(&mut self, reason: String) {
        if reason != self.last_reason {
            tracing::info!("{reason}");
            self.last_reason = reason;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
fn pause(length: Span) {
    std::thread::sleep(Duration::from_nanos(length.0));
}

#[cfg(test)]
mod tests {
    use super::{Observation::*, *};
    use crate::sample::member;
    use iosdb_core::ClusterId;

    #[test]
    fn silence_needs_a_quorum_of_other_voters() {
        let table = |id| format!("[[member]]\nid = {id}\npeer = \"h{id}:1\"\nclient = \"h{id}:2\"\n");
        let file = ClusterFile::parse("", &[0, 1, 2].map(table).concat()).unwrap();
        let observe = |change: fn(&mut Status)| {
            let sample = member(0, |_| ()).answer.unwrap().status;
            let mut all = [0, 1, 2].map(NodeId).map(|node| Status { node, reachable: vec![node], ..sample.clone() });
            change(&mut all[1]);
            Observation::of(&all[2], all.iter(), file.configuration.quorums())
        };
        assert_eq!(observe(|_| ()), Silent);
        assert_eq!(observe(|other| other.reachable.push(NodeId(2))), ConnectedTo(NodeId(1)));
        assert_eq!(observe(|other| other.cluster = Some(ClusterId(8))), NoQuorum);
        assert_eq!(observe(|other| other.role = Role::Learner), NoQuorum);
    }
}
