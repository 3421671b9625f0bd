//! Tests of the quorum systems: in clusters of up to seven members, every set of members is checked.

use super::*;
use alloc::{
    format,
    string::{String, ToString},
    vec,
};

fn members(n: u8) -> NodeSet {
    (0..n).map(NodeId).collect()
}

/// Checks by brute force over all sets that each phase has quorums and that every phase 1 quorum intersects every
/// phase 2 quorum.
fn check_quorums(spec: &QuorumSpec, n: u8) {
    let system = QuorumSystem::new(spec, members(n)).unwrap();
    let phase1: Vec<_> = members(n).subsets().filter(|set| system.has_phase1_quorum(*set)).collect();
    let phase2: Vec<_> = members(n).subsets().filter(|set| system.has_phase2_quorum(*set)).collect();
    assert!(!phase1.is_empty() && !phase2.is_empty(), "{spec} of {n} has quorums");
    let smallest = phase2.iter().map(|set| set.len()).min();
    assert_eq!(Some(system.smallest_phase2_quorum()), smallest, "{spec} of {n}");
    let overlaps: Vec<_> = phase1.iter().flat_map(|q1| phase2.iter().map(|q2| q1.intersection(*q2))).collect();
    let is_voter = |member: &NodeId| phase2.iter().any(|q2| !system.has_phase2_quorum(q2.without(*member)));
    let is_redundant = |member| !overlaps.contains(&NodeSet::only(member));
    assert_eq!(system.has_redundant_voter(), members(n).iter().filter(is_voter).any(is_redundant), "{spec} of {n}");
    for q1 in &phase1 {
        for q2 in &phase2 {
            assert!(!q1.intersection(*q2).is_empty(), "{spec} of {n}: {q1} does not intersect {q2}");
        }
    }
}

#[test]
fn phase1_and_phase2_quorums_intersect_up_to_seven_members() {
    for n in 1..=7_u8 {
        let mut specs = vec![QuorumSpec::Majority, QuorumSpec::NonStrictMajority, QuorumSpec::AllIn, QuorumSpec::OneIn];
        specs.extend((1..=i64::from(n)).map(QuorumSpec::Fixed));
        for phase2 in 1..=u32::from(n) {
            for phase1 in u32::from(n) + 1 - phase2..=u32::from(n) {
                specs.push(QuorumSpec::Weighted { weights: vec![1; n.into()], phase2, phase1 });
            }
        }
        for rows in (1..=n).filter(|rows| n % rows == 0) {
            let grid = |transposed| QuorumSpec::Grid { rows, columns: n / rows, transposed };
            specs.extend([grid(false), grid(true)]);
        }
        for spec in specs {
            check_quorums(&spec, n);
        }
    }
}

#[test]
fn weighted_and_explicit_systems_are_valid_iff_quorums_intersect() {
    // How many systems were valid, and how many had disjoint quorums.
    let mut verdicts = [0; 2];
    // `q2` and `q1` tell whether a set contains a phase 2 quorum and a phase 1 quorum, respectively.
    let mut check_verdict = |spec: QuorumSpec, n: u8, q2: &dyn Fn(NodeSet) -> bool, q1: &dyn Fn(NodeSet) -> bool| {
        let disjoint = members(n).subsets().any(|set| q2(set) && q1(members(n).difference(set)));
        verdicts[usize::from(disjoint)] += 1;
        match QuorumSystem::new(&spec, members(n)) {
            Ok(_) => assert!(!disjoint, "{spec}"),
            Err(QuorumError::Disjoint { phase2, phase1, .. }) => {
                assert!(disjoint && phase2.intersection(phase1).is_empty(), "{spec}");
                assert!(q2(phase2) && q1(phase1), "{spec}: {phase2} and {phase1} are quorums");
            }
            Err(error) => panic!("{error}"),
        }
    };
    for weights in [[1, 1, 1, 1], [3, 1, 1, 1], [2, 2, 2, 1], [5, 3, 2, 2]] {
        let weigh = |set: NodeSet| set.iter().map(|node| u32::from(weights[usize::from(node.0)])).sum::<u32>();
        for phase2 in 0..=total_weight(&weights) {
            for phase1 in 0..=total_weight(&weights) {
                let spec = QuorumSpec::Weighted { weights: weights.to_vec(), phase2, phase1 };
                check_verdict(spec, 4, &|set| weigh(set) >= phase2, &|set| weigh(set) >= phase1);
            }
        }
    }
    // Among three members: every choice of two sets for phase 2 and one set for phase 1.
    let all: Vec<NodeSet> = members(3).subsets().collect();
    for (q2_a, q2_b, q1) in all.iter().flat_map(|a| all.iter().flat_map(|b| all.iter().map(|c| (*a, *b, *c)))) {
        let spec = QuorumSpec::Explicit { phase2: vec![q2_a, q2_b], phase1: vec![q1] };
        let contains = |set: NodeSet, quorum: NodeSet| quorum.difference(set).is_empty();
        check_verdict(spec, 3, &|set| contains(set, q2_a) || contains(set, q2_b), &|set| contains(set, q1));
    }
    assert!(verdicts[0] > 100 && verdicts[1] > 100, "both verdicts are common: {verdicts:?}");
}

#[test]
fn each_invalid_quorum_system_has_its_own_error() {
    let error_of = |text: &str, n| {
        QuorumSystem::new(&text.parse().unwrap(), members(n)).map(|_| String::new()).unwrap_err().to_string()
    };
    for k in [-1, 0, 6, i64::MIN, i64::MAX] {
        let error = error_of(&format!("fixed:{k}"), 5);
        assert!(error.contains("K must be from 1 to 5"), "{error}");
    }
    for (text, expected) in [
        ("weighted:3,1,1/q2=4/q1=3", "needs 3 members, but there are 4"),
        ("weighted:3,1,1,1/q2=7/q1=1", "a quorum must weigh 7, and all members together weigh 6"),
        (
            "weighted:3,1,1,1/q2=3/q1=3",
            "the phase 2 quorum {n0} and the phase 1 quorum {n1 n2 n3} have no member in common",
        ),
        ("weighted:1,1,1,1/q2=0/q1=4", "the phase 2 quorum {} and the phase 1 quorum {n0 n1 n2 n3}"),
        ("grid:2x3", "needs 6 members, but there are 4"),
        ("grid:0x0", "needs 0 members, but there are 4"),
        ("explicit:q2=0+4/q1=0", "contains n4, which is not a member"),
        ("explicit:q2=0+1,2+3/q1=0+2,2", "the phase 2 quorum {n0 n1} and the phase 1 quorum {n2}"),
    ] {
        let error = error_of(text, 4);
        assert!(error.contains(expected) && error.contains(text), "{error}");
    }
    assert_eq!(QuorumSystem::new(&QuorumSpec::Majority, NodeSet::EMPTY), Err(QuorumError::Members(0)));
    assert_eq!(QuorumSystem::new(&QuorumSpec::Majority, members(17)), Err(QuorumError::Members(17)));
    let too_many_sets = QuorumSpec::Explicit { phase2: vec![members(1); SETS_MAX + 1], phase1: vec![members(1)] };
    assert_eq!(QuorumSystem::new(&too_many_sets, members(1)), Err(QuorumError::Sets(SETS_MAX + 1)));
    let no_sets = QuorumSpec::Explicit { phase2: vec![members(1)], phase1: vec![] };
    assert_eq!(QuorumSystem::new(&no_sets, members(1)), Err(QuorumError::Sets(0)));
}

#[test]
fn votes_of_non_members_do_not_count() {
    let with_non_members: NodeSet = [NodeId(0), NodeId(7), NodeId(8)].into_iter().collect();
    for text in ["majority", "weighted:1,1,1/q2=2/q1=2", "grid:3x1", "explicit:q2=0+1/q1=1"] {
        let system = QuorumSystem::new(&text.parse().unwrap(), members(3)).unwrap();
        assert!(!system.has_phase2_quorum(with_non_members), "{text}");
    }
}

#[test]
fn weights_and_grid_positions_are_assigned_in_order_of_member_id() {
    let sparse: NodeSet = [1, 4, 9, 12].into_iter().map(NodeId).collect();
    let set = |ids: &[u8]| ids.iter().copied().map(NodeId).collect::<NodeSet>();
    let grid = QuorumSystem::new(&"grid:2x2".parse().unwrap(), sparse).unwrap();
    assert!(grid.has_phase1_quorum(set(&[1, 4])) && !grid.has_phase1_quorum(set(&[1, 9])), "rows");
    assert!(grid.has_phase2_quorum(set(&[4, 12])) && !grid.has_phase2_quorum(set(&[1, 4])), "columns");
    let weighted = QuorumSystem::new(&"weighted:1,1,1,5/q2=5/q1=4".parse().unwrap(), sparse).unwrap();
    assert!(weighted.has_phase2_quorum(set(&[12])) && !weighted.has_phase1_quorum(set(&[1, 4, 9])));
}

/// Guards against fault 22 in `docs/internals/prototype-faults.md`.
#[test]
fn f22_no_quorum_is_empty_or_larger_than_the_cluster() {
    for n in 1..=MEMBERS_MAX as u8 {
        let fixed_system = |k: i64| QuorumSystem::new(&QuorumSpec::Fixed(k), members(n));
        for k in [i64::MIN, -1, 0, i64::from(n) + 1, i64::MAX] {
            let error = QuorumError::Size { spec: QuorumSpec::Fixed(k), members: n.into() };
            assert_eq!(fixed_system(k), Err(error), "fixed:{k} of {n}");
        }
        for k in 1..=i64::from(n) {
            assert!(fixed_system(k).is_ok(), "fixed:{k} of {n}");
        }
    }
}

#[test]
fn a_specification_applies_to_the_members_that_are_not_readers() {
    let set = |ids: &[u8]| ids.iter().copied().map(NodeId).collect::<NodeSet>();
    let system = |text: &str| QuorumSystem::with_readers(&text.parse().unwrap(), members(6), set(&[0, 3]));
    for text in ["majority", "all-in", "fixed:2", "grid:2x2", "weighted:3,1,1,1/q2=4/q1=3", "explicit:q2=1+2/q1=1,2"] {
        let with_readers = system(text).unwrap();
        let without_readers = QuorumSystem::new(&text.parse().unwrap(), set(&[1, 2, 4, 5]));
        let verdict =
            |quorums: &QuorumSystem, nodes| (quorums.has_phase1_quorum(nodes), quorums.has_phase2_quorum(nodes));
        let without_readers = without_readers.unwrap();
        assert!(
            members(6).subsets().all(|nodes| verdict(&with_readers, nodes) == verdict(&without_readers, nodes)),
            "{text}"
        );
    }
    let message = system("weighted:1,1,0,1/q2=2/q1=2").unwrap_err().to_string();
    assert!(message.ends_with("give n4 role = \"reader\""), "{message}");
    assert!(matches!(system("grid:2x3"), Err(QuorumError::Shape { members: 4, .. })));
    assert!(matches!(system("explicit:q2=0+1/q1=1"), Err(QuorumError::NotMember { node: NodeId(0), .. })));
}
