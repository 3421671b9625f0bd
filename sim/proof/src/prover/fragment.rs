//! Checks that each query to the SMT solver is in a decidable fragment of first-order logic, as in *Paxos Made EPR*
//! (Padon, Losa, Sagiv and Shoham, 2017).
//!
//! The check builds a graph of sorts. A function adds an edge from the sort of each argument to the sort of the result.
//! A quantifier alternation, "for all x there is a y", adds an edge from the sort of x to the sort of y. If the edges
//! form no cycle, the query has finitely many ground terms, so the solver terminates.

use super::smt::State;
use crate::model::{Formula, Model, SortId, Term, VariableId};
use std::collections::BTreeSet;

pub struct SortGraph<'a> {
    model: &'a Model,
    edges: BTreeSet<(SortId, SortId)>,
}

/// Whether assuming `formula` adds no edge to the graph of sorts, because no "there is" depends on a "for all".
pub fn is_universal(model: &Model, formula: &Formula) -> bool {
    let mut graph = SortGraph { model, edges: BTreeSet::new() };
    graph.add(formula, true, State::Current, &[]);
    graph.edges.is_empty()
}

impl<'a> SortGraph<'a> {
    pub fn of_functions(model: &'a Model) -> Self {
        let edges = model.symbols.iter().flat_map(|symbol| {
            symbol.parameters.iter().filter_map(|parameter| Some((model.variables[*parameter].sort, symbol.result?)))
        });
        Self { model, edges: edges.collect() }
    }

    /// Adds the edges for the claim that `formula` has the truth value `holds` in `state`. `outer` lists the
    /// universally quantified variables that enclose the formula.
    pub fn add(&mut self, formula: &Formula, holds: bool, state: State, outer: &[VariableId]) {
        match formula {
            Formula::Holds(relation, arguments) => {
                let State::After(action) = state else { return };
                let is_constant = |term: &Term| matches!(term, Term::Variable(variable) if !outer.contains(variable));
                for update in action.updates_of(*relation) {
                    let outer = if arguments.iter().all(is_constant) { &[][..] } else { &update.variables };
                    if let Some(condition) = &update.condition {
                        self.add(condition, holds == update.adds, State::Current, outer);
                    }
                }
            }
            Formula::Equal(..) | Formula::Less(..) | Formula::LessOrEqual(..) => {}
            Formula::Not(body) => self.add(body, !holds, state, outer),
            Formula::And(parts) | Formula::Or(parts) => {
                parts.iter().for_each(|part| self.add(part, holds, state, outer))
            }
            Formula::Implies(premise, conclusion) => {
                self.add(premise, !holds, state, outer);
                self.add(conclusion, holds, state, outer);
            }
            Formula::Forall(variables, body) | Formula::Exists(variables, body) => {
                if matches!(formula, Formula::Forall(..)) == holds {
                    return self.add(body, holds, state, &[outer, variables].concat());
                }
                let sort = |variable: &VariableId| self.model.variables[*variable].sort;
                self.edges.extend(outer.iter().flat_map(|from| variables.iter().map(|to| (sort(from), sort(to)))));
                self.add(body, holds, state, outer);
            }
        }
    }

    /// The names of the sorts that are on a cycle.
    pub fn cyclic_sorts(mut self) -> Vec<&'a str> {
        let sorts = 0..self.model.sorts.len();
        for via in sorts.clone() {
            for (from, to) in sorts.clone().flat_map(|from| sorts.clone().map(move |to| (from, to))) {
                if self.edges.contains(&(from, via)) && self.edges.contains(&(via, to)) {
                    self.edges.insert((from, to));
                }
            }
        }
        sorts
            .filter(|sort| self.edges.contains(&(*sort, *sort)))
            .map(|sort| self.model.sorts[sort].name.as_str())
            .collect()
    }
}
