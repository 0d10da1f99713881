//! Collects flag values. As in etcd, the command line overrides the environment, and a
//! configuration file replaces both. The only I/O is reading that file.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::{Node, Value};

use super::flags::{EtcdFlag, EtcdFlagKind, EtcdFlagSupport, FLAGS, find};

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagOrigin {
    /// The command line.
    Line,
    /// This environment variable.
    Variable(String),
    /// This position in a file.
    File(String),
}

/// A value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedFlagValue {
    /// The value.
    pub text: String,
    /// The source of the value.
    pub origin: FlagOrigin,
}

/// The values that were set, by flag.
#[derive(Clone, Debug, Default)]
pub struct FlagValues {
    values: BTreeMap<&'static str, SourcedFlagValue>,
    /// Warnings for the user who started the member.
    pub warnings: Vec<String>,
}

impl FlagValues {
    /// Returns the value of a flag, or etcd's default if it is unset.
    pub fn text(&self, name: &str) -> &str {
        let default = || find(name).map_or("", |flag| flag.default);
        self.values.get(name).map_or_else(default, |value| value.text.as_str())
    }

    /// Returns whether the flag was set.
    pub fn is_given(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Creates an error about a flag's value, including its source.
    pub fn invalid_value(&self, name: &str, reason: impl fmt::Display) -> Failure {
        let location = match self.values.get(name).map(|value| &value.origin) {
            Some(FlagOrigin::Variable(variable)) => format!("{variable}: "),
            Some(FlagOrigin::File(location)) => format!("{location}: "),
            _ => String::new(),
        };
        Failure::new(ExitCode::BadInput, format!("{location}--{name}: {reason}"))
    }

    /// Returns a boolean flag.
    ///
    /// # Errors
    /// Fails if the value is not a boolean.
    pub fn flag(&self, name: &str) -> Result<bool, Failure> {
        parse_bool(self.text(name)).ok_or_else(|| {
            self.invalid_value(name, format!("`{}` is not a boolean", self.text(name)))
        })
    }

    /// Returns a numeric flag.
    ///
    /// # Errors
    /// Fails if the value is not a number.
    pub fn number(&self, name: &str) -> Result<u64, Failure> {
        let text = self.text(name);
        text.parse().map_err(|_| self.invalid_value(name, format!("`{text}` is not a number")))
    }

    /// Returns the items of a comma-separated flag.
    pub fn list(&self, name: &str) -> Vec<String> {
        let parts = self.text(name).split(',').map(str::trim);
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// Returns a path flag, or `None` if it is empty.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from)
    }

    fn put(&mut self, flag: &'static EtcdFlag, text: String, origin: FlagOrigin) {
        self.values.insert(flag.name, SourcedFlagValue { text, origin });
    }

    /// Rejects unsupported (`Refused`) flags, and warns about ignored (`Idle`) ones, unless they
    /// have their default value.
    fn check_support(mut self) -> Result<Self, Failure> {
        for (name, value) in &self.values {
            let Some(flag) = find(name) else { continue };
            let is_default = value.text == flag.default
                || parse_bool(&value.text)
                    .is_some_and(|value| parse_bool(flag.default) == Some(value));
            match flag.used {
                EtcdFlagSupport::Refused if !is_default && !value.text.is_empty() => {
                    let reason = format!("`{}` is not supported. {}", value.text, flag.help);
                    return Err(self.invalid_value(name, reason));
                }
                EtcdFlagSupport::Idle if !is_default => {
                    self.warnings.push(format!("--{name} has no effect: {}", flag.help));
                }
                _ => {}
            }
        }
        Ok(self)
    }
}

/// Parses a boolean as Go does.
fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Collects all values. `variables` is the environment.
///
/// # Errors
/// Fails on an unknown or unsupported flag, a flag without its value, or an unreadable or invalid
/// file.
pub fn gather(
    arguments: &[String],
    variables: impl Iterator<Item = (String, String)>,
) -> Result<FlagValues, Failure> {
    let command_line_values = command_line(arguments)?;
    let variables: BTreeMap<String, String> =
        variables.filter(|(name, _)| name.starts_with("ETCD_")).collect();
    let file = command_line_values.path("config-file").or_else(|| {
        variables.get("ETCD_CONFIG_FILE").filter(|path| !path.is_empty()).map(PathBuf::from)
    });
    if let Some(file) = file {
        return from_file(&file)?.check_support();
    }
    let mut values = FlagValues::default();
    for (variable, text) in variables {
        let flag = FLAGS.iter().find(|flag| flag.variable() == variable);
        let experimental_alias = || {
            let plain = variable.replacen("ETCD_EXPERIMENTAL_", "ETCD_", 1);
            FLAGS.iter().find(move |flag| flag.variable() == plain)
        };
        match flag.or_else(experimental_alias) {
            Some(flag) => values.put(flag, text, FlagOrigin::Variable(variable)),
            None => values.warnings.push(format!("unrecognized environment variable {variable}")),
        }
    }
    values.values.extend(command_line_values.values);
    values.warnings.extend(command_line_values.warnings);
    values.check_support()
}

/// Parses flags as Go does: with one dash or two, as `--flag value` or `--flag=value`.
fn command_line(arguments: &[String]) -> Result<FlagValues, Failure> {
    let mut values = FlagValues::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let bare = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
        let Some(bare) = bare.filter(|bare| !bare.is_empty()) else {
            let message = format!("'{argument}' is not a valid flag");
            return Err(Failure::new(ExitCode::BadInput, message));
        };
        let (name, value) = match bare.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (bare, None),
        };
        let Some(flag) = find(name) else {
            if name.starts_with("experimental-") {
                values.warnings.push(format!("--{name} is not known and has no effect"));
                if value.is_none()
                    && rest.as_slice().first().is_some_and(|next| !next.starts_with('-'))
                {
                    rest.next();
                }
                continue;
            }
            return Err(unknown_flag(name));
        };
        let text = match (value, flag.kind) {
            (Some(value), _) => value,
            (None, EtcdFlagKind::Bool) => "true".to_owned(),
            (None, EtcdFlagKind::Text | EtcdFlagKind::List) => {
                rest.next().cloned().ok_or_else(|| {
                    Failure::new(ExitCode::BadInput, format!("flag needs an argument: -{name}"))
                })?
            }
        };
        values.put(flag, text, FlagOrigin::Line);
    }
    Ok(values)
}

fn unknown_flag(name: &str) -> Failure {
    let message = format!("flag provided but not defined: -{name}");
    let failure = Failure::new(ExitCode::BadInput, message);
    match yaml::did_you_mean(name, FLAGS.iter().map(|flag| flag.name)) {
        Some(suggestion) => failure.hint(format!("did you mean --{suggestion}?")),
        None => failure,
    }
}

/// The security sections of a configuration file, with the flag prefix of their keys.
const SECTIONS: [(&str, &str); 2] =
    [("client-transport-security", ""), ("peer-transport-security", "peer-")];

/// Flags whose value in a file is nanoseconds when it is a number.
const DURATIONS: [&str; 4] = [
    "grpc-keepalive-min-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-timeout",
    "watch-progress-notify-interval",
];

fn from_file(path: &Path) -> Result<FlagValues, Failure> {
    let bad_input = |message: String| Failure::new(ExitCode::BadInput, message);
    let bytes =
        std::fs::read(path).map_err(|error| bad_input(format!("{}: {error}", path.display())))?;
    let document = yaml::parse_bytes(&path.display().to_string(), &bytes)
        .map_err(|diagnostics| bad_input(yaml::report(&diagnostics)))?;
    let to_failure = |diagnostic: yaml::SourceDiagnostic| bad_input(yaml::report(&[diagnostic]));
    let mut values = FlagValues::default();
    for entry in document.root().expect_map("the configuration").map_err(to_failure)? {
        if let Some((_, prefix)) = SECTIONS.iter().find(|(section, _)| *section == &*entry.key) {
            for inner in entry.value.expect_map(&entry.key).map_err(to_failure)? {
                let name = match (&*inner.key, *prefix) {
                    // These keys have different names in etcd's file than on its command line.
                    ("client-cert-auth", "peer-") => "peer-client-cert-auth".to_owned(),
                    ("allowed-cn", "peer-") => "peer-cert-allowed-cn".to_owned(),
                    ("allowed-hostname", "") => "client-cert-allowed-hostname".to_owned(),
                    ("allowed-hostname", "peer-") => "peer-cert-allowed-hostname".to_owned(),
                    (key, prefix) => format!("{prefix}{key}"),
                };
                set_from_file(&mut values, &name, &inner.value).map_err(to_failure)?;
            }
            continue;
        }
        set_from_file(&mut values, &entry.key, &entry.value).map_err(to_failure)?;
    }
    Ok(values)
}

fn set_from_file(
    values: &mut FlagValues,
    name: &str,
    node: &Node,
) -> Result<(), yaml::SourceDiagnostic> {
    let Some(flag) = find(name) else {
        let suggestion = yaml::did_you_mean(name, FLAGS.iter().map(|flag| flag.name));
        let hint = suggestion
            .map_or_else(String::new, |suggestion| format!("; did you mean `{suggestion}`?"));
        let warning = format!("{}: unknown key `{name}` has no effect{hint}", node.mark);
        values.warnings.push(warning);
        return Ok(());
    };
    let text = match &node.value {
        Value::Null => return Ok(()),
        Value::String(text) => text.clone(),
        Value::Bool(value) => value.to_string(),
        Value::Int(value) if DURATIONS.contains(&flag.name) => format!("{value}ns"),
        Value::Int(value) => value.to_string(),
        Value::Float(value) => value.to_string(),
        Value::Seq(items) if flag.kind == EtcdFlagKind::List => {
            let texts = items.iter().map(|item| {
                item.as_str()
                    .ok_or_else(|| item.finding(format!("`{name}` must be a list of strings")))
            });
            texts.collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Value::Seq(_) | Value::Map(_) => {
            return Err(
                node.finding(format!("`{name}` must be a single value, found {}", node.kind()))
            );
        }
    };
    values.put(flag, text, FlagOrigin::File(node.mark.to_string()));
    Ok(())
}
