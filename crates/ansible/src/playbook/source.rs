//! The source of the files that a playbook references.

use super::location::TaskLocation;
use super::scope::ParseSettings;

/// A file that a playbook references.
#[derive(Clone, Debug, Default)]
pub struct SourceFile {
    /// The name shown to the user.
    pub name: String,
    /// The content.
    pub text: String,
    /// The file's directory. Empty for built-in files.
    pub directory: String,
}

/// Provides files and directory listings to the playbook parser.
pub trait PlaybookSource {
    /// Reads `path` from the built-in playbooks, or from the directory that replaces them.
    fn file(&self, path: &str) -> Result<SourceFile, String>;

    /// Reads the file at `path`, which may be relative to the working directory. Returns `None` if
    /// it does not exist.
    fn read(&self, path: &str) -> Result<Option<SourceFile>, String> {
        let _ = path;
        Ok(None)
    }

    /// Lists the names in the directory `path`. Returns `None` if it does not exist.
    fn list(&self, path: &str) -> Option<Vec<String>> {
        let _ = path;
        None
    }

    /// Returns the role directories to search in addition to the playbook's.
    fn roles(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the directories that contain `ansible_collections`.
    fn collections(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the settings of the run that the playbook is parsed for.
    fn settings(&self) -> ParseSettings {
        ParseSettings::default()
    }

    /// Makes the modules and plugins in the `directory` of a playbook or role available. As in
    /// Ansible, they stay available for the rest of the run.
    fn add_plugin_root(&self, directory: &str) {
        let _ = directory;
    }

    /// Returns whether the project or the configured `library` has its own module `name`.
    fn has_custom_module(&self, name: &str) -> bool {
        let _ = name;
        false
    }

    /// Returns the source code of the external module `name` for tasks at `location`. The error
    /// explains why it was not found and what to install.
    fn module(&self, name: &str, location: &TaskLocation) -> Result<String, String> {
        let _ = location;
        Err(format!("the module `{name}` is not built in"))
    }
}
