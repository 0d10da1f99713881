//! Rewrites Jinja syntax that the engine does not accept: `{% if a: %}`, `{% print a %}`, tuples
//! without parentheses, and whitespace that is not ASCII.

use std::borrow::Cow;

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;

use super::tokens::{SpannedToken, TextEdit, apply_edits, rest_of_tag, spanned_tokens};

/// Rewrites `text` into syntax that the engine accepts. Returns `None` if nothing changes.
pub(super) fn rewrite_jinja_syntax(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    let pieces = spanned_tokens(text, false, syntax)?;
    let colons = pieces.windows(2).filter_map(|pair| match pair {
        [
            colon @ SpannedToken { token: Token::Colon, .. },
            SpannedToken { token: Token::BlockEnd, .. },
        ] => Some(colon.replace_with(" ".to_owned())),
        _ => None,
    });
    let tuples = (0..pieces.len()).filter_map(|at| tuple(text, &pieces, at));
    let prints = (0..pieces.len()).filter_map(|at| print(text, &pieces, at, syntax));
    apply_edits(text, colons.chain(tuples.chain(prints).flatten()).collect())
}

/// Replaces Unicode whitespace between the tokens of a tag with spaces. Jinja accepts it, and some
/// keyboard layouts easily produce a no-break space after `{` or `|`.
pub(super) fn with_ascii_spaces<'a>(
    text: &'a str,
    is_expression: bool,
    syntax: &SyntaxConfig,
) -> Cow<'a, str> {
    let is_unicode_space = |c: char| !c.is_ascii() && c.is_whitespace();
    if text.is_ascii() {
        return text.into();
    }
    // One space per byte keeps the offsets of the tokens valid for `text`.
    let spaces = || {
        text.match_indices(is_unicode_space).map(|(start, space)| TextEdit {
            start,
            end: start + space.len(),
            text: " ".repeat(space.len()),
        })
    };
    let rewritten = apply_edits(text, spaces().collect()).and_then(|all_replaced| {
        let tokens = spanned_tokens(&all_replaced, is_expression, syntax)?;
        let is_between_tokens = |space: &TextEdit| {
            let count = tokens.partition_point(|token| token.start <= space.start);
            tokens.get(..count).and_then(<[_]>::last).map_or(is_expression, |previous| {
                previous.end <= space.start && !is_followed_by_text(previous)
            })
        };
        apply_edits(text, spaces().filter(is_between_tokens).collect())
    });
    rewritten.map_or(text.into(), Cow::Owned)
}

fn is_followed_by_text(piece: &SpannedToken<'_>) -> bool {
    matches!(piece.token, Token::TemplateData(_) | Token::VariableEnd | Token::BlockEnd)
}

/// Removes the line comments from `text`, but not their newlines, which the engine would drop.
/// Returns `None` if there are none.
pub(super) fn without_line_comments(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    let prefix = syntax.line_comment_prefix()?;
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let is_outside_tags = |code: &&str| {
            let so_far = format!("{out}{code}");
            spanned_tokens(&so_far, false, syntax)
                .is_some_and(|tokens| tokens.last().is_none_or(is_followed_by_text))
        };
        let code =
            line.match_indices(prefix).filter_map(|(at, _)| line.get(..at)).find(is_outside_tags);
        match code {
            Some(code) => {
                out.extend([code.trim_end(), if line.ends_with('\n') { "\n" } else { "" }]);
            }
            None => out.push_str(line),
        }
    }
    (out.len() < text.len()).then_some(out)
}

/// Returns the edits that turn a `{% print a %}` starting at `at` into `{{ a }}`, inside an `if`
/// that keeps the statement's whitespace handling.
fn print(
    text: &str,
    pieces: &[SpannedToken<'_>],
    at: usize,
    syntax: &SyntaxConfig,
) -> Option<[TextEdit; 2]> {
    let [start, keyword] = pieces.get(at..at + 2)? else { return None };
    let (Token::BlockStart, Token::Ident("print")) = (&start.token, &keyword.token) else {
        return None;
    };
    let last = pieces.get(rest_of_tag(pieces, at).last()?.checked_sub(1)?)?;
    let (block, variable) = (syntax.block_delimiters(), syntax.variable_delimiters());
    Some([
        keyword.replace_with(format!("if true {}{} ", block.1, variable.0)),
        last.surround(text, "", &format!(" {}{} endif", variable.1, block.0)),
    ])
}

/// Returns the edits that add brackets to a `{{ a, b }}` or `for … in a, b` starting at `at`.
fn tuple(text: &str, pieces: &[SpannedToken<'_>], at: usize) -> Option<[TextEdit; 2]> {
    pieces.get(at).filter(|it| matches!(it.token, Token::VariableStart | Token::Ident("for")))?;
    let tag = rest_of_tag(pieces, at).into_iter().filter_map(|at| pieces.get(at));
    let mut tag =
        tag.skip_while(|it| !matches!(it.token, Token::VariableStart | Token::Ident("in")));
    let open = tag.next()?;
    tag.find(|piece| matches!(piece.token, Token::Comma))?;
    Some([open.surround(text, "", " ["), tag.last()?.surround(text, "] ", "")])
}
