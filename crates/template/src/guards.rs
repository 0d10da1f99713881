//! Rewrites a template before it is compiled, so that its operators follow Python's rules and
//! respect [`super::limits`]. The engine has no hook for operators, so `a + b` becomes `a|_add(b)`.
//! The rewrite adds no lines, which keeps the line numbers of errors right.

use std::borrow::Cow;

use minijinja::machinery::ast::{self, BinOpKind, CallArg, Expr, Stmt};
use minijinja::machinery::{parse, parse_expr};
use minijinja::syntax::SyntaxConfig;
use minijinja::{Error, ErrorKind};

use super::chains::check_chains;
use super::macros::rewrite_macros;
use super::operators::{CHARGE, SLICE, STORED, filter_name};
use super::syntax_compat::{rewrite_jinja_syntax, without_line_comments};
use super::tokens::{TextEdit, apply_edits};

/// Literal text up to this length is not counted: the instruction limit bounds its total.
const UNCOUNTED_TEXT_BYTES: usize = 256;

/// Returns whether `source` may contain something to rewrite or reject. Most expressions do not,
/// and are then parsed only once.
fn needs_parsing(source: &str) -> bool {
    source.bytes().any(|byte| b"+-*%~<>:,".contains(&byte))
}

/// Rewrites the expression `source`.
pub(super) fn guard_expression(source: &str) -> Result<Cow<'_, str>, Error> {
    check_chains(source, true, &SyntaxConfig::default())?;
    if !needs_parsing(source) {
        return Ok(source.into());
    }
    let mut rewriter = Rewriter::new(source, ("", ""), false);
    rewriter.expression(&parse_expr(source)?);
    rewriter.finish()
}

/// Rewrites the template `source`. `is_captured` is set if its output may go into a value.
pub(super) fn guard_template<'a>(
    source: &'a str,
    syntax: &SyntaxConfig,
    is_captured: bool,
) -> Result<Cow<'a, str>, Error> {
    if let Some(text) = without_line_comments(source, syntax) {
        return Ok(guard_template(&text, syntax, is_captured)?.into_owned().into());
    }
    let has_default_statements =
        syntax.block_delimiters().0 == "{%" && syntax.line_statement_prefix().is_none();
    if has_default_statements && !is_captured && !needs_parsing(source) {
        return check_chains(source, false, syntax).map(|()| source.into());
    }
    let guard_owned = |text: String| Ok(guard(&text, syntax, is_captured)?.into_owned().into());
    let with_macros = rewrite_macros(source, syntax);
    let guarded =
        with_macros.clone().map_or_else(|| guard(source, syntax, is_captured), guard_owned);
    guarded.or_else(|error| {
        guard_owned(
            rewrite_jinja_syntax(with_macros.as_deref().unwrap_or(source), syntax).ok_or(error)?,
        )
    })
}

fn guard<'a>(
    source: &'a str,
    syntax: &SyntaxConfig,
    is_captured: bool,
) -> Result<Cow<'a, str>, Error> {
    check_chains(source, false, syntax)?;
    let mut rewriter = Rewriter::new(source, syntax.block_delimiters(), is_captured);
    rewriter.statement(&parse(source, "<string>", syntax.clone())?);
    rewriter.finish()
}

/// Collects the edits for a syntax tree. The tree's end offsets are exact, but most start offsets
/// are not, so operators are located from the end of their left operand.
struct Rewriter<'a, 's> {
    source: &'a str,
    block_delimiters: (&'s str, &'s str),
    /// Whether the current statement writes to a buffer, which the output limit does not cover.
    is_captured: bool,
    edits: Vec<TextEdit>,
    repeated_keyword: Option<String>,
}

fn end_of(expression: &Expr<'_>) -> usize {
    expression.span().end_offset as usize
}

impl<'a, 's> Rewriter<'a, 's> {
    fn new(source: &'a str, block_delimiters: (&'s str, &'s str), is_captured: bool) -> Self {
        Self { source, block_delimiters, is_captured, edits: Vec::new(), repeated_keyword: None }
    }

    fn finish(self) -> Result<Cow<'a, str>, Error> {
        if let Some(name) = self.repeated_keyword {
            let message = format!("keyword argument repeated: {name}");
            return Err(Error::new(ErrorKind::SyntaxError, message));
        }
        Ok(apply_edits(self.source, self.edits).map_or(self.source.into(), Cow::Owned))
    }

    fn replace(&mut self, start: usize, length: usize, text: impl Into<String>) {
        self.edits.push(TextEdit { start, end: start + length, text: text.into() });
    }

    /// Returns the offset of the first symbol from `offset` on that does not close a parenthesis.
    fn next_symbol(&self, offset: usize) -> usize {
        let rest = self.source.get(offset..).unwrap_or_default();
        self.source.len() - rest.trim_start_matches(|c: char| c.is_whitespace() || c == ')').len()
    }

    fn statements(&mut self, statements: &[Stmt<'_>]) {
        for statement in statements {
            self.statement(statement);
        }
    }

    fn captured(&mut self, statements: &[Stmt<'_>]) {
        let outer = std::mem::replace(&mut self.is_captured, true);
        self.statements(statements);
        self.is_captured = outer;
    }

    fn statement(&mut self, statement: &Stmt<'_>) {
        match statement {
            Stmt::Template(node) => self.statements(&node.children),
            Stmt::EmitExpr(node) => self.expression(&node.expr),
            Stmt::EmitRaw(node) => self.literal_text(node.raw),
            Stmt::ForLoop(node) => {
                self.expression(&node.iter);
                self.expressions(&node.filter_expr);
                if node.recursive {
                    self.captured(&node.body);
                } else {
                    self.statements(&node.body);
                }
                self.statements(&node.else_body);
            }
            Stmt::IfCond(node) => {
                self.expression(&node.expr);
                self.statements(&node.true_body);
                self.statements(&node.false_body);
            }
            Stmt::WithBlock(node) => {
                self.expressions(node.assignments.iter().map(|(_, value)| value));
                self.statements(&node.body);
            }
            Stmt::Set(node) => self.assignment(node),
            Stmt::SetBlock(node) => {
                self.expressions(&node.filter);
                self.captured(&node.body);
            }
            Stmt::AutoEscape(node) => self.statements(&node.body),
            Stmt::FilterBlock(node) => {
                self.expression(&node.filter);
                self.captured(&node.body);
            }
            Stmt::Block(node) => self.captured(&node.body),
            Stmt::Import(node) => self.expression(&node.expr),
            Stmt::FromImport(node) => self.expression(&node.expr),
            Stmt::Extends(node) => self.expression(&node.name),
            Stmt::Include(node) => self.expression(&node.name),
            Stmt::Macro(node) => self.macro_definition(node),
            Stmt::CallBlock(node) => {
                self.call(&node.call);
                self.macro_definition(&node.macro_decl);
            }
            Stmt::Do(node) => self.call(&node.call),
        }
    }

    fn macro_definition(&mut self, definition: &ast::Macro<'_>) {
        self.expressions(&definition.defaults);
        self.captured(&definition.body);
    }

    /// Measures what is assigned to a namespace, the only variable that a loop can keep growing.
    fn assignment(&mut self, assignment: &ast::Set<'_>) {
        self.expression(&assignment.expr);
        if !matches!(assignment.target, Expr::Var(_)) {
            self.replace(self.next_symbol(end_of(&assignment.target)), 1, "=(");
            let end = self.end_of_parentheses(end_of(&assignment.expr));
            self.replace(end, 0, format!(")|{STORED}"));
        }
    }

    /// Returns the offset after the closing parentheses that follow `offset`.
    fn end_of_parentheses(&self, offset: usize) -> usize {
        let gap = self.source.get(offset..self.next_symbol(offset)).unwrap_or_default();
        offset + gap.trim_end().len()
    }

    /// Handles literal text, which is a slice of the source: counts it if it is long and goes into
    /// a buffer, and keeps the newline after `{% raw %}` as Jinja does.
    fn literal_text(&mut self, text: &str) {
        let visible = text.trim_start();
        let start = visible.as_ptr().addr().wrapping_sub(self.source.as_ptr().addr());
        let Some(before) = self.source.get(..start) else { return };
        let (open, close) = self.block_delimiters;
        let last_tag = before.trim_end().strip_suffix(close).unwrap_or_default();
        let padding = [' ', '-', '+'];
        let raw_tag = last_tag.trim_end_matches(padding).strip_suffix("raw");
        let raw_tag = raw_tag.filter(|tag| tag.trim_end_matches(padding).ends_with(open));
        if raw_tag.is_some() && !last_tag.ends_with(['-', '+']) {
            self.replace(last_tag.len(), 0, "+");
        }
        if self.is_captured && text.len() > UNCOUNTED_TEXT_BYTES && !visible.is_empty() {
            let charge = format!("do {CHARGE}({})", text.len());
            match raw_tag {
                // Inside `{% raw %}` the statement would be printed, so it goes before that tag.
                Some(tag) => self.replace(tag.len(), 0, format!("{charge} {close}{open} ")),
                None => self.replace(start, 0, format!("{open}+ {charge} +{close}")),
            }
        }
    }

    fn expressions<'e, 't: 'e>(&mut self, expressions: impl IntoIterator<Item = &'e Expr<'t>>) {
        for expression in expressions {
            self.expression(expression);
        }
    }

    fn expression(&mut self, expression: &Expr<'_>) {
        match expression {
            Expr::Var(_) | Expr::Const(_) => {}
            Expr::Slice(node) => self.slice(node),
            Expr::UnaryOp(node) => self.expression(&node.expr),
            Expr::BinOp(node) => self.operation(node),
            Expr::Compare(node) => {
                self.expression(&node.expr);
                self.expressions(node.ops.iter().map(|operation| &operation.expr));
            }
            Expr::IfExpr(node) => {
                self.expressions([&node.true_expr, &node.test_expr]);
                self.expressions(&node.false_expr);
            }
            Expr::Filter(node) => {
                self.expressions(&node.expr);
                self.arguments(&node.args);
            }
            Expr::Test(node) => {
                self.expression(&node.expr);
                self.arguments(&node.args);
            }
            Expr::GetAttr(node) => self.expression(&node.expr),
            Expr::GetItem(node) => self.expressions([&node.expr, &node.subscript_expr]),
            Expr::Call(node) => self.call(node),
            Expr::List(node) => self.expressions(&node.items),
            Expr::Tuple(node) => self.expressions(&node.items),
            Expr::Map(node) => self.expressions(node.keys.iter().chain(&node.values)),
        }
    }

    fn call(&mut self, call: &ast::Call<'_>) {
        self.expression(&call.expr);
        self.arguments(&call.args);
    }

    fn arguments(&mut self, arguments: &[CallArg<'_>]) {
        let mut keywords = Vec::new();
        for argument in arguments {
            match argument {
                CallArg::Kwarg(name, value) => {
                    if keywords.contains(name) {
                        self.repeated_keyword = Some((*name).to_owned());
                    }
                    keywords.push(*name);
                    self.expression(value);
                }
                CallArg::Pos(value) | CallArg::PosSplat(value) | CallArg::KwargSplat(value) => {
                    self.expression(value);
                }
            }
        }
    }

    fn operation(&mut self, operation: &ast::Spanned<ast::BinOp<'_>>) {
        self.expressions([&operation.left, &operation.right]);
        let Some((symbol, filter)) = filter_name(operation.op) else { return };
        // A filter binds more tightly than the arithmetic operators that are not rewritten.
        let mut close = "";
        if let Expr::BinOp(left) = &operation.left
            && matches!(left.op, BinOpKind::Div | BinOpKind::FloorDiv | BinOpKind::Pow)
        {
            self.replace(left.span().start_offset as usize, 0, "(");
            close = ")";
        }
        let at = self.next_symbol(end_of(&operation.left));
        self.replace(at, symbol.len(), format!("{close}|{filter}("));
        self.replace(operation.span().end_offset as usize, 0, ")");
    }

    /// Rewrites a slice with a step, which the engine gets wrong if the step is negative.
    fn slice(&mut self, slice: &ast::Spanned<ast::Slice<'_>>) {
        self.expression(&slice.expr);
        self.expressions([&slice.start, &slice.stop, &slice.step].into_iter().flatten());
        if slice.step.is_none() {
            return;
        }
        let mut at = self.next_symbol(end_of(&slice.expr));
        self.replace(at, 1, format!(".{SLICE}("));
        for bound in [&slice.start, &slice.stop] {
            at = self.next_symbol(bound.as_ref().map_or(at + 1, end_of));
            self.replace(at, 1, if bound.is_some() { "," } else { "none," });
        }
        self.replace((slice.span().end_offset as usize).saturating_sub(1), 1, ")");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_become_filters() {
        for (source, expected) in [
            ("a.b | f", "a.b | f"),
            ("a+b*c", "a|_add(b|_multiply(c))"),
            ("(a ~ b) ~ c|f(1-2)", "(a |_concat( b)) |_concat( c|f(1|_subtract(2)))"),
            ("a/b>=c and d", "(a/b)|_at_least(c) and d"),
            ("a[::-1] == a[(1):b+1:2]", "a._slice(none,none,-1) == a._slice((1),b|_add(1),2)"),
        ] {
            assert_eq!(guard_expression(source).unwrap(), expected);
        }
    }
}
