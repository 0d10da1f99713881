//! Installs the inventory's charts with Helm, where the cluster has no controller for them.
//!
//! Each revision has a hash of its entry as a label, so a run without changes starts no Helm. A
//! ledger of its own lists the releases that may be uninstalled.

mod handover;
mod helm;
pub(super) mod history;
mod masking;
mod planning;
mod readiness;
mod record;
mod removal;
mod revision;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_protocol::{ApiBody, ApiError, ApiVerb, HelmRelease, HelmReleaseSet};
use serde_json::{Value as Json, json};
use tokio::sync::OnceCell;

pub use self::history::digest as release_digest;
use self::history::{History, State, digest};
pub(super) use self::planning::creation;
pub(crate) use self::record::Record;
use self::revision::NextRevision;
use super::dependents::HELM_RELEASE;
use super::ledger::{Entry, Ledger};
use super::pruning::{StaleObject, postpone_deletions};
use super::{Desired, FIELD_MANAGER, successors};
use crate::client::retry;
use crate::discovery::ObjectName;
use crate::{Client, ClusterObjects, escape, rollouts};

pub(super) const LEDGER: &str = "k3sup-rs-charts";

/// The field managers that write for the inventory. An object may have moved from the manifests.
pub(super) const OUR_MANAGERS: [&str; 2] = ["helm", FIELD_MANAGER];

const HELM_NAMESPACE: &str = "meta.helm.sh/release-namespace";

/// Encodes the content of one of [`HelmRelease::files`].
pub fn encode_chart_file(content: &[u8]) -> ApiBody {
    ApiBody(STANDARD.encode(content))
}

/// The inventory's releases, and those that earlier runs have recorded.
pub(super) struct Releases<'a> {
    client: &'a Client,
    set: &'a HelmReleaseSet,
    ledger: Ledger,
    /// Those of the inventory's releases that were deployed as it says when this was read.
    current: Vec<ObjectName>,
    /// Those of the inventory's releases that this run may install or upgrade.
    pub(super) managed: Vec<&'a HelmRelease>,
    /// The warnings about releases that a tool has taken over.
    pub(super) takeovers: Vec<String>,
    has_server_side_apply: Arc<OnceCell<bool>>,
}

impl<'a> Releases<'a> {
    pub(super) async fn read(
        client: &'a Client,
        set: &'a HelmReleaseSet,
    ) -> Result<Self, ApiError> {
        let ledger = retry(|| Ledger::read(client, LEDGER)).await?;
        let mut releases = Self {
            client,
            set,
            ledger,
            current: Vec::new(),
            managed: Vec::new(),
            takeovers: Vec::new(),
            has_server_side_apply: Arc::default(),
        };
        releases.select_managed().await?;
        Ok(releases)
    }

    /// Takes over from earlier runs. Helm creates a release's namespace, unless `manifests` need it
    /// first, for example for a Secret that the chart reads.
    pub(super) async fn start(&mut self, manifests: &[&Desired<'_>]) -> Result<(), ApiError> {
        helm::register_run(self.set)?;
        // This records the marks, which must outlast a failure of the run.
        self.store(self.ledger.clone()).await?;
        for release in &self.managed {
            let (name, namespace) = (&release.name, &release.namespace);
            let is_needed = manifests.iter().any(|it| it.name.namespace == *namespace);
            if !is_needed || has_namespace(self.client, namespace).await? {
                continue;
            }
            // An error in the chart is reported at its turn.
            let metadata = if self.contains_namespace(release).await.unwrap_or(false) {
                json!({
                    "name": namespace,
                    "labels": { "app.kubernetes.io/managed-by": "Helm" },
                    "annotations": { HELM_RELEASE: name, HELM_NAMESPACE: namespace },
                })
            } else {
                json!({ "name": namespace })
            };
            let object = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
            retry(|| async {
                if !has_namespace(self.client, namespace).await? {
                    self.client.write(ApiVerb::Create, "/api/v1/namespaces", &object).await?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn contains_namespace(&self, release: &HelmRelease) -> Result<bool, ApiError> {
        let helm = self.lock_helm(Duration::ZERO).await?;
        let (history, warnings) = (self.history(&name_of(release)).await?, &mut Vec::new());
        let mut next =
            NextRevision::prepare(self.client, &helm, release, &history, warnings).await?;
        let objects = next.render().await?;
        Ok(objects
            .iter()
            .map(ObjectName::of)
            .any(|it| it.kind == "Namespace" && it.name == release.namespace))
    }

    /// Installs or upgrades `release` if that is due, and gives its workloads `timeout` to start.
    /// Returns whether there was anything to do.
    pub(super) async fn deploy(
        &mut self,
        release: &HelmRelease,
        staying: &BTreeSet<String>,
        timeout: Duration,
        warnings: &mut Vec<String>,
    ) -> Result<bool, ApiError> {
        let name = name_of(release);
        // `run_helm` looks again at one that was due.
        if self.current.contains(&name)
            && self.history(&name).await?.state(release) == State::Current
        {
            return Ok(!self.was_ready(release));
        }
        let result = self.run_helm(release, staying, timeout, warnings).await;
        result.map_err(|error| ApiError::other(format!("{name}: {error}")))?;
        // The verdict comes later, because the pods may need what follows in the inventory.
        readiness::wait(self.client, &name, timeout, warnings).await?;
        helm::check_run(self.set).map(|()| true)
    }

    async fn run_helm(
        &mut self,
        release: &HelmRelease,
        staying: &BTreeSet<String>,
        timeout: Duration,
        warnings: &mut Vec<String>,
    ) -> Result<(), ApiError> {
        let (name, helm) = (name_of(release), self.lock_helm(timeout).await?);
        helm::check_run(self.set)?;
        // The Helm of an interrupted run may have finished meanwhile.
        let mut history = self.history(&name).await?;
        warnings.extend(check_state(release, &history)?);
        let state = history.state(release);
        // The entry comes first, so that a killed run loses no release.
        self.store(self.with_entry(self.ledger.clone(), &name, state, None)).await?;
        match state {
            State::Current => return Ok(()),
            State::Interrupted => history.discard_last(self.client, &name).await?,
            _ => {}
        }
        let mut next =
            NextRevision::prepare(self.client, &helm, release, &history, warnings).await?;
        let is_plain =
            !next.is_upgrade() && self.set.plain_installations.contains(&name.to_string());
        // The dry run of an installation fails if the chart defines kinds that it uses.
        let new = if is_plain { Ok(Vec::new()) } else { next.render().await };
        if let Some(problem) =
            self.find_taken_port(&name, new.as_deref().unwrap_or_default(), staying).await?
        {
            return Err(ApiError::other(problem));
        }
        super::addons::check_policies(self.client, new.as_deref().unwrap_or_default()).await?;
        if next.is_upgrade() {
            let new = new?;
            self.check_upgrade(&name, (&next.old_objects, &new), staying).await?;
            self.await_selectors(&new, timeout).await?;
        }
        next.check_hooks().await?;
        if let Some(warning) = rollouts::begin(self.client, [name.to_string()].into()).await? {
            next.warn(&warning);
        }
        next.deploy().await
    }

    /// Records the releases whose workloads are ready for the first time since their last change.
    pub(super) async fn record_ready(&mut self) -> Result<(), ApiError> {
        helm::check_run(self.set)?;
        let ledger = retry(|| async {
            let (objects, mut ledger) = (ClusterObjects::new(self.client), self.ledger.clone());
            for release in self.managed.iter().filter(|release| !self.was_ready(release)) {
                let name = name_of(release);
                if readiness::unready(&objects, &name).await?.is_empty() {
                    ledger = self.with_entry(ledger, &name, State::Current, Some(digest(release)));
                }
            }
            Ok(ledger)
        })
        .await?;
        self.store(ledger).await
    }

    /// Postpones all deletions while a release is not ready, because it may be their replacement.
    pub(super) fn postpone_until_ready(&self, stale: &mut [StaleObject]) {
        if let Some(release) = self.managed.iter().find(|it| !self.was_ready(it)) {
            let reason = format!(
                "{} may replace it, and is not ready; if it is in the way, delete it yourself",
                name_of(release)
            );
            postpone_deletions(stale, &reason);
        }
    }

    /// Uninstalls the releases that have left the inventory.
    pub(super) async fn prune(
        &mut self,
        manifests: &[Desired<'_>],
        staying: &BTreeSet<String>,
        timeout: Duration,
        warnings: &mut Vec<String>,
    ) -> Result<(), ApiError> {
        let mut stale = self.stale(staying).await?;
        self.postpone_until_ready(&mut stale);
        successors::wait(self.client, manifests, &mut stale, timeout).await?;
        for release in &stale {
            if release.is_deleted() {
                let result = self.lock_helm(timeout).await?.uninstall(&release.name).await;
                result.map_err(|error| ApiError::other(format!("{}: {error}", release.name)))?;
            }
            warnings.extend(release.message("was uninstalled"));
        }
        self.store(self.ledger_without(&stale)).await
    }

    async fn history(&self, name: &ObjectName) -> Result<History, ApiError> {
        retry(|| History::read(self.client, name)).await
    }

    fn was_ready(&self, release: &HelmRelease) -> bool {
        let (name, digest) = (name_of(release), Some(digest(release)));
        let mut entries =
            self.ledger.entries.iter().filter(|it| it.name == name && it.digest.is_some());
        entries.any(|entry| entry.digest == digest || entry.digest == release.former_digest)
    }

    fn with_entry(
        &self,
        mut ledger: Ledger,
        name: &ObjectName,
        state: State,
        digest: Option<String>,
    ) -> Ledger {
        let created = state == State::Absent;
        ledger.empty_sources =
            ledger.next_empty_sources(&self.set.empty_sources, ledger.entries.is_empty());
        if let Some(entry) = ledger.entry_mut(name) {
            entry.created = created || (entry.created && state != State::Foreign);
            entry.digest = digest;
        } else {
            let mut entry = Entry::new(name.clone(), created);
            entry.digest = digest;
            ledger.entries.push(entry);
        }
        ledger
    }

    /// Returns the ledger after the `stale` releases have been dealt with.
    fn ledger_without(&self, stale: &[StaleObject]) -> Ledger {
        let mut ledger = self.ledger.clone();
        let stays =
            |name: &ObjectName| stale.iter().all(|it| it.is_postponed() || it.name != *name);
        ledger.entries.retain(|entry| stays(&entry.name));
        let is_complete = !stale.iter().any(StaleObject::is_postponed);
        ledger.empty_sources = ledger.next_empty_sources(&self.set.empty_sources, is_complete);
        self.marked(ledger)
    }

    async fn store(&mut self, ledger: Ledger) -> Result<(), ApiError> {
        let ledger = self.marked(ledger);
        if ledger != self.ledger {
            retry(|| ledger.write(self.client)).await?;
            self.ledger = ledger;
        }
        Ok(())
    }
}

/// Refuses a release that `up` must leave alone. Otherwise returns what the user should know.
fn check_state(release: &HelmRelease, history: &History) -> Result<Option<String>, ApiError> {
    let (name, revision, status) = (name_of(release), history.last_revision(), history.status());
    let target = format!("{} -n {}", release.name, release.namespace);
    match history.state(release) {
        State::Foreign if !release.adopt => Err(ApiError::other(format!(
            "somebody else has installed it; to leave it to Flux, Argo CD or whoever has, add \
             `install_once: true`. Otherwise choose another name, or copy the output of \
             `helm get values {target}` to the entry's `values`, and add `adopt: true`"
        ))),
        State::Busy => {
            let can_return = status != "uninstalling" && history.deployed_revision().is_some();
            let remedy = if can_return { "rollback" } else { "uninstall" };
            Err(ApiError::other(format!(
                "its status is {status}; if no Helm is working on it, run `helm {remedy} {target}`"
            )))
        }
        State::Edited => Ok(Some(format!(
            "{name}: the inventory replaces revision {revision}, which somebody else has made; \
             `install_once: true` would leave such revisions alone"
        ))),
        State::Interrupted => {
            Ok(Some(format!("{name}: revision {revision} was interrupted, and is started again")))
        }
        _ => Ok(None),
    }
}

async fn has_namespace(client: &Client, name: &str) -> Result<bool, ApiError> {
    let path = format!("/api/v1/namespaces/{}", escape(name));
    Ok(retry(|| client.find::<Json>(&path)).await?.is_some())
}

pub(super) fn name_of(release: &HelmRelease) -> ObjectName {
    release_name(&release.namespace, &release.name)
}

pub(super) fn release_name(namespace: &str, name: &str) -> ObjectName {
    ObjectName {
        api_version: String::new(),
        kind: rollouts::RELEASE.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

fn annotation<'a>(object: &'a Json, key: &str) -> &'a str {
    let annotations = object.pointer("/metadata/annotations");
    annotations.and_then(|all| all.get(key)?.as_str()).unwrap_or_default()
}

/// Returns the release that `object` is a part of.
pub(super) fn release_of(object: &Json) -> Option<ObjectName> {
    let name = Some(annotation(object, HELM_RELEASE)).filter(|it| !it.is_empty())?;
    Some(release_name(annotation(object, HELM_NAMESPACE), name))
}
