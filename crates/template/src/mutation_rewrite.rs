//! Finds the lists and mappings that a template mutates and converts them to the types of
//! [`super::mutable`].

use std::collections::BTreeSet;

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;

use super::lenient::TO_MUTABLE;
use super::tokens::{
    KEYWORDS, SpannedToken, TextEdit, apply_edits, closing_bracket, identifier_at, operand_start,
    rest_of_tag, spanned_tokens,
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
    let tokens = spanned_tokens(text, false, syntax)?;
    let names = mutated_names(&tokens);
    let edits =
        (0..tokens.len()).filter_map(|index| wrap_assigned_value(text, &tokens, index, &names));
    let rewritten = apply_edits(text, edits.flatten().collect());
    if names.is_empty() {
        return rewritten;
    }
    // These may be playbook variables. As in Ansible, mutations are visible only within this
    // template.
    let (open, close) = syntax.block_delimiters();
    let bindings =
        names.iter().map(|name| format!("{open} set {name} = {TO_MUTABLE}({name}) +{close}"));
    Some(bindings.chain([rewritten.unwrap_or_else(|| text.to_owned())]).collect())
}

/// Returns the variables that are mutated, and those that a loop takes a mutated item from.
fn mutated_names<'a>(tokens: &[SpannedToken<'a>]) -> BTreeSet<&'a str> {
    let receiver_at = |dot: usize| {
        let is_call = matches!(tokens.get(dot)?.token, Token::Dot)
            && MUTATING_METHODS.contains(&identifier_at(tokens, dot + 1)?)
            && matches!(tokens.get(dot + 2)?.token, Token::ParenOpen);
        identifier_at(tokens, operand_start(tokens, is_call.then_some(dot)?.checked_sub(1)?)?)
    };
    let mut names: BTreeSet<&str> = (0..tokens.len()).filter_map(receiver_at).collect();
    for index in (1..tokens.len()).rev().filter(|index| identifier_at(tokens, *index) == Some("in"))
    {
        if identifier_at(tokens, index - 1).is_some_and(|item| names.contains(item)) {
            names.extend(identifier_at(tokens, index + 1));
        }
    }
    names.retain(|name| !KEYWORDS.contains(name) && !matches!(*name, "loop" | "self" | TO_MUTABLE));
    names
}

/// Returns the edits that wrap the value assigned by the `=` at `index`, if it is a literal or if
/// `set` assigns it to one of `names`.
fn wrap_assigned_value(
    text: &str,
    tokens: &[SpannedToken<'_>],
    index: usize,
    names: &BTreeSet<&str>,
) -> Option<[TextEdit; 2]> {
    let sign = tokens.get(index).filter(|token| matches!(token.token, Token::Assign))?;
    let is_mutated_name = identifier_at(tokens, index.checked_sub(2)?) == Some("set")
        && names.contains(identifier_at(tokens, index - 1)?);
    let end = match tokens.get(index + 1)?.token {
        Token::Ident("namespace") => return None,
        _ if is_mutated_name => *rest_of_tag(tokens, index).last()?,
        Token::BracketOpen | Token::BraceOpen => closing_bracket(tokens, index + 1)? + 1,
        _ => return None,
    };
    let end = tokens.get(end)?;
    matches!(end.token, Token::BlockEnd | Token::Comma | Token::ParenClose)
        .then(|| [sign.replace_with(format!("= {TO_MUTABLE}(")), end.surround(text, ")", "")])
}
