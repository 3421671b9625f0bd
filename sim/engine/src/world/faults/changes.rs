//! Changes of the configuration, asked for by an operator.

use super::{Change, Fault, Occurrence, Reconfigure};
use crate::{
    outcome::Counter,
    scenario::{
        Action, Cluster, Scenario, Target,
        argument::Argument,
        check,
        fields::Value,
        parse::{Words, unknown},
    },
    world::{World, item::Item},
};
use iosdb_core::{
    configuration::{self, Configuration},
    ids::{Epoch, NodeId},
    level,
    membership::{Edit, Roster, Setting},
    message::ClientRequest,
    time::Span,
};
use std::fmt;

/// The tag of all requests to change the configuration.
const CHANGE: u64 = 9;

/// `KEY=VALUE ...`: the settings that a change sets, and the level that it has at least. The others stay as they are.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Settings {
    pub values: Vec<Setting>,
    pub level: Option<u32>,
}

impl Settings {
    /// The keys, spelled like those of the directive `cluster`.
    const KEYS: [&'static str; 8] =
        ["quorum", "window", "lease", "session_ttl", "history_bytes", "index_exclusivity", "implicit_commit", "level"];

    /// The configuration of a cluster that was founded with other settings.
    fn applied_to(&self, cluster: &Cluster) -> Result<Configuration, String> {
        let mut draft = cluster.configuration()?.draft().clone();
        self.values.iter().for_each(|setting| setting.apply(&mut draft));
        Configuration::new(draft).map_err(|error| error.to_string())
    }
}

impl Argument for Settings {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        let mut settings = Self::default();
        while let Some((key, value)) = rest.pair() {
            settings.values.push(match key {
                "quorum" => Setting::Quorum(Value::read(value)?),
                "window" => Setting::Window(Value::read(value)?),
                "lease" => Setting::Lease(Value::read(value)?),
                "session_ttl" => Setting::SessionTtl(Value::read(value)?),
                "history_bytes" => Setting::HistoryBytes(Value::read(value)?),
                "index_exclusivity" => Setting::IndexExclusivity(Value::read(value)?),
                "implicit_commit" => Setting::ImplicitCommit(Value::read(value)?),
                "level" => {
                    settings.level = Some(Value::read(value)?);
                    continue;
                }
                other => return Err(unknown("key", other, Self::KEYS)),
            });
        }
        Ok(settings)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self.values.iter().map(|setting| match setting {
            Setting::Quorum(quorum) => ("quorum", Value::write(quorum)),
            Setting::Window(window) => ("window", Value::write(window)),
            Setting::Lease(lease) => ("lease", Value::write(lease)),
            Setting::SessionTtl(ttl) => ("session_ttl", Value::write(ttl)),
            Setting::HistoryBytes(bytes) => ("history_bytes", Value::write(bytes)),
            Setting::IndexExclusivity(on) => ("index_exclusivity", Value::write(on)),
            Setting::ImplicitCommit(on) => ("implicit_commit", Value::write(on)),
        });
        let level = self.level.as_ref().map(|level| ("level", Value::write(level)));
        pairs.chain(level).try_for_each(|(key, value)| write!(f, " {key}={value}"))
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        check::require(self.level.is_none_or(|level| (level::DISKS..=level::NEWEST).contains(&level)), || {
            format!("a change raises the level to {} at least and {} at most", level::DISKS, level::NEWEST)
        })?;
        let configuration = self.applied_to(&scenario.cluster)?;
        scenario.cluster.options.check_for(&configuration).map_err(|error| error.to_string())
    }
}

/// `until=EPOCH every=TIME`: the epoch that an operator wants to reach, and the time between two requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retry {
    pub until: Epoch,
    pub every: Span,
}

impl Retry {
    /// The shortest interval. It limits the number of requests in a run.
    pub const EVERY_MIN: Span = Span::millis(1);
}

impl Argument for Retry {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        match (rest.pair(), rest.pair()) {
            (Some(("until", epoch)), Some(("every", time))) => {
                Ok(Self { until: Epoch(Value::read(epoch)?), every: Value::read(time)? })
            }
            _ => Err("expected until=EPOCH every=TIME, in this order and before the settings".into()),
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " until={} every={}", self.until.0, self.every)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        let Self { until, every } = *self;
        check::require(until > Epoch::ZERO, || "a cluster begins in epoch 0, so until must be at least 1".into())?;
        check::require(every >= Self::EVERY_MIN, || format!("every={every} is shorter than {}", Self::EVERY_MIN))?;
        check::time(every)
    }
}

impl Scenario {
    /// The configuration that the cluster is founded with, and one for each change in the plan.
    pub fn configurations(&self) -> Result<Vec<Configuration>, String> {
        let changes = self.plan.iter().filter_map(|line| match &line.action {
            Action::Change(Change { settings, .. }) | Action::Reconfigure(Reconfigure { settings, .. }) => {
                Some(settings.applied_to(&self.cluster))
            }
            Action::Replace(_) | Action::Members(_) => Some(self.cluster.configuration()),
            _ => None,
        });
        [self.cluster.configuration()].into_iter().chain(changes).collect()
    }
}

impl Fault for Change {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.ask_to_set(Target::Node(occurrence.node()), &self.settings)
    }
}

impl Fault for Reconfigure {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        if world.last_epoch() >= self.retry.until {
            return false;
        }
        world.ask_to_set(Target::Leader, &self.settings);
        let occurrence = Occurrence { nth: occurrence.nth + 1, ..occurrence };
        world.later(Some(self.retry.every), Item::Fault { occurrence, begins: true });
        true
    }
}

impl World {
    /// The epoch of the last committed change, which is also the number of changes so far.
    pub(in crate::world) fn last_epoch(&self) -> Epoch {
        self.ghost.as_ref().map_or(Epoch::ZERO, |ghost| ghost.last_epoch())
    }

    /// Asks a member for these settings. A change that sets nothing new begins an epoch, too. Returns false if there is
    /// no such member, or if it is down or paused.
    fn ask_to_set(&mut self, target: Target, Settings { values, level }: &Settings) -> bool {
        let Some(roster) = self.roster_of(target) else { return false };
        let (mut change, before) = (roster.as_change(), &roster.in_force.draft);
        values.iter().for_each(|setting| setting.apply(&mut change.draft));
        let level = before.level_of_change_to(&change.draft).max(level.unwrap_or(level::FIRST));
        self.outcome.counters.count(Counter::ChangesAsked);
        self.ask_for_change(roster.node, change.at_level(level), false);
        true
    }

    /// The roster of a member that runs and is not paused.
    pub(super) fn roster_of(&self, target: Target) -> Option<Roster> {
        let process = &self.processes[usize::from(self.resolve(target, None)?.0)];
        Some(process.node.as_ref().filter(|_| !process.paused)?.roster())
    }

    /// Asks the member with this roster for the change that carries out `edit`, if there is one.
    pub(super) fn ask_to_edit(&mut self, roster: &Roster, edit: &Edit, force: bool) {
        if let Ok(Some(change)) = roster.edited(edit) {
            self.ask_for_change(roster.node, change, force);
        }
    }

    /// Asks for a change in the way of the oldest program that knows its level, if the fault budget admits it.
    fn ask_for_change(&mut self, node: NodeId, change: configuration::Change, force: bool) {
        if Configuration::new(change.draft.clone()).is_ok_and(|configuration| !self.budget.admit(configuration)) {
            return;
        }
        let (tag, epoch, draft) = (CHANGE, change.epoch, Box::new(change.draft.clone()));
        let request = match change.level() {
            level::FIRST => ClientRequest::Change { tag, epoch, draft },
            level::DISKS => ClientRequest::ChangeVoters { tag, epoch, draft, disks: change.disks },
            _ => ClientRequest::ChangeMembers { tag, change: Box::new(change), force },
        };
        self.ask(node, request);
    }
}
