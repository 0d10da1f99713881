//! Ansible's tests for versions, sets, files and task results.

use std::cmp::Ordering;

use k3sup_rs_core::vault;
use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::paths::on_control_node;
use super::{FilterArgs, add_test, invalid, items_of, text_of};
use crate::lookup_context::PathMetadata;
use crate::scope::{current_scope, lookup_context};
use crate::version::VersionScheme;

pub(super) fn register(env: &mut Environment<'static>) {
    for name in ["version", "version_compare"] {
        add_test(env, name, version);
    }
    add_test(env, "truthy", truthy);
    add_test(env, "falsy", |value, args| truthy(value, args).map(|truthy| !truthy));
    for name in ["subset", "issubset"] {
        add_test(env, name, |left, args| contains_all(&args.required("b")?, left));
    }
    for name in ["superset", "issuperset"] {
        add_test(env, name, |left, args| contains_all(left, &args.required("b")?));
    }
    add_test(env, "all", |list, _| items_of(list).map(|list| list.iter().all(Value::is_true)));
    add_test(env, "any", |list, _| items_of(list).map(|list| list.iter().any(Value::is_true)));
    for name in ["nan", "isnan"] {
        add_test(env, name, |value, _| Ok(f64::try_from(value.clone()).is_ok_and(f64::is_nan)));
    }
    results(env);
    files(env);
    add_test(env, "vault_encrypted", |value, _| {
        let Some(text) = value.as_str() else { return Ok(false) };
        // A `!vault` variable has been decrypted by the time that a test sees it.
        let was_decrypted =
            current_scope()?.state.is_secret() && lookup_context()?.is_from_vault(text);
        Ok(was_decrypted || vault::is_encrypted(text.as_bytes()))
    });
    add_test(env, "vaulted_file", |path, _| {
        let bytes = lookup_context()?.read(&on_control_node(path)?).map_err(invalid)?;
        let bytes = bytes.ok_or_else(|| invalid(format!("{path} does not exist")))?;
        Ok(vault::is_encrypted(&bytes))
    });
}

/// Registers the tests on task results.
fn results(env: &mut Environment<'static>) {
    for name in ["failed", "failure"] {
        add_test(env, name, |result, _| flag(result, "failed"));
    }
    for name in ["succeeded", "success", "successful"] {
        add_test(env, name, |result, _| flag(result, "failed").map(|failed| !failed));
    }
    for name in ["changed", "change"] {
        add_test(env, name, |result, _| {
            if field(result, "changed")?.is_some() {
                return flag(result, "changed");
            }
            let results = result.get_attr("results")?;
            let each = if results.is_undefined() { Vec::new() } else { items_of(&results)? };
            Ok(each.iter().any(|each| flag(each, "changed").unwrap_or(false)))
        });
    }
    for name in ["skipped", "skip"] {
        add_test(env, name, |result, _| flag(result, "skipped"));
    }
    add_test(env, "unreachable", |result, _| flag(result, "unreachable"));
    add_test(env, "reachable", |result, _| {
        flag(result, "unreachable").map(|unreachable| !unreachable)
    });
    add_test(env, "timedout", |result, _| {
        let timedout = field(result, "timedout")?.unwrap_or_default();
        Ok(timedout.kind() == ValueKind::Map && flag(&timedout, "period")?)
    });
    // A task that is not asynchronous counts as started and finished.
    add_test(env, "started", |result, _| {
        Ok(field(result, "started")?.is_none_or(|value| value.is_true()))
    });
    add_test(env, "finished", |result, _| {
        Ok(field(result, "finished")?.is_none_or(|value| value.is_true()))
    });
}

/// Registers the tests on paths of the control node.
fn files(env: &mut Environment<'static>) {
    for name in ["directory", "is_dir"] {
        add_test(env, name, |path, _| at(path, |entry| entry.is_directory));
    }
    for name in ["file", "is_file"] {
        add_test(env, name, |path, _| at(path, |entry| entry.is_file));
    }
    for name in ["link", "is_link"] {
        add_test(env, name, |path, _| at(path, |entry| entry.is_link));
    }
    for name in ["mount", "is_mount"] {
        add_test(env, name, |path, _| at(path, |entry| entry.is_mount));
    }
    // A dangling link passes `link_exists` but not `exists`.
    add_test(env, "exists", |path, _| at(path, |entry| entry.id != (0, 0)));
    add_test(env, "link_exists", |path, _| at(path, |_| true));
    for name in ["abs", "is_abs"] {
        add_test(env, name, |path, _| Ok(super::string_of(path)?.starts_with('/')));
    }
    for name in ["same_file", "is_same_file"] {
        add_test(env, name, |path, args| {
            let id = |path: &Value| {
                let entry = lookup_context()?.look(&on_control_node(path)?);
                entry.map(|entry| entry.id).ok_or_else(|| invalid(format!("{path} does not exist")))
            };
            Ok(id(path)? == id(&args.required("f2")?)?)
        });
    }
}

fn at(path: &Value, holds: impl Fn(&PathMetadata) -> bool) -> Result<bool, Error> {
    Ok(lookup_context()?.look(&on_control_node(path)?).is_some_and(|entry| holds(&entry)))
}

fn truthy(value: &Value, args: &mut FilterArgs) -> Result<bool, Error> {
    let convert = args.flag("convert_bool", false)?;
    Ok(match value.as_str() {
        Some(text) if convert => super::parse_boolean(text).unwrap_or(!text.is_empty()),
        _ => value.is_true(),
    })
}

fn contains_all(all: &Value, some: &Value) -> Result<bool, Error> {
    let all = items_of(all)?;
    Ok(items_of(some)?.iter().all(|item| all.contains(item)))
}

/// Returns a field of a task's result.
fn field(result: &Value, name: &str) -> Result<Option<Value>, Error> {
    if result.kind() != ValueKind::Map {
        let found = super::type_name(result);
        return Err(invalid(format!(
            "the test expects a dictionary, a task's result, not {found}"
        )));
    }
    Ok(Some(result.get_attr(name)?).filter(|value| !value.is_undefined()))
}

/// Returns a flag of a task's result. A missing flag is false.
fn flag(result: &Value, name: &str) -> Result<bool, Error> {
    Ok(field(result, name)?.is_some_and(|value| value.is_true()))
}

fn version(value: &Value, args: &mut FilterArgs) -> Result<bool, Error> {
    let other = args.required("version")?;
    let operator = args.text("operator")?.unwrap_or_else(|| "==".to_owned());
    let strict = args.next("strict")?.filter(|strict| !strict.is_none());
    let scheme = match (strict, args.text("version_type")?) {
        (Some(_), Some(_)) => {
            return Err(invalid("cannot specify both `strict` and `version_type`"));
        }
        (Some(strict), None) if strict.is_true() => VersionScheme::Strict,
        (_, Some(name)) => VersionScheme::from_name(&name).map_err(invalid)?,
        _ => VersionScheme::Loose,
    };
    if !value.is_true() {
        return Err(invalid("the input version value cannot be empty"));
    }
    if !other.is_true() {
        return Err(invalid("the version parameter to compare against cannot be empty"));
    }
    let order = scheme.compare(&text_of(value)?, &text_of(&other)?).map_err(invalid)?;
    match operator.as_str() {
        "==" | "=" | "eq" => Ok(order == Ordering::Equal),
        "!=" | "<>" | "ne" => Ok(order != Ordering::Equal),
        "<" | "lt" => Ok(order == Ordering::Less),
        "<=" | "le" => Ok(order != Ordering::Greater),
        ">" | "gt" => Ok(order == Ordering::Greater),
        ">=" | "ge" => Ok(order != Ordering::Less),
        other => Err(invalid(format!("unknown version operator `{other}`"))),
    }
}
