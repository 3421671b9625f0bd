//! `ios quorum`: prints the properties of a quorum system for a given number of members, or why the system is unsafe.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{columns, data, line},
};
use clap::Args;
use iosdb_core::{NodeId, NodeSet, QuorumSpec, QuorumSystem};
use serde_json::{Value, json};

#[derive(Args, Clone, Debug)]
pub struct Quorum {
    /// Quorum system, as in the configuration file: majority, non-strict-majority, all-in, one-in, fixed:K,
    /// weighted:..., grid:..., explicit:...
    #[arg(value_name = "SPEC")]
    pub spec: String,
    /// Number of members
    #[arg(short, long, value_name = "N")]
    pub nodes: u8,
}

pub fn run(global: &Global, arguments: &Quorum) -> Result<Exit, CommandError> {
    let invalid = |error| CommandError::new(Exit::Usage, format!("{error}"));
    let spec: QuorumSpec = arguments.spec.parse().map_err(invalid)?;
    let members = (0..arguments.nodes).map(NodeId).collect();
    let system = QuorumSystem::new(&spec, members).map_err(invalid)?;
    let report = QuorumReport::new(&spec, &system);
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(report.to_json()),
        Format::Table | Format::Wide => data(report.to_table().as_bytes()),
        Format::Simple => report.to_lines().iter().try_for_each(line),
    }?;
    Ok(Exit::Ok)
}

struct QuorumReport {
    spec: QuorumSpec,
    phases: [Phase; 2],
    /// The share of batches that each member stores, per mille. This assumes that the leader rotates through all
    /// minimal phase 2 quorums.
    load: Vec<(NodeId, usize)>,
}

struct Phase {
    name: &'static str,
    /// Number of minimal quorums: those from which no member can be removed.
    quorums: usize,
    /// Sizes of the smallest and the largest minimal quorum.
    sizes: (usize, usize),
    /// How many members can fail while a quorum remains, in the worst case and in the best case.
    tolerated_failures: (usize, usize),
}

impl QuorumReport {
    fn new(spec: &QuorumSpec, system: &QuorumSystem) -> Self {
        let members = system.members();
        let phase2 = minimal_quorums(members, |nodes| system.has_phase2_quorum(nodes));
        let phase1 = minimal_quorums(members, |nodes| system.has_phase1_quorum(nodes));
        let quorum_count = |node: NodeId| phase2.iter().filter(|quorum| quorum.contains(node)).count();
        let load = members.iter().map(|node| (node, quorum_count(node) * 1000 / phase2.len())).collect();
        let phases = [
            Phase::new("phase2", members, &phase2, |nodes| system.has_phase2_quorum(nodes)),
            Phase::new("phase1", members, &phase1, |nodes| system.has_phase1_quorum(nodes)),
        ];
        Self { spec: spec.clone(), phases, load }
    }

    fn to_table(&self) -> String {
        let heading = ["PHASE", "QUORUMS", "MEMBERS", "SURVIVES AT WORST", "SURVIVES AT BEST"];
        let rows = self.phases.each_ref().map(|phase| {
            let (smallest, largest) = phase.sizes;
            let size = if smallest == largest { smallest.to_string() } else { format!("{smallest} to {largest}") };
            let [quorums, worst, best] =
                [phase.quorums, phase.tolerated_failures.0, phase.tolerated_failures.1].map(|n| n.to_string());
            vec![phase.name.to_owned(), quorums, size, worst, best]
        });
        let load: Vec<Vec<String>> =
            self.load.iter().map(|(node, load)| vec![node.to_string(), percent(*load)]).collect();
        format!("{}\n{}", columns(&heading, &rows), columns(&["NODE", "LOAD"], &load))
    }

    fn to_lines(&self) -> Vec<String> {
        let phase = |phase: &Phase| {
            let Phase { name, quorums, sizes: (smallest, largest), tolerated_failures: (worst, best) } = phase;
            format!(
                "{name} quorums={quorums} smallest={smallest} largest={largest} survives_at_worst={worst} \
                 survives_at_best={best}"
            )
        };
        let load = self.load.iter().map(|(node, load)| format!("{node} load={}", percent(*load)));
        self.phases.iter().map(phase).chain(load).collect()
    }

    fn to_json(&self) -> Value {
        let phase = |phase: &Phase| {
            json!({
                "quorums": phase.quorums,
                "smallest": phase.sizes.0,
                "largest": phase.sizes.1,
                "survives_at_worst": phase.tolerated_failures.0,
                "survives_at_best": phase.tolerated_failures.1,
            })
        };
        let load = self.load.iter().map(|(node, load)| json!({ "node": node.0, "load_per_mille": load }));
        json!({
            "quorum": self.spec.to_string(),
            "members": self.load.len(),
            "phase2": phase(&self.phases[0]),
            "phase1": phase(&self.phases[1]),
            "load": load.collect::<Vec<_>>(),
        })
    }
}

impl Phase {
    fn new(name: &'static str, members: NodeSet, minimal: &[NodeSet], is_quorum: impl Fn(NodeSet) -> bool) -> Self {
        let min_size = minimal.iter().map(|quorum| quorum.len()).min().expect("a checked system has quorums");
        let max_size = minimal.iter().map(|quorum| quorum.len()).max().expect("a checked system has quorums");
        let fatal_failures = members.subsets().filter(|failed| !is_quorum(members.difference(*failed)));
        let fewest_fatal =
            fatal_failures.map(|failed| failed.len()).min().expect("no quorum is left when all members have failed");
        let tolerated_failures = (fewest_fatal - 1, members.len() - min_size);
        Self { name, quorums: minimal.len(), sizes: (min_size, max_size), tolerated_failures }
    }
}

/// All minimal quorums: sets that stop being a quorum if any one member is removed.
fn minimal_quorums(members: NodeSet, is_quorum: impl Fn(NodeSet) -> bool) -> Vec<NodeSet> {
    let is_minimal = |set: NodeSet| set.iter().all(|node| !is_quorum(set.without(node)));
    members.subsets().filter(|set| is_quorum(*set) && is_minimal(*set)).collect()
}

fn percent(per_mille: usize) -> String {
    format!("{}.{}%", per_mille / 10, per_mille % 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    fn check(spec: &str, nodes: u8, expect: Expect) {
        let spec = spec.parse().unwrap();
        let system = QuorumSystem::new(&spec, (0..nodes).map(NodeId).collect()).unwrap();
        expect.assert_eq(&QuorumReport::new(&spec, &system).to_table());
    }

    #[test]
    fn fixed_quorums_spread_load_evenly() {
        check(
            "fixed:2",
            5,
            expect![[r#"
                PHASE   QUORUMS  MEMBERS  SURVIVES AT WORST  SURVIVES AT BEST
                phase2  10       2        3                  3
                phase1  5        4        1                  1

                NODE  LOAD
                n0    40.0%
                n1    40.0%
                n2    40.0%
                n3    40.0%
                n4    40.0%
            "#]],
        );
    }

    #[test]
    fn heavy_member_dominates_weighted_quorums() {
        check(
            "weighted:3,1,1,1/q2=4/q1=3",
            4,
            expect![[r#"
                PHASE   QUORUMS  MEMBERS  SURVIVES AT WORST  SURVIVES AT BEST
                phase2  3        2        0                  2
                phase1  2        1 to 3   1                  3

                NODE  LOAD
                n0    100.0%
                n1    33.3%
                n2    33.3%
                n3    33.3%
            "#]],
        );
    }

    #[test]
    fn grid_fault_tolerance_depends_on_which_members_fail() {
        check(
            "grid:2x3",
            6,
            expect![[r#"
                PHASE   QUORUMS  MEMBERS  SURVIVES AT WORST  SURVIVES AT BEST
                phase2  3        2        2                  4
                phase1  2        3        1                  3

                NODE  LOAD
                n0    33.3%
                n1    33.3%
                n2    33.3%
                n3    33.3%
                n4    33.3%
                n5    33.3%
            "#]],
        );
        check(
            "grid:2x3/transposed",
            6,
            expect![[r#"
                PHASE   QUORUMS  MEMBERS  SURVIVES AT WORST  SURVIVES AT BEST
                phase2  2        3        1                  3
                phase1  3        2        2                  4

                NODE  LOAD
                n0    50.0%
                n1    50.0%
                n2    50.0%
                n3    50.0%
                n4    50.0%
                n5    50.0%
            "#]],
        );
    }

    #[test]
    fn explicit_quorums_report_a_size_range() {
        check(
            "explicit:q2=0+1,0+2+3,0+1+2/q1=0,1+2,1+3",
            4,
            expect![[r#"
                PHASE   QUORUMS  MEMBERS  SURVIVES AT WORST  SURVIVES AT BEST
                phase2  2        2 to 3   0                  2
                phase1  3        1 to 2   1                  3

                NODE  LOAD
                n0    100.0%
                n1    50.0%
                n2    50.0%
                n3    50.0%
            "#]],
        );
    }
}
