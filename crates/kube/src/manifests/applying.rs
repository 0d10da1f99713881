//! Applies the manifests, and deletes the objects that have left them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use k3sup_rs_protocol::{ApiError, ApiVerb, ManifestSet};
use serde_json::Value as Json;

use super::charts::{self, Installation};
use super::consequences::has_ready_daemon;
use super::ledger::{Entry, Ledger};
use super::listing::{CONCURRENCY, Found, find_all};
use super::planning::unknown_kind;
use super::prediction::{Preparation, changes_specification};
use super::pruning::{self, StaleObject, stale_objects};
use super::readers::{self, Readings};
use super::rejections::predecessor_remedy;
use super::releases::{Releases, name_of};
use super::resolving::resolve;
use super::takeover::SharedObjects;
use super::unchanged::is_applied;
use super::{
    Desired, FIELD_MANAGER, apply_path, handover, is_invalid, may_go_together, ownership, services,
    successors, uid,
};
use crate::client::{POLL_INTERVAL, retry};
use crate::discovery::Discovery;
use crate::{Client, dns_probe, rollouts};

/// The time that an early pass waits, which is enough for new definitions to be served.
const EARLY_PATIENCE: Duration = Duration::from_secs(5);

/// The time that an early pass waits for K3s to define `HelmChart`, which it does after its start.
const CHART_PATIENCE: Duration = Duration::from_secs(60);

type Failures<'a> = Vec<(&'a Desired<'a>, ApiError)>;

/// Applies all objects, retrying for up to `timeout` those that depend on something else, such as a
/// webhook. Without a timeout, this is an early pass that applies what it can and deletes nothing.
/// `warnings` name every deleted object, even after an error.
pub(crate) async fn apply(
    client: &Client,
    set: &ManifestSet,
    timeout: Option<Duration>,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    let (desired, ledger, warning) = retry(|| record(client, set)).await?;
    warnings.extend(warning);
    let readings = Box::pin(Readings::start(client, set, &desired)).await;
    let result = Box::pin(apply_recorded(client, set, &desired, ledger, timeout, warnings)).await;
    let finished = match readings {
        Ok(Some(readings)) => readings.finish(client).await,
        other => other.map(drop),
    };
    // The manifests may be what repairs the API, so this must not stop them.
    if let Err(error) = finished {
        warnings.push(readers::unknown(&error));
    }
    result
}

async fn apply_recorded(
    client: &Client,
    set: &ManifestSet,
    desired: &[Desired<'_>],
    ledger: Ledger,
    timeout: Option<Duration>,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    if timeout.is_some() {
        Box::pin(pruning::withdraw_grants(client, &ledger, desired, warnings)).await?;
    }
    for chart in retry(|| handover::charts_to_detach(client, desired)).await? {
        charts::set_detached(client, chart, true).await?;
    }
    warnings.extend(desired.iter().filter_map(|it| it.takeover.clone()));
    let uids = desired.iter().filter_map(|it| it.left_alone.as_ref().map(uid)).collect();
    let shared = SharedObjects::default();
    let mut applier = Applier { client, ledger, warnings, uids, charts: Vec::new(), shared };
    let mut pending: Vec<_> = desired.iter().filter(|it| it.left_alone.is_none()).collect();
    let mut releases = None;
    if let Some((helm, timeout)) = set.helm.as_ref().zip(timeout) {
        let releases = releases.insert(Box::pin(Releases::read(client, helm)).await?);
        pending = Box::pin(applier.deploy_releases(releases, pending, timeout)).await?;
    }
    let mut failures = applier.apply_all(pending, timeout).await;
    applier.warnings.extend(applier.shared.warnings());
    let Some(timeout) = timeout else { return Ok(()) };
    let (ledger, uids) = (&applier.ledger, &applier.uids);
    let mut stale =
        retry(|| stale_objects(client, ledger, desired, &set.empty_sources, uids.clone())).await?;
    if failures.iter().all(|(new, error)| {
        is_invalid(error) && stale.iter().any(|old| services::replaces(&new.object, old))
    }) {
        failures = applier.replace_services(failures, &mut stale).await?;
    }
    if !failures.is_empty() {
        let describe = |(new, error): &(&Desired<'_>, ApiError)| {
            new.describe(error, predecessor_remedy(&new.object, error, &stale))
        };
        let lines: Vec<String> = failures.iter().map(describe).collect();
        return Err(ApiError::other(lines.join("\n")));
    }
    let Applier { mut ledger, warnings, charts, uids, .. } = applier;
    if let Some(releases) = &mut releases {
        releases.record_ready().await?;
        releases.postpone_until_ready(&mut stale);
    }
    Box::pin(successors::wait(client, desired, &mut stale, timeout)).await?;
    Box::pin(pruning::delete(client, &stale, warnings)).await?;
    stale.retain(StaleObject::is_postponed);
    ledger.entries.retain(|entry| {
        desired.iter().any(|object| object.name == entry.name)
            || stale.iter().any(|object| object.name == entry.name)
    });
    ledger.empty_sources = ledger.next_empty_sources(&set.empty_sources, stale.is_empty());
    retry(|| ledger.write(client)).await?;
    if let Some(releases) = &mut releases {
        Box::pin(releases.prune(desired, &uids, timeout, warnings)).await?;
    }
    charts::wait(client, &charts, timeout, warnings).await
}

/// Adds the objects to the ledger before they are created, so that a killed run loses none. Also returns the
/// warning of [`rollouts::begin`].
async fn record<'a>(
    client: &Client,
    set: &'a ManifestSet,
) -> Result<(Vec<Desired<'a>>, Ledger, Option<String>), ApiError> {
    let (desired, recorded) = resolve(client, set).await?;
    let mut ledger = recorded.clone();
    ledger.empty_sources = ledger.next_empty_sources(&set.empty_sources, ledger.entries.is_empty());
    let mut discovery = Discovery::new(client);
    let mut new: Vec<_> = desired.iter().map(|object| &object.name).collect();
    new.retain(|name| ledger.entry_mut(name).is_none());
    for (found, name) in find_all(&mut discovery, client, new.clone()).await?.into_iter().zip(new) {
        ledger
            .entries
            .push(Entry::new(name.clone(), found.is_none_or(|found| found.live.is_none())));
    }
    for Desired { name, manifest, .. } in &desired {
        if let Some(entry) = ledger.entry_mut(name) {
            entry.name = name.clone();
            entry.secret |= manifest.is_secret;
        }
    }
    handover::mark(&mut ledger, &desired);
    if ledger != recorded {
        ledger.write(client).await?;
    }
    let mut pending = BTreeSet::new();
    let managed = desired.iter().filter(|it| it.left_alone.is_none());
    let followed: Vec<_> = managed.filter(|object| rollouts::is_followed(&object.name)).collect();
    let found =
        find_all(&mut discovery, client, followed.iter().map(|object| &object.name).collect())
            .await?;
    for (object, found) in followed.into_iter().zip(found) {
        let found = found.and_then(|found| Some((found.path, found.live?)));
        let has_daemons = found.as_ref().is_some_and(|(_, live)| has_ready_daemon(live));
        let is_edited = match found {
            Some((_, live)) if object.has_detached_release(&live) => true,
            Some((path, live)) => changes_specification(client, &path, &live, &object.object).await,
            None => !ledger.has_started(object),
        };
        if is_edited {
            let entry = object.name.qualified().to_string();
            // Its rollout would count as complete if the edit left it no node.
            pending.extend(rollouts::stranded_entry(&entry).filter(|_| has_daemons));
            pending.insert(entry);
        }
    }
    Ok((desired, ledger, rollouts::begin(client, pending).await?))
}

/// Returns the objects and releases of `set` that can have a rollout, as `Kind namespace/name`.
pub fn rollout_entries(set: &ManifestSet) -> BTreeSet<String> {
    let mut entries: BTreeSet<_> =
        set.releases().iter().map(|it| name_of(it).to_string()).collect();
    for Desired { name, object, .. } in set.manifests.iter().map(Desired::new) {
        entries.extend(rollouts::is_followed(&name).then(|| name.qualified().into()));
        entries.extend(
            charts::is_chart(&object).then(|| rollouts::release_entry(charts::release(&object))),
        );
    }
    entries
}

/// Applies objects, and collects what the later phases need.
struct Applier<'a> {
    client: &'a Client,
    ledger: Ledger,
    warnings: &'a mut Vec<String>,
    uids: BTreeSet<String>,
    charts: Vec<Installation>,
    shared: SharedObjects,
}

impl Applier<'_> {
    /// Deploys each release after the objects that the cluster accepts by then, because either may
    /// need the other. Returns the objects that are left.
    async fn deploy_releases<'d>(
        &mut self,
        releases: &mut Releases<'_>,
        mut pending: Vec<&'d Desired<'d>>,
        timeout: Duration,
    ) -> Result<Vec<&'d Desired<'d>>, ApiError> {
        self.warnings.append(&mut releases.takeovers);
        releases.start(&pending).await?;
        let mut has_changed = true;
        for release in releases.managed.clone() {
            if has_changed {
                let failures = self.apply_all(pending, None).await;
                pending = failures.into_iter().map(|(desired, _)| desired).collect();
            }
            has_changed = releases.deploy(release, &self.uids, timeout, self.warnings).await?;
        }
        Ok(pending)
    }

    async fn apply_all<'d>(
        &mut self,
        mut pending: Vec<&'d Desired<'d>>,
        timeout: Option<Duration>,
    ) -> Failures<'d> {
        let started_at = Instant::now();
        loop {
            let (mut discovery, mut failures) = (Discovery::new(self.client), Vec::new());
            for group in pending.chunk_by(|one, next| may_go_together(&one.name, &next.name)) {
                failures.extend(Box::pin(self.apply_group(&mut discovery, group)).await);
            }
            let awaits_k3s = failures.iter().any(|(desired, _)| charts::is_chart(&desired.object));
            let patience = if awaits_k3s { CHART_PATIENCE } else { EARLY_PATIENCE };
            if failures.iter().all(|(_, error)| is_invalid(error))
                || started_at.elapsed() >= timeout.unwrap_or(patience)
            {
                return failures;
            }
            pending = failures.into_iter().map(|(desired, _)| desired).collect();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies objects whose order does not matter.
    async fn apply_group<'d>(
        &mut self,
        discovery: &mut Discovery<'_>,
        group: &[&'d Desired<'d>],
    ) -> Failures<'d> {
        let names = group.iter().map(|desired| &desired.name).collect();
        let found = match find_all(discovery, self.client, names).await {
            Ok(found) => found,
            Err(error) => return group.iter().map(|desired| (*desired, error.clone())).collect(),
        };
        let mut requests = Vec::new();
        for (desired, found) in group.iter().zip(found) {
            requests.push(send(self.client, &self.ledger, desired, found));
        }
        let results: Vec<_> = futures::stream::iter(requests).buffered(CONCURRENCY).collect().await;
        let mut failures = Vec::new();
        for (desired, result) in group.iter().zip(results) {
            let result = match result {
                Ok(Some(applied)) => self.record(desired, applied).await,
                other => other.map(drop),
            };
            failures.extend(result.err().map(|error| (*desired, error)));
        }
        failures
    }

    async fn record(&mut self, desired: &Desired<'_>, result: Outcome) -> Result<(), ApiError> {
        let (client, Outcome { live, applied, warnings, job }) = (self.client, result);
        self.shared.add(desired, &live);
        self.warnings.extend(desired.all_warnings(&warnings));
        self.uids.insert(uid(&applied));
        super::addons::yield_to_volume(client, &applied).await?;
        if charts::is_chart(&desired.object) {
            let outdated_job = job.filter(|_| live.get("spec") != applied.get("spec"));
            let chart = if desired.has_detached_release(&applied) {
                charts::set_detached(client, &applied, false).await?
            } else {
                applied
            };
            self.charts.push(Installation {
                chart,
                outdated_job: outdated_job.as_ref().map(uid),
                is_handed_over: desired.hands_over_release(),
            });
        }
        if let Some(entry) = self.ledger.entry_mut(&desired.name) {
            entry.secret = desired.manifest.is_secret;
        }
        let digest = desired.job_digest();
        if let Some(entry) = self.ledger.entry_mut(&desired.name).filter(|it| it.digest != digest) {
            entry.digest = digest;
            self.ledger.write(client).await?;
        }
        Ok(())
    }

    /// Deletes the Services in `stale` that block the failed ones, and applies those again.
    async fn replace_services<'d>(
        &mut self,
        failures: Failures<'d>,
        stale: &mut Vec<StaleObject>,
    ) -> Result<Failures<'d>, ApiError> {
        let pending: Vec<&Desired<'_>> = failures.into_iter().map(|(desired, _)| desired).collect();
        let replaced: Vec<StaleObject> = stale
            .extract_if(.., |old| pending.iter().any(|new| services::replaces(&new.object, old)))
            .collect();
        for old in replaced {
            crate::instructions::delete(self.client, &old.path).await?;
            self.warnings.extend(old.message("was deleted"));
        }
        Ok(self.apply_all(pending, None).await)
    }
}

/// An object before and after it was applied.
struct Outcome {
    live: Json,
    applied: Json,
    warnings: Vec<String>,
    /// The Job that a chart had before.
    job: Option<Json>,
}

/// Applies `desired`, unless it is a Job that has finished and removed itself.
async fn send(
    client: &Client,
    ledger: &Ledger,
    desired: &Desired<'_>,
    found: Option<Found>,
) -> Result<Option<Outcome>, ApiError> {
    let Found { path, live } = found.ok_or_else(|| unknown_kind(desired))?;
    let live = live.unwrap_or_default();
    if live.is_null() && ledger.has_started(desired) {
        return Ok(None);
    }
    Box::pin(successors::check_selector(client, &live, &desired.name, &desired.object)).await?;
    if let Some(error) = Box::pin(dns_probe::rejection(client, &live, &desired.object)).await? {
        let message = format!(
            "CoreDNS would not start with it ({error}), so it was not applied; correct the manifest"
        );
        return Err(ApiError { reason: Some("Invalid".to_owned()), message });
    }
    let has_job = charts::is_chart(&desired.object) && !live.is_null();
    let job = if has_job { charts::job(client, &live).await? } else { None };
    prepare(client, &path, &live, desired).await?;
    let (applied, warnings) = if is_applied(&desired.object, &live)
        && ownership::prepared(&live, &desired.object).is_none()
    {
        (live.clone(), Vec::new())
    } else {
        client.apply(&apply_path(&path), &desired.object).await?
    };
    // Only now does k3sup-rs share the fields that kubectl had set to the same values.
    prepare(client, &path, &applied, desired).await?;
    Ok(Some(Outcome { live, applied, warnings, job }))
}

/// Stores the edits of [`ownership::prepared`].
async fn prepare(
    client: &Client,
    path: &str,
    live: &Json,
    desired: &Desired<'_>,
) -> Result<(), ApiError> {
    if Preparation::find(client, path, live, &desired.object).await?.is_none() {
        return Ok(());
    }
    let update_path = format!("{path}?fieldManager={FIELD_MANAGER}");
    retry(|| async {
        match ownership::prepared(&client.get(path).await?, &desired.object) {
            Some(edited) => client.write(ApiVerb::Update, &update_path, &edited).await.map(drop),
            None => Ok(()),
        }
    })
    .await
}
