//! Reads the text files on the control node that playbooks refer to.

use std::fs;
use std::path::{Path, PathBuf};

use k3sup_rs_ansible::playbook::{ParseSettings, PlaybookSource, SourceFile, TaskLocation};
use k3sup_rs_core::fs::expand_home;
use k3sup_rs_core::limits::YAML_BYTES_MAX;

use super::library::Library;

impl PlaybookSource for Library {
    fn file(&self, path: &str) -> Result<SourceFile, String> {
        self.playbook(path).map(|found| found.file)
    }

    fn read(&self, path: &str) -> Result<Option<SourceFile>, String> {
        let path = expand_home(path);
        if !self.conventions.is_self_contained && path.is_file() {
            source_file(&path).map(Some)
        } else {
            Ok(None)
        }
    }

    fn list(&self, path: &str) -> Option<Vec<String>> {
        if self.conventions.is_self_contained {
            return None;
        }
        let entries = fs::read_dir(expand_home(path)).ok()?;
        let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
        names.sort();
        Some(names)
    }

    fn roles(&self) -> Vec<String> {
        self.shared.roles.clone()
    }

    fn collections(&self) -> Vec<String> {
        self.shared.collections.clone()
    }

    fn settings(&self) -> ParseSettings {
        self.parse_settings().clone()
    }

    fn add_plugin_root(&self, directory: &str) {
        if self.conventions.is_self_contained || directory.is_empty() {
            return;
        }
        self.python().add_root(Path::new(directory));
        if let Some(control_node) = &self.parse_settings().outside {
            control_node.add_plugin_root(Path::new(directory));
        }
    }

    fn has_custom_module(&self, name: &str) -> bool {
        !self.conventions.is_self_contained && self.python().find_custom(name).is_some()
    }

    fn module(&self, name: &str, location: &TaskLocation) -> Result<String, String> {
        if self.conventions.is_self_contained {
            return Err(format!("the module `{name}` is not built in"));
        }
        self.python().source(name, &self.collection_paths(location))
    }
}

/// Returns the local destination of a file that a task at `location` fetches. A relative path is
/// resolved against the playbook's directory.
pub(crate) fn local_destination(name: &str, location: &TaskLocation) -> PathBuf {
    let path = expand_home(name);
    let playbook_dir = location.chain().last().map_or("", |location| location.directory.as_str());
    if path.is_absolute() { path } else { Path::new(playbook_dir).join(path) }
}

/// Returns the absolute directory of the playbook that a task at `location` belongs to.
pub(crate) fn playbook_directory(location: &TaskLocation) -> Option<String> {
    let directory = local_destination(".", location).canonicalize().ok()?;
    Some(directory.to_string_lossy().into_owned())
}

/// Reads the text of `path`, or returns `None` if it is not a file. A link that leads out of `root`
/// is rejected.
pub fn read(path: &Path, root: Option<&Path>) -> Result<Option<String>, String> {
    if !path.is_file() {
        return Ok(None);
    }
    let read_error = |error: std::io::Error| format!("cannot read {}: {error}", path.display());
    let real = path.canonicalize().map_err(read_error)?;
    if let Some(root) = root
        && !real.starts_with(root.canonicalize().map_err(read_error)?)
    {
        return Err(format!(
            "{} leads out of {} through a symbolic link",
            path.display(),
            root.display()
        ));
    }
    let length = fs::metadata(&real).map_err(read_error)?.len();
    if length > YAML_BYTES_MAX as u64 {
        return Err(format!("{} is larger than {YAML_BYTES_MAX} bytes", path.display()));
    }
    fs::read_to_string(&real).map(Some).map_err(read_error)
}

/// Formats `path` for display, using `.` for the working directory.
pub(crate) fn display_path(path: &Path) -> String {
    let text = path.display().to_string();
    if text.is_empty() { ".".to_owned() } else { text }
}

/// Reads the file `path` for a user-defined playbook, whose links may lead anywhere.
pub(crate) fn source_file(path: &Path) -> Result<SourceFile, String> {
    let path = path.trim_prefix(".");
    let text = read(path, None)?.ok_or_else(|| format!("{} is not a file", path.display()))?;
    let directory = path.parent().map_or_else(|| ".".to_owned(), display_path);
    Ok(SourceFile { name: path.display().to_string(), text, directory })
}
