//! `ios quorum`: says what a layout survives and what a write costs, for the running cluster or for a plan.

mod plan;
mod scenario;
#[cfg(test)]
mod tests;

use crate::{
    exit::{CommandError, Exit},
    monitoring::check_access,
    options::{Format, Global},
    process::output::{data, line, notice},
};
use clap::Args;
use iosdb_admin::{members::query_all, survival::Situation};
use iosdb_core::{Fate, Layout, Nanos, NodeId, NodeSet, Progress};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Args, Clone, Debug)]
pub struct Quorum {
    /// A configuration file to judge instead of the running cluster. With --nodes, a quorum system such as grid:2x3
    #[arg(value_name = "FILE")]
    plan: Option<String>,
    /// Judge a quorum system for this many voters
    #[arg(short, long, value_name = "N", requires = "plan")]
    nodes: Option<u8>,
    /// The round trip between two zones of the file, such as east/west=60ms. A time alone applies within each zone,
    /// and is 200us by default
    #[arg(long, value_name = "ZONE/ZONE=TIME", value_delimiter = ',', value_parser = plan::delay, requires = "plan")]
    round_trip: Vec<(String, Nanos)>,
    /// How long a sync takes in a zone of the file, such as east=5ms. A time alone applies to all others, and is 1ms by
    /// default
    #[arg(long, value_name = "ZONE=TIME", value_delimiter = ',', value_parser = plan::delay, requires = "plan")]
    sync: Vec<(String, Nanos)>,
    /// Print a scenario for `sim replay` that loses each zone in turn
    #[arg(long)]
    pub scenario: bool,
}

pub fn run(global: &Global, arguments: &Quorum) -> Result<Exit, CommandError> {
    let situation = match &arguments.plan {
        Some(plan) => plan::situation(plan, arguments)?,
        None => {
            let members = query_all(&global.cluster())?;
            check_access(&members)?;
            let silence = "no member answers; see `ios doctor`, or judge a plan with `ios quorum FILE`";
            Situation::of(&members).ok_or_else(|| CommandError::new(Exit::Unreachable, silence))?
        }
    };
    if arguments.scenario {
        data(scenario::text(&situation).map_err(|why| CommandError::new(Exit::NotDone, why))?.as_bytes())?;
    } else if global.output == Some(Format::Json) {
        line(to_json(&situation))?;
    } else {
        to_lines(&situation).into_iter().try_for_each(line)?;
        if situation.delays.syncs.is_empty() && arguments.plan.is_some() && situation.layout.zones.len() > 1 {
            notice("to see what a write costs, add --round-trip ZONE/ZONE=TIME for each pair of zones");
        }
    }
    Ok(Exit::Ok)
}

/// The zones. A member without one is a place of its own.
fn places(layout: &Layout) -> Vec<(String, NodeSet)> {
    let unplaced = layout.zones.values().fold(layout.members(), |rest, zone| rest.difference(*zone));
    layout.zones.clone().into_iter().chain(unplaced.iter().map(|id| (id.to_string(), NodeSet::only(id)))).collect()
}

/// The leader. In a plan: for each place, one member that its role lets lead.
fn leaders(Situation { layout, leader, .. }: &Situation) -> Vec<(String, NodeId)> {
    let candidates = leader.map_or(layout.leaders(), NodeSet::only);
    let first = |(name, members): (String, NodeSet)| Some((name, members.intersection(candidates).iter().next()?));
    places(layout).into_iter().filter_map(first).collect()
}

/// What a write takes in each place that works, the quickest first.
fn write_times(situation: &Situation, leader: NodeId) -> Vec<(Nanos, String)> {
    let Situation { layout, delays, .. } = situation;
    let time = |members: NodeSet| members.iter().filter_map(|at| layout.write_time(delays, leader, at)).min();
    let times = places(layout).into_iter();
    let mut times: Vec<_> =
        times.filter_map(|(name, it)| Some((time(it.difference(situation.lost()))?, name))).collect();
    times.sort();
    times
}

/// The place outside `zone` that has a write first, and how long after the leader in `zone` has sent it.
fn nearest_copy(situation: &Situation, zone: NodeSet) -> Option<(Nanos, String)> {
    let Situation { layout, delays, lags, .. } = situation;
    let (_, leader) = leaders(situation).into_iter().find(|(_, leader)| zone.contains(*leader))?;
    let lag = |id: NodeId| {
        let way = Nanos(delays.round_trip(leader, id)?.0 / 2) + *delays.syncs.get(&id)?;
        Some(way.max(lags.get(&id).copied().unwrap_or_default()))
    };
    let lag_of =
        |(name, members): (String, NodeSet)| Some((members.difference(zone).iter().filter_map(lag).min()?, name));
    places(layout).into_iter().filter_map(lag_of).min()
}

/// Milliseconds, with no more digits than an estimate deserves.
fn milliseconds(time: Nanos) -> String {
    let time = time.0 as f64 / 1e6;
    format!("{time:.*} ms", usize::from(time < 9.95))
}

fn losses(situation: &Situation) -> Vec<(String, String)> {
    let layout = &situation.layout;
    let down = situation.lost();
    let survival = layout.survival(down);
    let more = if down.is_empty() { "" } else { " more" };
    let count = |count: usize| format!("{count}{more} member{}", if count == 1 { "" } else { "s" });
    let fate = |lost: NodeSet| match lost.union(down) {
        all if all == layout.members() => "stops; only a backup is left".to_owned(),
        lost => layout.fate(lost).to_string(),
    };
    if survival.stopping.is_empty() {
        return vec![("now".to_owned(), fate(NodeSet::EMPTY))];
    }
    let mut rows = Vec::new();
    if survival.failures() > 0 {
        rows.push((format!("lose any {}", count(survival.failures())), "goes on".to_owned()));
    }
    let is_other = survival.losing.len() > survival.stopping.len() && survival.losing.union(down) != layout.members();
    for lost in [survival.stopping].into_iter().chain(is_other.then_some(survival.losing)) {
        let names: Vec<String> = lost.iter().map(|id| id.to_string()).collect();
        rows.push((format!("lose {}, such as {}", count(lost.len()), names.join(" ")), fate(lost)));
    }
    for (zone, Fate { loses_writes, .. }) in survival.zones {
        let members = layout.zones[&zone];
        let copy = nearest_copy(situation, members).filter(|_| loses_writes);
        let behind = copy.map(|(lag, place)| format!(" ({place} is {} behind)", milliseconds(lag)));
        rows.push((format!("lose {zone}"), fate(members) + &behind.unwrap_or_default()));
    }
    rows
}

fn to_lines(situation: &Situation) -> Vec<String> {
    let mut lines: Vec<String> = situation.down.iter().map(|(id, why)| format!("{id} counts as lost: {why}")).collect();
    let losses = losses(situation);
    let width = losses.iter().map(|(loss, _)| loss.len()).max().unwrap_or(0);
    lines.extend(losses.iter().map(|(loss, fate)| format!("{loss:<width$}  {fate}")));
    let leaders = leaders(situation);
    for (place, leader) in &leaders {
        let word = |name| if situation.layout.zones.contains_key(name) { "in" } else { "at" };
        let times = write_times(situation, *leader);
        let times: Vec<_> =
            times.iter().map(|(time, at)| format!("{} {} {at}", milliseconds(*time), word(at))).collect();
        let condition = if leaders.len() > 1 { format!(" while {place} leads") } else { String::new() };
        lines.extend((!times.is_empty()).then(|| format!("a write takes {}{condition}", times.join(", "))));
    }
    lines
}

fn to_json(situation: &Situation) -> Value {
    let layout = &situation.layout;
    let down = situation.lost();
    let survival = layout.survival(down);
    let loss = |members: NodeSet| {
        let Fate { loses_writes, progress } = layout.fate(members.union(down));
        let progress = match progress {
            Progress::GoesOn => "goes-on",
            Progress::UntilElection => "until-election",
            Progress::Stops => "stops",
        };
        let members: Value = members.iter().map(|id| id.0).collect();
        json!({ "members": members, "progress": progress, "loses_writes": loses_writes })
    };
    let zone = |zone: &String| {
        let mut entry = loss(layout.zones[zone]);
        entry["copy_behind_ns"] = nearest_copy(situation, layout.zones[zone]).map(|(lag, _)| lag.0).into();
        (zone.clone(), entry)
    };
    let writes = |(_, leader): (String, NodeId)| {
        let times: BTreeMap<_, _> = write_times(situation, leader).into_iter().map(|(time, at)| (at, time.0)).collect();
        (!times.is_empty()).then(|| json!({ "leader": leader.0, "takes_ns": times }))
    };
    json!({
        "quorum": layout.configuration.spec().quorum.to_string(),
        "members": layout.members().len(),
        "down": situation.down.iter().map(|(id, why)| json!({ "node": id.0, "why": why })).collect::<Value>(),
        "failures_survived": survival.failures(),
        "fewest_that_stop": loss(survival.stopping),
        "fewest_that_lose_writes": loss(survival.losing),
        "zones": survival.zones.keys().map(zone).collect::<Value>(),
        "writes": leaders(situation).into_iter().filter_map(writes).collect::<Value>(),
    })
}
