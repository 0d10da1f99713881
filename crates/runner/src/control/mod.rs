//! Gives templates access to the control node: files, environment variables, commands, URLs, vault
//! passwords and the project's custom Python plugins.

mod fetch;
mod plugins;

use std::collections::HashMap;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use chrono::{DateTime, FixedOffset, Local, Utc};
use k3sup_rs_cluster::logs::{is_credential_file, is_credential_name};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault::{Vault, is_encrypted};
use k3sup_rs_inventory::config::Config;
use k3sup_rs_inventory::secret_texts;
use k3sup_rs_template::{
    InputTrace, LookupContext, PathMetadata, PluginKind, UrlLookupRequest, UrlTransport,
};
use parking_lot::Mutex;
use plugins::{PluginVariables, Plugins};
use serde_json::{Map, Value as Json};

/// The maximum size of a file that a template can read, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The length from which a credential does not occur in other text by chance.
const CREDENTIAL_BYTES_MIN: usize = 6;

/// The control node, as seen by template lookups and plugins.
#[derive(Debug)]
pub struct ControlMachine {
    vault: Vault,
    /// The working directory for commands, which is the playbook's directory.
    directory: PathBuf,
    plugins: OnceLock<Plugins>,
    /// The plaintexts by ciphertext. Deriving a vault's key takes milliseconds.
    decrypted: Mutex<HashMap<String, Secret>>,
    /// The texts that reveal the plaintexts.
    vault_values: Mutex<Vec<Secret>>,
    /// The values for [`LookupContext::has_credential`].
    credentials: Mutex<Vec<Secret>>,
    config: OnceLock<Result<Config, String>>,
    warnings: Mutex<Warnings>,
    /// Whether a lookup or plugin may have had an effect since the run last asked.
    has_side_effects: AtomicBool,
    trace: InputTrace,
}

/// The distinct warnings of lookups, and how many of them have been reported.
#[derive(Debug, Default)]
struct Warnings {
    messages: Vec<String>,
    reported: usize,
}

impl ControlMachine {
    /// Creates the lookup context for a playbook in `directory`, using the passwords in `vault`.
    pub fn new(vault: Vault, directory: &Path) -> Self {
        let directory = if directory.is_empty() { Path::new(".") } else { directory };
        Self {
            vault,
            directory: directory.to_owned(),
            plugins: OnceLock::new(),
            decrypted: Mutex::default(),
            vault_values: Mutex::default(),
            credentials: Mutex::default(),
            config: OnceLock::new(),
            warnings: Mutex::default(),
            has_side_effects: AtomicBool::new(false),
            trace: InputTrace::default(),
        }
    }

    /// Masks `value` from now on. One that `is_private` must also stay out of public files.
    fn add_credential(&self, value: &str, is_private: bool) {
        let secret = Secret::new(value.trim());
        self.add_plaintext(secret.expose(), &secret);
        let mut credentials = self.credentials.lock();
        if is_private
            && secret.expose().len() >= CREDENTIAL_BYTES_MIN
            && !credentials.contains(&secret)
        {
            credentials.push(secret);
        }
    }

    fn config(&self) -> Result<&Config, String> {
        let config = self.config.get_or_init(|| Config::load().map_err(|error| error.to_string()));
        config.as_ref().map_err(String::clone)
    }

    fn plugins(&self) -> &Plugins {
        self.plugins.get_or_init(|| Plugins::new(&self.directory, self.config().ok()))
    }

    fn resolve_path(&self, path: &Path) -> PathBuf {
        self.directory.join(path)
    }
}

impl LookupContext for ControlMachine {
    fn trace(&self) -> Option<&InputTrace> {
        Some(&self.trace)
    }

    fn open_vault(&self, encrypted: &str) -> Result<Secret, String> {
        if let Some(plain) = self.decrypted.lock().get(encrypted) {
            return Ok(plain.clone());
        }
        let plain = self.vault.open(encrypted).map_err(|error| error.to_string())?;
        self.add_plaintext(encrypted, &plain);
        Ok(plain)
    }

    fn skips(&self, what: &str) -> bool {
        self.vault.skip(what)
    }

    fn has_credential(&self, text: &str) -> bool {
        self.credentials.lock().iter().any(|it| text.contains(it.expose()))
    }

    fn add_plaintext(&self, encrypted: &str, plain: &Secret) {
        if self.decrypted.lock().insert(encrypted.to_owned(), plain.clone()).is_none() {
            self.vault_values.lock().extend(secret_texts(encrypted, plain.expose()));
        }
    }

    fn open_vault_bytes(&self, encrypted: &str) -> Result<Vec<u8>, String> {
        self.vault
            .open_bytes(encrypted)
            .map(|plain| plain.to_vec())
            .map_err(|error| error.to_string())
    }

    fn is_from_vault(&self, text: &str) -> bool {
        self.decrypted.lock().values().any(|plain| plain.expose() == text)
    }

    fn vault_values_in(&self, text: &str) -> Vec<Secret> {
        let values = self.vault_values.lock();
        values.iter().filter(|value| text.contains(value.expose())).cloned().collect()
    }

    fn working_directory(&self) -> PathBuf {
        std::env::current_dir().unwrap_or_default()
    }

    fn warn(&self, message: String) {
        let messages = &mut self.warnings.lock().messages;
        if !messages.contains(&message) {
            messages.push(message);
        }
    }

    fn take_warnings(&self) -> Vec<String> {
        let Warnings { messages, reported } = &mut *self.warnings.lock();
        messages.iter().skip(std::mem::replace(reported, messages.len())).cloned().collect()
    }

    fn take_side_effects(&self) -> bool {
        self.has_side_effects.swap(false, Ordering::Relaxed)
    }

    fn setting(&self, name: &str) -> Result<Option<(Json, String)>, String> {
        let config = self.config()?;
        Ok(config.value(name).zip(config.origin(name)))
    }

    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, String> {
        let path = self.resolve_path(path);
        let describe_error = |error: std::io::Error| format!("{}: {error}", path.display());
        match path.metadata() {
            Ok(metadata) if metadata.len() > FILE_BYTES_MAX => {
                Err(format!("{} is larger than {FILE_BYTES_MAX} bytes", path.display()))
            }
            Ok(metadata) => {
                let bytes = std::fs::read(&path).map_err(describe_error)?;
                if is_credential_file(&path) && !is_encrypted(&bytes) {
                    let is_private = metadata.mode() & 0o004 == 0;
                    self.add_credential(&String::from_utf8_lossy(&bytes), is_private);
                }
                Ok(Some(bytes))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(describe_error(error)),
        }
    }

    fn look(&self, path: &Path) -> Option<PathMetadata> {
        // Joined to the directory, the empty path would exist.
        let path = self.resolve_path(Some(path).filter(|path| !path.is_empty())?);
        let link_metadata = path.symlink_metadata().ok()?;
        let target = path.metadata().ok();
        let target = target.as_ref();
        let is_directory = target.is_some_and(std::fs::Metadata::is_dir);
        let parent = path.join("..").metadata().ok();
        let is_mount = !link_metadata.is_symlink()
            && is_directory
            && parent.zip(target).is_some_and(|(parent, current)| {
                parent.dev() != current.dev() || parent.ino() == current.ino()
            });
        Some(PathMetadata {
            is_file: target.is_some_and(std::fs::Metadata::is_file),
            is_directory,
            is_link: link_metadata.is_symlink(),
            is_mount,
            // A dangling symlink has no device or inode number.
            id: target.map_or((0, 0), |target| (target.dev(), target.ino())),
        })
    }

    fn real(&self, path: &Path) -> PathBuf {
        let path = self.resolve_path(path);
        let mut missing = Vec::new();
        let mut existing = path.as_path();
        loop {
            if let Ok(real) = existing.canonicalize() {
                return missing.iter().rev().fold(real, |path, part| path.join(part));
            }
            match (existing.file_name(), existing.parent()) {
                (Some(name), Some(parent)) => {
                    missing.push(name);
                    existing = parent;
                }
                _ => return path,
            }
        }
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        let pattern = self.resolve_path(Path::new(pattern));
        let options = glob::MatchOptions {
            require_literal_leading_dot: true,
            require_literal_separator: true,
            ..glob::MatchOptions::default()
        };
        let paths = glob::glob_with(&pattern.to_string_lossy(), options);
        paths.map_or_default(|paths| paths.flatten().collect())
    }

    fn write(&self, path: &Path, text: &str) -> Result<(), String> {
        self.has_side_effects.store(true, Ordering::Relaxed);
        let path = self.resolve_path(path);
        let describe_error = |error: std::io::Error| format!("{}: {error}", path.display());
        if let Some(directory) = path.parent() {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
                .map_err(describe_error)?;
        }
        // Atomically, because a password file is rewritten to add a salt. A link stays a link.
        let target = path.canonicalize().unwrap_or_else(|_| path.clone());
        k3sup_rs_core::pki::files::write_private(&target, text.as_bytes()).map_err(describe_error)
    }

    fn environment(&self, name: &str) -> Option<String> {
        let value = std::env::var(name).ok()?;
        if is_credential_name(name) {
            self.add_credential(&value, true);
        }
        Some(value)
    }

    fn run(&self, command: &str) -> Result<String, String> {
        self.has_side_effects.store(true, Ordering::Relaxed);
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", command]).current_dir(&self.directory).stdin(Stdio::null());
        let output = k3sup_rs_core::program::limited_output(&mut shell)
            .map_err(|error| format!("cannot run `{command}`: {error}"))?;
        if !output.status.success() {
            return Err(format!("`{command}` failed on the control node: {}", output.status));
        }
        String::from_utf8(output.stdout)
            .map_err(|_| format!("the output of `{command}` is not valid UTF-8"))
    }

    fn fetch(&self, request: &UrlLookupRequest) -> Result<Vec<u8>, String> {
        self.fetch_with(request, &UrlTransport::default())
    }

    fn fetch_with(
        &self,
        request: &UrlLookupRequest,
        transport: &UrlTransport,
    ) -> Result<Vec<u8>, String> {
        self.has_side_effects.store(true, Ordering::Relaxed);
        fetch::fetch(request, transport)
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        use rand::TryRng as _;
        rand::rngs::SysRng.try_fill_bytes(bytes).map_err(|error| error.to_string())
    }

    fn now(&self) -> Option<DateTime<FixedOffset>> {
        Some(Local::now().fixed_offset())
    }

    fn offset_at(&self, time: DateTime<Utc>) -> Option<FixedOffset> {
        Some(*time.with_timezone(&Local).offset())
    }

    fn has_plugin(&self, kind: PluginKind, name: &str) -> bool {
        self.plugins().has(kind, name)
    }

    fn plugin(
        &self,
        kind: PluginKind,
        name: &str,
        arguments: &[Json],
        keyword_arguments: &Map<String, Json>,
    ) -> Result<Json, String> {
        self.has_side_effects.store(true, Ordering::Relaxed);
        self.plugins().call(kind, name, arguments, keyword_arguments, PluginVariables::NONE)
    }

    fn lookup_plugin(
        &self,
        name: &str,
        terms: &[Json],
        named: &Map<String, Json>,
        names: &[&str],
        evaluate: &dyn Fn(&str) -> Result<Json, String>,
    ) -> Result<Json, String> {
        self.has_side_effects.store(true, Ordering::Relaxed);
        self.plugins().call(
            PluginKind::Lookup,
            name,
            terms,
            named,
            PluginVariables { names, evaluate },
        )
    }

    fn add_plugin_root(&self, directory: &Path) {
        for warning in self.plugins().add_root(directory) {
            self.warn(warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k3sup_rs_template::{Engine, Var, Vars};
    use serde_json::json;

    use super::*;

    pub(super) fn evaluate(directory: &Path, expression: &str) -> Result<Json, String> {
        let machine: Arc<dyn LookupContext> =
            Arc::new(ControlMachine::new(Vault::default(), directory));
        let mut vars = Vars::new().with_outside(Some(machine));
        vars.set("here", Var::Plain(json!(directory)));
        let text = json!(format!("{{{{ {expression} }}}}"));
        Engine::new()
            .evaluate(&text, &vars)
            .map(|done| done.value)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn password_lookup_keeps_the_salt_and_ident() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let hash =
            |options: &str| evaluate(root, &format!("lookup('password', 'file', {options})"));
        assert!(hash("encrypt='nosuch'").is_err());
        assert!(!root.join("file").exists());
        let first = hash("encrypt='bcrypt', ident='2y'").unwrap();
        assert!(first.as_str().unwrap().starts_with("$2y$12$"));
        assert_eq!(hash("encrypt='bcrypt'"), Ok(first));
        assert!(std::fs::read_to_string(root.join("file")).unwrap().ends_with(" ident=2y\n"));
        assert!(hash("encrypt='bcrypt', ident='2b'").is_err());
    }

    #[test]
    fn lookups_run_on_the_control_node() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        std::fs::create_dir(root.join("files")).unwrap();
        std::fs::write(root.join("files/a.conf"), "one\n").unwrap();
        std::fs::write(root.join("files/b.conf"), "two\n").unwrap();
        std::os::unix::fs::symlink("nowhere", root.join("broken")).unwrap();
        let cases = [
            ("lookup('file', 'a.conf')", json!("one")),
            ("lookup('file', 'a.conf', 'b.conf')", json!("one,two")),
            ("query('fileglob', '*.conf') | map('basename') | list", json!(["a.conf", "b.conf"])),
            ("lookup('pipe', 'echo it; pwd') | length > 3", json!(true)),
            ("lookup('first_found', ['none', 'b.conf']) | basename", json!("b.conf")),
            ("lookup('file', 'none', errors='ignore') is none", json!(true)),
            ("(here ~ '/broken') is exists or (here ~ '/files') is not directory", json!(false)),
            ("(here ~ '/broken') is link", json!(true)),
            ("'Cargo.toml' is file and 'files' is not exists", json!(true)),
            ("lookup('password', 'secrets/db length=12 chars=digits') | length", json!(12)),
            ("lookup('password', 'x') == lookup('password', 'x')", json!(true)),
        ];
        for (expression, expected) in cases {
            assert_eq!(evaluate(root, expression), Ok(expected), "{expression}");
        }
        let mode = root.join("secrets/db").metadata().unwrap().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(root.join("secrets").metadata().unwrap().mode() & 0o777, 0o700);
        assert!(evaluate(root, "lookup('pipe', 'exit 3')").unwrap_err().contains("exit 3"));
    }
}
