//! Rewrites Jinja syntax that the engine does not accept: `{% if a: %}`, and tuples without
//! parentheses.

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
    apply_edits(text, colons.chain(tuples.flatten()).collect())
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
