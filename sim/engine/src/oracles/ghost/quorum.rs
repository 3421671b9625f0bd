//! An independent implementation of the quorum systems, derived from their definitions. If the ghost used the code in
//! `core/`, it would share the mistakes of that code.

use iosdb_core::{Configuration, ConfiguredRole, NodeId, NodeSet, QuorumSpec};

/// The phase 1 and phase 2 quorums of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quorums {
    /// The members that are not readers.
    voters: NodeSet,
    phase2: Rule,
    phase1: Rule,
}

/// A condition on a set of members.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Rule {
    /// At least this many members.
    AtLeast(usize),
    /// The members' total weight reaches a threshold. The fields are the weights, by ascending id, and the threshold.
    Weight(Vec<u64>, u64),
    /// All members of at least one column of the grid.
    Column { rows: u8, columns: u8 },
    /// All members of at least one row of the grid.
    Row { rows: u8, columns: u8 },
    /// All members of at least one of these sets.
    OneOf(Vec<NodeSet>),
}

impl Quorums {
    /// The quorums of a configuration.
    pub fn new(configuration: &Configuration) -> Self {
        let is_reader = |id: &NodeId| configuration.spec().roles.get(id) == Some(&ConfiguredRole::Reader);
        let voters: NodeSet = configuration.members().iter().copied().filter(|id| !is_reader(id)).collect();
        let voter_count = voters.len();
        let more_than_half = voter_count / 2 + 1;
        let (phase2, phase1) = match &configuration.spec().quorum {
            QuorumSpec::Majority => (Rule::AtLeast(more_than_half), Rule::AtLeast(more_than_half)),
            QuorumSpec::NonStrictMajority => (Rule::AtLeast(voter_count.div_ceil(2)), Rule::AtLeast(more_than_half)),
            QuorumSpec::AllIn => (Rule::AtLeast(voter_count), Rule::AtLeast(1)),
            QuorumSpec::OneIn => (Rule::AtLeast(1), Rule::AtLeast(voter_count)),
            QuorumSpec::Fixed(phase2_size) => {
                let phase2_size =
                    usize::try_from(*phase2_size).expect("a valid configuration has a positive quorum size");
                (Rule::AtLeast(phase2_size), Rule::AtLeast(voter_count + 1 - phase2_size))
            }
            QuorumSpec::Weighted { weights, phase2, phase1 } => {
                let weights: Vec<u64> = weights.iter().copied().map(u64::from).collect();
                (Rule::Weight(weights.clone(), (*phase2).into()), Rule::Weight(weights, (*phase1).into()))
            }
            QuorumSpec::Grid { rows, columns, transposed } => {
                let rows = *rows;
                let columns = *columns;
                let column = Rule::Column { rows, columns };
                let row = Rule::Row { rows, columns };
                if *transposed { (row, column) } else { (column, row) }
            }
            QuorumSpec::Explicit { phase2, phase1 } => (Rule::OneOf(phase2.clone()), Rule::OneOf(phase1.clone())),
        };
        Self { voters, phase2, phase1 }
    }

    /// Whether `nodes` contain a phase 2 quorum, which can choose a batch.
    pub fn is_phase2_quorum(&self, nodes: NodeSet) -> bool {
        self.phase2.holds(self.voters, nodes)
    }

    /// Whether `nodes` contain a phase 1 quorum, whose promises make a leader.
    pub fn is_phase1_quorum(&self, nodes: NodeSet) -> bool {
        self.phase1.holds(self.voters, nodes)
    }
}

impl Rule {
    fn holds(&self, voters: NodeSet, nodes: NodeSet) -> bool {
        let nodes = nodes.intersection(voters);
        let has = |row: u8, column: u8, columns: u8| {
            voters.iter().nth(usize::from(row * columns + column)).is_some_and(|node| nodes.contains(node))
        };
        match self {
            Rule::AtLeast(count) => nodes.len() >= *count,
            Rule::Weight(weights, threshold) => {
                let present = voters.iter().zip(weights).filter(|(node, _)| nodes.contains(*node));
                present.map(|(_, weight)| weight).sum::<u64>() >= *threshold
            }
            Rule::Column { rows, columns } => {
                (0..*columns).any(|column| (0..*rows).all(|row| has(row, column, *columns)))
            }
            Rule::Row { rows, columns } => (0..*rows).any(|row| (0..*columns).all(|column| has(row, column, *columns))),
            Rule::OneOf(sets) => sets.iter().any(|set| set.iter().all(|node| nodes.contains(node))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::{Profile, generate};
    use iosdb_core::ConfigurationSpec;

    fn assert_matches_core(configuration: &Configuration) {
        let independent = Quorums::new(configuration);
        let from_core = configuration.quorums();
        let members = configuration.members();
        let quorum = &configuration.spec().quorum;
        for bits in 0_u32..1 << members.len() {
            let set: NodeSet = members.iter().copied().filter(|id| bits >> id.0 & 1 == 1).collect();
            assert_eq!(
                independent.is_phase2_quorum(set),
                from_core.has_phase2_quorum(set),
                "{quorum} of {members:?}: {set}"
            );
            assert_eq!(
                independent.is_phase1_quorum(set),
                from_core.has_phase1_quorum(set),
                "{quorum} of {members:?}: {set}"
            );
        }
    }

    #[test]
    fn quorums_match_the_core_crate_for_up_to_six_members() {
        for member_count in 1..=6_u8 {
            let members: Vec<NodeId> = (0..member_count).map(NodeId).collect();
            let fixed = (1..=i64::from(member_count)).map(QuorumSpec::Fixed);
            let named = [QuorumSpec::Majority, QuorumSpec::NonStrictMajority, QuorumSpec::AllIn, QuorumSpec::OneIn];
            for quorum in fixed.chain(named) {
                let spec = ConfigurationSpec { members: members.clone(), quorum, ..Default::default() };
                assert_matches_core(&Configuration::new(spec).unwrap());
            }
        }
    }

    #[test]
    #[ignore = "nightly"]
    fn quorums_match_the_core_crate_for_generated_configurations() {
        for seed in 0..1000 {
            assert_matches_core(
                &generate(&Default::default(), Profile::Service, seed).cluster.configuration().unwrap(),
            );
        }
    }
}
