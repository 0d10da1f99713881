//! Judges the API's extensions, and the objects that nothing implements.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::health::{Aspect, ClusterObjects, ObjectFault, PolicyEnforcement};

use super::{HealthFacts, bad, unknown, warning};
use crate::checks::workloads::names;

pub(super) fn assess(facts: &HealthFacts, objects: &ClusterObjects) -> Vec<Problem<Aspect>> {
    let (mut all, mut claims, mut balancers) = (Vec::new(), Vec::new(), Vec::new());
    let mut outdated = Vec::new();
    for fault in &objects.faults {
        match fault {
            ObjectFault::Webhook { configuration, name, reason } => {
                let message = format!(
                    "the admission webhook {name} of {configuration} is down, so the requests that \
                     it covers are rejected: {reason}"
                );
                all.push(extension(Severity::Bad, message, configuration));
            }
            ObjectFault::ApiService { name, reason, is_starting } => {
                let message = format!(
                    "the APIService {name} is unavailable, so namespaces cannot be deleted: {reason}"
                );
                let severity = if *is_starting { Severity::Warning } else { Severity::Bad };
                all.push(extension(severity, message, &format!("apiservice/{name}")));
            }
            ObjectFault::Claim(name) => claims.push(name.clone()),
            ObjectFault::ReleasedVolume { claim, volume } => {
                let message = format!(
                    "the PersistentVolumeClaim {claim} has no volume, but {volume} still has the data of an earlier claim with that name"
                );
                let patch = r#"{"spec":{"claimRef":{"uid":null}}}"#;
                let step =
                    format!("to use that data again, run `kubectl patch pv {volume} -p '{patch}'`");
                all.push(warning(Aspect::Claims, message).advise(step));
            }
            ObjectFault::DeletedClaim(claim) => {
                all.push(warning(Aspect::Claims, claim.to_string()).advise(claim.remedy()));
            }
            ObjectFault::TakenVolume(taken) => {
                all.push(warning(Aspect::Claims, taken.to_string()).advise(taken.remedy()));
            }
            ObjectFault::RefusedShare(share) => {
                all.push(warning(Aspect::Workloads, share.to_string()).advise(share.remedy()));
            }
            ObjectFault::LoadBalancer(name) => balancers.push(name.clone()),
            ObjectFault::RefusedAddress { service, reason } => {
                let (cause, step) =
                    reason.split_once("; ").unwrap_or((reason, "correct the Service"));
                let message = format!("the Service {service} has no address: {cause}");
                all.push(warning(Aspect::LoadBalancers, message).advise(step));
            }
            ObjectFault::Endpoints(name) => outdated.push(name.clone()),
            ObjectFault::PodStart { .. } => {}
        }
    }
    if !outdated.is_empty()
        && objects.idle_controllers.is_empty()
        && objects.denied_controllers.is_empty()
    {
        all.push(outdated_endpoints(&outdated));
    }
    let mut warn = |aspect, problem: &str, objects: &[String], step: &str| {
        if !objects.is_empty() {
            let message = format!("{problem}: {}", names(objects));
            all.push(warning(aspect, message).advise(step));
        }
    };
    warn(
        Aspect::Claims,
        "nothing provides volumes for these PersistentVolumeClaims",
        &claims,
        "install a storage provisioner with the claims' StorageClass, or create PersistentVolumes",
    );
    warn(
        Aspect::LoadBalancers,
        "nothing has given these LoadBalancer Services an address",
        &balancers,
        "install an implementation with free addresses, such as MetalLB, or use their node ports",
    );
    all.extend(unenforced_policies(facts, objects));
    all.extend(objects.unread.iter().map(|(aspect, reason)| {
        unknown(*aspect, format!("the state of `{}` is unknown: {reason}", aspect.name()))
    }));
    all
}

fn unenforced_policies(facts: &HealthFacts, objects: &ClusterObjects) -> Option<Problem<Aspect>> {
    if objects.network_policies.is_empty() || facts.enforces_policies() {
        return None;
    }
    let policies = names(&objects.network_policies);
    let failure = objects.nodes.iter().find_map(|node| match &node.policies {
        PolicyEnforcement::Failed(reason) => Some((&node.name, reason)),
        _ => None,
    });
    if let Some((node, reason)) = failure {
        let message =
            format!("{node} cannot enforce the NetworkPolicy objects {policies}: {reason}");
        return Some(warning(Aspect::NetworkPolicies, message).advise(PolicyEnforcement::REMEDY));
    }
    let message = format!(
        "all traffic passes, because nothing enforces these NetworkPolicy objects: {policies}"
    );
    let remedy = if facts.settings.disables_policies {
        Remedy::manual("remove `disable-network-policy` from the servers' settings")
    } else {
        Remedy::up()
    };
    Some(warning(Aspect::NetworkPolicies, message).advise(remedy))
}

fn outdated_endpoints(services: &[String]) -> Problem<Aspect> {
    let message =
        format!("the endpoints of these Services are not their ready pods: {}", names(services));
    let step = "if `controllers` in `kube-controller-manager-arg` leaves out the endpointslice controller, correct that";
    let remedy =
        Remedy::manual(step).then(Remedy::up()).or_if("it does not, run `k3sup-rs restart`");
    bad(Aspect::Endpoints, message).advise(remedy)
}

fn extension(severity: Severity, message: String, object: &str) -> Problem<Aspect> {
    Problem::of(Aspect::Extensions, severity, message).advise(format!(
        "get its server running or, if that was uninstalled, run `kubectl delete {object}`"
    ))
}
