//! Rewrites templates to emulate Python behaviour that the engine lacks: a missing part anywhere in
//! `a.b.c | default(x)` counts as undefined, not only the last name; `'%d' % n`; the difference of
//! times; mutable lists.
//!
//! Each construct becomes a call to a function of [`super::filters`]. A template is rewritten only
//! after it has failed.

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;

use super::changeable::{CHANGING, changeable};
use super::pieces::{Change, Piece, WORDS, changed, operand_end, operand_start, pieces};

/// The function that evaluates an expression and returns undefined if any part of it is missing.
pub(super) const ATTEMPT: &str = "_attempt";

/// The function that implements `%` on a string.
pub(super) const PERCENT: &str = "_percent";

/// The function that implements `-` between two times.
pub(super) const MINUS: &str = "_minus";

/// The function that makes a list or mapping mutable.
pub(super) const GROWING: &str = "_growing";

/// The optional rewrites that a failed template needs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Wanted {
    /// The difference of two times.
    pub(super) times: bool,
    /// An undefined value that is passed on without being used.
    pub(super) passed: bool,
    /// The mutation of a list or mapping.
    pub(super) growing: bool,
}

/// Applies the lenient rewrites to `text`, an expression or a whole template. Returns `None` if
/// none applies.
pub(super) fn forgiving(
    text: &str,
    is_expression: bool,
    wanted: Wanted,
    syntax: &SyntaxConfig,
) -> Option<String> {
    let pieces = pieces(text, is_expression, syntax)?;
    let change = |at| {
        attempt(text, &pieces, at)
            .or_else(|| wanted.passed.then(|| passed(text, &pieces, at)).flatten())
            .or_else(|| wanted.growing.then(|| popped(text, &pieces, at)).flatten())
            .or_else(|| percent(text, &pieces, at))
            .or_else(|| wanted.times.then(|| minus(text, &pieces, at)).flatten())
    };
    let forgiven = changed(text, (0..pieces.len()).filter_map(change).collect());
    if !wanted.growing || is_expression {
        return forgiven;
    }
    changeable(forgiven.as_deref().unwrap_or(text), syntax).or(forgiven)
}

/// Doubles the backslashes in the expressions of `text`, a template from a YAML file. YAML has
/// already unescaped them, and as in Ansible they are not unescaped again. Statements (`{% … %}`)
/// are left unchanged.
pub(super) fn backslashes_kept(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    if !text.contains('\\') {
        return None;
    }
    let mut in_expression = false;
    let mut changes = Vec::new();
    for piece in pieces(text, false, syntax)? {
        match piece.token {
            Token::VariableStart => in_expression = true,
            Token::VariableEnd => in_expression = false,
            Token::Str(_) | Token::String(_) if in_expression => {
                let doubled = text.get(piece.start..piece.end)?.replace('\\', "\\\\");
                changes.push(Change { start: piece.start, end: piece.end, text: doubled });
            }
            _ => {}
        }
    }
    changed(text, changes)
}

/// Rewrites the operand of a `default`, `defined` or `undefined` that starts at the token `at`.
fn attempt(text: &str, pieces: &[Piece<'_>], at: usize) -> Option<Change> {
    let word = |index: usize| match &pieces.get(index)?.token {
        Token::Ident(word) => Some(*word),
        _ => None,
    };
    let forgives = match &pieces.get(at)?.token {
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
    if !forgives {
        return None;
    }
    let last = at.checked_sub(1)?;
    attempted(text, pieces, operand_start(pieces, last)?, last)
}

/// Rewrites an argument or a `set` value after the token `at`, which may be undefined as long as it
/// is not used.
fn passed(text: &str, pieces: &[Piece<'_>], at: usize) -> Option<Change> {
    let begins = matches!(pieces.get(at)?.token, Token::ParenOpen | Token::Comma | Token::Assign)
        && matches!(pieces.get(at + 1)?.token, Token::Ident(name) if !WORDS.contains(&name))
        && matches!(pieces.get(at + 2)?.token, Token::Dot | Token::BracketOpen | Token::Pipe);
    let last = operand_end(pieces, begins.then_some(at + 1)?)?;
    let ends =
        matches!(pieces.get(last + 1)?.token, Token::ParenClose | Token::Comma | Token::BlockEnd);
    // A call that mutates a list must stay visible to the mutation rewrite.
    let changes =
        |piece: &Piece<'_>| matches!(piece.token, Token::Ident(name) if CHANGING.contains(&name));
    (ends && !pieces.get(at..last)?.iter().any(changes))
        .then(|| attempted(text, pieces, at + 1, last))?
}

/// Wraps the tokens from `first` to `last` in a call to [`ATTEMPT`].
fn attempted(text: &str, pieces: &[Piece<'_>], first: usize, last: usize) -> Option<Change> {
    let (start, end) = (pieces.get(first)?.start, pieces.get(last)?.end);
    let names = names(pieces.get(first..=last)?);
    let names: Vec<String> = names.iter().map(|name| format!("'{name}': {name}")).collect();
    let source = serde_json::to_string(text.get(start..end)?).ok()?;
    Some(Change { start, end, text: format!("{ATTEMPT}({source}, {{{}}})", names.join(", ")) })
}

/// Rewrites a `'…' % operand` or `name % (a, b)` that starts at the token `at`.
fn percent(text: &str, pieces: &[Piece<'_>], at: usize) -> Option<Change> {
    let format = pieces.get(at)?;
    let has_tuple = || {
        let opens = matches!(pieces.get(at + 2)?.token, Token::ParenOpen);
        let behind = pieces.get(operand_end(pieces, at + 3)? + 1)?;
        Some(opens && matches!(behind.token, Token::Comma) && operand_start(pieces, at)? == at)
    };
    let is_text = matches!(format.token, Token::Str(_) | Token::String(_));
    if !matches!(pieces.get(at + 1)?.token, Token::Mod) || !(is_text || has_tuple()?) {
        return None;
    }
    let last = operand_end(pieces, at + 2)?;
    let operand = text.get(pieces.get(at + 2)?.start..pieces.get(last)?.end)?;
    let format_text = text.get(format.start..format.end)?;
    let text = format!("{PERCENT}({format_text}, {operand})");
    Some(Change { start: format.start, end: pieces.get(last)?.end, text })
}

/// Rewrites `f(…).pop`, where the list has no name. `at` is the index of the dot.
fn popped(text: &str, pieces: &[Piece<'_>], at: usize) -> Option<Change> {
    let [close, dot, name] = pieces.get(at.checked_sub(1)?..=at + 1)? else { return None };
    let (Token::ParenClose, Token::Dot, Token::Ident("pop")) =
        (&close.token, &dot.token, &name.token)
    else {
        return None;
    };
    let (start, end) = (pieces.get(operand_start(pieces, at - 1)?)?.start, close.end);
    Some(Change { start, end, text: format!("{GROWING}({})", text.get(start..end)?) })
}

/// Rewrites `operand - operand`. `at` is the index of the minus sign.
fn minus(text: &str, pieces: &[Piece<'_>], at: usize) -> Option<Change> {
    if !matches!(pieces.get(at)?.token, Token::Minus) {
        return None;
    }
    let first = operand_start(pieces, at.checked_sub(1)?)?;
    let last = operand_end(pieces, at + 1)?;
    let (start, end) = (pieces.get(first)?.start, pieces.get(last)?.end);
    let left = text.get(start..pieces.get(at - 1)?.end)?;
    let right = text.get(pieces.get(at + 1)?.start..end)?;
    Some(Change { start, end, text: format!("{MINUS}({left}, {right})") })
}

/// Returns the variables in `pieces`: identifiers that are not attributes, filters, tests or
/// argument names.
fn names<'a>(pieces: &[Piece<'a>]) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (at, piece) in pieces.iter().enumerate() {
        let Token::Ident(name) = piece.token else { continue };
        let before = at.checked_sub(1).and_then(|at| pieces.get(at)).map(|piece| &piece.token);
        let behind = pieces.get(at + 1).map(|piece| &piece.token);
        let belongs_to_another =
            matches!(before, Some(Token::Dot | Token::Pipe | Token::Ident("is")))
                || matches!(behind, Some(Token::Assign));
        if !belongs_to_another && !WORDS.contains(&name) && !found.contains(&name) {
            found.push(name);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operands_are_found_whole() {
        let cases = [
            ("a.b.c | default('x')", r#"_attempt("a.b.c", {'a': a}) | default('x')"#),
            ("1 + a['b'][i].c|d(1)", r#"1 + _attempt("a['b'][i].c", {'a': a, 'i': i})|d(1)"#),
            ("a.b is not defined and x", r#"_attempt("a.b", {'a': a}) is not defined and x"#),
            (
                "(a.b | default({})).c | first(n=k) | default(2)",
                r#"_attempt("(a.b | default({})).c | first(n=k)", {'a': a, 'k': k}) | default(2)"#,
            ),
            ("not (a.b) is defined", r#"not _attempt("(a.b)", {'a': a}) is defined"#),
            ("'%02d-%s' % (a, b.c | int) ~ 'x'", "_percent('%02d-%s', (a, b.c | int)) ~ 'x'"),
        ];
        let syntax = SyntaxConfig::default();
        for (text, expected) in cases {
            assert_eq!(
                forgiving(text, true, Wanted::default(), &syntax).as_deref(),
                Some(expected),
                "{text}"
            );
        }
        let times = Wanted { times: true, ..Wanted::default() };
        assert_eq!(forgiving("a.b + 'x'", true, Wanted::default(), &syntax), None);
        assert_eq!(
            forgiving("((a|f) - b.c(1)).days", true, times, &syntax).as_deref(),
            Some("(_minus((a|f), b.c(1))).days")
        );
        assert_eq!(
            forgiving(
                "{% raw %}{{ a.b | d }}{% endraw %}{{ a.b | d }}",
                false,
                Wanted::default(),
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
            backslashes_kept(text, &SyntaxConfig::default()).as_deref(),
            Some(r"{{ x | f('\\d', '\\1') }}{% set y = '\n' %}\")
        );
    }
}
