//! Checks that the axioms about indexes hold for the natural numbers. If an axiom were false for some window size, the
//! proof would not cover that size.

use iosdb_proof::{
    PROTOCOL,
    eval::{Interpretation, Program, Row, State, Value},
    model::{Action, Model, SortId, SymbolId},
    parser::parse,
};

/// Interprets the model's symbols over the numbers 0 to 6. Epoch `e` has the window size `e + 1`.
struct Numbers<'a>(&'a Model);

impl Interpretation for Numbers<'_> {
    fn apply(&self, symbol: SymbolId, arguments: &Row) -> Value {
        let window = arguments[0] + 1;
        match (self.0.symbols[symbol].name.as_str(), *arguments) {
            ("next", [i, j, ..]) => Value::from(j == i + 1),
            ("in_window", [_, i, j, ..]) => Value::from(j <= i + window),
            ("window_apart", [_, i, j, ..]) => Value::from(j >= i + window),
            ("zero" | "epoch_of" | "phase1" | "phase2" | "in", _) => 0,
            (name, _) => panic!("`{name}` needs a meaning here"),
        }
    }

    fn values(&self, _: SortId) -> &[Value] {
        &[0, 1, 2, 3, 4, 5, 6]
    }
}

/// The name of the first axiom in the model `text` that does not hold for [`Numbers`].
fn false_axiom(text: &str) -> Option<String> {
    let mut model = parse(text).unwrap();
    let name = "axioms".to_owned();
    let guards = model.axioms.clone();
    model.actions = vec![Action { name, parameters: vec![], guards, updates: vec![], ghost_updates: vec![] }];
    let program = Program::new(model, &["axioms()"]).unwrap();
    State::initial(&program).step(&Numbers(program.model()), 0, &[]).err().map(str::to_owned)
}

#[test]
fn the_axioms_hold_for_small_numbers() {
    assert_eq!(false_axiom(PROTOCOL), None);
    assert_eq!(false_axiom(&format!("{PROTOCOL} axiom narrow: i < j -> window_apart(e, i, j)")).unwrap(), "narrow");
}
