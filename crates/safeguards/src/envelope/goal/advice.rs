//! Chooses the advice for rollouts that do not serve. Performs no I/O.

use std::collections::BTreeSet;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_kube::rollouts::PACKAGED_DNS;
use k3sup_rs_protocol::health::Rollout;

/// Splits `Kind namespace/name` into its three parts.
fn split(object: &str) -> (&str, &str, &str) {
    let (kind, rest) = object.rsplit_once(' ').unwrap_or_default();
    let (namespace, name) = rest.split_once('/').unwrap_or_default();
    (kind, namespace, name)
}

/// Returns the hints of a run in which the rollouts `failed` do not serve.
pub(super) fn hints(failed: &[&Rollout]) -> Vec<String> {
    if failed.iter().any(|it| it.is_unobserved) {
        let doctor = Remedy::run("doctor").which("checks the controllers, and follow its advice");
        return vec![doctor.to("get the control plane working").then_again().to_string()];
    }
    let objects: BTreeSet<_> = failed.iter().map(|it| split(&it.object)).collect();
    let details: BTreeSet<String> = objects
        .iter()
        .map(|(_, namespace, _)| format!("`kubectl -n {namespace} describe pods`"))
        .collect();
    let mut hints = vec![format!(
        "for the details, run {}, once `k3sup-rs kubeconfig` has set up kubectl",
        Vec::from_iter(details).join(" and ")
    )];
    let (packaged, own): (Vec<&Rollout>, Vec<&Rollout>) =
        failed.iter().copied().partition(|it| it.entry == PACKAGED_DNS);
    hints.extend(packaged.iter().map(|it| dns(it).to_string()));
    if !own.is_empty() {
        hints.push(correction(&own).to_string());
    }
    hints.extend(retry(&own).map(String::from));
    if failed.iter().any(|it| !it.has_failure && !it.has_crashed) {
        let slow =
            "if it is only slow, run the command again as it is, or raise `manifests_timeout`";
        hints.push(slow.to_owned());
    }
    let names: BTreeSet<String> =
        objects.iter().map(|(_, namespace, name)| format!("{namespace}/{name}")).collect();
    hints.push(format!(
        "to accept this state, add --keep-changes. If it is not meant to be ready, set `manifests_no_wait: [{}]`",
        Vec::from_iter(names).join(", ")
    ));
    hints
}

fn dns(rollout: &Rollout) -> Remedy {
    let remedy = if rollout.has_failure && !rollout.has_crashed {
        Remedy::manual(
            "let the nodes reach the registry of its image, or list the archive of K3s's images in `k3s_airgap_images`",
        )
    } else {
        Remedy::run("doctor").which("checks the network of the pods, and follow its advice")
    };
    remedy.to("get CoreDNS running").then_again()
}

fn correction(failed: &[&Rollout]) -> Remedy {
    let mut remedy = Remedy::manual("correct the manifest or chart");
    for (kind, namespace, name) in failed.iter().map(|it| split(&it.object)) {
        if matches!(kind, "Job" | "Pod") {
            let delete = Remedy::delete_object(namespace, kind, name);
            remedy = remedy.then(delete.because(&format!("a {kind} cannot be edited")));
        }
    }
    remedy.then_again()
}

/// A kubelet's pause before it starts a crashed container again grows beyond `manifests_timeout`.
fn retry(failed: &[&Rollout]) -> Option<Remedy> {
    let crashing = failed.iter().filter(|it| it.has_crashed).map(|it| split(&it.object));
    let restart = |(kind, namespace, name)| Remedy::restart_workload(namespace, kind, name);
    let restarts =
        crashing.filter(|(kind, ..)| matches!(*kind, "Deployment" | "StatefulSet" | "DaemonSet"));
    let remedy = restarts.map(restart).reduce(Remedy::then)?;
    let remedy = remedy.because("Kubernetes waits up to five minutes after a crash");
    Some(remedy.when("it still fails after you have corrected a ConfigMap or Secret").then_again())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(entry: &str, has_failure: bool, has_crashed: bool) -> String {
        let mut rollout = Rollout::default();
        (rollout.entry, rollout.object) = (entry.to_owned(), entry.replace("Packaged ", ""));
        (rollout.has_failure, rollout.has_crashed) = (has_failure, has_crashed);
        hints(&[&rollout]).join("\n")
    }

    #[test]
    fn a_manifest_is_not_blamed_for_an_idle_controller() {
        let rollout = Rollout { is_unobserved: true, ..Rollout::default() };
        let text = hints(&[&rollout]).join("\n");
        assert!(text.contains("run `k3sup-rs doctor`") && !text.contains("manifest"), "{text}");
    }

    #[test]
    fn the_advice_fits_the_cause() {
        let (slow, correct) = ("only slow", "correct the manifest");
        for (text, expected, unexpected) in [
            (advice("Deployment shop/web", false, false), slow, "rollout restart"),
            (advice("Job shop/init", true, false), "`kubectl -n shop delete job init`", slow),
            (advice("Pod shop/one", true, false), "`kubectl -n shop delete pod one`", slow),
            (advice("DaemonSet shop/log", true, true), "rollout restart daemonset/log`", slow),
            (advice(PACKAGED_DNS, true, false), "`k3s_airgap_images`", correct),
            (advice(PACKAGED_DNS, false, false), "run `k3sup-rs doctor`", correct),
            (advice(PACKAGED_DNS, true, true), "`manifests_no_wait: [kube-system/coredns]`", slow),
        ] {
            assert!(text.contains(expected) && !text.contains(unexpected), "{text}");
        }
    }
}
