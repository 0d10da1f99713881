//! The former names of public methods.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::hostkey::{HostKeys, KeyPreferences};
use crate::{Binaries, Executor, RemoteError};

impl Binaries {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_default_dirs`")]
    pub fn usual(bin_dir: Option<&Path>) -> Arc<Self> {
        Self::with_default_dirs(bin_dir)
    }
}

impl Executor {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `current_program`")]
    pub fn own() -> Arc<Self> {
        Self::current_program()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `from_path`")]
    pub fn at(path: impl Into<PathBuf>) -> Arc<Self> {
        Self::from_path(path)
    }
}

impl HostKeys {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `key_preferences`")]
    pub fn wanted(&self, host: &str, port: u16) -> Result<KeyPreferences, RemoteError> {
        self.key_preferences(host, port)
    }
}
