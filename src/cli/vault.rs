//! Passwords for `ansible-vault` data, from prompts, files or programs.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault::Vault;

use super::prompt;

/// The label of an unlabelled password.
const DEFAULT: &str = "default";

/// The sources of vault passwords.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct VaultArgs {
    /// File containing a vault password, or an executable that prints one; may be repeated
    #[arg(
        long,
        alias = "vault-pass-file",
        value_name = "FILE",
        env = "ANSIBLE_VAULT_PASSWORD_FILE"
    )]
    pub(crate) vault_password_file: Vec<PathBuf>,
    /// Prompt for the vault password
    #[arg(long, short = 'J', visible_alias = "ask-vault-password")]
    pub(crate) ask_vault_pass: bool,
    /// Labelled vault password, as `LABEL@FILE` or `LABEL@prompt`; may be repeated
    #[arg(long, value_name = "LABEL@FILE")]
    pub(crate) vault_id: Vec<String>,
}

impl VaultArgs {
    /// Returns whether no password source was given.
    pub(crate) fn is_empty(&self) -> bool {
        self.vault_id.is_empty() && self.vault_password_file.is_empty() && !self.ask_vault_pass
    }

    /// Collects all passwords, in the order in which they are tried.
    pub(crate) fn vault(&self) -> Result<Vault, Failure> {
        let mut vault = Vault::default();
        for id in &self.vault_id {
            let (label, source) = id.split_once('@').unwrap_or((DEFAULT, id));
            let label = if label.is_empty() { DEFAULT } else { label };
            vault.add(
                label,
                match source {
                    "prompt" | "prompt_ask_vault_pass" => prompt_password(label)?,
                    file => from_file(Path::new(file), label)?,
                },
            );
        }
        for file in &self.vault_password_file {
            vault.add(DEFAULT, from_file(file, DEFAULT)?);
        }
        if self.ask_vault_pass {
            vault.add(DEFAULT, prompt_password(DEFAULT)?);
        }
        Ok(vault)
    }
}

fn prompt_password(label: &str) -> Result<Secret, Failure> {
    prompt::new_secret(&format!("vault password ({label})"), false)
}

fn from_file(path: &Path, label: &str) -> Result<Secret, Failure> {
    // A program named `*-client` takes the vault ID as an argument.
    let is_client =
        path.file_stem().is_some_and(|name| name.to_string_lossy().ends_with("-client"));
    let arguments = ["--vault-id", label];
    read_password("vault password", path, if is_client { &arguments } else { &[] })
}

/// Reads a password from a file, or from its output with `arguments` if the file is executable, and
/// trims whitespace.
pub(super) fn read_password(
    what: &str,
    path: &Path,
    arguments: &[&str],
) -> Result<Secret, Failure> {
    let bad_input = |reason: String| {
        Failure::new(ExitCode::BadInput, format!("{what} {}: {reason}", path.display()))
    };
    let metadata = path.metadata().map_err(|error| bad_input(error.to_string()))?;
    let bytes = if metadata.permissions().mode() & 0o111 == 0 {
        std::fs::read(path).map_err(|error| bad_input(error.to_string()))?
    } else {
        let program = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let output = k3sup_rs_core::program::limited_output(Command::new(program).args(arguments));
        let output = output.map_err(|error| {
            bad_input(format!("the file is executable but cannot be run: {error}"))
        })?;
        if !output.status.success() {
            return Err(bad_input(format!("the password program failed: {}", output.status)));
        }
        output.stdout
    };
    let text = String::from_utf8(bytes)
        .map_err(|_| bad_input("the password is not valid UTF-8".to_owned()))?;
    let password = Secret::new(text.trim());
    if password.is_empty() {
        Err(bad_input("the password is empty".to_owned()))
    } else {
        Ok(password)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_come_from_files_and_programs() {
        let directory = tempfile::tempdir().unwrap();
        let plain = directory.path().join("plain");
        std::fs::write(&plain, "one\n").unwrap();
        let program = directory.path().join("program");
        let source = program.with_extension("source");
        std::fs::write(&source, "#!/bin/sh\necho two\n").unwrap();
        // A file that this process wrote could still be open in another test's child (`ETXTBSY`).
        let mut install = std::process::Command::new("install");
        assert!(install.arg(source).arg(&program).status().unwrap().success());
        assert_eq!(from_file(&plain, DEFAULT).unwrap().expose(), "one");
        assert_eq!(from_file(&program, DEFAULT).unwrap().expose(), "two");
        assert!(from_file(Path::new("/nowhere"), DEFAULT).is_err());
        let args = VaultArgs {
            vault_id: vec![format!("prod@{}", plain.display())],
            ..VaultArgs::default()
        };
        assert_eq!(format!("{:?}", args.vault().unwrap()), "[\"prod\"]");
    }
}
