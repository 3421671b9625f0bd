//! Assertions: what a request must return, and which member must lead. `world/script/` evaluates them.

use super::{
    Action, Scenario,
    argument::Argument,
    check,
    parse::{Tokens, duration, node, unknown_token},
    tokens::{format_token, has_client_quotes, quote},
};
use iosdb_checker::history::{CommandReply, Outcome};
use iosdb_core::{Nanos, NodeId, NodeSet};
use iosdb_store::{Keys, List, Operation, OperationReply, Part, Range, Reply, text::format_reply};
use std::fmt;

/// `expect RESULT [within=TIME]` after a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expectation {
    pub result: Expected,
    pub within: Option<Nanos>,
}

/// The result that an assertion expects of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    Ok,
    /// The request is not acknowledged: it is not done, has an unknown outcome, or is still pending.
    Fail,
    NotDone,
    Unknown,
    Missing,
    /// Either the complete text that the client prints, or the short result of the request's last command.
    Value(Vec<u8>),
}

/// The actual result of a request.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The most specific [`Expected`] value that describes the result of the last command.
    pub result: Expected,
    /// The text that the client prints, with ` | ` between lines.
    pub text: Vec<u8>,
    /// Whether the request is acknowledged, and its conditions have held.
    pub is_ok: bool,
}

const KEYWORDS: [(&str, Expected); 5] = [
    ("ok", Expected::Ok),
    ("fail", Expected::Fail),
    ("not-done", Expected::NotDone),
    ("unknown", Expected::Unknown),
    ("missing", Expected::Missing),
];

fn read_within(rest: &mut Tokens<'_>) -> Result<Option<Nanos>, String> {
    match rest.take_key_value() {
        Some(("within", time)) => duration(time).and_then(|time| check::time(time).map(|()| Some(time))),
        Some((key, _)) => Err(unknown_token("key", key, ["within"])),
        None if rest.take("within") => Err("a time limit is written as within=1s".into()),
        None => Ok(None),
    }
}

impl Expectation {
    /// Returns `None` if no assertion follows.
    pub(super) fn read(rest: &mut Tokens<'_>) -> Result<Option<Self>, String> {
        let has_limit = |rest: &Tokens<'_>| rest.peek().is_some_and(|token| token.starts_with("within="));
        if !rest.take("expect") && !has_limit(rest) {
            return Ok(None);
        }
        let result = match KEYWORDS.into_iter().find(|(keyword, _)| rest.take(keyword)) {
            Some((_, result)) => result,
            None if has_limit(rest) => Expected::Ok,
            None => Expected::Value(rest.next_token("a value, ok or fail")?.bytes.clone()),
        };
        let within = read_within(rest)?;
        check::require(within.is_some() || rest.is_at_end(), || {
            "expect takes one word; put a value with spaces in quotes".into()
        })?;
        Ok(Some(Self { result, within }))
    }

    /// Rejects an expected result that the request can never have.
    pub(super) fn check(&self, action: &Action) -> Result<(), String> {
        check::require(self.within != Some(Nanos::ZERO), || "within=0s leaves no time for a reply".into())?;
        let last = match action {
            Action::Client { command, .. } => command.last_operation(),
            Action::Call { .. } if self.result != Expected::Missing => return Ok(()),
            _ => None,
        };
        let value = match &self.result {
            Expected::Value(value) => str::from_utf8(value).unwrap_or_default(),
            Expected::Missing => "",
            _ => return Ok(()),
        };
        let (is_possible, values) = match last {
            None => (false, ""),
            Some(_) if action.watch().is_some() => (self.result != Expected::Missing, "its events, their number, "),
            Some(Operation::Range(Range { keys: Keys::One(_), part: Part::Entries, .. })) => return Ok(()),
            Some(_) if value.contains("; ") || value.starts_with("error: ") => return Ok(()),
            Some(Operation::Put(_) | Operation::Revoke { .. } | Operation::Compact { .. }) => (value == "OK", ""),
            Some(Operation::If { .. } | Operation::Range(Range { keys: Keys::One(_), .. })) => {
                (value.parse::<bool>().is_ok(), "true, false, ")
            }
            Some(Operation::Increment { .. } | Operation::Range(Range { part: Part::Count, .. })) => {
                (value.parse::<i64>().is_ok(), "a number, ")
            }
            Some(_) => (self.result != Expected::Missing, "its answer, "),
        };
        check::require(is_possible, || format!("this request can expect {values}ok, fail, not-done or unknown"))
    }
}

impl Action {
    pub(super) fn is_assertion(&self) -> bool {
        self.expectation().is_some() || matches!(self, Action::ExpectLeader(_))
    }

    /// Whether this is an assertion that is false in a cluster to which nothing happens.
    pub(crate) fn expects_disruption(&self) -> bool {
        match self {
            Action::ExpectLeader(assertion) => matches!(
                assertion.leaders.expected,
                ExpectedLeader::None | ExpectedLeader::New | ExpectedLeader::OneOf(_)
            ),
            _ => self.expectation().is_some_and(|expectation| {
                matches!(expectation.result, Expected::Fail | Expected::NotDone | Expected::Unknown)
            }),
        }
    }
}

impl Expected {
    pub(crate) fn value(value: impl fmt::Display) -> Self {
        Expected::Value(value.to_string().into_bytes())
    }

    fn of_command_reply(reply: &CommandReply) -> Self {
        match reply {
            CommandReply::Value { value, .. } => Expected::Value(value.0.to_vec()),
            CommandReply::Missing => Expected::Missing,
            CommandReply::Exists { there: is_true, .. } | CommandReply::Deleted { found: is_true } => {
                Self::value(is_true)
            }
            CommandReply::Swapped { .. } => Self::value(true),
            CommandReply::NotSwapped { .. } => Self::value(false),
            CommandReply::Error(_) => Expected::NotDone,
            _ => Expected::Ok,
        }
    }

    fn of_reply(operation: Operation<'_>, reply: &OperationReply<'_>) -> Self {
        match (operation, reply) {
            (Operation::Range(Range { keys: Keys::One(_), part: Part::Entries, .. }), OperationReply::Found(found)) => {
                let without_value = if found.more { Expected::Ok } else { Expected::Missing };
                found.first().map_or(without_value, |pair| Expected::Value(pair.value.into()))
            }
            (Operation::Range(Range { keys, .. }), OperationReply::Found(found))
            | (Operation::Delete { keys, .. }, OperationReply::Deleted(found)) => match keys {
                Keys::One(_) => Self::value(found.count > 0),
                _ => Self::value(found.count),
            },
            (_, OperationReply::Number(number)) => Self::value(number),
            (_, OperationReply::Branch { succeeded, .. }) => Self::value(succeeded),
            (_, OperationReply::Leases { leases, .. }) => Self::value(leases.items().count()),
            _ => Expected::Ok,
        }
    }

    /// Whether the observed result meets this expectation. `observed` is `None` if the request has not completed in
    /// time.
    pub(crate) fn holds(&self, observed: Option<&Observed>) -> bool {
        let Some(observed) = observed else { return *self == Expected::Fail };
        let has_failed = matches!(observed.result, Expected::NotDone | Expected::Unknown);
        match self {
            Expected::Fail => has_failed,
            Expected::Ok => observed.is_ok,
            // A request without a reply has an empty text too, which must not match an expected empty value.
            Expected::Value(value) if *value == observed.text => !has_failed || !value.is_empty(),
            _ => *self == observed.result,
        }
    }
}

impl From<Expected> for Observed {
    fn from(result: Expected) -> Self {
        let text = match &result {
            Expected::Value(value) => value.clone(),
            Expected::Ok => b"OK".into(),
            Expected::Missing => b"key not found".into(),
            Expected::Fail | Expected::NotDone | Expected::Unknown => Vec::new(),
        };
        Self { is_ok: matches!(result, Expected::Value(_) | Expected::Ok | Expected::Missing), result, text }
    }
}

impl Observed {
    /// The result of an operation in the history. The operation may have been an etcd call, for which the store's
    /// encoded reply is not available.
    pub(crate) fn of_history(outcome: &Outcome) -> Self {
        let replies = match outcome {
            Outcome::NotDone => return Expected::NotDone.into(),
            Outcome::Unknown => return Expected::Unknown.into(),
            Outcome::Done { answers: replies, .. } => replies,
        };
        let printed = |reply: &CommandReply| match reply {
            CommandReply::Deleted { .. } => b"OK".into(),
            CommandReply::Error(reason) => format!("error: {reason}").into(),
            _ => Self::from(Expected::of_command_reply(reply)).text,
        };
        Self {
            result: replies.last().map_or(Expected::Ok, Expected::of_command_reply),
            text: replies.iter().map(printed).collect::<Vec<_>>().join(&b"; "[..]),
            is_ok: !replies
                .iter()
                .any(|reply| matches!(reply, CommandReply::NotSwapped { .. } | CommandReply::Error(_))),
        }
    }

    pub(crate) fn of_reply(request: &[u8], reply: &[u8]) -> Self {
        let (Ok(text) | Err(text)) = format_reply(request, reply);
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let text = lines.collect::<Vec<_>>().join(&b" | "[..]);
        let replies = match Reply::decode(reply) {
            Ok(Reply::Outcomes(replies)) => replies,
            Ok(Reply::Rejected(_)) => return Self { text, ..Expected::NotDone.into() },
            Ok(Reply::Summary(_)) | Err(_) => return Self { text, ..Expected::Unknown.into() },
        };
        let is_ok = replies.iter().all(all_conditions_held);
        let result = match List::new(request).items().zip(&replies).last() {
            // A refresh of an expired lease counts as not done, because the store rejects every other use of such a
            // lease.
            Some((Operation::Refresh { .. }, _)) if !is_ok && replies.len() == 1 => Expected::NotDone,
            last => last.map_or(Expected::Ok, |(operation, reply)| Expected::of_reply(operation, reply)),
        };
        Self { result, text, is_ok }
    }
}

/// Whether all conditions have held, at any depth, and all refreshed leases exist.
fn all_conditions_held(reply: &OperationReply<'_>) -> bool {
    match reply {
        OperationReply::Branch { succeeded, outcomes } => *succeeded && outcomes.iter().all(all_conditions_held),
        OperationReply::Refreshed(ttls) => ttls.items().all(|ttl| ttl > Nanos::ZERO),
        _ => true,
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = match &self.result {
            Expected::Value(value) if KEYWORDS.iter().any(|(keyword, _)| keyword.as_bytes() == value) => quote(value),
            Expected::Value(value) if has_client_quotes(value) => quote(value),
            Expected::Value(value) => format_token(value),
            other => KEYWORDS.iter().find(|(_, result)| result == other).expect("the others are keywords").0.into(),
        };
        write!(f, "expect {token}")?;
        self.within.map_or(Ok(()), |time| write!(f, " within={time}"))
    }
}

/// `WHO [within=TIME]` after `expect leader`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderExpectation {
    expected: ExpectedLeader,
    pub within: Option<Nanos>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpectedLeader {
    Any,
    None,
    New,
    Unchanged,
    OneOf(NodeSet),
}

const ROLES: [(&str, ExpectedLeader); 4] = [
    ("any", ExpectedLeader::Any),
    ("none", ExpectedLeader::None),
    ("new", ExpectedLeader::New),
    ("same", ExpectedLeader::Unchanged),
];

impl LeaderExpectation {
    /// Whether the current `leader` meets this expectation. `earlier` is the member that led when a fault last targeted
    /// `leader` or `follower`.
    pub(crate) fn holds(self, leader: Option<NodeId>, earlier: Option<NodeId>) -> bool {
        let Some(leader) = leader else { return self.expected == ExpectedLeader::None };
        match self.expected {
            ExpectedLeader::Any => true,
            ExpectedLeader::None => false,
            ExpectedLeader::New => earlier.is_some_and(|earlier| earlier != leader),
            ExpectedLeader::Unchanged => earlier == Some(leader),
            ExpectedLeader::OneOf(nodes) => nodes.contains(leader),
        }
    }
}

impl Argument for LeaderExpectation {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let role = ROLES.into_iter().find(|(keyword, _)| rest.take(keyword));
        let expected = match (role, rest.peek().filter(|token| !token.starts_with("within"))) {
            (Some((_, expected)), _) => expected,
            (None, None) => ExpectedLeader::Any,
            (None, Some(token)) if node(token).is_ok() => ExpectedLeader::OneOf(NodeSet::read(rest)?),
            (None, Some(token)) => return Err(unknown_token("leader", token, ["any", "none", "new", "same", "n0"])),
        };
        Ok(Self { expected, within: read_within(rest)? })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.expected {
            ExpectedLeader::OneOf(nodes) => nodes.write(f)?,
            expected => {
                write!(f, " {}", ROLES.iter().find(|role| role.1 == expected).expect("the others are roles").0)?
            }
        }
        self.within.map_or(Ok(()), |time| write!(f, " within={time}"))
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        match self.expected {
            ExpectedLeader::OneOf(nodes) => nodes.check(scenario, has_trigger),
            ExpectedLeader::New | ExpectedLeader::Unchanged => {
                check::require(scenario.plan.iter().any(|line| line.action.targets_by_role()), || {
                    "\"new\" and \"same\" need an earlier fault of \"leader\" or \"follower\" to compare with".into()
                })
            }
            ExpectedLeader::Any | ExpectedLeader::None => Ok(()),
        }
    }
}
