//! Records which workloads the Services select before an edit, so that every later run notices a Service that it has
//! left without pods. Performs no I/O.

use std::collections::BTreeSet;

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::health::{Rollout, RolloutState};

use super::assessment::Situation;
use crate::objects::{Controller, Service, has_labels};
use crate::workloads::name_of;

/// Separates the Service of an entry from its workload.
const SEPARATOR: &str = " selects ";

/// Returns the entry for each workload with a ready pod and each Service that selects its template. A Service that
/// selects a label from an operator, such as a role, may be without pods at any time.
pub(super) fn entries(
    services: &[Service],
    controllers: &[(&str, Controller)],
) -> BTreeSet<String> {
    let mut entries = BTreeSet::new();
    for (kind, controller) in controllers.iter().filter(|(_, it)| it.status.ready_replicas > 0) {
        let workload = controller.metadata.identity(kind);
        let selecting = services.iter().filter(|service| selects(service, controller));
        entries.extend(selecting.map(|service| {
            format!("{}{SEPARATOR}{workload}", service.metadata.identity("Service"))
        }));
    }
    entries
}

/// Returns the Service and the workload of `entry`, if it is one of [`entries`]. The entries of earlier builds name no workload.
pub(super) fn parse(entry: &str) -> Option<(&str, Option<&str>)> {
    match entry.split_once(SEPARATOR) {
        Some((service, workload)) => Some((service, Some(workload))),
        None => {
            Some((entry.strip_prefix("Stranded ").filter(|it| it.starts_with("Service "))?, None))
        }
    }
}

fn selects(service: &Service, controller: &Controller) -> bool {
    !service.spec.selector.is_empty()
        && service.metadata.namespace == controller.metadata.namespace
        && has_labels(&controller.spec.template.metadata.labels, &service.spec.selector)
}

/// Returns the failure of the Service `object`, if `workload` still wants pods and nothing has taken its place.
pub(super) fn failure(
    situation: &Situation<'_>,
    object: &str,
    workload: Option<&str>,
) -> Option<Rollout> {
    let Situation { controllers, pods, .. } = situation;
    let (name, former_name) = (ObjectRef::from(object), workload.map(ObjectRef::from));
    let service = situation.find_service(&name.namespace, &name.name)?;
    let is_former = |(kind, controller): &&(&str, Controller)| {
        controller.desired() > 0 && former_name == Some(controller.metadata.identity(kind))
    };
    let former = controllers.iter().find(is_former).map(|(_, it)| it);
    // The pods of the workload's previous revision match only until its rollout ends.
    let is_rolling = former.is_some_and(|it| !it.is_observed() || it.outdated() > 0);
    let is_lasting = |pod| !is_rolling || name_of(pod) != former_name;
    let has_pods = service.pods(pods)?.into_iter().any(|pod| pod.is_live() && is_lasting(pod));
    if has_pods
        || (workload.is_some() && former.is_none())
        || controllers.iter().any(|(_, it)| selects(service, it))
    {
        return None;
    }
    let mut rollout = Rollout {
        state: RolloutState::Failed(format!(
            "{object} has lost its pods, because its `selector` no longer matches the labels of {}",
            workload.unwrap_or("their workload")
        )),
        ..Rollout::default()
    };
    let mut owners = former.map(|it| &it.metadata).into_iter().chain([&service.metadata]);
    rollout.release = owners.find_map(|it| it.release()).map(super::release_entry);
    rollout.backends.extend(workload.map(str::to_owned));
    (rollout.object, rollout.has_failure) = (object.to_owned(), true);
    Some(rollout)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse as object, pod};

    const ENTRY: &str = "Service shop/db selects StatefulSet shop/db";

    fn service(label: &str) -> Service {
        let metadata = json!({ "namespace": "shop", "name": "db" });
        object(json!({ "metadata": metadata, "spec": { "selector": { "tier": label } } }))
    }

    fn set(name: &str, label: &str, replicas: usize) -> (&'static str, Controller) {
        let set = json!({
            "metadata": { "namespace": "shop", "name": name },
            "spec": { "replicas": replicas, "template": { "metadata": { "labels": { "tier": label } } } },
            "status": { "replicas": replicas, "readyReplicas": replicas },
        });
        ("StatefulSet", object(set))
    }

    #[test]
    fn the_workloads_that_serve_behind_a_service_are_recorded() {
        let controllers = [set("db", "data", 1), set("idle", "data", 0), set("web", "front", 1)];
        assert_eq!(Vec::from_iter(entries(&[service("data")], &controllers)), [ENTRY]);
    }

    #[test]
    fn a_service_fails_unless_its_pods_were_meant_to_end_or_have_a_successor() {
        let mut old = pod("db-0", "a", Some("StatefulSet"));
        old.metadata.labels.insert("tier".to_owned(), "data".to_owned());
        let (services, pods) = (&[service("data")], &[old]);
        let fails = |entry, controllers: &[_], pods: &[_]| {
            let situation = Situation { pods, services, controllers, ..Situation::default() };
            let (service, workload) = parse(entry).unwrap();
            failure(&situation, service, workload).is_some()
        };
        assert!(fails(ENTRY, &[set("db", "store", 1)], &[]));
        assert!(fails(ENTRY, &[set("db", "store", 1), set("other", "front", 0)], pods));
        assert!(!fails(ENTRY, &[set("db", "data", 1)], &[]));
        assert!(!fails(ENTRY, &[set("db", "store", 0)], &[]));
        assert!(!fails(ENTRY, &[set("db", "store", 1), set("next", "data", 1)], &[]));
        assert!(!fails(ENTRY, &[], &[]));
        let mut labelled_by_an_operator = set("db", "store", 1);
        labelled_by_an_operator.1.status.updated_replicas = 1;
        assert!(!fails(ENTRY, &[labelled_by_an_operator], pods));

        let earlier = "Stranded Service shop/db";
        assert!(fails(earlier, &[set("db", "store", 1)], &[]));
        assert!(!fails(earlier, &[set("db", "data", 0)], &[]));
    }
}
