//! Enforces `NetworkPolicy` objects for the pods on this node's bridge.
//!
//! The rules are in the kernel, so they stay while the node restarts or the API is away. They drop the traffic of every
//! address that they do not know, which keeps a new pod closed until it has its own rules. A cluster without policies has
//! no rules, and its nodes watch no pods.

mod nftables;
mod objects;
mod ranges;
mod rules;
mod sandboxes;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::{Duration, Instant};

use k3sup_rs_kube::Client;
use k3sup_rs_kube::mirror::{Mirror, Objects};
use k3sup_rs_protocol::health::PolicyEnforcement;
use tokio::sync::watch;

use self::nftables::Table;
pub(crate) use self::objects::Protocol;
use self::objects::{Namespace, Pod, Policy};
use self::rules::{Cluster, Ruleset};
use self::sandboxes::Sandboxes;
pub use self::sandboxes::{RESERVATIONS, RESULTS};
use crate::Failures;
use crate::nodes::{Message, OwnNode};

/// The bridge of the pods.
pub const BRIDGE: &str = "cni0";

/// The interval at which rules that a firewall has deleted or replaced are restored.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);

/// The time that the servers get to grant the nodes their permissions.
const PERMISSION_TIME: Duration = Duration::from_secs(30);

impl Message for PolicyEnforcement {
    const ANNOTATION: &str = Self::ANNOTATION;
}

/// What the node has made of the policies that it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Whether it enforces them.
    pub enforcement: PolicyEnforcement,
    /// Whether there are any.
    pub has_policies: bool,
}

/// The node's part in network policies.
pub struct Enforcer {
    is_enabled: bool,
}

impl Enforcer {
    /// Must finish before the kubelet starts. A boot has deleted the rules along with the bridge.
    pub async fn prepare(is_enabled: bool) -> Self {
        let has_booted = !Path::new("/sys/class/net").join(BRIDGE).exists();
        if is_enabled && has_booted {
            // This closes all pods until the policies are known. `run` reports a host that cannot do that.
            let _ = Table::new(Some(&Ruleset::default())).install().await;
        }
        Self { is_enabled }
    }

    /// Keeps the rules of the node called `name` current, and passes each new state to `observe`.
    pub async fn run(self, client: &Client, name: &str, observe: impl Fn(&State)) {
        let (sender, mut current) = watch::channel(None::<State>);
        let publish = |state: State| {
            if sender.borrow().as_ref() != Some(&state) {
                observe(&state);
                sender.send_replace(Some(state));
            }
        };
        let annotate = async {
            let (mut node, mut failures) = (OwnNode::new(client, name), Failures::default());
            loop {
                let state = current.borrow_and_update().clone();
                if let Some(state) = state {
                    failures.note("annotate the Node", node.post(&state.enforcement).await);
                }
                tokio::select! {
                    () = node.changed() => {}
                    _ = current.changed() => {}
                    () = failures.retry() => {}
                }
            }
        };
        futures::join!(self.enforce(client, name, publish), annotate);
    }

    async fn enforce(self, client: &Client, name: &str, publish: impl Fn(State)) {
        if !self.is_enabled {
            // A host that cannot do this has no rules.
            let _ = Table::new(None).install().await;
            publish(State { enforcement: PolicyEnforcement::Off, has_policies: false });
            return std::future::pending().await;
        }
        let mut policies = Mirror::new(client, "/apis/networking.k8s.io/v1/networkpolicies");
        Self::await_first_list(&mut policies, &publish).await;
        let (mut targets, mut table) = (None, None::<Table>);
        loop {
            let known = policies.objects().filter(|policies| !policies.is_empty());
            targets = known.map(|_| targets.unwrap_or_else(|| Targets::new(client)));
            let wanted = match targets.as_mut().zip(known) {
                Some((targets, known)) => targets.ruleset(known, name).map(Some),
                None => Some(None),
            };
            let wanted = wanted.map(|ruleset| Table::new(ruleset.as_ref()));
            if wanted.as_ref().is_some_and(|new| table.as_ref().is_none_or(|old| !old.is(new))) {
                table = wanted;
            }
            let has_policies = known.is_some();
            loop {
                if let Some(table) = &mut table {
                    let enforcement = match table.ensure().await {
                        Ok(()) => PolicyEnforcement::Enforced,
                        Err(error) => PolicyEnforcement::Failed(error.to_string()),
                    };
                    publish(State { enforcement, has_policies });
                }
                tokio::select! {
                    () = policies.changed() => break,
                    () = Targets::changed(targets.as_mut()) => break,
                    () = tokio::time::sleep(REPAIR_INTERVAL) => {}
                }
            }
            policies.catch_up();
        }
    }

    /// Policies that cannot be read are unknown, so the rules stay as they are, and new pods stay closed.
    async fn await_first_list(policies: &mut Mirror<'_, Policy>, publish: &impl Fn(State)) {
        let mut refused_since = None;
        while policies.objects().is_none() {
            let _ = tokio::time::timeout(REPAIR_INTERVAL, policies.changed()).await;
            let is_refused = policies.error().is_some_and(|error| error.is("Forbidden"));
            refused_since = is_refused.then(|| refused_since.unwrap_or_else(Instant::now));
            if refused_since.is_some_and(|since| since.elapsed() > PERMISSION_TIME) {
                let reason =
                    "no server lets it read them, so new pods may have no network; run `k3sup-rs up` on all hosts".to_owned();
                publish(State {
                    enforcement: PolicyEnforcement::Failed(reason),
                    has_policies: true,
                });
            }
        }
    }
}

/// What policies select.
struct Targets<'a> {
    pods: Mirror<'a, Pod>,
    namespaces: Mirror<'a, Namespace>,
    sandboxes: Sandboxes,
}

impl<'a> Targets<'a> {
    fn new(client: &'a Client) -> Self {
        // The address of a finished pod may belong to another one by now.
        let live = "status.phase!%3DSucceeded,status.phase!%3DFailed";
        Self {
            pods: Mirror::new(client, &format!("/api/v1/pods?fieldSelector={live}")),
            namespaces: Mirror::new(client, "/api/v1/namespaces"),
            sandboxes: Sandboxes::watch(),
        }
    }

    async fn changed(targets: Option<&mut Self>) {
        let Some(Self { pods, namespaces, sandboxes }) = targets else {
            return std::future::pending().await;
        };
        tokio::select! {
            () = pods.changed() => {}
            () = namespaces.changed() => {}
            () = sandboxes.changed() => {}
        }
    }

    /// Returns the rules of `node`, unless something has yet to be listed.
    fn ruleset(&mut self, policies: &Objects<Policy>, node: &str) -> Option<Ruleset> {
        self.pods.catch_up();
        self.namespaces.catch_up();
        let (pods, namespaces) = (self.pods.objects()?, self.namespaces.objects()?);
        Some(Ruleset::new(&Cluster { policies, pods, namespaces }, node, self.sandboxes.read()))
    }
}
