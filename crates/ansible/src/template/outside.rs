//! What templates may ask of the machine that renders them. This room only says what; who runs a
//! playbook gives an [`Outside`] to its variables ([`super::Vars::with_outside`]).

use std::fmt;
use std::path::{Path, PathBuf};

use chrono::{DateTime, FixedOffset};
use serde_json::{Map, Value as Json};

use k3sup_rs_core::secret::Secret;

/// What a path leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// A plain file.
    pub is_file: bool,
    /// A directory.
    pub is_directory: bool,
    /// The path itself is a symbolic link.
    pub is_link: bool,
    /// Another file system begins there.
    pub is_mount: bool,
    /// Device and inode.
    pub id: (u64, u64),
}

/// A request for the lookup `url`.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The address.
    pub url: String,
    /// Names and values.
    pub headers: Vec<(String, String)>,
    /// For basic authentication.
    pub login: Option<(String, Secret)>,
    /// Whether the server must show who it is.
    pub check_certificate: bool,
    /// Seconds.
    pub timeout: u64,
}

/// What kind of plugin a project has beside its playbook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plugin {
    /// `filter_plugins/`.
    Filter,
    /// `test_plugins/`.
    Test,
    /// `lookup_plugins/`.
    Lookup,
}

/// The control machine, as templates see it. What an implementation leaves out is refused by name.
pub trait Outside: fmt::Debug + Send + Sync {
    /// The text that `ansible-vault` encrypted.
    fn open_vault(&self, encrypted: &str) -> Result<Secret, String>;

    /// What is in a file; nothing when there is none.
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, String> {
        Err(format!("{} cannot be read here", path.display()))
    }

    /// What a path leads to; nothing when that is not there.
    fn look(&self, path: &Path) -> Option<Entry> {
        let _ = path;
        None
    }

    /// The path without symbolic links, as far as it is there.
    fn real(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// The paths that a shell's pattern matches.
    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        let _ = pattern;
        Vec::new()
    }

    /// Writes a file that only its owner can read, with its directories.
    fn write(&self, path: &Path, text: &str) -> Result<(), String> {
        let _ = text;
        Err(format!("{} cannot be written here", path.display()))
    }

    /// A variable of the environment.
    fn environment(&self, name: &str) -> Option<String> {
        let _ = name;
        None
    }

    /// What a shell's command prints. It is an error when the command fails.
    fn run(&self, command: &str) -> Result<String, String> {
        let _ = command;
        Err("no command can run here".to_owned())
    }

    /// What a server answers.
    fn fetch(&self, request: &Request) -> Result<Vec<u8>, String> {
        Err(format!("{} cannot be fetched here", request.url))
    }

    /// Fills `bytes` with random ones.
    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        let _ = bytes;
        Err("there is no randomness here".to_owned())
    }

    /// The time, with the offset of this place.
    fn now(&self) -> Option<DateTime<FixedOffset>> {
        None
    }

    /// Whether the project, or a collection that is installed, has a plugin of this name.
    fn has_plugin(&self, kind: Plugin, name: &str) -> bool {
        let _ = (kind, name);
        false
    }

    /// What one of them gives.
    fn plugin(
        &self,
        kind: Plugin,
        name: &str,
        arguments: &[Json],
        named: &Map<String, Json>,
    ) -> Result<Json, String> {
        let _ = (kind, arguments, named);
        Err(format!("the plugin `{name}` cannot run here"))
    }
}
