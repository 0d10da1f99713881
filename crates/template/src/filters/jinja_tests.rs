//! Jinja's tests. Those of the engine are false for an undefined or unsuitable value, where
//! Ansible fails.

use std::cmp::Ordering;

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error, tests};

use super::{FilterArgs, Test, add_test, invalid, is_list, items_of, names_of, text_of, type_name};
use crate::operators::{holds, modulo};

const TESTS: [(&[&str], Test); 26] = [
    (&["none"], |value, _| Ok(value.is_none())),
    (&["true"], |value, _| Ok(tests::is_true(value))),
    (&["false"], |value, _| Ok(tests::is_false(value))),
    (&["boolean"], |value, _| Ok(tests::is_boolean(value))),
    (&["number"], |value, _| Ok(tests::is_number(value))),
    (&["integer"], |value, _| Ok(value.is_integer())),
    (&["float"], |value, _| Ok(tests::is_float(value))),
    (&["string"], |value, _| Ok(tests::is_string(value))),
    (&["mapping"], |value, _| Ok(tests::is_mapping(value))),
    // In Python, strings and mappings also have a length and items.
    (&["sequence", "iterable"], |value, _| {
        Ok(is_list(value) || matches!(value.kind(), ValueKind::Map | ValueKind::String))
    }),
    (&["callable"], |_, _| Ok(false)),
    (&["escaped"], |value, _| Ok(value.is_safe())),
    (&["lower"], |value, _| Ok(tests::is_lower(&Value::from(text_of(value)?)))),
    (&["upper"], |value, _| Ok(tests::is_upper(&Value::from(text_of(value)?)))),
    (&["odd"], |value, _| has_remainder(value, &Value::from(2), 1)),
    (&["even"], |value, _| has_remainder(value, &Value::from(2), 0)),
    (&["divisibleby"], |value, args| has_remainder(value, &args.required("num")?, 0)),
    (&["sameas"], |value, args| Ok(tests::is_sameas(value, &args.required("other")?))),
    (&["eq", "equalto", "=="], |value, args| Ok(*value == args.required("other")?)),
    (&["ne", "!="], |value, args| Ok(*value != args.required("other")?)),
    (&["lt", "lessthan", "<"], |value, args| compares(value, args, Ordering::is_lt)),
    (&["le", "<="], |value, args| compares(value, args, Ordering::is_le)),
    (&["gt", "greaterthan", ">"], |value, args| compares(value, args, Ordering::is_gt)),
    (&["ge", ">="], |value, args| compares(value, args, Ordering::is_ge)),
    (&["in"], |value, args| contains(&args.required("seq")?, value)),
    (&["contains"], |value, args| contains(value, &args.required("value")?)),
];

pub(super) fn register(env: &mut Environment<'static>) {
    for (names, test) in TESTS {
        for name in names {
            add_test(env, name, test);
        }
    }
    for (defined, undefined) in names_of("defined").into_iter().zip(names_of("undefined")) {
        env.add_test(defined, tests::is_defined);
        env.add_test(undefined, tests::is_undefined);
    }
}

fn has_remainder(value: &Value, divisor: &Value, remainder: u8) -> Result<bool, Error> {
    if !tests::is_number(value) {
        return Err(invalid(format!("expected a number, found {}", type_name(value))));
    }
    Ok(modulo(value, divisor)? == Value::from(remainder))
}

fn compares(
    value: &Value,
    args: &mut FilterArgs,
    predicate: fn(Ordering) -> bool,
) -> Result<bool, Error> {
    holds(value, &args.required("other")?, predicate)
}

fn contains(container: &Value, item: &Value) -> Result<bool, Error> {
    match container.as_str() {
        Some(text) => Ok(text.contains(super::string_of(item)?)),
        None if container.kind() == ValueKind::Map => Ok(!container.get_item(item)?.is_undefined()),
        None => Ok(items_of(container)?.contains(item)),
    }
}
