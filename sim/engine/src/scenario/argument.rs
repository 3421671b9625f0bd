//! The arguments of faults. A *plan line* is a line of a scenario that schedules a fault. Each argument type reads,
//! prints and checks its part of that line.

use super::{
    MessageKind, Scenario, check,
    fields::Value,
    parse::{Tokens, duration, kind, node, unknown_token},
    plan::Endpoint,
};
use iosdb_core::{Index, Nanos, NodeId};
use std::fmt;

/// An argument of a fault. Arguments follow the fault's name, in the order of the fault's fields.
pub(crate) trait Argument {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String>
    where
        Self: Sized;

    /// Prints the argument after a space, or nothing if it is absent.
    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result;

    /// Validates the argument. `has_trigger` says whether the line waits for a protocol event.
    fn check(&self, _scenario: &Scenario, _has_trigger: bool) -> Result<(), String> {
        Ok(())
    }

    /// The member that the fault applies to, if this argument specifies it.
    fn target(&self) -> Option<Target> {
        None
    }

    /// The time until the fault has ended for the last time, if this argument sets it.
    fn total_duration(&self) -> Nanos {
        let FaultDuration { time, flap } = self.fault_duration().unwrap_or_default();
        let (times, gap) = flap.map_or((1, 0), |flap| (flap.times.into(), flap.gap.0));
        Nanos(time.map_or(0, |time| time.0.saturating_add(gap).saturating_mul(times)))
    }

    /// The duration of the fault, if this argument sets it.
    fn fault_duration(&self) -> Option<FaultDuration> {
        None
    }
}

/// The member that a fault applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The member with this id.
    Node(NodeId),
    /// The leader with the highest view at the time when the plan line runs. If there is no leader, the line has no
    /// effect and does not count as fired.
    Leader,
    /// The running member with the lowest id that does not lead. Like `Leader`, it needs a leader.
    Follower,
    /// The member whose event triggered the line.
    TriggeringMember,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => node.fmt(f),
            Target::Leader => f.write_str("leader"),
            Target::Follower => f.write_str("follower"),
            Target::TriggeringMember => f.write_str("it"),
        }
    }
}

impl Argument for Target {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        match rest.next("a node")? {
            "leader" => Ok(Target::Leader),
            "follower" => Ok(Target::Follower),
            "it" => Ok(Target::TriggeringMember),
            name => node(name).map(Target::Node),
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {self}")
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        match self {
            Target::Node(node) => check::member(scenario, *node),
            Target::TriggeringMember if !has_trigger => {
                Err("\"it\" names the member that had the triggering event, so it needs \"when\" or \"before\"".into())
            }
            Target::TriggeringMember | Target::Leader | Target::Follower => Ok(()),
        }
    }

    fn target(&self) -> Option<Target> {
        Some(*self)
    }
}

/// A member given by its name; `leader` and `it` are not allowed.
impl Argument for NodeId {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        node(rest.next("a node")?)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {self}")
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        check::member(scenario, *self)
    }

    fn target(&self) -> Option<Target> {
        Some(Target::Node(*self))
    }
}

/// An optional second member, such as the receiver of a leadership transfer.
impl Argument for Option<NodeId> {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        rest.peek().is_some().then(|| NodeId::read(rest)).transpose()
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.map_or(Ok(()), |node| node.write(f))
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        self.map_or(Ok(()), |node| Argument::check(&node, scenario, has_trigger))
    }
}

/// A client, written as `cX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientId(pub u8);

impl ClientId {
    /// Parses a client's name; `None` if it is the name of something else.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        name.strip_prefix('c').and_then(|digits| digits.parse().ok()).map(ClientId)
    }
}

impl Argument for ClientId {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let name = rest.next("a client")?;
        Self::parse(name).ok_or_else(|| format!("\"{name}\" is not a client, such as c0"))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " c{}", self.0)
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        check::client(scenario, self.0)
    }
}

/// A length of time, written as `TIME`.
impl Argument for Nanos {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        duration(rest.next("a length of time")?)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {self}")
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::time(*self)
    }
}

/// A kind of message between members.
impl Argument for MessageKind {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        kind(rest.next("a kind of message")?)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {self}")
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::require(!matches!(self, Self::Request | Self::Response), || {
            format!("{self} is not a message between members")
        })
    }
}

/// `index=N`: an optional log index.
impl Argument for Option<Index> {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        match rest.take_key_value() {
            Some(("index", value)) => Ok(Some(Index(Value::read(value)?))),
            Some((key, _)) => Err(unknown_token("key", key, ["index"])),
            None => Ok(None),
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.map_or(Ok(()), |index| write!(f, " index={}", index.0))
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::require(*self != Some(Index::ZERO), || "log indexes are counted from 1".into())
    }
}

/// An argument that is one keyword from a fixed list.
pub(crate) trait Keyword: Copy + PartialEq + 'static {
    /// What the keywords stand for; used in error messages.
    const DESCRIPTION: &'static str;
    const WORDS: &'static [(&'static str, Self)];

    fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, value)| *value == self).expect("every value has a word").0
    }
}

impl<T: Keyword> Argument for T {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let token = rest.next(&format!("a {}", Self::DESCRIPTION))?;
        let found = Self::WORDS.iter().find(|(known, _)| *known == token);
        let names = || Self::WORDS.iter().map(|(name, _)| *name).collect::<Vec<_>>();
        found.map(|(_, value)| *value).ok_or_else(|| unknown_token(Self::DESCRIPTION, token, names()))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}", self.word())
    }
}

/// `a>b ...`: pairs of sender and receiver.
impl Argument for Vec<(Endpoint, Endpoint)> {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut links = Vec::new();
        while links.is_empty() || rest.peek().is_some_and(|token| !token.contains('=')) {
            let link = rest.next("a link, such as n0>n1")?;
            let (from, to) = link.split_once('>').ok_or_else(|| format!("\"{link}\" is not a link, such as n0>n1"))?;
            links.push((Endpoint::parse(from)?, Endpoint::parse(to)?));
        }
        Ok(links)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().try_for_each(|(from, to)| write!(f, " {from}>{to}"))
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        let mut sorted = self.clone();
        sorted.sort_unstable();
        if let Some(duplicate) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("{}>{} is listed twice", duplicate[0].0, duplicate[0].1));
        }
        self.iter().try_for_each(|(from, to)| check::link(scenario, Some(*from), Some(*to)))
    }
}

/// `[for=TIME [times=K gap=TIME]]`: the duration of a fault that ends automatically, and how it repeats. Without `for`
/// the fault lasts until an action ends it (such as `resume` or `heal`), or until the liveness phase at the end of the
/// run heals the node. Without `gap` the pauses between repetitions are as long as the fault.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FaultDuration {
    /// How long each occurrence of the fault lasts; `None` if the fault does not end automatically.
    pub time: Option<Nanos>,
    /// How the fault repeats; `None` if it occurs once.
    pub flap: Option<Flap>,
}

/// The recurrence of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flap {
    /// How many times the fault occurs in total; at least 2.
    pub times: u32,
    /// The pause between two occurrences.
    pub gap: Nanos,
}

impl From<Option<Nanos>> for FaultDuration {
    fn from(time: Option<Nanos>) -> Self {
        Self { time, flap: None }
    }
}

impl Argument for FaultDuration {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut time = None;
        let mut times = None;
        let mut gap = None;
        while let Some((key, value)) = rest.take_key_value() {
            match key {
                "for" => time = Some(duration(value)?),
                "times" => times = Some(Value::read(value)?),
                "gap" => gap = Some(duration(value)?),
                other => return Err(unknown_token("key", other, ["for", "times", "gap"])),
            }
        }
        match (time, times, gap) {
            (_, None, None) => Ok(Self { time, flap: None }),
            (Some(length), Some(times), gap) => {
                Ok(Self { time, flap: Some(Flap { times, gap: gap.unwrap_or(length) }) })
            }
            (None, ..) => Err("times=K needs for=TIME, the duration of each repetition".into()),
            (_, None, Some(_)) => Err("gap=TIME is the pause between repetitions, so it needs times=K".into()),
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.time.write(f)?;
        self.flap.map_or(Ok(()), |Flap { times, gap }| write!(f, " times={times} gap={gap}"))
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        self.time.check(scenario, has_trigger)?;
        let Some(Flap { times, gap }) = self.flap else { return Ok(()) };
        let max = check::REPETITIONS_MAX;
        check::require((2..=max).contains(&times), || format!("times={times} is not within 2 to {max}"))?;
        check::time(gap)?;
        let length = self.time.unwrap_or(Nanos::ZERO);
        check::require(length > Nanos::ZERO && gap > Nanos::ZERO, || {
            "a repeated fault needs for=TIME and gap=TIME above zero".into()
        })
    }

    fn fault_duration(&self) -> Option<FaultDuration> {
        Some(*self)
    }
}

/// `[for=TIME]`: the time until the stopped member is restarted. The fault schedules the restart itself.
impl Argument for Option<Nanos> {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        match rest.take_key_value() {
            Some(("for", value)) => duration(value).map(Some),
            Some((key, _)) => Err(unknown_token("key", key, ["for"])),
            None => Ok(None),
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.map_or(Ok(()), |time| write!(f, " for={time}"))
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        self.map_or(Ok(()), check::time)
    }

    fn total_duration(&self) -> Nanos {
        self.unwrap_or(Nanos::ZERO)
    }
}
