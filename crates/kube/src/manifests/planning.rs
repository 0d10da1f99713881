//! Compares the manifests with the cluster, by letting the API server apply them in a dry run.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _};
use k3sup_rs_protocol::{
    ApiBody, ApiError, ManifestReport, ManifestSet, ObjectChange, ObjectChangeKind,
};
use serde_json::Value as Json;

use super::charts::{self, JobState};
use super::consequences::{self, Changes, Edit};
use super::display::{comparable, live_digest, sides};
use super::ledger::{self, Ledger};
use super::listing::{CONCURRENCY, Found, find_all};
use super::prediction::{DryRun, Preparation, dry_run, dry_run_replacement, predict};
use super::pruning::{StaleObject, describe, stale_objects};
use super::rejections::{Rejection, predecessor_remedy};
use super::releases::Releases;
use super::resolving::resolve;
use super::takeover::SharedObjects;
use super::{Desired, deleted_claims, handover, is_invalid, readers, services, text, uid};
use crate::client::is_transient;
use crate::discovery::{Discovery, ObjectName};
use crate::{Client, ClusterObjects, escape};

/// A namespace that every cluster has, and whose objects a manifest is unlikely to collide with.
const EMPTY_NAMESPACE: &str = "kube-node-lease";

/// The kinds that run a program, which may create a namespace.
const WORKLOAD_KINDS: [&str; 5] = ["DaemonSet", "Deployment", "Job", "Pod", "StatefulSet"];

/// The kinds that decide whether a claim may grow.
const SIZE_LIMITING_KINDS: [&str; 3] = ["LimitRange", "ResourceQuota", "StorageClass"];

/// A desired object, and what the cluster says about it.
struct Comparison<'a> {
    desired: &'a Desired<'a>,
    path: String,
    live: Option<Json>,
    /// The object and the warnings that the dry run returned.
    result: DryRun,
    /// The reason why the dry run has failed, if that lies in the live object.
    rejection: Option<Rejection>,
    preparation: Option<Preparation>,
    lacks_namespace: bool,
}

/// Returns the name and the digest of each live object that is to be edited or deleted.
fn live_digests(
    comparisons: &[Comparison<'_>],
    stale: &[StaleObject],
) -> BTreeMap<String, ApiBody> {
    let edited = comparisons.iter().filter(|it| it.differs());
    let edited =
        edited.filter_map(|it| Some((&it.desired.name, it.live.as_ref()?, &it.desired.object)));
    let deleted =
        stale.iter().filter(|it| it.is_deleted()).map(|it| (&it.name, &it.live, &Json::Null));
    let digest = |(name, live, manifest): (&ObjectName, _, _)| {
        (name.to_string(), live_digest(live, manifest))
    };
    edited.chain(deleted).map(digest).collect()
}

/// Returns the objects that differ from the manifests, or have left them.
pub(crate) async fn plan(client: &Client, set: &ManifestSet) -> Result<ManifestReport, ApiError> {
    let (desired, ledger) = resolve(client, set).await?;
    let mut comparisons = compare_all(client, &desired).await?;
    let compared = comparisons.iter().filter_map(|it| it.live.as_ref());
    let left_alone = desired.iter().filter_map(|it| it.left_alone.as_ref());
    let uids: BTreeSet<String> = compared.chain(left_alone).map(uid).collect();
    let releases = plan_releases(client, set, &comparisons, &uids).await?;
    let installs_charts = releases.changes.iter().any(|change| change.after.is_some());
    let stale = stale_objects(client, &ledger, &desired, &set.empty_sources, uids.clone()).await?;
    let staying = services::Staying { objects: &uids, releases: set.releases().iter().collect() };

    let mut report = Box::pin(plan_handovers(client, &desired, &comparisons, &ledger)).await?;
    let mut changing_groups = BTreeSet::new();
    let limits_sizes =
        |it: &&Comparison<'_>| SIZE_LIMITING_KINDS.contains(&it.desired.name.kind.as_str());
    let may_allow_growth =
        installs_charts || comparisons.iter().filter(limits_sizes).any(Comparison::differs);
    let mut may_create_namespaces = set.has_other_sources || installs_charts;
    for comparison in &mut comparisons {
        let Desired { name, object, .. } = comparison.desired;
        report.warnings.extend(comparison.plan_allocations(client, &stale, &staying).await?);
        let is_custom = name.group().contains('.') && !name.group().ends_with(".k8s.io");
        // An object cannot be validated before its definition, its class or its quota has been applied.
        let is_checked = match &comparison.rejection {
            Some(Rejection::FixedSize(_)) => !may_allow_growth,
            _ => !(changing_groups.contains(name.group()) || (is_custom && installs_charts)),
        };
        let change = comparison.change(&ledger, &stale, is_checked);
        if change.as_ref().is_some_and(|change| change.kind != ObjectChangeKind::Record) {
            if name.kind == "CustomResourceDefinition" {
                changing_groups.insert(text(object, "/spec/group"));
            }
            may_create_namespaces |= (is_custom || WORKLOAD_KINDS.contains(&name.kind.as_str()))
                && !comparison.needs_unlisted_namespace(&desired);
            let warnings = comparison.result.as_ref().map(|(_, warnings)| warnings.as_slice());
            report.warnings.extend(comparison.desired.all_warnings(warnings.unwrap_or_default()));
        } else if let Some(chart) = comparison.live.as_ref().filter(|live| charts::is_chart(live)) {
            report
                .warnings
                .extend(comparison.desired.refusal.iter().map(|it| comparison.desired.message(it)));
            let state = charts::job_state(client, chart, None).await?;
            report.warnings.extend(state.problem(chart));
            let detaches = state == JobState::Complete && comparison.desired.hands_over_release();
            if detaches || !matches!(state, JobState::Complete | JobState::Missing) {
                may_create_namespaces = true;
                // The run waits for the Job, and reports its result.
                report.changes.push(without_diff(name.to_string(), ObjectChangeKind::Record));
            }
        }
        report.changes.extend(change);
    }
    for comparison in comparisons.iter().filter(|it| it.needs_unlisted_namespace(&desired)) {
        let name = &comparison.desired.name;
        if set.releases().iter().any(|release| release.namespace == name.namespace) {
            continue;
        }
        let message = comparison.desired.message(&format!(
            "the namespace {} does not exist, and no manifest creates it",
            name.namespace
        ));
        if may_create_namespaces {
            report.warnings.push(message);
        } else {
            report.changes.push(without_diff(name.to_string(), ObjectChangeKind::Invalid(message)));
        }
    }
    report.live_digests = live_digests(&comparisons, &stale);
    report.live_digests.extend(releases.live_digests);
    report.changes.extend(stale.iter().filter_map(StaleObject::change));
    report.warnings.extend(describe(stale.iter(), false));
    let is_complete = !stale.iter().any(StaleObject::is_postponed);
    if !ledger.entries.is_empty()
        && ledger.empty_sources != ledger.next_empty_sources(&set.empty_sources, is_complete)
    {
        let object = format!("ConfigMap kube-system/{}", ledger::NAME);
        report.changes.push(without_diff(object, ObjectChangeKind::Record));
    }
    report.changes.extend(releases.changes);
    report.warnings.extend(releases.warnings);
    report.plain_installations = releases.plain_installations;
    report.warnings.extend(comparisons.iter().filter_map(Comparison::unknown_effect));
    let edits: Vec<Edit<'_>> = comparisons.iter().filter_map(Comparison::edit).collect();
    let objects = &ClusterObjects::new(client);
    let changes = Changes { objects, desired: &desired, stale: &stale, installs_charts };
    let mut effects = Box::pin(consequences::report(&edits, &changes)).await;
    let claims = Box::pin(deleted_claims::report(objects, &edits, &report.changes)).await?;
    effects.changes.extend(claims.changes);
    effects.warnings.extend(claims.warnings);
    if effects.changes.is_empty() {
        let missed = Box::pin(readers::predict(objects, &edits)).await;
        report.warnings.extend(missed.unwrap_or_else(|error| vec![readers::unknown(&error)]));
    }
    report.changes.extend(effects.changes);
    report.warnings.extend(effects.warnings);
    report.lost_storage = effects.lost_storage;
    Ok(report)
}

/// Returns the records that `install_once` needs, and the warnings about entries that lack it.
async fn plan_handovers(
    client: &Client,
    desired: &[Desired<'_>],
    comparisons: &[Comparison<'_>],
    ledger: &Ledger,
) -> Result<ManifestReport, ApiError> {
    let (mut report, mut shared) = (ManifestReport::default(), SharedObjects::default());
    for comparison in comparisons {
        if let Some(live) = &comparison.live {
            shared.add(comparison.desired, live);
        }
    }
    report.warnings.extend(desired.iter().filter_map(|it| it.takeover.clone()));
    report.warnings.extend(desired.iter().filter_map(handover::unapplied_edit));
    report.warnings.extend(shared.warnings());
    let mut marked = ledger.clone();
    handover::mark(&mut marked, desired);
    if marked != *ledger || !handover::charts_to_detach(client, desired).await?.is_empty() {
        let object = format!("ConfigMap kube-system/{}", ledger::NAME);
        report.changes.push(without_diff(object, ObjectChangeKind::Record));
    }
    Ok(report)
}

async fn plan_releases(
    client: &Client,
    set: &ManifestSet,
    comparisons: &[Comparison<'_>],
    uids: &BTreeSet<String>,
) -> Result<ManifestReport, ApiError> {
    let Some(helm) = &set.helm else { return Ok(ManifestReport::default()) };
    let follows_changes = !helm.releases.is_empty() && comparisons.iter().any(Comparison::differs);
    let releases = Box::pin(Releases::read(client, helm)).await?;
    Box::pin(releases.plan(uids, follows_changes)).await
}

pub(super) fn without_diff(object: String, kind: ObjectChangeKind) -> ObjectChange {
    ObjectChange { object, kind, before: None, after: None }
}

impl Comparison<'_> {
    /// Corrects the result for a Service whose node port or address another one has. Returns a warning if it replaces
    /// a `stale` Service.
    async fn plan_allocations(
        &mut self,
        client: &Client,
        stale: &[StaleObject],
        staying: &services::Staying<'_>,
    ) -> Result<Option<String>, ApiError> {
        let object = &self.desired.object;
        if let Some(old) = stale.iter().find(|old| services::replaces(object, old)) {
            let rest = services::without_allocations_of(object, stale);
            let result = dry_run(client, &self.path, &rest).await;
            self.result = result.map(|(_, warnings)| (object.clone(), warnings));
            return Ok(Some(self.desired.message(&format!(
                "it takes the node port or address of {}, which must be deleted first, so connections fail for a moment",
                old.name
            ))));
        }
        if let Err(error) = &mut self.result
            && is_invalid(error)
            && let Some(problem) =
                services::find_taken_port(client, std::slice::from_ref(object), staying).await?
        {
            error.message = problem;
        }
        Ok(None)
    }

    fn differs(&self) -> bool {
        match (&self.live, &self.result) {
            (Some(live), Ok((applied, _))) => comparable(live) != comparable(applied),
            _ => true,
        }
    }

    fn edit(&self) -> Option<Edit<'_>> {
        let next = match &self.result {
            Ok((next, _)) => next,
            Err(_) if self.lacks_namespace => &self.desired.object,
            Err(_) => return None,
        };
        Some(Edit { desired: self.desired, live: self.live.as_ref().unwrap_or(&Json::Null), next })
    }

    /// Returns the warning for an object that has no [`Self::edit`] to judge, because its dry run has failed.
    fn unknown_effect(&self) -> Option<String> {
        let is_unknown = |error: &&ApiError| {
            is_transient(error) && !is_invalid(error) && self.rejection.is_none()
        };
        Some(consequences::unknown(self.desired, self.result.as_ref().err().filter(is_unknown)?))
    }

    fn change(
        &self,
        ledger: &Ledger,
        stale: &[StaleObject],
        is_checked: bool,
    ) -> Option<ObjectChange> {
        let (desired, live) = (self.desired, self.live.as_ref());
        let replaced = self.preparation.as_ref().and_then(|it| it.replaced.as_ref());
        let kind = match (live, &self.result) {
            (_, Err(error)) if is_checked && (is_invalid(error) || self.rejection.is_some()) => {
                let remedy = match &self.rejection {
                    Some(rejection) => Some(rejection.remedy(desired)),
                    None => predecessor_remedy(&desired.object, error, stale),
                };
                ObjectChangeKind::Invalid(desired.describe(error, remedy))
            }
            (None, _) if ledger.has_started(desired) => return None,
            (None, _) => ObjectChangeKind::Create,
            (Some(live), Ok((applied, _)))
                if replaced.is_none()
                    && !desired.has_detached_release(live)
                    && (live == applied || comparable(live) == comparable(applied)) =>
            {
                if ledger.has(desired) && self.preparation.is_none() {
                    return None;
                }
                ObjectChangeKind::Record
            }
            (Some(_), _) => ObjectChangeKind::Update,
        };
        let refusal = desired.refusal.as_ref().filter(|_| kind != ObjectChangeKind::Record);
        let kind = refusal.map_or(kind, |it| ObjectChangeKind::Invalid(desired.message(it)));
        let after = match &self.result {
            Ok((applied, _)) if live.is_some() && replaced.is_none() => applied,
            _ => &desired.object,
        };
        let (before, after) = sides(replaced.or(live), Some(after), ledger.is_secret(desired));
        Some(ObjectChange { object: desired.name.to_string(), kind, before, after })
    }

    /// Returns whether the object's namespace neither exists nor is created by one of `all`.
    fn needs_unlisted_namespace(&self, all: &[Desired<'_>]) -> bool {
        let namespace = &self.desired.name.namespace;
        let creates_it = |other: &Desired<'_>| {
            (other.name.kind == "Namespace" && other.name.name == *namespace)
                || (charts::is_chart(&other.object)
                    && text(&other.object, "/spec/targetNamespace") == namespace)
        };
        self.lacks_namespace && !all.iter().any(creates_it)
    }
}

async fn compare_all<'a>(
    client: &Client,
    all: &'a [Desired<'a>],
) -> Result<Vec<Comparison<'a>>, ApiError> {
    let managed: Vec<&Desired<'_>> = all.iter().filter(|it| it.left_alone.is_none()).collect();
    let names = managed.iter().map(|desired| &desired.name).collect();
    let found = find_all(&mut Discovery::new(client), client, names).await?;
    let requests: Vec<_> = managed
        .into_iter()
        .zip(found)
        .map(|(desired, found)| compare(client, desired, found))
        .collect();
    futures::stream::iter(requests).buffered(CONCURRENCY).try_collect().await
}

async fn compare<'a>(
    client: &Client,
    desired: &'a Desired<'a>,
    found: Option<Found>,
) -> Result<Comparison<'a>, ApiError> {
    let mut lacks_namespace = false;
    let Some(Found { path, live }) = found else {
        let (path, result) = (String::new(), Err(unknown_kind(desired)));
        return Ok(Comparison {
            desired,
            path,
            live: None,
            result,
            rejection: None,
            preparation: None,
            lacks_namespace,
        });
    };
    let (mut result, preparation) = predict(client, &path, live.as_ref(), &desired.object).await;
    if result.as_ref().is_err_and(|error| error.is("NotFound"))
        && !desired.name.namespace.is_empty()
    {
        let namespace = format!("/api/v1/namespaces/{}", escape(&desired.name.namespace));
        lacks_namespace = client.find::<Json>(&namespace).await?.is_none();
        result = error_in_other_namespace(client, desired, &path).await.map_or(result, Err);
    }
    // The dry run has merged the manifest with fields that the preparation removes.
    if preparation.as_ref().is_some_and(|it| it.is_valid_alone)
        && result.as_ref().is_err_and(|error| error.is("Invalid"))
    {
        result = match Box::pin(dry_run_replacement(client, &path, &desired.object)).await {
            Ok(()) => Ok((desired.object.clone(), Vec::new())),
            Err(error) if error.is("Invalid") => result,
            Err(error) if is_transient(&error) => return Err(error),
            Err(denial) => Err(denial),
        };
    }
    let rejection = match (&live, &result) {
        (Some(live), Err(error)) => {
            Box::pin(Rejection::find(client, &path, live, &desired.object, error)).await
        }
        _ => None,
    };
    Ok(Comparison { desired, path, live, result, rejection, preparation, lacks_namespace })
}

/// Validates an object whose namespace does not exist yet, by trying it in one that always does.
async fn error_in_other_namespace(
    client: &Client,
    desired: &Desired<'_>,
    path: &str,
) -> Option<ApiError> {
    let own = format!("/namespaces/{}/", escape(&desired.name.namespace));
    let path = path.replacen(&own, &format!("/namespaces/{EMPTY_NAMESPACE}/"), 1);
    let mut object = desired.object.clone();
    *object.pointer_mut("/metadata/namespace")? = EMPTY_NAMESPACE.into();
    let error = dry_run(client, &path, &object).await.err()?;
    // The verdict of a webhook or a policy may depend on the namespace.
    let is_about_fields = error.is("Invalid") && !error.message.contains(" denied ");
    is_about_fields.then_some(error)
}

/// Returns the error for a kind that is not served. A group without a domain is one of Kubernetes'
/// own, to which nothing can add a kind later.
pub(super) fn unknown_kind(desired: &Desired<'_>) -> ApiError {
    let name = &desired.name;
    let message = format!("the cluster serves no kind {} in {}", name.kind, name.api_version);
    let reason = if name.group().contains('.') { "NotFound" } else { "Invalid" };
    ApiError { reason: Some(reason.to_owned()), message }
}
