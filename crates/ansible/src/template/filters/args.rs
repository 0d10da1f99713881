//! Arguments of filters, tests and lookups: by place or by name, as Python takes them.

use minijinja::value::{Kwargs, Value, ValueKind};
use minijinja::{Error, ErrorKind};

use super::invalid;

/// What a filter is given besides its input.
pub(in crate::template) struct Args {
    placed: std::vec::IntoIter<Value>,
    named: Kwargs,
}

impl Args {
    pub(in crate::template) fn new(placed: Vec<Value>, named: Kwargs) -> Self {
        Self { placed: placed.into_iter(), named }
    }

    /// The next argument, which is called `name` and may be undefined.
    pub(in crate::template) fn any(&mut self, name: &str) -> Result<Option<Value>, Error> {
        match self.placed.next() {
            Some(value) => Ok(Some(value)),
            None if self.named.has(name) => self.named.get::<Value>(name).map(Some),
            None => Ok(None),
        }
    }

    /// The next argument, which is called `name`.
    pub(in crate::template) fn next(&mut self, name: &str) -> Result<Option<Value>, Error> {
        match self.any(name)? {
            Some(value) if value.is_undefined() => {
                let why = format!("the argument `{name}` is undefined");
                Err(Error::new(ErrorKind::UndefinedError, why))
            }
            value => Ok(value),
        }
    }

    /// An argument that must be there.
    pub(in crate::template) fn need(&mut self, name: &str) -> Result<Value, Error> {
        self.next(name)?.ok_or_else(|| invalid(format!("the argument `{name}` is missing")))
    }

    /// A text that must be there.
    pub(in crate::template) fn need_text(&mut self, name: &str) -> Result<String, Error> {
        super::text_of(&self.need(name)?)
    }

    /// A text; nothing for `none`.
    pub(in crate::template) fn text(&mut self, name: &str) -> Result<Option<String>, Error> {
        let value = self.next(name)?.filter(|value| !value.is_none());
        value.map(|value| super::text_of(&value)).transpose()
    }

    /// Whether something is wanted.
    pub(in crate::template) fn flag(&mut self, name: &str, usual: bool) -> Result<bool, Error> {
        Ok(self.next(name)?.map_or(usual, |value| match value.as_str() {
            Some(text) => is_yes(text),
            None => value.is_true(),
        }))
    }

    /// A whole number; nothing for `none`.
    pub(in crate::template) fn whole(&mut self, name: &str) -> Result<Option<i64>, Error> {
        let Some(value) = self.next(name)?.filter(|value| !value.is_none()) else {
            return Ok(None);
        };
        let number = match value.kind() {
            ValueKind::String => value.as_str().and_then(|text| text.trim().parse().ok()),
            _ => value.as_i64(),
        };
        let wrong = || invalid(format!("the argument `{name}` must be a whole number"));
        number.map(Some).ok_or_else(wrong)
    }

    /// All arguments by place that are left.
    pub(in crate::template) fn rest(&mut self) -> Vec<Value> {
        self.placed.by_ref().collect()
    }

    /// All arguments by name, for who takes any.
    pub(in crate::template) fn all_named(&self) -> Result<Vec<(String, Value)>, Error> {
        let names: Vec<String> = self.named.args().map(str::to_owned).collect();
        names.into_iter().map(|name| Ok((name.clone(), self.named.get::<Value>(&name)?))).collect()
    }

    /// Nothing may be left.
    pub(in crate::template) fn end(&mut self) -> Result<(), Error> {
        if self.placed.next().is_some() {
            return Err(Error::from(ErrorKind::TooManyArguments));
        }
        self.named.assert_all_used()
    }
}

/// Whether a text says yes, as Ansible's `bool` has it.
pub(in crate::template) fn is_yes(text: &str) -> bool {
    matches!(text.to_ascii_lowercase().as_str(), "yes" | "on" | "true" | "1")
}
