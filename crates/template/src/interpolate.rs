//! Evaluates expressions that contain templates, such as `when: "{{ result.stdout }} > 5"`.
//!
//! Such a string is evaluated twice: first the template, then the expression that it produces.
//! Trusted values become part of that expression. Untrusted values only ever become literals in it.

use std::fmt::Write as _;

use minijinja::machinery::Token;
use minijinja::value::{Value, ValueKind};
use serde_json::Value as Json;

use super::error::{ErrorKind, RenderError};
use super::evaluate::{evaluate_expression, render_text};
use super::json::to_json;
use super::scope::TemplateScope;
use super::tokens::{TextEdit, apply_edits, spanned_tokens};
use super::trust::Trust;
use super::vars::Var;

/// The delimiter around an operand's index, which stands in for the operand while the rest of the
/// text is rendered.
const MARKER: char = '\u{f8ff}';

/// Evaluates the expression that the template `text` produces.
pub(super) fn evaluate(scope: &TemplateScope, text: &str) -> Result<Value, RenderError> {
    let mut expression = ExpressionBuilder { scope: scope.clone(), source: String::new() };
    if let Some((skeleton, operands)) = extract_operands(scope, text) {
        // `{% if %}` only selects among text that the author wrote, whatever its condition reads.
        for (index, part) in render_text(scope, &skeleton)?.split(MARKER).enumerate() {
            let operand = part.parse().ok().and_then(|number: usize| operands.get(number));
            if let Some(operand) = operand.filter(|_| index % 2 == 1) {
                let (value, trust) =
                    scope.with_trust_tracking(|scope| evaluate_expression(scope, operand))?;
                expression.push(&value, trust, operand)?;
            } else {
                expression.source.push_str(part);
            }
        }
    } else {
        let (rendered, trust) = scope.with_trust_tracking(|scope| render_text(scope, text))?;
        expression.push(&Value::from(rendered), trust, text)?;
    }
    evaluate_expression(&expression.scope, &expression.source)
}

/// Returns `text` with each `{{ … }}` replaced by a marker, and the replaced expressions. Returns
/// `None` if `text` has statements other than `if`, which may define names or write output.
fn extract_operands<'a>(scope: &TemplateScope, text: &'a str) -> Option<(String, Vec<&'a str>)> {
    if text.contains(MARKER) {
        return None;
    }
    let tokens = spanned_tokens(text, false, scope.env.syntax())?;
    let (mut operands, mut edits) = (Vec::new(), Vec::new());
    let mut start = 0;
    for (token, next) in tokens.iter().zip(tokens.iter().skip(1)) {
        match (&token.token, &next.token) {
            (Token::BlockStart, Token::Ident("if" | "elif" | "else" | "endif")) => {}
            (Token::BlockStart, _) | (Token::VariableStart, Token::VariableEnd) => return None,
            (Token::VariableStart, _) => start = next.start,
            (_, Token::VariableEnd) => {
                let marker = format!("'{MARKER}{}{MARKER}'", operands.len());
                operands.push(text.get(start..token.end)?);
                edits.push(TextEdit { start, end: token.end, text: marker });
            }
            _ => {}
        }
    }
    Some((apply_edits(text, edits).unwrap_or_else(|| text.to_owned()), operands))
}

/// An expression that is being assembled, and the variables that it is evaluated with.
struct ExpressionBuilder {
    scope: TemplateScope,
    source: String,
}

impl ExpressionBuilder {
    /// Appends `value`, the result of the template `origin`.
    fn push(&mut self, value: &Value, trust: Trust, origin: &str) -> Result<(), RenderError> {
        let text = if value.is_none() { String::new() } else { value.to_string() };
        if trust == Trust::Trusted {
            self.source.push_str(&text);
        } else if ends_inside_string(&self.source) {
            push_escaped(&mut self.source, &text);
        } else if is_scalar_literal(text.trim()) {
            self.source.push_str(text.trim());
        } else {
            let data = match value.kind() {
                ValueKind::String => serde_json::from_str(&text).ok(),
                _ => to_json(value).ok(),
            };
            self.push_variable(data.ok_or_else(|| untrusted_text_error(origin))?);
        }
        Ok(())
    }

    /// Appends a reference to a new variable that holds `data`.
    fn push_variable(&mut self, data: Json) {
        let name = format!("_operand_{}", self.source.len());
        self.source.extend([" ", &name, " "]);
        self.scope.vars.set(name, Var::Plain(data));
    }
}

fn untrusted_text_error(origin: &str) -> RenderError {
    let message = format!(
        "`{origin}` produces untrusted text, such as a host's output, which is never \
             evaluated as an expression; use the variable without braces, as in `result.stdout \
             | int > 5`"
    );
    RenderError::new(ErrorKind::Other, message)
}

/// Returns whether `source` ends inside a string literal.
fn ends_inside_string(source: &str) -> bool {
    let mut open_quote = None;
    let mut chars = source.chars();
    while let Some(ch) = chars.next() {
        match (open_quote, ch) {
            (Some(_), '\\') => drop(chars.next()),
            (Some(quote), _) if quote == ch => open_quote = None,
            (None, '\'' | '"') => open_quote = Some(ch),
            _ => {}
        }
    }
    open_quote.is_some()
}

/// Appends `text` as the content of a string literal. Braces are escaped like quotes, because a
/// template that is written in a lookup's term is rendered.
fn push_escaped(source: &mut String, text: &str) {
    for ch in text.chars() {
        if ch.is_ascii() && !ch.is_ascii_alphanumeric() {
            // Writing to a string cannot fail.
            let _ = write!(source, "\\u{:04x}", u32::from(ch));
        } else {
            source.push(ch);
        }
    }
}

/// Returns whether `text` is empty, a decimal number or a boolean.
fn is_scalar_literal(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    matches!(text, "" | "true" | "True" | "false" | "False")
        || text.trim_prefix('-').splitn(2, '.').all(is_digits)
}
