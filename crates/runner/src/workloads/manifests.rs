//! The variables `manifests` and `charts`, and the distribution's own manifests.

use std::path::{Path, PathBuf};

use k3sup_rs_ansible::template::{RenderedText, Vars};
use k3sup_rs_cluster::protocol::{ApiBody, Manifest};
use k3sup_rs_core::yaml;
use k3sup_rs_kube::manifests::{check_unique, parse};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::{list, sources};
use crate::Run;

const SUFFIXES: [&str; 3] = [".yaml", ".yml", ".json"];

/// The deepest directory that is read, which also ends a cycle of links.
const DEPTH_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Source {
    src: String,
    template: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Chart {
    name: String,
    #[serde(rename = "chart")]
    location: String,
    repo: Option<String>,
    version: Option<String>,
    namespace: Option<String>,
    values: Option<Map<String, Json>>,
    bootstrap: Option<bool>,
}

impl Run<'_> {
    /// Returns the objects of all `servers`. Each file is rendered for the first that lists it.
    pub(super) fn read_manifests(&self, servers: &[&Vars]) -> Result<Vec<Manifest>, String> {
        let engine = &self.context.engine;
        let (mut manifests, mut paths, mut chart_names) = (Vec::new(), Vec::new(), Vec::new());
        let objects = |name: &str, text: RenderedText| {
            parse(name, &text.text, text.secret).map_err(|errors| yaml::report(&errors))
        };
        for (name, vars) in
            self.cluster.own_manifests.iter().filter_map(|name| Some((name, servers.first()?)))
        {
            let template = self.context.library.template(name)?.file;
            let rendered = engine
                .render(&template.text, vars)
                .map_err(|error| format!("{}: {error}", template.name))?;
            manifests.extend(objects(&template.name, rendered)?);
        }
        for vars in servers {
            for Source { src, template } in list(engine, vars, "manifests")?.0 {
                let path = sources::find(engine, vars, "manifests", &src)?;
                if paths.contains(&path) {
                    continue;
                }
                for file in self.manifest_files(&path, 0)? {
                    let text = sources::read(engine, vars, &file, template.unwrap_or(true))?;
                    manifests.extend(objects(&file.display().to_string(), text)?);
                }
                paths.push(path);
            }
            if !self.provisioner().installs_charts() {
                continue;
            }
            let (charts, is_secret) = list::<Chart>(engine, vars, "charts")?;
            let known = chart_names.clone();
            for chart in charts.iter().filter(|chart| !known.contains(&chart.name)) {
                let object = ApiBody(helm_chart(chart)?.to_string());
                manifests.push(Manifest { origin: "`charts`".to_owned(), object, is_secret });
                chart_names.push(chart.name.clone());
            }
        }
        check_unique(&manifests)?;
        Ok(manifests)
    }

    /// Returns `path`, or the manifests in that directory and below it, in the order of their names.
    fn manifest_files(&self, path: &Path, depth: usize) -> Result<Vec<PathBuf>, String> {
        if !path.is_dir() {
            return Ok(vec![path.to_owned()]);
        }
        if depth > DEPTH_MAX {
            return Err(format!("{}: the directories are nested too deeply", path.display()));
        }
        let entries = std::fs::read_dir(path)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut entries: Vec<PathBuf> =
            entries.map_err(|error| format!("{}: {error}", path.display()))?;
        entries.sort();
        let mut files = Vec::new();
        for entry in entries {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            let is_manifest =
                SUFFIXES.iter().any(|suffix| name.trim_end_matches(".j2").ends_with(suffix));
            if name.starts_with('.') {
                continue;
            }
            if is_manifest || entry.is_dir() {
                files.extend(self.manifest_files(&entry, depth + 1)?);
            } else {
                self.context.warn(format!(
                    "{} is not applied: it is neither YAML nor JSON",
                    entry.display()
                ));
            }
        }
        Ok(files)
    }
}

/// Returns the object for which K3s's Helm controller installs `chart`.
fn helm_chart(chart: &Chart) -> Result<Json, String> {
    let values =
        chart.values.clone().map(|values| yaml::to_text(&Json::Object(values))).transpose()?;
    let fields = [
        ("chart", json!(chart.location)),
        ("repo", json!(chart.repo)),
        ("version", json!(chart.version)),
        ("targetNamespace", json!(chart.namespace)),
        (
            "createNamespace",
            json!(chart.namespace.as_ref().filter(|name| *name != "kube-system").map(|_| true)),
        ),
        ("valuesContent", json!(values)),
        ("bootstrap", json!(chart.bootstrap)),
    ];
    let spec: Map<String, Json> = fields
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
    Ok(json!({
        "apiVersion": "helm.cattle.io/v1",
        "kind": "HelmChart",
        "metadata": { "name": chart.name, "namespace": "kube-system" },
        "spec": spec,
    }))
}
