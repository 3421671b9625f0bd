//! Assertions: what a request must return, and who must lead. `world/script/` waits for them.

use super::{
    Action, Scenario,
    argument::Argument,
    check,
    parse::{Tokens, duration, node, unknown_token},
    tokens::{has_client_quotes, quote, token_of},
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

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    Ok,
    /// Not acknowledged: not done, unknown, or still pending.
    Fail,
    NotDone,
    Unknown,
    Missing,
    /// All that the client prints, or the short result of the last command.
    Value(Vec<u8>),
}

/// How a request has ended.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The most exact result of the last command.
    pub result: Expected,
    /// What the client prints, with ` | ` between lines.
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
    match rest.pair() {
        Some(("within", time)) => duration(time).and_then(|time| check::time(time).map(|()| Some(time))),
        Some((key, _)) => Err(unknown_token("key", key, ["within"])),
        None if rest.take("within") => Err("a time limit is written as within=1s".into()),
        None => Ok(None),
    }
}

impl Expectation {
    /// Returns `None` if no assertion follows.
    pub(super) fn read(rest: &mut Tokens<'_>) -> Result<Option<Self>, String> {
        let has_limit = |rest: &Tokens<'_>| rest.peek().is_some_and(|word| word.starts_with("within="));
        if !rest.take("expect") && !has_limit(rest) {
            return Ok(None);
        }
        let result = match KEYWORDS.into_iter().find(|(word, _)| rest.take(word)) {
            Some((_, result)) => result,
            None if has_limit(rest) => Expected::Ok,
            None => Expected::Value(rest.word("a value, ok or fail")?.bytes.clone()),
        };
        let within = read_within(rest)?;
        check::require(within.is_some() || rest.is_at_end(), || {
            "expect takes one word; quote an answer with spaces".into()
        })?;
        Ok(Some(Self { result, within }))
    }

    /// Refuses a result that the request can never have.
    pub(super) fn check(&self, action: &Action) -> Result<(), String> {
        check::require(self.within != Some(Nanos::ZERO), || "within=0s leaves no time for an answer".into())?;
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
            Action::ExpectLeader(it) => matches!(it.leaders.who, Who::None | Who::New | Who::OneOf(_)),
            _ => self
                .expectation()
                .is_some_and(|it| matches!(it.result, Expected::Fail | Expected::NotDone | Expected::Unknown)),
        }
    }
}

impl Expected {
    pub(crate) fn value(value: impl fmt::Display) -> Self {
        Expected::Value(value.to_string().into_bytes())
    }

    fn of_response(answer: &CommandReply) -> Self {
        match answer {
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

    /// `observed` is `None` if the request has not ended in time.
    pub(crate) fn holds(&self, observed: Option<&Observed>) -> bool {
        let Some(observed) = observed else { return *self == Expected::Fail };
        let has_failed = matches!(observed.result, Expected::NotDone | Expected::Unknown);
        match self {
            Expected::Fail => has_failed,
            Expected::Ok => observed.is_ok,
            // Without an answer, the text is empty too.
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
    /// For an operation of the history. It may have been a call of etcd, which has no reply of the store.
    pub(crate) fn of_history(outcome: &Outcome) -> Self {
        let answers = match outcome {
            Outcome::NotDone => return Expected::NotDone.into(),
            Outcome::Unknown => return Expected::Unknown.into(),
            Outcome::Done { answers, .. } => answers,
        };
        let printed = |answer: &CommandReply| match answer {
            CommandReply::Deleted { .. } => b"OK".into(),
            CommandReply::Error(why) => format!("error: {why}").into(),
            _ => Self::from(Expected::of_response(answer)).text,
        };
        Self {
            result: answers.last().map_or(Expected::Ok, Expected::of_response),
            text: answers.iter().map(printed).collect::<Vec<_>>().join(&b"; "[..]),
            is_ok: !answers
                .iter()
                .any(|answer| matches!(answer, CommandReply::NotSwapped { .. } | CommandReply::Error(_))),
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
        let is_ok = replies.iter().all(has_held);
        let result = match List::new(request).items().zip(&replies).last() {
            // The store refuses every other use of a lease that has ended.
            Some((Operation::Refresh { .. }, _)) if !is_ok && replies.len() == 1 => Expected::NotDone,
            last => last.map_or(Expected::Ok, |(operation, reply)| Expected::of_reply(operation, reply)),
        };
        Self { result, text, is_ok }
    }
}

/// Whether all conditions have held, at any depth, and all refreshed leases exist.
fn has_held(reply: &OperationReply<'_>) -> bool {
    match reply {
        OperationReply::Branch { succeeded, outcomes } => *succeeded && outcomes.iter().all(has_held),
        OperationReply::Refreshed(ttls) => ttls.items().all(|ttl| ttl > Nanos::ZERO),
        _ => true,
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match &self.result {
            Expected::Value(value) if KEYWORDS.iter().any(|(word, _)| word.as_bytes() == value) => quote(value),
            Expected::Value(value) if has_client_quotes(value) => quote(value),
            Expected::Value(value) => token_of(value),
            other => KEYWORDS.iter().find(|(_, result)| result == other).expect("the others are keywords").0.into(),
        };
        write!(f, "expect {word}")?;
        self.within.map_or(Ok(()), |time| write!(f, " within={time}"))
    }
}

/// `WHO [within=TIME]` after `expect leader`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leaders {
    who: Who,
    pub within: Option<Nanos>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Who {
    Any,
    None,
    New,
    Same,
    OneOf(NodeSet),
}

const ROLES: [(&str, Who); 4] = [("any", Who::Any), ("none", Who::None), ("new", Who::New), ("same", Who::Same)];

impl Leaders {
    /// `earlier` led when a fault last named a role.
    pub(crate) fn holds(self, leader: Option<NodeId>, earlier: Option<NodeId>) -> bool {
        let Some(leader) = leader else { return self.who == Who::None };
        match self.who {
            Who::Any => true,
            Who::None => false,
            Who::New => earlier.is_some_and(|earlier| earlier != leader),
            Who::Same => earlier == Some(leader),
            Who::OneOf(nodes) => nodes.contains(leader),
        }
    }
}

impl Argument for Leaders {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let role = ROLES.into_iter().find(|(word, _)| rest.take(word));
        let who = match (role, rest.peek().filter(|word| !word.starts_with("within"))) {
            (Some((_, who)), _) => who,
            (None, None) => Who::Any,
            (None, Some(word)) if node(word).is_ok() => Who::OneOf(NodeSet::read(rest)?),
            (None, Some(word)) => return Err(unknown_token("leader", word, ["any", "none", "new", "same", "n0"])),
        };
        Ok(Self { who, within: read_within(rest)? })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.who {
            Who::OneOf(nodes) => nodes.write(f)?,
            who => write!(f, " {}", ROLES.iter().find(|role| role.1 == who).expect("the others are roles").0)?,
        }
        self.within.map_or(Ok(()), |time| write!(f, " within={time}"))
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        match self.who {
            Who::OneOf(nodes) => nodes.check(scenario, has_trigger),
            Who::New | Who::Same => check::require(scenario.plan.iter().any(|line| line.action.names_role()), || {
                "\"new\" and \"same\" need an earlier fault of \"leader\" or \"follower\" to compare with".into()
            }),
            Who::Any | Who::None => Ok(()),
        }
    }
}
