//! Discovers an existing K3s installation on a host, whoever installed it: its service and its
//! settings.
//!
//! Everything comes from the files that K3s and the service manager read. The module performs no
//! I/O itself; [`Files`] supplies the contents. A file counts as this program's own (`is_own`) if
//! one of its first two lines is the header that k3sup-rs writes.

mod choices;
mod command;
mod environment;
mod expand;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use choices::{AgentToken, ClusterChoices, DERIVED_PREFIX, ServerChoices};
use command::CommandLine;
pub use command::{stray_words, without_flags};
pub use environment::{parse_environment, with_variables};
use serde::{Deserialize, Serialize};
pub use settings::{Settings, as_config, changes, config_from_arguments, is_list};

use super::super::layout::Role;

/// The header of every file that k3sup-rs writes.
const GENERATED_HEADER: &str = "# Written by k3sup-rs";

/// The directories that systemd searches for units, highest priority first (systemd.unit(5)).
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// Read access to the files of a host.
pub trait Files {
    /// Returns a file's contents, or `None` if it is missing or unreadable.
    fn text(&self, path: &str) -> Option<String>;
    /// Returns the sorted names in a directory, or an empty list if it is missing.
    fn names(&self, directory: &str) -> Vec<String>;
}

/// An installation of K3s.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3sInstallation {
    /// Whether the service runs a server rather than an agent.
    pub is_server: bool,
    /// Whether k3sup-rs wrote the unit, and therefore manages all files.
    pub is_own: bool,
    /// The service name: `k3s`, `k3s-agent`, or a custom name.
    pub service: String,
    /// The path of the unit or init script.
    pub unit_file: String,
    /// The K3s binary.
    pub binary: String,
    /// The configuration file. Drop-ins are in the directory with the same name plus `.d`.
    pub config_file: String,
    /// The path and contents of the installer's environment file, which contains the token.
    pub environment: (String, String),
    /// The path and contents of the file that holds the command line.
    pub command: (String, String),
    /// The names of the settings given on the command line.
    pub flags: Vec<String>,
    /// All effective settings, except those from drop-ins written by k3sup-rs. Includes secrets.
    pub settings: Settings,
    /// The node name.
    pub node_name: String,
    /// The arguments after `server` or `agent`, as the service manager passes them. Secrets may be among them.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// The environment variables that the service's files set. Secrets may be among them.
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
    /// The settings that a server keeps if the inventory is silent.
    pub choices: ServerChoices,
}

/// Omits the fields that may contain secrets.
impl fmt::Debug for K3sInstallation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("K3sInstallation")
            .field("service", &self.service)
            .field("unit_file", &self.unit_file)
            .field("node_name", &self.node_name)
            .field("settings", &self.settings.keys())
            .finish_non_exhaustive()
    }
}

impl K3sInstallation {
    /// Returns the node's role.
    pub fn role(&self) -> Role {
        if self.is_server { Role::Server } else { Role::Agent }
    }

    /// Returns the value of a setting, or the last value of a list.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name)?.last().map(String::as_str).filter(|text| !text.is_empty())
    }

    /// Returns whether a boolean setting is enabled.
    pub fn is_on(&self, name: &str) -> bool {
        self.setting(name) == Some("true")
    }

    /// Returns whether the server has a separate token for agents.
    pub fn has_agent_token(&self) -> bool {
        self.setting("agent-token").or(self.setting("agent-token-file")).is_some()
    }

    /// Returns the configured data directory.
    pub fn data_dir(&self) -> Option<&str> {
        self.setting("data-dir")
    }

    /// Returns [`Self::arguments`] without the flags of these names, whichever alias they are given by.
    pub fn arguments_without(&self, names: &[&str]) -> Vec<String> {
        CommandLine::from_words(&self.arguments).words_without(names)
    }
}

/// Finds all K3s installations on a host, those with the default service names first. `root` is
/// prepended to K3s's default paths; it is a lab host's directory, or else empty.
pub fn find(files: &dyn Files, root: &str, hostname: &str) -> Vec<K3sInstallation> {
    let scanner = InstallationScanner { files, root, hostname };
    let mut installations: Vec<K3sInstallation> =
        scanner.scan_units().chain(scanner.scan_init_scripts()).collect();
    installations.sort_by_key(|installed| (installed.service.len(), installed.service.clone()));
    installations
}

struct InstallationScanner<'a> {
    files: &'a dyn Files,
    root: &'a str,
    hostname: &'a str,
}

impl InstallationScanner<'_> {
    fn scan_units(&self) -> impl Iterator<Item = K3sInstallation> {
        let mut units: BTreeMap<String, String> = BTreeMap::new();
        for directory in UNIT_DIRS {
            let directory = format!("{}{directory}", self.root);
            for name in self.files.names(&directory) {
                if let Some(service) = service_name(&name).and_then(|n| n.strip_suffix(".service"))
                {
                    let path = format!("{directory}/{name}");
                    units.entry(service.to_owned()).or_insert(path);
                }
            }
        }
        units.into_iter().filter_map(move |(service, path)| self.scan_unit(&service, path))
    }

    fn scan_unit(&self, service: &str, path: String) -> Option<K3sInstallation> {
        let mut texts = vec![(path.clone(), self.files.text(&path)?)];
        texts.extend(self.drop_ins(service));
        let is_managed = texts.first().is_some_and(|(_, text)| is_own(text));
        // Use the last file that sets the command line.
        let sets_command = |(_, text): &&(String, String)| CommandLine::from_unit(text).is_some();
        let command = texts.iter().rfind(sets_command)?.clone();
        let mut environment = BTreeMap::new();
        for (_, text) in &texts {
            for range in command::assignment_ranges(text, "Environment=") {
                let words = text.get(range).unwrap_or_default();
                environment.extend(CommandLine::from_arguments(words).pairs());
            }
        }
        for (_, text) in &texts {
            for range in command::assignment_ranges(text, "EnvironmentFile=") {
                let file = text.get(range).unwrap_or_default().trim().trim_start_matches('-');
                let file = file.replace("%N", service).replace("%p", service);
                environment.extend(
                    self.read_environment_file(&file.replace("%n", &format!("{service}.service"))),
                );
            }
        }
        let parsed = CommandLine::from_unit(&command.1)?;
        let unit = format!("{service}.service");
        let specifiers =
            [('n', unit.as_str()), ('N', service), ('p', service), ('H', self.hostname)];
        let arguments = expand::arguments(&parsed.arguments(), &specifiers, &environment);
        let environment_file = format!("{path}.env");
        self.build_installation(
            service,
            path,
            is_managed,
            (&command, &parsed),
            (arguments, environment),
            environment_file,
        )
    }

    /// Returns a unit's drop-ins, sorted by name. For duplicate names, the first directory wins.
    fn drop_ins(&self, service: &str) -> impl Iterator<Item = (String, String)> {
        let mut drop_ins: BTreeMap<String, String> = BTreeMap::new();
        for directory in UNIT_DIRS {
            let directory = format!("{}{directory}/{service}.service.d", self.root);
            for name in self.files.names(&directory) {
                if has_extension(&name, &["conf"]) {
                    let path = format!("{directory}/{name}");
                    drop_ins.entry(name).or_insert(path);
                }
            }
        }
        let read = move |path: String| self.files.text(&path).map(|text| (path, text));
        drop_ins.into_values().filter_map(read)
    }

    fn scan_init_scripts(&self) -> impl Iterator<Item = K3sInstallation> {
        let directory = format!("{}/etc/init.d", self.root);
        let names = self.files.names(&directory);
        names.into_iter().filter_map(move |name| {
            let service = service_name(&name).filter(|name| !name.contains('.'))?;
            let path = format!("{directory}/{name}");
            let text = self.files.text(&path)?;
            let is_managed = is_own(&text);
            let environment_file = format!("{}/etc/rancher/k3s/{service}.env", self.root);
            let mut environment =
                self.read_environment_file(&format!("{}/etc/environment", self.root));
            environment.extend(self.read_environment_file(&environment_file));
            let command = (path.clone(), text);
            let parsed = CommandLine::from_script(&command.1)?;
            let launch = (parsed.arguments(), environment);
            self.build_installation(
                service,
                path,
                is_managed,
                (&command, &parsed),
                launch,
                environment_file,
            )
        })
    }

    fn read_environment_file(&self, path: &str) -> BTreeMap<String, String> {
        parse_environment(&self.files.text(path).unwrap_or_default())
    }

    fn build_installation(
        &self,
        service: &str,
        unit_file: String,
        is_own: bool,
        (command, parsed): (&(String, String), &CommandLine<'_>),
        (arguments, environment): (Vec<String>, BTreeMap<String, String>),
        environment_file: String,
    ) -> Option<K3sInstallation> {
        let name = parsed.program().rsplit('/').next().unwrap_or_default();
        let is_server = parsed.subcommand() == "server";
        if !(name == "k3s" || name.starts_with("k3s-"))
            || !(is_server || parsed.subcommand() == "agent")
        {
            return None;
        }
        let flags = CommandLine::from_words(&arguments).flags();
        let config_flag =
            flags.iter().find(|flag| flag.name == "config").map(|flag| flag.value.clone());
        let config_file = environment
            .get("K3S_CONFIG_FILE")
            .cloned()
            .or(config_flag)
            .unwrap_or_else(|| format!("{}/etc/rancher/k3s/config.yaml", self.root));
        let [settings, all_settings] = [is_own, true].map(|include_generated| {
            let mut settings = self.settings_from_files(&config_file, include_generated);
            settings::add_flags(&mut settings, &flags);
            settings::add_environment(&mut settings, &environment);
            settings
        });
        let environment_text = self.files.text(&environment_file).unwrap_or_default();
        let mut installed = K3sInstallation {
            is_server,
            is_own,
            service: service.to_owned(),
            unit_file,
            binary: parsed.program().to_owned(),
            config_file,
            environment: (environment_file, environment_text),
            command: command.clone(),
            flags: flags.into_iter().map(|flag| flag.name).collect(),
            settings,
            node_name: String::new(),
            arguments,
            variables: environment,
            choices: ServerChoices::default(),
        };
        installed.choices = ServerChoices::read(self.files, self.root, &installed, &all_settings);
        installed.node_name = self.node_name(&installed);
        Some(installed)
    }

    fn settings_from_files(&self, config_file: &str, include_generated: bool) -> Settings {
        let drop_ins = format!("{config_file}.d");
        let mut names = self.files.names(&drop_ins);
        names.retain(|name| has_extension(name, &["yaml", "yml"]));
        let mut paths = vec![config_file.to_owned()];
        paths.extend(names.iter().map(|name| format!("{drop_ins}/{name}")));
        let read = |path: String| self.files.text(&path).map(|text| (path, text));
        let mut texts: Vec<(String, String)> = paths.into_iter().filter_map(read).collect();
        // Drop-ins written by k3sup-rs only reflect an earlier inventory.
        texts
            .retain(|(path, text)| include_generated || path == config_file || !self::is_own(text));
        settings::from_files(texts.iter().map(|(path, text)| (path.as_str(), text.as_str())))
    }

    /// Derives the node name as K3s does (`pkg/agent/config/config.go`).
    fn node_name(&self, installed: &K3sInstallation) -> String {
        let name = installed.setting("node-name").unwrap_or(self.hostname).to_lowercase();
        let id = installed.is_on("with-node-id").then(|| {
            self.files.text(&format!("{}/etc/rancher/node/id", self.root)).unwrap_or_default()
        });
        match id.as_deref().map(str::trim) {
            Some(id) if !id.is_empty() => format!("{name}-{id}"),
            _ => name,
        }
    }
}

/// Returns `name` if it is a service name that K3s installers use: `k3s`, optionally with a `-`
/// suffix.
fn service_name(name: &str) -> Option<&str> {
    let rest = name.strip_prefix("k3s")?;
    (rest.is_empty() || rest.starts_with(['-', '.'])).then_some(name)
}

/// Returns whether a file name has one of these extensions, ignoring case.
fn has_extension(name: &str, extensions: &[&str]) -> bool {
    let extension = name.rsplit_once('.').map(|(_, suffix)| suffix.to_ascii_lowercase());
    extension.is_some_and(|extension| extensions.contains(&extension.as_str()))
}

fn is_own(text: &str) -> bool {
    text.lines().take(2).any(|line| line.starts_with(GENERATED_HEADER))
}
