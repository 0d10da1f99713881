//! Finds the containers that miss an edit of a `ConfigMap` or Secret, because they read it only when they
//! start.
//!
//! They are recorded by their IDs, which a restart changes. Times would not do: Kubernetes has none for a
//! single key, and the clocks of the nodes differ.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::{ApiError, ManifestSet};
use serde::Deserialize as _;
use serde_json::Value as Json;

use super::consequences::Edit;
use super::prediction::dry_run;
use super::unchanged::is_applied;
use super::{Desired, charts, items, text};
use crate::discovery::{ObjectName, object_path, pods_path};
use crate::objects::Pod;
use crate::rollouts::{outdated, pending};
use crate::{Client, ClusterObjects, workloads};

/// The kinds that pods read, each with the start of the names of the fields that refer to it.
const KINDS: [(&str, &str); 2] = [("ConfigMap", "configMap"), ("Secret", "secret")];

/// The contents of objects. One that does not exist is null.
type Contents = BTreeMap<ObjectRef, Json>;

/// A container that has read an object.
struct Reader {
    container_id: String,
    object: ObjectRef,
    /// The only key that it has read, unless it has read all.
    key: Option<String>,
}

impl Reader {
    fn entry(&self) -> String {
        outdated::entry(&self.object.to_string(), &self.container_id)
    }

    fn path(&self) -> String {
        let ObjectRef { kind, namespace, name } = &self.object;
        object_path("v1", kind, namespace, name)
    }

    /// Returns the keys and values that it reads from `object`.
    fn values<'a>(&self, object: &'a Json) -> BTreeMap<&'a String, &'a Json> {
        let maps = ["data", "binaryData"].into_iter().filter_map(|it| object.get(it)?.as_object());
        maps.flatten().filter(|(key, _)| self.key.as_ref().is_none_or(|it| it == *key)).collect()
    }

    /// Returns whether it would read something else from `after` than from `before`.
    fn misses_edit(&self, before: &Contents, after: &Contents) -> bool {
        let versions = before.get(&self.object).zip(after.get(&self.object));
        versions.is_some_and(|(old, new)| !new.is_null() && self.values(old) != self.values(new))
    }
}

/// Returns whether pods can read objects of this kind.
pub(super) fn is_readable(name: &ObjectName) -> bool {
    name.group().is_empty() && KINDS.iter().any(|(kind, _)| name.kind == *kind)
}

/// Returns what the containers of `pod` have read at their start. One that has yet to start, or has
/// crashed, reads the current values next.
fn readers(pod: &Json) -> Vec<Reader> {
    let (namespace, mut readers) = (text(pod, "/metadata/namespace"), Vec::new());
    for group in ["initContainer", "container"] {
        let containers = items(pod, &format!("/spec/{group}s"));
        for status in items(pod, &format!("/status/{group}Statuses")) {
            let has_finished =
                status.pointer("/state/terminated/exitCode").is_some_and(|it| it == 0);
            let has_started = has_finished || status.pointer("/state/running").is_some();
            let container = containers.iter().find(|it| it.get("name") == status.get("name"));
            let Some(container) = container.filter(|_| has_started) else { continue };
            for (kind, field) in KINDS {
                let mounted = mounted_keys(pod, container, field, has_finished);
                for (name, key) in variable_keys(container, field).into_iter().chain(mounted) {
                    let object = ObjectRef::new(kind, namespace, name);
                    let container_id = text(status, "/containerID").to_owned();
                    readers.push(Reader { container_id, object, key: key.map(str::to_owned) });
                }
            }
        }
    }
    readers
}

/// The name of an object, and one of its keys or all.
type Source<'a> = (&'a str, Option<&'a str>);

fn variable_keys<'a>(container: &'a Json, field: &str) -> Vec<Source<'a>> {
    let (single, whole) = (format!("/valueFrom/{field}KeyRef"), format!("/{field}Ref"));
    let single = items(container, "/env").iter().filter_map(|it| it.pointer(&single));
    let whole = items(container, "/envFrom").iter().filter_map(|it| it.pointer(&whole));
    single
        .chain(whole)
        .map(|it| (text(it, "/name"), it.get("key").and_then(Json::as_str)))
        .collect()
}

/// The kubelet updates a mounted volume, but no `subPath` of it. A container that `has_finished` sees neither.
fn mounted_keys<'a>(
    pod: &'a Json,
    container: &'a Json,
    field: &str,
    has_finished: bool,
) -> Vec<Source<'a>> {
    let mut keys = Vec::new();
    for mount in items(container, "/volumeMounts") {
        let sub_path = mount.get("subPath").and_then(Json::as_str);
        let is_fixed = has_finished || sub_path.is_some() || mount.get("subPathExpr").is_some();
        let volume =
            items(pod, "/spec/volumes").iter().find(|it| it.get("name") == mount.get("name"));
        let Some(volume) = volume.filter(|_| is_fixed) else { continue };
        let parts = items(volume, "/projected/sources").iter().chain([volume]);
        for source in parts.filter_map(|it| it.get(field)) {
            let name = source.get("secretName").and_then(Json::as_str);
            let (name, files) = (name.unwrap_or(text(source, "/name")), items(source, "/items"));
            let is_mounted = |file: &&Json| {
                sub_path.is_none_or(|it| std::path::Path::new(text(file, "/path")).starts_with(it))
            };
            keys.extend(files.iter().filter(is_mounted).map(|it| (name, Some(text(it, "/key")))));
            keys.extend(files.is_empty().then_some((name, sub_path)));
        }
    }
    keys
}

/// Returns the pods of the workloads in `namespaces`, and what their containers have read.
async fn read_pods(
    client: &Client,
    namespaces: BTreeSet<&str>,
) -> Result<(Vec<Pod>, Vec<Reader>), ApiError> {
    let (mut pods, mut all) = (Vec::new(), Vec::new());
    for namespace in namespaces {
        for object in client.list::<Json>(&pods_path(namespace)).await? {
            let pod = Pod::deserialize(&object).unwrap_or_default();
            if workloads::name_of(&pod).is_some() {
                all.extend(readers(&object));
                pods.push(pod);
            }
        }
    }
    Ok((pods, all))
}

/// Returns the warning that stands in for theirs after a failed read.
pub(super) fn unknown(error: &ApiError) -> String {
    format!("it is unknown whether running pods see the new settings: {error}")
}

/// Returns the warnings that would follow `edits`.
pub(super) async fn predict(
    objects: &ClusterObjects<'_>,
    edits: &[Edit<'_>],
) -> Result<Vec<String>, ApiError> {
    let (mut before, mut after) = (Contents::new(), Contents::new());
    let (mut namespaces, mut replaced) = (BTreeSet::new(), BTreeSet::new());
    for &Edit { desired: Desired { name, .. }, live, next } in edits {
        if live == next || live.is_null() {
            continue;
        }
        if is_readable(name) {
            namespaces.insert(name.effective_namespace());
            before.insert(name.qualified(), live.clone());
            after.insert(name.qualified(), next.clone());
        } else if live.pointer("/spec/template") != next.pointer("/spec/template") {
            replaced.insert(name.qualified().to_string());
        }
    }
    let (pods, readers) = read_pods(objects.client, namespaces).await?;
    let missing = readers.iter().filter(|it| it.misses_edit(&before, &after));
    let entries: BTreeSet<String> = missing.map(Reader::entry).collect();
    let mut warnings = outdated::read(objects, &entries, &pods).await?;
    warnings.retain(|workload, _| !replaced.contains(workload));
    Ok(warnings.values().map(|warning| format!("after this run, {warning}")).collect())
}

/// What the running containers have read of the objects that a run may edit.
pub(super) struct Readings {
    readers: Vec<Reader>,
    /// Their objects before the run.
    before: Contents,
    /// The entries of earlier runs.
    recorded: BTreeSet<String>,
}

impl Readings {
    /// Reads them, and records the effect of the manifests in advance, so that a killed run loses nothing.
    /// Only [`Self::finish`] can tell what a chart has edited.
    pub(super) async fn start(
        client: &Client,
        set: &ManifestSet,
        desired: &[Desired<'_>],
    ) -> Result<Option<Self>, ApiError> {
        let own = desired.iter().filter(|it| it.left_alone.is_none() && is_readable(&it.name));
        let own: BTreeMap<ObjectRef, &Desired<'_>> =
            own.map(|it| (it.name.qualified(), it)).collect();
        let of_charts: BTreeSet<&str> = desired
            .iter()
            .filter(|it| charts::is_chart(&it.object))
            .map(|it| charts::release(&it.object).0)
            .chain(set.releases().iter().map(|it| it.namespace.as_str()))
            .filter(|namespace| !namespace.is_empty())
            .collect();
        let mut namespaces = of_charts.clone();
        namespaces.extend(own.values().map(|it| it.name.effective_namespace()));
        if namespaces.is_empty() {
            return Ok(None);
        }
        let (_, mut readers) = read_pods(client, namespaces).await?;
        readers.retain(|Reader { object, .. }| {
            own.contains_key(object) || of_charts.contains(object.namespace.as_str())
        });
        let before = read_contents(client, &readers).await?;
        let mut after = Contents::new();
        for reader in &readers {
            let name = reader.object.clone();
            if let Some((desired, live)) = own.get(&name).zip(before.get(&name))
                && !after.contains_key(&name)
                && !is_applied(&desired.object, live)
            {
                // An invalid manifest edits nothing, and `finish` records what this misses.
                let next = dry_run(client, &reader.path(), &desired.object).await;
                after.insert(name, next.unwrap_or_default().0);
            }
        }
        let recorded = pending::Record::read(client).await?.outdated;
        let readings = Self { readers, before, recorded };
        readings.record(client, &after).await?;
        Ok(Some(readings))
    }

    /// Records the effect that the run has had.
    pub(super) async fn finish(&self, client: &Client) -> Result<(), ApiError> {
        if self.readers.is_empty() {
            return Ok(());
        }
        self.record(client, &read_contents(client, &self.readers).await?).await
    }

    /// Also drops the entries of the containers that have ended.
    async fn record(&self, client: &Client, after: &Contents) -> Result<(), ApiError> {
        let is_outdated = |it: &&Reader| {
            it.misses_edit(&self.before, after) || self.recorded.contains(&it.entry())
        };
        let entries: BTreeSet<String> =
            self.readers.iter().filter(is_outdated).map(Reader::entry).collect();
        pending::set_outdated(client, &entries).await
    }
}

async fn read_contents(client: &Client, readers: &[Reader]) -> Result<Contents, ApiError> {
    let paths: BTreeMap<ObjectRef, String> =
        readers.iter().map(|it| (it.object.clone(), it.path())).collect();
    let mut contents = Contents::new();
    for (name, path) in paths {
        contents.insert(name, client.find::<Json>(&path).await?.unwrap_or_default());
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the keys of the `ConfigMap` `c` whose edit the only container in `group` would miss.
    fn missed_keys(group: &str, container: &Json, state: &Json) -> String {
        let file = json!({ "name": "c", "items": [{ "key": "b", "path": "conf/file" }] });
        let volumes = json!([
            { "name": "all", "configMap": { "name": "c" } },
            { "name": "projected", "projected": { "sources": [{ "configMap": file }] } },
            { "name": "secret", "secret": { "secretName": "c" } },
        ]);
        let mut pod =
            json!({ "metadata": { "namespace": "shop" }, "spec": { "volumes": volumes } });
        pod["spec"][format!("{group}s")] = json!([container]);
        pod["status"][format!("{group}Statuses")] = json!([{ "containerID": "1", "state": state }]);
        let contents = |edited: char| {
            let [a, b, c] = ['a', 'b', 'c'].map(|key| (key == edited).to_string());
            let object = json!({ "data": { "a": a, "b": b }, "binaryData": { "c": c } });
            Contents::from([("ConfigMap shop/c".into(), object)])
        };
        let readers = readers(&pod);
        let is_missed =
            |key: &char| readers.iter().any(|it| it.misses_edit(&contents(' '), &contents(*key)));
        ('a'..='c').filter(is_missed).collect()
    }

    #[test]
    fn a_container_misses_the_edits_of_the_keys_that_it_has_read_at_its_start() {
        let running = json!({ "running": {} });
        let ended = |code: u8| json!({ "terminated": { "exitCode": code } });
        let mount = |mount: Json| json!({ "volumeMounts": [mount] });
        let all = json!({ "envFrom": [{ "configMapRef": { "name": "c" } }] });
        let variable = json!({ "valueFrom": { "configMapKeyRef": { "name": "c", "key": "a" } } });
        for (container, expected) in [
            (all.clone(), "abc"),
            (json!({ "envFrom": [{ "secretRef": { "name": "c" } }] }), ""),
            (json!({ "env": [variable] }), "a"),
            (mount(json!({ "name": "all" })), ""),
            (mount(json!({ "name": "all", "subPath": "c" })), "c"),
            (mount(json!({ "name": "projected", "subPath": "conf" })), "b"),
            (mount(json!({ "name": "secret", "subPath": "a" })), ""),
        ] {
            assert_eq!(missed_keys("container", &container, &running), expected, "{container}");
        }
        assert_eq!(missed_keys("container", &all, &json!({ "waiting": {} })), "");
        let copies = mount(json!({ "name": "all" }));
        assert_eq!(missed_keys("initContainer", &copies, &ended(0)), "abc");
        assert_eq!(missed_keys("initContainer", &copies, &ended(1)), "");
    }
}
