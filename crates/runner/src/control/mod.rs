//! Gives templates access to the control node: files, environment variables, commands, URLs, vault
//! passwords and the project's custom Python plugins.

mod fetch;
mod plugins;

use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use chrono::{DateTime, FixedOffset, Local};
use k3sup_rs_ansible::template::{LookupContext, PathMetadata, PluginKind, UrlLookupRequest};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault::Vault;
use parking_lot::Mutex;
use plugins::Plugins;
use serde_json::{Map, Value as Json};

/// The maximum size of a file that a template can read, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The control node, as seen by template lookups and plugins.
#[derive(Debug)]
pub struct ControlMachine {
    vault: Vault,
    /// The working directory for commands, which is the playbook's directory.
    directory: PathBuf,
    plugins: Mutex<Plugins>,
}

impl ControlMachine {
    /// Creates the lookup context for a playbook in `directory`, using the passwords in `vault`.
    pub fn new(vault: Vault, directory: &Path) -> Self {
        let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
        let plugins = Mutex::new(Plugins::new(directory));
        Self { vault, directory: directory.to_owned(), plugins }
    }

    fn resolve_path(&self, path: &Path) -> PathBuf {
        self.directory.join(path)
    }
}

impl LookupContext for ControlMachine {
    fn open_vault(&self, encrypted: &str) -> Result<Secret, String> {
        self.vault.open(encrypted).map_err(|error| error.to_string())
    }

    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, String> {
        let path = self.resolve_path(path);
        let describe_error = |error: std::io::Error| format!("{}: {error}", path.display());
        match path.metadata() {
            Ok(metadata) if metadata.len() > FILE_BYTES_MAX => {
                Err(format!("{} is larger than {FILE_BYTES_MAX} bytes", path.display()))
            }
            Ok(_) => std::fs::read(&path).map(Some).map_err(describe_error),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(describe_error(error)),
        }
    }

    fn look(&self, path: &Path) -> Option<PathMetadata> {
        let path = self.resolve_path(path);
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
        paths.map(|paths| paths.flatten().collect()).unwrap_or_default()
    }

    fn write(&self, path: &Path, text: &str) -> Result<(), String> {
        let path = self.resolve_path(path);
        let describe_error = |error: std::io::Error| format!("{}: {error}", path.display());
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory).map_err(describe_error)?;
        }
        let mut options = std::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(describe_error)
    }

    fn environment(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn run(&self, command: &str) -> Result<String, String> {
        let output = Command::new("/bin/sh")
            .args(["-c", command])
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .map_err(|error| format!("cannot run `{command}`: {error}"))?;
        if !output.status.success() {
            return Err(format!("`{command}` failed on the control node: {}", output.status));
        }
        String::from_utf8(output.stdout)
            .map_err(|_| format!("the output of `{command}` is not valid UTF-8"))
    }

    fn fetch(&self, request: &UrlLookupRequest) -> Result<Vec<u8>, String> {
        fetch::fetch(request)
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        use rand::TryRng as _;
        rand::rngs::SysRng.try_fill_bytes(bytes).map_err(|error| error.to_string())
    }

    fn now(&self) -> Option<DateTime<FixedOffset>> {
        Some(Local::now().fixed_offset())
    }

    fn has_plugin(&self, kind: PluginKind, name: &str) -> bool {
        self.plugins.lock().has(kind, name)
    }

    fn plugin(
        &self,
        kind: PluginKind,
        name: &str,
        arguments: &[Json],
        keyword_arguments: &Map<String, Json>,
    ) -> Result<Json, String> {
        self.plugins.lock().call(kind, name, arguments, keyword_arguments)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k3sup_rs_ansible::template::{Engine, Vars};
    use serde_json::json;

    use super::*;

    fn evaluate(directory: &Path, expression: &str) -> Result<Json, String> {
        let machine: Arc<dyn LookupContext> =
            Arc::new(ControlMachine::new(Vault::default(), directory));
        let vars = Vars::new().with_outside(Some(machine));
        let text = json!(format!("{{{{ {expression} }}}}"));
        Engine::new()
            .evaluate(&text, &vars)
            .map(|done| done.value)
            .map_err(|error| error.to_string())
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
            ("'broken' is exists or 'files' is not directory", json!(false)),
            ("'broken' is link", json!(true)),
            ("lookup('password', 'secrets/db length=12 chars=digits') | length", json!(12)),
            ("lookup('password', 'x') == lookup('password', 'x')", json!(true)),
        ];
        for (expression, expected) in cases {
            assert_eq!(evaluate(root, expression), Ok(expected), "{expression}");
        }
        let mode = root.join("secrets/db").metadata().unwrap().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(evaluate(root, "lookup('pipe', 'exit 3')").unwrap_err().contains("exit 3"));
    }
}
