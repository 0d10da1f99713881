//! Renders and parses the configuration that a run would write, before any host is changed.

use std::collections::BTreeMap;

use k3sup_rs_ansible::playbook::{Playbook, VarLayer};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;

use super::planned_files::{PlannedFile, visit_planned_files};
use crate::Run;
use crate::observe::ClusterRun as _;

/// The content of a host's files, by path. This is also the order in which a node reads them.
pub(crate) type HostFiles = BTreeMap<String, String>;

/// Refuses a playbook that would write a value that its file cannot hold, or a
/// configuration that the node cannot read. Returns the files of each host.
pub(crate) fn check_planned_configuration(
    run: &Run<'_>,
    playbook: &Playbook,
) -> Result<BTreeMap<String, HostFiles>, Failure> {
    let mut files: BTreeMap<String, HostFiles> = BTreeMap::new();
    let is_changed = |host: &HostRun| !host.observe_only && host.connect_error.is_none();
    visit_planned_files(run, playbook, &is_changed, &VarLayer::new(), &mut |file| {
        let host = file.host.name();
        let location = run.cluster.locations.get(host);
        let is_registries = file.is_private_registry();
        if !is_registries && !location.is_some_and(|it| is_configuration(file, &it.layout)) {
            return Ok(());
        }
        match file.content() {
            Ok(Some(content)) if is_registries => {
                check_registries(run, host, &file.path, &content.text)?;
            }
            Ok(content) => {
                let entry = content.map(|content| (file.path.clone(), content.text));
                files.entry(host.to_owned()).or_default().extend(entry);
            }
            Err(error) if file.is_certain && !error.is_undefined => {
                return Err(refusal(&run.context, host, &error.message));
            }
            // The task reports the error itself if it persists.
            Err(_) => {}
        }
        Ok(())
    })?;
    run.hosts.iter().try_for_each(|host| {
        files.get(host.name()).map_or(Ok(()), |files| check_node_files(run, host, files))
    })?;
    Ok(files)
}

/// Parses those of `files` that the node on `host` reads when it starts.
pub(super) fn check_node_files(
    run: &Run<'_>,
    host: &HostRun,
    files: &HostFiles,
) -> Result<(), Failure> {
    let location = run.cluster.locations.get(host.name());
    let (Some(role @ (Role::Server | Role::Agent)), Some(location)) = (host.fleet.role, location)
    else {
        return Ok(());
    };
    let refusal = |reason: String| {
        refusal(
            &run.context,
            host.name(),
            &format!("the node would not start with this configuration:\n{reason}"),
        )
        .hint("correct the inventory variable that the setting comes from, such as `config`")
    };
    let layout = &location.layout;
    if let Some((path, text)) =
        files.get_key_value(&format!("{}/registries.yaml", layout.config_dir))
    {
        check_registries(run, host.name(), path, text)?;
    }
    let settings = files.iter().filter(|(path, _)| path.starts_with(&layout.config_file));
    let settings: Vec<(&str, &str)> =
        settings.map(|(path, text)| (path.as_str(), text.as_str())).collect();
    run.provisioner().check_config(role, &settings).map_err(refusal)
}

fn check_registries(run: &Run<'_>, host: &str, path: &str, text: &str) -> Result<(), Failure> {
    run.provisioner().check_registries(path, text).map_err(|errors| {
        refusal(
            &run.context,
            host,
            &format!("`k3s_registries` is invalid:\n{}", yaml::report(&errors)),
        )
    })
}

fn refusal(context: &RunContext<'_>, host: &str, reason: &str) -> Failure {
    let message = context.masker.mask(&format!("{host}: {reason}"));
    Failure::new(ExitCode::BadInput, message).hint("no configuration was changed")
}

/// Returns whether `file` is generated from variables, for the host's node or load balancer.
fn is_configuration(file: &PlannedFile<'_, '_>, layout: &Layout) -> bool {
    let path = &file.path;
    let belongs_to_service = file.host.fleet.role == Some(Role::LoadBalancer)
        || path.starts_with(&layout.config_dir)
        || path.starts_with(&layout.unit_dir);
    belongs_to_service && !file.is_directory() && !file.is_copy_of_local_file()
}
