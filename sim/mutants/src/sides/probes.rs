//! Finds the sides of the conditions in a source file, and inserts a *probe* that counts each.

use super::sources::for_each_function;
use syn::{BinOp, Block, Expr, Stmt, UnOp, spanned::Spanned, visit, visit::Visit};

/// Methods whose argument is a closure that returns a condition.
const PREDICATE_METHODS: [&str; 11] = [
    "all",
    "any",
    "filter",
    "find",
    "is_none_or",
    "is_some_and",
    "pop_front_if",
    "position",
    "retain",
    "take_if",
    "take_while",
];

/// A function is a decoder if a word of its name or its result type is in this list.
const DECODER_WORDS: [&str; 6] = ["decode", "deserialize", "FrameError", "ReplyError", "RequestError", "SnapshotError"];

/// Follows from the source text alone, whether a run takes the side or not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Ordinary,
    /// Leads straight to a panic, or to an error of an audit.
    Assertion,
    /// Leads straight to an error of a decoder.
    Forged,
}

pub struct Side {
    pub file: String,
    pub line: usize,
    pub function: String,
    /// `true`, `false`, or `arm` of a `match`.
    pub value: &'static str,
    /// The condition or pattern, on one line.
    pub source: String,
    pub kind: Kind,
}

/// Appends the sides of a file to `sides`, and returns the text with probes. A probe's number is its side's position.
pub fn insert(file: &str, text: &str, sides: &mut Vec<Side>) -> Result<String, String> {
    let mut finder = Finder { file, text, function: (String::new(), Kind::Ordinary), sides, insertions: Vec::new() };
    for_each_function(file, text, |signature, body| finder.function(signature, body))?;
    finder.insertions.sort();
    let (mut result, mut copied) = (String::new(), 0);
    for (position, _, insertion) in finder.insertions {
        result.extend([&text[copied..position], &insertion]);
        copied = position;
    }
    Ok(result + &text[copied..])
}

struct Finder<'a> {
    file: &'a str,
    text: &'a str,
    /// The function that is being visited, and the kind of the sides on which it fails.
    function: (String, Kind),
    sides: &'a mut Vec<Side>,
    /// The byte position, the rank among insertions at that position, and the text.
    insertions: Vec<(usize, isize, String)>,
}

impl Finder<'_> {
    fn source(&self, node: &dyn Spanned) -> &str {
        &self.text[node.span().byte_range()]
    }

    fn add(&mut self, node: &dyn Spanned, value: &'static str, kind: Kind) {
        let (function, _) = self.function.clone();
        let source = self.source(node).split_whitespace().collect::<Vec<_>>().join(" ");
        self.sides.push(Side { file: self.file.into(), line: node.span().start().line, function, value, source, kind });
    }

    /// `@` stands for the module of probes, and `#` for the number of the next side. Outer nodes must come first.
    fn wrap(&mut self, node: &dyn Spanned, prefix: &str, suffix: &str) {
        let expand = |text: &str| text.replace('@', "iosdb_core::probes").replace('#', &self.sides.len().to_string());
        let (bytes, depth) = (node.span().byte_range(), self.insertions.len() as isize + 1);
        self.insertions.extend([(bytes.start, depth, expand(prefix)), (bytes.end, -depth, expand(suffix))]);
    }

    /// The kind of a side that leads to this code.
    fn kind(&self, code: &dyn Spanned) -> Kind {
        let code = self.source(code).trim_start_matches(['{', ' ', '\n']);
        let begins_with = |words: &[&str]| words.iter().any(|word| code.starts_with(word));
        match &self.function {
            _ if begins_with(&["panic!", "unreachable!"]) => Kind::Assertion,
            (_, kind) if begins_with(&["Err(", "return Err(", "return None"]) => *kind,
            _ => Kind::Ordinary,
        }
    }

    /// Adds both sides of each operand. `kinds` are those of the true and the false side of the whole condition.
    fn condition(&mut self, condition: &Expr, kinds @ [if_true, if_false]: [Kind; 2]) {
        match condition {
            Expr::Paren(inner) => return self.condition(&inner.expr, kinds),
            Expr::Unary(syn::ExprUnary { op: UnOp::Not(_), expr, .. }) if matches!(**expr, Expr::Paren(_)) => {
                return self.condition(expr, [if_false, if_true]);
            }
            Expr::Binary(syn::ExprBinary { op: op @ (BinOp::And(_) | BinOp::Or(_)), left, right, .. }) => {
                let is_and = matches!(op, BinOp::And(_));
                self.condition(left, if is_and { [Kind::Ordinary, if_false] } else { [if_true, Kind::Ordinary] });
                return self.condition(right, kinds);
            }
            Expr::Lit(_) | Expr::Block(_) | Expr::Match(_) | Expr::If(_) => return self.visit_expr(condition),
            // These may leave the function before the pattern is tried.
            Expr::Let(test) if matches!(*test.expr, Expr::Try(_) | Expr::Await(_) | Expr::MethodCall(_)) => {
                self.wrap(test, "", " && @::matched(#)");
                self.wrap(&test.expr, "@::attempt(#, ", ")");
            }
            // The loop never runs. It shows the compiler that no `else` follows a pattern that has moved a value.
            Expr::Let(test) => self.wrap(test, "@::attempt(#, true) && ", " && (@::matched(#) || loop {})"),
            _ => self.wrap(condition, "@::test(#, ", ")"),
        }
        self.add(condition, "true", if_true);
        self.add(condition, "false", if_false);
        self.visit_expr(condition);
    }

    fn function(&mut self, signature: &syn::Signature, body: &Block) {
        let head = format!("{} {}", signature.ident, self.source(&signature.output));
        let has = |words: &[&str]| head.split(|letter: char| !letter.is_alphabetic()).any(|word| words.contains(&word));
        let kind = match (has(&["AuditResult"]), has(&DECODER_WORDS)) {
            (true, _) => Kind::Assertion,
            (_, true) => Kind::Forged,
            _ => Kind::Ordinary,
        };
        self.function = (signature.ident.to_string(), kind);
        self.visit_block(body);
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    // `for_each_function` finds nested functions.
    fn visit_item(&mut self, _: &'ast syn::Item) {}

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        if let Stmt::Local(syn::Local { init: Some(syn::LocalInit { diverge: Some((_, other)), .. }), .. }) = statement
        {
            self.wrap(statement, "", " @::add(#, 1);");
            self.add(statement, "true", Kind::Ordinary);
            self.wrap(other, "{ @::add(#, 1); ", " }");
            self.add(statement, "false", self.kind(other));
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        let kind = self.kind(&arm.body);
        if let Some((_, guard)) = &arm.guard {
            self.condition(guard, [kind, Kind::Ordinary]);
        } else {
            self.wrap(&arm.body, "{ @::add(#, 1); (", ") }");
            self.add(&arm.pat, "arm", kind);
        }
        self.visit_expr(&arm.body);
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        const ORDINARY: [Kind; 2] = [Kind::Ordinary; 2];
        match expression {
            Expr::If(syn::ExprIf { cond, then_branch, else_branch, .. }) => {
                let if_false = else_branch.as_ref().map_or(Kind::Ordinary, |(_, other)| self.kind(other));
                self.condition(cond, [self.kind(then_branch), if_false]);
                self.visit_block(then_branch);
                else_branch.iter().for_each(|(_, other)| self.visit_expr(other));
            }
            Expr::While(repetition) => {
                self.condition(&repetition.cond, ORDINARY);
                self.visit_block(&repetition.body);
            }
            Expr::Binary(syn::ExprBinary { op: BinOp::And(_) | BinOp::Or(_), .. }) => {
                self.condition(expression, ORDINARY);
            }
            Expr::MethodCall(call) if PREDICATE_METHODS.iter().any(|method| call.method == method) => {
                self.visit_expr(&call.receiver);
                for argument in &call.args {
                    match argument {
                        Expr::Closure(closure) if call.args.len() == 1 => self.condition(&closure.body, ORDINARY),
                        other => self.visit_expr(other),
                    }
                }
            }
            Expr::Const(_) | Expr::Repeat(_) => {}
            _ => visit::visit_expr(self, expression),
        }
    }

    // The expressions in types are constants.
    fn visit_type(&mut self, _: &'ast syn::Type) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn each_operand_and_arm_has_probes_and_only_direct_failures_count_apart() {
        let source = "fn decode() {\nif let A = a && b { return Err(e) }\nlet C = c else { panic!() };\n\
                      match d { D => e || f }\n}\n";
        let mut sides = Vec::new();
        expect![[r#"
            fn decode() {
            if attempt(0, true) && let A = a && (matched(0) || loop {}) && test(2, b) { return Err(e) }
            let C = c else { add(5, 1); { panic!() } }; add(4, 1);
            match d { D => { add(6, 1); (test(7, e) || test(9, f)) } }
            }
        "#]]
        .assert_eq(&insert("a.rs", source, &mut sides).unwrap().replace("iosdb_core::probes::", ""));
        let apart = sides.iter().map(|side| side.kind).enumerate().filter(|(_, kind)| *kind != Kind::Ordinary);
        assert_eq!(apart.collect::<Vec<_>>(), [(2, Kind::Forged), (5, Kind::Assertion)]);
    }
}
