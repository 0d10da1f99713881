//! Reads `ansible.cfg`: a project's role, collection and inventory paths, and its login settings.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use k3sup_rs_ansible::ini::Dialect;
use k3sup_rs_ansible::inventory::HostKeys;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::reach::LoginOptions;
use k3sup_rs_runner::{PlayDefaults, SharedSearchPaths};

/// Ansible's default search path for roles.
const ROLES: &str = "~/.ansible/roles:/usr/share/ansible/roles:/etc/ansible/roles";

/// Ansible's default search path for collections.
const COLLECTIONS: &str = "~/.ansible/collections:/usr/share/ansible/collections";

/// The supported settings of `ansible.cfg` and of Ansible's environment variables.
#[derive(Clone, Debug, Default)]
pub struct AnsibleConfig {
    roles: Vec<String>,
    collections: Vec<String>,
    /// The inventory.
    pub inventory: Option<PathBuf>,
    /// A file with a vault password, or a program that prints one.
    pub vault_password_file: Option<PathBuf>,
    /// The defaults for plays.
    pub plays: PlayDefaults,
    /// The login user for hosts whose inventory sets none.
    pub remote_user: Option<String>,
    /// The private key for hosts whose inventory sets none.
    pub private_key_file: Option<String>,
    host_key_checking: Option<bool>,
}

impl AnsibleConfig {
    /// Loads the file that Ansible would use: `ANSIBLE_CONFIG`, then the one in the current
    /// directory, the home directory, or `/etc/ansible`.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn find() -> Result<Self, Failure> {
        let env_path = std::env::var_os("ANSIBLE_CONFIG").map(PathBuf::from);
        let local_path = PathBuf::from("ansible.cfg");
        let candidates = [
            Some(local_path),
            Some(expand_home("~/.ansible.cfg")),
            Some("/etc/ansible/ansible.cfg".into()),
        ];
        let path = env_path
            .into_iter()
            .chain(candidates.into_iter().flatten())
            .find(|path| path.is_file());
        let text = match &path {
            None => String::new(),
            Some(path) => std::fs::read_to_string(path).map_err(|error| {
                let message = format!("cannot read {}: {error}", path.display());
                Failure::new(ExitCode::BadInput, message)
            })?,
        };
        let directory = path.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
        let mut config = Self::read(&text, directory, |name| std::env::var(name).ok());
        let path = path.and_then(|path| std::path::absolute(path).ok());
        config.plays.config_file = path.map(|path| path.display().to_string());
        Ok(config)
    }

    /// Parses `text`, whose paths are relative to `directory`. Environment variables take
    /// precedence.
    fn read(text: &str, directory: &Path, environment: impl Fn(&str) -> Option<String>) -> Self {
        let settings = settings(text);
        let lookup = |names: &[&str], variable: &str| {
            let is_from_file = names.iter().find_map(|name| settings.get(*name).cloned());
            environment(variable).map(|value| (value, false)).or(is_from_file.map(|it| (it, true)))
        };
        let resolve_path = |path: &str, is_from_file: bool| {
            let path = expand_home(path.trim());
            if is_from_file { directory.join(path) } else { path }
        };
        let paths = |names: &[&str], variable: &str, default_paths: &str| {
            let (text, is_from_file) =
                lookup(names, variable).unwrap_or((default_paths.to_owned(), false));
            let paths = text.split(':').filter(|path| !path.trim().is_empty());
            paths
                .map(|path| resolve_path(path, is_from_file).to_string_lossy().into_owned())
                .collect()
        };
        let text = |name: &str, variable: &str| lookup(&[name], variable).map(|(text, _)| text);
        let inventory = lookup(&["defaults.inventory", "defaults.hostfile"], "ANSIBLE_INVENTORY");
        // Only the first inventory is used; several must be passed with separate -i options.
        let inventory = inventory.and_then(|(text, is_from_file)| {
            text.split(',')
                .find(|path| !path.trim().is_empty())
                .map(|path| resolve_path(path, is_from_file))
        });
        let host_key_checking = text("defaults.host_key_checking", "ANSIBLE_HOST_KEY_CHECKING");
        let is_enabled =
            |name: &str, variable: &str| text(name, variable).is_some_and(|text| is_truthy(&text));
        let vault = lookup(&["defaults.vault_password_file"], "ANSIBLE_VAULT_PASSWORD_FILE");
        let key = lookup(&["defaults.private_key_file"], "ANSIBLE_PRIVATE_KEY_FILE");
        Self {
            roles: paths(&["defaults.roles_path"], "ANSIBLE_ROLES_PATH", ROLES),
            collections: paths(
                &["defaults.collections_path", "defaults.collections_paths"],
                "ANSIBLE_COLLECTIONS_PATH",
                COLLECTIONS,
            ),
            inventory,
            vault_password_file: vault
                .map(|(path, is_from_file)| resolve_path(&path, is_from_file)),
            plays: PlayDefaults {
                becomes: is_enabled("privilege_escalation.become", "ANSIBLE_BECOME"),
                become_user: text("privilege_escalation.become_user", "ANSIBLE_BECOME_USER"),
                force_handlers: is_enabled("defaults.force_handlers", "ANSIBLE_FORCE_HANDLERS"),
                managed: settings.get("defaults.ansible_managed").cloned(),
                ..PlayDefaults::default()
            },
            remote_user: text("defaults.remote_user", "ANSIBLE_REMOTE_USER"),
            private_key_file: key.map(|(path, is_from_file)| {
                resolve_path(&path, is_from_file).to_string_lossy().into_owned()
            }),
            // Host key checking is disabled only by an explicit false value.
            host_key_checking: host_key_checking
                .map(|text| text.trim().is_empty() || is_truthy(&text)),
        }
    }

    /// Returns the search paths for roles and collections, in addition to the playbook's own.
    pub fn shared(&self) -> SharedSearchPaths {
        SharedSearchPaths { roles: self.roles.clone(), collections: self.collections.clone() }
    }

    /// Returns `options` with the configured login settings applied.
    pub fn login(&self, options: LoginOptions) -> LoginOptions {
        LoginOptions {
            user: self.remote_user.clone(),
            private_key_file: self.private_key_file.clone(),
            // Unknown host keys are accepted and recorded unless the user enforces or disables
            // checking.
            host_keys: self.host_key_checking.filter(|checks| !checks).map(|_| HostKeys::Off),
            ..options
        }
    }
}

/// Returns whether a setting is enabled, which is any value that is neither empty nor false.
fn is_truthy(text: &str) -> bool {
    !matches!(text.trim().to_ascii_lowercase().as_str(), "false" | "no" | "off" | "0" | "")
}

/// Parses a file in Ansible's INI format into a map from `section.key` to value.
fn settings(text: &str) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    for section in Dialect::CONFIG.parse(text) {
        let name = section.name.unwrap_or_default();
        for (key, value) in section.entries {
            settings.insert(format!("{name}.{key}"), value);
        }
    }
    settings
}

/// Expands a leading `~/` in `path` to the home directory.
fn expand_home(path: &str) -> PathBuf {
    let rest = path.strip_prefix("~/").zip(std::env::var_os("HOME"));
    rest.map_or_else(|| PathBuf::from(path), |(rest, home)| Path::new(&home).join(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_relative_to_the_file_and_the_environment_wins() {
        let text = "[defaults]
inventory = hosts/all.yml ; the whole site
roles_path = roles:/opt/roles
# remote_user = nobody
remote_user=ops
host_key_checking = False
vault_password_file = .pass
[privilege_escalation]
become = True
[ssh_connection]
remote_user = other
";
        let environment =
            |name: &str| (name == "ANSIBLE_COLLECTIONS_PATH").then(|| "/c:here".to_owned());
        let config = AnsibleConfig::read(text, Path::new("/site"), environment);
        assert_eq!(config.inventory.as_deref(), Some(Path::new("/site/hosts/all.yml")));
        assert_eq!(config.shared().roles, ["/site/roles", "/opt/roles"]);
        assert_eq!(config.shared().collections, ["/c", "here"]);
        assert_eq!(config.vault_password_file.as_deref(), Some(Path::new("/site/.pass")));
        assert!(config.plays.becomes && !config.plays.force_handlers);
        let options = config.login(LoginOptions::default());
        assert_eq!(
            (options.user.as_deref(), options.host_keys),
            (Some("ops"), Some(HostKeys::Off))
        );
    }
}
