//! Compares the settings in the nodes' files with the inventory's, so that rules need no record of an earlier run.

use serde_json::{Map, Value as Json, json};

use super::{Intent, Observation, RestartKind, all};
use crate::NodeLocation;
use crate::envelope::forecast::{overrides_path, settings};
use crate::node::settings_of;
use crate::survey::components::KUBELET;
use k3sup_rs_cluster::k3s::ComponentSettings;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_runner::hosts::host::HostRun;

/// The key of the controller manager's arguments in `config`.
pub(super) const CONTROLLERS: &str = "kube-controller-manager-arg";

/// A node's configuration file, and the fields that the inventory gives its kubelet.
#[derive(Clone)]
struct Files {
    config: Json,
    kubelet: Json,
}

/// The settings of one node before and after the run. They are equal unless the run restarts it.
pub(super) struct NodeChange<'r> {
    pub(super) host: &'r HostRun,
    pub(super) location: &'r NodeLocation,
    pub(super) has_kubelet: bool,
    before: Files,
    after: Files,
    /// The settings with the user's own drop-ins, which may append arguments to those of `before`.
    installed: Json,
}

impl NodeChange<'_> {
    /// Returns the settings of the component whose arguments have `key`, before and after.
    pub(super) fn component(&self, key: &str) -> [ComponentSettings; 2] {
        let is_present = if key == CONTROLLERS { self.host.is_server() } else { self.has_kubelet };
        if !is_present {
            return Default::default();
        }
        let [base, installed] =
            [&self.before.config, &self.installed].map(|it| ComponentSettings::new(it, key));
        [&self.before, &self.after].map(|files| {
            let own = ComponentSettings::new(&files.config, key).with_extension(&base, &installed);
            if key == KUBELET { own.with_file(files.kubelet.clone()) } else { own }
        })
    }

    pub(super) fn values(&self, key: &str, setting: &str) -> [Option<String>; 2] {
        self.component(key).map(|it| it.value(setting))
    }
}

/// Returns all nodes, or none unless `intent` restarts some with new settings.
pub(super) fn of<'r>(
    intent: &Intent,
    observation: &Observation<'r, '_>,
) -> Result<Vec<NodeChange<'r>>, ReadError> {
    let cluster = observation.cluster();
    let applies = intent.restart == RestartKind::NewSettings
        && !intent.is_partial
        && !intent.restarting.is_empty()
        && cluster.has_kubernetes();
    let hosts = observation.hosts().filter(|host| applies && !host.is_out);
    let nodes = hosts.filter_map(|host| Some((host, cluster.locations.get(host.name())?)));
    all(nodes.map(|(host, location)| {
        let wanted = settings_of(host);
        let installation = host.facts().and_then(|facts| facts.k3s.first());
        let installed = installation.map_or(Json::Null, |k3s| json!(k3s.settings));
        // An adopted node keeps the settings that the inventory lacks.
        let is_adopted = installation.is_some_and(|k3s| !k3s.is_own);
        let kept = installed.as_object().filter(|_| is_adopted).cloned().unwrap_or_default();
        let files = |config: Map<String, Json>, kubelet: Map<String, Json>| Files {
            config: Json::Object(kept.clone().into_iter().chain(config).collect()),
            kubelet: Json::Object(kubelet),
        };
        let after = files(wanted.config(), wanted.kubelet_config());
        let before = if intent.restarts(host) {
            let config = if is_adopted {
                overrides_path(location)
            } else {
                location.layout.config_file.clone()
            };
            let kubelet =
                format!("{}/agent/etc/kubelet.conf.d/50-k3sup.conf", location.layout.data_dir);
            let [config, kubelet] = [config, kubelet].map(|path| observation.file(host, path));
            files(config?.map_or_default(settings), kubelet?.map_or_default(settings))
        } else {
            after.clone()
        };
        let (has_kubelet, installed) =
            (cluster.has_kubelet(host.name()), if is_adopted { Json::Null } else { installed });
        Ok(NodeChange { host, location, has_kubelet, before, after, installed })
    }))
}
