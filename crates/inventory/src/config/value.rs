//! Converts the text of a setting to its type.

use std::path::Path;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::Value as Json;

use super::settings::{Kind, SettingSpec};
use super::{Assignment, Config};

/// The prefixes of a plugin's name that select the same behaviour. Mitogen only speeds up Ansible.
const PLUGIN_PREFIXES: [&str; 6] = [
    "ansible.builtin.",
    "ansible.legacy.",
    "community.general.",
    "community.docker.",
    "containers.podman.",
    "mitogen_",
];

/// The setting that the default search paths start with.
const HOME_SETTING: &str = "ANSIBLE_HOME";

impl Config {
    /// Returns the value that `assignment` gives `setting`, or a description of the valid values.
    pub(super) fn convert(
        &self,
        setting: &SettingSpec,
        assignment: &Assignment<'_>,
    ) -> Result<Json, &'static str> {
        let is_list_or_text = matches!(setting.kind, Kind::Text | Kind::List | Kind::Paths(_));
        if assignment.text.trim().is_empty() && !is_list_or_text {
            return Ok(self.default_value(setting));
        }
        // Paths in the file are relative to it.
        let directory = assignment.position.and(self.file()).and_then(Path::parent);
        self.convert_text(setting.kind, assignment.text, directory.unwrap_or(Path::new("")))
    }

    pub(super) fn default_value(&self, setting: &SettingSpec) -> Json {
        if setting.default.is_empty() && !matches!(setting.kind, Kind::List | Kind::Paths(_)) {
            return Json::Null;
        }
        let default = match setting.default.strip_prefix("$ANSIBLE_HOME") {
            Some(rest) => self.text(HOME_SETTING).unwrap_or_default() + rest,
            None => setting.default.to_owned(),
        };
        self.convert_text(setting.kind, &default, Path::new("")).unwrap_or_default()
    }

    fn convert_text(&self, kind: Kind, text: &str, directory: &Path) -> Result<Json, &'static str> {
        let items = |separator| text.split(separator).map(str::trim).filter(|it| !it.is_empty());
        let path = |path: &str| directory.join(self.expand(path)).display().to_string();
        let word = text.trim();
        Ok(match kind {
            Kind::Bool => match word.to_ascii_lowercase().as_str() {
                "true" | "t" | "yes" | "y" | "on" | "1" => true.into(),
                "false" | "f" | "no" | "n" | "off" | "0" => false.into(),
                _ => return Err("`true` or `false`"),
            },
            Kind::Integer => word.parse::<u32>().map_err(|_| "a whole number")?.into(),
            Kind::Text => text.into(),
            Kind::Plugin => {
                PLUGIN_PREFIXES.iter().find_map(|it| word.strip_prefix(it)).unwrap_or(word).into()
            }
            Kind::List => items(',').map(unquote).collect(),
            Kind::Path => path(word).into(),
            Kind::Paths(separator) => items(separator).map(path).collect(),
        })
    }

    /// Expands `~`, environment variables and `{{CWD}}` in a path.
    pub fn expand(&self, path: &str) -> String {
        static VARIABLE: LazyLock<Option<Regex>> =
            LazyLock::new(|| Regex::new(r"\$(\w+)|\$\{(\w+)\}").ok());
        let mut path = match path.strip_prefix('~') {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                self.environment.get("HOME").map_or("~", String::as_str).to_owned() + rest
            }
            _ => path.to_owned(),
        };
        if path.contains("{{CWD}}") {
            let current = std::env::current_dir().unwrap_or_default();
            path = path.replace("{{CWD}}", &current.to_string_lossy());
        }
        let value = |captures: &Captures<'_>| {
            let (whole, [name]) = captures.extract();
            self.environment.get(name).map_or(whole, String::as_str).to_owned()
        };
        match path.contains('$').then(|| VARIABLE.as_ref()).flatten() {
            Some(variable) => variable.replace_all(&path, value).into_owned(),
            None => path,
        }
    }
}

/// Removes one pair of quotes around `text`.
pub(super) fn unquote(text: &str) -> &str {
    let inner = |quote| text.strip_circumfix(quote, quote);
    ['"', '\''].into_iter().find_map(inner).unwrap_or(text)
}
