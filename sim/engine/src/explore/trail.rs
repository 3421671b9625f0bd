//! A *trail* is a list of steps that leads from a bootstrapped cluster to one explored state. Its text form is:
//!
//! ```text
//! ios-exploration 1
//! # This is a comment.
//! expect violation agreement
//! cluster nodes=3
//! crashes 1
//! reads 1
//! stand 1.n0
//! deliver n0>n1 Prepare view=1.n0 index=1
//! sync n1
//! crash n1 variant=2
//! write n0
//! read n1
//! ```
//! `stand` makes a member campaign for a view. `deliver` identifies a message in the same way as `set drop` in a
//! scenario. If a `deliver` line ends with `late`, the receiver's process is paused before the message arrives, for so
//! long that its timeouts pass.

use crate::scenario::{Delivery, Endpoint, Override, Scenario, event::Subject, parse};
use iosdb_core::{Index, NodeId, View};
use std::{fmt, str::FromStr};

const HEADER: &str = "ios-exploration 1";

/// Whether a text is a trail rather than a scenario.
pub fn is_trail(text: &str) -> bool {
    text.lines().next().is_some_and(|line| line.trim_end() == HEADER)
}

/// One step of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// The election timer of the view's node fires, and its pre-vote succeeds.
    Campaign(View),
    /// A client sends a write to a member.
    Write(NodeId),
    /// A client sends a linearizable read to a member.
    Read(NodeId),
    /// A member's disk completes its operations.
    Sync(NodeId),
    /// A member loses power and starts again. `variant` selects which pending disk operations complete before the
    /// crash.
    Crash { node: NodeId, variant: usize },
    /// A message arrives: the `nth` one sent with this sender, receiver and subject. With `late`, the receiver's
    /// process is first paused for so long that its timeouts pass.
    Deliver { from: NodeId, to: NodeId, subject: Subject, nth: u32, late: bool },
}

/// A sequence of steps with its cluster settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trail {
    /// Only the cluster settings and the expectation of this scenario are used.
    pub scenario: Scenario,
    /// The number of crashes allowed. After the last crash, disk operations complete immediately.
    pub crashes: u8,
    /// The number of reads allowed. If it is 0, answers to heartbeats are left out of the search.
    pub reads: u8,
    pub steps: Vec<Step>,
}

impl fmt::Display for Trail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        let scenario = Scenario {
            cluster: self.scenario.cluster.clone(),
            expect: self.scenario.expect.clone(),
            ..Scenario::default()
        };
        for line in
            scenario.to_string().lines().filter(|line| line.starts_with("expect") || line.starts_with("cluster"))
        {
            writeln!(f, "{line}")?;
        }
        for (name, count) in [("crashes", self.crashes), ("reads", self.reads)] {
            if count > 0 {
                writeln!(f, "{name} {count}")?;
            }
        }
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Campaign(view) => write!(f, "stand {view}"),
            Step::Write(node) => write!(f, "write {node}"),
            Step::Read(node) => write!(f, "read {node}"),
            Step::Sync(node) => write!(f, "sync {node}"),
            Step::Crash { node, variant } => write!(f, "crash {node} variant={variant}"),
            Step::Deliver { from, to, subject, nth, late } => {
                let selector = Override::Message {
                    from: Some(Endpoint::Node(*from)),
                    to: Some(Endpoint::Node(*to)),
                    kind: Some(subject.kind),
                    view: subject.view,
                    index: subject.index.map(|index| index.0),
                    nth: Some(*nth).filter(|nth| *nth > 1),
                    effect: Delivery::Drop,
                };
                let late = if *late { " late" } else { "" };
                write!(f, "{}{late}", selector.to_string().replacen("set drop", "deliver", 1))
            }
        }
    }
}

impl FromStr for Trail {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut trail = Trail { scenario: Scenario::default(), crashes: 0, reads: 0, steps: Vec::new() };
        let mut settings = String::new();
        for (number, line) in text.lines().enumerate().skip(1) {
            let line = line.split('#').next().unwrap_or_default().trim();
            let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
            let parsed = match name {
                "" => Ok(()),
                "expect" | "cluster" => {
                    settings.push_str(line);
                    settings.push('\n');
                    Ok(())
                }
                "crashes" => {
                    rest.parse().map(|crashes| trail.crashes = crashes).map_err(|_| "expected a number".to_string())
                }
                "reads" => rest.parse().map(|reads| trail.reads = reads).map_err(|_| "expected a number".to_string()),
                _ => parse_step(name, rest).map(|step| trail.steps.push(step)),
            };
            parsed.map_err(|error| format!("line {}: {error}", number + 1))?;
        }
        trail.scenario = parse_scenario_lines(&settings)?;
        Ok(trail)
    }
}

/// Parses lines of a scenario.
pub fn parse_scenario_lines(lines: &str) -> Result<Scenario, String> {
    format!("ios-scenario 1\n{lines}\n").parse().map_err(|error: crate::scenario::ParseError| error.message)
}

fn parse_step(name: &str, rest: &str) -> Result<Step, String> {
    let node = |text: &str| {
        let id = text.strip_prefix('n').and_then(|id| id.parse().ok());
        id.map(NodeId).ok_or_else(|| format!("\"{text}\" is not a member, such as n0"))
    };
    match name {
        "stand" => match parse::view(rest)? {
            view if view.round_in_epoch() == 0 => Err("rounds are counted from 1".into()),
            view => Ok(Step::Campaign(view)),
        },
        "write" => node(rest).map(Step::Write),
        "read" => node(rest).map(Step::Read),
        "sync" => node(rest).map(Step::Sync),
        "crash" => {
            let (member, variant) = rest.split_once(" variant=").unwrap_or((rest, "0"));
            let variant = variant.parse().map_err(|_| format!("\"{variant}\" is not a number"))?;
            Ok(Step::Crash { node: node(member)?, variant })
        }
        "deliver" => {
            let (selector, late) = rest.strip_suffix(" late").map_or((rest, false), |selector| (selector, true));
            match parse_scenario_lines(&format!("set drop {selector}"))?.overrides.pop() {
                Some(Override::Message {
                    from: Some(Endpoint::Node(from)),
                    to: Some(Endpoint::Node(to)),
                    kind: Some(kind),
                    view,
                    index,
                    nth,
                    ..
                }) => {
                    let subject = Subject { kind, view, index: index.map(Index) };
                    Ok(Step::Deliver { from, to, subject, nth: nth.unwrap_or(1), late })
                }
                _ => Err("expected a message between members, such as n0>n1 Prepare".into()),
            }
        }
        _ => Err(format!("\"{name}\" is not a step; the steps are stand, write, read, sync, crash and deliver")),
    }
}
