//! Compiles guards and updates to queries, as a database plans a join.
//!
//! Every formula becomes a search for values that satisfy a list of conditions: `forall` searches for a counterexample.
//! A condition is tested as soon as its variables have values. If a condition requires a relation to hold for a
//! variable, the variable takes its values from the rows of that relation. Otherwise the variable ranges over all
//! values of its sort (its type).

use super::ARITY_MAX;
use crate::model::{Action, Formula, Model, SortId, SymbolId, Term, Update, VariableId};

/// A model whose actions are ready for execution.
#[derive(Debug)]
pub struct Program {
    model: Model,
    pub(super) actions: Vec<ActionPlan>,
    /// For each relation, the column orders in which scans read it. The first is the declared order.
    pub(super) column_orders: Vec<Vec<Vec<usize>>>,
}

#[derive(Debug)]
pub(super) struct ActionPlan {
    pub name: String,
    /// The parameters that the caller supplies.
    pub supplied_parameters: Vec<VariableId>,
    /// The query of each guard includes the earlier guards, because all guards must hold for the same values of the
    /// open parameters.
    pub guards: Vec<(String, Query)>,
    pub updates: Vec<Query>,
}

#[derive(Debug)]
pub(super) enum Query {
    /// Succeeds if a relation of the state holds for the arguments.
    Stored(SymbolId, Vec<Term>),
    /// Succeeds if a relation that never changes holds for the arguments.
    Fixed(SymbolId, Vec<Term>),
    Equal(Term, Term),
    Less(Term, Term),
    Not(Box<Query>),
    All(Vec<Query>),
    /// Succeeds if the inner query succeeds for some row.
    Scan(Scan, Box<Query>),
    /// Succeeds if the inner query succeeds for some value of the sort.
    Enumerate(VariableId, SortId, Box<Query>),
    /// Records a change of a relation. This query always fails, so that the search backtracks and visits every
    /// solution.
    Change {
        relation: SymbolId,
        arguments: Vec<Term>,
        adds: bool,
    },
}

#[derive(Debug)]
pub(super) struct Scan {
    pub relation: SymbolId,
    /// Which of the relation's tables to scan; there is one table per column order. That table has the columns of `key`
    /// first, then those of `variables`.
    pub table: usize,
    pub key: Vec<Term>,
    /// A lower bound of the first variable.
    pub at_least: Option<Term>,
    pub variables: Vec<VariableId>,
}

impl Program {
    /// Each action needs one signature with the names of its parameters, such as `pick(v, i, _, b)`. A parameter
    /// written as `_` is *open*: a step searches for a value for which the guards hold.
    pub fn new(model: Model, signatures: &[&str]) -> Result<Self, String> {
        if let Some(symbol) = model.symbols.iter().find(|symbol| symbol.parameters.len() > ARITY_MAX) {
            return Err(format!("`{}` has more than {ARITY_MAX} parameters", symbol.name));
        }
        let column_orders = model.symbols.iter().map(|symbol| vec![(0..symbol.parameters.len()).collect()]).collect();
        let mut planner = Planner { model: &model, column_orders };
        let actions =
            signatures.iter().map(|signature| planner.plan_action(signature)).collect::<Result<Vec<_>, _>>()?;
        match model.actions.iter().find(|action| actions.iter().all(|plan| plan.name != action.name)) {
            Some(action) => Err(format!("`{}` has no signature", action.name)),
            None => Ok(Self { column_orders: planner.column_orders, actions, model }),
        }
    }

    pub fn model(&self) -> &Model {
        &self.model
    }

    /// The name of an action, and the parameters that the caller must supply.
    pub fn signature(&self, action: usize) -> (&str, &[VariableId]) {
        (&self.actions[action].name, &self.actions[action].supplied_parameters)
    }
}

/// A formula, and the truth value that it must have.
type Condition<'f> = (&'f Formula, bool);

struct Planner<'m> {
    model: &'m Model,
    column_orders: Vec<Vec<Vec<usize>>>,
}

impl Planner<'_> {
    fn plan_action(&mut self, signature: &str) -> Result<ActionPlan, String> {
        let model = self.model;
        let tokens: Vec<&str> = signature.split(['(', ',', ' ', ')']).filter(|token| !token.is_empty()).collect();
        let fits = |action: &&Action| {
            let names = action.parameters.iter().map(|parameter| &model.variables[*parameter].name);
            tokens.len() == names.len() + 1
                && tokens[0] == action.name
                && names.zip(&tokens[1..]).all(|(name, token)| name == token || *token == "_")
        };
        let action = model.actions.iter().find(fits).ok_or(format!("the model has no action `{signature}`"))?;
        let is_supplied = |parameter: &VariableId| tokens[1..].contains(&model.variables[*parameter].name.as_str());
        let (supplied_parameters, open): (Vec<_>, Vec<_>) = action.parameters.iter().copied().partition(is_supplied);
        let mut conditions = Vec::new();
        let mut guards = Vec::new();
        let mut restricted_parameters = Vec::new();
        for guard in &action.guards {
            conditions.extend(split((&guard.formula, true)));
            restricted_parameters.clone_from(&open);
            restricted_parameters
                .retain(|parameter| conditions.iter().any(|(formula, _)| mentions(formula, &[*parameter])));
            guards
                .push((guard.name.clone(), self.plan_search(restricted_parameters.clone(), conditions.clone(), None)));
        }
        if restricted_parameters != open {
            return Err(format!("no guard restricts an open parameter of `{signature}`"));
        }
        let updates = action.updates.iter().map(|update| self.plan_update(update)).collect();
        Ok(ActionPlan { name: action.name.clone(), supplied_parameters, guards, updates })
    }

    fn plan_update(&mut self, Update { relation, arguments, variables, condition, adds }: &Update) -> Query {
        let is_present = Formula::Holds(*relation, arguments.clone());
        let formulas = (!adds).then_some(&is_present).into_iter().chain(condition);
        let conditions = formulas.flat_map(|formula| split((formula, true))).collect();
        let change = Query::Change { relation: *relation, arguments: arguments.clone(), adds: *adds };
        self.plan_search(variables.clone(), conditions, Some(change))
    }

    /// A query that searches for values of `unbound` that satisfy the conditions. The query runs `last` for each
    /// solution.
    fn plan_search(&mut self, unbound: Vec<VariableId>, conditions: Vec<Condition>, last: Option<Query>) -> Query {
        let (waiting, ready): (Vec<_>, Vec<_>) =
            conditions.into_iter().partition(|(formula, _)| mentions(formula, &unbound));
        let mut queries: Vec<Query> = ready.into_iter().map(|condition| self.plan_test(condition)).collect();
        queries.extend(if unbound.is_empty() { last } else { Some(self.plan_binding(unbound, waiting, last)) });
        if queries.len() == 1 { queries.remove(0) } else { Query::All(queries) }
    }

    /// Chooses where the next unbound variables get their values from, and plans the rest of the search.
    fn plan_binding(
        &mut self,
        mut unbound: Vec<VariableId>,
        mut conditions: Vec<Condition>,
        last: Option<Query>,
    ) -> Query {
        for position in 0..conditions.len() {
            if let Some(mut scan) = self.plan_scan(conditions[position], &unbound) {
                conditions.remove(position);
                scan.at_least = conditions
                    .iter()
                    .find_map(|condition| lower_bound(*condition, scan.variables[0], &unbound))
                    .cloned();
                unbound.retain(|variable| !scan.variables.contains(variable));
                return Query::Scan(scan, Box::new(self.plan_search(unbound, conditions, last)));
            }
            // The body of an `exists` may contain a relation that can be scanned. So the quantifier's variables are
            // added to this search, unless another condition mentions them too. The reason for this exception: two
            // uses of one definition share variable ids, but may need different values.
            if let (Formula::Exists(variables, body), true) = conditions[position]
                && conditions.iter().filter(|(formula, _)| mentions(formula, variables)).count() == 1
                && mentions(body, variables)
            {
                unbound.extend(variables);
                conditions.splice(position..=position, split((body, true)));
                return self.plan_search(unbound, conditions, last);
            }
        }
        let variable = unbound.remove(0);
        let sort = self.model.variables[variable].sort;
        Query::Enumerate(variable, sort, Box::new(self.plan_search(unbound, conditions, last)))
    }

    /// Plans a scan for a condition. That is possible if the condition requires a relation of the state to hold, and
    /// each unbound variable in the condition occurs exactly once, as a whole argument.
    fn plan_scan(&mut self, condition: Condition, unbound: &[VariableId]) -> Option<Scan> {
        let (&Formula::Holds(relation, ref arguments), true) = condition else { return None };
        if !self.model.symbols[relation].is_state {
            return None;
        }
        let (unbound_columns, key_columns): (Vec<_>, Vec<_>) =
            (0..arguments.len()).partition(|column| contains(&arguments[*column], unbound));
        let mut variables = Vec::new();
        for column in &unbound_columns {
            match arguments[*column] {
                Term::Variable(variable) if !variables.contains(&variable) => variables.push(variable),
                _ => return None,
            }
        }
        let key = key_columns.iter().map(|column| arguments[*column].clone()).collect();
        let order = [key_columns, unbound_columns].concat();
        let orders = &mut self.column_orders[relation];
        let table = orders.iter().position(|other| *other == order).unwrap_or_else(|| {
            orders.push(order);
            orders.len() - 1
        });
        Some(Scan { relation, table, key, at_least: None, variables })
    }

    /// The query for a condition whose free variables all have values.
    fn plan_test(&mut self, (formula, wanted): Condition) -> Query {
        let mut search =
            |variables: &[_], body, truth| (self.plan_search(variables.to_vec(), split((body, truth)), None), truth);
        let (query, truth) = match formula {
            Formula::Exists(variables, body) => search(variables, body, true),
            Formula::Forall(variables, body) => search(variables, body, false),
            Formula::And(_) | Formula::Not(_) => search(&[], formula, true),
            Formula::Or(_) | Formula::Implies(..) => search(&[], formula, false),
            Formula::Holds(relation, arguments) => {
                let lookup = if self.model.symbols[*relation].is_state { Query::Stored } else { Query::Fixed };
                (lookup(*relation, arguments.clone()), true)
            }
            Formula::Equal(left, right) => (Query::Equal(left.clone(), right.clone()), true),
            Formula::Less(left, right) => (Query::Less(left.clone(), right.clone()), true),
            Formula::LessOrEqual(left, right) => (Query::Less(right.clone(), left.clone()), false),
        };
        if truth == wanted { query } else { Query::Not(Box::new(query)) }
    }
}

/// The smallest conditions whose conjunction is `condition`.
fn split(condition: Condition) -> Vec<Condition> {
    match condition {
        (Formula::Not(body), truth) => split((body, !truth)),
        (Formula::And(parts), truth @ true) | (Formula::Or(parts), truth @ false) => {
            parts.iter().flat_map(|part| split((part, truth))).collect()
        }
        (Formula::Implies(premise, conclusion), false) => [split((premise, true)), split((conclusion, false))].concat(),
        _ => vec![condition],
    }
}

fn lower_bound<'f>((formula, truth): Condition<'f>, variable: VariableId, unbound: &[VariableId]) -> Option<&'f Term> {
    let (Formula::Less(left, right) | Formula::LessOrEqual(left, right)) = formula else { return None };
    let (low, high) = if truth { (left, right) } else { (right, left) };
    (*high == Term::Variable(variable) && !contains(low, unbound)).then_some(low)
}

fn mentions(formula: &Formula, variables: &[VariableId]) -> bool {
    match formula {
        Formula::Holds(_, arguments) => arguments.iter().any(|term| contains(term, variables)),
        Formula::Equal(left, right) | Formula::Less(left, right) | Formula::LessOrEqual(left, right) => {
            contains(left, variables) || contains(right, variables)
        }
        Formula::Not(body) | Formula::Forall(_, body) | Formula::Exists(_, body) => mentions(body, variables),
        Formula::And(parts) | Formula::Or(parts) => parts.iter().any(|part| mentions(part, variables)),
        Formula::Implies(premise, conclusion) => mentions(premise, variables) || mentions(conclusion, variables),
    }
}

fn contains(term: &Term, variables: &[VariableId]) -> bool {
    match term {
        Term::Variable(variable) => variables.contains(variable),
        Term::Apply(_, arguments) => arguments.iter().any(|argument| contains(argument, variables)),
    }
}
