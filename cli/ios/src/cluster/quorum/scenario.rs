//! Writes a layout as a scenario for the simulator, which loses each zone in turn.

use super::places;
use iosdb_admin::survival::Situation;
use iosdb_core::{Nanos, NodeId, NodeSet, QuorumSpec};

/// In election timeouts: how long each loss lasts, and the time before it.
const PERIOD_TIMEOUTS: u64 = 20;
/// Enough for a preferred member to get the lead back.
const HANDOVER: Nanos = Nanos::secs(30);
/// The pause between two writes of a client.
const THINK: Nanos = Nanos::millis(50);
/// A scenario gives these words, and those like `n0` and `c0`, another meaning.
const RESERVED: [&str; 11] =
    ["all", "any", "auto", "follower", "it", "leader", "new", "none", "oneway", "rest", "same"];

fn zone_word(name: &str) -> String {
    let is_endpoint = name.strip_prefix(['n', 'c']).is_some_and(|number| number.parse::<u8>().is_ok());
    if is_endpoint || RESERVED.contains(&name) { format!("zone-{name}") } else { name.to_owned() }
}

/// Rounded to what a measurement can tell.
fn median(times: impl Iterator<Item = Nanos>) -> Option<Nanos> {
    let mut times: Vec<Nanos> = times.collect();
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) / 2).map(|time| Nanos::micros(time.0.div_ceil(10_000) * 10))
}

fn directive(name: &str, words: &[String]) -> String {
    if words.is_empty() { String::new() } else { format!("{name} {}\n", words.join(" ")) }
}

/// The simulator numbers its members from 0.
fn renumbered(situation: &Situation, members: NodeSet) -> NodeSet {
    members.iter().map(|id| NodeId(situation.layout.members().rank(id) as u8)).collect()
}

fn cluster(situation: &Situation, clients: usize) -> String {
    let mut draft = situation.layout.configuration.spec().clone();
    if let QuorumSpec::Explicit { phase2, phase1 } = &mut draft.quorum {
        phase2.iter_mut().chain(phase1).for_each(|set| *set = renumbered(situation, *set));
    }
    let rank = |id| situation.layout.members().rank(id);
    let roles: Vec<String> = draft.roles.iter().map(|(id, role)| format!("n{}:{role}", rank(*id))).collect();
    let words = [
        Some(format!("members={} clients={clients} quorum={}", draft.members.len(), draft.quorum)),
        (!roles.is_empty()).then(|| format!("roles={}", roles.join(","))),
        draft.lease.map(|lease| format!("lease={lease}")),
        Some(format!("window={} heartbeat={}", draft.window, situation.heartbeat)),
        Some(format!("election_timeout={}", situation.election_timeout)),
    ];
    directive("cluster", &Vec::from_iter(words.into_iter().flatten()))
}

/// The lines that place members and clients, and say how long links and disks take.
fn machines(situation: &Situation, zones: &[(String, NodeSet)]) -> Result<String, String> {
    let delays = &situation.delays;
    let round_trips = |one: NodeSet, other: NodeSet| {
        let pairs = one.iter().flat_map(move |a| other.iter().filter(move |b| *b != a).map(move |b| (a, b)));
        pairs.filter_map(|(a, b)| delays.round_trip(a, b))
    };
    let mut members = Vec::new();
    let mut trips = Vec::new();
    let mut syncs = Vec::new();
    let mut quickest = Nanos::FOREVER;
    for (client, (zone, ids)) in zones.iter().enumerate() {
        let names: String = renumbered(situation, *ids).iter().map(|id| format!("{id},")).collect();
        members.push(format!("{zone}={names}c{client}"));
        let sync = median(ids.iter().filter_map(|id| delays.syncs.get(&id).copied()));
        let sync = sync.ok_or(format!("no member of {zone} works, so its delays are unknown; see `ios doctor`"))?;
        syncs.push(format!("{zone}={sync}"));
        quickest = quickest.min(sync);
        for (other, theirs) in &zones[..client] {
            let time = median(round_trips(*ids, *theirs));
            let time =
                time.ok_or(format!("{other} and {zone} have not measured their round trip; see `ios doctor`"))?;
            trips.push(format!("{other}/{zone}={time}"));
        }
    }
    let local = median(zones.iter().flat_map(|(_, ids)| round_trips(*ids, *ids))).unwrap_or_default();
    let delay = Nanos(local.0 / 2).max(Nanos::micros(10));
    let common = format!("network delay={delay}\nclient-network delay={delay}\ndisk latency={quickest}\n");
    Ok(directive("zones", &members) + &directive("round-trips", &trips) + &directive("syncs", &syncs) + &common)
}

pub(super) fn text(situation: &Situation) -> Result<String, String> {
    let zones: Vec<_> = places(&situation.layout).into_iter().map(|(name, ids)| (zone_word(&name), ids)).collect();
    let mut text = "# A rehearsal: each zone loses power in turn, while a client in each zone writes.\n\
                    # `sim replay FILE` prints the pauses and the latencies, and `--seed N` tries other elections.\n\
                    # With `reach=one` after `cluster`, a client stays with its member, as those of etcd do.\n\
                    expect ok\n"
        .to_owned();
    text += &(cluster(situation, zones.len()) + &machines(situation, &zones)?);
    let timeout = situation.election_timeout;
    let candidates = situation.layout.leaders();
    let leader = situation.leader.filter(|leader| candidates.contains(*leader)).or(candidates.iter().next());
    let leader = leader.expect("a layout has a voter");
    let mut at = Nanos::ZERO;
    let length = timeout.times(PERIOD_TIMEOUTS);
    // The leader's zone comes last, because the lead takes long to return to it.
    let mut losses = Vec::from_iter(&zones);
    losses.sort_by_key(|(_, members)| members.contains(leader));
    for (zone, _) in losses {
        let rank = situation.layout.members().rank(leader);
        text += &format!("at {} transfer leader n{rank}\n", at + Nanos(length.0 / 4));
        text += &format!("at {} crash {zone} power for={length}\n", at + length);
        at = at + length.times(2);
    }
    let run = at + length.max(HANDOVER);
    let writes = run.0 / THINK.0 * zones.len() as u64;
    Ok(text
        + &format!("workload ops={writes} keys=1000 reads=0% deletes=0% cas=0% multi=0% think={THINK}\nrun {run}\n"))
}
