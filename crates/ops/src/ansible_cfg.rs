//! Turns Ansible's configuration into the options of a run: search paths, defaults for plays, and
//! login settings.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::config::Config;
use k3sup_rs_inventory::{HostKeys, resolve_connection};
use k3sup_rs_runner::reach::LoginOptions;
use k3sup_rs_runner::{PlayDefaults, SharedSearchPaths};
use k3sup_rs_template::{Var, Vars};

use crate::failures::bad_input;
use crate::inventory_source;

/// The settings that give connection variables their defaults. Of a variable's aliases, this is the
/// one with the lowest precedence, so that the inventory overrides it under any name.
const CONNECTION_SETTINGS: [(&str, &str); 6] = [
    ("sh.remote_tmp", "ansible_remote_tmp"),
    ("ssh.port", "ansible_port"),
    ("ssh.timeout", "ansible_timeout"),
    ("ssh.ssh_args", "ansible_ssh_args"),
    ("ssh.ssh_common_args", "ansible_ssh_common_args"),
    ("ssh.ssh_extra_args", "ansible_ssh_extra_args"),
];

/// The other settings that affect how hosts are found and reached.
const ACCESS_SETTINGS: [&str; 15] = [
    "ssh.remote_user",
    "ssh.private_key_file",
    "ssh.host_key_checking",
    "sudo.become_pass",
    "BECOME_PASSWORD_FILE",
    "CONNECTION_PASSWORD_FILE",
    "DEFAULT_ASK_PASS",
    "DEFAULT_BECOME_ASK_PASS",
    "DEFAULT_BECOME_EXE",
    "DEFAULT_BECOME_FLAGS",
    "DEFAULT_BECOME_METHOD",
    "DEFAULT_TRANSPORT",
    "DEFAULT_VAULT_IDENTITY_LIST",
    "INVENTORY_IGNORE_EXTS",
    "INVENTORY_IGNORE_PATTERNS",
];

/// The settings of `ansible.cfg` and of Ansible's environment variables.
#[derive(Clone, Debug, Default)]
pub struct AnsibleConfig {
    search_paths: SharedSearchPaths,
    /// The first of the [inventories](Self::inventories).
    pub inventory: Option<PathBuf>,
    /// A file with a vault password, or a program that prints one.
    pub vault_password_file: Option<PathBuf>,
    /// The defaults for plays.
    pub plays: PlayDefaults,
    /// The login user for hosts whose inventory sets none.
    pub remote_user: Option<String>,
    /// The private key for hosts whose inventory sets none.
    pub private_key_file: Option<String>,
    /// The login password for hosts whose inventory sets none.
    pub password: Option<Secret>,
    /// The privilege escalation password for hosts whose inventory sets none.
    pub become_password: Option<Secret>,
    connection_vars: BTreeMap<String, Var>,
}

/// Returns the sections and keys of `ansible.cfg` that are honoured.
pub fn honoured_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    Config::honoured_keys()
}

impl AnsibleConfig {
    /// Loads the file that Ansible would use: `ANSIBLE_CONFIG`, then the one in the current
    /// directory, the home directory, or `/etc/ansible`.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn find() -> Result<Self, Failure> {
        Config::load().map(Self::new).map_err(|error| inventory_source::failure(&[error]))
    }

    fn new(config: Config) -> Self {
        let given = |name: &str| config.set_by(name).and_then(|_| config.value(name));
        let given_text = |name: &str| config.set_by(name).and_then(|_| config.text(name));
        let connection_vars = CONNECTION_SETTINGS
            .iter()
            .filter_map(|(name, var)| Some(((*var).to_owned(), Var::Plain(given(name)?))))
            .collect();
        let file = config.file().and_then(|path| std::path::absolute(path).ok());
        let mut this = Self {
            search_paths: SharedSearchPaths {
                roles: config.list("DEFAULT_ROLES_PATH"),
                collections: config.list("COLLECTIONS_PATHS"),
                modules: config.list("DEFAULT_MODULE_PATH"),
            },
            inventory: None,
            vault_password_file: config.text("DEFAULT_VAULT_PASSWORD_FILE").map(PathBuf::from),
            remote_user: config.text("ssh.remote_user").filter(|user| !user.is_empty()),
            private_key_file: config.text("ssh.private_key_file"),
            password: None,
            become_password: config.text("sudo.become_pass").map(Secret::new),
            connection_vars,
            plays: PlayDefaults {
                becomes: config.flag("DEFAULT_BECOME"),
                become_user: given_text("sudo.become_user"),
                become_method: given_text("DEFAULT_BECOME_METHOD"),
                force_handlers: config.flag("DEFAULT_FORCE_HANDLERS"),
                connection: given_text("DEFAULT_TRANSPORT")
                    .filter(|name| !matches!(name.as_str(), "ssh" | "smart" | "paramiko")),
                managed: given_text("DEFAULT_MANAGED_STR"),
                config_file: file.map(|path| path.display().to_string()),
                config: Arc::new(config),
                ..PlayDefaults::default()
            },
        };
        this.inventory = this.inventories().into_iter().next();
        this
    }

    /// Returns the configured inventories.
    pub fn inventories(&self) -> Vec<PathBuf> {
        let (config, name) = (&self.plays.config, "DEFAULT_HOST_LIST");
        let paths = config.set_by(name).map_or_default(|_| config.list(name));
        paths.into_iter().map(PathBuf::from).collect()
    }

    /// Returns the keys and variables with which the user changes how hosts are found and reached.
    pub fn access_settings(&self) -> Vec<&str> {
        let (config, defaults) = (&self.plays.config, Config::default());
        let names = CONNECTION_SETTINGS.map(|(name, _)| name).into_iter().chain(ACCESS_SETTINGS);
        let changed = names.filter(|name| config.value(name) != defaults.value(name));
        changed.filter_map(|name| config.set_by(name)).collect()
    }

    /// Gives the connection variable `name` a value for hosts that do not set it.
    pub fn set_connection_default(&mut self, name: &str, value: String) {
        self.connection_vars.insert(name.to_owned(), Var::Plain(value.into()));
    }

    /// Searches `directories` for modules before the configured ones.
    pub fn prepend_module_paths(&mut self, directories: impl Iterator<Item = String>) {
        self.search_paths.modules.splice(..0, directories);
    }

    /// Validates the settings, and returns warnings about those that have no effect.
    ///
    /// # Errors
    /// Fails if a value is invalid, or is unsupported and could change the outcome on hosts.
    pub fn check(&self) -> Result<Vec<String>, Failure> {
        let warnings = self.plays.config.check().map_err(|errors| {
            bad_input(errors.join("\n")).hint(
                "change or remove the setting, or name another file in ANSIBLE_CONFIG; see \
                 docs/reference/ansible-cfg.md",
            )
        })?;
        resolve_connection("localhost", &Vars::new().with(self.connection_vars.clone())).map_err(
            |reason| {
                bad_input(format!("invalid default for {reason}"))
                    .hint("it comes from an option, ansible.cfg or an ANSIBLE_* variable")
            },
        )?;
        Ok(warnings)
    }

    /// Returns the search paths for roles, collections and modules, in addition to the playbook's
    /// own.
    pub fn shared(&self) -> SharedSearchPaths {
        self.search_paths.clone()
    }

    /// Returns `options` with the configured login settings applied.
    pub fn login(&self, options: LoginOptions) -> LoginOptions {
        let checks_host_keys = self.plays.config.flag("ssh.host_key_checking");
        LoginOptions {
            user: self.remote_user.clone(),
            private_key_file: self.private_key_file.clone(),
            // Otherwise, unknown host keys are accepted and recorded.
            host_keys: (!checks_host_keys).then_some(HostKeys::Off),
            password: options.password.or_else(|| self.password.clone()),
            become_password: options.become_password.or_else(|| self.become_password.clone()),
            connection_vars: self.connection_vars.clone(),
            ..options
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use k3sup_rs_inventory::Connection;

    use super::*;

    fn config(text: &str, environment: &[(&str, &str)]) -> AnsibleConfig {
        let environment = environment.iter().map(|&(name, value)| (name.into(), value.into()));
        let file = Some("/site/ansible.cfg".into());
        AnsibleConfig::new(Config::parse(file, text, environment.collect()))
    }

    #[test]
    fn the_temporary_directory_is_a_default_for_the_inventory() {
        let config = config("[defaults]\nremote_tmp = /opt/run", &[]);
        assert!(format!("{:?}", config.connection_vars["ansible_remote_tmp"]).contains("/opt/run"));
    }

    #[test]
    fn paths_are_relative_to_the_file_and_the_environment_wins() {
        let text = "[defaults]
inventory = hosts/all.yml ; the whole site
roles_path = roles:/opt/roles
collections_path = ignored
# remote_user = nobody
remote_user=ops
private_key_file = key
host_key_checking = False
vault_password_file = .pass
[privilege_escalation]
become = True
become_user = app
become_method = community.general.doas
[ssh_connection]
remote_user = other
";
        let config = config(text, &[("ANSIBLE_COLLECTIONS_PATH", "/c:here")]);
        assert_eq!(config.inventory.as_deref(), Some(Path::new("/site/hosts/all.yml")));
        assert_eq!(config.shared().roles, ["/site/roles", "/opt/roles"]);
        assert_eq!(config.shared().collections, ["/c", "here"]);
        assert_eq!(config.vault_password_file.as_deref(), Some(Path::new("/site/.pass")));
        assert!(config.plays.becomes && !config.plays.force_handlers);
        assert_eq!(config.plays.become_user.as_deref(), Some("app"));
        assert_eq!(config.plays.become_method.as_deref(), Some("doas"));
        let options = config.login(LoginOptions::default());
        assert_eq!(options.private_key_file.as_deref(), Some("/site/key"));
        assert_eq!(
            (options.user.as_deref(), options.host_keys),
            (Some("ops"), Some(HostKeys::Off))
        );
    }

    #[test]
    fn former_keys_and_keys_of_plugins_are_read() {
        let text = "[defaults]
hostfile = hosts
collections_paths = collections
timeout = 7
[ssh_connection]
host_key_checking = no
ssh_extra_args = -4
[sudo_become_plugin]
user = app
password = secret
";
        let config = config(text, &[]);
        assert_eq!(config.inventories(), [Path::new("/site/hosts")]);
        assert_eq!(config.shared().collections, ["/site/collections"]);
        assert_eq!(config.plays.become_user.as_deref(), Some("app"));
        assert!(!format!("{config:?}").contains("secret"));
        let options = config.login(LoginOptions::default());
        assert_eq!(options.host_keys, Some(HostKeys::Off));
        assert_eq!(options.become_password.unwrap().expose(), "secret");
        let vars = Vars::new().with(options.connection_vars);
        let Connection::Ssh(ssh) = resolve_connection("a", &vars).unwrap().0 else { panic!() };
        assert_eq!(ssh.timeout, Some(std::time::Duration::from_secs(7)));
        assert_eq!(ssh.options, [("addressfamily".to_owned(), "inet".to_owned())]);
    }

    #[test]
    fn unsupported_ssh_arguments_are_refused_before_connecting() {
        let failure = config("[ssh_connection]\nssh_args = -L 1:a:1\n", &[]).check().unwrap_err();
        assert!(failure.message.contains("`-L` is not supported"), "{failure}");
    }
}
