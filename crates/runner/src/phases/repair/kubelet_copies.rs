//! Finds the copies that K3s makes of the kubelet's configuration. Performs no I/O.
//!
//! At each start, K3s copies the file and the directory that `kubelet-arg` names into the kubelet's
//! drop-in directory, unless they are in there already (k3s `pkg/daemons/agent/agent.go`). It never
//! deletes a copy, so the settings would outlast the removal or the rollback of their argument.

use k3sup_rs_cluster::__private::ComponentSettings;
use k3sup_rs_cluster::layout::Layout;
use serde_json::json;

use crate::context::RunContext;
use crate::hosts::host::HostRun;
use crate::survey::components::{KUBELET, has_file_in, kubelet_settings};

const DIRECTORY: &str = "kubelet.conf.d";

/// The kubelet's arguments, and the names of their copies.
const COPIES: [(&str, &str); 2] =
    [("config", "10-cli-config.conf"), ("config-dir", "20-cli-config-dir")];

/// A path that K3s may write with the installed settings, or with those of the inventory.
pub(crate) struct KubeletCopy {
    pub(crate) path: String,
    /// Whether K3s writes it again when it starts with the installed settings, so that it can be
    /// deleted without a backup.
    pub(crate) is_disposable: bool,
}

/// Returns the copies on `host`. Only an installed K3s has any.
pub(crate) fn of(context: &RunContext<'_>, host: &HostRun, layout: &Layout) -> Vec<KubeletCopy> {
    let mut installations = host.facts().into_iter().flat_map(|facts| &facts.k3s);
    let Some(k3s) = installations.find(|it| it.service == layout.service) else {
        return Vec::new();
    };
    let installed = ComponentSettings::new(&json!(k3s.settings), KUBELET);
    let has_drop_ins = has_file_in(context, host, "config.yaml.d");
    find(&layout.data_dir, &installed, &kubelet_settings(context, host), has_drop_ins)
}

/// `has_drop_ins` says that the inventory has K3s drop-ins, which may add arguments to `wanted`.
fn find(
    data_dir: &str,
    installed: &ComponentSettings,
    wanted: &ComponentSettings,
    has_drop_ins: bool,
) -> Vec<KubeletCopy> {
    let copy = |(argument, name): (&str, &str)| {
        // Another path may lead into the same directory, and any other value may be an original.
        let is_outside = |source: String| source.starts_with('/') && !source.contains(DIRECTORY);
        let [now, next] = [installed, wanted].map(|it| it.value(argument).map(is_outside));
        (now == Some(true) || next == Some(true) || has_drop_ins).then(|| KubeletCopy {
            path: format!("{data_dir}/agent/etc/{DIRECTORY}/{name}"),
            is_disposable: now == Some(true) && next != Some(false),
        })
    };
    COPIES.into_iter().filter_map(copy).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_installed_k3s_copies_is_disposable() {
        let (outside, none) = ("config=/etc/kubelet.yaml", "v=2");
        let inside = "config=/data/agent/etc/kubelet.conf.d/10-cli-config.conf";
        let settings = |it: &str| ComponentSettings::new(&json!({ KUBELET: [it] }), KUBELET);
        for (installed, wanted, expected) in [
            (none, none, None),
            (inside, none, None),
            ("--config", none, None),
            (outside, none, Some(true)),
            (outside, outside, Some(true)),
            (outside, inside, Some(false)),
            (inside, outside, Some(false)),
            (none, outside, Some(false)),
        ] {
            let copies = find("/data", &settings(installed), &settings(wanted), false);
            let found = copies.first().map(|it| it.is_disposable);
            assert_eq!(found, expected, "{installed} to {wanted}");
        }
        let copies = find("/data", &settings(none), &settings(none), true);
        assert_eq!(copies.iter().map(|it| it.is_disposable).collect::<Vec<_>>(), [false; 2]);
    }
}
