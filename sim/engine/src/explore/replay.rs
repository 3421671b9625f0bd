//! Replays a [`Trail`], a recorded path of the exhaustive search. The replay takes one step at a time, with the same
//! members and oracles as the search.

use super::{
    member::{Environment, Event, ExploredMember, Finding},
    oracles,
    program::Program,
    search::{Choice, Search},
    setup::{InitialCluster, Setup, position},
    tables::Message,
    trail::{Step, Trail},
};
use crate::{
    oracle::Violation,
    scenario::{Endpoint, Expect, Scenario, event::Subject},
    world::trace_event::{Loss, MessageId, TraceEvent},
};
use iosdb_core::{NodeId, Time};

/// The time between two steps in a trace.
const STEP_NANOS: u64 = 1_000_000;

/// A cluster during the replay of a trail.
pub struct Replay {
    members: Vec<ExploredMember>,
    env: Environment,
    /// The maximum number of crashes in the trail.
    crashes_max: u8,
    /// All messages, in the order in which they were first sent, each with the number of deliveries.
    sent: Vec<(Message, u8)>,
    /// How many steps were taken so far.
    steps: u64,
    trace: Vec<(Time, TraceEvent)>,
}

/// The result of a replay.
#[derive(Clone, PartialEq, Debug)]
pub struct Replayed {
    /// The number of the step that broke a property (the first step is 1), and the violation.
    pub finding: Option<(usize, Finding)>,
    pub trace: Vec<(Time, TraceEvent)>,
}

impl Replay {
    /// The cluster before the first step.
    pub fn begin(setup: &Setup) -> Result<Self, String> {
        let InitialCluster { mut members, env } = setup.bootstrap()?;
        members.iter_mut().for_each(ExploredMember::start_trace);
        let mut replay =
            Self { members, env, crashes_max: setup.crashes, sent: Vec::new(), steps: 0, trace: Vec::new() };
        for node in setup.cluster.members() {
            replay.record_event(TraceEvent::Started { node, incarnation: 1 });
        }
        Ok(replay)
    }

    fn record_event(&mut self, event: TraceEvent) {
        self.trace.push((Time(self.steps * STEP_NANOS), event));
    }

    /// Returns what identifies this message in a [`Step::Deliver`]: its [`Subject`], and its position among the sent
    /// messages with the same sender, receiver and subject. The first position is 1.
    pub fn identify(&self, message: &Message) -> Option<(Subject, u32)> {
        let subject = Subject::of(&message.message);
        let mut matching = self.matching_positions(message.from, message.to, subject);
        let earlier_matches = matching.position(|position| self.sent[position].0 == *message)?;
        Some((subject, earlier_matches as u32 + 1))
    }

    fn matching_positions(&self, from: NodeId, to: NodeId, subject: Subject) -> impl Iterator<Item = usize> {
        let is_match = move |message: &Message| {
            (message.from, message.to) == (from, to) && Subject::of(&message.message) == subject
        };
        (0..self.sent.len()).filter(move |position| is_match(&self.sent[*position].0))
    }

    /// Takes one step. Returns the property that it breaks, if any. Fails if the step is not possible.
    pub fn take_step(&mut self, step: &Step) -> Result<Option<Finding>, String> {
        self.steps += 1;
        match step {
            Step::Campaign(view) => self.apply_event(view.node, &Event::Campaign { view: *view }, 0)?,
            Step::Write(node) => self.apply_event(*node, &Event::Request, 0)?,
            Step::Read(node) => {
                let last_executed = self.members.iter().map(|member| member.history.last_executed());
                self.apply_event(*node, &Event::Read { must_see: last_executed.max().unwrap_or_default() }, 0)?;
            }
            Step::Sync(node) => self.apply_event(*node, &Event::Sync, 0)?,
            Step::Crash { node, variant } => self.crash(*node, *variant)?,
            Step::Deliver { from, to, subject, nth, late } => {
                let position = self.matching_positions(*from, *to, *subject).nth(*nth as usize - 1);
                let position = position.ok_or_else(|| format!("\"{step}\": no such message was sent"))?;
                self.sent[position].1 += 1;
                self.record_event(TraceEvent::Delivered { message_id: MessageId(position as u32) });
                let message = self.sent[position].0.message.clone();
                let event = match late {
                    false => Event::Receive { from: *from, message },
                    true => Event::ReceiveLate { from: *from, message },
                };
                self.apply_event(*to, &event, 0)?;
            }
        }
        let members: Vec<&ExploredMember> = self.members.iter().collect();
        Ok(oracles::first_violation(&members, &self.env.quorums))
    }

    fn crash(&mut self, node: NodeId, variant: usize) -> Result<(), String> {
        let restarts = |member: &ExploredMember| member.incarnation().0 - 1;
        let is_last_crash = self.members.iter().map(restarts).sum::<u64>() + 1 >= u64::from(self.crashes_max);
        self.record_event(TraceEvent::Crashed { node, lost_power: true });
        self.apply_event(node, &Event::Crash { is_last_crash }, variant)?;
        let incarnation = self.members[position(node)].incarnation();
        for other in (0..self.members.len()).map(|id| NodeId(id as u8)).filter(|other| *other != node) {
            self.apply_event(other, &Event::Restarted { peer: node, incarnation, is_last_crash }, 0)?;
        }
        Ok(())
    }

    fn apply_event(&mut self, node: NodeId, event: &Event, variant: usize) -> Result<(), String> {
        let member = self.members.get(position(node)).ok_or_else(|| format!("there is no {node}"))?;
        let mut results = member.successors(event, &self.env);
        if variant >= results.len() {
            return Err(format!("this step has only {} variants, which are numbered from 0", results.len()));
        }
        let (mut member, sent) = results.swap_remove(variant);
        for event in member.take_trace() {
            self.record_event(event);
        }
        let sent: Vec<Message> = sent.into_iter().filter_map(|sent| Message::explored(&member, sent)).collect();
        self.members[position(node)] = member;
        for message in sent {
            if !self.sent.iter().any(|(known, _)| *known == message) {
                let text = format!("{:?}", message.message);
                let (subject, message_id) = (Subject::of(&message.message), MessageId(self.sent.len() as u32));
                self.record_event(TraceEvent::Sent {
                    message_id,
                    from: Endpoint::Node(node),
                    to: Endpoint::Node(message.to),
                    subject,
                    text,
                });
                self.sent.push((message, 0));
            }
        }
        Ok(())
    }

    /// The trace so far, plus an event for each message that was never delivered, or was delivered more than once.
    fn finish(self) -> Vec<(Time, TraceEvent)> {
        let outcome = |event: &TraceEvent| match event {
            TraceEvent::Sent { message_id, .. } => match self.sent[message_id.0 as usize].1 {
                0 => Some(TraceEvent::Lost { message_id: *message_id, why: Loss::Dropped }),
                1 => None,
                copies => Some(TraceEvent::Duplicated { message_id: *message_id, copies }),
            },
            _ => None,
        };
        let events = self.trace.iter().flat_map(|(time, event)| {
            [Some((*time, event.clone())), outcome(event).map(|outcome| (*time, outcome))].into_iter().flatten()
        });
        events.collect()
    }
}

impl Trail {
    /// Builds the trail from the path on which a search found a violation.
    pub fn of(search: &Search, path: &[Choice], finding: &Finding) -> Result<Self, String> {
        let setup = search.setup();
        let mut replay = Replay::begin(setup)?;
        let mut steps = Vec::new();
        for Choice { member, code, variant } in path {
            let node = NodeId(*member as u8);
            let deliver = |from, message, late| {
                let message = Message { from, to: node, message };
                let (subject, nth) =
                    replay.identify(&message).ok_or_else(|| format!("{message:?} was not sent during the replay"))?;
                Ok::<_, String>(Step::Deliver { from, to: node, subject, nth, late })
            };
            let step = match search.tables.event(*code) {
                Event::Campaign { view } => Step::Campaign(view),
                Event::Request => Step::Write(node),
                Event::Read { .. } => Step::Read(node),
                Event::Sync => Step::Sync(node),
                Event::Crash { .. } => Step::Crash { node, variant: *variant },
                Event::Receive { from, message } => deliver(from, message, false)?,
                Event::ReceiveLate { from, message } => deliver(from, message, true)?,
                Event::Restarted { .. } => unreachable!("a restart is part of a crash step"),
            };
            replay.take_step(&step)?;
            steps.push(step);
        }
        let (cluster, expect) = (setup.cluster.clone(), Expect::Violation(finding.0));
        let scenario = Scenario { cluster, expect, ..Scenario::default() };
        Ok(Self { scenario, crashes: setup.crashes, reads: setup.reads, steps })
    }

    /// Runs the steps up to the first violation.
    pub fn replay(&self, program: &Program) -> Result<Replayed, String> {
        let (cluster, program) = (self.scenario.cluster.clone(), program.clone());
        let setup =
            Setup { cluster, program, views: Vec::new(), indexes: u8::MAX, crashes: self.crashes, reads: self.reads };
        let mut replay = Replay::begin(&setup)?;
        let mut finding = None;
        for (step_index, step) in self.steps.iter().enumerate() {
            let found = replay.take_step(step).map_err(|error| format!("step {}: {error}", step_index + 1))?;
            if let Some(found) = found {
                let (oracle, text) = found.clone();
                let time = Time(replay.steps * STEP_NANOS);
                replay.record_event(TraceEvent::Violated(Violation { oracle, time, text }));
                finding = Some((step_index + 1, found));
                break;
            }
        }
        Ok(Replayed { finding, trace: replay.finish() })
    }
}
