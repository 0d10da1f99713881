//! Prepares the next revision of a release, and names the effects that its entry does not show.

use std::collections::BTreeMap;
use std::fmt;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::{ApiError, HelmRelease};
use serde_json::Value as Json;

use super::helm::{Helm, Output, parse};
use super::history::{History, State};
use super::{HELM_NAMESPACE, Record, has_namespace, name_of, release_of};
use crate::Client;
use crate::client::optional_detail;
use crate::discovery::{Discovery, ObjectName};
use crate::manifests::dependents::HELM_RELEASE;
use crate::manifests::{apply_path, find, items, text};

/// The kinds of hooks that hold data. Helm itself spares definitions.
const KINDS_WITH_DATA: [&str; 3] = ["Namespace", "PersistentVolume", "PersistentVolumeClaim"];

/// An installation or upgrade that is due.
pub(super) struct NextRevision<'a> {
    client: &'a Client,
    helm: &'a Helm<'a>,
    history: &'a History,
    /// The entry, with the version that it gets.
    release: HelmRelease,
    arguments: Vec<&'static str>,
    labels: String,
    /// The revision that is upgraded.
    base: Option<Record>,
    /// The objects of that revision.
    pub(super) old_objects: Vec<Json>,
    /// The hooks that Helm deletes and creates again, once the chart has been rendered.
    recreated_hooks: Vec<Json>,
    warnings: &'a mut Vec<String>,
}

impl<'a> NextRevision<'a> {
    pub(super) async fn prepare(
        client: &'a Client,
        helm: &'a Helm<'a>,
        release: &HelmRelease,
        history: &'a History,
        warnings: &'a mut Vec<String>,
    ) -> Result<Self, ApiError> {
        let mut next = Self {
            client,
            helm,
            history,
            release: release.clone(),
            arguments: vec!["install", "--replace"],
            labels: format!("--labels={}", history.next_labels(release)),
            base: None,
            old_objects: Vec::new(),
            recreated_hooks: Vec::new(),
            warnings,
        };
        if let Some(revision) = history.base_revision(release) {
            next.prepare_upgrade(revision).await?;
        } else if !has_namespace(client, &release.namespace).await? {
            next.arguments.push("--create-namespace");
        }
        // Helm 4 keeps the method of the installation. With server-side apply, a field that was edited
        // or scaled would fail the upgrade; without it, Helm refuses this option.
        let is_server_side = match &next.base {
            Some(base) => base.apply_method == "ssa",
            None => helm.has_server_side_apply().await?,
        };
        next.arguments.extend(is_server_side.then_some("--force-conflicts"));
        Ok(next)
    }

    async fn prepare_upgrade(&mut self, revision: u64) -> Result<(), ApiError> {
        let (helm, name) = (self.helm, name_of(&self.release));
        // Without this option, Helm keeps the previous values if the new ones are empty.
        self.arguments = vec!["upgrade", "--reset-values"];
        let base = self.base.insert(Record::read(self.client, &name, revision).await?);
        self.old_objects = parse(&name, &base.manifest)?;
        let release = &mut self.release;
        let keeps_version = release.version.is_none()
            && release.files.is_empty()
            && release.chart.rsplit('/').next() == Some(&base.chart.metadata.name)
            && self.history.deployed_revision().is_some();
        if keeps_version {
            release.version = Some(base.chart.metadata.version.clone());
        }
        if !self.history.is_ours() {
            let dropped = dropped_keys(
                &base.config,
                &serde_json::from_str(&release.values.0).unwrap_or_default(),
            );
            let (is_lost, dropped) = (!dropped.is_empty(), dropped.join(", "));
            if is_lost && self.history.state(release) == State::Foreign {
                return Err(ApiError::other(format!(
                    "it would lose the values that the entry lacks: {dropped}; add them to the \
                     entry's `values`, from which you can remove them after this run"
                )));
            } else if is_lost {
                self.warn(&format!("values that were set by hand are reset: {dropped}"));
            }
        }
        let definitions = helm.definitions(&self.release).await.map_err(|error| {
            explained(
                error,
                keeps_version.then_some("an entry without `version` keeps the installed one"),
            )
        })?;
        let outdated = outdated_definitions(self.client, &name, &definitions).await;
        let outdated = outdated.unwrap_or_else(|error| vec![format!("unknown ({error})")]);
        if !outdated.is_empty() {
            self.warn(&format!(
                "Helm does not upgrade `crds/`, and these definitions are missing or differ: {}; \
                 pass the output of `helm show crds` to `kubectl apply --server-side`",
                outdated.join(", ")
            ));
        }
        Ok(())
    }

    pub(super) fn is_upgrade(&self) -> bool {
        self.base.is_some()
    }

    /// Returns the objects that [`Self::deploy`] would apply.
    pub(super) async fn render(&mut self) -> Result<Vec<Json>, ApiError> {
        let output = self.run(&["--dry-run=server"]).await?;
        // Messages about the download may precede the result.
        let result = output.lines().rev().find_map(|line| serde_json::from_str::<Json>(line).ok());
        let result = result.ok_or_else(|| ApiError::other("Helm's dry run printed no release"))?;
        let new = text(&result, "/chart/metadata/version");
        if let Some(old) = self.base.as_ref().map(|base| &base.chart.metadata.version)
            && old != new
            && self
                .release
                .version
                .as_ref()
                .is_none_or(|it| !it.ends_with(new.trim_start_matches('v')))
        {
            self.warn(&format!("its chart changes from version {old} to {new}"));
        }
        if !self.is_upgrade() && self.release.version.is_none() && self.release.files.is_empty() {
            self.warn(&format!("its entry has no `version`, so it gets {new}"));
        }
        for hook in items(&result, "/hooks") {
            self.inspect_hook(hook)?;
        }
        parse(&name_of(&self.release), text(&result, "/manifest"))
    }

    fn inspect_hook(&mut self, hook: &Json) -> Result<(), ApiError> {
        let runs_on = |end| items(hook, "/events").iter().any(|it| text(it, "").ends_with(end));
        if runs_on(if self.is_upgrade() { "upgrade" } else { "install" }) {
            let policies = items(hook, "/delete_policies");
            let is_deleted = policies.is_empty() || policies.iter().any(|it| it != "hook-failed");
            if is_deleted && KINDS_WITH_DATA.contains(&text(hook, "/kind")) {
                self.recreated_hooks
                    .extend(parse(&name_of(&self.release), text(hook, "/manifest"))?);
            }
        } else if runs_on("install") && self.history.deployed_revision().is_none() {
            self.warn(&format!(
                "after a failed installation, Helm does not run the hook {}; if it is needed, run \
                 `helm uninstall` and then `up`",
                text(hook, "/name")
            ));
        }
        Ok(())
    }

    pub(super) fn has_hooks_with_data(&self) -> bool {
        !self.recreated_hooks.is_empty()
    }

    /// Refuses hooks that would delete data. Helm ignores their resource policy.
    pub(super) async fn check_hooks(&self) -> Result<(), ApiError> {
        let client = self.client;
        for name in self.recreated_hooks.iter().map(ObjectName::of) {
            if find(client, &mut Discovery::new(client), &name).await?.is_some() {
                return Err(ApiError::other(format!(
                    "Helm would delete {name} and create it again, because it is a hook; change \
                     the chart, or delete the object yourself"
                )));
            }
        }
        Ok(())
    }

    pub(super) async fn deploy(&mut self) -> Result<(), ApiError> {
        self.run(&[]).await.map(drop)
    }

    async fn run(&mut self, options: &[&str]) -> Result<String, ApiError> {
        let arguments = [&self.arguments, options, &[self.labels.as_str()]].concat();
        let Output { stdout, warnings } = match self.helm.install(&self.release, &arguments).await {
            Ok(output) => output,
            Err(error) => {
                return Err(explained(
                    error,
                    optional_detail(Box::pin(self.conflict_remedy()).await),
                ));
            }
        };
        for warning in warnings {
            self.warn(&warning);
        }
        Ok(stdout)
    }

    pub(super) fn warn(&mut self, text: &str) {
        let warning = format!("{}: {text}", name_of(&self.release));
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Returns the advice for the chart's objects that exist outside the release.
    async fn conflict_remedy(&self) -> Result<Option<Remedy>, ApiError> {
        let (release, mut discovery) = (name_of(&self.release), Discovery::new(self.client));
        let output = self.helm.template(&self.release).await?;
        // Messages about the download may precede the objects.
        let objects = parse(
            &release,
            output.find("---\n").and_then(|start| output.get(start..)).unwrap_or_default(),
        )?;
        let mut loose = Vec::new();
        for name in objects.iter().map(ObjectName::of) {
            let Some((_, live)) = find(self.client, &mut discovery, &name).await? else {
                continue;
            };
            match release_of(&live) {
                None => loose.push(name),
                Some(other) if other != release => {
                    return Ok(Some(self.shared_object_remedy(&name, &other)));
                }
                Some(_) => {}
            }
        }
        Ok((!loose.is_empty()).then(|| move_into(&release, &loose)))
    }

    /// Returns the advice for the object `name`, which is a part of the release `owner`.
    fn shared_object_remedy(&self, name: &ObjectName, owner: &ObjectName) -> Remedy {
        let entry = &self.release.name;
        let avoid = Remedy::manual(format!(
            "change the values of {entry} so that it leaves out or renames {name}"
        ))
        .then(Remedy::up());
        // An installed release cannot take another name.
        if self.is_upgrade() {
            return avoid;
        }
        // Unlike an uninstallation, an upgrade of the other release works whoever has installed it, and keeps its data.
        let ObjectName { name: other, namespace, .. } = owner;
        let has_entry = self.helm.set.releases.iter().any(|it| name_of(it) == *owner);
        let removal = has_entry.then(|| Remedy::manual(format!("remove {other} from `charts`")));
        let instead = if self.release.install_once { " instead of `install_once`" } else { "" };
        let rename = Remedy::manual(format!(
            "give {entry} `name: {other}`, `namespace: {namespace}` and `adopt: true`{instead}"
        ));
        let rename = rename.because("Helm cannot rename a release");
        let replace = removal.unwrap_or_default().then(rename).then(Remedy::up());
        avoid
            .or(replace
                .when(&format!("{entry} is meant to replace the release {namespace}/{other}")))
    }
}

fn explained(mut error: ApiError, advice: Option<impl fmt::Display>) -> ApiError {
    error.message.extend(advice.map(|it| format!("; {it}")));
    error
}

/// Returns the steps that make the objects `names` a part of `release`.
fn move_into(release: &ObjectName, names: &[ObjectName]) -> Remedy {
    let mut by_namespace = BTreeMap::<&str, Vec<String>>::new();
    for name in names {
        let kind = [&name.kind.to_lowercase(), name.group()].join(".");
        let object = format!("{}/{}", kind.trim_end_matches('.'), name.name);
        by_namespace.entry(name.effective_namespace()).or_default().push(object);
    }
    let owner = format!("{HELM_RELEASE}={} {HELM_NAMESPACE}={}", release.name, release.namespace);
    let mut steps = Remedy::default();
    for (namespace, objects) in by_namespace {
        for (verb, values) in [("label", "app.kubernetes.io/managed-by=Helm"), ("annotate", &owner)]
        {
            let arguments = format!("{verb} {} --overwrite {values}", objects.join(" "));
            steps = steps.then(Remedy::kubectl(namespace, &arguments));
        }
    }
    let steps =
        steps.then(Remedy::manual("remove those objects from `manifests` if they are there"));
    steps.to("move what exists already into the release without deleting it").then(Remedy::up())
}

/// Returns the paths of the values in `old` that `new` does not set.
fn dropped_keys(old: &Json, new: &Json) -> Vec<String> {
    let dropped = |(key, old): (&String, &Json)| match new.get(key) {
        Some(new) => dropped_keys(old, new).iter().map(|inner| format!("{key}.{inner}")).collect(),
        None => vec![key.clone()],
    };
    old.as_object().into_iter().flatten().flat_map(dropped).collect()
}

/// Returns the names of the objects in the output of `helm show crds` that applying it would change.
async fn outdated_definitions(
    client: &Client,
    release: &ObjectName,
    output: &str,
) -> Result<Vec<String>, ApiError> {
    // Helm 3 joins the files without a separator.
    let (mut documents, mut keys) = (String::new(), Vec::new());
    for line in
        output.lines().filter(|it| !it.starts_with("Pulled: ") && !it.starts_with("Digest: "))
    {
        let key = ["apiVersion:", "kind:"].into_iter().find(|key| line.starts_with(key));
        if line.starts_with("---") || key.is_some_and(|key| keys.contains(&key)) {
            documents.push_str("---\n");
            keys.clear();
        }
        keys.extend(key);
        documents.extend([line, "\n"]);
    }
    let (mut discovery, mut outdated) = (Discovery::new(client), Vec::new());
    for object in parse(release, &documents)? {
        let name = ObjectName::of(&object);
        if let Some((path, live)) = find(client, &mut discovery, &name).await? {
            let applied = client.apply(&format!("{}&dryRun=All", apply_path(&path)), &object).await;
            if applied.is_ok_and(|(applied, _)| applied.get("spec") == live.get("spec")) {
                continue;
            }
        }
        outdated.push(name.name);
    }
    Ok(outdated)
}
