//! Lookups that query the environment, commands, variables and Ansible's settings.

use minijinja::Error;
use minijinja::value::Value;

use super::LookupCall;
use crate::filters::{invalid, string_of, undefined_because};
use crate::json::from_json;
use crate::limits;
use crate::pattern::{Pattern, RegexFlags};
use crate::scope::lookup_context;

pub(super) fn env(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let value = |term: &Value| {
        let name = match string_of(term)?.split_whitespace().collect::<Vec<_>>().as_slice() {
            [name] => *name,
            _ => {
                return Err(invalid(
                    "a term of the `env` lookup must be one name; pass `default` as a keyword argument",
                ));
            }
        };
        Ok(match (context.environment(name), call.options.raw("default")) {
            (Some(text), _) => Value::from(text),
            (None, Some(default)) if default.is_undefined() => undefined_because(
                Some(name),
                format!("the environment variable `{name}` is not set"),
            ),
            (None, default) => default.cloned().unwrap_or_else(|| Value::from("")),
        })
    };
    call.terms.iter().map(value).collect()
}

pub(super) fn pipe(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let commands = call.texts()?.into_iter();
    commands
        .map(|command| Ok(Value::from(context.run(&command).map_err(invalid)?.trim_end())))
        .collect()
}

pub(super) fn lines(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let mut results = Vec::new();
    for command in call.texts()? {
        let output = context.run(&command).map_err(invalid)?.replace("\r\n", "\n");
        results.extend(limits::collect(output.split_terminator(['\n', '\r']).map(Value::from))?);
    }
    Ok(results)
}

pub(super) fn vars(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let default = call.options.value("default")?;
    let value = |term: &Value| {
        let name = string_of(term)?;
        let value = call.scope.look_up(name).or_else(|| default.cloned());
        Ok(value.unwrap_or_else(|| {
            undefined_because(Some(name), format!("the variable `{name}` is not defined"))
        }))
    };
    call.terms.iter().map(value).collect()
}

pub(super) fn varnames(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in &call.terms {
        let pattern = Pattern::new(string_of(term)?, RegexFlags::default()).map_err(invalid)?;
        for name in call.scope.vars.names() {
            if pattern.matches(name).map_err(invalid)? {
                results.push(Value::from(name));
            }
        }
    }
    Ok(results)
}

pub(super) fn config(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let (context, options) = (lookup_context()?, &call.options);
    let on_missing = options.choice("on_missing", &["error", "warn", "skip"])?;
    let plugin = match (options.value("plugin_type")?, options.text("plugin_name")?) {
        (None, None) => None,
        (Some(_), Some(name)) => {
            options.choice("plugin_type", &["connection", "become", "shell"])?;
            Some(name.rsplit('.').next().unwrap_or_default().to_owned())
        }
        _ => {
            return Err(invalid(
                "the `config` lookup needs both `plugin_type` and `plugin_name`, or neither",
            ));
        }
    };
    let mut results = Vec::new();
    for term in &call.terms {
        let option = string_of(term)?;
        let name = plugin
            .as_ref()
            .map_or_else(|| option.to_owned(), |plugin| format!("{plugin}.{option}"));
        let Some((value, origin)) = context.setting(&name).map_err(invalid)? else {
            let message = format!("Unable to find setting `{name}`");
            match on_missing {
                "error" => return Err(invalid(message)),
                "warn" => context.warn(message),
                _ => {}
            }
            continue;
        };
        if ["_pass", "password", "passphrase", "private_key"].iter().any(|end| name.ends_with(end))
        {
            call.scope.state.mark_secret();
        }
        let from_variable =
            plugin.as_ref().and_then(|plugin| plugin_variable(call, plugin, option));
        let (value, origin) = from_variable.unwrap_or_else(|| (from_json(&value), origin));
        let show_origin = options.flag("show_origin", false)?;
        results.push(if show_origin {
            Value::from(vec![value, Value::from(origin)])
        } else {
            value
        });
    }
    Ok(results)
}

/// Returns the value and origin of a plugin's option if a variable overrides it: `ansible_ssh_user`
/// or `ansible_user` for the `remote_user` of `ssh`.
fn plugin_variable(call: &LookupCall<'_>, plugin: &str, option: &str) -> Option<(Value, String)> {
    let generic = if option == "remote_user" { "user" } else { option };
    let specific = generic.trim_prefix("become_");
    [format!("ansible_{plugin}_{specific}"), format!("ansible_{generic}")]
        .into_iter()
        .find_map(|name| Some((call.scope.look_up(&name)?, format!("var: {name}"))))
}
