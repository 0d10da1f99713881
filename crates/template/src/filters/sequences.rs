//! Jinja's filters on sequences. Those of the engine drop keyword arguments, treat a missing
//! attribute as false and have no size limit.

use minijinja::value::{Kwargs, Rest, Value};
use minijinja::{Environment, Error, ErrorKind, State};

use super::{
    FilterArgs, add_filter, attribute_of, defined, invalid, items_of, names_of, required_attribute,
    text_of,
};
use crate::limits::{self, Size};
use crate::missing_else::is_missing_else;
use crate::operators::add;

pub(super) fn register(env: &mut Environment<'static>) {
    for name in names_of("map") {
        env.add_filter(name, map);
    }
    for (name, by_attribute, wanted) in [
        ("select", false, true),
        ("reject", false, false),
        ("selectattr", true, true),
        ("rejectattr", true, false),
    ] {
        for name in names_of(name) {
            let filter =
                move |state: &mut State<'_, '_>, list: Value, rest: Rest<Value>, named: Kwargs| {
                    select(state, &list, FilterArgs::new(rest.0, named), by_attribute, wanted)
                };
            env.add_filter(name, filter);
        }
    }
    add_filter(env, "list", |value, _| items_of(value).map(Value::from));
    add_filter(env, "first", |value, _| minijinja::filters::first(value));
    add_filter(env, "last", |value, _| match value.as_str() {
        Some(text) => Ok(text.chars().last().map_or_default(Value::from)),
        None => Ok(items_of(value)?.pop().unwrap_or_default()),
    });
    add_filter(env, "reverse", |value, _| match value.as_str() {
        Some(text) => Ok(Value::from(text.chars().rev().collect::<String>())),
        None => Ok(items_of(value)?.into_iter().rev().collect()),
    });
    for name in ["length", "count"] {
        add_filter(env, name, |value, _| minijinja::filters::length(value).map(Value::from));
    }
    add_filter(env, "items", |value, _| minijinja::filters::items(value));
    add_filter(env, "join", |list, args| {
        let separator = args.text("d")?.unwrap_or_default();
        join_texts(&separator, &attributes_of(list, args)?).map(Value::from)
    });
    add_filter(env, "sum", |list, args| {
        let items = attributes_of(list, args)?;
        let start = args.next("start")?.unwrap_or_else(|| Value::from(0));
        items.iter().try_fold(start, |sum, item| add(&sum, defined(item)?))
    });
    add_filter(env, "batch", |list, args| {
        let (size, filler) = size_and_filler(args, "linecount")?;
        let batch = |items: &[Value]| {
            let mut items = items.to_vec();
            if let Some(filler) = &filler {
                limits::check_items(size)?;
                items.resize(size, filler.clone());
            }
            Ok(Value::from(items))
        };
        items_of(list)?.chunks(size).map(batch).collect()
    });
    add_filter(env, "slice", |list, args| {
        let (count, filler) = size_and_filler(args, "slices")?;
        limits::check_items(count.saturating_mul(2))?;
        let mut items = items_of(list)?.into_iter();
        let (size, longer) = (items.len() / count, items.len() % count);
        let column = |index| {
            let column = items.by_ref().take(size + usize::from(index < longer));
            column.chain(filler.clone().filter(|_| index >= longer)).collect::<Value>()
        };
        Ok((0..count).map(column).collect())
    });
}

/// Joins the printed forms of `items`.
pub(crate) fn join_texts(separator: &str, items: &[Value]) -> Result<String, Error> {
    let mut out = String::new();
    for (index, item) in items.iter().enumerate() {
        limits::append(&mut out, &[if index > 0 { separator } else { "" }, &text_of(item)?])?;
    }
    Ok(out)
}

/// Returns the items of `list`, or of each the attribute that the next argument names.
fn attributes_of(list: &Value, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    match args.text("attribute")? {
        Some(path) => items_of(list)?.iter().map(|item| required_attribute(item, &path)).collect(),
        None => items_of(list),
    }
}

fn size_and_filler(args: &mut FilterArgs, name: &str) -> Result<(usize, Option<Value>), Error> {
    let size = args.size(name)?.filter(|size| *size > 0);
    let size = size.ok_or_else(|| invalid(format!("the argument `{name}` must be at least 1")))?;
    Ok((size, args.next("fill_with")?.filter(|filler| !filler.is_none())))
}

/// Returns the items to map or select. As in Jinja, a false value such as `none` has none.
fn items_or_empty(list: &Value) -> Result<Vec<Value>, Error> {
    if !is_missing_else(list) && defined(list)?.is_true() { items_of(list) } else { Ok(Vec::new()) }
}

/// Names the filter or test in the engine's error for an unknown one, as it does elsewhere.
fn with_name(error: Error, name: &str) -> Error {
    match error.kind() {
        kind @ ErrorKind::UnknownFilter => Error::new(kind, format!("filter {name} is unknown")),
        kind @ ErrorKind::UnknownTest => Error::new(kind, format!("test {name} is unknown")),
        _ => error,
    }
}

/// Implements `map`. An undefined item stays in the result, so that `select('defined')` or
/// `map('default')` can handle it.
fn map(
    state: &mut State<'_, '_>,
    list: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    let by_attribute = rest.is_empty() && named.has("attribute");
    let mut args = FilterArgs::new(rest.0, named);
    let items = items_or_empty(list)?.into_iter();
    if by_attribute {
        let path = args.required_text("attribute")?;
        let default = args.next("default")?.filter(|default| !default.is_none());
        args.finish()?;
        let attribute =
            |item| Some(attribute_of(&item, &path)).filter(|found| !found.is_undefined());
        return Ok(items
            .map(|item| attribute(item).or(default.clone()).unwrap_or_default())
            .collect());
    }
    let name = args.required_text("filter")?;
    let arguments = args.forwarded()?;
    let mut size = Size::default();
    let apply = |item: Value| {
        let is_undefined = item.is_undefined();
        let result = match state.apply_filter(&name, &[&[item], arguments.as_slice()].concat()) {
            Err(error) if is_undefined && error.kind() == ErrorKind::UndefinedError => {
                Value::UNDEFINED
            }
            result => result.map_err(|error| with_name(error, &name))?,
        };
        size.add_value(&result)?;
        Ok(result)
    };
    items.map(apply).collect()
}

/// Returns the items for which a test of the item, or of one of its attributes, gives `wanted`.
fn select(
    state: &mut State<'_, '_>,
    list: &Value,
    mut args: FilterArgs,
    by_attribute: bool,
    wanted: bool,
) -> Result<Value, Error> {
    let path = by_attribute.then(|| args.required_text("attribute")).transpose()?;
    let test = args.text("test")?.unwrap_or_else(|| "truthy".to_owned());
    let arguments = args.forwarded()?;
    let mut selected = Vec::new();
    for item in items_or_empty(list)? {
        let subject = path.as_ref().map_or_else(|| item.clone(), |path| attribute_of(&item, path));
        let passed = state.perform_test(&test, &[&[subject], arguments.as_slice()].concat());
        if let (Err(_), Some(path)) = (&passed, &path) {
            required_attribute(&item, path)?;
        }
        if passed.map_err(|error| with_name(error, &test))? == wanted {
            selected.push(item);
        }
    }
    Ok(Value::from(selected))
}
