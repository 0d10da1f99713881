//! K3s as it is installed on a host, by whomever: which service runs it, and with which settings.
//!
//! Everything is read from the files that K3s and the service manager read. Pure: [`Files`] gives
//! their texts.

mod command;
mod environment;
mod expand;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::super::layout::Role;
use command::Command;

pub use command::without_flags;
pub use environment::with_variables;
pub use settings::{Settings, as_config, changes, of_arguments};

/// What stands at the top of every file of this program's.
const OWN: &str = "# Written by k3sup-rs";

/// Where systemd looks for units, the first counts (systemd.unit(5)).
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// The files of a host.
pub trait Files {
    /// A file's text; `None` when it is not there or cannot be read.
    fn text(&self, path: &str) -> Option<String>;
    /// The names in a directory, sorted; none when it is not there.
    fn names(&self, directory: &str) -> Vec<String>;
}

/// An installation of K3s.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// It runs a server, not an agent.
    pub is_server: bool,
    /// This program wrote the unit: all files are its own.
    pub is_own: bool,
    /// The service's name: `k3s`, `k3s-agent`, or with a name of its own.
    pub service: String,
    /// The unit, or the init script.
    pub unit_file: String,
    /// The K3s binary.
    pub binary: String,
    /// The configuration file; drop-ins are in the directory with `.d` at its end.
    pub config_file: String,
    /// The file that the installer keeps the environment in, and its text, which has the token.
    pub environment: (String, String),
    /// The file with the command line, and its text.
    pub command: (String, String),
    /// Settings on the command line.
    pub flags: Vec<String>,
    /// All settings in force, but for those that this program's own files give. Secrets are among them.
    pub settings: Settings,
    /// What the node is called.
    pub node_name: String,
    /// The arguments after `server` or `agent`, as the service manager passes them. Secrets may be among them.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// The environment variables that the service's files set. Secrets may be among them.
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
}

/// Without what may be secret.
impl fmt::Debug for Installed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Installed")
            .field("service", &self.service)
            .field("unit_file", &self.unit_file)
            .field("node_name", &self.node_name)
            .field("settings", &self.settings.keys())
            .finish_non_exhaustive()
    }
}

impl Installed {
    /// What it is for.
    pub fn role(&self) -> Role {
        if self.is_server { Role::Server } else { Role::Agent }
    }

    /// The text of a setting, the last one of a list.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name)?.last().map(String::as_str).filter(|text| !text.is_empty())
    }

    /// Whether a switch is on.
    pub fn is_on(&self, name: &str) -> bool {
        self.setting(name) == Some("true")
    }

    /// Where the data is.
    pub fn data_dir(&self) -> Option<&str> {
        self.setting("data-dir")
    }

    /// Returns [`Self::arguments`] without the flags of these names, whichever alias they are given by.
    pub fn arguments_without(&self, names: &[&str]) -> Vec<String> {
        Command::of_words(&self.arguments).words_without(names)
    }
}

/// Every K3s that is installed on a host, those with the usual names first. `root` stands before the
/// paths that are K3s's own defaults: a lab host's directory, else nothing.
pub fn find(files: &dyn Files, root: &str, hostname: &str) -> Vec<Installed> {
    let machine = Machine { files, root, hostname };
    let mut found: Vec<Installed> = machine.units().chain(machine.scripts()).collect();
    found.sort_by_key(|installed| (installed.service.len(), installed.service.clone()));
    found
}

struct Machine<'a> {
    files: &'a dyn Files,
    root: &'a str,
    hostname: &'a str,
}

impl Machine<'_> {
    fn units(&self) -> impl Iterator<Item = Installed> {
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
        units.into_iter().filter_map(move |(service, path)| self.unit(&service, path))
    }

    fn unit(&self, service: &str, path: String) -> Option<Installed> {
        let mut texts = vec![(path.clone(), self.files.text(&path)?)];
        texts.extend(self.drop_ins(service));
        let own = texts.first().is_some_and(|(_, text)| is_own(text));
        // The last file that says something of the command line.
        let gives = |(_, text): &&(String, String)| Command::of_unit(text).is_some();
        let command = texts.iter().rfind(gives)?.clone();
        let mut environment = BTreeMap::new();
        for (_, text) in &texts {
            for at in command::assignments(text, "Environment=") {
                let words = text.get(at).unwrap_or_default();
                environment.extend(Command::of_arguments(words).pairs());
            }
        }
        for (_, text) in &texts {
            for at in command::assignments(text, "EnvironmentFile=") {
                let file = text.get(at).unwrap_or_default().trim().trim_start_matches('-');
                let file = file.replace("%N", service).replace("%p", service);
                environment
                    .extend(self.environment(&file.replace("%n", &format!("{service}.service"))));
            }
        }
        let parsed = Command::of_unit(&command.1)?;
        let unit = format!("{service}.service");
        let specifiers =
            [('n', unit.as_str()), ('N', service), ('p', service), ('H', self.hostname)];
        let arguments = expand::arguments(&parsed.arguments(), &specifiers, &environment);
        let kept_in = format!("{path}.env");
        self.installed(service, path, own, (&command, &parsed), (arguments, environment), kept_in)
    }

    /// Drop-ins of a unit by their names; of two with the same name the first directory's counts.
    fn drop_ins(&self, service: &str) -> impl Iterator<Item = (String, String)> {
        let mut drop_ins: BTreeMap<String, String> = BTreeMap::new();
        for directory in UNIT_DIRS {
            let directory = format!("{}{directory}/{service}.service.d", self.root);
            for name in self.files.names(&directory) {
                if has_ending(&name, &["conf"]) {
                    let path = format!("{directory}/{name}");
                    drop_ins.entry(name).or_insert(path);
                }
            }
        }
        let read = move |path: String| self.files.text(&path).map(|text| (path, text));
        drop_ins.into_values().filter_map(read)
    }

    fn scripts(&self) -> impl Iterator<Item = Installed> {
        let directory = format!("{}/etc/init.d", self.root);
        let names = self.files.names(&directory);
        names.into_iter().filter_map(move |name| {
            let service = service_name(&name).filter(|name| !name.contains('.'))?;
            let path = format!("{directory}/{name}");
            let text = self.files.text(&path)?;
            let own = is_own(&text);
            let kept_in = format!("{}/etc/rancher/k3s/{service}.env", self.root);
            let mut environment = self.environment(&format!("{}/etc/environment", self.root));
            environment.extend(self.environment(&kept_in));
            let command = (path.clone(), text);
            let parsed = Command::of_script(&command.1)?;
            let launch = (parsed.arguments(), environment);
            self.installed(service, path, own, (&command, &parsed), launch, kept_in)
        })
    }

    /// Assignments of a file for the environment, as systemd.exec(5) reads them.
    fn environment(&self, path: &str) -> BTreeMap<String, String> {
        let text = self.files.text(path).unwrap_or_default();
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let lines = lines.map(|line| line.strip_prefix("export ").unwrap_or(line));
        lines.flat_map(|line| Command::of_arguments(line).pairs()).collect()
    }

    fn installed(
        &self,
        service: &str,
        unit_file: String,
        is_own: bool,
        (command, parsed): (&(String, String), &Command<'_>),
        (arguments, environment): (Vec<String>, BTreeMap<String, String>),
        environment_file: String,
    ) -> Option<Installed> {
        let name = parsed.program().rsplit('/').next().unwrap_or_default();
        let is_server = parsed.verb() == "server";
        if !(name == "k3s" || name.starts_with("k3s-")) || !(is_server || parsed.verb() == "agent")
        {
            return None;
        }
        let flags = Command::of_words(&arguments).flags();
        let given = flags.iter().find(|flag| flag.name == "config").map(|flag| flag.value.clone());
        let config_file = environment
            .get("K3S_CONFIG_FILE")
            .cloned()
            .or(given)
            .unwrap_or_else(|| format!("{}/etc/rancher/k3s/config.yaml", self.root));
        let mut settings = self.files_of(&config_file, is_own);
        settings::add_flags(&mut settings, &flags);
        settings::add_environment(&mut settings, &environment);
        let environment_text = self.files.text(&environment_file).unwrap_or_default();
        let mut installed = Installed {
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
        };
        installed.node_name = self.node_name(&installed);
        Some(installed)
    }

    fn files_of(&self, config_file: &str, with_own: bool) -> Settings {
        let drop_ins = format!("{config_file}.d");
        let mut names = self.files.names(&drop_ins);
        names.retain(|name| has_ending(name, &["yaml", "yml"]));
        let mut paths = vec![config_file.to_owned()];
        paths.extend(names.iter().map(|name| format!("{drop_ins}/{name}")));
        let read = |path: String| self.files.text(&path).map(|text| (path, text));
        let mut texts: Vec<(String, String)> = paths.into_iter().filter_map(read).collect();
        // Drop-ins of this program's are what the inventory asked for before.
        texts.retain(|(path, text)| with_own || path == config_file || !self::is_own(text));
        settings::of_files(texts.iter().map(|(path, text)| (path.as_str(), text.as_str())))
    }

    /// As K3s makes it (`pkg/agent/config/config.go`).
    fn node_name(&self, installed: &Installed) -> String {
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

/// A name that K3s's installers give a service: `k3s`, or with more behind a `-`.
fn service_name(name: &str) -> Option<&str> {
    let rest = name.strip_prefix("k3s")?;
    (rest.is_empty() || rest.starts_with(['-', '.'])).then_some(name)
}

/// Whether a file's name ends so, in letters of any size.
fn has_ending(name: &str, endings: &[&str]) -> bool {
    let found = name.rsplit_once('.').map(|(_, ending)| ending.to_ascii_lowercase());
    found.is_some_and(|found| endings.contains(&found.as_str()))
}

fn is_own(text: &str) -> bool {
    text.lines().take(2).any(|line| line.starts_with(OWN))
}
