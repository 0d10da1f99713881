//! Undoes the drop-ins that the user has edited on a host, if its node fails with them.
//!
//! Nobody has saved their earlier content. K3s, however, publishes the settings with which it runs in an
//! annotation of its Node (`pkg/nodeconfig/nodeconfig.go`), and the built-in node keeps the same in a file.
//! Equivalent drop-ins can be made from those.

use k3sup_rs_protocol::layout::{NODE_ARGUMENTS_FILE, OMITTED_ARGUMENT};
use k3sup_rs_protocol::{Read, ReadResult};
use serde_json::{Map, Value as Json, json};

use super::api;
use crate::Run;
use crate::survey::drop_ins::{UntriedDropIn, arguments};
use crate::survey::inspection::find_untried_drop_ins;

const ARGUMENTS_POINTER: &str = "/metadata/annotations/k3s.io~1node-args";

const ARGUMENTS_BYTES_MAX: u64 = 1 << 20;

/// A drop-in that has changed since its node started.
#[derive(Debug)]
pub(super) struct EditedDropIn {
    pub(super) path: String,
    rejected_path: String,
    /// Its keys, with the values that the running node has.
    running: Map<String, Json>,
}

/// Returns the edited drop-ins of the host at `index` that can be undone, and warns of the others.
pub(super) async fn find(run: &mut Run<'_>, index: usize) -> Vec<EditedDropIn> {
    let name = run.host_names(&[index]).concat();
    let files = find_untried_drop_ins(run, &name).await;
    let running = if files.is_empty() { None } else { running_arguments(run, index).await };
    let mut edited = Vec::new();
    for UntriedDropIn { path, rejected_path, settings, base } in files {
        let known = running.as_deref().zip(settings);
        match known.and_then(|(running, settings)| running_values(&settings, &base, running)) {
            Some(running) => edited.push(EditedDropIn { path, rejected_path, running }),
            None => run.context.warn(format!(
                "{name}: {path} has changed since its node started, and a mistake in it would keep the node down until you correct it; settings in the inventory are verified and rolled back"
            )),
        }
    }
    edited
}

async fn running_arguments(run: &mut Run<'_>, index: usize) -> Option<Vec<String>> {
    let host = run.hosts.get_mut(index)?;
    let location = run.cluster.locations.get(host.name())?;
    if let Some(path) = location.k3s.as_ref().map(|it| format!("/api/v1/nodes/{}", it.name)) {
        let node = api::get(run, &path).await?;
        return serde_json::from_str(node.pointer(ARGUMENTS_POINTER)?.as_str()?).ok();
    }
    let path = format!("{}/{NODE_ARGUMENTS_FILE}", location.layout.data_dir);
    let (user, read) = (host.observing_user(), Read::File { path, bytes_max: ARGUMENTS_BYTES_MAX });
    match host.read_uncached(&run.context, user.as_deref(), read).await {
        Ok(Ok(ReadResult::File(Some(bytes)))) => serde_json::from_slice(&bytes).ok(),
        _ => None,
    }
}

/// Returns what a drop-in with the keys of `settings` must add to `base` to give the `running` arguments,
/// unless one of their values is secret.
fn running_values(settings: &Json, base: &Json, running: &[String]) -> Option<Map<String, Json>> {
    let mut restored = Map::new();
    for key in settings.as_object().into_iter().flat_map(Map::keys) {
        let key = key.trim_end_matches('+');
        let is_key = |flag: &String| flag.starts_with('-') && flag.trim_start_matches('-') == key;
        let pairs = running.iter().zip(running.iter().skip(1));
        let values: Vec<String> =
            pairs.filter(|(flag, _)| is_key(flag)).map(|(_, it)| it.clone()).collect();
        if values.iter().any(|it| it == OMITTED_ARGUMENT) {
            return None;
        }
        let inherited = base.get(key).map_or_default(arguments);
        restored.extend(match values.strip_prefix(inherited.as_slice()) {
            Some([]) => None,
            Some(added) if !inherited.is_empty() => Some((format!("{key}+"), json!(added))),
            _ => Some((
                key.to_owned(),
                if let [value] = &*values { json!(value) } else { json!(values) },
            )),
        });
    }
    Some(restored)
}

impl EditedDropIn {
    /// Returns the place of the user's version after a rollback.
    pub(super) fn rejected_path(&self) -> String {
        self.rejected_path.clone()
    }

    /// Returns the argument of the tasks that undo the edit.
    pub(super) fn to_json(&self) -> Json {
        let content = format!("{:#}\n", json!(self.running));
        json!({ "path": self.path, "rejected": self.rejected_path, "content": content, "is_new": self.running.is_empty() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_in_returns_to_the_values_with_which_the_node_runs() {
        let arguments =
            "agent --token ******** --kubelet-arg v=2 --kubelet-arg max-pods=50 --debug true -v 3";
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        let (new, none) = (json!({ "kubelet-arg+": ["nonsense=1"] }), json!({}));
        for (settings, base, expected) in [
            (&new, &none, json!({ "kubelet-arg": ["v=2", "max-pods=50"] })),
            (&new, &json!({ "kubelet-arg": "v=2" }), json!({ "kubelet-arg+": ["max-pods=50"] })),
            (&new, &json!({ "kubelet-arg": ["v=2", "max-pods=50"] }), json!({})),
            (
                &json!({ "debug": false, "v": 9, "docker": true }),
                &none,
                json!({ "debug": "true", "v": "3" }),
            ),
            (&json!({ "token": "new" }), &none, Json::Null),
        ] {
            assert_eq!(
                json!(running_values(settings, base, &arguments)),
                expected,
                "{settings} {base}"
            );
        }
    }
}
