//! The expected results of a study, and whether the measurements confirm them. There are two kinds of expectation:
//! - the published properties of flexible quorums, thrifty replication and delegation;
//! - limits on the cost of a lost leader or a slow follower.

use super::{
    Part, Run, Study,
    meter::Figures,
    setup::{Fault, MODES, Mode, Setup},
};
use iosdb_core::Participant;

/// Maximum time without answers after a fault of the leader, in election timeouts.
pub const OUTAGE_TIMEOUTS_MAX: f64 = 4.0;
/// Maximum latency with one dead or slow follower, as a multiple of the latency of a healthy cluster.
pub const LATENCY_RATIO_MAX: f64 = 2.0;
/// Relative differences below this count as equal.
const NOISE: f64 = 0.03;

/// An expectation and the measured result.
#[derive(Clone, PartialEq, Debug)]
pub struct Finding {
    pub claim: String,
    /// The measured values. They are printed after `claim` and a colon, so a claim may end with a label for them.
    pub measured: String,
    /// Whether the expectation is met.
    pub holds: bool,
}

/// All findings for which the study has data.
pub fn findings(study: &Study) -> Vec<Finding> {
    let mut all = Vec::new();
    for mode in &study.plan.modes {
        all.extend(smallest_quorum_vs_majority(study, *mode));
        all.extend(leader_traffic_growth(study, *mode));
    }
    all.extend(thrifty(study));
    all.extend(outages(study));
    all.extend(followers(study));
    all
}

/// A mode by name, if it is part of the study.
pub fn mode(study: &Study, name: &str) -> Option<Mode> {
    MODES.iter().find(|mode| mode.name == name && study.plan.modes.contains(mode)).copied()
}

/// A measured ratio.
struct Ratio {
    value: f64,
    /// Describes the cluster in which the ratio was measured.
    at: String,
}

/// The smallest and the largest ratio as text.
fn format_range(ratios: &[Ratio]) -> String {
    let least = ratios.iter().min_by(|a, b| a.value.total_cmp(&b.value)).expect("there is at least one ratio");
    let most = ratios.iter().max_by(|a, b| a.value.total_cmp(&b.value)).expect("there is at least one ratio");
    format!("{:.2} ({}) to {:.2} ({})", least.value, least.at, most.value, most.at)
}

/// For each cluster size, returns the ratio of one measurement, `figure`, between two cells of the study. A cell holds
/// the results for one cluster size, phase 2 quorum size and mode. `cells` returns the quorum size and the mode for the
/// numerator and for the denominator. A cluster size is skipped if either cell is missing, or if a single member is a
/// majority.
fn compare(study: &Study, cells: impl Fn(u8) -> [Option<(u8, Mode)>; 2], figure: fn(&Figures) -> f64) -> Vec<Ratio> {
    let value_in = |nodes: u8, cell: Option<(u8, Mode)>| {
        let (phase2_size, mode) = cell?;
        study.cell(nodes, phase2_size, mode).map(figure)
    };
    let ratio = |nodes: &u8| {
        let [numerator, denominator] = cells(*nodes);
        Some(Ratio { value: value_in(*nodes, numerator)? / value_in(*nodes, denominator)?, at: format!("n={nodes}") })
    };
    study.plan.nodes.iter().filter(|nodes| Setup::majority(**nodes) > 1).filter_map(ratio).collect()
}

/// Compares the smallest phase 2 quorum with a majority, in one mode and for every cluster size. The smallest quorum
/// must never be worse, and must be better wherever it has fewer members to wait for. A cluster of three with delegates
/// is exempt from the second rule: even with majority quorums, a delegate there waits only for the leader.
fn smallest_quorum_vs_majority(study: &Study, mode: Mode) -> Vec<Finding> {
    let cells = |nodes: u8| [Some((1, mode)), Some((Setup::majority(nodes), mode))];
    let throughput = compare(study, cells, Figures::throughput);
    let latency = compare(study, cells, |figures| figures.latency[0].0 as f64);
    if throughput.is_empty() {
        return Vec::new();
    }
    let name = mode.name;
    // `growth_max` is set only for the modes with delegates, so it serves as the test for such a mode.
    let better = |gain: f64, ratio: &Ratio| gain > 1.0 + NOISE || mode.growth_max.is_some() && ratio.at == "n=3";
    vec![
        Finding {
            claim: format!("{name}: Q2 = 1 has a higher throughput than a majority; ratio"),
            measured: format_range(&throughput),
            holds: throughput.iter().all(|ratio| ratio.value > 1.0 - NOISE && better(ratio.value, ratio)),
        },
        Finding {
            claim: format!("{name}: Q2 = 1 has a lower median latency than a majority; ratio"),
            measured: format_range(&latency),
            holds: latency.iter().all(|ratio| ratio.value < 1.0 + NOISE && better(1.0 / ratio.value, ratio)),
        },
    ]
}

/// Compares thrifty replication, which sends each proposal to only one quorum, with a broadcast to all members. Both
/// use majority quorums.
fn thrifty(study: &Study) -> Vec<Finding> {
    let cells =
        |nodes: u8| ["thrifty", "simple"].map(|name| mode(study, name).map(|mode| (Setup::majority(nodes), mode)));
    let throughput = compare(study, cells, Figures::throughput);
    let leader_bytes = compare(study, cells, |figures| figures.per_commit(figures.leader_sent_bytes));
    let Some(largest) = throughput.last() else { return Vec::new() };
    vec![
        Finding {
            claim: "thrifty: the leader sends fewer bytes per commit than with a broadcast; ratio".to_string(),
            measured: format_range(&leader_bytes),
            holds: leader_bytes.iter().all(|ratio| ratio.value < 1.0 - NOISE),
        },
        Finding {
            claim: "thrifty: throughput is higher than with a broadcast if the leader's uplink is saturated; ratio"
                .to_string(),
            measured: format_range(&throughput),
            holds: largest.value > 1.0 + NOISE || !is_uplink_busy(study),
        },
    ]
}

/// Whether the leader of the largest cluster, when broadcasting, uses its uplink at least half of the time.
fn is_uplink_busy(study: &Study) -> bool {
    let (Some(simple), Some(nodes)) = (mode(study, "simple"), study.plan.nodes.iter().max()) else { return false };
    let Some(figures) = study.cell(*nodes, Setup::majority(*nodes), simple) else { return false };
    let sending_seconds = figures.leader_sent_bytes as f64 * 8.0 / study.plan.conditions.bits_per_second as f64;
    sending_seconds > figures.duration.0 as f64 / 2e9
}

/// The growth of the leader's outgoing bytes from the smallest to the largest cluster, with majority quorums.
fn leader_traffic_growth(study: &Study, mode: Mode) -> Option<Finding> {
    let (smallest_size, largest_size) = (study.plan.nodes.iter().min()?, study.plan.nodes.iter().max()?);
    let sent =
        |nodes: u8| study.cell(nodes, Setup::majority(nodes), mode).map(|it| it.per_commit(it.leader_sent_bytes));
    let growth = sent(*largest_size)? / sent(*smallest_size)?;
    let peers_ratio = f64::from(largest_size - 1) / f64::from((*smallest_size).max(2) - 1);
    let growth_max = mode.growth_max.filter(|_| smallest_size < largest_size)?;
    Some(Finding {
        claim: format!(
            "{}: the leader's outgoing bytes per commit hardly grow with the cluster size; ratio",
            mode.name
        ),
        measured: format!(
            "{growth:.2} from n={smallest_size} to n={largest_size}, with {peers_ratio:.2} times as many followers"
        ),
        holds: growth < growth_max,
    })
}

/// Groups the outage runs by fault and cluster. For each group, returns its first run and the gaps of all its runs in
/// ascending order. A run's gap is its longest time without answers, measured in election timeouts.
pub fn gaps_in_timeouts(study: &Study) -> Vec<(&Run, Vec<f64>)> {
    let mut groups: Vec<(&Run, Vec<f64>)> = Vec::new();
    for run in study.part(Part::Outages) {
        let gap = run.figures.longest_gap.0 as f64 / run.setup.options().election_timeout.0 as f64;
        let same_group = |first: &Run| Setup { seed: first.setup.seed, ..run.setup.clone() } == first.setup;
        match groups.last_mut().filter(|(first, _)| same_group(first)) {
            Some((_, gaps)) => gaps.push(gap),
            None => groups.push((run, vec![gap])),
        }
    }
    groups.iter_mut().for_each(|(_, gaps)| gaps.sort_by(f64::total_cmp));
    groups
}

fn outages(study: &Study) -> Option<Finding> {
    let worst_of_group = |(run, gaps): (&Run, Vec<f64>)| {
        let Setup { nodes, phase2_size, mode, fault, .. } = &run.setup;
        Ratio {
            value: gaps[gaps.len() - 1],
            at: format!("{}, n={nodes}, Q2={phase2_size}, {}", fault.name(), mode.name),
        }
    };
    let worst: Vec<Ratio> = gaps_in_timeouts(study).into_iter().map(worst_of_group).collect();
    (!worst.is_empty()).then(|| Finding {
        claim: format!("service resumes within {OUTAGE_TIMEOUTS_MAX} election timeouts; worst run of each outage"),
        measured: format_range(&worst),
        holds: worst.iter().all(|ratio| ratio.value <= OUTAGE_TIMEOUTS_MAX),
    })
}

fn followers(study: &Study) -> Vec<Finding> {
    let runs: Vec<&Run> = study.part(Part::Followers).collect();
    let finding_for = |fault: Fault| {
        // The three runs of one cluster: healthy, with a dead follower, and with a slow one.
        let ratio = |triple: &[&Run]| {
            let healthy_p99 = triple[0].figures.latency[2].0 as f64;
            let faulty = triple.iter().find(|run| run.setup.fault == fault)?;
            // If followers forward requests, clients stay connected to the slow follower and have to wait for it. So
            // this case is skipped.
            if faulty.setup.options().participant == Participant::Forward && fault == Fault::FollowerSlow {
                return None;
            }
            let Setup { phase2_size, mode, .. } = &faulty.setup;
            Some(Ratio {
                value: faulty.figures.latency[2].0 as f64 / healthy_p99,
                at: format!("Q2={phase2_size}, {}", mode.name),
            })
        };
        let ratios: Vec<Ratio> = runs.chunks(3).filter_map(ratio).collect();
        (!ratios.is_empty()).then(|| Finding {
            claim: format!("{}: 99th percentile within {LATENCY_RATIO_MAX} times the healthy one", fault.name()),
            measured: format_range(&ratios),
            holds: ratios.iter().all(|ratio| ratio.value <= LATENCY_RATIO_MAX),
        })
    };
    [Fault::FollowerDead, Fault::FollowerSlow].into_iter().filter_map(finding_for).collect()
}
