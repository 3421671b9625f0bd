//! Divides the proof into obligations, each of which is one query to the solver.

use super::{
    fragment::{SortGraph, is_universal},
    smt::{Smt, State},
    solver::Solver,
};
use crate::model::{Action, Model, NamedFormula};

/// The claim that `goal` holds in `state` if the assumptions hold in the current state. `state` is the initial state,
/// the current state itself, or the state after an action.
pub struct Obligation<'a> {
    model: &'a Model,
    assumptions: Vec<&'a NamedFormula>,
    pub goal: &'a NamedFormula,
    pub state: State<'a>,
}

/// The proof obligations of a model. If all of them hold, the theorems hold in every reachable state.
pub fn obligations(model: &Model) -> Result<Vec<Obligation<'_>>, String> {
    let mut all = Vec::new();
    for goal in &model.invariants {
        all.push(Obligation { model, assumptions: model.axioms.iter().collect(), goal, state: State::Initial });
    }
    for (position, goal) in model.lemmas.iter().chain(&model.theorems).enumerate() {
        all.push(Obligation::new(model, &model.lemmas[..position.min(model.lemmas.len())], goal, State::Current)?);
    }
    for action in &model.actions {
        for goal in affected_invariants(model, action) {
            all.push(Obligation::new(model, &model.lemmas, goal, State::After(action))?);
        }
    }
    Ok(all)
}

/// The invariants that read a relation which `action` changes. The action trivially preserves all other invariants.
pub fn affected_invariants<'a>(model: &'a Model, action: &'a Action) -> impl Iterator<Item = &'a NamedFormula> {
    model.invariants.iter().filter(|invariant| invariant.formula.reads(&|relation| action.changes(relation)))
}

impl<'a> Obligation<'a> {
    pub fn new(
        model: &'a Model,
        lemmas: &'a [NamedFormula],
        goal: &'a NamedFormula,
        state: State<'a>,
    ) -> Result<Self, String> {
        let known = || model.invariants.iter().chain(lemmas);
        if let Some(name) = goal.using.iter().find(|name| !known().any(|known| known.name == **name)) {
            return Err(format!("{} uses {name}, which is neither an invariant nor an earlier lemma", goal.name));
        }
        let used = known().filter(|candidate| {
            candidate.name == goal.name
                || goal.using.contains(&candidate.name)
                || is_universal(model, &candidate.formula)
        });
        let guards = if let State::After(action) = state { &action.guards[..] } else { &[] };
        Ok(Self { model, assumptions: model.axioms.iter().chain(used).chain(guards).collect(), goal, state })
    }

    pub fn title(&self) -> String {
        match self.state {
            State::Initial => format!("{} holds initially", self.goal.name),
            State::Current => format!("{} follows from the invariants", self.goal.name),
            State::After(action) => format!("{} preserves {}", action.name, self.goal.name),
        }
    }

    pub fn require_decidable(&self) -> Result<(), String> {
        let mut graph = SortGraph::of_functions(self.model);
        self.assumptions.iter().for_each(|assumption| graph.add(&assumption.formula, true, State::Current, &[]));
        graph.add(&self.goal.formula, false, self.state, &[]);
        match graph.cyclic_sorts().join(", ").as_str() {
            "" => Ok(()),
            sorts => Err(format!("{}: the quantifiers form a cycle through {sorts}", self.title())),
        }
    }

    pub fn holds(&self) -> Result<bool, String> {
        self.require_decidable()?;
        let smt = Smt(self.model);
        let mut query = smt.declarations();
        if let State::After(action) = self.state {
            query += &smt.effects(action);
        }
        for assumption in &self.assumptions {
            query += &format!("(assert {})\n", smt.formula(&assumption.formula, State::Current));
        }
        query += &format!("(assert (not {}))", smt.formula(&self.goal.formula, self.state));
        let mut solver = Solver::start()?;
        solver.send(&query)?;
        solver.is_satisfiable().map(|can_fail| !can_fail).map_err(|error| format!("{}: {error}", self.title()))
    }
}
