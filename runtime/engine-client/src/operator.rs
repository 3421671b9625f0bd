//! Changes the configuration of a running cluster. The client reads the leader's *membership*: the current
//! configuration, with the data directories that the leader knows. Then the client edits the membership, requests the
//! change, and waits until the change is in force. A leader that is to be removed transfers its leadership first.

use crate::{
    Tls,
    addresses::parse_addresses,
    driver::{DirectConnection, FIRST_TIMEOUT, Race, RequestError, Target, find_cluster, query_member},
    member_error::{MemberError, MemberErrors, Unreachable},
};
use iosdb_core::{
    Change, ChangeProgress, ClusterId, Edit, EditError, Epoch, Membership, Nanos, NodeId, Time,
    message::{Admin, Body, ClientRequest, ClientResponse, Rejection},
};
use iosdb_net::clock::{Clock, until};
use std::{collections::VecDeque, time::Duration};

/// Delay before a request to a member is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The retry delay for a change that the leader has kept rejecting for [`REPORT_DELAY`]. It is longer because each
/// attempt costs the leader two TLS handshakes and two lines in its log.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The lower limit of [`Operator::leader_wait`].
const LEADER_WAIT_MIN: Nanos = Nanos::millis(50);
/// The interval at which a change is proposed again until it takes effect.
const PROPOSAL_INTERVAL: Nanos = Nanos::secs(1);
/// How long a change must keep being rejected before the [`Operator::on_wait`] callback is called.
const REPORT_DELAY: Nanos = Nanos::secs(3);

/// The reason why a configuration change has failed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// No leader was found. Nothing was changed.
    #[error("no leader was found; {0}")]
    Unreachable(Unreachable),
    /// An argument is invalid, so nothing was sent.
    #[error("not done: {0}")]
    Invalid(String),
    /// The edit is not valid for the current configuration. Nothing was changed.
    #[error("not done: {0}")]
    Edit(EditError),
    /// The `check` of [`Operator::change_if`] has rejected the change.
    #[error("not done: {0}")]
    CheckFailed(String),
    /// The leader has rejected the change.
    #[error("not done: {0}")]
    Refused(Rejection),
    /// The request did not reach the leader. Nothing was changed.
    #[error("not done: {leader} cannot be reached: {error}")]
    NotDelivered { leader: NodeId, error: MemberError },
    /// Another change took effect instead of this one. Contains the epoch that is in force.
    #[error("not done: another change was made first; epoch {0} is in force")]
    Superseded(Epoch),
    /// The outcome is unknown: the change might still take effect.
    #[error("outcome unknown: {0}; repeat the command to find out whether it has taken effect")]
    Unknown(String),
}

/// The cluster before and after an edit. The two memberships are equal if there was nothing to do.
#[derive(Clone, Debug)]
pub struct EditOutcome {
    /// The membership that the edit was applied to.
    pub before: Membership,
    /// The membership once the change was in force.
    pub after: Membership,
}

/// A client that reads and changes the members and settings of one cluster. Its calls block.
///
/// ```no_run
/// use iosdb_engine_client::{Edit, NodeId, Operator};
/// use std::time::Duration;
///
/// let mut operator = Operator::connect(["10.0.0.1:7200"], Duration::from_secs(30))?;
/// operator.change(&Edit { remove: [NodeId(4)].into_iter().collect(), ..Edit::default() }, false)?;
/// # Ok::<(), iosdb_engine_client::ChangeError>(())
/// ```
#[derive(Debug)]
pub struct Operator {
    cluster: ClusterId,
    tls: Option<Tls>,
    /// The addresses passed to `connect`, and the client addresses of all known members. The address through which
    /// the leader was last found is first.
    endpoints: VecDeque<String>,
    /// The errors of the members that did not respond when the membership was last read.
    errors: MemberErrors,
    /// How long to wait for the leader's membership: twice the duration of the last attempt.
    leader_wait: Nanos,
    clock: Clock,
    timeout: Nanos,
    /// When the current change times out.
    deadline: Time,
    on_wait: fn(&str),
}

impl Operator {
    /// Finds the cluster. `addresses` are the `host:port` of one or more members. `timeout` applies separately to this
    /// call and to each later one.
    ///
    /// # Errors
    /// Returns [`ChangeError::Invalid`] if there is no address or one is malformed, and [`ChangeError::Unreachable`] if
    /// the addresses do not lead to one cluster in time.
    pub fn connect(addresses: impl IntoIterator<Item: ToString>, timeout: Duration) -> Result<Self, ChangeError> {
        Self::with_tls(addresses, timeout, None)
    }

    /// Like [`Operator::connect`]. With `tls`, every connection uses TLS, and an address may begin with `https://`.
    ///
    /// # Errors
    /// Fails like [`Operator::connect`].
    pub fn with_tls(
        addresses: impl IntoIterator<Item: ToString>,
        timeout: Duration,
        tls: impl Into<Option<Tls>>,
    ) -> Result<Self, ChangeError> {
        let tls = tls.into();
        let endpoints = parse_addresses(addresses, tls.is_some()).map_err(ChangeError::Invalid)?;
        let mut clock = Clock::default();
        let timeout = Nanos::from(timeout);
        let started = clock.now();
        let cluster = find_cluster(&endpoints, tls.as_ref(), timeout).map_err(ChangeError::Unreachable)?;
        Ok(Self {
            cluster,
            tls,
            endpoints: endpoints.into(),
            errors: MemberErrors::default(),
            leader_wait: clock.now().since(started).times(2).max(LEADER_WAIT_MIN),
            clock,
            timeout,
            deadline: Time::ZERO,
            on_wait: |_| (),
        })
    }

    /// Sets a callback that is called once with the reason if the leader keeps rejecting a change for 3 seconds.
    pub fn on_wait(&mut self, report: fn(&str)) {
        self.on_wait = report;
    }

    fn target(&self, endpoint: &str) -> Target {
        Target { address: endpoint.into(), tls: self.tls.clone() }
    }

    /// Returns the leader's membership. If no leader is found, returns the membership with the highest epoch.
    ///
    /// # Errors
    /// Returns [`ChangeError::Unreachable`] if no member responds.
    pub fn membership(&mut self) -> Result<Membership, ChangeError> {
        self.deadline = self.clock.now() + self.timeout;
        loop {
            let result = self.poll_membership();
            let may_be_slow = match &result {
                Ok(membership) => {
                    membership.leader.is_some() && !is_from_leader(membership) && self.leader_wait > FIRST_TIMEOUT
                }
                Err(_) => self.any_timed_out(),
            };
            if !may_be_slow || !self.wait_before_retry() {
                return result;
            }
        }
    }

    fn any_timed_out(&self) -> bool {
        self.errors.errors().any(|error| matches!(error, MemberError::TimedOut))
    }

    /// Returns the membership in which all new members of `edit` have joined as learners. Waits for that until the
    /// timeout.
    ///
    /// # Errors
    /// Returns [`ChangeError::Edit`] if a new member has not joined in time, and otherwise fails like
    /// [`Operator::membership`].
    pub fn membership_for(&mut self, edit: &Edit) -> Result<Membership, ChangeError> {
        let deadline = self.clock.now() + self.timeout;
        loop {
            let membership = self.membership()?;
            self.deadline = deadline;
            match membership.edited(edit) {
                Err(EditError::NotJoined(_)) if self.wait_before_retry() => {}
                Err(error @ EditError::NotJoined(_)) => return Err(ChangeError::Edit(error)),
                _ => return Ok(membership),
            }
        }
    }

    fn poll_membership(&mut self) -> Result<Membership, ChangeError> {
        let started = self.clock.now();
        let result = self.race_for_membership(self.leader_wait.min(self.deadline.since(started)).max(FIRST_TIMEOUT));
        self.leader_wait = self.clock.now().since(started).times(2).max(LEADER_WAIT_MIN);
        result
    }

    fn race_for_membership(&mut self, timeout: Nanos) -> Result<Membership, ChangeError> {
        let cluster = self.cluster;
        let tls = self.tls.clone();
        let mut newest = None::<Membership>;
        let query = move |endpoint: &str| {
            membership_through(cluster, &Target { address: endpoint.into(), tls: tls.clone() }, timeout)
        };
        let mut race = Race::new(self.endpoints.clone(), query.clone());
        self.errors.0.clear();
        while let Some((endpoint, result)) = race.next() {
            let membership = match result {
                Ok(membership) => membership,
                Err(error) => {
                    self.errors.push(&endpoint, error);
                    continue;
                }
            };
            let known_count = self.endpoints.len();
            for address in membership.voters.values().filter_map(|voter| voter.addresses.client.as_ref()) {
                if !self.endpoints.contains(address) {
                    self.endpoints.push_back(address.clone());
                }
            }
            let is_outdated = newest.as_ref().is_some_and(|newest| newest.in_force.epoch > membership.in_force.epoch);
            if is_from_leader(&membership) && !is_outdated {
                self.endpoints.retain(|other| *other != endpoint);
                self.endpoints.push_front(endpoint);
                return Ok(membership);
            }
            newest = if is_outdated { newest } else { Some(membership) };
            self.endpoints.range(known_count..).for_each(|address| race.add(address.clone(), query.clone()));
            race.finish_within(self.leader_wait);
        }
        newest.ok_or_else(|| ChangeError::Unreachable(self.errors.clone().into()))
    }

    /// Carries out `edit`. A rejected change is retried until the timeout, because the cause might be transient, such
    /// as a new member that is still catching up, or an election in progress. With `force`, the change is made even if
    /// the resulting cluster could not survive the failure of a new member.
    ///
    /// # Errors
    /// After [`ChangeError::Unknown`], the change may still take effect. After any other error, it was not made.
    pub fn change(&mut self, edit: &Edit, force: bool) -> Result<EditOutcome, ChangeError> {
        self.change_if(edit, force, |_, _| Ok(()))
    }

    /// Like [`Operator::change`], but gives up if `check` rejects the change. `check` is called before the first
    /// proposal in each epoch, because another change may come first.
    ///
    /// # Errors
    /// Returns [`ChangeError::CheckFailed`] with the error of `check`, and otherwise fails like [`Operator::change`].
    pub fn change_if(
        &mut self,
        edit: &Edit,
        force: bool,
        mut check: impl FnMut(&Membership, &Change) -> Result<(), String>,
    ) -> Result<EditOutcome, ChangeError> {
        self.deadline = self.clock.now() + self.timeout;
        let mut checked_epoch = None;
        let mut report_at = Some(self.clock.now() + REPORT_DELAY);
        // The first membership that was read in the current epoch.
        let mut initial: Option<Membership> = None;
        loop {
            let membership = match self.poll_membership() {
                Ok(membership) => membership,
                Err(_) if self.any_timed_out() && self.wait_before_retry() => continue,
                Err(error) => return Err(error),
            };
            let before = initial.take().filter(|initial| initial.in_force.epoch == membership.in_force.epoch);
            let before = initial.insert(before.unwrap_or_else(|| membership.clone()));
            let retryable_error = match membership.edited(edit) {
                _ if !is_from_leader(&membership) => {
                    ChangeError::Unreachable(Unreachable::NoLeader(self.errors.clone()))
                }
                Ok(None) => return Ok(EditOutcome { before: membership.clone(), after: membership }),
                Ok(Some(change)) => {
                    if checked_epoch.replace(change.epoch) != Some(change.epoch) {
                        check(&membership, &change).map_err(ChangeError::CheckFailed)?;
                    }
                    match self.propose(&membership, &change, force) {
                        Ok(()) => {
                            return Ok(EditOutcome {
                                before: before.clone(),
                                after: self.await_epoch(&change, force)?,
                            });
                        }
                        Err(error) => error,
                    }
                }
                Err(error @ EditError::NotJoined(_)) => ChangeError::Edit(error),
                Err(error) => return Err(ChangeError::Edit(error)),
            };
            if !self.wait_for(if report_at.is_some() { RETRY_INTERVAL } else { SLOW_RETRY_INTERVAL }) {
                return Err(retryable_error);
            }
            if let ChangeError::Refused(Rejection::NoChange(reason)) = &retryable_error
                && report_at.take_if(|time| self.clock.now() >= *time).is_some()
            {
                (self.on_wait)(reason);
            }
        }
    }

    /// Requests that the leader that reported `membership` propose the change. Fails only if the change was certainly
    /// not proposed.
    fn propose(&mut self, membership: &Membership, change: &Change, force: bool) -> Result<(), ChangeError> {
        let request = Admin::ChangeMembers { change: Box::new(change.clone()), force };
        match self.send_to_leader(&ClientRequest::new(0, request.relay_to(membership.node))) {
            Ok(ClientResponse::Rejected { rejection, .. }) if rejection.rules_out_execution() => {
                Err(ChangeError::Refused(rejection))
            }
            Err(RequestError::NotDelivered(error)) => Err(ChangeError::NotDelivered { leader: membership.node, error }),
            Ok(_) | Err(RequestError::NoResponse(_)) => Ok(()),
        }
    }

    fn send_to_leader(&mut self, request: &ClientRequest) -> Result<ClientResponse, RequestError> {
        let time_left = self.deadline.since(self.clock.now()).max(FIRST_TIMEOUT);
        query_member(self.cluster, self.target(&self.endpoints[0]), request, time_left)
    }

    /// Waits until the epoch of `change` is in force, and its first entry is committed: only then may the members
    /// that have lost their votes be switched off.
    ///
    /// A failover can lose the change, so this method proposes the change again while it waits. That is safe: a change
    /// names the epoch that it creates, and so takes effect at most once.
    fn await_epoch(&mut self, change: &Change, force: bool) -> Result<Membership, ChangeError> {
        // The change might have been accepted just before the timeout, so allow time to read the result.
        self.deadline = self.deadline.max(self.clock.now() + FIRST_TIMEOUT);
        let mut proposed_at = self.clock.now();
        loop {
            if let Ok(membership) = self.poll_membership() {
                let epoch = membership.in_force.epoch;
                let should_propose_again = self.clock.now() >= proposed_at + PROPOSAL_INTERVAL;
                match membership.progress_of(change) {
                    ChangeProgress::Pending
                        if should_propose_again && epoch < change.epoch && is_from_leader(&membership) =>
                    {
                        // Even if this proposal is rejected, an earlier one may take effect. Only the membership shows
                        // the outcome.
                        _ = self.propose(&membership, change, force);
                        proposed_at = self.clock.now();
                    }
                    ChangeProgress::Pending => {}
                    // A leader that is no longer a voter hands over its leadership at once. Wait for that, because it
                    // must not be switched off before.
                    ChangeProgress::Done
                        if membership.leader.is_some_and(|id| !membership.in_force.draft.voters().contains(id))
                            && self.clock.now() + FIRST_TIMEOUT < self.deadline => {}
                    ChangeProgress::Done => return Ok(membership),
                    ChangeProgress::Lost => return Err(ChangeError::Superseded(epoch)),
                    ChangeProgress::Unknown => {
                        return Err(ChangeError::Unknown(format!(
                            "epoch {epoch} is in force, and its configuration does not show whether the change was made"
                        )));
                    }
                }
            }
            if !self.wait_before_retry() {
                return Err(ChangeError::Unknown("the change has not taken effect in time".to_owned()));
            }
        }
    }

    /// Waits before a retry. Returns false once the deadline has passed.
    fn wait_before_retry(&mut self) -> bool {
        self.wait_for(RETRY_INTERVAL)
    }

    #[expect(clippy::disallowed_methods, reason = "this client blocks")]
    fn wait_for(&mut self, interval: Duration) -> bool {
        std::thread::sleep(interval.min(until(self.clock.now(), self.deadline)));
        self.clock.now() < self.deadline
    }
}

/// The leader's membership, if the member at `target` can get it, and otherwise that member's own.
fn membership_through(cluster: ClusterId, target: &Target, timeout: Nanos) -> Result<Membership, MemberError> {
    let mut connection = DirectConnection::to_member(cluster, target, timeout)?;
    let mut query = |body: Body| match connection.send_request(&ClientRequest::new(0, body))? {
        ClientResponse::Membership { membership, .. } => Ok(*membership),
        other => Err(MemberError::from_response(other)),
    };
    let own = query(Admin::Membership.into())?;
    let relayed = own
        .leader
        .filter(|leader| *leader != own.node)
        .and_then(|leader| query(Admin::Membership.relay_to(leader)).ok());
    Ok(relayed.filter(|membership| membership.in_force.epoch >= own.in_force.epoch).unwrap_or(own))
}

fn is_from_leader(membership: &Membership) -> bool {
    membership.leader == Some(membership.node)
}
