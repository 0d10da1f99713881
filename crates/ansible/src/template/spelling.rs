//! What Jinja reads and the engine does not: `{% if a: %}`, and tuples without brackets.

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;

use super::pieces::{Change, Piece, changed, pieces, rest_of_tag};

/// `text` as the engine reads it; nothing when that is the same.
pub(super) fn respelled(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    let pieces = pieces(text, false, syntax)?;
    let colons = pieces.windows(2).filter_map(|pair| match pair {
        [colon @ Piece { token: Token::Colon, .. }, Piece { token: Token::BlockEnd, .. }] => {
            Some(colon.becomes(" ".to_owned()))
        }
        _ => None,
    });
    let tuples = (0..pieces.len()).filter_map(|at| tuple(text, &pieces, at));
    changed(text, colons.chain(tuples.flatten()).collect())
}

/// Brackets for `{{ a, b }}` and `for … in a, b`, which begin at `at`.
fn tuple(text: &str, pieces: &[Piece<'_>], at: usize) -> Option<[Change; 2]> {
    pieces.get(at).filter(|it| matches!(it.token, Token::VariableStart | Token::Ident("for")))?;
    let tag = rest_of_tag(pieces, at).into_iter().filter_map(|at| pieces.get(at));
    let mut tag =
        tag.skip_while(|it| !matches!(it.token, Token::VariableStart | Token::Ident("in")));
    let open = tag.next()?;
    tag.find(|piece| matches!(piece.token, Token::Comma))?;
    Some([open.between(text, "", " ["), tag.last()?.between(text, "] ", "")])
}
