//! A parsed model: a transition system whose state is a set of relations. All these relations are empty in the initial
//! state.

/// A position in [`Model::sorts`].
pub type SortId = usize;
/// A position in [`Model::symbols`].
pub type SymbolId = usize;
/// A position in [`Model::variables`]. No variable is bound again within its own scope.
pub type VariableId = usize;

/// The declarations of a model file. Its definitions do not appear here, because the parser expands them.
#[derive(Clone, Debug, Default)]
pub struct Model {
    pub sorts: Vec<Sort>,
    pub symbols: Vec<Symbol>,
    pub variables: Vec<Variable>,
    pub axioms: Vec<NamedFormula>,
    pub actions: Vec<Action>,
    /// The conjunction of the invariants is inductive.
    pub invariants: Vec<NamedFormula>,
    /// Each lemma follows from the invariants and the earlier lemmas.
    pub lemmas: Vec<NamedFormula>,
    /// Each theorem follows from the invariants and the lemmas.
    pub theorems: Vec<NamedFormula>,
    /// The sizes to try in the search for an example. Each element is one attempt, and gives the size of each sort.
    pub example_sizes: Vec<Vec<usize>>,
    /// Constraints that make examples plausible. No proof assumes them.
    pub example_rules: Vec<NamedFormula>,
}

#[derive(Clone, Debug)]
pub struct Sort {
    pub name: String,
    /// Whether the sort has a total order.
    pub is_ordered: bool,
}

/// A relation, a function or a constant.
#[derive(Clone, Debug)]
pub struct Symbol {
    pub name: String,
    pub parameters: Vec<VariableId>,
    /// `None` for a relation.
    pub result: Option<SortId>,
    /// Whether actions change the symbol. Only relations change.
    pub is_state: bool,
    /// Whether the symbol is state that only the proof reads.
    pub is_ghost: bool,
    /// The symbol's meaning as an English phrase. A word in the phrase that is a parameter's name stands for the
    /// argument.
    pub phrase: String,
}

#[derive(Clone, Debug)]
pub struct Variable {
    pub name: String,
    pub sort: SortId,
}

#[derive(Clone, Debug)]
pub struct NamedFormula {
    pub name: String,
    pub formula: Formula,
    /// The invariants and lemmas that contain an `exists` and are needed to prove this formula. Those without an
    /// `exists` are always assumed, and need not be listed.
    pub using: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Action {
    pub name: String,
    pub parameters: Vec<VariableId>,
    pub guards: Vec<NamedFormula>,
    /// The conditions of all updates read the state before the action. If two updates affect one tuple, the later one
    /// wins.
    pub updates: Vec<Update>,
    /// The updates of ghost state, which only the proof reads.
    pub ghost_updates: Vec<Update>,
}

/// Adds or removes a tuple, for all values of `variables` that satisfy `condition`.
#[derive(Clone, Debug)]
pub struct Update {
    pub relation: SymbolId,
    pub arguments: Vec<Term>,
    /// Each of these variables occurs exactly once in `arguments`, as a whole argument. Empty for an update of one
    /// tuple.
    pub variables: Vec<VariableId>,
    pub condition: Option<Formula>,
    pub adds: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Term {
    Variable(VariableId),
    /// A function or a constant.
    Apply(SymbolId, Vec<Term>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Formula {
    Holds(SymbolId, Vec<Term>),
    Equal(Term, Term),
    Less(Term, Term),
    LessOrEqual(Term, Term),
    Not(Box<Formula>),
    And(Vec<Formula>),
    Or(Vec<Formula>),
    Implies(Box<Formula>, Box<Formula>),
    Forall(Vec<VariableId>, Box<Formula>),
    Exists(Vec<VariableId>, Box<Formula>),
}

impl Action {
    /// The updates of `relation`, including ghost updates.
    pub fn updates_of(&self, relation: SymbolId) -> impl Iterator<Item = &Update> {
        self.updates.iter().chain(&self.ghost_updates).filter(move |update| update.relation == relation)
    }

    pub fn changes(&self, relation: SymbolId) -> bool {
        self.updates_of(relation).next().is_some()
    }
}

impl Formula {
    /// Whether the formula mentions a relation that passes `test`.
    pub fn reads(&self, test: &dyn Fn(SymbolId) -> bool) -> bool {
        match self {
            Formula::Holds(relation, _) => test(*relation),
            Formula::Equal(..) | Formula::Less(..) | Formula::LessOrEqual(..) => false,
            Formula::Not(body) | Formula::Forall(_, body) | Formula::Exists(_, body) => body.reads(test),
            Formula::And(parts) | Formula::Or(parts) => parts.iter().any(|part| part.reads(test)),
            Formula::Implies(premise, conclusion) => premise.reads(test) || conclusion.reads(test),
        }
    }
}

impl Model {
    pub fn sort_of(&self, term: &Term) -> SortId {
        match term {
            Term::Variable(variable) => self.variables[*variable].sort,
            Term::Apply(symbol, _) => self.symbols[*symbol].result.expect("the parser allows only functions in terms"),
        }
    }

    /// The English phrase of `symbol` ([`Symbol::phrase`]), with `arguments` in the place of its parameters.
    pub fn sentence(&self, symbol: SymbolId, arguments: &[String]) -> String {
        let Symbol { parameters, phrase, .. } = &self.symbols[symbol];
        let replace = |fragment: &str| {
            let word = fragment.trim_end_matches(|letter: char| !letter.is_alphanumeric());
            let position = parameters.iter().position(|parameter| self.variables[*parameter].name == word);
            position
                .map_or(fragment.to_owned(), |position| format!("{}{}", arguments[position], &fragment[word.len()..]))
        };
        phrase.split_inclusive(|letter: char| !letter.is_alphanumeric()).map(replace).collect()
    }
}
