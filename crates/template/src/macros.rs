//! Rewrites macros that use features of Jinja that the engine lacks: `varargs` and `kwargs`,
//! defaults that refer to other parameters, and included templates that use the names around the
//! macro.

use std::collections::BTreeSet;
use std::sync::Arc;

use minijinja::machinery::Token;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Object, Rest, Tuple, Value, from_args};
use minijinja::{Error, State};

use super::filters::{FilterArgs, invalid, items_of};
use super::tokens::{
    SpannedToken, TextEdit, apply_edits, closing_bracket, identifier_at, rest_of_tag,
    spanned_tokens,
};

/// The function that wraps a macro in a [`VariadicMacro`].
pub(super) const VARIADIC: &str = "_variadic";

/// Rewrites the macros in `text`. Returns `None` if nothing changes.
pub(super) fn rewrite_macros(text: &str, syntax: &SyntaxConfig) -> Option<String> {
    if !text.contains("endmacro") {
        return None;
    }
    let tokens = spanned_tokens(text, false, syntax)?;
    let (open, close) = syntax.block_delimiters();
    let separator = format!(" {close}{open} ");
    let mut starts = Vec::new();
    let mut edits = Vec::new();
    for index in 0..tokens.len() {
        match keyword_at(&tokens, index) {
            Some("macro") => starts.push(index),
            Some("endmacro") => {
                edits.extend(rewrite_macro(text, &tokens, (starts.pop()?, index), &separator)?);
            }
            _ => {}
        }
    }
    apply_edits(text, edits)
}

/// Returns the keyword if the token at `index` is the first of a statement.
fn keyword_at<'a>(tokens: &[SpannedToken<'a>], index: usize) -> Option<&'a str> {
    matches!(tokens.get(index.checked_sub(1)?)?.token, Token::BlockStart)
        .then(|| identifier_at(tokens, index))?
}

/// Returns the edits for the macro between the keywords at `start` and `end`. `separator` ends one
/// statement and starts the next.
fn rewrite_macro(
    text: &str,
    tokens: &[SpannedToken<'_>],
    (start, end): (usize, usize),
    separator: &str,
) -> Option<Vec<TextEdit>> {
    let name = identifier_at(tokens, start + 1)?;
    let close = closing_bracket(tokens, start + 2)?;
    let parameters = parameters(tokens, start + 3, close)?;
    let is_parameter = |name: &str| parameters.iter().any(|(parameter, _)| *parameter == name);
    let mentions = |tokens: &[SpannedToken<'_>], is_wanted: &dyn Fn(&str) -> bool| {
        tokens.array_windows().any(|[before, next]| {
            !matches!(before.token, Token::Dot)
                && matches!(next.token, Token::Ident(name) if is_wanted(name))
        })
    };
    let (mut edits, mut prologue) = (Vec::new(), Vec::new());
    let body = tokens.get(close..end)?;
    let uses = |extra: &str| !is_parameter(extra) && mentions(body, &|name| name == extra);
    if uses("varargs") || uses("kwargs") {
        let names = ["varargs", "kwargs"]
            .map(|extra| if uses(extra) { extra.to_owned() } else { format!("_{extra}") });
        edits.push(tokens.get(start + 2)?.replace_with(format!("({}, ", names.join(", "))));
        let wrap = format!("{separator}set {name} = {VARIADIC}({name})");
        edits.push(tokens.get(end)?.surround(text, "", &wrap));
    }
    // The engine encloses only the names that the macro itself mentions.
    if (close..end).any(|index| keyword_at(tokens, index) == Some("include")) {
        prologue.push(format!(
            "set _enclosed = [{}]",
            Vec::from_iter(defined_names(tokens)).join(", ")
        ));
    }
    if parameters.iter().any(|(_, default)| mentions(default, &is_parameter)) {
        for (parameter, default) in &parameters {
            let [sign, .., last] = default else { continue };
            let value = text.get(sign.end..last.end)?;
            prologue.push(format!(
                "set {parameter} = {parameter} if {parameter} is defined else ({value})"
            ));
            edits.push(TextEdit { start: sign.start, end: last.end, text: String::new() });
        }
    }
    if !prologue.is_empty() {
        let statements = format!("{separator}{}", prologue.join(separator));
        edits.push(tokens.get(close)?.surround(text, "", &statements));
    }
    Some(edits)
}

/// Returns the parameters from `first` up to `close`, each with the tokens from its `=` on.
fn parameters<'t, 'a>(
    tokens: &'t [SpannedToken<'a>],
    mut first: usize,
    close: usize,
) -> Option<Vec<(&'a str, &'t [SpannedToken<'a>])>> {
    let mut parameters = Vec::new();
    while first < close {
        let mut end = first;
        while end < close && !matches!(tokens.get(end)?.token, Token::Comma) {
            end = closing_bracket(tokens, end)? + 1;
        }
        parameters.push((identifier_at(tokens, first)?, tokens.get(first + 1..end)?));
        first = end + 1;
    }
    Some(parameters)
}

/// Returns the names that the template imports, sets or defines as macros.
fn defined_names<'a>(tokens: &[SpannedToken<'a>]) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for index in 0..tokens.len() {
        match keyword_at(tokens, index) {
            Some("set" | "macro") => names.extend(identifier_at(tokens, index + 1)),
            Some("import" | "from") => names.extend(
                rest_of_tag(tokens, index + 1)
                    .into_iter()
                    .filter_map(|index| identifier_at(tokens, index))
                    .skip_while(|word| !matches!(*word, "import" | "as"))
                    .filter(|word| {
                        !matches!(*word, "import" | "as" | "with" | "without" | "context")
                    }),
            ),
            _ => {}
        }
    }
    names
}

/// Implements [`VARIADIC`].
pub(super) fn variadic(inner: Value) -> Value {
    Value::from_object(VariadicMacro(inner))
}

/// A macro whose first two parameters receive the surplus positional and keyword arguments. A name
/// with an underscore means that the macro does not use that parameter.
#[derive(Debug)]
struct VariadicMacro(Value);

impl Object for VariadicMacro {
    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, args: &[Value]) -> Result<Value, Error> {
        let (Rest(mut positional), named): (Rest<Value>, Kwargs) = from_args(args)?;
        let parameters = items_of(&self.0.get_attr("arguments")?)?;
        let has = |name: &str| parameters.contains(&Value::from(name));
        let varargs =
            positional.split_off(positional.len().min(parameters.len().saturating_sub(2)));
        let (declared, kwargs): (Vec<_>, Vec<_>) = FilterArgs::new(Vec::new(), named)
            .all_named()?
            .into_iter()
            .partition(|(name, _)| name == "caller" || has(name));
        if (has("_varargs") && !varargs.is_empty()) || (has("_kwargs") && !kwargs.is_empty()) {
            return Err(invalid("the macro is called with an argument that it does not take"));
        }
        let mut arguments = vec![Value::from(Tuple::new(varargs)), Value::from_pairs(kwargs)];
        arguments.extend(positional);
        arguments.push(Value::from(declared.into_iter().collect::<Kwargs>()));
        self.0.call(state, &arguments)
    }
}
