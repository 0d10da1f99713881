//! Rewrites templates to emulate Python behaviour that the engine lacks: a missing part anywhere in
//! `a.b.c | default(x)` counts as undefined, not only the last name; and mutable lists.
//!
//! Each construct becomes a call to a function of [`super::filters`]. A template is rewritten only
//! after it has failed.

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;

use super::mutation_rewrite::{MUTATING_METHODS, make_mutable};
use super::tokens::{
    KEYWORDS, SpannedToken, TextEdit, apply_edits, operand_end, operand_start, spanned_tokens,
};

/// The function that evaluates an expression and returns undefined if any part of it is missing.
pub(super) const ATTEMPT: &str = "_attempt";

/// The function that makes a list or mapping mutable.
pub(super) const TO_MUTABLE: &str = "_growing";

/// The optional rewrites that a failed template needs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct NeededRewrites {
    /// An undefined value that is passed on without being used.
    pub(super) passed_undefined: bool,
    /// The mutation of a list or mapping.
    pub(super) mutation: bool,
}

/// Applies the lenient rewrites to `text`, an expression or a whole template. Returns `None` if
/// none applies.
pub(super) fn rewrite_lenient(
    text: &str,
    is_expression: bool,
    rewrites: NeededRewrites,
    syntax: &SyntaxConfig,
) -> Option<String> {
    let tokens = spanned_tokens(text, is_expression, syntax)?;
    let edit_at = |index| {
        rewrite_default_operand(text, &tokens, index)
            .or_else(|| {
                rewrites
                    .passed_undefined
                    .then(|| rewrite_passed_value(text, &tokens, index))
                    .flatten()
            })
            .or_else(|| rewrites.mutation.then(|| rewrite_pop(text, &tokens, index)).flatten())
    };
    let rewritten = apply_edits(text, (0..tokens.len()).filter_map(edit_at).collect());
    if !rewrites.mutation || is_expression {
        return rewritten;
    }
    make_mutable(rewritten.as_deref().unwrap_or(text), syntax).or(rewritten)
}

/// Doubles the backslashes in the expressions of `text`, a template from a YAML file. YAML has
/// already unescaped them, and as in Ansible they are not unescaped again. Statements (`{% … %}`)
/// are left unchanged.
pub(super) fn double_backslashes(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    if !text.contains('\\') {
        return None;
    }
    let mut in_expression = false;
    let mut edits = Vec::new();
    for token in spanned_tokens(text, false, syntax)? {
        match token.token {
            Token::VariableStart => in_expression = true,
            Token::VariableEnd => in_expression = false,
            Token::Str(_) | Token::String(_) if in_expression => {
                let doubled = text.get(token.start..token.end)?.replace('\\', "\\\\");
                edits.push(TextEdit { start: token.start, end: token.end, text: doubled });
            }
            _ => {}
        }
    }
    apply_edits(text, edits)
}

/// Rewrites the operand of the `default` filter or the `defined` or `undefined` test whose `|` or
/// `is` is the token `at`.
fn rewrite_default_operand(text: &str, tokens: &[SpannedToken<'_>], at: usize) -> Option<TextEdit> {
    let word = |index: usize| match &tokens.get(index)?.token {
        Token::Ident(word) => Some(*word),
        _ => None,
    };
    let accepts_undefined = match &tokens.get(at)?.token {
        Token::Pipe => {
            // Also match `ansible.builtin.default`.
            let name = if word(at + 1)? == "ansible" { word(at + 5)? } else { word(at + 1)? };
            matches!(name, "default" | "d")
        }
        Token::Ident("is") => {
            let test = if word(at + 1)? == "not" { word(at + 2)? } else { word(at + 1)? };
            matches!(test, "defined" | "undefined")
        }
        _ => false,
    };
    if !accepts_undefined {
        return None;
    }
    let last = at.checked_sub(1)?;
    wrap_in_attempt(text, tokens, operand_start(tokens, last)?, last)
}

/// Rewrites an argument or a `set` value after the token at `index`, which may be undefined as long
/// as it is not used.
fn rewrite_passed_value(text: &str, tokens: &[SpannedToken<'_>], index: usize) -> Option<TextEdit> {
    let starts_operand = matches!(
        tokens.get(index)?.token,
        Token::ParenOpen | Token::Comma | Token::Assign
    ) && matches!(tokens.get(index + 1)?.token, Token::Ident(name) if !KEYWORDS.contains(&name))
        && matches!(tokens.get(index + 2)?.token, Token::Dot | Token::BracketOpen | Token::Pipe);
    let last = operand_end(tokens, starts_operand.then_some(index + 1)?)?;
    let ends_operand =
        matches!(tokens.get(last + 1)?.token, Token::ParenClose | Token::Comma | Token::BlockEnd);
    // A call that mutates a list must stay visible to the mutation rewrite.
    let is_mutating = |token: &SpannedToken<'_>| matches!(token.token, Token::Ident(name) if MUTATING_METHODS.contains(&name));
    (ends_operand && !tokens.get(index..last)?.iter().any(is_mutating))
        .then(|| wrap_in_attempt(text, tokens, index + 1, last))?
}

/// Wraps the tokens from `first` to `last` in a call to [`ATTEMPT`].
fn wrap_in_attempt(
    text: &str,
    tokens: &[SpannedToken<'_>],
    first: usize,
    last: usize,
) -> Option<TextEdit> {
    let (start, end) = (tokens.get(first)?.start, tokens.get(last)?.end);
    let names = names(tokens.get(first..=last)?);
    let names: Vec<String> = names.iter().map(|name| format!("'{name}': {name}")).collect();
    let source = serde_json::to_string(text.get(start..end)?).ok()?;
    Some(TextEdit { start, end, text: format!("{ATTEMPT}({source}, {{{}}})", names.join(", ")) })
}

/// Rewrites `f(…).pop`, where the list has no name. `index` is the position of the dot.
fn rewrite_pop(text: &str, tokens: &[SpannedToken<'_>], index: usize) -> Option<TextEdit> {
    let [close, dot, name] = tokens.get(index.checked_sub(1)?..=index + 1)? else { return None };
    let (Token::ParenClose, Token::Dot, Token::Ident("pop")) =
        (&close.token, &dot.token, &name.token)
    else {
        return None;
    };
    let (start, end) = (tokens.get(operand_start(tokens, index - 1)?)?.start, close.end);
    Some(TextEdit { start, end, text: format!("{TO_MUTABLE}({})", text.get(start..end)?) })
}

/// Returns the variables in `tokens`: identifiers that are not attributes, filters, tests or
/// argument names.
fn names<'a>(tokens: &[SpannedToken<'a>]) -> Vec<&'a str> {
    let mut variables = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let Token::Ident(name) = token.token else { continue };
        let before =
            index.checked_sub(1).and_then(|index| tokens.get(index)).map(|token| &token.token);
        let after = tokens.get(index + 1).map(|token| &token.token);
        let is_not_variable = matches!(before, Some(Token::Dot | Token::Pipe | Token::Ident("is")))
            || matches!(after, Some(Token::Assign));
        if !is_not_variable && !KEYWORDS.contains(&name) && !variables.contains(&name) {
            variables.push(name);
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_operands_are_rewritten() {
        let cases = [
            ("a.b.c | default('x')", r#"_attempt("a.b.c", {'a': a}) | default('x')"#),
            ("1 + a['b'][i].c|d(1)", r#"1 + _attempt("a['b'][i].c", {'a': a, 'i': i})|d(1)"#),
            ("a.b is not defined and x", r#"_attempt("a.b", {'a': a}) is not defined and x"#),
            (
                "(a.b | default({})).c | first(n=k) | default(2)",
                r#"_attempt("(a.b | default({})).c | first(n=k)", {'a': a, 'k': k}) | default(2)"#,
            ),
            ("not (a.b) is defined", r#"not _attempt("(a.b)", {'a': a}) is defined"#),
        ];
        let syntax = SyntaxConfig::default();
        for (text, expected) in cases {
            assert_eq!(
                rewrite_lenient(text, true, NeededRewrites::default(), &syntax).as_deref(),
                Some(expected),
                "{text}"
            );
        }
        assert_eq!(rewrite_lenient("a.b + 'x'", true, NeededRewrites::default(), &syntax), None);
        assert_eq!(
            rewrite_lenient(
                "{% raw %}{{ a.b | d }}{% endraw %}{{ a.b | d }}",
                false,
                NeededRewrites::default(),
                &syntax
            )
            .as_deref(),
            Some(r#"{% raw %}{{ a.b | d }}{% endraw %}{{ _attempt("a.b", {'a': a}) | d }}"#)
        );
    }
    #[test]
    fn backslashes_of_expressions_are_read_once() {
        let text = r"{{ x | f('\d', '\1') }}{% set y = '\n' %}\";
        assert_eq!(
            double_backslashes(text, &SyntaxConfig::default()).as_deref(),
            Some(r"{{ x | f('\\d', '\\1') }}{% set y = '\n' %}\")
        );
    }
}
