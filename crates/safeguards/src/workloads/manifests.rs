//! The variables `manifests` and `charts`, and the distribution's own manifests.

use std::path::{Path, PathBuf};

use k3sup_rs_core::yaml;
use k3sup_rs_kube::manifests::{
    CHARTS_ORIGIN, check_unique, parse, parse_as_kubectl, set_default_namespace,
};
use k3sup_rs_protocol::{ApiBody, EmptySource, Manifest, ManifestSet};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_template::{Engine, RenderedText, Vars, detection, sops};
use serde::Deserialize;

use super::charts::{Chart, helm_chart};
use super::releases::read_releases;
use super::variables::{is_defined, list, omissions};
use super::{kustomize, sources, users};
use crate::Run;
use crate::observe::ClusterRun as _;

const SUFFIXES: [&str; 3] = [".yaml", ".yml", ".json"];

/// The deepest directory that is read, which also ends a cycle of links.
const DEPTH_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Source {
    src: String,
    sha256: Option<String>,
    template: Option<bool>,
    namespace: Option<String>,
    install_once: Option<bool>,
}

impl Source {
    async fn locate(&self, engine: &Engine, vars: &Vars) -> Result<PathBuf, String> {
        if sources::is_url(&self.src) {
            let path = sources::download(&self.src, self.sha256.as_deref()).await;
            path.map_err(|reason| format!("`manifests`: {reason}"))
        } else if self.sha256.is_some() {
            Err(format!("`manifests`: {} has `sha256`, but does not start with https://", self.src))
        } else {
            sources::find(engine, vars, "manifests", &self.src)
        }
    }
}

/// Gets the reason why one file cannot be read. An error ends the reading.
pub(super) type FileErrors<'a> = &'a mut dyn FnMut(String) -> Result<(), String>;

/// Returns the objects of all `servers`. Each file is rendered for the first that lists it.
pub(super) async fn read_manifests(
    run: &Run<'_>,
    servers: &[&Vars],
    on_error: FileErrors<'_>,
) -> Result<ManifestSet, String> {
    let engine = &run.context.engine;
    let (mut set, mut seen) = (ManifestSet::default(), Vec::new());
    for (name, vars) in
        run.cluster.own_manifests.iter().filter_map(|name| Some((name, servers.first()?)))
    {
        let template = run.context.library.template(name)?.file;
        let rendered = engine
            .render(&template.text, vars)
            .map_err(|error| format!("{}: {error}", template.name))?;
        set.manifests.extend(parse_rendered(&template.name, &rendered)?);
    }
    for vars in servers {
        for source in list::<Source>(engine, vars, "manifests")?.0 {
            let path = match source.locate(engine, vars).await {
                Ok(path) => path,
                Err(reason) => {
                    on_error(reason)?;
                    continue;
                }
            };
            let key = (path.clone(), source.namespace.clone());
            if !seen.contains(&key) {
                seen.push(key);
                let (context, set) = (&*run.context, &mut set);
                let mut reader = SourceReader { context, vars, source: &source, set, on_error };
                let result = match kustomization_dir(&path) {
                    Some(dir) => reader.read_kustomization(dir),
                    None => reader.read(&path, Path::new(&source.src), 0),
                };
                result.or_else(&mut *on_error)?;
            }
        }
        set.has_other_sources |= is_defined(engine, vars, "extra_manifests");
        refuse_encrypted_extras(engine, vars)?;
    }
    set.manifests.extend(users::manifests(engine, servers)?);
    set.empty_sources.extend(omissions(engine, servers, "manifests"));
    let for_values = |vars: &&Vars| match vars.get("charts") {
        Some(_) => detection::with_other_braces_kept(engine, vars),
        None => (*vars).clone(),
    };
    let servers: Vec<Vars> = servers.iter().map(for_values).collect();
    let servers = &Vec::from_iter(&servers);
    if run.provisioner().installs_charts() {
        read_charts(&run.context, servers, &mut set)?;
    } else if !run.fleet.extra.contains_key("k3sup_joining_hosts") {
        // `remove` and `replace` must not depend on a chart's repository.
        set.helm = Some(Box::new(read_releases(&run.context, servers)?));
    }
    check_unique(&set.manifests)?;
    Ok(set)
}

/// K3s applies the files of `extra_manifests` as they are, so a Secret would get the ciphertext as
/// its value.
fn refuse_encrypted_extras(engine: &Engine, vars: &Vars) -> Result<(), String> {
    const NAME: &str = "extra_manifests";
    // The task that copies the files reports those that cannot be found.
    let names = list::<String>(engine, vars, NAME).map_or_default(|list| list.0);
    let is_encrypted = |name: &String| {
        let path = sources::find(engine, vars, NAME, name).ok();
        path.and_then(|path| std::fs::read_to_string(path).ok())
            .is_some_and(|text| sops::is_encrypted(&text))
    };
    names.into_iter().find(is_encrypted).map_or(Ok(()), |name| {
        Err(format!(
            "`{NAME}`: {name} is encrypted with SOPS; move it to `manifests`, which decrypts it"
        ))
    })
}

fn read_charts(
    context: &RunContext<'_>,
    servers: &[&Vars],
    set: &mut ManifestSet,
) -> Result<(), String> {
    let (engine, mut names) = (&context.engine, Vec::new());
    for vars in servers {
        let (charts, is_secret) = Chart::list(engine, vars)?;
        for chart in charts.iter().filter(|chart| !names.contains(&chart.name)) {
            let object = ApiBody(helm_chart(chart)?.to_string());
            if chart.install_once == Some(true) {
                set.install_once.insert(set.manifests.len());
            }
            set.manifests.push(Manifest { origin: CHARTS_ORIGIN.to_owned(), object, is_secret });
        }
        names.extend(charts.into_iter().map(|chart| chart.name));
    }
    for mut source in omissions(engine, servers, "charts") {
        source.kind = Some("HelmChart".to_owned());
        set.empty_sources.push(source);
    }
    Ok(())
}

/// Adds one entry of `manifests` to a set.
struct SourceReader<'a, 'c> {
    context: &'a RunContext<'c>,
    vars: &'a Vars,
    source: &'a Source,
    set: &'a mut ManifestSet,
    on_error: FileErrors<'a>,
}

impl SourceReader<'_, '_> {
    /// Reads a file, or the manifests in a directory and below it in the order of their names.
    /// `listed` is the path as the inventory has it, which is the same on every control node.
    fn read(&mut self, path: &Path, listed: &Path, depth: usize) -> Result<(), String> {
        if !path.is_dir() {
            return self.read_file(path, listed);
        }
        if depth > DEPTH_MAX {
            return Err(format!("{}: the directories are nested too deeply", path.display()));
        }
        let entries = std::fs::read_dir(path)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut entries: Vec<PathBuf> =
            entries.map_err(|error| format!("{}: {error}", path.display()))?;
        entries.sort();
        entries.iter().try_for_each(|entry| refuse_other_tools(entry))?;
        sops::prefetch(&entries);
        let mut is_empty = true;
        for entry in entries {
            let name = entry.file_name().unwrap_or_default();
            let (listed, name) = (listed.join(name), name.to_string_lossy().to_lowercase());
            let is_manifest =
                SUFFIXES.iter().any(|suffix| name.trim_end_matches(".j2").ends_with(suffix));
            if name.starts_with('.') {
                continue;
            }
            if is_manifest || entry.is_dir() {
                is_empty = false;
                self.read(&entry, &listed, depth + 1).or_else(&mut *self.on_error)?;
            } else if is_misnamed(self.vars, &entry, &name) {
                self.add_empty(
                    &listed,
                    "has objects, but its name does not end in .yaml, .yml or .json",
                );
            } else if entry.exists() {
                self.context.warn(format!(
                    "{} is not applied: it is neither YAML nor JSON",
                    entry.display()
                ));
            } else {
                self.add_empty(&listed, "is a broken link, or cannot be read");
            }
        }
        if is_empty {
            self.add_empty(listed, "has no manifests");
        }
        Ok(())
    }

    fn read_file(&mut self, path: &Path, listed: &Path) -> Result<(), String> {
        refuse_other_tools(path)?;
        let (engine, vars, is_url) =
            (&self.context.engine, self.vars, sources::is_url(&self.source.src));
        let name = if is_url { listed } else { path }.display().to_string();
        let file = sources::read_yaml(vars, path)?;
        if sops::has_stray_value(&file.text) {
            return Err(format!("{name}: {}", sops::STRAY_VALUE));
        }
        // A template can run commands on the control node, so a download is one only on request.
        let is_template = self.source.template.or(is_url.then_some(false)).unwrap_or_else(|| {
            sources::has_template_suffix(path)
                || detection::is_template(engine, vars, &file.text)
                // Jinja's comments may be all that keeps the file from being YAML.
                || (file.text.contains("#}") && parse_as_kubectl(&name, &file.text, false).is_err())
        });
        let manifests = if is_template {
            let template = RenderedText {
                text: detection::escape_shell_lengths(&file.text),
                secret: file.secret,
            };
            parse_rendered(&name, &sources::render(engine, vars, path, &template)?)?
        } else {
            let (manifests, warnings) = parse_as_kubectl(&name, &file.text, file.secret)
                .map_err(|errors| yaml::report(&errors))?;
            yaml::report(&warnings).lines().for_each(|warning| self.context.warn(warning));
            manifests
        };
        if manifests.is_empty()
            && !(is_template && detection::has_defined_switch(engine, vars, &file.text))
        {
            self.add_empty(
                listed,
                if is_template { "renders no objects" } else { "has no objects" },
            );
        }
        self.add(manifests);
        Ok(())
    }

    fn read_kustomization(&mut self, dir: &Path) -> Result<(), String> {
        let name = &self.source.src;
        let message = |text: &str| format!("`manifests`: {name}: {text}");
        if self.source.template == Some(true) {
            return Err(message("a kustomization cannot be a template"));
        }
        let (text, warnings) = kustomize::build(dir).map_err(|reason| message(&reason))?;
        warnings.lines().for_each(|warning| self.context.warn(message(warning)));
        let (manifests, _) = parse_as_kubectl(&format!("the output of {name}"), &text, false)
            .map_err(|errors| yaml::report(&errors))?;
        if manifests.is_empty() {
            self.add_empty(Path::new(name), "builds no objects");
        }
        self.add(manifests);
        Ok(())
    }

    fn add(&mut self, mut manifests: Vec<Manifest>) {
        if let Some(namespace) = &self.source.namespace {
            for manifest in &mut manifests {
                set_default_namespace(manifest, namespace);
            }
        }
        if self.source.install_once == Some(true) {
            let first = self.set.manifests.len();
            self.set.install_once.extend(first..first + manifests.len());
        }
        self.set.manifests.extend(manifests);
    }

    fn add_empty(&mut self, listed: &Path, problem: &str) {
        let name = listed.display().to_string();
        self.context.warn(format!("`manifests`: {name} {problem}"));
        let message = format!("{name} {problem}; repair it, or remove it from the manifests");
        self.set.empty_sources.push(EmptySource::new(name, message));
    }
}

/// Returns whether a manifest has lost its suffix. One with a further suffix is disabled on purpose.
fn is_misnamed(vars: &Vars, path: &Path, name: &str) -> bool {
    let has_objects = |file: RenderedText| {
        parse_as_kubectl(name, &file.text, false).is_ok_and(|it| !it.0.is_empty())
    };
    let is_disabled = SUFFIXES
        .iter()
        .filter_map(|it| name.split_once(it))
        .any(|it| !it.1.starts_with(char::is_alphabetic));
    !is_disabled && sources::read_yaml(vars, path).is_ok_and(has_objects)
}

fn parse_rendered(name: &str, text: &RenderedText) -> Result<Vec<Manifest>, String> {
    parse(name, &text.text, text.secret).map_err(|errors| yaml::report(&errors))
}

/// Returns the directory of the kustomization that `path` names, by its directory or its main file.
fn kustomization_dir(path: &Path) -> Option<&Path> {
    if path.is_dir() {
        let mut files = kustomize::FILE_NAMES.iter().map(|name| path.join(name));
        files.any(|file| is_main_file(&file, &kustomize::FILE_NAMES)).then_some(path)
    } else {
        path.parent().filter(|_| is_main_file(path, &kustomize::FILE_NAMES))
    }
}

/// Refuses a Helm chart, and a kustomization below a directory, which may be the base of another.
fn refuse_other_tools(path: &Path) -> Result<(), String> {
    let problem = if is_main_file(path, &kustomize::FILE_NAMES) {
        "a kustomization needs an entry of its own in `manifests`, outside any listed directory"
    } else if is_main_file(path, &["Chart.yaml"]) {
        "a Helm chart is not supported in `manifests`: use `charts`, or list the output of `helm template`"
    } else {
        return Ok(());
    };
    Err(format!("{}: {problem}", path.display()))
}

/// Returns whether `path` is a tool's file with one of `names`. A manifest may have the same name.
fn is_main_file(path: &Path, names: &[&str]) -> bool {
    if !names.iter().any(|name| path.ends_with(name)) {
        return false;
    }
    let Ok(bytes) = std::fs::read(path) else { return false };
    let Ok(document) = yaml::parse_bytes("", &bytes) else { return false };
    let root = document.root();
    let version = root.get("apiVersion").and_then(yaml::Node::as_str).unwrap_or_default();
    // The patches beside an emptied kustomization must not be applied as manifests.
    root.get("metadata").is_none() && (root.is_null() || root.as_map().is_some())
        || version.starts_with("kustomize.config.k8s.io/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_with_objects_and_a_damaged_suffix_is_misnamed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n").unwrap();
        for name in ["web.yam", "web", "web.yamll"] {
            assert!(is_misnamed(&Vars::new(), file.path(), name), "{name}");
        }
        for name in ["web.yaml.off", "web.yaml~"] {
            assert!(!is_misnamed(&Vars::new(), file.path(), name), "{name}");
        }
        std::fs::write(&file, "# Applications\n\nSee web.yaml.\n").unwrap();
        assert!(!is_misnamed(&Vars::new(), file.path(), "readme.md"));
    }
}
