//! Reports the settings that are invalid, unknown or not honoured.

use std::collections::BTreeSet;

use k3sup_rs_core::yaml::did_you_mean;
use serde_json::Value as Json;

use super::file::FileEntry;
use super::settings::{SETTINGS, SettingSpec, Treatment, VARIABLE_PREFIX};
use super::{Assignment, Config};

impl Config {
    /// Returns the warnings about the configuration: one for each unknown key, and one that names
    /// all settings without effect.
    ///
    /// # Errors
    /// Returns a message for each invalid line or value, and for each unsupported value that could
    /// change the outcome on hosts.
    pub fn check(&self) -> Result<Vec<String>, Vec<String>> {
        let (mut errors, mut ignored) = (BTreeSet::new(), BTreeSet::new());
        for setting in SETTINGS.iter() {
            let Some(assignment) = self.assignment(setting) else { continue };
            let value = self.convert(setting, &assignment);
            if value == Ok(self.default_value(setting)) {
                continue;
            }
            if setting.treatment == Treatment::Ignored {
                ignored.insert(assignment.name.to_owned());
            } else if let Some(reason) = refusal(setting, value) {
                errors.insert(format!("{} {reason}", subject(&assignment)));
            }
        }
        let mut warnings = self.source_warnings();
        for entry in &self.entries {
            let position = &entry.position;
            if entry.value.is_none() {
                errors.insert(format!("{position}: expected `key = value` or `[section]`"));
            } else if entry.section.is_empty() {
                let key = &entry.key;
                errors.insert(format!("{position}: `{key}` needs a section, such as [defaults]"));
            } else if !known_keys().any(|key| entry.is(key)) {
                match unknown_key_warning(entry) {
                    Some(warning) => warnings.push(format!("{position}: {warning}")),
                    None => _ = ignored.insert(format!("[{}]", entry.section)),
                }
            }
        }
        if !ignored.is_empty() {
            let names = Vec::from_iter(ignored).join(", ");
            warnings.push(format!("these Ansible settings have no effect here: {names}"));
        }
        if errors.is_empty() { Ok(warnings) } else { Err(Vec::from_iter(errors)) }
    }

    /// Returns the warning for a file in the current directory that was passed over.
    pub fn untrusted_file_warning(&self) -> Option<String> {
        self.untrusted_file.as_ref().map(|file| {
            format!(
                "{} is not read, because all users can write to the current directory; to read \
                 it anyway, name it in ANSIBLE_CONFIG",
                file.display()
            )
        })
    }

    /// Returns warnings about files and environment variables that were not read.
    fn source_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.untrusted_file_warning());
        if let Some(named) = self.environment.get("ANSIBLE_CONFIG")
            && !std::path::Path::new(&self.expand(named)).exists()
        {
            warnings.push(format!("ANSIBLE_CONFIG names {named}, which does not exist"));
        }
        let known = || SETTINGS.iter().flat_map(|setting| setting.variables.iter().copied());
        for name in self.environment.keys().filter_map(|name| name.strip_prefix(VARIABLE_PREFIX)) {
            // Users and plugins have variables with this prefix too, so only near misses count.
            let similar = known().filter(|known| known.len().abs_diff(name.len()) <= 1);
            if let Some(meant) = did_you_mean(name, similar).filter(|meant| *meant != name) {
                warnings.push(format!(
                    "unknown variable {VARIABLE_PREFIX}{name} (did you mean \
                     {VARIABLE_PREFIX}{meant}?)"
                ));
            }
        }
        warnings
    }
}

fn known_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    SETTINGS.iter().flat_map(|setting| setting.keys.iter().copied())
}

/// Returns the start of a message about `assignment`.
fn subject(Assignment { name, position, .. }: &Assignment<'_>) -> String {
    position.map_or_else(|| (*name).to_owned(), |position| format!("{position}: `{name}`"))
}

/// Returns why `value`, which is not the default, is refused. It may be a secret, so it is not
/// quoted.
fn refusal(setting: &SettingSpec, value: Result<Json, &str>) -> Option<String> {
    let words: Vec<String> = match value {
        Err(expected) => return Some(format!("must be {expected}")),
        Ok(Json::String(text)) => text.split_whitespace().map(str::to_owned).collect(),
        Ok(items) => serde_json::from_value(items).unwrap_or_default(),
    };
    if !setting.choices.is_empty() {
        let is_supported = words.iter().all(|word| setting.choices.contains(&word.as_str()));
        let choices = setting.choices.join("`, `");
        return (!is_supported).then(|| format!("supports only `{choices}`"));
    }
    match (setting.treatment, setting.default) {
        (Treatment::Fixed, "") => (!words.is_empty()).then(|| "is not supported".to_owned()),
        (Treatment::Fixed, default) => Some(format!("supports only its default, `{default}`")),
        _ => None,
    }
}

/// Returns the warning about a key that is not in the table, or `None` if its section is unlike any
/// known one, and so belongs to a plugin.
fn unknown_key_warning(FileEntry { section, key, .. }: &FileEntry) -> Option<String> {
    let sections = || known_keys().map(|(section, _)| section);
    let meant_section = did_you_mean(&section.to_lowercase(), sections())?;
    if meant_section != section.as_str() {
        return Some(format!(
            "`{key}` is in the unknown section [{section}] (did you mean [{meant_section}]?)"
        ));
    }
    let in_section = known_keys().filter(|(known, _)| *known == meant_section).map(|(_, key)| key);
    let elsewhere = known_keys().find(|(_, known)| *known == key.as_str());
    let hint = match (elsewhere, did_you_mean(key, in_section)) {
        (Some((section, _)), _) => format!(" (it belongs in [{section}])"),
        (None, Some(meant)) => format!(" (did you mean `{meant}`?)"),
        (None, None) => String::new(),
    };
    Some(format!("unknown key `{key}` in [{section}]{hint}"))
}
