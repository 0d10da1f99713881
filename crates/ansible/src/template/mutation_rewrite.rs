//! Finds the lists and mappings that a template mutates and converts them to the types of
//! [`super::mutable`].

use std::collections::BTreeSet;

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;

use super::lenient::GROWING;
use super::tokens::{
    KEYWORDS, SpannedToken, TextEdit, apply_edits, closing, operand_start, pieces, rest_of_tag,
};

/// The Python methods that mutate a list or mapping.
pub(super) const MUTATING_METHODS: [&str; 10] = [
    "append",
    "clear",
    "extend",
    "insert",
    "pop",
    "remove",
    "reverse",
    "setdefault",
    "sort",
    "update",
];

/// Rewrites `text` so that its lists and mappings are mutable. Returns `None` if nothing needs
/// rewriting.
pub(super) fn make_mutable(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    let pieces = pieces(text, false, syntax)?;
    let names = mutated_names(&pieces);
    let changes = (0..pieces.len()).filter_map(|at| assigned(text, &pieces, at, &names));
    let rewritten = apply_edits(text, changes.flatten().collect());
    if names.is_empty() {
        return rewritten;
    }
    // These may be playbook variables. As in Ansible, mutations are visible only within this
    // template.
    let (open, close) = syntax.block_delimiters();
    let bindings =
        names.iter().map(|name| format!("{open} set {name} = {GROWING}({name}) +{close}"));
    Some(bindings.chain([rewritten.unwrap_or_else(|| text.to_owned())]).collect())
}

fn word<'a>(pieces: &[SpannedToken<'a>], at: usize) -> Option<&'a str> {
    match pieces.get(at)?.token {
        Token::Ident(word) => Some(word),
        _ => None,
    }
}

/// Returns the variables that are mutated, and those that a loop takes a mutated item from.
fn mutated_names<'a>(pieces: &[SpannedToken<'a>]) -> BTreeSet<&'a str> {
    let owner = |dot: usize| {
        let is_call = matches!(pieces.get(dot)?.token, Token::Dot)
            && MUTATING_METHODS.contains(&word(pieces, dot + 1)?)
            && matches!(pieces.get(dot + 2)?.token, Token::ParenOpen);
        word(pieces, operand_start(pieces, is_call.then_some(dot)?.checked_sub(1)?)?)
    };
    let mut names: BTreeSet<&str> = (0..pieces.len()).filter_map(owner).collect();
    for at in (1..pieces.len()).rev().filter(|at| word(pieces, *at) == Some("in")) {
        if word(pieces, at - 1).is_some_and(|item| names.contains(item)) {
            names.extend(word(pieces, at + 1));
        }
    }
    names.retain(|name| !KEYWORDS.contains(name) && !matches!(*name, "loop" | "self" | GROWING));
    names
}

/// Returns the edits that wrap the value assigned by the `=` at `at`, if it is a literal or if
/// `set` assigns it to one of `names`.
fn assigned(
    text: &str,
    pieces: &[SpannedToken<'_>],
    at: usize,
    names: &BTreeSet<&str>,
) -> Option<[TextEdit; 2]> {
    let sign = pieces.get(at).filter(|piece| matches!(piece.token, Token::Assign))?;
    let is_named =
        word(pieces, at.checked_sub(2)?) == Some("set") && names.contains(word(pieces, at - 1)?);
    let end = match pieces.get(at + 1)?.token {
        Token::Ident("namespace") => return None,
        _ if is_named => *rest_of_tag(pieces, at).last()?,
        Token::BracketOpen | Token::BraceOpen => closing(pieces, at + 1)? + 1,
        _ => return None,
    };
    let end = pieces.get(end)?;
    matches!(end.token, Token::BlockEnd | Token::Comma | Token::ParenClose)
        .then(|| [sign.replace_with(format!("= {GROWING}(")), end.surround(text, ")", "")])
}
