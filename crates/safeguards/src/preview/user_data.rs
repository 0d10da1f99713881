//! Collects the files that `up` would write to a new node, for the templates of user data.

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::is_secret_name;
use k3sup_rs_inventory::variables::PROFILE_FILES;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::{RenderedText, Var, Vars};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::bad_input;
use super::config_check::{HostFiles, check_node_files};
use super::planned_files::{ContentError, PlannedFile, visit_planned_files};
use crate::Run;
use crate::workloads::variables::list;

/// The variable through which a template asks for the node's files.
pub(super) const NODE_FILES: &str = "node_files";

/// The settings that `up` applies by other means than files of text.
const NOT_IN_USER_DATA: [&str; 10] = [
    "charts",
    "files",
    "firewall",
    "k3s_airgap_images",
    "k3s_bin_dir",
    "k3s_binary",
    "k3s_selinux_rpm",
    "manifests",
    "node_packages",
    "snapshot.s3.config_secret",
];

/// A file on a new node.
struct NodeFile {
    path: String,
    mode: String,
    content: RenderedText,
}

/// Returns the variables `node_files` and `node_directories`, and `withheld_files`: the paths of
/// the files that are left out because they hold a secret and `with_secrets` is not set.
pub(super) fn user_data_vars(
    run: &Run<'_>,
    host: &HostRun,
    vars: &Vars,
    with_secrets: bool,
) -> Result<VarLayer, Failure> {
    let is_set = |name: &str| {
        run.context.engine.condition(&format!("{name} | default(false) is truthy"), vars)
            == Ok(true)
    };
    if is_set("kubernetes_version") {
        return Err(bad_input(
            "user data cannot install Kubernetes for the built-in node".to_owned(),
        )
        .hint(
            "render it with `-e kubernetes_version=`, and run `up` once the machines have booted",
        ));
    }
    for name in NOT_IN_USER_DATA.into_iter().filter(|name| is_set(name)) {
        run.context
            .warn(format!("user data cannot apply `{name}`; run `up` once the machine has booted"));
    }
    let (mut files, directories) = new_node_files(run, host, is_set("first"))?;
    files.extend(profile_files(run, vars)?);
    let contents = files.iter().map(|file| (file.path.clone(), file.content.text.clone()));
    check_node_files(run, host, &contents.collect::<HostFiles>())?;
    let token_file =
        run.cluster.locations.get(host.name()).map(|location| &location.layout.token_file);
    let is_token = |file: &NodeFile| Some(&file.path) == token_file;
    let (withheld, files): (Vec<NodeFile>, Vec<NodeFile>) = files
        .into_iter()
        .partition(|file| !with_secrets && (is_token(file) || holds_secret(&run.context, file)));
    let withheld: Vec<&NodeFile> = withheld.iter().filter(|file| !is_token(file)).collect();
    for NodeFile { path, .. } in &withheld {
        run.context.warn(format!(
            "{path} holds a secret and is left out; pass --with-token, or put it on the machine before the token"
        ));
    }
    let entry = |file: &NodeFile| json!({ "path": file.path, "mode": file.mode, "content": file.content.text });
    Ok(VarLayer::from([
        (NODE_FILES.to_owned(), Var::Plain(files.iter().map(entry).collect())),
        ("node_directories".to_owned(), Var::Plain(directories.into())),
        (
            "withheld_files".to_owned(),
            Var::Plain(withheld.iter().map(|file| json!(file.path)).collect()),
        ),
    ]))
}

/// Returns the files that the settings of `cluster_audit` and `cluster_hardened` name.
fn profile_files(run: &Run<'_>, vars: &Vars) -> Result<Vec<NodeFile>, Failure> {
    #[derive(Deserialize)]
    struct File {
        dest: String,
        content: String,
    }
    let (files, _) = list::<File>(&run.context.engine, vars, PROFILE_FILES).map_err(bad_input)?;
    let node_file = |File { dest, content }| NodeFile {
        path: dest,
        mode: "0600".to_owned(),
        content: RenderedText { text: content, secret: false },
    };
    Ok(files.into_iter().map(node_file).collect())
}

/// Returns the files and directories that `site.yml` leaves on `host`. Programs are omitted,
/// because the machine downloads them.
fn new_node_files(
    run: &Run<'_>,
    host: &HostRun,
    is_first: bool,
) -> Result<(Vec<NodeFile>, Vec<Json>), Failure> {
    let (_, playbook) = k3sup_rs_runner::inspect::read(
        &run.context.library,
        run.fleet.distribution,
        "site.yml",
        &run.context.options,
    )?;
    let mut overrides = VarLayer::from([
        ("pod_check".to_owned(), Var::Plain(false.into())),
        ("k3sup_is_user_data".to_owned(), Var::Plain(true.into())),
        ("k3s_source".to_owned(), Var::Plain(json!({ "binary": "", "url": "", "images": [] }))),
    ]);
    if host.fleet.role == Some(Role::Server) {
        let action = if is_first { "init" } else { "join" };
        let bootstrap =
            json!({ "action": action, "via": null, "server_url": null, "remove": [], "api": null });
        // A `site.yml` that overrides the built-in one may use either name.
        for name in ["bootstrap", "k3sup_bootstrap"] {
            overrides.insert(name.to_owned(), Var::Plain(bootstrap.clone()));
        }
    }
    let bin_dir = run.cluster.locations.get(host.name()).map(|location| &location.layout.bin_dir);
    let (mut files, mut directories) = (Vec::<NodeFile>::new(), Vec::new());
    let mut add = |file: &PlannedFile<'_, '_>| -> Result<(), ContentError> {
        let path = file.path.clone();
        let mode = file.argument("mode")?.map(|mode| mode.text);
        if file.is_directory() {
            directories.extend(mode.map(|mode| json!({ "path": path, "mode": mode })));
            return Ok(());
        }
        let Some(content) = file.content()? else {
            run.context.warn(format!("{path} is left out: it is too large, or not text"));
            return Ok(());
        };
        let planned = NodeFile { path, mode: mode.unwrap_or_else(|| "0644".to_owned()), content };
        match files.iter_mut().find(|earlier| earlier.path == planned.path) {
            // `up` replaces `cluster-init` once the cluster exists, which it does not yet.
            Some(_) if is_first => {}
            Some(earlier) => *earlier = planned,
            None => files.push(planned),
        }
        Ok(())
    };
    visit_planned_files(
        run,
        &playbook,
        &|other| other.name() == host.name(),
        &overrides,
        &mut |file| {
            if bin_dir.is_some_and(|bin_dir| file.path.starts_with(bin_dir)) {
                return Ok(());
            }
            if !file.is_certain {
                let (path, task) = (&file.path, &file.step.task.name);
                run.context.warn(format!(
                    "{path} is left out: only the host can tell whether \"{task}\" runs"
                ));
                return Ok(());
            }
            add(file).map_err(|error| bad_input(error.message))
        },
    )?;
    Ok((files, directories))
}

/// Returns whether a file holds a secret. That a secret was read is not enough, because a
/// variable such as `snapshot` counts as secret if any part of it is.
fn holds_secret(context: &RunContext<'_>, NodeFile { path, content, .. }: &NodeFile) -> bool {
    let text = &content.text;
    let is_secret_line = |line: &str| match line.split_once([':', '=']) {
        _ if line.starts_with('#') => false,
        Some((key, value)) => {
            let has_password = value.contains("://") && value.contains('@');
            has_password || is_secret_name(key.trim()) || matches!(key.trim(), "vpn-auth" | "auth")
        }
        None => false,
    };
    let has_named_values = [".yaml", ".service"].iter().any(|suffix| path.ends_with(suffix));
    content.secret
        && (!has_named_values
            || text.lines().any(is_secret_line)
            || context.masker.mask(text) != *text)
}
