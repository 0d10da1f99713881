//! Type-checks the workspace and records the artifacts, from which the check of the archives starts.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use jzon::JsonValue;
use xshell::{Shell, cmd};

use crate::workspace::text;

/// The flags that select every target, in two runs of Cargo: `--all-targets` leaves out integration
/// tests with `test = false`, and overrides `--test`.
pub(crate) const ALL_TARGETS: [&str; 2] = ["--all-targets", "--test=*"];

/// The JSON messages of Cargo.
pub(crate) struct Compilation {
    messages: Vec<JsonValue>,
}

impl Compilation {
    /// Type-checks the libraries.
    pub(crate) fn check_libraries(sh: &Shell) -> Result<Self> {
        let cargo = cmd!(
            sh,
            "cargo check --lib --workspace --exclude xtask --locked --message-format json"
        )
        .env("CARGO_BUILD_WARNINGS", "deny");
        eprintln!("$ {cargo}");
        let mut child = Command::from(cargo).stdout(Stdio::piped()).spawn()?;
        let mut messages = Vec::new();
        for line in BufReader::new(child.stdout.take().context("cargo has no stdout")?).lines() {
            let line = line?;
            // Procedural macros may print to the same stream.
            let Ok(message) = jzon::parse(&line) else {
                eprintln!("{line}");
                continue;
            };
            eprint!("{}", text(&message["message"]["rendered"]));
            messages.push(message);
        }
        ensure!(child.wait()?.success(), "the workspace does not compile without warnings");
        Ok(Self { messages })
    }

    /// Returns the compiled library of a package. There are several if build scripts or macros use
    /// the package with other features, and none if it has no library.
    pub(crate) fn libraries(&self, package_id: &JsonValue) -> Vec<Library<'_>> {
        self.messages
            .iter()
            .filter(|message| message["reason"] == "compiler-artifact")
            .filter(|artifact| artifact["package_id"] == *package_id)
            .filter(|artifact| artifact["profile"]["test"] == false)
            .filter_map(Library::from_artifact)
            .collect()
    }
}

/// A compiled library or procedural macro.
pub(crate) struct Library<'a> {
    /// The file that `--extern` takes.
    pub(crate) path: &'a Path,
}

impl<'a> Library<'a> {
    fn from_artifact(artifact: &'a JsonValue) -> Option<Self> {
        let kinds = &artifact["target"]["kind"];
        let extension = if kinds.contains("proc-macro") {
            std::env::consts::DLL_EXTENSION
        } else if kinds.contains("lib") || kinds.contains("rlib") {
            "rmeta"
        } else {
            return None;
        };
        let files = || artifact["filenames"].members().map(|file| Path::new(text(file)));
        let find =
            |wanted: &str| files().find(|file| file.extension().is_some_and(|e| e == wanted));
        // A library that is also a `cdylib` has no separate metadata file.
        Some(Self { path: find(extension).or_else(|| find("rlib"))? })
    }

    /// Returns the crate name and hash that identify this build, such as `bytes-0a1b2c3d`.
    pub(crate) fn unit_name(&self) -> String {
        let stem = self.path.file_stem().unwrap_or_default().to_string_lossy();
        stem.trim_prefix("lib").to_owned()
    }
}
