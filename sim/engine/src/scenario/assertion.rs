//! Assertions: what a request must return, and who must lead. `world/script.rs` waits for them.

use super::{
    Action, Scenario, Verb,
    argument::Argument,
    check,
    parse::{Words, node, span, unknown_word},
    words::word_of,
};
use iosdb_checker::history::{Answer, Outcome};
use iosdb_core::{NodeId, NodeSet, Span};
use std::fmt;

/// `expect RESULT [within=TIME]` after a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expectation {
    pub result: Expected,
    pub within: Option<Span>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    Ok,
    /// Not acknowledged: not done, unknown, or still pending.
    Fail,
    NotDone,
    Unknown,
    Missing,
    /// What the last verb returns.
    Value(Vec<u8>),
}

const KEYWORDS: [(&str, Expected); 5] = [
    ("ok", Expected::Ok),
    ("fail", Expected::Fail),
    ("not-done", Expected::NotDone),
    ("unknown", Expected::Unknown),
    ("missing", Expected::Missing),
];

fn read_within(rest: &mut Words<'_>) -> Result<Option<Span>, String> {
    match rest.pair() {
        Some(("within", time)) => span(time).and_then(|time| check::time(time).map(|()| Some(time))),
        Some((key, _)) => Err(unknown_word("key", key, ["within"])),
        None if rest.take("within") => Err("a time limit is written as within=1s".into()),
        None => Ok(None),
    }
}

impl Expectation {
    /// Returns `None` if no assertion follows.
    pub(super) fn read(rest: &mut Words<'_>) -> Result<Option<Self>, String> {
        let has_limit = |rest: &Words<'_>| rest.peek().is_some_and(|word| word.starts_with("within="));
        if !rest.take("expect") && !has_limit(rest) {
            return Ok(None);
        }
        let result = match KEYWORDS.into_iter().find(|(word, _)| rest.take(word)) {
            Some((_, result)) => result,
            None if has_limit(rest) => Expected::Ok,
            None => Expected::Value(rest.word("a value, ok or fail")?.bytes.clone()),
        };
        Ok(Some(Self { result, within: read_within(rest)? }))
    }

    /// Refuses a result that the request can never have.
    pub(super) fn check(&self, action: &Action) -> Result<(), String> {
        check::require(self.within != Some(Span::ZERO), || "within=0s leaves no time for an answer".into())?;
        let verb = match action {
            Action::Client { operation, .. } => operation.verbs.last(),
            Action::Call { .. } if self.result != Expected::Missing => return Ok(()),
            _ => None,
        };
        let value = match &self.result {
            Expected::Value(value) => str::from_utf8(value).unwrap_or_default(),
            Expected::Missing => "",
            _ => return Ok(()),
        };
        let (is_possible, values) = match verb {
            Some(Verb::Get(_)) => return Ok(()),
            None | Some(Verb::Put(..)) => (false, ""),
            Some(Verb::Count | Verb::List { .. }) => (value.parse::<u64>().is_ok(), "a number, "),
            Some(_) => (value.parse::<bool>().is_ok(), "true, false, "),
        };
        check::require(is_possible, || format!("this request can expect {values}ok, fail, not-done or unknown"))
    }
}

impl Action {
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
    /// The most exact result that an outcome has.
    pub(crate) fn of(outcome: &Outcome) -> Self {
        let text = |value: &dyn fmt::Display| Expected::Value(value.to_string().into_bytes());
        match outcome {
            Outcome::NotDone => Expected::NotDone,
            Outcome::Unknown => Expected::Unknown,
            Outcome::Done { answers, .. } => match answers.last() {
                Some(Answer::Value { value, .. }) => Expected::Value(value.0.to_vec()),
                Some(Answer::Missing) => Expected::Missing,
                Some(Answer::Exists { there: is_true, .. } | Answer::Deleted { found: is_true }) => text(is_true),
                Some(Answer::Swapped { .. }) => text(&true),
                Some(Answer::NotSwapped { .. }) => text(&false),
                Some(Answer::Count(count)) => text(count),
                Some(Answer::List { pairs, .. }) => text(&pairs.len()),
                Some(Answer::Error(_)) => Expected::NotDone,
                Some(Answer::Written { .. } | Answer::Omitted | Answer::Unrecorded) | None => Expected::Ok,
            },
        }
    }

    /// `outcome` is `None` if the request has not ended in time.
    pub(crate) fn holds(&self, outcome: Option<&Outcome>) -> bool {
        let Some(outcome) = outcome else { return *self == Expected::Fail };
        let actual = Self::of(outcome);
        let has_failed = matches!(actual, Expected::NotDone | Expected::Unknown);
        match (self, outcome) {
            (Expected::Fail, _) => has_failed,
            (Expected::Ok, Outcome::Done { answers, .. }) => {
                !has_failed && !answers.iter().any(|answer| matches!(answer, Answer::NotSwapped { .. }))
            }
            _ => *self == actual,
        }
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match &self.result {
            Expected::Value(value) if KEYWORDS.iter().any(|(word, _)| word.as_bytes() == value) => {
                format!("\"{}\"", word_of(value))
            }
            Expected::Value(value) => word_of(value),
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
    pub within: Option<Span>,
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
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        let role = ROLES.into_iter().find(|(word, _)| rest.take(word));
        let who = match (role, rest.peek().filter(|word| !word.starts_with("within"))) {
            (Some((_, who)), _) => who,
            (None, None) => Who::Any,
            (None, Some(word)) if node(word).is_ok() => Who::OneOf(NodeSet::read(rest)?),
            (None, Some(word)) => return Err(unknown_word("leader", word, ["any", "none", "new", "same", "n0"])),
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
