//! Compares the evaluator's query plans with a naive evaluation of the formulas, on random states of the protocol's
//! model.

use super::*;
use crate::{
    PROTOCOL,
    model::{Action, Formula, Model, VariableId},
    parser::parse,
};

const VALUES: [Value; 3] = [0, 1, 2];

fn hash(values: impl IntoIterator<Item = u64>) -> u64 {
    values.into_iter().fold(1, |hash: u64, value| (hash ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
        >> 8
}

/// Gives every symbol a random interpretation, and evaluates quantifiers by trying all values.
struct Naive<'m> {
    model: &'m Model,
    seed: u64,
}

impl Interpretation for Naive<'_> {
    fn apply(&self, symbol: SymbolId, arguments: &Row) -> Value {
        let key = [self.seed, symbol as u64];
        let random = hash(key.into_iter().chain(*arguments));
        match self.model.symbols[symbol].result {
            Some(_) => random % 3,
            None => Value::from(random % 8 < [0, 1, 4, 7, 8][hash(key) as usize % 5]),
        }
    }

    fn values(&self, _: SortId) -> &[Value] {
        &VALUES
    }
}

/// All ways to extend the assignment `values` with a value for each of `variables`.
fn assignments(variables: &[VariableId], values: &[(VariableId, Value)]) -> Vec<Vec<(VariableId, Value)>> {
    let Some((first, rest)) = variables.split_first() else { return vec![values.to_vec()] };
    VALUES.iter().flat_map(|value| assignments(rest, &[values, &[(*first, *value)]].concat())).collect()
}

impl Naive<'_> {
    fn value(&self, term: &Term, values: &[(VariableId, Value)]) -> Value {
        match term {
            Term::Variable(variable) => values.iter().find(|(other, _)| other == variable).unwrap().1,
            Term::Apply(function, arguments) => self.apply(*function, &self.row(arguments, values)),
        }
    }

    fn row(&self, terms: &[Term], values: &[(VariableId, Value)]) -> Row {
        padded(terms.iter().map(|term| self.value(term, values)), 0)
    }

    fn holds(&self, formula: &Formula, values: &[(VariableId, Value)]) -> bool {
        match formula {
            Formula::Holds(relation, arguments) => self.apply(*relation, &self.row(arguments, values)) == 1,
            Formula::Equal(left, right) => self.value(left, values) == self.value(right, values),
            Formula::Less(left, right) => self.value(left, values) < self.value(right, values),
            Formula::LessOrEqual(left, right) => self.value(left, values) <= self.value(right, values),
            Formula::Not(body) => !self.holds(body, values),
            Formula::And(parts) => parts.iter().all(|part| self.holds(part, values)),
            Formula::Or(parts) => parts.iter().any(|part| self.holds(part, values)),
            Formula::Implies(premise, conclusion) => !self.holds(premise, values) || self.holds(conclusion, values),
            Formula::Forall(bound, body) => assignments(bound, values).iter().all(|values| self.holds(body, values)),
            Formula::Exists(bound, body) => assignments(bound, values).iter().any(|values| self.holds(body, values)),
        }
    }

    fn state<'p>(&self, program: &'p Program) -> State<'p> {
        let mut state = State::initial(program);
        for (relation, symbol) in self.model.symbols.iter().enumerate() {
            let all = assignments(&symbol.parameters, &[]);
            let rows = all.iter().map(|values| padded(values.iter().map(|(_, value)| *value), 0));
            rows.filter(|row| self.apply(relation, row) == 1).for_each(|row| set(&mut state, relation, row, true));
        }
        state
    }

    fn update(&self, state: &mut State, action: &Action, values: &[(VariableId, Value)]) {
        for update in &action.updates {
            for values in assignments(&update.variables, values) {
                if update.condition.as_ref().is_none_or(|condition| self.holds(condition, &values)) {
                    set(state, update.relation, self.row(&update.arguments, &values), update.adds);
                }
            }
        }
    }
}

fn set(state: &mut State, relation: SymbolId, row: Row, is_present: bool) {
    for (table, order) in state.tables[relation].iter_mut().zip(&state.program.column_orders[relation]) {
        let row = padded(order.iter().map(|column| row[*column]), 0);
        _ = if is_present { table.insert(row) } else { table.remove(&row) };
    }
}

/// The *open* parameters: those for which the test passes no argument. The evaluator must find their values.
fn open_parameters(model: &Model, action: &Action) -> Vec<VariableId> {
    let is_open = |parameter: &VariableId| ["n", "w", "j"].contains(&model.variables[*parameter].name.as_str());
    action.parameters.iter().copied().filter(is_open).collect()
}

fn signature(model: &Model, action: &Action) -> String {
    let open = open_parameters(model, action);
    let names = action
        .parameters
        .iter()
        .map(|parameter| if open.contains(parameter) { "_" } else { &model.variables[*parameter].name });
    format!("{}({})", action.name, names.collect::<Vec<_>>().join(", "))
}

#[test]
#[ignore = "nightly"]
fn steps_agree_with_a_naive_evaluation() {
    let model = &parse(PROTOCOL).unwrap();
    let signatures: Vec<String> = model.actions.iter().map(|action| signature(model, action)).collect();
    let program = Program::new(model.clone(), &signatures.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    let mut performed = BTreeSet::new();
    for seed in 0..200 {
        let naive = Naive { model, seed };
        let before = naive.state(&program);
        let copy = || State { tables: before.tables.clone(), ..State::initial(&program) };
        for (position, action) in model.actions.iter().enumerate() {
            let (name, given) = program.signature(position);
            let arguments: Vec<Value> = given.iter().map(|parameter| hash([*parameter as u64, seed]) % 3).collect();
            let given: Vec<_> = given.iter().copied().zip(arguments.iter().copied()).collect();
            let mut solutions = assignments(&open_parameters(model, action), &given);
            let failing = action.guards.iter().find(|guard| {
                solutions.retain(|values| naive.holds(&guard.formula, values));
                solutions.is_empty()
            });
            let mut state = copy();
            let mut expected = copy();
            let result = state.step(&naive, position, &arguments);
            assert_eq!(result.err(), failing.map(|guard| guard.name.as_str()), "{name}, seed {seed}");
            if result.is_ok() {
                let found = solutions
                    .iter()
                    .find(|solution| solution.iter().all(|(variable, value)| state.variables[*variable] == *value));
                naive.update(&mut expected, action, found.expect("the open parameters satisfy the guards"));
                performed.insert(name);
            }
            assert!(state.tables == expected.tables, "{name}, seed {seed}");
        }
    }
    assert_eq!(performed, model.actions.iter().map(|action| action.name.as_str()).collect());
}

#[test]
fn signatures_must_match_the_actions() {
    let model = parse("sort member: m, n\nstate met(m, n) \"m met n\"\naction meet(m, n) add met(m, n)").unwrap();
    let error = |signatures: &[&str]| Program::new(model.clone(), signatures).err();
    assert_eq!(error(&["meet(m, n)"]), None);
    assert_eq!(error(&[]).unwrap(), "`meet` has no signature");
    assert_eq!(error(&["meet(n, m)"]).unwrap(), "the model has no action `meet(n, m)`");
    assert_eq!(error(&["meet(m, _)"]).unwrap(), "no guard restricts an open parameter of `meet(m, _)`");
}
