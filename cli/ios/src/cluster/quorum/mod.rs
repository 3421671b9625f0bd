//! `ios quorum`: shows which failures a cluster survives and how long a write takes, for the running cluster or for a
//! planned one.

mod plan;
mod scenario;
#[cfg(test)]
mod tests;

use crate::{
    exit::{CommandError, Exit},
    monitoring::check_access,
    options::{Format, Global},
    process::output::{print_bytes, print_line, print_notice},
};
use clap::Args;
use iosdb_admin::{members::query_all, survival::ClusterSurvival};
use iosdb_core::{Layout, LossImpact, Nanos, NodeId, NodeSet, Progress};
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
    #[arg(
        long,
        value_name = "ZONE/ZONE=TIME",
        value_delimiter = ',', value_parser = plan::parse_delay,
        requires = "plan"
    )]
    round_trip: Vec<(String, Nanos)>,
    /// How long a sync takes in a zone of the file, such as east=5ms. A time alone applies to all others, and is 1ms by
    /// default
    #[arg(long, value_name = "ZONE=TIME", value_delimiter = ',', value_parser = plan::parse_delay, requires = "plan")]
    sync: Vec<(String, Nanos)>,
    /// Print a scenario for `sim replay` that loses each zone in turn
    #[arg(long)]
    pub scenario: bool,
}

pub fn run(global: &Global, arguments: &Quorum) -> Result<Exit, CommandError> {
    let cluster = match &arguments.plan {
        Some(plan) => plan::planned_cluster(plan, arguments)?,
        None => {
            let members = query_all(&global.cluster())?;
            check_access(&members)?;
            let no_response = "no member answers; see `ios doctor`, or judge a plan with `ios quorum FILE`";
            ClusterSurvival::of(&members).ok_or_else(|| CommandError::new(Exit::Unreachable, no_response))?
        }
    };
    if arguments.scenario {
        print_bytes(
            scenario::scenario_text(&cluster).map_err(|reason| CommandError::new(Exit::NotDone, reason))?.as_bytes(),
        )?;
    } else if global.output == Some(Format::Json) {
        print_line(to_json(&cluster))?;
    } else {
        to_lines(&cluster).into_iter().try_for_each(print_line)?;
        if cluster.delays.syncs.is_empty() && arguments.plan.is_some() && cluster.layout.zones.len() > 1 {
            print_notice("to see what a write costs, add --round-trip ZONE/ZONE=TIME for each pair of zones");
        }
    }
    Ok(Exit::Ok)
}

/// The sites of a layout, each with its name and its members. Each zone is a site, and so is each member without a
/// zone.
fn sites(layout: &Layout) -> Vec<(String, NodeSet)> {
    let without_zone = layout.zones.values().fold(layout.members(), |rest, zone| rest.difference(*zone));
    layout.zones.clone().into_iter().chain(without_zone.iter().map(|id| (id.to_string(), NodeSet::only(id)))).collect()
}

/// The leaders to consider, each with the name of its site. In a running cluster, that is the current leader. In a
/// plan, it is one member of each site whose role allows it to lead.
fn candidate_leaders(ClusterSurvival { layout, leader, .. }: &ClusterSurvival) -> Vec<(String, NodeId)> {
    let candidates = leader.map_or(layout.preferred_leaders(), NodeSet::only);
    let first = |(name, members): (String, NodeSet)| Some((name, members.intersection(candidates).iter().next()?));
    sites(layout).into_iter().filter_map(first).collect()
}

/// The latency of a write from each site that has a working member, the fastest first.
fn write_latencies(cluster: &ClusterSurvival, leader: NodeId) -> Vec<(Nanos, String)> {
    let ClusterSurvival { layout, delays, .. } = cluster;
    let time =
        |members: NodeSet| members.iter().filter_map(|member| layout.write_latency(delays, leader, member)).min();
    let times = sites(layout).into_iter();
    let mut times: Vec<_> =
        times.filter_map(|(name, members)| Some((time(members.difference(cluster.lost()))?, name))).collect();
    times.sort();
    times
}

/// The site outside `zone` that first stores a write of a leader in `zone`, and how long after the leader has sent it.
fn nearest_remote_copy(cluster: &ClusterSurvival, zone: NodeSet) -> Option<(Nanos, String)> {
    let ClusterSurvival { layout, delays, lags, .. } = cluster;
    let (_, leader) = candidate_leaders(cluster).into_iter().find(|(_, leader)| zone.contains(*leader))?;
    let lag = |id: NodeId| {
        let replication_time = Nanos(delays.round_trip(leader, id)?.0 / 2) + *delays.syncs.get(&id)?;
        Some(replication_time.max(lags.get(&id).copied().unwrap_or_default()))
    };
    let lag_of =
        |(name, members): (String, NodeSet)| Some((members.difference(zone).iter().filter_map(lag).min()?, name));
    sites(layout).into_iter().filter_map(lag_of).min()
}

/// Formats a duration in milliseconds. It is only an estimate, so it has a decimal place only below 10 ms.
fn format_milliseconds(time: Nanos) -> String {
    let time = time.0 as f64 / 1e6;
    format!("{time:.*} ms", usize::from(time < 9.95))
}

/// The rows of the report: each pairs a failure, such as "lose east", with its effect on the cluster.
fn failure_effects(cluster: &ClusterSurvival) -> Vec<(String, String)> {
    let layout = &cluster.layout;
    let down = cluster.lost();
    let survival = layout.survival(down);
    let more = if down.is_empty() { "" } else { " more" };
    let count = |count: usize| format!("{count}{more} member{}", if count == 1 { "" } else { "s" });
    let effect_of_losing = |lost: NodeSet| match lost.union(down) {
        all if all == layout.members() => "stops; only a backup is left".to_owned(),
        lost => layout.impact_of_losing(lost).to_string(),
    };
    if survival.smallest_outage_set.is_empty() {
        return vec![("now".to_owned(), effect_of_losing(NodeSet::EMPTY))];
    }
    let mut rows = Vec::new();
    if survival.tolerated_failures() > 0 {
        rows.push((format!("lose any {}", count(survival.tolerated_failures())), "goes on".to_owned()));
    }
    let shows_data_loss = survival.smallest_data_loss_set.len() > survival.smallest_outage_set.len()
        && survival.smallest_data_loss_set.union(down) != layout.members();
    for lost in
        [survival.smallest_outage_set].into_iter().chain(shows_data_loss.then_some(survival.smallest_data_loss_set))
    {
        let names: Vec<String> = lost.iter().map(|id| id.to_string()).collect();
        rows.push((format!("lose {}, such as {}", count(lost.len()), names.join(" ")), effect_of_losing(lost)));
    }
    for (zone, LossImpact { loses_writes, .. }) in survival.zones {
        let members = layout.zones[&zone];
        let copy = nearest_remote_copy(cluster, members).filter(|_| loses_writes);
        let lag_text = copy.map(|(lag, site)| format!(" ({site} is {} behind)", format_milliseconds(lag)));
        rows.push((format!("lose {zone}"), effect_of_losing(members) + &lag_text.unwrap_or_default()));
    }
    rows
}

fn to_lines(cluster: &ClusterSurvival) -> Vec<String> {
    let mut lines: Vec<String> =
        cluster.down.iter().map(|(id, reason)| format!("{id} counts as lost: {reason}")).collect();
    let losses = failure_effects(cluster);
    let width = losses.iter().map(|(loss, _)| loss.len()).max().unwrap_or(0);
    lines.extend(losses.iter().map(|(loss, effect_of_losing)| format!("{loss:<width$}  {effect_of_losing}")));
    let leaders = candidate_leaders(cluster);
    for (site, leader) in &leaders {
        let preposition = |name| if cluster.layout.zones.contains_key(name) { "in" } else { "at" };
        let times = write_latencies(cluster, *leader);
        let times: Vec<_> = times
            .iter()
            .map(|(time, origin)| format!("{} {} {origin}", format_milliseconds(*time), preposition(origin)))
            .collect();
        let condition = if leaders.len() > 1 { format!(" while {site} leads") } else { String::new() };
        lines.extend((!times.is_empty()).then(|| format!("a write takes {}{condition}", times.join(", "))));
    }
    lines
}

fn to_json(cluster: &ClusterSurvival) -> Value {
    let layout = &cluster.layout;
    let down = cluster.lost();
    let survival = layout.survival(down);
    let loss = |members: NodeSet| {
        let LossImpact { loses_writes, progress } = layout.impact_of_losing(members.union(down));
        let progress = match progress {
            Progress::Continues => "goes-on",
            Progress::UntilElection => "until-election",
            Progress::Stops => "stops",
        };
        let members: Value = members.iter().map(|id| id.0).collect();
        json!({ "members": members, "progress": progress, "loses_writes": loses_writes })
    };
    let zone = |zone: &String| {
        let mut entry = loss(layout.zones[zone]);
        entry["copy_behind_ns"] = nearest_remote_copy(cluster, layout.zones[zone]).map(|(lag, _)| lag.0).into();
        (zone.clone(), entry)
    };
    let writes = |(_, leader): (String, NodeId)| {
        let times: BTreeMap<_, _> =
            write_latencies(cluster, leader).into_iter().map(|(time, site)| (site, time.0)).collect();
        (!times.is_empty()).then(|| json!({ "leader": leader.0, "takes_ns": times }))
    };
    json!({
        "quorum": layout.configuration.spec().quorum.to_string(),
        "members": layout.members().len(),
        "down": cluster.down.iter().map(|(id, reason)| json!({ "node": id.0, "why": reason })).collect::<Value>(),
        "failures_survived": survival.tolerated_failures(),
        "fewest_that_stop": loss(survival.smallest_outage_set),
        "fewest_that_lose_writes": loss(survival.smallest_data_loss_set),
        "zones": survival.zones.keys().map(zone).collect::<Value>(),
        "writes": candidate_leaders(cluster).into_iter().filter_map(writes).collect::<Value>(),
    })
}
