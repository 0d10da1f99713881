//! The origin of configuration values, and their precedence: command line, then configuration file,
//! then environment.

use std::collections::BTreeMap;
use std::fmt;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::SourcePosition;

use super::schema::{FLAGS, NodeCommand, NodeFlag, NodeFlagKind};

/// The origin of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigOrigin {
    /// On the command line.
    CommandLine,
    /// In a file.
    File(SourcePosition),
    /// In the environment variable of this name.
    Environment(&'static str),
}

impl fmt::Display for ConfigOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CommandLine => f.write_str("command line"),
            Self::File(position) => position.fmt(f),
            Self::Environment(name) => write!(f, "environment variable {name}"),
        }
    }
}

/// A raw value with its origin. Any value may be a secret, so none is printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedValue {
    /// The text.
    pub text: Secret,
    /// The origin of the value.
    pub origin: ConfigOrigin,
}

/// The values of one or all sources, as an ordered list per flag name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigValues(BTreeMap<&'static str, Vec<SourcedValue>>);

impl ConfigValues {
    /// Returns all values of a flag; empty if it is unset.
    pub fn all(&self, name: &str) -> &[SourcedValue] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the effective value of a single-valued flag, which is the last one.
    pub fn last(&self, name: &str) -> Option<&SourcedValue> {
        self.all(name).last()
    }

    /// Sets all values of a flag. Even an empty list overrides lower-precedence sources.
    pub fn set(&mut self, name: &'static str, values: Vec<SourcedValue>) {
        self.0.insert(name, values);
    }

    /// Adds values to a flag.
    pub fn append(&mut self, name: &'static str, values: Vec<SourcedValue>) {
        self.0.entry(name).or_default().extend(values);
    }

    /// Collects the command-line values. A flag without values is unset rather than an empty list.
    pub fn from_command_line<'a>(
        given: impl IntoIterator<Item = (&'static str, Vec<&'a str>)>,
    ) -> Self {
        let mut values = Self::default();
        for (name, texts) in given {
            if !texts.is_empty() {
                let given = |text: &str| SourcedValue {
                    text: text.into(),
                    origin: ConfigOrigin::CommandLine,
                };
                values.set(name, texts.into_iter().map(given).collect());
            }
        }
        values
    }

    /// Collects the environment values for the flags of `command`. An empty variable counts as
    /// unset.
    pub fn from_environment(command: NodeCommand, read: impl Fn(&str) -> Option<String>) -> Self {
        let mut values = Self::default();
        for flag in FLAGS.iter().filter(|flag| command.has(flag)) {
            if let Some(name) = flag.env
                && let Some(text) = read(name).filter(|text| !text.is_empty())
            {
                let sourced_value =
                    SourcedValue { text: text.into(), origin: ConfigOrigin::Environment(name) };
                values.set(flag.name, vec![sourced_value]);
            }
        }
        values
    }

    /// Layers `self` over `lower`. For each flag, the upper source's values replace the lower ones
    /// entirely, even for lists.
    pub fn with_fallback(mut self, lower: Self) -> Self {
        for (name, values) in lower.0 {
            self.0.entry(name).or_insert(values);
        }
        self
    }
}

/// Splits `text` at commas if `flag` is a comma-separated list.
pub(crate) fn split(flag: &NodeFlag, text: &str) -> Vec<String> {
    match flag.kind {
        NodeFlagKind::List => text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
            .map(str::to_owned)
            .collect(),
        _ => vec![text.to_owned()],
    }
}
