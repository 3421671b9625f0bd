//! Finds the possible mutants of a source file, and inserts a *switch* for each into the file's text. A switch is code
//! that turns one mutation on at run time.

use std::{collections::BTreeMap, fs, ops::Range, path::Path};
use syn::{BinOp, Expr, Lit, Stmt, UnOp, spanned::Spanned, visit, visit::Visit};
use xxhash_rust::xxh3::xxh3_64;

/// The code that is mutated: the name of each area, its folder, and its package.
pub const AREAS: [(&str, &str, &str); 7] = [
    ("replica", "core/src/replica", "iosdb-core"),
    ("journal", "core/src/journal", "iosdb-core"),
    ("sessions", "core/src/service", "iosdb-core"),
    ("client", "core/src/client", "iosdb-core"),
    ("store", "core/store/src/store", "iosdb-store"),
    ("recipes", "core/store/src/recipes", "iosdb-store"),
    ("gateway", "runtime/gateway/src/services", "iosdb-gateway"),
];

/// Modules that only tests use.
const TEST_MODULES: [&str; 4] = ["tests", "tape", "golden", "samples"];

/// Methods whose argument is a closure that returns a condition.
pub const PREDICATE_METHODS: [&str; 11] = [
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

#[derive(Clone, Debug)]
pub struct Mutant {
    /// A hash of file, function, mutation and source text, plus an ordinal that distinguishes mutants with the same
    /// four values. Edits elsewhere do not change the id.
    pub id: String,
    pub file: String,
    pub lines: Range<usize>,
    pub function: String,
    pub mutation: &'static str,
    /// The mutated expression or statement, on one line.
    pub source: String,
    bytes: Range<usize>,
    switch: Switch,
}

/// The text that is inserted around an expression, so that its mutation can be turned on at run time. In that text, `@`
/// stands for the module `iosdb_core::mutant`, and `#` for the number of the mutant. A switch does not duplicate the
/// expression, so switches can be nested.
#[derive(Clone, Debug)]
struct Switch {
    prefix: &'static str,
    /// The byte range of the operator in the file, and the text that replaces it.
    operator: Option<(Range<usize>, &'static str)>,
    suffix: &'static str,
}

impl Mutant {
    /// Whether the switch compiles regardless of the types in the expression.
    pub fn always_compiles(&self) -> bool {
        matches!(self.mutation, "always true" | "always false" | "&& to ||" | "|| to &&")
    }

    pub fn package(&self) -> &'static str {
        AREAS.iter().find(|(_, folder, _)| self.file.starts_with(folder)).expect("a mutant is in an area").2
    }
}

/// All possible mutants of the workspace at `root`.
pub fn find_all(root: &Path) -> Result<Vec<Mutant>, String> {
    let mut mutants = Vec::new();
    for file in source_files(root, &AREAS.map(|(_, folder, _)| folder))? {
        mutants.extend(find(&file, &crate::read(&root.join(&file))?)?);
    }
    Ok(mutants)
}

/// The Rust files in and below `folders`, without tests, as sorted paths from `root`.
pub fn source_files(root: &Path, folders: &[&str]) -> Result<Vec<String>, String> {
    let mut files = Vec::new();
    let mut paths: Vec<String> = folders.iter().map(|folder| folder.to_string()).collect();
    while let Some(path) = paths.pop() {
        if path.ends_with(".rs") {
            files.push(path);
        } else if root.join(&path).is_dir() {
            let entries = fs::read_dir(root.join(&path)).map_err(|error| format!("cannot read {path}: {error}"))?;
            let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
            let names = names.filter(|name| !TEST_MODULES.contains(&name.trim_end_matches(".rs")));
            paths.extend(names.map(|name| format!("{path}/{name}")));
        }
    }
    files.sort();
    Ok(files)
}

/// Visits the functions of a file, except tests. Constant functions cannot read a switch or count, and `fmt` only makes
/// text for people, so they are left out too.
pub fn for_each_function(
    file: &str,
    text: &str,
    visit: impl FnMut(&syn::Signature, &syn::Block),
) -> Result<(), String> {
    Functions(visit).visit_file(&syn::parse_file(text).map_err(|error| format!("{file}: {error}"))?);
    Ok(())
}

struct Functions<F>(F);

impl<F: FnMut(&syn::Signature, &syn::Block)> Functions<F> {
    fn function(&mut self, attributes: &[syn::Attribute], signature: &syn::Signature, body: &syn::Block) {
        if !has_cfg_attribute(attributes) && signature.constness.is_none() && signature.ident != "fmt" {
            self.0(signature, body);
            self.visit_block(body);
        }
    }
}

impl<'ast, F: FnMut(&syn::Signature, &syn::Block)> Visit<'ast> for Functions<F> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        match item {
            syn::Item::Fn(item) => self.function(&item.attrs, &item.sig, &item.block),
            syn::Item::Impl(item) if !has_cfg_attribute(&item.attrs) => visit::visit_item_impl(self, item),
            syn::Item::Mod(item) if !has_cfg_attribute(&item.attrs) => visit::visit_item_mod(self, item),
            _ => {}
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.function(&item.attrs, &item.sig, &item.block);
    }
}

fn find(file: &str, text: &str) -> Result<Vec<Mutant>, String> {
    let mut finder = Finder { file, text, function: String::new(), ordinals: BTreeMap::new(), mutants: Vec::new() };
    for_each_function(file, text, |signature, body| finder.function(signature, body))?;
    Ok(finder.mutants)
}

/// Inserts the switches of `mutants` into the text of their file. Each mutant is given with the number that turns it
/// on. The line numbers of the file do not change.
pub fn insert_switches(text: &str, mut mutants: Vec<(usize, &Mutant)>) -> String {
    // Outer expressions come first. If one expression has several switches, the switch that replaces the expression's
    // operator is the innermost.
    mutants.sort_by_key(|(_, mutant)| (mutant.bytes.start, !mutant.bytes.end, mutant.switch.operator.is_some()));
    let mut edits = Vec::new();
    for (depth, (number, Mutant { bytes, switch, .. })) in (1i64..).zip(mutants) {
        let expand = |text: &str| text.replace('@', "iosdb_core::mutant").replace('#', &number.to_string());
        edits.push((bytes.start, depth, bytes.start, expand(switch.prefix)));
        edits.extend(switch.operator.iter().map(|(bytes, text)| (bytes.start, 0, bytes.end, expand(text))));
        edits.push((bytes.end, -depth, bytes.end, expand(switch.suffix)));
    }
    edits.sort();
    let (mut result, mut position) = (String::new(), 0);
    for (start, _, end, replacement) in edits {
        result += &text[position..start];
        result += &replacement;
        result.extend(text[start..end].matches('\n'));
        position = end;
    }
    result + &text[position..]
}

struct Finder<'a> {
    file: &'a str,
    text: &'a str,
    /// The function that is being visited.
    function: String,
    ordinals: BTreeMap<String, usize>,
    mutants: Vec<Mutant>,
}

impl Finder<'_> {
    fn add(&mut self, node: &dyn Spanned, mutation: &'static str, switch: Switch) {
        let function = self.function.clone();
        let span = node.span();
        let words: Vec<&str> = self.text[span.byte_range()].split_whitespace().collect();
        let key = format!("{} {function} {mutation} {}", self.file, words.concat());
        let ordinal = self.ordinals.entry(key.clone()).or_default();
        *ordinal += 1;
        self.mutants.push(Mutant {
            id: format!("{:010x}", xxh3_64(format!("{key} {ordinal}").as_bytes()) >> 24),
            file: self.file.into(),
            lines: span.start().line..span.end().line + 1,
            function,
            mutation,
            source: words.join(" "),
            bytes: span.byte_range(),
            switch,
        });
    }

    fn wrap(&mut self, node: &dyn Spanned, mutation: &'static str, prefix: &'static str, suffix: &'static str) {
        self.add(node, mutation, Switch { prefix, operator: None, suffix });
    }

    /// Adds one mutant for each value in `constants`. The mutant replaces the value of `condition` by that constant.
    fn force(&mut self, condition: &Expr, constants: &[bool]) {
        if has_let(condition) || matches!(condition, Expr::Lit(_) | Expr::Block(_) | Expr::Match(_) | Expr::If(_)) {
            return;
        }
        for constant in constants {
            let (mutation, suffix) = if *constant { ("always true", ", true)") } else { ("always false", ", false)") };
            self.wrap(condition, mutation, "@::force(#, ", suffix);
        }
    }

    fn binary(&mut self, binary: &syn::ExprBinary) {
        let (mutation, prefix, operator, suffix) = match binary.op {
            BinOp::And(_) => {
                ("&& to ||", "({ let lhs_ = ", "; if lhs_ == @::is_active(#, true) { lhs_ } else { ", " } })")
            }
            BinOp::Or(_) => {
                ("|| to &&", "({ let lhs_ = ", "; if lhs_ != @::is_active(#, true) { lhs_ } else { ", " } })")
            }
            BinOp::Lt(_) => ("< to <=", "@::less(#, &(", "), &(", "), false)"),
            BinOp::Le(_) => ("<= to <", "@::less(#, &(", "), &(", "), true)"),
            BinOp::Gt(_) => ("> to >=", "@::greater(#, &(", "), &(", "), false)"),
            BinOp::Ge(_) => (">= to >", "@::greater(#, &(", "), &(", "), true)"),
            BinOp::Add(_) => ("+ to -", "@::add(#, ", ",", ")"),
            BinOp::Sub(_) => ("- to +", "@::subtract(#, ", ",", ")"),
            BinOp::Eq(_) | BinOp::Ne(_) => return self.wrap(binary, "negated", "@::negate(#, ", ")"),
            _ => return,
        };
        if !has_let(&binary.left) && !has_let(&binary.right) {
            let operator = Some((binary.op.span().byte_range(), operator));
            self.add(binary, mutation, Switch { prefix, operator, suffix });
        }
        for operand in [&*binary.left, &*binary.right] {
            match (&binary.op, operand) {
                (BinOp::And(_), Expr::Binary(syn::ExprBinary { op: BinOp::And(_), .. }))
                | (BinOp::Or(_), Expr::Binary(syn::ExprBinary { op: BinOp::Or(_), .. })) => {}
                (BinOp::And(_), _) => self.force(operand, &[true]),
                (BinOp::Or(_), _) => self.force(operand, &[false]),
                (BinOp::Add(_) | BinOp::Sub(_), Expr::Lit(_)) => {
                    self.wrap(operand, "one less", "@::decrement(#, ", ")")
                }
                _ => {}
            }
        }
    }

    fn method_call(&mut self, call: &syn::ExprMethodCall) {
        let Some(argument) = call.args.first().filter(|_| call.args.len() == 1) else { return };
        let (mutation, prefix) = match (call.method.to_string().as_str(), argument) {
            ("min", _) => ("min to max", "@::min(#, "),
            ("max", _) => ("max to min", "@::max(#, "),
            (method, Expr::Closure(closure)) if PREDICATE_METHODS.contains(&method) => {
                return self.force(&closure.body, &[true, false]);
            }
            _ => return,
        };
        let operator = call.dot_token.span.byte_range().start..call.paren_token.span.open().byte_range().end;
        self.add(call, mutation, Switch { prefix, operator: Some((operator, ", ")), suffix: "" });
    }

    fn function(&mut self, signature: &syn::Signature, body: &syn::Block) {
        self.function = signature.ident.to_string();
        if let (syn::ReturnType::Type(_, result), Some(Stmt::Expr(tail, None))) = (&signature.output, body.stmts.last())
            && &self.text[result.span().byte_range()] == "bool"
        {
            self.force(tail, &[true, false]);
        }
        self.visit_block(body);
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    // `for_each_function` finds nested functions.
    fn visit_item(&mut self, _: &'ast syn::Item) {}

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        if let Stmt::Expr(
            Expr::Assign(_) | Expr::Await(_) | Expr::Binary(_) | Expr::Call(_) | Expr::MethodCall(_) | Expr::Try(_),
            Some(_),
        ) = statement
        {
            self.wrap(statement, "deleted", "if !@::is_active(#, true) { ", " }");
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        if let Some((_, guard)) = &arm.guard {
            self.force(guard, &[true, false]);
        }
        visit::visit_arm(self, arm);
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        match expression {
            Expr::If(branch) => self.force(&branch.cond, &[true, false]),
            Expr::While(repetition) => self.force(&repetition.cond, &[false]),
            Expr::Binary(binary) => self.binary(binary),
            Expr::MethodCall(call) => self.method_call(call),
            Expr::Range(syn::ExprRange { end: Some(end), .. }) => self.wrap(end, "one less", "@::decrement(#, ", ")"),
            Expr::Unary(syn::ExprUnary { op: UnOp::Not(_), .. })
            | Expr::Lit(syn::ExprLit { lit: Lit::Bool(_), .. }) => {
                self.wrap(expression, "negated", "@::negate(#, ", ")");
            }
            Expr::Const(_) | Expr::Repeat(_) => return,
            _ => {}
        }
        visit::visit_expr(self, expression);
    }

    // Types are skipped: their expressions are constants, which cannot read a switch.
    fn visit_type(&mut self, _: &'ast syn::Type) {}
}

fn has_cfg_attribute(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg"))
}

fn has_let(condition: &Expr) -> bool {
    match condition {
        Expr::Binary(binary) => has_let(&binary.left) || has_let(&binary.right),
        other => matches!(other, Expr::Let(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    const SOURCE: &str = "fn f() {\nif let Some(a) = b && a < c {\ng(a\n.min(c));\n}\n}\n";

    #[test]
    fn switches_nest_and_keep_line_numbers() {
        let mutants = find("a.rs", SOURCE).unwrap();
        let text = insert_switches(SOURCE, mutants.iter().enumerate().collect()).replace("iosdb_core::mutant::", "");
        expect![[r#"
            fn f() {
            if let Some(a) = b && force(0, less(1, &(a ), &( c), false), true) {
            if !is_active(2, true) { g(min(3, a
            , c)); }
            }
            }
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn ids_survive_unrelated_edits_and_test_code_has_no_mutants() {
        let ids = |text: &str| find("a.rs", text).unwrap().into_iter().map(|mutant| mutant.id).collect::<Vec<_>>();
        let edited = SOURCE.replace("a\n.min", "a.min").replace("\n}\n}", "\n}\nh();\n}");
        assert_eq!(ids(&format!("#[cfg(test)]\nfn e() {{ h(); }}\n{edited}"))[..4], ids(SOURCE));
        let twins = ids("fn f() { h(); h(); }");
        assert_ne!(twins[0], twins[1]);
    }

    #[test]
    fn every_area_has_mutants_and_one_file_per_area_parses_after_inserting_switches() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mutants = find_all(&root).unwrap();
        for (name, folder, _) in AREAS {
            let file = &mutants.iter().find(|mutant| mutant.file.starts_with(folder)).expect(name).file;
            let of_file = mutants.iter().filter(|mutant| mutant.file == *file).enumerate().collect();
            syn::parse_file(&insert_switches(&crate::read(&root.join(file)).unwrap(), of_file)).expect(file);
        }
    }
}
