//! Ansible's filters and tests that the engine does not have, or has with other semantics.

mod addresses;
mod args;
mod cron;
mod cycler;
mod encode;
mod hashes;
mod k3s;
mod lists;
mod maps;
mod numbers;
mod order;
mod paths;
mod pattern;
mod quoting;
mod random;
mod tests;
mod text;
mod time;

use std::sync::Arc;

pub(super) use args::{FilterArgs, is_yes};
pub(super) use hashes::{crypt, random_salt};
pub(super) use lists::{subelement_pairs, zip_lists};
pub(super) use maps::pairs_of;
use minijinja::value::{Kwargs, Rest, Value, ValueKind};
use minijinja::{Environment, Error, ErrorKind};
pub(super) use paths::{dirname, expand_home, join, normalize};

use super::engine::evaluate_or_undefined;
use super::error::TemplateError;
use super::json::{from_json, to_json};
use super::lenient::{ATTEMPT, PERCENT, TO_MUTABLE};
use super::lookup_context::PluginKind;
use super::lookups;
use super::mutable::to_mutable;
use super::scope::{TemplateScope, current_scope};

/// Adds all filters, tests and functions, each also under its collection's name
/// (`ansible.builtin.…`).
pub(super) fn register(env: &mut Environment<'static>) {
    addresses::register(env);
    random::register(env);
    cron::register(env);
    encode::register(env);
    hashes::register(env);
    k3s::register(env);
    lists::register(env);
    maps::register(env);
    numbers::register(env);
    order::register(env);
    paths::register(env);
    pattern::register(env);
    quoting::register(env);
    tests::register(env);
    text::register(env);
    time::register(env);
    lookups::register(env);
    env.add_function(ATTEMPT, |expression: &str, names: Value| {
        evaluate_or_undefined(&current_scope()?, expression, &names)
            .map_err(|error| Error::new(ErrorKind::InvalidOperation, error.message))
    });
    env.add_function(TO_MUTABLE, |value: Value| to_mutable(&value));
    env.add_function("cycler", cycler::cycler);
    env.add_function("joiner", minijinja_contrib::globals::joiner);
    env.add_function("undef", |hint: Option<String>| {
        let message = hint.unwrap_or_else(|| "the value is explicitly undefined".to_owned());
        Err::<Value, _>(Error::new(ErrorKind::UndefinedError, message))
    });
    env.add_function(PERCENT, |format: &str, operand: Value| {
        let operands =
            if operand.is_tuple() { operand.try_iter()?.collect() } else { vec![operand] };
        printf(format, operands)
    });
    env.add_filter("format", |format: &str, operands: Rest<Value>, named: Kwargs| {
        printf(format, if operands.is_empty() { vec![Value::from(named)] } else { operands.0 })
    });
    add_filter(env, "last", |value, _| match value.as_str() {
        Some(text) => Ok(text.chars().last().map(Value::from).unwrap_or_default()),
        None => Ok(value.try_iter()?.last().unwrap_or_default()),
    });
}

/// Implements Python's `%` formatting, in which `%d` truncates a fraction.
fn printf(format: &str, mut operands: Vec<Value>) -> Result<String, Error> {
    if operands.iter().any(Value::is_undefined) {
        return Err(undefined());
    }
    let unescaped = format.replace("%%", "");
    let kinds =
        unescaped.split('%').skip(1).map(|rest| rest.chars().find(char::is_ascii_alphabetic));
    for (operand, kind) in operands.iter_mut().zip(kinds) {
        if matches!(kind, Some('d' | 'i')) && operand.is_number() && !operand.is_integer() {
            *operand = i64::try_from(Value::from(f64::try_from(operand.clone())?.trunc()))?.into();
        }
    }
    minijinja::formatting::format(minijinja::formatting::FormatStyle::Printf, format, &operands)
}

/// Returns the environment of `scope` extended with the missing filter or test that caused `error`,
/// if the project or a collection provides it. Plugins are called through `Vars::outside`, the
/// template's access to the control node.
pub(super) fn with_missing_plugin(
    scope: &TemplateScope,
    error: &TemplateError,
) -> Option<Environment<'static>> {
    let name = |start: &str| {
        let (_, rest) = error.message.split_once(start)?;
        rest.strip_suffix(" is unknown").map(str::to_owned)
    };
    let (kind, name) = match name("unknown filter: filter ") {
        Some(name) => (PluginKind::Filter, name),
        None => (PluginKind::Test, name("unknown test: test ")?),
    };
    let context = Arc::clone(scope.vars.outside()?);
    if !context.has_plugin(kind, &name) {
        return None;
    }
    let mut env = Environment::clone(&scope.env);
    let plugin_name = name.clone();
    let call = move |input: Value, rest: Rest<Value>, named: Kwargs| {
        let mut arguments = vec![to_json(&input)?];
        for value in &rest.0 {
            arguments.push(to_json(value)?);
        }
        let mut options = serde_json::Map::new();
        for (name, value) in FilterArgs::new(Vec::new(), named).all_named()? {
            options.insert(name, to_json(&value)?);
        }
        // A plugin may read anything.
        current_scope()?.state.mark_untrusted();
        let result = context.plugin(kind, &plugin_name, &arguments, &options).map_err(invalid)?;
        Ok::<_, Error>(from_json(&result))
    };
    match kind {
        PluginKind::Test => env.add_test(name, call),
        _ => env.add_filter(name, call),
    }
    Some(env)
}

/// The function that implements a filter.
type Filter = fn(&Value, &mut FilterArgs) -> Result<Value, Error>;

/// Adds a filter, which never sees an undefined input.
fn add_filter(env: &mut Environment<'static>, name: &'static str, filter: Filter) {
    let call = move |input: Value, rest: Rest<Value>, named: Kwargs| {
        if input.is_undefined() {
            return Err(undefined());
        }
        let mut args = FilterArgs::new(rest.0, named);
        let value = filter(&input, &mut args)?;
        args.finish()?;
        Ok(value)
    };
    env.add_filter(format!("ansible.builtin.{name}"), call);
    env.add_filter(name, call);
}

/// The function that implements a test.
type Test = fn(&Value, &mut FilterArgs) -> Result<bool, Error>;

fn add_test(env: &mut Environment<'static>, name: &'static str, test: Test) {
    let call = move |input: Value, rest: Rest<Value>, named: Kwargs| {
        if input.is_undefined() {
            return Err(undefined());
        }
        let mut args = FilterArgs::new(rest.0, named);
        let passed = test(&input, &mut args)?;
        args.finish()?;
        Ok::<_, Error>(passed)
    };
    env.add_test(format!("ansible.builtin.{name}"), call);
    env.add_test(name, call);
}

fn undefined() -> Error {
    Error::new(ErrorKind::UndefinedError, "the input is undefined")
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, message.into())
}

/// Returns a string's content, or the printed form of any other value.
pub(super) fn text_of(value: &Value) -> Result<String, Error> {
    match value.kind() {
        ValueKind::Undefined => Err(undefined()),
        ValueKind::Invalid | ValueKind::Plain => {
            Err(invalid(format!("expected a string, found a {}", value.kind())))
        }
        _ => Ok(value.to_string()),
    }
}

/// Returns the items of a list, the keys of a mapping, or the characters of a string.
pub(super) fn items_of(value: &Value) -> Result<Vec<Value>, Error> {
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
            value.try_iter().map(Iterator::collect)
        }
        ValueKind::String => {
            let text = value.as_str().unwrap_or_default();
            Ok(text.chars().map(|letter| Value::from(letter.to_string())).collect())
        }
        ValueKind::Undefined => Err(undefined()),
        kind => Err(invalid(format!("expected a list, found a {kind}"))),
    }
}
