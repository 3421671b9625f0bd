//! Translates the model to SMT-LIB. Sorts are uninterpreted, so they may have any size. This translation is not
//! itself verified: the proof assumes that it is correct.

use crate::model::{Action, Formula, Model, SymbolId, Term, VariableId};

/// Formats the S-expression `(head part...)`, or only the head if there are no parts.
pub fn apply(head: &str, parts: impl IntoIterator<Item = String>) -> String {
    let parts: Vec<String> = parts.into_iter().collect();
    if parts.is_empty() { head.to_owned() } else { format!("({head} {})", parts.join(" ")) }
}

/// The state in which a formula is evaluated.
#[derive(Clone, Copy)]
pub enum State<'a> {
    Initial,
    Current,
    After(&'a Action),
}

/// The translation of a model. Each kind of name gets its own prefix, so that no name collides with another name or
/// with a keyword of SMT-LIB.
#[derive(Clone, Copy)]
pub struct Smt<'a>(pub &'a Model);

impl Smt<'_> {
    pub fn declarations(self) -> String {
        let mut text = String::new();
        for (id, sort) in self.0.sorts.iter().enumerate() {
            text += &format!("(declare-sort S{id} 0)\n");
            if sort.is_ordered {
                text += &format!(
                    "(declare-fun le{id} (S{id} S{id}) Bool)
                     (assert (forall ((x S{id}) (y S{id})) (or (le{id} x y) (le{id} y x))))
                     (assert (forall ((x S{id}) (y S{id})) (=> (le{id} x y) (le{id} y x) (= x y))))
                     (assert (forall ((x S{id}) (y S{id}) (z S{id})) (=> (le{id} x y) (le{id} y z) (le{id} x z))))\n"
                );
            }
        }
        for symbol in &self.0.symbols {
            let sorts: Vec<String> = symbol.parameters.iter().map(|parameter| self.sort(*parameter)).collect();
            let result = symbol.result.map_or("Bool".to_owned(), |sort| format!("S{sort}"));
            text += &format!("(declare-fun now.{} ({}) {result})\n", symbol.name, sorts.join(" "));
        }
        text
    }

    /// Declares the parameters of `action`, and defines the new value of each relation that the action changes.
    pub fn effects(self, action: &Action) -> String {
        let declare = |variable: &VariableId| format!("(declare-const x{variable} {})\n", self.sort(*variable));
        let changed = (0..self.0.symbols.len()).filter(|relation| action.changes(*relation));
        action.parameters.iter().map(declare).chain(changed.map(|relation| self.effect(action, relation))).collect()
    }

    fn effect(self, action: &Action, relation: SymbolId) -> String {
        let symbol = &self.0.symbols[relation];
        let mut value =
            apply(&format!("now.{}", symbol.name), symbol.parameters.iter().map(|parameter| format!("x{parameter}")));
        for update in action.updates_of(relation) {
            let mut applies =
                update.condition.as_ref().map_or("true".into(), |condition| self.formula(condition, State::Current));
            for (parameter, argument) in symbol.parameters.iter().zip(&update.arguments).rev() {
                applies = match argument {
                    Term::Variable(quantified) if update.variables.contains(quantified) => {
                        format!("(let ((x{quantified} x{parameter})) {applies})")
                    }
                    _ => format!("(and (= x{parameter} {}) {applies})", self.term(argument)),
                };
            }
            value =
                if update.adds { format!("(or {value} {applies})") } else { format!("(and {value} (not {applies}))") };
        }
        format!("(define-fun after.{} ({}) Bool {value})\n", symbol.name, self.binders(&symbol.parameters))
    }

    pub fn formula(self, formula: &Formula, state: State) -> String {
        let part = |part: &Formula| self.formula(part, state);
        let at_most = |left, right| format!("(le{} {} {})", self.0.sort_of(left), self.term(left), self.term(right));
        match formula {
            Formula::Holds(relation, arguments) => match state {
                State::Initial if self.0.symbols[*relation].is_state => "false".to_owned(),
                State::After(action) if action.changes(*relation) => self.application("after", *relation, arguments),
                _ => self.application("now", *relation, arguments),
            },
            Formula::Equal(left, right) => format!("(= {} {})", self.term(left), self.term(right)),
            Formula::Less(left, right) => format!("(not {})", at_most(right, left)),
            Formula::LessOrEqual(left, right) => at_most(left, right),
            Formula::Not(body) => format!("(not {})", part(body)),
            Formula::And(parts) => apply("and", parts.iter().map(part)),
            Formula::Or(parts) => apply("or", parts.iter().map(part)),
            Formula::Implies(premise, conclusion) => format!("(=> {} {})", part(premise), part(conclusion)),
            Formula::Forall(variables, body) => format!("(forall ({}) {})", self.binders(variables), part(body)),
            Formula::Exists(variables, body) => format!("(exists ({}) {})", self.binders(variables), part(body)),
        }
    }

    fn term(self, term: &Term) -> String {
        match term {
            Term::Variable(variable) => format!("x{variable}"),
            Term::Apply(function, arguments) => self.application("now", *function, arguments),
        }
    }

    fn application(self, prefix: &str, symbol: SymbolId, arguments: &[Term]) -> String {
        apply(&format!("{prefix}.{}", self.0.symbols[symbol].name), arguments.iter().map(|term| self.term(term)))
    }

    fn sort(self, variable: VariableId) -> String {
        format!("S{}", self.0.variables[variable].sort)
    }

    fn binders(self, variables: &[VariableId]) -> String {
        variables.iter().map(|variable| format!("(x{variable} {})", self.sort(*variable))).collect()
    }
}
