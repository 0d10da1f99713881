//! Positional and keyword arguments of filters, tests and lookups, with Python's semantics.

use minijinja::value::{Kwargs, Value, ValueKind};
use minijinja::{Error, ErrorKind};

use super::invalid;
use crate::encoding::Encoding;
use crate::error::RenderError;

/// The arguments of a filter, other than its input.
pub(crate) struct FilterArgs {
    positional: std::vec::IntoIter<Value>,
    named: Kwargs,
}

impl FilterArgs {
    pub(crate) fn new(positional: Vec<Value>, named: Kwargs) -> Self {
        Self { positional: positional.into_iter(), named }
    }

    /// Takes the next positional argument, or else the keyword argument `name`. The value may be
    /// undefined.
    pub(crate) fn next_or_undefined(&mut self, name: &str) -> Result<Option<Value>, Error> {
        match self.positional.next() {
            Some(value) => Ok(Some(value)),
            None if self.named.has(name) => self.named.get::<Value>(name).map(Some),
            None => Ok(None),
        }
    }

    /// Takes the next positional argument, or else the keyword argument `name`. An undefined value
    /// is an error.
    pub(crate) fn next(&mut self, name: &str) -> Result<Option<Value>, Error> {
        match self.next_or_undefined(name)? {
            Some(value) if value.is_undefined() => {
                let message = format!("the argument `{name}` is undefined");
                Err(RenderError::undefined(Some(name), message).into_jinja())
            }
            value => Ok(value),
        }
    }

    /// Takes a required argument.
    pub(crate) fn required(&mut self, name: &str) -> Result<Value, Error> {
        self.next(name)?.ok_or_else(|| invalid(format!("the argument `{name}` is missing")))
    }

    /// Takes a required string argument.
    pub(crate) fn required_text(&mut self, name: &str) -> Result<String, Error> {
        super::text_of(&self.required(name)?)
    }

    /// Takes an optional string argument. `none` counts as absent.
    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Error> {
        let value = self.next(name)?.filter(|value| !value.is_none());
        value.map(|value| super::text_of(&value)).transpose()
    }

    /// Takes a boolean argument with a default. As in Python, every string but `''` is true.
    pub(crate) fn flag(&mut self, name: &str, default: bool) -> Result<bool, Error> {
        Ok(self.next(name)?.map_or(default, |value| value.is_true()))
    }

    /// Takes an optional integer argument. `none` counts as absent.
    pub(crate) fn integer(&mut self, name: &str) -> Result<Option<i64>, Error> {
        let Some(value) = self.next(name)?.filter(|value| !value.is_none()) else {
            return Ok(None);
        };
        let number = match value.kind() {
            ValueKind::String => value.as_str().and_then(|text| text.trim().parse().ok()),
            _ => value.as_i64(),
        };
        let type_error = || invalid(format!("the argument `{name}` must be an integer"));
        number.map(Some).ok_or_else(type_error)
    }

    /// Takes an optional width or count. A negative one counts as zero.
    pub(crate) fn size(&mut self, name: &str) -> Result<Option<usize>, Error> {
        Ok(self.integer(name)?.map(|size| usize::try_from(size).unwrap_or(0)))
    }

    /// Takes the name of an encoding, by default UTF-8.
    pub(crate) fn encoding(&mut self, name: &str) -> Result<Encoding, Error> {
        let encoding = self.text(name)?.map(|name| Encoding::from_name(&name).map_err(invalid));
        Ok(encoding.transpose()?.unwrap_or_default())
    }

    /// Checks that no positional argument is left, before those that need a keyword are taken.
    pub(crate) fn keywords_only(&mut self) -> Result<(), Error> {
        self.positional.next().map_or(Ok(()), |_| Err(Error::from(ErrorKind::TooManyArguments)))
    }

    /// Takes all remaining arguments, in the form in which another filter or test receives them.
    pub(crate) fn forwarded(mut self) -> Result<Vec<Value>, Error> {
        let (mut arguments, named) = (self.rest(), self.all_named()?);
        if !named.is_empty() {
            arguments.push(Value::from(named.into_iter().collect::<Kwargs>()));
        }
        Ok(arguments)
    }

    /// Takes all remaining positional arguments.
    pub(crate) fn rest(&mut self) -> Vec<Value> {
        self.positional.by_ref().collect()
    }

    /// Returns all keyword arguments, for callers that accept any.
    pub(crate) fn all_named(&self) -> Result<Vec<(String, Value)>, Error> {
        let names: Vec<String> = self.named.args().map(str::to_owned).collect();
        names.into_iter().map(|name| Ok((name.clone(), self.named.get::<Value>(&name)?))).collect()
    }

    /// Checks that no arguments are left.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        self.keywords_only()?;
        self.named.assert_all_used()
    }
}

/// Parses one of the words that Ansible accepts for a boolean option.
pub(crate) fn parse_boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" | "1" | "true" | "t" => Some(true),
        "n" | "no" | "off" | "0" | "false" | "f" => Some(false),
        _ => None,
    }
}
