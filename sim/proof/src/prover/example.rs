//! Finds small examples of the model's states and steps, such as counterexamples, and describes them in words.
//!
//! An example begins in a state that satisfies all invariants. That state need not be reachable.

use super::{
    grounding::{Grounding, all, any, choice, fact, fact_after_action, not},
    smt::State,
    solver::Solver,
};
use crate::model::{Formula, Model, NamedFormula, SortId, Symbol, SymbolId, VariableId};
use std::collections::BTreeSet;

pub struct Example<'a> {
    /// The goal that is false in the example.
    pub broken: Option<&'a NamedFormula>,
    /// The description of the example, for people to read.
    pub description: String,
}

/// Finds an example in which one of `goals` is false. `state` says where the goals are evaluated, such as in the
/// initial state or after an action. Without goals, any example will do.
pub fn find<'a>(model: &Model, state: State, goals: &[&'a NamedFormula]) -> Result<Option<Example<'a>>, String> {
    for sizes in &model.example_sizes {
        let grounding = build_query(model, sizes, state, goals);
        let mut solver = Solver::start()?;
        // The logic `QF_FD` makes z3 use its SAT solver.
        solver.send(&format!("(set-logic QF_FD) {}", grounding.text))?;
        if solver.is_satisfiable()? {
            let solution = Solution { model, truths: minimize(model, &grounding, &mut solver)?, grounding };
            let broken = goals.iter().copied().find(|goal| solution.truths.contains(&broken_proposition(goal)));
            return Ok(Some(Example { broken, description: solution.describe(state, broken) }));
        }
    }
    Ok(None)
}

/// The name of the proposition "`goal` is false".
fn broken_proposition(goal: &NamedFormula) -> String {
    format!("broken.{}", goal.name)
}

/// Splits a goal into the variables of its outer `forall`, if any, and its body.
fn split_forall(goal: &NamedFormula) -> (&[VariableId], &Formula) {
    if let Formula::Forall(variables, body) = &goal.formula { (variables, body) } else { (&[], &goal.formula) }
}

/// Builds the solver's input: the assumptions hold, and at least one goal is false (if there are goals). `sizes` has
/// the number of values of each sort (type).
fn build_query<'a>(model: &'a Model, sizes: &[usize], state: State, goals: &[&NamedFormula]) -> Grounding<'a> {
    let mut grounding = Grounding::new(model, sizes.to_vec());
    let mut assumptions: Vec<&NamedFormula> = model.axioms.iter().chain(&model.example_rules).collect();
    if !matches!(state, State::Initial) {
        assumptions.extend(&model.invariants);
    }
    if let State::After(action) = state {
        grounding.declare_effects(action);
        assumptions.extend(&action.guards);
    }
    for assumption in assumptions {
        let formula = grounding.formula(&assumption.formula, State::Current);
        grounding.assert(&formula);
    }
    for goal in goals {
        let (variables, body) = split_forall(goal);
        grounding.declare_free(variables);
        let holds = grounding.formula(body, state);
        grounding.define(broken_proposition(goal), &not(&holds));
    }
    if !goals.is_empty() {
        grounding.assert(&any(goals.iter().map(|goal| broken_proposition(goal))));
    }
    grounding
}

/// Finds a solution whose set of true facts is minimal: no strict subset of that set is also a solution. Returns the
/// propositions that are true in the solution.
fn minimize(model: &Model, grounding: &Grounding, solver: &mut Solver) -> Result<BTreeSet<String>, String> {
    let relations = model.symbols.iter().enumerate().filter(|(_, symbol)| symbol.result.is_none());
    let mut facts: Vec<String> = relations
        .flat_map(|(id, symbol)| grounding.tuples(&symbol.parameters).into_iter().map(move |tuple| fact(id, &tuple)))
        .collect();
    loop {
        let truths = solver.true_propositions_among(&grounding.propositions)?;
        let absent = any(facts.extract_if(.., |fact| !truths.contains(fact)));
        solver.send(&format!("(assert (not {absent})) (assert (not {}))", all(facts.clone())))?;
        if !solver.is_satisfiable()? {
            return Ok(truths);
        }
    }
}

struct Solution<'a> {
    model: &'a Model,
    grounding: Grounding<'a>,
    /// The names of the propositions that are true in the solution.
    truths: BTreeSet<String>,
}

impl Solution<'_> {
    fn describe(&self, state: State, broken: Option<&NamedFormula>) -> String {
        let [mut given, mut before, mut ghosts, mut step, mut after]: [Vec<String>; 5] = Default::default();
        for (id, symbol) in self.model.symbols.iter().enumerate().filter(|(_, symbol)| !self.is_arithmetic(symbol)) {
            let is_updated = matches!(state, State::After(action) if action.changes(id));
            for tuple in self.grounding.tuples(&symbol.parameters) {
                let sentence = self.sentence(id, &tuple);
                let was_true = self.truths.contains(&fact(id, &tuple));
                if is_updated && was_true != self.truths.contains(&fact_after_action(id, &tuple)) {
                    after.push(if was_true { format!("no longer: {sentence}") } else { sentence.clone() });
                }
                if let Some(sort) = symbol.result {
                    let result = self.value(sort, |value| fact(id, &[&tuple[..], &[value]].concat()));
                    given.extend((self.grounding.size(sort) > 1).then(|| format!("{sentence} is {result}")));
                } else if was_true && symbol.is_ghost {
                    ghosts.push(sentence);
                } else if was_true {
                    if symbol.is_state { &mut before } else { &mut given }.push(sentence);
                }
            }
        }
        if let State::After(action) = state {
            step.push(self.format_call(&action.name, &action.parameters));
        }
        let broken = broken.iter().map(|goal| self.format_call(&goal.name, split_forall(goal).0)).collect();
        let parts = [
            ("given", given),
            ("before", before),
            ("history", ghosts),
            ("step", step),
            ("after", after),
            ("breaks", broken),
        ];
        let parts = parts.iter().filter(|(_, lines)| !lines.is_empty());
        parts.map(|(title, lines)| format!("  {title:8}{}\n", lines.join("\n          "))).collect()
    }

    /// Whether the symbol is a fixed relation between numbers, or a constant number. Examples omit such symbols,
    /// because their meaning is obvious.
    fn is_arithmetic(&self, symbol: &Symbol) -> bool {
        let mut sorts =
            symbol.parameters.iter().map(|parameter| self.model.variables[*parameter].sort).chain(symbol.result);
        let is_function = symbol.result.is_some() && !symbol.parameters.is_empty();
        !symbol.is_state && !is_function && sorts.all(|sort| self.model.sorts[sort].is_ordered)
    }

    fn sentence(&self, symbol: SymbolId, tuple: &[usize]) -> String {
        let sorts = self.model.symbols[symbol].parameters.iter().map(|parameter| self.model.variables[*parameter].sort);
        self.model.sentence(symbol, &sorts.zip(tuple).map(|(sort, value)| self.name(sort, *value)).collect::<Vec<_>>())
    }

    /// Formats an action or a goal with the values of its variables, like a function call.
    fn format_call(&self, name: &str, variables: &[VariableId]) -> String {
        let assignment = |id: &VariableId| {
            let variable = &self.model.variables[*id];
            format!("{} = {}", variable.name, self.value(variable.sort, |value| choice(*id, value)))
        };
        format!("{name}({})", variables.iter().map(assignment).collect::<Vec<_>>().join(", "))
    }

    fn value(&self, sort: SortId, proposition: impl Fn(usize) -> String) -> String {
        let value = (0..self.grounding.size(sort)).find(|value| self.truths.contains(&proposition(*value)));
        self.name(sort, value.expect("the assertions make exactly one value true"))
    }

    fn name(&self, sort: SortId, value: usize) -> String {
        format!("{} {value}", self.model.sorts[sort].name)
    }
}
