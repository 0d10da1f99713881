//! Tokenizes a template and applies edits to its text.

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;

/// The keywords and literals of the language, which are not variables.
pub(super) const KEYWORDS: [&str; 13] = [
    "true", "false", "none", "True", "False", "None", "not", "and", "or", "in", "is", "if", "else",
];

pub(super) struct SpannedToken<'a> {
    pub(super) token: Token<'a>,
    pub(super) start: usize,
    pub(super) end: usize,
}

/// A range of the text and its replacement.
pub(super) struct TextEdit {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) text: String,
}

pub(super) fn spanned_tokens<'a>(
    text: &'a str,
    is_expression: bool,
    syntax: &SyntaxConfig,
) -> Option<Vec<SpannedToken<'a>>> {
    tokenize(text, is_expression, syntax.clone())
        .map(|spanned| {
            let (token, span) = spanned.ok()?;
            Some(SpannedToken {
                token,
                start: span.start_offset as usize,
                end: span.end_offset as usize,
            })
        })
        .collect()
}

/// Returns the token at `index` if it is an identifier.
pub(super) fn identifier_at<'a>(tokens: &[SpannedToken<'a>], index: usize) -> Option<&'a str> {
    match tokens.get(index)?.token {
        Token::Ident(name) => Some(name),
        _ => None,
    }
}

/// Applies `edits` to `text`, skipping those that overlap an earlier one. Returns `None` if there
/// are no edits.
pub(super) fn apply_edits(text: &str, mut edits: Vec<TextEdit>) -> Option<String> {
    if edits.is_empty() {
        return None;
    }
    // An edit inside another one is applied when the outer expression is evaluated. Insertions
    // keep their order, and precede a replacement at the same offset.
    edits.sort_by_key(|edit| (edit.start, edit.end > edit.start, std::cmp::Reverse(edit.end)));
    let mut out = String::with_capacity(text.len() * 2);
    let mut last = 0;
    for edit in edits {
        if edit.start < last {
            continue;
        }
        out.push_str(text.get(last..edit.start)?);
        out.push_str(&edit.text);
        last = edit.end;
    }
    out.push_str(text.get(last..)?);
    Some(out)
}

/// Returns the start of the operand that ends at the token `last`. An operand is a name, a literal
/// or a bracketed expression, followed by attributes, subscripts, calls and filters.
pub(super) fn operand_start(tokens: &[SpannedToken<'_>], last: usize) -> Option<usize> {
    let mut index = last;
    loop {
        let is_closing_bracket = matches!(
            tokens.get(index)?.token,
            Token::ParenClose | Token::BracketClose | Token::BraceClose
        );
        if is_closing_bracket {
            index = opening_bracket(tokens, index)?;
        }
        let Some(before) = index.checked_sub(1) else { return Some(index) };
        let is_attached = |token: &Token<'_>| match token {
            Token::Ident(word) => !KEYWORDS.contains(word),
            Token::ParenClose | Token::BracketClose | Token::Str(_) | Token::String(_) => true,
            _ => false,
        };
        index = match &tokens.get(before)?.token {
            Token::Dot | Token::Pipe => before.checked_sub(1)?,
            token if is_closing_bracket && is_attached(token) => before,
            _ => return Some(index),
        };
    }
}

/// Returns the opening bracket that matches the one at `close`.
fn opening_bracket(tokens: &[SpannedToken<'_>], close: usize) -> Option<usize> {
    let mut depth = 0_usize;
    for index in (0..=close).rev() {
        match tokens.get(index)?.token {
            Token::ParenClose | Token::BracketClose | Token::BraceClose => depth += 1,
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                depth = depth.checked_sub(1)?;
                if depth == 0 {
                    return Some(index);
                }
            }
            _ => {}
        }
    }
    None
}

/// Returns the end of the operand that starts at the token `first`.
pub(super) fn operand_end(tokens: &[SpannedToken<'_>], first: usize) -> Option<usize> {
    let mut index = closing_bracket(tokens, first)?;
    loop {
        index = match tokens.get(index + 1).map(|spanned| &spanned.token) {
            Some(Token::Dot | Token::Pipe) => index + 2,
            Some(Token::ParenOpen | Token::BracketOpen) => closing_bracket(tokens, index + 1)?,
            _ => return Some(index),
        };
    }
}

/// Returns the token that closes the bracket at `open`, or `open` itself if it is not a bracket.
pub(super) fn closing_bracket(tokens: &[SpannedToken<'_>], open: usize) -> Option<usize> {
    let mut depth = 0_usize;
    for (index, spanned) in tokens.iter().enumerate().skip(open) {
        match spanned.token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => depth += 1,
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                depth = depth.checked_sub(1)?;
            }
            _ => {}
        }
        if depth == 0 {
            return Some(index);
        }
    }
    None
}

impl SpannedToken<'_> {
    /// Returns an edit that replaces this token with `text`.
    pub(super) fn replace_with(&self, text: String) -> TextEdit {
        TextEdit { start: self.start, end: self.end, text }
    }

    /// Returns an edit that surrounds this token with `before` and `after`.
    pub(super) fn surround(&self, text: &str, before: &str, after: &str) -> TextEdit {
        self.replace_with(
            [before, text.get(self.start..self.end).unwrap_or_default(), after].concat(),
        )
    }
}

/// Returns the indexes of the tokens outside brackets, from `first` to the end of the tag,
/// inclusive.
pub(super) fn rest_of_tag(tokens: &[SpannedToken<'_>], first: usize) -> Vec<usize> {
    let next = |index: &usize| match tokens.get(*index)?.token {
        Token::BlockEnd | Token::VariableEnd => None,
        _ => Some(closing_bracket(tokens, *index)? + 1),
    };
    std::iter::successors(Some(first), next).collect()
}
