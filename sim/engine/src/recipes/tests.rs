//! Random runs keep every rule, and the judge notices each rule that is broken on purpose.

use super::*;

/// The first seed of a series that breaks a rule.
fn first_violation(seeds: u64, sabotage: Option<Sabotage>, tally: &mut Tally) -> Option<(u64, Violation)> {
    (0..seeds).find_map(|seed| Some((seed, Model::new(seed, sabotage).run(tally).err()?)))
}

#[test]
fn claims_keep_their_rules_whatever_happens() {
    let mut tally = Tally::new();
    assert_eq!(first_violation(500, None, &mut tally), None);
    assert!(tally.len() == 14 && tally.values().all(|count| *count > 100), "a situation is hardly reached: {tally:?}");
}

#[test]
fn the_judge_notices_every_broken_rule() {
    use Sabotage::{
        CountsFromAnswer, NoDeletions, NoRevocation, OtherToken, SkipsConfirmation, UnconditionalProclaim,
        UnfencedWrites,
    };
    let all = [
        SkipsConfirmation,
        CountsFromAnswer,
        OtherToken,
        UnfencedWrites,
        UnconditionalProclaim,
        NoDeletions,
        NoRevocation,
    ];
    for sabotage in all {
        let (seed, found) = first_violation(1000, Some(sabotage), &mut Tally::new()).expect("the judge notices");
        println!("{sabotage:?}, seed {seed}: {found}");
        let is_expected = matches!(
            (sabotage, &found),
            (SkipsConfirmation | CountsFromAnswer, Violation::TooManyHolders { .. })
                | (SkipsConfirmation | OtherToken, Violation::TokenNotHigher { .. })
                | (UnfencedWrites, Violation::StaleWrite { .. })
                | (UnconditionalProclaim, Violation::ValueWentBack { .. })
                | (NoDeletions, Violation::WaitsForEver { .. })
                | (NoRevocation, Violation::LeftBehind(_))
        );
        assert!(is_expected, "{sabotage:?}: {found}");
    }
}
