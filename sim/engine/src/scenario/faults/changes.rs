//! The arguments of the faults that change the configuration.

use super::{Action, Change, Reconfigure};
use crate::scenario::{
    Cluster, Roles, Scenario,
    argument::Argument,
    check,
    fields::Value,
    parse::{Tokens, unknown_token},
};
use iosdb_core::{Configuration, ConfigurationSpec, Epoch, Nanos, Setting};
use std::fmt;

/// `KEY=VALUE ...`: the settings that a change modifies, and the feature level to which it raises the cluster. Other
/// settings stay unchanged.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Settings {
    pub values: Vec<Setting>,
    /// Replaces all roles: a member that is not listed becomes a voter.
    pub roles: Option<Roles>,
    pub level: Option<u32>,
}

impl Settings {
    /// The keys, spelled as in the `cluster` line of a scenario.
    const KEYS: [&'static str; 7] = ["roles", "quorum", "window", "lease", "session_ttl", "history_bytes", "level"];

    pub(crate) fn apply(&self, spec: &mut ConfigurationSpec) {
        self.values.iter().for_each(|setting| setting.apply(spec));
        if let Some(mut roles) = self.roles.clone() {
            roles.retain(|id, _| spec.members.contains(id));
            spec.roles.clear();
            spec.set_roles(roles);
        }
    }

    /// The configuration of `cluster` with these settings applied.
    fn applied_to(&self, cluster: &Cluster) -> Result<Configuration, String> {
        let mut spec = cluster.configuration()?.spec().clone();
        self.apply(&mut spec);
        Configuration::new(spec).map_err(|error| error.to_string())
    }
}

impl Argument for Settings {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut settings = Self::default();
        while let Some((key, value)) = rest.take_key_value() {
            settings.values.push(match key {
                "quorum" => Setting::Quorum(Value::read(value)?),
                "window" => Setting::Window(Value::read(value)?),
                "lease" => Setting::Lease(Value::read(value)?),
                "session_ttl" => Setting::SessionTtl(Value::read(value)?),
                "history_bytes" => Setting::HistoryBytes(Value::read(value)?),
                "roles" => {
                    settings.roles = Some(Value::read(value)?);
                    continue;
                }
                "level" => {
                    settings.level = Some(Value::read(value)?);
                    continue;
                }
                other => return Err(unknown_token("key", other, Self::KEYS)),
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
        });
        let level = self.level.as_ref().map(|level| ("level", Value::write(level)));
        let roles = self.roles.as_ref().map(|roles| ("roles", Value::write(roles)));
        pairs.chain(roles).chain(level).try_for_each(|(key, value)| write!(f, " {key}={value}"))
    }

    fn check(&self, scenario: &Scenario, _: bool) -> Result<(), String> {
        check::require(
            self.level.is_none_or(|level| {
                (iosdb_core::FIRST_FEATURE_LEVEL..=iosdb_core::SYNTHETIC_FEATURE_LEVEL).contains(&level)
            }),
            || {
                format!(
                    "the level must be within {} to {}",
                    iosdb_core::FIRST_FEATURE_LEVEL,
                    iosdb_core::SYNTHETIC_FEATURE_LEVEL
                )
            },
        )?;
        self.roles.iter().flat_map(Roles::keys).try_for_each(|id| check::member(scenario, *id))?;
        let configuration = self.applied_to(&scenario.cluster)?;
        scenario.cluster.options.check_for(&configuration).map_err(|error| error.to_string())
    }
}

/// `until=EPOCH every=TIME`: an operator repeats the request for a change at intervals of TIME, until the cluster has
/// reached EPOCH.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retry {
    pub until: Epoch,
    pub every: Nanos,
}

impl Retry {
    /// The shortest allowed interval between requests. It limits the number of requests in a run.
    pub const EVERY_MIN: Nanos = Nanos::millis(1);
}

impl Argument for Retry {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        match (rest.take_key_value(), rest.take_key_value()) {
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
    /// The initial configuration of the cluster, and one configuration for each change in the fault plan.
    pub fn configurations(&self) -> Result<Vec<Configuration>, String> {
        let changes = self.plan.iter().filter_map(|line| match &line.action {
            Action::Change(Change { settings, .. }) | Action::Reconfigure(Reconfigure { settings, .. }) => {
                Some(settings.applied_to(&self.cluster))
            }
            Action::Replace(_) | Action::AutoReplace(_) | Action::Members(_) => Some(self.cluster.configuration()),
            _ => None,
        });
        [self.cluster.configuration()].into_iter().chain(changes).collect()
    }
}
