//! Reads the text of a model, and checks its sorts (the logician's word for types). The header of `protocol.model`
//! describes the language.

use crate::model::{
    Action, Formula, Model, NamedFormula, Sort, SortId, Symbol, SymbolId, Term, Update, Variable, VariableId,
};
use std::{collections::BTreeMap, mem};

type Parsed<T> = Result<T, String>;

/// Parses a model. An error message begins with the line number.
pub fn parse(text: &str) -> Result<Model, String> {
    let mut parser = Parser { tokens: tokenize(text), ..Parser::default() };
    while !parser.peek().is_empty() {
        parser.parse_declaration().map_err(|error| format!("line {}: {error}", parser.line))?;
    }
    Ok(parser.model)
}

/// The tokens with their line numbers, in reverse order, so that `pop` yields the next token.
fn tokenize(text: &str) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    for (line, mut rest) in (1..).zip(text.lines().map(str::trim)) {
        while let Some(first) = rest.chars().next().filter(|first| *first != '#') {
            let length = match first {
                '"' => rest[1..].find('"').map_or(1, |end| end + 2),
                _ if is_name_character(first) => rest.find(|letter| !is_name_character(letter)).unwrap_or(rest.len()),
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

fn is_name_character(letter: char) -> bool {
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

    fn parse_name(&mut self) -> Parsed<&'a str> {
        let found = self.next();
        if found.starts_with(is_name_character) { Ok(found) } else { Err(format!("expected a name, found `{found}`")) }
    }

    /// Parses a name that is not declared yet.
    fn parse_new_name(&mut self) -> Parsed<&'a str> {
        let name = self.parse_name()?;
        let is_taken = self.find_symbol(name).is_some()
            || self.definitions.contains_key(name)
            || self.sorts_of_variables.contains_key(name)
            || self.model.actions.iter().any(|action| action.name == name);
        if is_taken { Err(format!("`{name}` is declared twice")) } else { Ok(name) }
    }

    fn parse_list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses a list in parentheses. An empty list is written without them.
    fn parse_parenthesized_list<T>(&mut self, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        if !self.take("(") {
            return Ok(Vec::new());
        }
        let items = self.parse_list(",", item)?;
        self.expect(")").map(|()| items)
    }

    fn find_symbol(&self, name: &str) -> Option<SymbolId> {
        self.model.symbols.iter().position(|symbol| symbol.name == name)
    }

    // ---- Declarations.

    fn parse_declaration(&mut self) -> Parsed<()> {
        self.scope.clear();
        match self.next() {
            "sort" => self.parse_sort(),
            kind @ ("fixed" | "state" | "ghost") => self.declare_symbol(kind),
            "define" => self.parse_definition(),
            "action" => self.parse_action(),
            "axiom" => self.parse_axiom(),
            "invariant" => self.parse_statement().map(|invariant| self.model.invariants.push(invariant)),
            "lemma" => self.parse_statement().map(|lemma| self.model.lemmas.push(lemma)),
            "theorem" => self.parse_statement().map(|theorem| self.model.theorems.push(theorem)),
            "sizes" => self.parse_example_sizes(),
            "example" => self.parse_statement().map(|rule| self.model.example_rules.push(rule)),
            found => Err(format!("expected a declaration, found `{found}`")),
        }
    }

    fn parse_sort(&mut self) -> Parsed<()> {
        let sort = Sort { name: self.parse_name()?.to_owned(), is_ordered: self.take("ordered") };
        self.expect(":")?;
        for name in self.parse_list(",", Self::parse_new_name)? {
            self.sorts_of_variables.insert(name, self.model.sorts.len());
        }
        self.model.sorts.push(sort);
        self.model.example_sizes.iter_mut().for_each(|sizes| sizes.push(1));
        Ok(())
    }

    fn parse_known_sort(&mut self) -> Parsed<SortId> {
        let name = self.parse_name()?;
        self.model.sorts.iter().position(|sort| sort.name == name).ok_or(format!("`{name}` is not a sort"))
    }

    /// Parses the sizes of the sorts for one attempt to find an example. The size of a sort is its number of values.
    /// A sort that is not listed has size 1.
    fn parse_example_sizes(&mut self) -> Parsed<()> {
        let mut sizes = vec![1; self.model.sorts.len()];
        for (size, sort) in self.parse_list(",", |parser| Ok((parser.next(), parser.parse_known_sort()?)))? {
            sizes[sort] =
                size.parse().ok().filter(|size| *size > 0).ok_or(format!("expected a size, found `{size}`"))?;
        }
        self.model.example_sizes.push(sizes);
        Ok(())
    }

    fn declare_symbol(&mut self, kind: &str) -> Parsed<()> {
        let is_state = kind != "fixed";
        let is_ghost = kind == "ghost";
        let name = self.parse_new_name()?.to_owned();
        let parameters = self.parse_parenthesized_list(Self::parse_bound_variable)?;
        let result = if !is_state && self.take(":") { Some(self.parse_known_sort()?) } else { None };
        let phrase = self.next().strip_prefix('"').and_then(|phrase| phrase.strip_suffix('"'));
        let phrase = phrase.ok_or(format!("expected the meaning of `{name}` in quotes"))?.to_owned();
        self.model.symbols.push(Symbol { name, parameters, result, is_state, is_ghost, phrase });
        Ok(())
    }

    fn parse_axiom(&mut self) -> Parsed<()> {
        let axiom = self.parse_statement()?;
        if axiom.formula.reads(&|symbol| self.model.symbols[symbol].is_state) {
            return Err(format!("the axiom `{}` depends on the state", axiom.name));
        }
        self.model.axioms.push(axiom);
        Ok(())
    }

    fn parse_definition(&mut self) -> Parsed<()> {
        let name = self.parse_new_name()?;
        let parameters = self.parse_parenthesized_list(Self::parse_bound_variable)?;
        self.expect(":")?;
        let formula = self.parse_formula()?;
        self.definitions.insert(name, (parameters, formula));
        Ok(())
    }

    fn parse_action(&mut self) -> Parsed<()> {
        let name = self.parse_new_name()?.to_owned();
        let parameters = self.parse_parenthesized_list(Self::parse_bound_variable)?;
        let mut guards = Vec::new();
        let mut updates = Vec::new();
        while self.take("require") {
            guards.push(self.parse_named_formula()?);
        }
        while matches!(self.peek(), "add" | "remove") {
            updates.push(self.parse_update()?);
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

    fn parse_update(&mut self) -> Parsed<Update> {
        let adds = self.next() == "add";
        let name = self.parse_name()?;
        let outer_scope_length = self.scope.len();
        let relation = self.find_symbol(name).filter(|symbol| self.model.symbols[*symbol].is_state);
        let relation = relation.ok_or(format!("`{name}` is not part of the state"))?;
        let arguments = self.parse_parenthesized_list(|parser| match parser.take("every") {
            true => parser.parse_bound_variable().map(Term::Variable),
            false => parser.parse_term(),
        })?;
        self.check_sorts(name, &self.model.symbols[relation].parameters, &arguments)?;
        let condition = if self.take("if") { Some(self.parse_formula()?) } else { None };
        Ok(Update { relation, arguments, variables: self.scope.split_off(outer_scope_length), condition, adds })
    }

    /// Parses `NAME: FORMULA` or `NAME using NAMES: FORMULA`.
    fn parse_named_formula(&mut self) -> Parsed<NamedFormula> {
        let name = self.parse_name()?.to_owned();
        let using = if self.take("using") { self.parse_list(",", Self::parse_name)? } else { Vec::new() };
        self.expect(":")?;
        Ok(NamedFormula { name, formula: self.parse_formula()?, using: using.into_iter().map(str::to_owned).collect() })
    }

    /// Parses a named formula that holds for all values of its free variables.
    fn parse_statement(&mut self) -> Parsed<NamedFormula> {
        self.free = Some(Vec::new());
        let NamedFormula { name, formula, using } = self.parse_named_formula()?;
        let free = self.free.take().unwrap_or_default();
        let formula = if free.is_empty() { formula } else { Formula::Forall(free, Box::new(formula)) };
        Ok(NamedFormula { name, formula, using })
    }

    // ---- Variables and terms.

    fn find_visible_variable(&self, name: &str) -> Option<VariableId> {
        let mut visible = self.scope.iter().chain(self.free.iter().flatten()).copied();
        visible.find(|variable| self.model.variables[*variable].name == name)
    }

    fn new_variable(&mut self, name: &str) -> Parsed<VariableId> {
        let sort = *self.sorts_of_variables.get(name).ok_or(format!("`{name}` is not declared"))?;
        self.model.variables.push(Variable { name: name.to_owned(), sort });
        Ok(self.model.variables.len() - 1)
    }

    /// Parses the name of a new variable, and adds the variable to the scope.
    fn parse_bound_variable(&mut self) -> Parsed<VariableId> {
        let name = self.parse_name()?;
        if self.find_visible_variable(name).is_some() {
            return Err(format!("`{name}` is bound already"));
        }
        self.new_variable(name).inspect(|variable| self.scope.push(*variable))
    }

    fn parse_term(&mut self) -> Parsed<Term> {
        let name = self.parse_name()?;
        if let Some(function) = self.find_symbol(name).filter(|symbol| self.model.symbols[*symbol].result.is_some()) {
            return Ok(Term::Apply(function, self.parse_arguments(function)?));
        }
        if let Some(variable) = self.find_visible_variable(name) {
            return Ok(Term::Variable(variable));
        }
        let variable = self.new_variable(name)?;
        self.free.as_mut().ok_or(format!("`{name}` is not bound"))?.push(variable);
        Ok(Term::Variable(variable))
    }

    fn parse_arguments(&mut self, symbol: SymbolId) -> Parsed<Vec<Term>> {
        let arguments = self.parse_parenthesized_list(Self::parse_term)?;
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

    fn parse_formula(&mut self) -> Parsed<Formula> {
        let conjunction = |parser: &mut Self| Ok(joined(Formula::And, parser.parse_list("and", Self::parse_operand)?));
        let left = joined(Formula::Or, self.parse_list("or", conjunction)?);
        Ok(if self.take("->") { Formula::Implies(Box::new(left), Box::new(self.parse_formula()?)) } else { left })
    }

    fn parse_operand(&mut self) -> Parsed<Formula> {
        let token = self.peek();
        if self.take("not") {
            Ok(Formula::Not(Box::new(self.parse_operand()?)))
        } else if self.take("(") {
            let formula = self.parse_formula()?;
            self.expect(")").map(|()| formula)
        } else if self.take("forall") || self.take("exists") {
            let outer_scope_length = self.scope.len();
            let variables = self.parse_list(",", Self::parse_bound_variable)?;
            self.expect(".")?;
            let body = Box::new(self.parse_formula()?);
            self.scope.truncate(outer_scope_length);
            Ok(if token == "forall" { Formula::Forall(variables, body) } else { Formula::Exists(variables, body) })
        } else if let Some((parameters, mut formula)) = self.definitions.get(token).cloned() {
            self.next();
            let arguments = self.parse_parenthesized_list(Self::parse_term)?;
            self.check_sorts(token, &parameters, &arguments)?;
            substitute(&mut formula, &parameters.into_iter().zip(arguments).collect());
            Ok(formula)
        } else if let Some(relation) =
            self.find_symbol(token).filter(|symbol| self.model.symbols[*symbol].result.is_none())
        {
            self.next();
            Ok(Formula::Holds(relation, self.parse_arguments(relation)?))
        } else {
            self.parse_comparisons()
        }
    }

    /// Parses one comparison, or a chain such as `u < v <= w`.
    fn parse_comparisons(&mut self) -> Parsed<Formula> {
        let mut last = self.parse_term()?;
        let mut chain = Vec::new();
        while chain.is_empty() || matches!(self.peek(), "<" | "<=") {
            let sign = self.next();
            let right = self.parse_term()?;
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
