//! Argument types that are specific to one kind of fault.

use crate::scenario::{
    Endpoint, Scenario,
    argument::{Argument, Keyword},
    check,
    fields::{Record, Value},
    parse::{Tokens, duration, node, record, unknown_token},
};
use iosdb_core::{Nanos, NodeId, NodeSet, View};
use std::fmt;

/// What fails in a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashKind {
    /// Only the process dies, so the page cache survives.
    Process,
    /// The whole machine loses power, which may lose unsynced writes.
    PowerLoss,
}

impl CrashKind {
    /// A power loss if `condition` holds, and otherwise a crash of the process.
    pub fn power_loss_if(condition: bool) -> Self {
        if condition { Self::PowerLoss } else { Self::Process }
    }

    pub fn is_power_loss(self) -> bool {
        self == Self::PowerLoss
    }
}

impl Argument for CrashKind {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        match rest.peek().filter(|token| !token.contains('=')) {
            None => Ok(CrashKind::Process),
            Some(_) if rest.take("process") => Ok(CrashKind::Process),
            Some(_) if rest.take("power") => Ok(CrashKind::PowerLoss),
            Some(other) => Err(unknown_token("kind of crash", other, ["process", "power"])),
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_power_loss() { " power" } else { " process" })
    }
}

/// `[files]`: whether a copy consists of the files of a data directory, as opposed to the whole disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopiedFiles(pub bool);

impl Argument for CopiedFiles {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        Ok(Self(rest.take("files")))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 { " files" } else { "" })
    }
}

/// An element of a group in a partition. The roles are resolved to members in the order of the variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum GroupElement {
    Named(Endpoint),
    Leader,
    /// Each mention stands for another follower.
    Follower,
    /// All members that no other element of the partition stands for.
    Rest,
}

impl fmt::Display for GroupElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupElement::Named(end) => end.fmt(f),
            GroupElement::Leader => f.write_str("leader"),
            GroupElement::Follower => f.write_str("follower"),
            GroupElement::Rest => f.write_str("rest"),
        }
    }
}

impl GroupElement {
    fn parse(name: &str) -> Result<Self, String> {
        let role = [GroupElement::Leader, GroupElement::Follower, GroupElement::Rest]
            .into_iter()
            .find(|role| role.to_string() == name);
        role.or(Endpoint::parse(name).ok().map(GroupElement::Named)).ok_or_else(|| {
            format!("\"{name}\" cannot be part of a partition; write for example: leader follower c0 | n3 rest")
        })
    }
}

/// The groups of a partition, written as `a b | c d [oneway]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionGroups {
    /// At least two disjoint groups.
    pub groups: Vec<Vec<GroupElement>>,
    /// If set, messages are lost in one direction only: from a group to the groups that are listed after it.
    pub oneway: bool,
}

impl PartitionGroups {
    pub fn new(groups: Vec<Vec<Endpoint>>, oneway: bool) -> Self {
        Self {
            groups: groups.into_iter().map(|group| group.into_iter().map(GroupElement::Named).collect()).collect(),
            oneway,
        }
    }
}

impl Argument for PartitionGroups {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut groups = vec![Vec::new()];
        let mut oneway = false;
        while let Some(token) = rest.peek().filter(|token| !token.contains('=')) {
            rest.take(token);
            for (position, name) in token.split('|').enumerate() {
                groups.extend((position > 0).then(Vec::new));
                match name {
                    "" => {}
                    "oneway" => oneway = true,
                    name => groups.last_mut().expect("there is always a group").push(GroupElement::parse(name)?),
                }
            }
        }
        Ok(Self { groups, oneway })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, group) in self.groups.iter().enumerate() {
            f.write_str(if position == 0 { "" } else { " |" })?;
            group.iter().try_for_each(|end| write!(f, " {end}"))?;
        }
        f.write_str(if self.oneway { " oneway" } else { "" })
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        let Self { groups, .. } = self;
        check::require(groups.len() >= 2 && groups.iter().all(|group| !group.is_empty()), || {
            "a partition needs at least two groups, as in n0 n1 | n2".into()
        })?;
        let mut ends = groups.concat();
        ends.sort_unstable();
        if let Some(duplicate) = ends.windows(2).find(|pair| pair[0] == pair[1] && pair[0] != GroupElement::Follower) {
            return Err(format!("{} is in two groups", duplicate[0]));
        }
        ends.iter().try_for_each(|end| {
            if let GroupElement::Named(end) = end { check::endpoint(scenario, *end) } else { Ok(()) }
        })
    }
}

/// The component of a node that a fault slows down or throttles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Component {
    Disk,
    Links,
}

impl Keyword for Component {
    const DESCRIPTION: &'static str = "part of a node";
    const WORDS: &'static [(&'static str, Self)] = &[("disk", Component::Disk), ("links", Component::Links)];
}

/// Whether a `full` fault has the keyword `blocked`. With that keyword, the disk accepts no writes at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blocked(pub bool);

impl Argument for Blocked {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        Ok(Self(rest.take("blocked")))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 { " blocked" } else { "" })
    }
}

/// The part of a disk that a `rot` fault corrupts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BitRotPart {
    /// Part of the newest snapshot.
    Snapshot,
    /// The body of a journal record.
    Body,
    /// The id slot of a journal record: the second copy of the record's header.
    Slot,
    /// One of the six slots of the identity file, each of which holds a copy of the disk's identity.
    Identity,
    /// A whole log file that contains records. A misdirected write replaces it by another file.
    Segment,
}

impl Keyword for BitRotPart {
    const DESCRIPTION: &'static str = "part of a journal";
    const WORDS: &'static [(&'static str, Self)] = &[
        ("body", BitRotPart::Body),
        ("slot", BitRotPart::Slot),
        ("identity", BitRotPart::Identity),
        ("snapshot", BitRotPart::Snapshot),
        ("segment", BitRotPart::Segment),
    ];
}

/// The way in which a `rot` fault corrupts data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Corruption {
    /// A single bit is flipped.
    Bit,
    /// The whole part is overwritten with random bytes.
    RandomBytes,
    /// The whole part is overwritten with zeros, like a lost write.
    Zero,
    /// The whole part is overwritten with another part of the same kind, like a misdirected write.
    Misdirected,
    /// The bytes stay unchanged, but cannot be read until they are written again.
    Unreadable,
    /// The whole part goes back to an earlier version of itself.
    OlderVersion,
    /// The file is deleted. This applies to a snapshot or a segment, and only while the member is down.
    Missing,
}

impl Keyword for Corruption {
    const DESCRIPTION: &'static str = "kind of corruption";
    const WORDS: &'static [(&'static str, Self)] = &[
        ("bit", Corruption::Bit),
        ("whole", Corruption::RandomBytes),
        ("zero", Corruption::Zero),
        ("misdirected", Corruption::Misdirected),
        ("unreadable", Corruption::Unreadable),
        ("older", Corruption::OlderVersion),
        ("missing", Corruption::Missing),
    ];
}

/// The drift of a clock (the error of its rate), in parts per million.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ppm(pub i32);

impl Argument for Ppm {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let text = rest.next("a rate error in ppm")?;
        text.parse().map(Ppm).map_err(|_| format!("\"{text}\" is not a whole number of ppm"))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}", self.0)
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        check::skew(scenario, self.0)
    }
}

/// `[-]TIME`: how far a clock jumps, and in which direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockShift {
    pub backward: bool,
    pub distance: Nanos,
}

impl Argument for ClockShift {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let text = rest.next("a length of time, such as 2s or -2s")?;
        let (backward, distance) = text.strip_prefix('-').map_or((false, text), |distance| (true, distance));
        Ok(Self { backward, distance: duration(distance)? })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}{}", if self.backward { "-" } else { "" }, self.distance)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::time(self.distance)
    }
}

/// The round number of a view, like a term number in Raft.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Round(pub u64);

/// The highest round that a scenario may use. Members ignore views with a round above [`View::ROUND_MAX`]. This
/// limit is lower, so that enough rounds remain for the rest of the run.
const ROUND_MAX: u64 = View::ROUND_MAX - (1 << 20);

impl Argument for Round {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let text = rest.next("the round of a view")?;
        text.parse().map(Round).map_err(|_| format!("\"{text}\" is not the round of a view"))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}", self.0)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::require(self.0 <= ROUND_MAX, || format!("round {} is above {ROUND_MAX}", self.0))
    }
}

/// `writes=N value=BYTES over=TIME`: `N` writes with values of `BYTES` bytes, spread evenly over `TIME`. If `TIME` is
/// zero, they start all at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Writes {
    pub writes: u32,
    pub value: u32,
    pub over: Nanos,
}

impl Default for Writes {
    fn default() -> Self {
        Self { writes: 1, value: 8192, over: Nanos::ZERO }
    }
}

impl Argument for Writes {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut writes = Self::default();
        record(&mut writes, rest).map(|()| writes)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings().iter().try_for_each(|setting| write!(f, " {setting}"))
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        let Self { writes, value, over } = *self;
        let max = check::KEYS_MAX;
        check::require(scenario.cluster.clients > 0, || "a load needs at least one client".into())?;
        check::require((1..=max).contains(&writes), || format!("writes={writes} is not within 1 to {max}"))?;
        check::require(value <= max, || format!("value={value} is above {max}"))?;
        check::time(over)
    }
}

/// Bytes per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate(pub u64);

impl Argument for Rate {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        Value::read(rest.next("a number of bytes per second")?).map(Rate)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}", self.0)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::require(self.0 > 0, || "a rate must be above zero".into())?;
        check::rate(self.0)
    }
}

/// `n0 n2 ...`: a list of at least one node.
impl Argument for NodeSet {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut nodes = NodeSet::only(NodeId::read(rest)?);
        while rest.peek().is_some_and(|token| node(token).is_ok()) {
            nodes.insert(NodeId::read(rest)?);
        }
        Ok(nodes)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().try_for_each(|node| node.write(f))
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        self.iter().try_for_each(|node| check::member(scenario, node))
    }
}
