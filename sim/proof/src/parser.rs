//! Reads the text of a model, and checks its sorts (the logician's word for types). The header of `protocol.model`
//! describes the language.

use crate::model::{Action, Formula, Model, Named, Sort, SortId, Symbol, SymbolId, Term, Update, Variable, VariableId};
use std::{collections::BTreeMap, mem};

type Parsed<T> = Result<T, String>;

/// Parses a model. An error message begins with the line number.
pub fn parse(text: &str) -> Result<Model, String> {
    let mut parser = Parser { tokens: tokens(text), ..Parser::default() };
    while !parser.peek().is_empty() {
        parser.declaration().map_err(|error| format!("line {}: {error}", parser.line))?;
    }
    Ok(parser.model)
}

/// The tokens with their line numbers, in reverse order, so that `pop` yields the next token.
fn tokens(text: &str) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    for (line, mut rest) in (1..).zip(text.lines().map(str::trim)) {
        while let Some(first) = rest.chars().next().filter(|first| *first != '#') {
            let length = match first {
                '"' => rest[1..].find('"').map_or(1, |end| end + 2),
                _ if is_in_name(first) => rest.find(|letter| !is_in_name(letter)).unwrap_or(rest.len()),
                _ if ["->", "<=", "!="].iter().any(|sign| rest.starts_with(sign)) => 2,
                _ => first.len_utf8(),
            };
            tokens.push((line, &rest[..length]));
            rest = rest[length..].trim_start();
        }
    }
    tokens.reverse();
    tokens
}

fn is_in_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

#[derive(Default)]
struct Parser<'a> {
    tokens: Vec<(usize, &'a str)>,
    line: usize,
    model: Model,
    /// The sort of each variable name. A `sort` declaration lists the names that variables of that sort may have.
    sorts_of_variables: BTreeMap<&'a str, SortId>,
    definitions: BTreeMap<&'a str, (Vec<VariableId>, Formula)>,
    scope: Vec<VariableId>,
    /// The free variables of the current statement. `None` outside a statement, where free variables are errors.
    free: Option<Vec<VariableId>>,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &'a str {
        self.tokens.last().map_or("", |(_, token)| token)
    }

    fn next(&mut self) -> &'a str {
        let (line, token) = self.tokens.pop().unwrap_or((self.line, ""));
        self.line = line;
        token
    }

    /// Consumes the next token if it equals `token`, and returns whether it did.
    fn take(&mut self, token: &str) -> bool {
        self.peek() == token && self.next() == token
    }

    fn expect(&mut self, token: &str) -> Parsed<()> {
        let found = self.next();
        if found == token { Ok(()) } else { Err(format!("expected `{token}`, found `{found}`")) }
    }

    fn name(&mut self) -> Parsed<&'a str> {
        let found = self.next();
        if found.starts_with(is_in_name) { Ok(found) } else { Err(format!("expected a name, found `{found}`")) }
    }

    /// Parses a name that is not declared yet.
    fn new_name(&mut self) -> Parsed<&'a str> {
        let name = self.name()?;
        let is_taken = self.symbol(name).is_some()
            || self.definitions.contains_key(name)
            || self.sorts_of_variables.contains_key(name)
            || self.model.actions.iter().any(|action| action.name == name);
        if is_taken { Err(format!("`{name}` is declared twice")) } else { Ok(name) }
    }

    fn list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses a list in parentheses. An empty list is written without them.
    fn parenthesized<T>(&mut self, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        if !self.take("(") {
            return Ok(Vec::new());
        }
        let items = self.list(",", item)?;
        self.expect(")").map(|()| items)
    }

    fn symbol(&self, name: &str) -> Option<SymbolId> {
        self.model.symbols.iter().position(|symbol| symbol.name == name)
    }

    // ---- Declarations.

    fn declaration(&mut self) -> Parsed<()> {
        self.scope.clear();
        match self.next() {
            "sort" => self.sort(),
            kind @ ("fixed" | "state" | "ghost") => self.declare_symbol(kind),
            "define" => self.definition(),
            "action" => self.action(),
            "axiom" => self.axiom(),
            "invariant" => self.statement().map(|invariant| self.model.invariants.push(invariant)),
            "lemma" => self.statement().map(|lemma| self.model.lemmas.push(lemma)),
            "theorem" => self.statement().map(|theorem| self.model.theorems.push(theorem)),
            "sizes" => self.sizes(),
            "example" => self.statement().map(|rule| self.model.example_rules.push(rule)),
            found => Err(format!("expected a declaration, found `{found}`")),
        }
    }

    fn sort(&mut self) -> Parsed<()> {
        let sort = Sort { name: self.name()?.to_owned(), is_ordered: self.take("ordered") };
        self.expect(":")?;
        for name in self.list(",", Self::new_name)? {
            self.sorts_of_variables.insert(name, self.model.sorts.len());
        }
        self.model.sorts.push(sort);
        self.model.example_sizes.iter_mut().for_each(|sizes| sizes.push(1));
        Ok(())
    }

    fn known_sort(&mut self) -> Parsed<SortId> {
        let name = self.name()?;
        self.model.sorts.iter().position(|sort| sort.name == name).ok_or(format!("`{name}` is not a sort"))
    }

    /// Parses the sizes of the sorts for one attempt to find an example. The size of a sort is its number of values.
    /// A sort that is not listed has size 1.
    fn sizes(&mut self) -> Parsed<()> {
        let mut sizes = vec![1; self.model.sorts.len()];
        for (size, sort) in self.list(",", |parser| Ok((parser.next(), parser.known_sort()?)))? {
            sizes[sort] =
                size.parse().ok().filter(|size| *size > 0).ok_or(format!("expected a size, found `{size}`"))?;
        }
        self.model.example_sizes.push(sizes);
        Ok(())
    }

    fn declare_symbol(&mut self, kind: &str) -> Parsed<()> {
        let is_state = kind != "fixed";
        let is_ghost = kind == "ghost";
        let name = self.new_name()?.to_owned();
        let parameters = self.parenthesized(Self::bind)?;
        let result = if !is_state && self.take(":") { Some(self.known_sort()?) } else { None };
        let phrase = self.next().strip_prefix('"').and_then(|phrase| phrase.strip_suffix('"'));
        let phrase = phrase.ok_or(format!("expected the meaning of `{name}` in quotes"))?.to_owned();
        self.model.symbols.push(Symbol { name, parameters, result, is_state, is_ghost, phrase });
        Ok(())
    }

    fn axiom(&mut self) -> Parsed<()> {
        let axiom = self.statement()?;
        if axiom.formula.reads(&|symbol| self.model.symbols[symbol].is_state) {
            return Err(format!("the axiom `{}` depends on the state", axiom.name));
        }
        self.model.axioms.push(axiom);
        Ok(())
    }

    fn definition(&mut self) -> Parsed<()> {
        let name = self.new_name()?;
        let parameters = self.parenthesized(Self::bind)?;
        self.expect(":")?;
        let formula = self.formula()?;
        self.definitions.insert(name, (parameters, formula));
        Ok(())
    }

    fn action(&mut self) -> Parsed<()> {
        let name = self.new_name()?.to_owned();
        let parameters = self.parenthesized(Self::bind)?;
        let mut guards = Vec::new();
        let mut updates = Vec::new();
        while self.take("require") {
            guards.push(self.named()?);
        }
        while matches!(self.peek(), "add" | "remove") {
            updates.push(self.update()?);
        }
        let is_ghost = |symbol: SymbolId| self.model.symbols[symbol].is_ghost;
        let (ghost_updates, updates): (Vec<_>, _) = updates.into_iter().partition(|update| is_ghost(update.relation));
        let conditions = updates.iter().filter_map(|update| update.condition.as_ref());
        if guards.iter().map(|guard| &guard.formula).chain(conditions).any(|formula| formula.reads(&is_ghost)) {
            return Err(format!("the action `{name}` depends on a ghost"));
        }
        self.model.actions.push(Action { name, parameters, guards, updates, ghost_updates });
        Ok(())
    }

    fn update(&mut self) -> Parsed<Update> {
        let adds = self.next() == "add";
        let name = self.name()?;
        let outer_scope_length = self.scope.len();
        let relation = self.symbol(name).filter(|symbol| self.model.symbols[*symbol].is_state);
        let relation = relation.ok_or(format!("`{name}` is not part of the state"))?;
        let arguments = self.parenthesized(|parser| match parser.take("every") {
            true => parser.bind().map(Term::Variable),
            false => parser.term(),
        })?;
        self.check_sorts(name, &self.model.symbols[relation].parameters, &arguments)?;
        let condition = if self.take("if") { Some(self.formula()?) } else { None };
        Ok(Update { relation, arguments, variables: self.scope.split_off(outer_scope_length), condition, adds })
    }

    /// Parses `NAME: FORMULA` or `NAME using NAMES: FORMULA`.
    fn named(&mut self) -> Parsed<Named> {
        let name = self.name()?.to_owned();
        let using = if self.take("using") { self.list(",", Self::name)? } else { Vec::new() };
        self.expect(":")?;
        Ok(Named { name, formula: self.formula()?, using: using.into_iter().map(str::to_owned).collect() })
    }

    /// Parses a named formula that holds for all values of its free variables.
    fn statement(&mut self) -> Parsed<Named> {
        self.free = Some(Vec::new());
        let Named { name, formula, using } = self.named()?;
        let free = self.free.take().unwrap_or_default();
        let formula = if free.is_empty() { formula } else { Formula::Forall(free, Box::new(formula)) };
        Ok(Named { name, formula, using })
    }

    // ---- Variables and terms.

    fn visible(&self, name: &str) -> Option<VariableId> {
        let mut visible = self.scope.iter().chain(self.free.iter().flatten()).copied();
        visible.find(|variable| self.model.variables[*variable].name == name)
    }

    fn new_variable(&mut self, name: &str) -> Parsed<VariableId> {
        let sort = *self.sorts_of_variables.get(name).ok_or(format!("`{name}` is not declared"))?;
        self.model.variables.push(Variable { name: name.to_owned(), sort });
        Ok(self.model.variables.len() - 1)
    }

    /// Parses the name of a new variable, and adds the variable to the scope.
    fn bind(&mut self) -> Parsed<VariableId> {
        let name = self.name()?;
        if self.visible(name).is_some() {
            return Err(format!("`{name}` is bound already"));
        }
        self.new_variable(name).inspect(|variable| self.scope.push(*variable))
    }

    fn term(&mut self) -> Parsed<Term> {
        let name = self.name()?;
        if let Some(function) = self.symbol(name).filter(|symbol| self.model.symbols[*symbol].result.is_some()) {
            return Ok(Term::Apply(function, self.arguments(function)?));
        }
        if let Some(variable) = self.visible(name) {
            return Ok(Term::Variable(variable));
        }
        let variable = self.new_variable(name)?;
        self.free.as_mut().ok_or(format!("`{name}` is not bound"))?.push(variable);
        Ok(Term::Variable(variable))
    }

    fn arguments(&mut self, symbol: SymbolId) -> Parsed<Vec<Term>> {
        let arguments = self.parenthesized(Self::term)?;
        let Symbol { name, parameters, .. } = &self.model.symbols[symbol];
        self.check_sorts(name, parameters, &arguments).map(|()| arguments)
    }

    fn check_sorts(&self, name: &str, parameters: &[VariableId], arguments: &[Term]) -> Parsed<()> {
        let sorts = parameters.iter().map(|parameter| self.model.variables[*parameter].sort);
        if sorts.clone().eq(arguments.iter().map(|argument| self.model.sort_of(argument))) {
            return Ok(());
        }
        let sorts: Vec<&str> = sorts.map(|sort| self.model.sorts[sort].name.as_str()).collect();
        Err(format!("`{name}` takes ({})", sorts.join(", ")))
    }

    // ---- Formulas.

    fn formula(&mut self) -> Parsed<Formula> {
        let conjunction = |parser: &mut Self| Ok(joined(Formula::And, parser.list("and", Self::operand)?));
        let left = joined(Formula::Or, self.list("or", conjunction)?);
        Ok(if self.take("->") { Formula::Implies(Box::new(left), Box::new(self.formula()?)) } else { left })
    }

    fn operand(&mut self) -> Parsed<Formula> {
        let token = self.peek();
        if self.take("not") {
            Ok(Formula::Not(Box::new(self.operand()?)))
        } else if self.take("(") {
            let formula = self.formula()?;
            self.expect(")").map(|()| formula)
        } else if self.take("forall") || self.take("exists") {
            let outer_scope_length = self.scope.len();
            let variables = self.list(",", Self::bind)?;
            self.expect(".")?;
            let body = Box::new(self.formula()?);
            self.scope.truncate(outer_scope_length);
            Ok(if token == "forall" { Formula::Forall(variables, body) } else { Formula::Exists(variables, body) })
        } else if let Some((parameters, mut formula)) = self.definitions.get(token).cloned() {
            self.next();
            let arguments = self.parenthesized(Self::term)?;
            self.check_sorts(token, &parameters, &arguments)?;
            substitute(&mut formula, &parameters.into_iter().zip(arguments).collect());
            Ok(formula)
        } else if let Some(relation) = self.symbol(token).filter(|symbol| self.model.symbols[*symbol].result.is_none())
        {
            self.next();
            Ok(Formula::Holds(relation, self.arguments(relation)?))
        } else {
            self.comparisons()
        }
    }

    /// Parses one comparison, or a chain such as `u < v <= w`.
    fn comparisons(&mut self) -> Parsed<Formula> {
        let mut last = self.term()?;
        let mut chain = Vec::new();
        while chain.is_empty() || matches!(self.peek(), "<" | "<=") {
            let sign = self.next();
            let right = self.term()?;
            let left = mem::replace(&mut last, right.clone());
            let sort = self.model.sort_of(&left);
            if sort != self.model.sort_of(&right) {
                return Err(format!("the two sides of `{sign}` have different sorts"));
            }
            let Sort { name, is_ordered } = &self.model.sorts[sort];
            chain.push(match sign {
                "=" => Formula::Equal(left, right),
                "!=" => Formula::Not(Box::new(Formula::Equal(left, right))),
                "<" if *is_ordered => Formula::Less(left, right),
                "<=" if *is_ordered => Formula::LessOrEqual(left, right),
                _ => return Err(format!("the sort `{name}` has no comparison `{sign}`")),
            });
        }
        Ok(joined(Formula::And, chain))
    }
}

/// Combines `parts` with the connective `join`. A single part is returned as it is.
fn joined(join: fn(Vec<Formula>) -> Formula, mut parts: Vec<Formula>) -> Formula {
    if parts.len() == 1 { parts.remove(0) } else { join(parts) }
}

/// Replaces variables in `formula` with their terms in `values`. No quantifier can capture a variable of those terms,
/// because each quantifier in the model's text gets its own variable ids.
fn substitute(formula: &mut Formula, values: &BTreeMap<VariableId, Term>) {
    match formula {
        Formula::Holds(_, arguments) => arguments.iter_mut().for_each(|term| substitute_term(term, values)),
        Formula::Equal(left, right) | Formula::Less(left, right) | Formula::LessOrEqual(left, right) => {
            substitute_term(left, values);
            substitute_term(right, values);
        }
        Formula::Not(body) | Formula::Forall(_, body) | Formula::Exists(_, body) => substitute(body, values),
        Formula::And(parts) | Formula::Or(parts) => parts.iter_mut().for_each(|part| substitute(part, values)),
        Formula::Implies(premise, conclusion) => {
            substitute(premise, values);
            substitute(conclusion, values);
        }
    }
}

fn substitute_term(term: &mut Term, values: &BTreeMap<VariableId, Term>) {
    match term {
        Term::Variable(variable) => *term = values.get(variable).cloned().unwrap_or(Term::Variable(*variable)),
        Term::Apply(_, arguments) => arguments.iter_mut().for_each(|term| substitute_term(term, values)),
    }
}
