//! The options of a lookup, from keyword arguments and from `name=value` words inside a term.

use std::collections::BTreeMap;

use k3sup_rs_core::yaml::did_you_mean;
use minijinja::Error;
use minijinja::value::Value;

use crate::encoding::Encoding;
use crate::filters::{defined, invalid, is_list, items_of, pairs_of, parse_boolean, text_of};
use crate::inline_args;

/// The options of one call. It holds only names that the lookup has, so none is dropped silently.
#[derive(Clone)]
pub(super) struct LookupOptions {
    lookup: &'static str,
    known: &'static [&'static str],
    values: BTreeMap<&'static str, Value>,
}

impl LookupOptions {
    pub(super) fn new(lookup: &'static str, known: &'static [&'static str]) -> Self {
        Self { lookup, known, values: BTreeMap::new() }
    }

    /// Sets an option. Fails if the lookup does not have it.
    pub(super) fn set(&mut self, name: &str, value: Value) -> Result<(), Error> {
        let Some(name) = self.known.iter().find(|known| **known == name) else {
            let hint = match did_you_mean(name, self.known.iter().copied()) {
                Some(suggestion) => format!("did you mean `{suggestion}`?"),
                None if self.known.is_empty() => "it has none".to_owned(),
                None => format!("its options are {}", self.known.join(", ")),
            };
            let lookup = self.lookup;
            return Err(invalid(format!(
                "`{name}` is not a valid option of the `{lookup}` lookup; {hint}"
            )));
        };
        self.values.insert(name, value);
        Ok(())
    }

    /// Sets the options that `term` has as `name=value` words, and returns the rest of it.
    pub(super) fn set_inline(&mut self, term: &str) -> Result<String, Error> {
        if !term.contains('=') {
            return Ok(term.to_owned());
        }
        let inline = inline_args::read(term, false).map_err(|reason| {
            invalid(format!("a term of the `{}` lookup: {reason}", self.lookup))
        })?;
        for (name, value) in inline.args {
            self.set(&name, Value::from(value))?;
        }
        Ok(inline.rest)
    }

    /// Returns an option as it was given, which may be undefined or `none`.
    pub(super) fn raw(&self, name: &str) -> Option<&Value> {
        self.values.get(name)
    }

    /// Returns an option. `none` counts as absent.
    pub(super) fn value(&self, name: &str) -> Result<Option<&Value>, Error> {
        self.raw(name).filter(|value| !value.is_none()).map(defined).transpose()
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<String>, Error> {
        self.value(name)?.map(text_of).transpose()
    }

    pub(super) fn text_or(&self, name: &str, default: &str) -> Result<String, Error> {
        Ok(self.text(name)?.unwrap_or_else(|| default.to_owned()))
    }

    /// Returns an option that `parse` reads from its text. `expected` describes a valid value.
    pub(super) fn parsed<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let lookup = self.lookup;
        let wrong =
            || invalid(format!("the option `{name}` of the `{lookup}` lookup must be {expected}"));
        self.text(name)?.map(|text| parse(text.trim()).ok_or_else(wrong)).transpose()
    }

    pub(super) fn flag(&self, name: &str, default: bool) -> Result<bool, Error> {
        Ok(self.parsed(name, "a boolean", parse_boolean)?.unwrap_or(default))
    }

    /// Returns an integer. A division such as `6 / 2` yields a float, which is accepted if whole.
    pub(super) fn integer(&self, name: &str) -> Result<Option<i64>, Error> {
        self.parsed(name, "an integer", |text| text.trim_suffix(".0").parse().ok())
    }

    /// Returns one of `choices`, by default the first.
    pub(super) fn choice(
        &self,
        name: &str,
        choices: &[&'static str],
    ) -> Result<&'static str, Error> {
        let expected = format!("one of {}", choices.join(", "));
        let chosen = self.parsed(name, &expected, |text| choices.iter().find(|it| **it == text))?;
        Ok(chosen.or(choices.first()).copied().unwrap_or_default())
    }

    /// Returns the strings of a list, or the parts of a string between `separators`.
    pub(super) fn list(&self, name: &str, separators: &[char]) -> Result<Vec<String>, Error> {
        self.value(name)?.map_or(Ok(Vec::new()), |value| split_list(value, separators))
    }

    pub(super) fn pairs(&self, name: &str) -> Result<Vec<(Value, Value)>, Error> {
        self.value(name)?.map_or(Ok(Vec::new()), pairs_of)
    }

    pub(super) fn encoding(&self) -> Result<Encoding, Error> {
        Encoding::from_name(&self.text_or("encoding", "utf-8")?).map_err(invalid)
    }
}

/// Returns the strings of a nested list or a single string, split at `separators`.
pub(super) fn split_list(value: &Value, separators: &[char]) -> Result<Vec<String>, Error> {
    if is_list(value) {
        let lists = items_of(value)?.into_iter().map(|item| split_list(&item, separators));
        return Ok(lists.collect::<Result<Vec<_>, _>>()?.concat());
    }
    let text = text_of(value)?;
    Ok(text
        .split(separators)
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect())
}
