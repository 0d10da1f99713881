//! Keeps the last working API server up during a run.

use std::time::Duration;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::health::{ClusterHealth, HealthScope};
use k3sup_rs_cluster::rolling::gates;
use k3sup_rs_cluster::safety::{SafetyRule, node_of};
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;

use super::quorum::check_peer_ports;
use crate::Run;
use crate::health::observe_health;
use crate::observe::ClusterRun as _;
use k3sup_rs_runner::execution::job::{ItemOutcome, ItemStage, Job};
use k3sup_rs_runner::execution::wait::pause;
use k3sup_rs_runner::hosts::host::HostRun;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The number of times that the other API servers are asked, since one slow reply is no fault.
const API_ATTEMPTS: u32 = 3;

/// Returns whether the run must keep Kubernetes serving. A reset or a restore stops it on purpose.
pub(crate) fn guards_kubernetes(run: &Run<'_>) -> bool {
    let options = &run.context.options;
    run.cluster.has_kubernetes() && !options.ends_cluster && !options.past_fence
}

/// Returns the finding if no API server would work while the hosts at `indices` are down.
pub(super) async fn check_api_remains(
    run: &mut Run<'_>,
    indices: &[usize],
) -> Option<Problem<SafetyRule>> {
    let names: Vec<String> = run.host_names(indices);
    let stopping: Vec<&str> = names.iter().map(String::as_str).collect();
    if !guards_kubernetes(run) || stopping.is_empty() || run.server_count < 2 {
        return None;
    }
    let mut attempts = 1;
    loop {
        let health = observe_health(run, HealthScope::ControlPlane).await;
        let servers = api_servers(run, &health);
        let finding = gates::check_api_remains(&health, &servers, &stopping).err()?;
        let others: Vec<&str> = servers.into_iter().filter(|it| !stopping.contains(it)).collect();
        // A real run would have restarted these first.
        if run.context.options.check && others.iter().any(|it| run.limit.contains(*it)) {
            return None;
        }
        if attempts == API_ATTEMPTS || others.is_empty() || run.context.is_interrupted() {
            return Some(finding);
        }
        attempts += 1;
        pause(&*run.context, POLL_INTERVAL).await;
    }
}

/// Returns the servers that have joined the cluster and should run an API server.
fn api_servers<'r>(run: &'r Run<'_>, health: &ClusterHealth) -> Vec<&'r str> {
    let Some(view) = &health.store else { return Vec::new() };
    let working = health.ready_api_servers();
    let should_serve = |host: &&str| {
        let (name, location) = (run.cluster.node_name(host), run.cluster.locations.get(*host));
        let has_joined = view.members.iter().any(|member| node_of(&member.name) == name)
            || view.nodes.iter().any(|node| node.name == name);
        working.contains(host)
            || (has_joined && location.is_none_or(|it| it.api_server_read().is_some()))
    };
    let servers = run.hosts.iter().filter(|host| host.is_server());
    servers.map(HostRun::name).filter(should_serve).collect()
}

/// Checks the other servers for the `member` states `spare` and `api_spare`, which precede a drain.
/// The module itself sees only one host.
pub(crate) async fn check_spare(
    run: &mut Run<'_>,
    step: &TaskStep,
    jobs: &mut [Job],
) -> Result<(), Failure> {
    if step.task.module.name != "member" {
        return Ok(());
    }
    for job in jobs {
        for item in &mut job.items {
            let state = item.stage.input().and_then(|input| input.args.get("state")?.as_str());
            if !matches!(state, Some("spare" | "api_spare")) {
                continue;
            }
            let is_first = run.policy.spare_hosts.insert(job.owner);
            let mut finding = check_api_remains(run, &[job.owner]).await;
            if finding.is_none() && state == Some("spare") {
                finding = check_peer_ports(run, &[job.owner]).await;
            }
            match finding {
                None => {}
                Some(finding) if is_first => return run.refuse(&[finding]),
                // Unlike a refusal, a failed task lets the playbook undo its drain.
                Some(Problem { message, remedy, .. }) => {
                    let hint = Some(remedy.to_string());
                    let outcome = ItemOutcome { hint, ..ItemOutcome::failed(message) };
                    item.stage = ItemStage::Ended(Box::new(outcome));
                }
            }
        }
    }
    Ok(())
}
