//! Applies the rules of pruning to what Helm would delete.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use k3sup_rs_protocol::ApiError;
use serde::Deserialize as _;
use serde_json::Value as Json;

use super::helm::{self, check_run};
use super::{OUR_MANAGERS, Record, Releases, annotation, name_of, release_of};
use crate::client::POLL_INTERVAL;
use crate::discovery::ObjectName;
use crate::manifests::dependents::{self, HELM_POLICY, PartialObject};
use crate::manifests::ledger::Entry;
use crate::manifests::listing::LISTS_AT_ONCE;
use crate::manifests::pruning::{Fate, StaleObject, fate_of_owner, reason_to_keep};
use crate::manifests::references::Users;
use crate::manifests::services::{Staying, find_taken_port};
use crate::manifests::successors::{check_selector, selects};
use crate::manifests::{text, uid};

impl Releases<'_> {
    /// Decides about each release that has left the inventory. `staying` has the UIDs of the
    /// manifests' objects.
    pub(super) async fn stale(
        &self,
        staying: &BTreeSet<String>,
    ) -> Result<Vec<StaleObject>, ApiError> {
        let has_left =
            |entry: &&Entry| self.set.releases.iter().all(|release| name_of(release) != entry.name);
        let entries: Vec<_> = self.ledger.entries.iter().rev().filter(has_left).collect();
        let reads: Vec<_> =
            entries.into_iter().map(|entry| self.read_stale(entry).boxed()).collect();
        let mut stale: Vec<_> = stream::iter(reads).buffered(LISTS_AT_ONCE).try_collect().await?;
        let owners: Vec<_> = stale.iter().flat_map(StaleObject::objects).collect();
        let owned = dependents::list_owned(self.client, &owners).await;
        for release in stale.iter_mut().filter(|release| release.is_deleted()) {
            let fate = match &owned {
                Ok(owned) => self.fate_of(release, owned, staying).await,
                Err(error) => Err(error.clone()),
            };
            release.fate = fate.unwrap_or_else(|error| Fate::Postpone(error.to_string()));
        }
        Ok(stale)
    }

    /// Returns a release that has left the inventory, with the fate that its records suggest.
    async fn read_stale(&self, entry: &Entry) -> Result<StaleObject, ApiError> {
        let (name, mut live) = (entry.name.clone(), Vec::new());
        let history = self.history(&name).await?;
        let fate = if !history.exists() {
            Fate::Forget
        } else if let Some(source) = self.ledger.possible_source(&self.set.empty_sources, &name) {
            Fate::Postpone(source.message.clone())
        } else if let Some(reason) = entry.reason_to_keep() {
            Fate::Keep(reason)
        } else if history.is_ours() {
            let read = async {
                helm::require(self.set)?;
                let record = Record::read(self.client, &name, history.last_revision()).await?;
                let mut objects = helm::parse(&name, &record.manifest)?;
                // `helm uninstall` reads the policy in the chart's output, and not in the cluster.
                objects.retain(|object| annotation(object, HELM_POLICY) != "keep");
                live = self.live(objects).await?;
                Ok(Fate::Delete(Vec::new()))
            };
            read.await.unwrap_or_else(|error: ApiError| Fate::Postpone(error.to_string()))
        } else {
            Fate::Keep("somebody else has made its last revision".to_owned())
        };
        Ok(StaleObject { name, path: String::new(), live: live.into(), fate })
    }

    /// Refuses an upgrade from the objects `old` to `new` that deletes what pruning would keep.
    pub(super) async fn check_upgrade(
        &self,
        name: &ObjectName,
        (old, new): (&[Json], &[Json]),
        staying: &BTreeSet<String>,
    ) -> Result<(), ApiError> {
        let dropped = old.iter().filter(|object| counterpart(object, new).is_none());
        let mut live = self.live(dropped.cloned().collect()).await?;
        // `helm upgrade` reads the policy in the cluster.
        live.retain(|object| annotation(object, HELM_POLICY) != "keep");
        let owned = dependents::list_owned(self.client, &live.iter().collect::<Vec<_>>()).await?;
        for object in &live {
            if let Fate::Keep(reason) = fate(name, object, &owned, staying) {
                let reason = reason_to_keep(object, &OUR_MANAGERS).unwrap_or(reason);
                return Err(ApiError::other(format!(
                    "the upgrade would delete {}, which pruning would keep ({reason}); correct the \
                     entry, delete the object yourself, or annotate it with {HELM_POLICY}=keep",
                    ObjectName::of(object)
                )));
            }
        }
        Ok(())
    }

    /// Refuses a selector that takes the pods from a Service. Helm applies all objects at once, so it may also match
    /// the pods that the same revision creates.
    pub(super) async fn check_selectors(&self, new: &[Json]) -> Result<(), ApiError> {
        let services = new.iter().filter(|it| text(it, "/kind") == "Service");
        for service in services.filter(|it| !new.iter().any(|workload| selects(it, workload))) {
            let name = ObjectName::of(service);
            for live in self.live(vec![service.clone()]).await? {
                let result = check_selector(self.client, &live, &name, service).await;
                result.map_err(|error| ApiError::other(format!("{name}: {error}")))?;
            }
        }
        Ok(())
    }

    /// Repeats [`Self::check_selectors`] for up to `timeout`, because the pods of an earlier change may be starting.
    pub(super) async fn await_selectors(
        &self,
        new: &[Json],
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let started_at = Instant::now();
        loop {
            match self.check_selectors(new).await {
                Err(_) if started_at.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL).await,
                result => return result,
            }
            check_run(self.set)?;
        }
    }

    /// Explains a node port that the `new` objects of the release `name` need, and that another Service has.
    /// Helm's dry run does not notice that, and Helm deletes the release's own former Services last.
    pub(super) async fn find_taken_port(
        &self,
        name: &ObjectName,
        new: &[Json],
        objects: &BTreeSet<String>,
    ) -> Result<Option<String>, ApiError> {
        let releases = self.set.releases.iter().filter(|it| name_of(it) != *name).collect();
        find_taken_port(self.client, new, &Staying { objects, releases }).await
    }

    /// Returns those of `objects` that exist, as the cluster has them.
    async fn live(&self, objects: Vec<Json>) -> Result<Vec<Json>, ApiError> {
        Ok(self.live_objects(&objects).await?.into_iter().flatten().collect())
    }

    async fn fate_of(
        &self,
        release: &StaleObject,
        owned: &[PartialObject],
        staying: &BTreeSet<String>,
    ) -> Result<Fate, ApiError> {
        let (live, mut deleted) = (release.objects(), Vec::new());
        for object in live {
            match fate(&release.name, object, owned, staying) {
                Fate::Delete(names) => deleted.extend(names),
                other => return Ok(other),
            }
        }
        let dependents = live.iter().flat_map(|object| dependents::of(object, owned));
        let leaving =
            dependents.map(|it| it.metadata.uid.clone()).chain(live.iter().map(uid)).collect();
        let users = Users::new(self.client, &leaving);
        for name in live.iter().map(ObjectName::of) {
            if let Some(pod) = users.pod_that_needs(&name).await? {
                return Ok(Fate::Postpone(format!("the pod {pod} still uses {name}")));
            }
        }
        Ok(Fate::Delete(deleted))
    }
}

/// Decides whether Helm may delete one live object of `release`, with its dependents in `owned`.
fn fate(
    release: &ObjectName,
    object: &Json,
    owned: &[PartialObject],
    staying: &BTreeSet<String>,
) -> Fate {
    let name = ObjectName::of(object);
    if release_of(object).is_some_and(|it| it != *release) {
        return Fate::Keep(format!("{name} belongs to another release now"));
    }
    let Ok(own) = PartialObject::deserialize(object) else {
        return Fate::Keep(format!("the metadata of {name} cannot be read"));
    };
    let fate = fate_of_owner(&[vec![&own], dependents::of(object, owned)].concat(), staying);
    match (fate, reason_to_keep(object, &OUR_MANAGERS)) {
        (Fate::Delete(_), Some(reason)) => Fate::Keep(format!("{name}: {reason}")),
        (fate, _) => fate,
    }
}

/// Returns the one of `others` that has the identity of `object`.
pub(super) fn counterpart<'a>(object: &Json, others: &'a [Json]) -> Option<&'a Json> {
    let name = ObjectName::of(object);
    others.iter().find(|other| ObjectName::of(other).is_same(&name))
}
