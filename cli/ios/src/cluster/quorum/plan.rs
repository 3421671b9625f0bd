//! A cluster that does not exist yet: its layout from a file, and its delays from the command line.

use super::Quorum;
use crate::{
    exit::{CommandError, Exit},
    options::duration_or_zero,
};
use iosdb_admin::survival::Situation;
use iosdb_config::ClusterFile;
use iosdb_core::{Configuration, ConfigurationSpec, Delays, Layout, Nanos, NodeId, Options, QuorumSpec};
use std::path::Path;

const LOCAL_ROUND_TRIP: Nanos = Nanos::micros(200);
const SYNC: Nanos = Nanos::millis(1);
/// No cluster works with more, and no sum of such delays overflows.
const DELAY_MAX: Nanos = Nanos::secs(60);

/// Parses `WHERE=TIME`, or `TIME` with an empty `WHERE`.
pub(super) fn delay(text: &str) -> Result<(String, Nanos), String> {
    let (place, time) = text.split_once('=').unwrap_or(("", text));
    let time = Some(duration_or_zero(time)?).filter(|time| *time <= DELAY_MAX);
    Ok((place.to_owned(), time.ok_or(format!("a delay is at most {DELAY_MAX}"))?))
}

fn usage(why: impl ToString) -> CommandError {
    CommandError::new(Exit::Usage, why.to_string())
}

pub(super) fn situation(plan: &str, arguments: &Quorum) -> Result<Situation, CommandError> {
    if let Some(nodes) = arguments.nodes {
        let members = (0..nodes).map(NodeId).collect();
        let quorum = plan.parse().map_err(usage)?;
        let configuration = Configuration::new(ConfigurationSpec { members, quorum, ..Default::default() });
        return with_delays(Layout::new(configuration.map_err(usage)?, []), &Options::default(), arguments);
    }
    if plan.parse::<QuorumSpec>().is_ok() && !Path::new(plan).exists() {
        return Err(usage(format!("a quorum system needs the number of members: ios quorum {plan} -n 3")));
    }
    let file = ClusterFile::load(Path::new(plan))?;
    with_delays(file.layout(), &file.options, arguments)
}

pub(super) fn with_delays(layout: Layout, options: &Options, arguments: &Quorum) -> Result<Situation, CommandError> {
    let is_timed = arguments.scenario || !arguments.round_trip.is_empty() || !arguments.sync.is_empty();
    let delays = if is_timed { delays(&layout, arguments).map_err(usage)? } else { Delays::default() };
    let Options { heartbeat, election_timeout, .. } = *options;
    let (down, lags) = Default::default();
    Ok(Situation { layout, leader: None, down, delays, lags, heartbeat, election_timeout })
}

fn delays(layout: &Layout, Quorum { round_trip, sync, .. }: &Quorum) -> Result<Delays, String> {
    let is_zone = |name: &str| layout.zones.contains_key(name);
    let is_pair = |name: &str| name.split_once('/').is_some_and(|(a, b)| a != b && is_zone(a) && is_zone(b));
    let unknown = round_trip.iter().filter(|(name, _)| !is_pair(name)).map(|it| (&it.0, "--round-trip", "two zones"));
    let mut unknown =
        unknown.chain(sync.iter().filter(|(name, _)| !is_zone(name)).map(|it| (&it.0, "--sync", "a zone")));
    if let Some((name, option, expected)) = unknown.find(|(name, ..)| !name.is_empty()) {
        let zones: Vec<&str> = layout.zones.keys().map(String::as_str).collect();
        let zones = if zones.is_empty() { "none".to_owned() } else { zones.join(", ") };
        return Err(format!("{option}: \"{name}\" does not name {expected}; the zones are: {zones}"));
    }
    let given = |list: &[(String, Nanos)], name: &str| list.iter().rfind(|it| it.0 == name).map(|it| it.1);
    let zone_of = |id| layout.zones.iter().find(|(_, members)| members.contains(id)).map_or("", |(zone, _)| zone);
    let mut delays = Delays::default();
    for one in layout.members().iter() {
        delays.syncs.insert(one, given(sync, zone_of(one)).or(given(sync, "")).unwrap_or(SYNC));
        for other in layout.members().iter().filter(|other| *other > one) {
            let time = match (zone_of(one), zone_of(other)) {
                (a, b) if a == b => given(round_trip, "").unwrap_or(LOCAL_ROUND_TRIP),
                ("", _) => return Err(format!("{one} has no zone, so its round trips are unknown; give it one")),
                (_, "") => return Err(format!("{other} has no zone, so its round trips are unknown; give it one")),
                (a, b) => given(round_trip, &format!("{a}/{b}"))
                    .or(given(round_trip, &format!("{b}/{a}")))
                    .ok_or(format!("each pair of zones needs a round trip; add --round-trip {a}/{b}=TIME"))?,
            };
            delays.round_trips.insert((one, other), time);
        }
    }
    Ok(delays)
}
