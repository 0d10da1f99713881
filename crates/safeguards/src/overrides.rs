//! Refuses overrides of built-in files that would be ignored, or would restart a node unguarded.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::{self, Node, SourcePosition, Value};

use crate::distribution::embedded_files;
use k3sup_rs_runner::files::library::{Library, OverrideDirectory};
use k3sup_rs_runner::files::source_files::read;

/// The names that built-in playbooks once had, each with the file that does the work now. The user's
/// own playbooks share `./playbooks` with the overrides, so only its name shows that a file is one.
const RETIRED: [(&str, &str); 15] = [
    ("forget-node.yml", "delete-node-records.yml"),
    ("k3s/bootstrap-source.yml", "k3s/check-rotation-version.yml"),
    ("k3s/forget-node.yml", "k3s/delete-node-records.yml"),
    ("k3s/forget-password.yml", "k3s/delete-node-password.yml"),
    ("k3s/kept.yml", "k3s/configure-adopted.yml"),
    ("k3s/secrets-encrypt-agree.yml", "k3s/secrets-encrypt-verify.yml"),
    ("k3s/step-back.yml", "k3s/stop-leaving-server.yml"),
    ("k3s/token-of-agents.yml", "k3s/check-agent-token.yml"),
    ("loadbalancer-remember.yml", "loadbalancer-record-state.yml"),
    ("machine.yml", "maintain-host.yml"),
    ("rollback.yml", "rollback-files.yml"),
    ("start-finish.yml", "rollback-files.yml"),
    ("take-out.yml", "remove-etcd-member.yml"),
    ("upgrade-finish.yml", "release/finish.yml"),
    ("upgrade-restart.yml", "upgrade-node.yml"),
];

/// Fails if an override in `library` cannot be honoured by a run of `playbook`.
pub(crate) fn check(library: &Library, playbook: &str) -> Result<(), Failure> {
    let Some(directory) = library.override_directory() else { return Ok(()) };
    for (name, current) in RETIRED {
        let mut paths = directory.candidates("playbooks", name).into_iter();
        if let Some(path) = paths.find(|path| path.is_file()) {
            let advice =
                format!("move your changes into a copy of {current}, and delete this file");
            return Err(unmatched(&path, &advice));
        }
    }
    if directory.is_explicit {
        refuse_strays(directory, playbook)?;
    }
    let overrides = library.overrides().into_iter();
    let files = overrides.filter_map(|(name, _)| library.playbook(name).ok());
    // The run that needs a file reports its syntax errors.
    let mut documents = files.filter_map(|it| yaml::parse(&it.origin, &it.file.text).ok());
    let restart = documents.find_map(|document| find_restart(document.root()));
    restart.map_or(Ok(()), |position| Err(restart_refusal(&position)))
}

/// Refuses a playbook or template beside the overrides that is none, and that no other file names.
fn refuse_strays(directory: &OverrideDirectory, playbook: &str) -> Result<(), Failure> {
    let built_in = embedded_files().filter_map(|(path, _)| path.split_once('/'));
    let built_in = built_in.chain([("playbooks", playbook)]);
    let known: BTreeSet<PathBuf> =
        built_in.flat_map(|(kind, name)| directory.candidates(kind, name)).collect();
    let folders: BTreeSet<&Path> = known.iter().filter_map(|path| path.parent()).collect();
    let entries = folders.iter().filter_map(|folder| folder.read_dir().ok()).flatten().flatten();
    let paths = entries.map(|entry| entry.path()).filter(|path| {
        path.extension().is_some_and(|suffix| ["yml", "yaml", "j2"].iter().any(|it| suffix == *it))
    });
    let files: Vec<(PathBuf, String)> =
        paths.filter_map(|path| Some((path.clone(), read(&path, None).ok()??))).collect();
    for (path, text) in files.iter().filter(|(path, _)| !known.contains(path)) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_used = files.iter().any(|(other, text)| other != path && text.contains(&*name));
        // Inventories and files of variables are mappings.
        let is_data = !name.ends_with(".j2")
            && yaml::parse(&name, text).is_ok_and(|it| matches!(it.root().value, Value::Map(_)));
        if !is_used && !is_data {
            return Err(unmatched(path, "give it the name of the built-in file that it replaces"));
        }
    }
    Ok(())
}

fn unmatched(path: &Path, advice: &str) -> Failure {
    let message = format!("{} overrides no built-in file, so it would be ignored", path.display());
    Failure::new(ExitCode::BadInput, message)
        .hint(advice)
        .hint("if it is not meant as an override, rename it or move it to another directory")
}

/// Returns the position of a task that plainly restarts the node's service. One whose arguments are
/// computed is refused when it is planned.
fn find_restart(node: &Node) -> Option<SourcePosition> {
    let argument = |name| node.get(name).and_then(Node::as_str).unwrap_or_default();
    let is_node = |name: &str| {
        name.contains("layout.service }}") && name.ends_with("}}")
            || ["k3s", "k3s-agent", "k3sup"].contains(&name.trim_suffix(".service"))
    };
    match &node.value {
        _ if argument("state") == "restarted" && is_node(argument("name")) => {
            Some(node.mark.clone())
        }
        Value::Seq(items) => items.iter().find_map(find_restart),
        Value::Map(entries) => entries.iter().find_map(|entry| find_restart(&entry.value)),
        _ => None,
    }
}

/// Returns the error for the task at `position`, which restarts a node.
pub(crate) fn restart_refusal(position: &SourcePosition) -> Failure {
    let message = format!("{position}: this override restarts a node without its safeguards");
    Failure::new(ExitCode::BadInput, message)
        .hint("use the module `node_disruption`, which drains, verifies and rolls back the node")
}
