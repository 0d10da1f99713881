//! Reads the settings that the inventory gives the Kubernetes components of a host.

use k3sup_rs_cluster::k3s::ComponentSettings;
use serde_json::{Value as Json, json};

use k3sup_rs_runner::hosts::host::HostRun;

use crate::node::settings_of;

/// The key of the kubelet's arguments in `config`.
pub(crate) const KUBELET: &str = "kubelet-arg";

/// Returns the paths that the inventory variable `files` writes on the host, separated by spaces.
pub(crate) fn file_destinations(host: &HostRun) -> String {
    let files = settings_of(host).files();
    let paths =
        files.as_array().into_iter().flatten().filter_map(|file| file.get("dest")?.as_str());
    paths.collect::<Vec<_>>().join(" ")
}

/// Returns the file and the directory that the host's K3s copies for its kubelet, and without which it does not start.
pub(crate) fn kubelet_sources(host: &HostRun) -> Vec<String> {
    let installations = host.facts().into_iter().flat_map(|facts| &facts.k3s);
    let kubelets = installations.map(|k3s| ComponentSettings::new(&json!(k3s.settings), KUBELET));
    let sources = kubelets.flat_map(|it| ["config", "config-dir"].map(|name| it.value(name)));
    sources.flatten().filter(|source| is_copied(source)).collect()
}

/// Returns whether K3s certainly copies `source`. Another path may lead into the kubelet's own directory.
pub(crate) fn is_copied(source: &str) -> bool {
    source.starts_with('/') && !source.contains("/agent/etc/kubelet.conf.d")
}

/// Returns the settings of the host's kubelet.
pub(crate) fn kubelet_settings(host: &HostRun) -> ComponentSettings {
    let settings = settings_of(host);
    ComponentSettings::new(&Json::Object(settings.config()), KUBELET)
        .with_file(Json::Object(settings.kubelet_config()))
}
