//! Executes the actions of a model on a finite state, so that simulated runs are checked against the same guards that
//! the proof uses.
//!
//! Each relation of the state is a sorted table, and [`plan`] turns each guard into nested scans of these tables. The
//! caller supplies the values of each sort (type), and the meaning of the *fixed* symbols, which no action changes.
//! Ghost relations, which only the proof reads, are left out.

mod plan;
#[cfg(test)]
mod tests;

pub use plan::Program;

use crate::model::{SortId, SymbolId, Term};
use plan::{Query, Scan};
use std::collections::BTreeSet;

/// An element of a sort, as a number. A smaller element has a smaller number.
pub type Value = u64;

const ARITY_MAX: usize = 5;

/// The arguments of a relation, padded with zeros.
pub type Row = [Value; ARITY_MAX];

/// The part of a model that no action changes. It must satisfy the axioms.
pub trait Interpretation {
    /// The result of a fixed function. For a fixed relation, 1 is true and 0 is false.
    fn apply(&self, symbol: SymbolId, arguments: &Row) -> Value;

    /// All values of a sort. Needed only for variables that no relation of the state restricts.
    fn values(&self, sort: SortId) -> &[Value];
}

/// A state that the model can reach.
#[derive(Debug)]
pub struct State<'p> {
    program: &'p Program,
    /// For each relation, one table for each column order in which scans read it, like the indexes of a database.
    tables: Vec<Vec<BTreeSet<Row>>>,
    variables: Vec<Value>,
    changes: Vec<Change>,
}

#[derive(Debug)]
struct Change {
    relation: SymbolId,
    row: Row,
    adds: bool,
}

impl<'p> State<'p> {
    pub fn initial(program: &'p Program) -> Self {
        let tables = program.column_orders.iter().map(|orders| vec![BTreeSet::new(); orders.len()]).collect();
        Self { program, tables, variables: vec![0; program.model().variables.len()], changes: Vec::new() }
    }

    /// Performs an action. `action` is its position in the signatures given to [`Program::new`]. If the action's guards
    /// do not hold, the state is unchanged, and the error names the first guard that cannot be satisfied together with
    /// all earlier guards.
    pub fn step(&mut self, fixed: &dyn Interpretation, action: usize, arguments: &[Value]) -> Result<(), &'p str> {
        let plan = &self.program.actions[action];
        assert_eq!(arguments.len(), plan.supplied_parameters.len(), "wrong number of arguments for {}", plan.name);
        let Self { tables, variables, changes, .. } = self;
        plan.supplied_parameters.iter().zip(arguments).for_each(|(parameter, value)| variables[*parameter] = *value);
        let mut search = Search { fixed, tables, variables, changes };
        // The query of each guard includes all earlier guards, so the last query checks them all.
        if plan.guards.last().is_some_and(|(_, all_guards)| !search.solve(all_guards)) {
            let (name, _) = plan
                .guards
                .iter()
                .find(|(_, query)| !search.solve(query))
                .expect("the query of the last guard has just failed");
            return Err(name);
        }
        plan.updates.iter().for_each(|update| _ = search.solve(update));
        for Change { relation, row, adds } in changes.drain(..) {
            for (table, order) in tables[relation].iter_mut().zip(&self.program.column_orders[relation]) {
                let row = padded(order.iter().map(|column| row[*column]), 0);
                _ = if adds { table.insert(row) } else { table.remove(&row) };
            }
        }
        Ok(())
    }

    /// The rows of a relation that begin with `prefix`, in ascending order. Panics if the state has no such relation.
    pub fn rows(&self, relation: &str, prefix: &[Value]) -> impl DoubleEndedIterator<Item = Row> + use<'_> {
        let mut symbols = self.program.model().symbols.iter();
        let found = symbols.position(|symbol| symbol.name == relation && symbol.is_state && !symbol.is_ghost);
        let table = &self.tables[found.unwrap_or_else(|| panic!("the state has no relation {relation}"))][0];
        table.range(padded(prefix.iter().copied(), 0)..=padded(prefix.iter().copied(), Value::MAX)).copied()
    }
}

fn padded(values: impl Iterator<Item = Value>, padding: Value) -> Row {
    let mut row = [padding; ARITY_MAX];
    row.iter_mut().zip(values).for_each(|(cell, value)| *cell = value);
    row
}

struct Search<'s> {
    fixed: &'s dyn Interpretation,
    tables: &'s [Vec<BTreeSet<Row>>],
    variables: &'s mut [Value],
    changes: &'s mut Vec<Change>,
}

impl Search<'_> {
    /// Searches for a solution of the query, and returns whether there is one. If so, the variables hold that solution.
    fn solve(&mut self, query: &Query) -> bool {
        match query {
            Query::Stored(relation, arguments) => self.tables[*relation][0].contains(&self.row(arguments)),
            Query::Fixed(relation, arguments) => self.fixed.apply(*relation, &self.row(arguments)) != 0,
            Query::Equal(left, right) => self.value(left) == self.value(right),
            Query::Less(left, right) => self.value(left) < self.value(right),
            Query::Not(query) => !self.solve(query),
            Query::All(queries) => queries.iter().all(|query| self.solve(query)),
            Query::Scan(scan, rest) => self.scan(scan, rest),
            Query::Enumerate(variable, sort, rest) => self.fixed.values(*sort).iter().rev().any(|value| {
                self.variables[*variable] = *value;
                self.solve(rest)
            }),
            Query::Change { relation, arguments, adds } => {
                self.changes.push(Change { relation: *relation, row: self.row(arguments), adds: *adds });
                false
            }
        }
    }

    /// Scans from the highest row down, because most steps concern the latest views and indexes.
    fn scan(&mut self, Scan { relation, table, key, at_least, variables }: &Scan, rest: &Query) -> bool {
        let mut first = self.row(key);
        let last = padded(first.into_iter().take(key.len()), Value::MAX);
        first[key.len()] = at_least.as_ref().map_or(0, |bound| self.value(bound));
        self.tables[*relation][*table].range(first..=last).rev().any(|row| {
            variables.iter().zip(&row[key.len()..]).for_each(|(variable, value)| self.variables[*variable] = *value);
            self.solve(rest)
        })
    }

    fn row(&self, terms: &[Term]) -> Row {
        padded(terms.iter().map(|term| self.value(term)), 0)
    }

    #[inline]
    fn value(&self, term: &Term) -> Value {
        match term {
            Term::Variable(variable) => self.variables[*variable],
            Term::Apply(function, arguments) => self.fixed.apply(*function, &self.row(arguments)),
        }
    }
}
