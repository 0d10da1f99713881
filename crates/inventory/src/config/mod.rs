//! Ansible's configuration: `ansible.cfg` and the `ANSIBLE_*` environment variables.
//!
//! `settings.txt` lists every setting with its keys, variables, type and default, and says whether
//! it is honoured. [`Config`] holds the values, and [`Config::check`] reports those that are not.

mod check;
mod file;
mod settings;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition};
use serde_json::Value as Json;

use self::file::FileEntry;
use self::settings::{SETTINGS, SettingSpec, Treatment, VARIABLE_PREFIX};

/// The values of Ansible's settings, by their names in `ansible-config list`. An option of a plugin
/// is named `PLUGIN.OPTION`, such as `ssh.timeout`. The default value has nothing set.
#[derive(Clone, Default)]
pub struct Config {
    file: Option<PathBuf>,
    entries: Vec<FileEntry>,
    environment: BTreeMap<String, String>,
    /// A file that was not read, because other users can replace it.
    untrusted_file: Option<PathBuf>,
}

/// Shows no values, because some are passwords.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("file", &self.file).finish_non_exhaustive()
    }
}

/// The text that the user gave a setting.
struct Assignment<'a> {
    /// The key or variable, as written.
    name: &'a str,
    text: &'a str,
    /// The position in the file, or `None` for a variable.
    position: Option<&'a SourcePosition>,
}

impl Config {
    /// Reads the environment and the file that Ansible would use: `ANSIBLE_CONFIG`, then the one in
    /// the current directory, the home directory, or `/etc/ansible`.
    ///
    /// # Errors
    /// Fails if the file cannot be read. Invalid values are reported by [`Self::check`].
    pub fn load() -> Result<Self, SourceDiagnostic> {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let environment = variables.collect();
        let (file, untrusted_file) = file::find(&environment);
        let text = file.as_deref().map(file::read).transpose()?.unwrap_or_default();
        Ok(Self { untrusted_file, ..Self::parse(file, &text, environment) })
    }

    /// Parses `text`, the content of `file`. The variables of `environment` take precedence.
    pub fn parse(file: Option<PathBuf>, text: &str, environment: BTreeMap<String, String>) -> Self {
        let name = file.as_deref().unwrap_or(Path::new("")).display().to_string();
        Self { entries: file::parse(&name, text), file, environment, untrusted_file: None }
    }

    /// Returns the sections and keys of `ansible.cfg` that are honoured.
    pub fn honoured_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
        let used = SETTINGS.iter().filter(|setting| setting.treatment == Treatment::Used);
        used.flat_map(|setting| setting.keys.iter().copied())
    }

    /// Returns the path of the file that was read.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Returns the value of the setting `name`, which is its default unless it is set to a valid
    /// value, or `None` if there is no such setting.
    pub fn value(&self, name: &str) -> Option<Json> {
        let setting = settings::find(name)?;
        let assigned = self.assignment(setting).and_then(|it| self.convert(setting, &it).ok());
        Some(assigned.unwrap_or_else(|| self.default_value(setting)))
    }

    /// Returns where the value of `name` comes from: `default`, `env: VARIABLE`, or the file.
    pub fn origin(&self, name: &str) -> Option<String> {
        Some(match self.assignment(settings::find(name)?) {
            None => "default".to_owned(),
            Some(Assignment { name, position: None, .. }) => format!("env: {name}"),
            Some(_) => std::path::absolute(self.file()?).ok()?.display().to_string(),
        })
    }

    /// Returns the key or variable with which the user set `name`, or `None` if it is not set.
    pub fn set_by(&self, name: &str) -> Option<&str> {
        self.assignment(settings::find(name)?).map(|assignment| assignment.name)
    }

    /// Returns whether the boolean setting `name` is enabled.
    pub fn flag(&self, name: &str) -> bool {
        self.value(name) == Some(Json::Bool(true))
    }

    /// Returns the text or path of the setting `name`, unless it has none.
    pub fn text(&self, name: &str) -> Option<String> {
        self.value(name)?.as_str().map(str::to_owned)
    }

    /// Returns the number of the setting `name`, unless it has none.
    pub fn integer(&self, name: &str) -> Option<i64> {
        self.value(name)?.as_i64()
    }

    /// Returns the items of the setting `name`, which is a list or a search path.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.value(name).and_then(|items| serde_json::from_value(items).ok()).unwrap_or_default()
    }

    fn assignment(&self, setting: &SettingSpec) -> Option<Assignment<'_>> {
        let from_variable = setting.variables.iter().rev().find_map(|suffix| {
            let variable = format!("{VARIABLE_PREFIX}{suffix}");
            let (name, text) = self.environment.get_key_value(&variable)?;
            Some(Assignment { name, text, position: None })
        });
        let from_file = || {
            setting.keys.iter().rev().find_map(|key| {
                let entry = self.entries.iter().rfind(|entry| entry.is(*key))?;
                let text = value::unquote(entry.value.as_deref()?);
                Some(Assignment { name: &entry.key, text, position: Some(&entry.position) })
            })
        };
        from_variable.or_else(from_file)
    }
}
