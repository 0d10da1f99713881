//! The states of claims in which data is at risk or out of reach, with the steps that keep it.

use std::collections::BTreeSet;
use std::fmt;

use k3sup_rs_core::advice::Remedy;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Reserves a volume for the next claim of the same name, so that it is neither released nor erased.
const RESERVATION: &str =
    r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain","claimRef":{"uid":null}}}"#;

/// A claim that has been deleted, and that exists only until the pods that use it have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedClaim {
    /// The namespace of the claim and of its pods.
    pub namespace: String,
    /// The claim's name.
    pub name: String,
    /// The name of its volume.
    pub volume: String,
    /// The names of the pods that use it.
    pub pods: Vec<String>,
}

impl DeletedClaim {
    /// Returns the steps that keep its data. A deletion cannot be cancelled, and the reservation has to come first,
    /// because a `StatefulSet` creates the next claim at once.
    pub fn remedy(&self) -> Remedy {
        let reserve = format!("run `kubectl patch pv {} -p '{RESERVATION}'`", self.volume);
        Remedy::manual(reserve)
            .which("reserves the data for a new claim of that name (skip this step to give the data up)")
            .then(Remedy::delete_object(&self.namespace, "Pod", &self.pods.join(" ")))
            .then(Remedy::manual("create the claim again, unless a StatefulSet or `up` does"))
    }
}

impl fmt::Display for DeletedClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { namespace, name, pods, .. } = self;
        let pods = pods.join(", ");
        write!(
            f,
            "the claim {namespace}/{name} is being deleted, which Kubernetes completes with the end of its pods ({pods})"
        )
    }
}

/// A volume that a claim names, but that is bound to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenVolume {
    /// The volume's name.
    pub volume: String,
    /// The namespace and the name of the claim that wants it.
    pub claim: (String, String),
    /// The same of the claim that has it.
    pub holder: (String, String),
    /// The kind and the name of each workload or other pod that uses it now.
    pub users: BTreeSet<(String, String)>,
}

impl TakenVolume {
    /// Returns the advice. The application is down until `up` succeeds, so other errors come first. Deleting a
    /// `StatefulSet` may delete its claims, so the volume is retained before that. It moves only
    /// when its pods have ended, so that two applications never write to it.
    pub fn remedy(&self) -> Remedy {
        let patch = |spec| {
            let (volume, patch) = (&self.volume, json!({ "spec": spec }));
            Remedy::manual(format!("run `kubectl patch pv {volume} -p '{patch}'`"))
        };
        let mut steps =
            Remedy::manual("correct any other error that `k3sup-rs up --check` reports")
                .then(patch(json!({ "persistentVolumeReclaimPolicy": "Retain" })));
        for (kind, name) in &self.users {
            let name = format!("{name} --cascade=foreground");
            let deletion = Remedy::delete_object(&self.holder.0, kind, &name);
            steps = steps.then(deletion.which("interrupts that application"));
        }
        let (namespace, name) = &self.claim;
        let reference =
            json!({ "namespace": namespace, "name": name, "uid": null, "resourceVersion": null });
        let steps = steps.then(patch(json!({ "claimRef": reference }))).then(Remedy::up());
        Remedy::manual("keep the former claim, or name another volume")
            .or(steps.to("move the volume with its data"))
    }
}

impl fmt::Display for TakenVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { volume, claim: (namespace, name), holder: (other_namespace, other), .. } = self;
        write!(
            f,
            "the claim {namespace}/{name} cannot get the volume {volume}, which is bound to the claim {other_namespace}/{other}"
        )
    }
}
