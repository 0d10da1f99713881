//! Checks that the servers' K3s version can read the snapshot's data, or the old data in a
//! rollback.
//!
//! The version that wrote the old data is in the `k3s` field of the fence, the record of a restore
//! that each server keeps.

use k3sup_rs_cluster::restore::RestoreServerState;
use k3sup_rs_cluster::rolling::skew::takeover_refusal;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_k3s::{PinnedK3s, pinned_k3s};
use k3sup_rs_template::Engine;
use serde_json::{Value as Json, json};

use crate::restore::check::UNTOUCHED;
use crate::restore::job::RestoreJob;
use crate::restore::servers::RestoreServers;

/// Returns the K3s version that the inventory specifies for the server `name`.
pub(super) fn inventory_version(job: &RestoreJob<'_>, name: &str) -> Result<PinnedK3s, Failure> {
    let host = job.inventory.host(name);
    let lookup = |name: &str| {
        let Some(host) = host else { return Ok(Json::Null) };
        let template = Json::from(format!("{{{{ {name} | default(none) }}}}"));
        let evaluated = Engine::new().evaluate(&template, &host.vars);
        evaluated.map(|evaluated| evaluated.value).map_err(|error| error.to_string())
    };
    pinned_k3s(lookup, std::env::consts::ARCH)
}

/// Returns the extra variables that make a playbook install this K3s `version`.
pub(super) fn version_variables(version: String) -> String {
    let vars = json!({ "k3s_version": Json::String(version), "k3s_channel": null });
    // The version comes from a snapshot, and extra variables are templates.
    k3sup_rs_template::with_templates_disabled(vars).to_string()
}

/// Checks that no server's K3s is older than `snapshot`, the version that created the snapshot.
pub(super) async fn check_versions(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    states: &[RestoreServerState],
    snapshot: &str,
) -> Result<(), Failure> {
    for server in &mut servers.connected {
        let version = match inventory_version(job, &server.name)? {
            PinnedK3s::Release(version) | PinnedK3s::File(Some(version)) => Some(version),
            PinnedK3s::File(None) => None,
            // A fresh server gets the snapshot's version.
            PinnedK3s::Nothing => {
                let has_data =
                    states.iter().any(|host| host.name == server.name && host.disk.is_some());
                if has_data { server.release(job.context).await } else { None }
            }
        };
        let Some(version) = version else { continue };
        if let Some(reason) = takeover_refusal(snapshot, &version) {
            let message = format!(
                "{} has K3s {version}, but the snapshot was made by {snapshot}: {reason}",
                server.name
            );
            let remedy = Remedy::again_with(&format!("-e k3s_version={snapshot}"))
                .to("restore it with that K3s version");
            return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
        }
    }
    Ok(())
}

/// Checks that, after a rollback, no server's K3s is older than the version that wrote the old
/// data.
pub(super) async fn check_rollback_versions(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    states: &[RestoreServerState],
) -> Result<(), Failure> {
    for server in &mut servers.connected {
        let host = states.iter().find(|host| host.name == server.name);
        let unfinished = host.and_then(|host| host.fence.as_ref());
        let Some(previous_version) =
            unfinished.or(server.restored.as_ref()).and_then(|fence| fence.k3s.clone())
        else {
            continue;
        };
        let (current_version, remedy) = match inventory_version(job, &server.name)? {
            PinnedK3s::Release(version) | PinnedK3s::File(Some(version)) => (
                Some(version),
                Remedy::again_with(&format!("-e k3s_version={previous_version}"))
                    .to("specify the earlier version"),
            ),
            // The rollback of an unfinished restore puts the earlier binary back.
            _ if unfinished.is_some() => continue,
            _ => (
                server.release(job.context).await,
                Remedy::run(&format!("upgrade --to {previous_version}"))
                    .to("switch to that version first")
                    .then_again(),
            ),
        };
        let Some(current_version) = current_version else { continue };
        if let Some(reason) = takeover_refusal(&previous_version, &current_version) {
            let message = format!(
                "{} has K3s {current_version}, but the old data was written by {previous_version}: {reason}",
                server.name
            );
            return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
        }
    }
    Ok(())
}
