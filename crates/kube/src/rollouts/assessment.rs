//! Decides whether an object serves its new revision. Performs no I/O.

use std::time::Duration;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::health::{NodeState, Rollout, RolloutState, WorkloadCause};

use super::storage;
use crate::ClusterObjects;
use crate::objects::{
    Claim, Controller, Event, Job, Metadata, NetworkPolicy, Pod, PodSpec, Service, TargetPort, age,
};
use crate::workloads::{name_of, problems};

/// The time for which an outdated pod may be unready, as it is after a restart of its kubelet.
const UNREADY_TIME: Duration = Duration::from_secs(10);

/// The time after a failed liveness probe in which the next failure would show. The default period is 10 s.
const LIVENESS_TIME: Duration = Duration::from_secs(25);

/// The time in which the nodes of a new cluster lose the taints with which they register.
const SCHEDULING_TIME: Duration = Duration::from_secs(30);

/// The number of lines of a crashed container's log that a failure shows.
const LOG_LINES: usize = 5;

type Problem = (WorkloadCause, String);

/// The objects of a cluster that bear on its rollouts.
#[derive(Default)]
pub(super) struct Situation<'a> {
    pub(super) nodes: &'a [NodeState],
    pub(super) pods: &'a [Pod],
    pub(super) services: &'a [Service],
    /// Each controller with its kind.
    pub(super) controllers: &'a [(&'static str, Controller)],
    pub(super) events: &'a [Event],
    pub(super) policies: &'a [NetworkPolicy],
    /// The claims to which nothing can give a volume.
    pub(super) claims_without_storage: Vec<&'a Claim>,
}

fn with_reason(text: &str, problem: Option<&Problem>) -> String {
    problem.map_or_else(|| text.to_owned(), |(_, reason)| format!("{text} ({reason})"))
}

/// Advises a Deployment whose new pod finds no node while the old ones run. The only ready pod is given up only for its
/// host port, because the new one may fit nowhere. `Recreate` would help too, but the API rejects that beside the
/// defaults of the former strategy.
fn surge_advice(pods: &[&Pod]) -> Option<String> {
    let new = pods.iter().find(|pod| pod.scheduling_problem().is_some())?;
    let ready: Vec<_> = pods.iter().filter(|pod| pod.is_ready()).collect();
    let cause = match new.host_port() {
        Some(port) if ready.iter().any(|pod| pod.host_port() == Some(port)) => {
            format!("an old pod has the host port {port}")
        }
        _ if ready.len() > 1 => "an old pod may be in its way".to_owned(),
        _ => return None,
    };
    Some(format!("; {cause}: to stop it first, set `strategy.rollingUpdate.maxUnavailable: 1`"))
}

/// Advises the deletion of an unready pod that lacks a correction, because only the user replaces the pods of `set`.
fn manual_update_advice(set: &Controller, pods: &[&Pod]) -> Option<String> {
    let is_stuck = |pod: &&&Pod| !pod.is_ready() && set.has_newer_revision_than(pod);
    let Metadata { namespace, name, .. } =
        &pods.iter().find(is_stuck).filter(|_| set.is_updated_manually())?.metadata;
    let deletion = Remedy::delete_object(namespace, "Pod", name);
    Some(format!("; with `OnDelete`, that pod keeps its former revision until you {deletion}"))
}

impl<'a> Situation<'a> {
    pub(super) async fn observe(
        objects: &'a ClusterObjects<'_>,
        nodes: &'a [NodeState],
    ) -> Result<Self, ReadError> {
        let (pods, services, controllers, events, policies) = futures::try_join!(
            objects.pods(),
            objects.services(),
            objects.controllers(),
            objects.warnings(),
            objects.policies()
        )?;
        let claims_without_storage = storage::hopeless_claims(objects, pods).await?;
        Ok(Self { nodes, pods, services, controllers, events, policies, claims_without_storage })
    }

    /// Returns whether any pod can run. That is not so in a lab, or before the user installs a CNI plugin.
    pub(super) fn runs_pods(&self) -> bool {
        self.nodes.iter().any(|node| node.problem.is_none())
    }

    pub(super) fn find_service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|it| it.metadata.namespace == namespace && it.metadata.name == name)
    }

    /// Returns the rollout of a controller, a Service or a pod, unless it is gone.
    pub(super) fn object(&self, kind: &str, namespace: &str, name: &str) -> Option<Rollout> {
        let is_named = |it: &Metadata| it.namespace == namespace && it.name == name;
        Some(match kind {
            "Service" => {
                let service = self.find_service(namespace, name)?;
                let mut rollout = self.service(service);
                rollout.release = service.metadata.release().map(super::release_entry);
                rollout
            }
            "Pod" => self.pod(self.pods.iter().find(|it| is_named(&it.metadata))?),
            _ => {
                let mut all = self.controllers.iter();
                let (_, controller) = all.find(|(of, it)| *of == kind && is_named(&it.metadata))?;
                self.controller(kind, controller)
            }
        })
    }

    /// Returns the failure of a `DaemonSet` that must have a pod, while no node fits it.
    pub(super) fn stranded(&self, namespace: &str, name: &str) -> Option<Rollout> {
        let (kind, set) = self.controllers.iter().find(|(kind, it)| {
            *kind == "DaemonSet" && it.metadata.namespace == namespace && it.metadata.name == name
        })?;
        let state = RolloutState::Failed("has lost its pods, because no node fits it".to_owned());
        (set.is_observed() && set.desired() == 0)
            .then(|| self.rollout(&set.metadata.identity(kind), &[], state))
    }

    /// Returns the rollout of a Deployment that K3s creates itself. It fails only if a pod cannot get its image,
    /// or has started and does not serve: a later step may add a node for it, and its download may be slow.
    pub(super) fn packaged(&self, namespace: &str, name: &str) -> Rollout {
        let object = ObjectRef::new("Deployment", namespace, name);
        let Some(mut rollout) = self.object("Deployment", namespace, name) else {
            let state = RolloutState::Degraded("has not been created by K3s".to_owned());
            return self.rollout(&object, &[], state);
        };
        let pods = self.pods_of(&object);
        let lacks_node =
            |pod: &&Pod| pod.scheduling_problem().is_some() && pod.metadata.age() > SCHEDULING_TIME;
        if !pods.is_empty() && pods.iter().all(lacks_node) {
            rollout.state = RolloutState::Complete;
        }
        rollout.is_optional =
            !rollout.has_failure && pods.iter().all(|pod| pod.status.phase == "Pending");
        rollout
    }

    fn pods_of(&self, workload: &ObjectRef) -> Vec<&Pod> {
        let is_own = |pod: &&Pod| pod.is_live() && name_of(pod).as_ref() == Some(workload);
        self.pods.iter().filter(is_own).collect()
    }

    /// Returns the rollouts of the workloads of a Helm release, and of its Services that have ports to test.
    /// Those are optional, because a chart may have a Service for a feature that is switched off.
    pub(super) fn release(&self, namespace: &str, name: &str) -> Vec<Rollout> {
        let parts =
            self.controllers.iter().filter(|(_, it)| it.metadata.is_in_release(namespace, name));
        let mut rollouts: Vec<Rollout> =
            parts.map(|(kind, controller)| self.controller(kind, controller)).collect();
        for service in self.services {
            if service.metadata.is_in_release(namespace, name) {
                let mut rollout = self.service(service);
                (rollout.state, rollout.is_optional) = (RolloutState::Complete, true);
                rollouts.extend((!rollout.ports.is_empty()).then_some(rollout));
            }
        }
        rollouts
    }

    /// Returns the most significant reason that one of `pods` is not ready. That of an earlier revision may have been corrected.
    fn problem(&self, pods: &[&Pod]) -> Option<Problem> {
        let newest = pods.iter().max_by_key(|pod| &pod.metadata.creation_timestamp)?;
        let is_current = |pod: &Pod| {
            let has_same =
                |label| pod.metadata.labels.get(label) == newest.metadata.labels.get(label);
            ["pod-template-hash", "controller-revision-hash"].into_iter().all(has_same)
        };
        let unready = pods.iter().filter(|pod| !pod.is_ready());
        let explain =
            |pod: &&Pod| (is_current(pod), problems::explain(pod, self.nodes, self.events));
        unready.map(explain).max().map(|(_, problem)| problem)
    }

    /// Returns the message of a recent failure of a liveness probe. The pod stays ready until it is killed.
    fn liveness_failure(&self, pods: &[&Pod]) -> Option<&str> {
        let is_recent = |it: &&Event| {
            it.last_timestamp.as_deref().is_some_and(|time| age(Some(time)) < LIVENESS_TIME)
                && pods.iter().any(|pod| pod.metadata.uid == it.involved_object.uid)
        };
        let mut messages =
            self.events.iter().filter(is_recent).filter_map(|it| it.message.lines().next());
        messages.find(|it| it.starts_with("Liveness probe failed"))
    }

    /// Describes `object`, whose text for `state` does not name it yet.
    fn rollout(&self, object: &ObjectRef, pods: &[&Pod], state: RolloutState) -> Rollout {
        let mut rollout = Rollout::default();
        let has_failure = pods.iter().any(|pod| pod.failure().is_some());
        rollout.has_failure = has_failure || matches!(state, RolloutState::Failed(_));
        rollout.state = match state {
            RolloutState::Complete => RolloutState::Complete,
            RolloutState::Failed(text) => RolloutState::Failed(format!("{object} {text}")),
            _ if !self.runs_pods() && !has_failure => RolloutState::Complete,
            RolloutState::Degraded(text) => RolloutState::Degraded(format!("{object} {text}")),
            RolloutState::Pending(text) => RolloutState::Pending(format!("{object} {text}")),
        };
        let ready = || pods.iter().filter(|pod| pod.is_ready());
        rollout.progress = ready().count();
        rollout.ready_for = ready().map(|pod| pod.readiness_age()).min();
        rollout.has_crashed = pods.iter().any(|pod| problems::has_crashed(pod));
        rollout.crash_log = pods.iter().find_map(|pod| pod.crash_log_path(LOG_LINES));
        rollout.object = object.to_string();
        rollout
    }

    fn controller(&self, kind: &str, controller: &Controller) -> Rollout {
        let object = controller.metadata.identity(kind);
        let pods = self.pods_of(&object);
        let rejection =
            controller.replica_failure().map(|it| (WorkloadCause::Cluster, it.to_owned()));
        let problem = self.problem(&pods).or(rejection);
        let (ready, desired) = (controller.status.ready_replicas, controller.desired());
        let lacks_room =
            problem.as_ref().is_some_and(|(cause, _)| *cause == WorkloadCause::Cluster)
                && pods.iter().all(|pod| pod.failure().is_none());
        let count = with_reason(&format!("has {ready} of {desired} pods ready"), problem.as_ref());
        let mut state = match controller.outdated() {
            _ if controller.is_rolled_out() => match self.liveness_failure(&pods) {
                Some(message) => {
                    RolloutState::Pending(format!("is about to be restarted ({message})"))
                }
                None => RolloutState::Complete,
            },
            _ if !controller.is_observed() => {
                RolloutState::Pending("has not been seen by its controller".to_owned())
            }
            _ if ready == 0 => {
                RolloutState::Pending(with_reason("has no ready pod", problem.as_ref()))
            }
            0 if lacks_room => RolloutState::Degraded(count),
            0 => RolloutState::Pending(count),
            _ => RolloutState::Pending(with_reason(
                "still runs its previous revision",
                problem.as_ref(),
            )),
        };
        if let RolloutState::Pending(text) = &mut state {
            text.extend(
                surge_advice(&pods).filter(|_| kind == "Deployment" && controller.outdated() > 0),
            );
            text.extend(manual_update_advice(controller, &pods));
            let seconds = controller.spec.min_ready_seconds;
            text.extend((seconds > 0 && problem.is_none()).then(|| {
                format!("; each new pod must first be ready for {seconds} s (`minReadySeconds`)")
            }));
        }
        if let RolloutState::Pending(text) = &mut state {
            let storage = storage::problem(&self.claims_without_storage, controller, &pods);
            if storage.is_some() || pods.iter().any(|pod| has_invalid_image(pod, controller)) {
                text.extend(storage);
                state = RolloutState::Failed(std::mem::take(text));
            }
        }
        let mut rollout = self.rollout(&object, &pods, state);
        rollout.is_unobserved = !controller.is_observed();
        rollout.progress += controller.status.updated_replicas;
        rollout.has_crashed &= !controller.spec.paused;
        rollout.stuck_pod =
            stuck_pod(controller, self.pods, self.nodes).map(|pod| pod.metadata.name.clone());
        rollout
    }

    /// A Service without pods may be meant for those that somebody else creates later.
    fn service(&self, service: &Service) -> Rollout {
        let mut pods = service.pods(self.pods).unwrap_or_default();
        pods.retain(|pod| pod.is_live());
        let serves = pods.iter().any(|pod| pod.is_ready());
        let object = service.metadata.identity("Service");
        let namesake = self
            .pods
            .iter()
            .filter(|pod| pod.is_live())
            .filter_map(name_of)
            .find(|workload| workload.path() == object.path());
        let state = if let Some(workload) =
            namesake.filter(|_| pods.is_empty() && !service.spec.selector.is_empty())
        {
            RolloutState::Degraded(format!(
                "selects no pod, not even those of {workload}; check its `selector`"
            ))
        } else if let Some(problem) = service.address_problem() {
            RolloutState::Degraded(format!("has no external address: {problem}"))
        } else if serves && service.awaits_load_balancer() {
            RolloutState::Degraded(
                "has no external address yet; it needs a load balancer that has its ports or an address free, such as K3s's ServiceLB or MetalLB".to_owned(),
            )
        } else if serves || pods.is_empty() || service.spec.publish_not_ready_addresses {
            RolloutState::Complete
        } else {
            RolloutState::Pending(with_reason("has no ready pod", self.problem(&pods).as_ref()))
        };

        let mut rollout = self.rollout(&object, &pods, state);
        rollout.backends = pods.iter().filter_map(|pod| name_of(pod)).map(String::from).collect();
        // A network policy or a local traffic policy may turn away the server that tests the ports.
        let is_open = service.spec.internal_traffic_policy != "Local"
            && self.policies.iter().all(|it| it.metadata.namespace != service.metadata.namespace);
        let declared = pods.iter().flat_map(|pod| &pod.spec.containers).flat_map(|it| &it.ports);
        for port in service.spec.ports.iter().filter(|it| serves && is_open && it.protocol == "TCP")
        {
            let is_doubtful = match &port.target_port {
                Some(TargetPort::Name(name)) => declared.clone().all(|it| it.name != *name),
                Some(TargetPort::Number(number)) => {
                    declared.clone().next().is_some()
                        && declared.clone().all(|it| it.container_port != *number)
                }
                None => false,
            };
            rollout.ports.extend(service.address(port.port).map(|it| (it, is_doubtful)));
        }
        rollout
    }

    fn pod(&self, pod: &Pod) -> Rollout {
        let problem = self.problem(&[pod]);
        let state = match pod.status.phase.as_str() {
            "Succeeded" => RolloutState::Complete,
            "Failed" => RolloutState::Failed(with_reason("has failed", problem.as_ref())),
            _ if pod.is_ready() => RolloutState::Complete,
            _ => RolloutState::Pending(with_reason("is not ready", problem.as_ref())),
        };
        self.rollout(&pod.metadata.identity("Pod"), &[pod], state)
    }

    /// A Job may run for hours, so it only has to start.
    pub(super) fn job(&self, job: &Job) -> Rollout {
        let is_own =
            |pod: &&Pod| pod.metadata.controller().is_some_and(|it| it.uid == job.metadata.uid);
        let pods: Vec<&Pod> = self.pods.iter().filter(is_own).collect();
        let runs = |pod: &&Pod| pod.status.phase == "Running" && pod.failure().is_none();
        let state = match job.holds("Failed") {
            Some(failure) => RolloutState::Failed(format!("has failed ({})", failure.message)),
            None if job.spec.suspend
                || job.holds("Complete").is_some()
                || pods.iter().any(runs) =>
            {
                RolloutState::Complete
            }
            None => RolloutState::Pending(with_reason(
                "has no running pod",
                self.problem(&pods).as_ref(),
            )),
        };
        let mut rollout = self.rollout(&job.metadata.identity("Job"), &pods, state);
        rollout.has_crashed &= job.holds("Complete").is_none();
        rollout
    }
}

/// Returns whether `pod` can never start, and its successors would have the same images.
fn has_invalid_image(pod: &Pod, controller: &Controller) -> bool {
    let images = |spec: &PodSpec| {
        let containers = spec.containers.iter().chain(&spec.init_containers);
        containers.map(|container| container.image.clone()).collect::<Vec<_>>()
    };
    pod.failure().is_some_and(|state| state.reason == "InvalidImageName")
        && images(&pod.spec) == images(&controller.spec.template.spec)
}

/// Returns a pod of an outdated revision that blocks the rollout of a `StatefulSet`. Its controller
/// replaces no pod while one is not ready (Kubernetes' documentation, "Forced rollback").
pub(super) fn stuck_pod<'a>(
    set: &Controller,
    pods: &'a [Pod],
    nodes: &[NodeState],
) -> Option<&'a Pod> {
    if !set.is_observed() || set.is_updated_manually() {
        return None;
    }
    let is_own =
        |pod: &&Pod| pod.metadata.controller().is_some_and(|it| it.uid == set.metadata.uid);
    let is_outdated = |pod: &Pod| set.has_newer_revision_than(pod);
    let unready = || pods.iter().filter(is_own).filter(|pod| !pod.is_ready());
    // A pod that may still recover must not get a revision that has yet to show that it works.
    let is_blocked = unready().all(|pod| is_outdated(pod) && pod.is_live());
    let first_updated = set.spec.ordinals.start + set.spec.update_strategy.rolling_update.partition;
    unready().find(|pod| {
        let ordinal = pod.metadata.name.rsplit('-').next().and_then(|it| it.parse::<usize>().ok());
        let is_cut_off =
            nodes.iter().any(|it| it.name == pod.spec.node_name && it.problem.is_some());
        is_outdated(pod)
            && pod.is_live()
            && !is_cut_off
            && ordinal.is_some_and(|it| it >= first_updated)
            && (pod.failure().is_some() || (is_blocked && pod.readiness_age() >= UNREADY_TIME))
    })
}
