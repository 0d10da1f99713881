//! Generates a user's SSH key.

use bytes::Bytes;
use k3sup_rs_protocol::{Change, CommandSpec, ReadResult, UserFacts};

use super::Args;
use crate::modules::files::edit::file_read;
use crate::modules::files::paths::parent;
use crate::modules::host_commands::{change_command, query_command, run, text};
use crate::modules::types::{HostState, ModulePlan, PlanError};

/// A script that runs a program with `$0` as its `SSH_ASKPASS` helper.
const ASKPASS_SCRIPT: &str = r#"SSH_ASKPASS="$0" SSH_ASKPASS_REQUIRE=force exec "$@""#;

/// Plans the generation of the user's SSH key.
pub(super) fn plan(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    existing: Option<&UserFacts>,
) -> Result<(), PlanError> {
    let kind = args.ssh_key_type.as_deref().unwrap_or("rsa");
    let home = args.home.clone().or(existing.map(|existing| existing.home.clone()));
    let home = home.unwrap_or_else(|| format!("/home/{}", args.name));
    let file = args.ssh_key_file.clone().unwrap_or_else(|| format!(".ssh/id_{kind}"));
    let path = if file.starts_with('/') { file } else { format!("{home}/{file}") };
    let public = format!("{path}.pub");
    plan.set_result("ssh_key_file", path.as_str());
    let fingerprint = ["ssh-keygen", "-l", "-f", &public];
    let exists = host_state.path(&path, false)?.is_some();
    if exists && !args.force {
        host_state.require_reads([file_read(&public), query_command(&fingerprint)].into_iter())?;
        if let ReadResult::File(Some(key)) = host_state.get(&file_read(&public))? {
            plan.set_result("ssh_public_key", text(key));
        }
        plan.set_result("ssh_fingerprint", host_state.command_stdout(&fingerprint)?);
        return Ok(());
    }
    // The colon selects the user's primary group, which a new user does not have yet.
    let owner = format!("{}:", args.name);
    let mut chown = vec!["chown", "-h", &owner, &path, &public];
    if exists {
        plan.changes.extend([&path, &public].map(|path| Change::Remove { path: path.clone() }));
    } else if host_state.path(parent(&path), false)?.is_none() {
        chown.push(parent(&path));
        let path = parent(&path).to_owned();
        plan.changes.push(Change::MakeDirectory { path, mode: 0o700, owner: None, group: None });
    }
    let bits = args.ssh_key_bits.filter(|bits| *bits > 0).map(|bits| bits.to_string());
    let comment = args.ssh_key_comment.as_deref().unwrap_or("ansible-generated");
    let mut argv = vec!["ssh-keygen", "-q", "-t", kind, "-C", comment, "-f", &path];
    argv.extend(bits.iter().flat_map(|bits| ["-b", bits.as_str()]));
    let keygen = match args.ssh_key_passphrase.as_deref().filter(|secret| !secret.is_empty()) {
        None => {
            argv.extend(["-N", ""]);
            change_command(&argv)
        }
        // Pass the passphrase through a private helper program, because all users can read
        // arguments (ssh(1), SSH_ASKPASS).
        Some(secret) => {
            let mut askpass_argv = vec!["/bin/sh", "-c", ASKPASS_SCRIPT, "%s"];
            askpass_argv.extend(argv);
            let askpass = format!("#!/bin/sh\nprintf '%s\\n' {}\n", shell_words::quote(secret));
            CommandSpec { script: Some(Bytes::from(askpass)), ..change_command(&askpass_argv) }
        }
    };
    let reason = if exists { "is replaced because of `force`" } else { "does not exist" };
    plan.change(Change::Run(keygen), format!("{path} {reason}"));
    plan.changes.extend([run(&chown), run(&["cat", &public]), run(&fingerprint)]);
    Ok(())
}
