//! A temporary project directory in which the program runs.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::support::{BINARY, shown};

/// A working directory that is also the home directory.
pub(super) struct Project(tempfile::TempDir);

impl Project {
    /// Creates a project with `files`, given as names and contents.
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        for (name, text) in files {
            project.write(name, text);
        }
        project
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), content).unwrap();
    }

    /// Runs `line`, which may start with `NAME=value` words. Asserts the exit code and that the
    /// output contains all of `expected`, and returns the output.
    ///
    /// A test whose play changes a local host must hold [`crate::support::reserve_local_host`].
    #[track_caller]
    pub(super) fn run(&self, line: &str, code: i32, expected: &[&str]) -> String {
        let words = shell_words::split(line).unwrap();
        let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
        let output = Command::new(BINARY)
            .args(&words[variables.len()..])
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.0.path())
            .env("USER", "tester")
            .envs(variables)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = shown(&output);
        assert_eq!(output.status.code(), Some(code), "{line}\n{text}");
        for part in expected {
            assert!(text.contains(part), "{line}: {part:?} is missing\n{text}");
        }
        text
    }
}
