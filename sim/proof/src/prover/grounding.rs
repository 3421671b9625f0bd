//! Translates the model to propositional logic, by giving each sort (type) a small, fixed number of values. Only the
//! search for examples needs this translation.

use super::smt::{State, apply};
use crate::model::{Action, Formula, Model, SortId, SymbolId, Term, VariableId};

const TRUE: &str = "true";
const FALSE: &str = "false";

pub fn all(parts: impl IntoIterator<Item = String>) -> String {
    join("and", TRUE, FALSE, parts)
}

pub fn any(parts: impl IntoIterator<Item = String>) -> String {
    join("or", FALSE, TRUE, parts)
}

/// Joins `parts` with `operator`. Parts equal to `neutral` are dropped. If any part equals `decisive`, then `decisive`
/// is the result.
fn join(operator: &str, neutral: &str, decisive: &str, parts: impl IntoIterator<Item = String>) -> String {
    let undecided_parts =
        parts.into_iter().filter(|part| part != neutral).map(|part| (part != decisive).then_some(part));
    match undecided_parts.collect::<Option<Vec<String>>>() {
        None => decisive.to_owned(),
        Some(mut undecided_parts) if undecided_parts.len() <= 1 => undecided_parts.pop().unwrap_or(neutral.to_owned()),
        Some(undecided_parts) => apply(operator, undecided_parts),
    }
}

pub fn not(formula: &str) -> String {
    match formula {
        TRUE => FALSE.to_owned(),
        FALSE => TRUE.to_owned(),
        _ => format!("(not {formula})"),
    }
}

/// The proposition that `tuple` is in a relation. For a function, `tuple` holds the arguments followed by the result.
pub fn fact(symbol: SymbolId, tuple: &[usize]) -> String {
    tuple.iter().fold(format!("f{symbol}"), |name, value| format!("{name}.{value}"))
}

/// Like [`fact`], but for the state after the action.
pub fn fact_after_action(symbol: SymbolId, tuple: &[usize]) -> String {
    format!("after.{}", fact(symbol, tuple))
}

/// The proposition that a free variable has `value`.
pub fn choice(variable: VariableId, value: usize) -> String {
    format!("x{variable}.{value}")
}

/// A translation for given sizes of the sorts. The values of a sort of size n are `0..n`, in numeric order.
pub struct Grounding<'a> {
    model: &'a Model,
    sizes: Vec<usize>,
    /// The value of each variable while its quantifier is being expanded. `None` means that the solver chooses it.
    values: Vec<Option<usize>>,
    /// The commands for the solver.
    pub text: String,
    pub propositions: Vec<String>,
}

impl<'a> Grounding<'a> {
    pub fn new(model: &'a Model, sizes: Vec<usize>) -> Self {
        let values = vec![None; model.variables.len()];
        let mut grounding = Self { model, sizes, values, text: String::new(), propositions: Vec::new() };
        for (id, symbol) in model.symbols.iter().enumerate() {
            for tuple in grounding.tuples(&symbol.parameters) {
                match symbol.result {
                    Some(sort) => grounding.declare_one_of(sort, |value| fact(id, &[&tuple[..], &[value]].concat())),
                    None => grounding.declare(fact(id, &tuple)),
                }
            }
        }
        grounding
    }

    pub fn size(&self, sort: SortId) -> usize {
        self.sizes[sort]
    }

    pub fn tuples(&self, variables: &[VariableId]) -> Vec<Vec<usize>> {
        variables.iter().fold(vec![Vec::new()], |tuples, variable| {
            let values = 0..self.sizes[self.model.variables[*variable].sort];
            tuples.iter().flat_map(|tuple| values.clone().map(|value| [&tuple[..], &[value]].concat())).collect()
        })
    }

    fn declare(&mut self, name: String) {
        self.text += &format!("(declare-const {name} Bool)\n");
        self.propositions.push(name);
    }

    /// Declares one proposition for each value of `sort`, and asserts that exactly one of them is true.
    fn declare_one_of(&mut self, sort: SortId, name: impl Fn(usize) -> String) {
        for value in 0..self.sizes[sort] {
            self.declare(name(value));
            (0..value).for_each(|lower| self.assert(&not(&all([name(lower), name(value)]))));
        }
        self.assert(&any((0..self.sizes[sort]).map(name)));
    }

    pub fn declare_free(&mut self, variables: &[VariableId]) {
        for variable in variables {
            self.declare_one_of(self.model.variables[*variable].sort, |value| choice(*variable, value));
        }
    }

    pub fn define(&mut self, name: String, formula: &str) {
        self.declare(name.clone());
        self.assert(&format!("(= {name} {formula})"));
    }

    pub fn assert(&mut self, formula: &str) {
        self.text += &format!("(assert {formula})\n");
    }

    /// Declares the parameters of `action`, and defines the facts that it changes.
    pub fn declare_effects(&mut self, action: &Action) {
        self.declare_free(&action.parameters);
        for relation in (0..self.model.symbols.len()).filter(|relation| action.changes(*relation)) {
            for tuple in self.tuples(&self.model.symbols[relation].parameters) {
                let mut holds = fact(relation, &tuple);
                for update in action.updates_of(relation) {
                    let applies = any(self.instances(&update.variables, |grounding| {
                        let matches_tuple =
                            grounding.satisfy(&update.arguments, &|values| (values == tuple).to_string());
                        all(update
                            .condition
                            .iter()
                            .map(|condition| grounding.formula(condition, State::Current))
                            .chain([matches_tuple]))
                    }));
                    holds = if update.adds { any([holds, applies]) } else { all([holds, not(&applies)]) };
                }
                self.define(fact_after_action(relation, &tuple), &holds);
            }
        }
    }

    pub fn formula(&mut self, formula: &Formula, state: State) -> String {
        let compare = |left: &Term, right: &Term, test: fn(&usize, &usize) -> bool| {
            self.satisfy(&[left.clone(), right.clone()], &|values| test(&values[0], &values[1]).to_string())
        };
        match formula {
            Formula::Holds(relation, arguments) => self.satisfy(arguments, &|tuple| match state {
                State::Initial if self.model.symbols[*relation].is_state => FALSE.to_owned(),
                State::After(action) if action.changes(*relation) => fact_after_action(*relation, tuple),
                _ => fact(*relation, tuple),
            }),
            Formula::Equal(left, right) => compare(left, right, usize::eq),
            Formula::Less(left, right) => compare(left, right, usize::lt),
            Formula::LessOrEqual(left, right) => compare(left, right, usize::le),
            Formula::Not(body) => not(&self.formula(body, state)),
            Formula::And(parts) => all(parts.iter().map(|part| self.formula(part, state))),
            Formula::Or(parts) => any(parts.iter().map(|part| self.formula(part, state))),
            Formula::Implies(premise, conclusion) => match self.formula(premise, state).as_str() {
                FALSE => TRUE.to_owned(),
                premise => any([not(premise), self.formula(conclusion, state)]),
            },
            Formula::Forall(variables, body) => {
                all(self.instances(variables, |grounding| grounding.formula(body, state)))
            }
            Formula::Exists(variables, body) => {
                any(self.instances(variables, |grounding| grounding.formula(body, state)))
            }
        }
    }

    fn instances(&mut self, variables: &[VariableId], instance: impl Fn(&mut Self) -> String) -> Vec<String> {
        let mut instances = Vec::new();
        for tuple in self.tuples(variables) {
            variables.iter().zip(tuple).for_each(|(variable, value)| self.values[*variable] = Some(value));
            instances.push(instance(self));
        }
        variables.iter().for_each(|variable| self.values[*variable] = None);
        instances
    }

    /// The proposition that the values of `terms` satisfy `test`.
    fn satisfy(&self, terms: &[Term], test: &dyn Fn(&[usize]) -> String) -> String {
        let Some((last, others)) = terms.split_last() else { return test(&[]) };
        let holds_with = |value| self.satisfy(others, &|values| test(&[values, &[value]].concat()));
        if let Term::Variable(variable) = last
            && let Some(value) = self.values[*variable]
        {
            return holds_with(value);
        }
        let has_value = |value| match last {
            Term::Variable(variable) => choice(*variable, value),
            Term::Apply(function, terms) => self.satisfy(terms, &|tuple| fact(*function, &[tuple, &[value]].concat())),
        };
        any((0..self.sizes[self.model.sort_of(last)]).map(|value| all([has_value(value), holds_with(value)])))
    }
}
