//! Tests that need no solver. The script `sim/proof/check` runs the solver, and also checks that a proof can fail.

use super::*;
use crate::{PROTOCOL, parser::parse};

const LOCK: &str = r#"sort member: m, n
    state holds(m) "m holds the lock"
    ghost held(m) "m has held the lock"
    action take(m) require is_free: forall n. not holds(n) add holds(m) add held(m)
    action release(m) remove holds(m)
"#;

/// The titles of the proof obligations of the model in `text`. Fails if an obligation is not decidable.
fn titles(text: &str) -> Result<Vec<String>, String> {
    obligations(&parse(text)?)?
        .iter()
        .map(|obligation| obligation.require_decidable().map(|()| obligation.title()))
        .collect()
}

#[test]
fn all_obligations_of_the_protocol_are_decidable() {
    assert!(titles(PROTOCOL).unwrap().contains(&"accept preserves ruled_out_views_lack_a_quorum".to_owned()));
}

#[test]
fn an_invariant_is_checked_in_the_initial_state_and_after_each_action_that_affects_it() {
    let titles = titles(&format!("{LOCK} invariant a: holds(m) invariant b: held(m) theorem c: held(m)")).unwrap();
    assert_eq!(titles[..3], ["a holds initially", "b holds initially", "c follows from the invariants"]);
    assert_eq!(titles[3..], ["take preserves a", "take preserves b", "release preserves a"]);
}

#[test]
fn faulty_models_are_rejected() {
    for (text, error) in [
        ("lemma a using a: holds(m)", "a uses a, which is neither an invariant nor an earlier lemma"),
        ("lemma a using b: held(m) lemma b: held(m)", "a uses b, which is neither an invariant nor an earlier lemma"),
        ("invariant a: held(m) -> exists n. m != n", "take preserves a: the quantifiers form a cycle through member"),
        ("axiom a: not holds(m)", "line 6: the axiom `a` depends on the state"),
        ("action a(m) require b: held(m)", "line 6: the action `a` depends on a ghost"),
        ("action a(m) add holds(m) if held(m)", "line 6: the action `a` depends on a ghost"),
        ("action a(m) require b: holds(n)", "line 6: `n` is not bound"),
        ("action a(m) require b: exists m. holds(m)", "line 6: `m` is bound already"),
        ("action take(m)", "line 6: `take` is declared twice"),
        ("theorem a: holds(m, n)", "line 6: `holds` takes (member)"),
        ("theorem a: m < n", "line 6: the sort `member` has no comparison `<`"),
        ("theorem a: (holds(m)", "line 6: expected `)`, found ``"),
        ("sizes 0 member", "line 6: expected a size, found `0`"),
    ] {
        assert_eq!(titles(&format!("{LOCK}{text}")), Err(error.to_owned()));
    }
}

#[test]
fn operators_bind_as_in_logic() {
    let formula = |text| parse(&format!("{LOCK} theorem a: {text}")).unwrap().theorems.remove(0).formula;
    assert_eq!(
        formula("not holds(m) and held(m) or holds(m) -> held(m) -> exists n. holds(n) or m = n"),
        formula("(((not holds(m)) and held(m)) or holds(m)) -> (held(m) -> (exists n. (holds(n) or m = n)))")
    );
}

#[test]
fn a_guard_is_removed_by_its_name() {
    let mut model = parse(LOCK).unwrap();
    assert!(remove_guard(&mut model, "release.is_free").is_err());
    assert_eq!(remove_guard(&mut model, "take.is_free"), Ok(()));
    assert!(model.actions[0].guards.is_empty());
}
