//! Ansible's filters and tests that the engine does not have, or has with other semantics.

mod addresses;
mod args;
mod cron;
mod cycler;
mod decisions;
mod defaults;
mod encode;
mod hashes;
mod jinja_tests;
mod k3s;
mod lists;
mod maps;
mod numbers;
mod order;
mod passwords;
mod paths;
mod pattern;
mod quoting;
mod random;
mod sequences;
mod tests;
mod text;
mod time;
mod urls;
mod value_set;
mod wrap;

use std::sync::Arc;

pub(super) use args::{FilterArgs, parse_boolean};
pub(super) use lists::{subelement_pairs, zip_lists};
pub(super) use maps::{dict_pairs, pairs_of};
use minijinja::value::{Kwargs, Rest, Tuple, Value, ValueKind};
use minijinja::{Environment, Error, ErrorKind};
pub(super) use order::sort_by_key;
pub(super) use passwords::{HashOptions, PasswordScheme};
pub(super) use paths::{dirname, expand_home, join, normalize};
pub(super) use random::PythonRandom;
pub(super) use sequences::join_texts;
pub(super) use text::{center, replace, split, split_lines, to_string, type_name};
pub(super) use time::{compare_times, is_time, time_arithmetic, time_as_text};
pub(super) use urls::UrlParts;

use super::error::{Cause, RenderError};
use super::evaluate::evaluate_or_undefined;
use super::json::{from_json, to_json};
use super::lenient::{ATTEMPT, TO_MUTABLE};
use super::limits;
use super::lookup_context::PluginKind;
use super::missing_else::is_missing_else;
use super::mutable::to_mutable;
use super::python::repr;
use super::scope::{TemplateScope, current_scope, with_current_state};

/// Adds all filters, tests and functions, each also under its collection's name
/// (`ansible.builtin.…`).
pub(super) fn register(env: &mut Environment<'static>) {
    addresses::register(env);
    random::register(env);
    cron::register(env);
    decisions::register(env);
    defaults::register(env);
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
    jinja_tests::register(env);
    passwords::register(env);
    sequences::register(env);
    urls::register(env);
    wrap::register(env);
    env.add_function(ATTEMPT, |expression: &str, names: Value| {
        evaluate_or_undefined(&current_scope()?, expression, &names)
            .map_err(|error| Error::new(ErrorKind::InvalidOperation, error.message))
    });
    env.add_function(TO_MUTABLE, |value: Value| to_mutable(&value));
    env.add_function("cycler", cycler::cycler);
    env.add_function("joiner", minijinja_contrib::globals::joiner);
    env.add_function("undef", |rest: Rest<Value>, named: Kwargs| {
        let mut args = FilterArgs::new(rest.0, named);
        let hint = args.text("hint")?;
        args.finish()?;
        Ok::<_, Error>(undefined_because(
            None,
            hint.unwrap_or_else(|| "it must be overridden".to_owned()),
        ))
    });
}

/// Returns the environment of `scope` extended with the missing filter or test that caused `error`,
/// if the project or a collection provides it. Plugins are called through `Vars::outside`, the
/// template's access to the control node.
pub(super) fn with_missing_plugin(
    scope: &TemplateScope,
    error: &RenderError,
) -> Option<Environment<'static>> {
    let Some(Cause::UnknownPlugin(kind, name)) = error.cause.clone() else { return None };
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

/// Returns the short name of a filter or test, and its name in Ansible's collection.
fn names_of(name: &str) -> [String; 2] {
    [name.to_owned(), format!("ansible.builtin.{name}")]
}

/// Calls a filter or test, which never sees an undefined input and must use all its arguments.
fn call_checked<T>(
    function: fn(&Value, &mut FilterArgs) -> Result<T, Error>,
    input: &Value,
    mut args: FilterArgs,
) -> Result<T, Error> {
    let empty = is_missing_else(input).then(|| Value::from(""));
    let input = empty.as_ref().unwrap_or(input);
    limits::Size::default().add(defined(input)?.as_str().map_or(0, str::len))?;
    let result = function(input, &mut args)?;
    args.finish()?;
    Ok(result)
}

fn add_filter(env: &mut Environment<'static>, name: &str, filter: Filter) {
    add_filter_as(env, names_of(name), filter);
}

fn add_filter_as(env: &mut Environment<'static>, names: [String; 2], filter: Filter) {
    for name in names {
        env.add_filter(name, move |input: Value, rest: Rest<Value>, named: Kwargs| {
            call_checked(filter, &input, FilterArgs::new(rest.0, named)).and_then(limits::checked)
        });
    }
}

/// The function that implements a test.
type Test = fn(&Value, &mut FilterArgs) -> Result<bool, Error>;

fn add_test(env: &mut Environment<'static>, name: &str, test: Test) {
    for name in names_of(name) {
        add_test_as(env, name, test);
    }
}

fn add_test_as(env: &mut Environment<'static>, name: String, test: Test) {
    env.add_test(name, move |input: Value, rest: Rest<Value>, named: Kwargs| {
        call_checked(test, &input, FilterArgs::new(rest.0, named))
    });
}

/// Returns `value` unless it is undefined.
pub(super) fn defined(value: &Value) -> Result<&Value, Error> {
    if value.is_undefined() {
        // The engine's own error names the expression that is undefined.
        value.get_attr("")?;
    }
    Ok(value)
}

/// Returns an undefined value, and records its `name` and the `reason` for the error that its use
/// leads to.
pub(super) fn undefined_because(name: Option<&str>, reason: String) -> Value {
    with_current_state(|state| state.add_undefined_cause(RenderError::undefined(name, reason)));
    Value::UNDEFINED
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, message.into())
}

pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

pub(super) fn tuple(items: Vec<Value>) -> Value {
    Value::from(Tuple::new(items))
}

/// Returns the content of a string. Any other value is an error.
pub(super) fn string_of(value: &Value) -> Result<&str, Error> {
    let not_a_string = || invalid(format!("expected a string, found {}", type_name(value)));
    defined(value)?.as_str().ok_or_else(not_a_string)
}

/// Returns a string's content, or the printed form of any other value.
pub(super) fn text_of(value: &Value) -> Result<String, Error> {
    if is_missing_else(value) {
        return Ok(String::new());
    }
    value.as_str().map_or_else(|| repr(value), |text| Ok(text.to_owned()))
}

/// Returns the items of a list, the keys of a mapping, or the characters of a string.
pub(super) fn items_of(value: &Value) -> Result<Vec<Value>, Error> {
    match defined(value)?.kind() {
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => limits::collect(value.try_iter()?),
        ValueKind::String => limits::collect(string_of(value)?.chars().map(Value::from)),
        _ => {
            Err(invalid(format!("'{}' object is not iterable; expected a list", type_name(value))))
        }
    }
}

/// Resolves a dotted path such as `a.b.0` in `value`. The result is undefined if a part is missing.
pub(super) fn attribute_of(value: &Value, path: &str) -> Value {
    path.split('.').fold(value.clone(), |value, part| {
        let by_index = part.parse().ok().and_then(|index| value.get_item_by_index(index).ok());
        let by_index = by_index.filter(|item| !item.is_undefined());
        by_index.or_else(|| value.get_attr(part).ok()).unwrap_or_default()
    })
}

/// Like [`attribute_of`], but a missing attribute is an error.
fn required_attribute(value: &Value, path: &str) -> Result<Value, Error> {
    Some(attribute_of(value, path)).filter(|found| !found.is_undefined()).ok_or_else(|| {
        RenderError::undefined(Some(path), format!("an item has no attribute `{path}`"))
            .into_jinja()
    })
}
