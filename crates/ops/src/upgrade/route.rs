//! Finds the releases through which a cluster reaches its target, one minor version at a time.

use std::ops::Range;

use futures::future::join_all;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_safeguards::NodeLocation;
use k3sup_rs_template::Engine;

use crate::client::{ClientResult, HostClient};
use crate::distribution::upgrade::UpgradeTarget;
use crate::failures::bad_input;
use crate::{Context, distribution};

/// One release, with the inventory that installs it.
pub(super) struct Step {
    pub(super) inventory: Inventory,
    pub(super) target: UpgradeTarget,
}

impl Step {
    pub(super) async fn resolve(
        context: &Context,
        inventory: &Inventory,
        to: Option<&str>,
    ) -> Result<Self, Failure> {
        let (distribution, mut inventory) =
            (distribution::select(inventory.distribution), inventory.clone());
        let target = distribution.resolve_target(context, &mut inventory, to).await?;
        Ok(Self { inventory, target })
    }

    pub(super) fn name(&self) -> &str {
        let UpgradeTarget { kubernetes, version, .. } = &self.target;
        kubernetes
            .as_ref()
            .or(version.as_ref())
            .map_or("the inventory's K3s version", String::as_str)
    }

    fn minor(&self) -> Option<u64> {
        minor(self.target.kubernetes.as_ref()?)
    }
}

fn minor(version: &str) -> Option<u64> {
    Version::parse(version).map(|version| version.major_minor().1)
}

/// Returns the steps that must precede `last`. Each is one of the option `via`, or else the newest release of
/// its minor version.
pub(super) async fn steps_before(
    context: &Context,
    inventory: &Inventory,
    last: &Step,
) -> Result<Vec<Step>, Failure> {
    // A part of the cluster cannot go further than one version ahead of the rest.
    let Some(target) = last.minor().filter(|_| context.options.limit.is_none()) else {
        return Ok(Vec::new());
    };
    let mut given = Vec::new();
    for via in &context.options.upgrade_via {
        let step = Step::resolve(context, inventory, Some(via)).await?;
        if step.minor().is_none_or(|minor| minor >= target) {
            return Err(bad_input(format!(
                "--via {via} is not of an earlier minor version than {}",
                last.name()
            ))
            .hint("name the last release with --to, and those before it with --via"));
        }
        given.push(step);
    }
    let mut steps = Vec::new();
    for minor in minors_before(target, &installed_minors(context, inventory).await?) {
        steps.push(match given.iter().rposition(|step| step.minor() == Some(minor)) {
            Some(index) => given.remove(index),
            None => Step::resolve(context, inventory, Some(&format!("v1.{minor}"))).await.map_err(
                |failure| {
                    failure.hint(format!(
                        "the way to {} leads through 1.{minor}: name a release of that with --via",
                        last.name()
                    ))
                },
            )?,
        });
    }
    Ok(steps)
}

/// Returns the minor versions between those of the `nodes` and the `target`. No step may be older than a server.
fn minors_before(target: u64, nodes: &[(Role, u64)]) -> Range<u64> {
    let after_oldest = nodes.iter().map(|(_, minor)| minor.saturating_add(1)).min();
    let newest_server =
        nodes.iter().filter(|(role, _)| *role == Role::Server).map(|(_, minor)| *minor).max();
    after_oldest.max(newest_server).unwrap_or(target)..target
}

/// Leaves out the hosts that cannot tell. The checks of each step refuse those, and any jump that follows from that.
async fn installed_minors(
    context: &Context,
    inventory: &Inventory,
) -> Result<Vec<(Role, u64)>, Failure> {
    let connector = &context.connector(inventory)?;
    let read = async |host: &Host, role: Role| -> ClientResult<Option<String>> {
        let mut client = HostClient::connect(connector, host).await?;
        let (facts, kind) = (client.facts().await?, inventory.distribution);
        let location =
            NodeLocation::locate(&Engine::new(), &host.name, role, &host.vars, &facts, kind);
        distribution::select(kind).installed_release(&mut client, &location.layout).await
    };
    let nodes = inventory.servers().chain(inventory.agents()).map(async |host| {
        let role = host.role?;
        Some((role, minor(&read(host, role).await.ok()??)?))
    });
    Ok(join_all(nodes).await.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_step_is_finished_first_and_no_server_goes_back() {
        let minors = |servers: &[u64], agent: u64| {
            let servers = servers.iter().map(|minor| (Role::Server, *minor));
            Vec::from_iter(minors_before(
                35,
                &Vec::from_iter(servers.chain([(Role::Agent, agent)])),
            ))
        };
        assert_eq!(minors(&[32, 32], 32), [33, 34]);
        assert_eq!(minors(&[33, 32], 32), [33, 34]);
        assert_eq!(minors(&[33, 33], 32), [33, 34]);
        assert_eq!(minors(&[33, 33], 33), [34]);
        assert_eq!(minors(&[34, 34], 31), [34]);
        assert!(minors(&[35, 34], 34).is_empty() && minors(&[36, 36], 36).is_empty());
    }
}
