//! Where the files come from that a playbook names.

use super::place::Place;

/// A file that a playbook names.
#[derive(Clone, Debug, Default)]
pub struct SourceFile {
    /// Its name as it is shown to a person.
    pub name: String,
    /// Its text.
    pub text: String,
    /// Its directory; empty when it is built in.
    pub directory: String,
}

/// Gives out files and lists directories.
pub trait Source {
    /// The file `path` of the product's own playbooks, or of the directory that stands for them; an
    /// error says why not.
    fn file(&self, path: &str) -> Result<SourceFile, String>;

    /// The file at `path`, which may be relative to the working directory; nothing when there is none.
    fn read(&self, path: &str) -> Result<Option<SourceFile>, String> {
        let _ = path;
        Ok(None)
    }

    /// What is in the directory `path`, by name; nothing when there is none.
    fn list(&self, path: &str) -> Option<Vec<String>> {
        let _ = path;
        None
    }

    /// Directories of roles beside those of the playbook.
    fn roles(&self) -> Vec<String> {
        Vec::new()
    }

    /// Directories with `ansible_collections` in them.
    fn collections(&self) -> Vec<String> {
        Vec::new()
    }

    /// The source of the module `name`, which is not built in, for tasks that are written at `place`; an error
    /// says why there is none, and what to install.
    fn module(&self, name: &str, place: &Place) -> Result<String, String> {
        let _ = place;
        Err(format!("`{name}` is not built in"))
    }
}
