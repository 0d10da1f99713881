//! Filters that write a value in the syntax of a file format.
//!
//! A value that needs no quotes is written as it is. A value that the format cannot hold is an
//! error. Each filter takes the name of the variable for that error: `path | quote_nginx('path')`.

mod address;
mod balancers;
mod shell;
mod systemd;
#[cfg(test)]
mod tests;
mod yaml;

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::super::error::{ErrorKind, RenderError};
use super::super::json::to_json;
use super::super::scope::current_scope;
use super::{FilterArgs, add_filter, invalid, items_of, text_of};

/// The text to write, or the requirement that the value fails, such as "must not be empty".
type Quoted = Result<String, &'static str>;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "single_line", |value, args| quote(value, args, single_line));
    add_filter(env, "plain_word", |value, args| quote(value, args, plain_word));
    add_filter(env, "url_host", |value, args| quote(value, args, address::url_host));
    add_filter(env, "variable_name", |value, args| quote(value, args, shell::variable_name));
    add_filter(env, "quote_single", |value, args| quote(value, args, shell::single_quoted));
    add_filter(env, "quote_double", |value, args| quote(value, args, shell::double_quoted));
    add_filter(env, "quote_systemd", |value, args| quote(value, args, systemd::word));
    add_filter(env, "quote_systemd_argument", |value, args| quote(value, args, systemd::argument));
    add_filter(env, "quote_systemd_line", |value, args| quote(value, args, systemd::line));
    add_filter(env, "quote_haproxy", |value, args| quote(value, args, balancers::haproxy));
    add_filter(env, "quote_nginx", |value, args| quote(value, args, balancers::nginx));
    add_filter(env, "quote_keepalived", |value, args| quote(value, args, balancers::keepalived));
    add_filter(env, "quote_yaml", |value, args| quote(value, args, |text| Ok(yaml::string(text))));
    add_filter(env, "quote_setting", |value, args| {
        quote(value, args, |text| Ok(yaml::setting(text)))
    });
    add_filter(env, "to_inline_yaml", |value, _| Ok(yaml::inline(&to_json(value)?).into()));
    add_filter(env, "to_config_yaml", |value, _| {
        yaml::document(&to_json(value)?).map(Value::from).map_err(invalid)
    });
    add_filter(env, "to_yaml_block", |value, args| {
        let indent = usize::try_from(args.required("indent")?)?;
        Ok(yaml::block(&text_of(value)?, indent).into())
    });
    add_filter(env, "first_address", |value, _| {
        let first = match value.kind() {
            ValueKind::Seq | ValueKind::Iterable => items_of(value)?.into_iter().next(),
            _ => Some(value.clone()),
        };
        let text = first.filter(|first| !first.is_none()).as_ref().map(text_of).transpose()?;
        Ok(address::first(&text.unwrap_or_default()).into())
    });
    add_filter(env, "refuse", |message, _| refuse(text_of(message)?));
}

/// Applies `format` to a single value.
fn quote(value: &Value, args: &mut FilterArgs, format: fn(&str) -> Quoted) -> Result<Value, Error> {
    let name = args.text("name")?;
    let quoted = match value.kind() {
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
            Err("must be a single value, not a list or mapping")
        }
        ValueKind::None => format(""),
        _ => format(&text_of(value)?),
    };
    quoted.map(Value::from).or_else(|requirement| {
        let subject = name.map_or_else(|| "the value".to_owned(), |name| format!("`{name}`"));
        refuse(format!("{subject} {requirement}"))
    })
}

/// Fails the template with `message`, which must not contain a value. Unlike the message of an
/// ordinary error, it is shown even if the template has read a secret.
fn refuse(message: String) -> Result<Value, Error> {
    current_scope()?.state.fail(RenderError::new(ErrorKind::Other, message.clone()));
    Err(invalid(message))
}

/// Returns whether some parser ends a line at `character` or rejects it.
fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Checks a value that extends to the end of its line, in a format without quotes.
fn single_line(text: &str) -> Quoted {
    if text.contains(|character| is_unprintable(character) && character != '\t') {
        return Err("must not contain a line break or another control character");
    }
    Ok(text.to_owned())
}

/// Checks a name for a format without quotes. The result is one word in a shell, too.
fn plain_word(text: &str) -> Quoted {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "_-./:@+".contains(character);
    if text.is_empty() || !text.chars().all(is_plain) {
        return Err("must be one word of letters, digits and `_-./:@+`");
    }
    Ok(text.to_owned())
}
