//! Ansible's tests for versions, sets, files and task results.

use std::cmp::Ordering;
use std::path::Path;

use k3sup_rs_core::vault;
use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_test, invalid, is_yes, items_of, text_of};
use crate::template::lookup_context::PathMetadata;
use crate::template::scope::lookup_context;
use crate::template::version::{compare_loose, compare_python, compare_semantic};

pub(super) fn register(env: &mut Environment<'static>) {
    for name in ["version", "version_compare"] {
        add_test(env, name, version);
    }
    add_test(env, "truthy", truthy);
    // In Python, a sequence is anything that has a length and supports `[…]`.
    env.add_test("sequence", |value: &Value| {
        matches!(
            value.kind(),
            ValueKind::Seq | ValueKind::Iterable | ValueKind::Map | ValueKind::String
        )
    });
    add_test(env, "callable", |_, _| Ok(false));
    add_test(env, "falsy", |value, args| truthy(value, args).map(|truthy| !truthy));
    add_test(env, "contains", |list, args| {
        let item = args.required("value")?;
        match (list.as_str(), item.as_str()) {
            (Some(text), Some(part)) => Ok(text.contains(part)),
            _ => items_of(list).map(|items| items.contains(&item)),
        }
    });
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
        Ok(value.as_str().is_some_and(|text| vault::is_encrypted(text.as_bytes())))
    });
    add_test(env, "vaulted_file", |path, _| {
        let path = text_of(path)?;
        let bytes = lookup_context()?.read(Path::new(&path)).map_err(invalid)?;
        let bytes = bytes.ok_or_else(|| invalid(format!("{path} does not exist")))?;
        Ok(vault::is_encrypted(&bytes))
    });
    add_test(env, "uri", |value, args| address(value, args, true));
    add_test(env, "url", |value, args| {
        let text = text_of(value)?;
        let has_host = text
            .split_once("://")
            .is_some_and(|(_, rest)| !rest.starts_with('/') && !rest.is_empty());
        Ok(address(value, args, false)? && has_host)
    });
    add_test(env, "urn", |value, _| Ok(text_of(value)?.to_lowercase().starts_with("urn:")));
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
            if !result.get_attr("changed")?.is_undefined() {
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
        let timedout = result.get_attr("timedout")?;
        Ok(timedout.kind() == ValueKind::Map && flag(&timedout, "period")?)
    });
    // A task that is not asynchronous counts as started and finished.
    add_test(env, "started", |result, _| {
        Ok(result.get_attr("started")?.is_undefined() || flag(result, "started")?)
    });
    add_test(env, "finished", |result, _| {
        Ok(result.get_attr("finished")?.is_undefined() || flag(result, "finished")?)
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
        add_test(env, name, |path, _| Ok(text_of(path)?.starts_with('/')));
    }
    for name in ["same_file", "is_same_file"] {
        add_test(env, name, |path, args| {
            let other = args.required_text("other")?;
            let outside = lookup_context()?;
            let id = |path: &str| outside.look(Path::new(path)).map(|entry| entry.id);
            Ok(id(&text_of(path)?).is_some_and(|one| id(&other) == Some(one)))
        });
    }
}

fn at(path: &Value, holds: impl Fn(&PathMetadata) -> bool) -> Result<bool, Error> {
    Ok(lookup_context()?.look(Path::new(&text_of(path)?)).is_some_and(|entry| holds(&entry)))
}

fn truthy(value: &Value, args: &mut FilterArgs) -> Result<bool, Error> {
    let convert = args.flag("convert_bool", false)?;
    Ok(match value.as_str() {
        Some(text) if convert => {
            let is_no =
                matches!(text.to_lowercase().as_str(), "no" | "off" | "false" | "0" | "n" | "f");
            is_yes(text) || (!is_no && !text.is_empty())
        }
        _ => value.is_true(),
    })
}

fn contains_all(all: &Value, some: &Value) -> Result<bool, Error> {
    let all = items_of(all)?;
    Ok(items_of(some)?.iter().all(|item| all.contains(item)))
}

/// Returns a flag of a task's result. A missing flag is false.
fn flag(result: &Value, name: &str) -> Result<bool, Error> {
    if result.kind() != ValueKind::Map {
        return Err(invalid(format!("expected a task's result, found a {}", result.kind())));
    }
    let value = result.get_attr(name)?;
    Ok(!value.is_undefined() && value.is_true())
}

/// Returns whether a string is a URI with one of the given schemes.
fn address(value: &Value, args: &mut FilterArgs, any: bool) -> Result<bool, Error> {
    let text = text_of(value)?;
    let scheme = text.split_once(':').map(|(scheme, _)| scheme.to_lowercase()).unwrap_or_default();
    let schemes = args.next("schemes")?;
    let schemes = schemes.map(|schemes| items_of(&schemes)).transpose()?.unwrap_or_default();
    let is_wanted = schemes.is_empty() || schemes.contains(&Value::from(scheme.as_str()));
    Ok(is_wanted && (any || !scheme.is_empty()))
}

fn version(value: &Value, args: &mut FilterArgs) -> Result<bool, Error> {
    let other = args.required_text("version")?;
    let operator = args.text("operator")?.unwrap_or_else(|| "==".to_owned());
    let strict = args.flag("strict", false)?;
    let kind = args.text("version_type")?;
    let left = text_of(value)?;
    if left.is_empty() || other.is_empty() {
        return Err(invalid("a version cannot be empty"));
    }
    let order = match kind.as_deref() {
        None | Some("loose") if !strict => compare_loose(&left, &other),
        None | Some("strict" | "pep440") => compare_python(&left, &other),
        Some("semver" | "semantic") => compare_semantic(&left, &other),
        Some(kind) => return Err(invalid(format!("unknown version type `{kind}`"))),
    };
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
