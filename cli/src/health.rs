//! `ios health`: one line for each member, and one that tells whether the cluster commits writes.

use crate::{
    diagnosis::diagnose,
    exit::{CommandError, Exit},
    members::{Member, ask_all, leader, statuses},
    options::{Format, Global},
    output::{columns, data, format_span, line},
};
use iosdb_client::driver::ask_member;
use iosdb_core::{
    Span,
    message::{Body, ClientRequest, ClientResponse},
};
use iosdb_net::clock::{Clock, until};
use serde_json::{Value, json};
use std::{sync::mpsc::channel, time::Duration};

/// Pause before the next attempt if nothing was committed: an election may be under way.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// Pause before a member that has not caught up is asked again.
const CATCH_UP_EVERY: Duration = Duration::from_millis(10);
/// Pause between two checks of `--wait`. Each of them commits twice.
const WAIT_EVERY: Duration = Duration::from_millis(250);
/// A test commit and the last check of `--wait` get at least this long, so that members are not blamed for haste.
const CHECK_MIN: Span = Span::secs(1);

/// With `wait`, checks again until all is well or that time is over, and prints the last result.
pub fn run(global: &Global, wait: Option<Span>) -> Result<Exit, CommandError> {
    let mut clock = Clock::default();
    let deadline = wait.map(|wait| clock.now() + wait);
    let (health, lines) = loop {
        let left = deadline.map_or(global.timeout, |deadline| deadline.since(clock.now()).max(CHECK_MIN));
        let (health, lines) = check_once(&Global { timeout: global.timeout.min(left), ..global.clone() })?;
        let is_over = deadline.is_none_or(|deadline| clock.now() >= deadline);
        if is_over || has_only_wrong_ports(&health.members) || lines.iter().all(|line| line.trouble.is_none()) {
            break (health, lines);
        }
        pause(WAIT_EVERY);
    };
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(Value::from_iter(lines.iter().map(Line::to_json))),
        Format::Table | Format::Wide => {
            let rows: Vec<Vec<String>> = lines.iter().map(Line::row).collect();
            let mut text = columns(&["NAME", "ADDRESS", "HEALTH", "TIME"], &rows);
            lines.iter().filter_map(Line::paragraph).for_each(|paragraph| text += &format!("\n{paragraph}\n"));
            data(text.as_bytes())
        }
        Format::Simple => lines.iter().try_for_each(|one| line(one.sentence())),
    }?;
    Ok(if health.commit.is_err() {
        Exit::Unreachable
    } else if lines.iter().any(|line| line.trouble.is_some()) {
        Exit::Unhealthy
    } else {
        Exit::Ok
    })
}

fn check_once(global: &Global) -> Result<(ClusterHealth, Vec<Line>), CommandError> {
    let health = ClusterHealth::check(global)?;
    let mut lines = health.lines();
    let mut clock = Clock::default();
    let deadline = clock.now() + global.timeout;
    let wait = || {
        pause(CATCH_UP_EVERY);
        clock.now() < deadline
    };
    health.await_members(&mut lines, wait, |member| member.ask_again(global));
    Ok((health, lines))
}

/// Whether every address leads to another kind of port, so that waiting does not help.
fn has_only_wrong_ports(members: &[Member]) -> bool {
    members.iter().all(Member::has_wrong_port)
}

/// The reports of all members, and the result of a test commit.
pub struct ClusterHealth {
    pub members: Vec<Member>,
    /// Duration of the commit, or why it failed.
    pub commit: Result<Span, String>,
}

impl ClusterHealth {
    /// Asks all members for their reports and tries a commit, until one succeeds or `--timeout` is over.
    pub fn check(global: &Global) -> Result<Self, CommandError> {
        let mut clock = Clock::default();
        let deadline = clock.now() + global.timeout;
        loop {
            let members = ask_all(global)?;
            // A member that hangs may have used up the time.
            let left = deadline.since(clock.now());
            let commit = commit(&members, left.max(global.timeout.min(CHECK_MIN)));
            if commit.is_ok() && statuses(&members).any(|status| status.leader.is_none()) {
                // The reports are older than the commit, and may be from the last moment of an election.
                return Ok(Self { members: ask_all(global)?, commit });
            }
            if commit.is_ok() || clock.now() >= deadline || has_only_wrong_ports(&members) {
                return Ok(Self { members, commit });
            }
            pause(RETRY_EVERY.min(until(clock.now(), deadline)));
        }
    }

    /// Waits until each healthy member has applied everything that the leader had committed, because an operator may
    /// stop another member next. `wait` pauses, and returns false when the time is over.
    fn await_members(
        &self,
        lines: &mut [Line],
        mut wait: impl FnMut() -> bool,
        mut ask_again: impl FnMut(&Member) -> Member,
    ) {
        let Some(committed) = leader(&self.members).and_then(Member::status).map(|it| it.commit_index) else { return };
        let lags = |member: &Member| member.status().is_some_and(|status| status.applied < committed);
        let healthy = self.members.iter().zip(lines).filter(|(_, line)| line.trouble.is_none());
        let mut lagging: Vec<_> = healthy.filter(|(member, _)| lags(member)).collect();
        while !lagging.is_empty() && wait() {
            lagging.retain_mut(|(member, line)| {
                let again = ask_again(member);
                line.trouble = again.answer.as_ref().err().map(|why| format!("it has stopped answering: {why}"));
                line.trouble.is_none() && lags(&again)
            });
        }
        for (_, line) in lagging {
            line.trouble = Some(format!("it has not caught up with index {committed}; wait, or raise --timeout"));
        }
    }

    fn lines(&self) -> Vec<Line> {
        let findings = diagnose(&self.members);
        let trouble = |position| {
            let mut wrong = findings.iter().filter(|finding| finding.now && finding.member == Some(position));
            wrong.next().map(|finding| format!("{}; {}", finding.what, finding.advice()))
        };
        let members = self.members.iter().enumerate().map(|(position, member)| Line {
            who: member.name(),
            address: Some(member.endpoint.clone()),
            took: member.answer.is_ok().then_some(member.took),
            trouble: trouble(position),
        });
        let cluster = Line {
            who: "cluster".to_owned(),
            address: None,
            took: self.commit.as_ref().ok().copied(),
            trouble: self.commit.as_ref().err().cloned(),
        };
        members.chain([cluster]).collect()
    }
}

fn pause(time: Duration) {
    // No message is ever sent: the channel serves as a timer.
    let (_never, nothing) = channel::<()>();
    let _ = nothing.recv_timeout(time);
}

/// Opens and closes a session at the leader. This changes no data, but both are committed like any write, so a quorum
/// stores them durably. Returns the duration of the first commit.
fn commit(members: &[Member], timeout: Span) -> Result<Span, String> {
    let found = leader(members).and_then(|leader| Some((leader, leader.status()?.cluster?)));
    let Some((leader, cluster)) = found else {
        let all = statuses(members).map(|status| status.members.len()).max().unwrap_or(members.len());
        let answered = statuses(members).count();
        if answered == 0 {
            return Err("no member answers from here, so the state of the cluster is unknown".to_owned());
        }
        return Err(format!("nothing is committed: there is no leader, and {answered} of {all} members answer"));
    };
    let failed = |why: String| format!("nothing is committed: {}, the leader, {why}", leader.name());
    let address = leader.endpoint.as_str();
    let mut clock = Clock::default();
    let begun = clock.now();
    match ask_member(cluster, address, &ClientRequest::new(0, Body::Register), timeout) {
        Ok(ClientResponse::Registered { session, .. }) => {
            let took = clock.now().since(begun);
            // An error does not matter: the session expires.
            let close = ClientRequest::new(0, Body::Close { session });
            let _ = ask_member(cluster, address, &close, timeout.min(Span::secs(1)));
            Ok(took)
        }
        Ok(ClientResponse::Refused { refusal, .. }) => Err(failed(format!("refuses: {refusal}"))),
        Ok(_) => Err(failed("sent an unexpected answer".to_owned())),
        Err(error) => Err(failed(format!("does not answer: {}", std::io::Error::from(error)))),
    }
}

/// The result for one member, or for the cluster.
struct Line {
    who: String,
    address: Option<String>,
    took: Option<Span>,
    trouble: Option<String>,
}

impl Line {
    fn health(&self) -> &'static str {
        if self.trouble.is_none() { "healthy" } else { "unhealthy" }
    }

    fn row(&self) -> Vec<String> {
        let or = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
        let took = self.took.map(format_span);
        vec![self.who.clone(), or(self.address.clone()), self.health().to_owned(), or(took)]
    }

    /// The trouble, to be printed below the table.
    fn paragraph(&self) -> Option<String> {
        self.trouble.as_ref().map(|trouble| format!("{}: {trouble}", self.who))
    }

    fn sentence(&self) -> String {
        let address = self.address.iter().map(|at| format!(" {at}")).collect::<String>();
        let took = self.took.iter().map(|took| format!(" took={}", format_span(*took))).collect::<String>();
        let trouble = self.trouble.iter().map(|trouble| format!(": {trouble}")).collect::<String>();
        format!("{}{address} {}{took}{trouble}", self.who, self.health())
    }

    fn to_json(&self) -> Value {
        json!({
            "who": self.who,
            "address": self.address,
            "healthy": self.trouble.is_none(),
            "took_ns": self.took.map(|took| took.0),
            "why_not": self.trouble,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::sample::{member, silent};
    use iosdb_core::Index;

    #[test]
    fn each_line_names_a_member_and_why_it_is_unhealthy() {
        let members = vec![member(0, |_| ()), silent(1)];
        let health = ClusterHealth { members, commit: Ok(Span::micros(1200)) };
        let lines: Vec<String> = health.lines().iter().map(Line::sentence).collect();
        assert_eq!(lines[0], "n0 127.0.0.1:8080 healthy took=1.0ms");
        assert!(
            lines[1].starts_with("n1 127.0.0.1:8081 unhealthy: it runs, but does not answer from here"),
            "{lines:?}"
        );
        assert_eq!(lines[2], "cluster healthy took=1.2ms");
    }

    #[test]
    fn a_member_is_healthy_only_once_it_has_caught_up() {
        let at = |applied| member(1, |report| report.status.applied = Index(applied));
        let health = ClusterHealth { members: vec![member(0, |_| ()), at(3)], commit: Ok(Span::millis(1)) };
        let trouble = |answers: Vec<Member>| {
            let (mut lines, mut rounds, mut answers) = (health.lines(), 0..answers.len(), answers.into_iter());
            health.await_members(&mut lines, || rounds.next().is_some(), |_| answers.next().unwrap());
            lines.into_iter().find_map(|line| line.trouble)
        };
        assert_eq!(trouble(vec![at(9), at(10)]), None);
        assert!(trouble(vec![at(8), at(9)]).unwrap().starts_with("it has not caught up with index 10"));
        assert!(trouble(vec![at(9), silent(1)]).unwrap().starts_with("it has stopped answering"));
    }

    #[test]
    fn without_a_leader_nothing_is_committed() {
        let why = commit(&[silent(0), member(1, |_| ())], Span::secs(1)).unwrap_err();
        assert_eq!(why, "nothing is committed: there is no leader, and 1 of 2 members answer");
    }

    #[test]
    fn without_an_answer_nothing_is_claimed_about_the_leader() {
        let why = commit(&[silent(0), silent(1)], Span::secs(1)).unwrap_err();
        assert_eq!(why, "no member answers from here, so the state of the cluster is unknown");
    }
}
