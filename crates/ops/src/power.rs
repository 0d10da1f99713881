//! Stops a whole cluster for a planned outage, and starts it again.

use k3sup_rs_core::error::{ExitCode, Failure};

use crate::Context;
use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::PlaybookRun;

/// Options for stopping a cluster.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct StopRequest {
    /// Also switches the hosts off.
    pub power_off: bool,
}

/// Stops the applications, the agents and the servers, in that order. All of them return at the next boot.
pub async fn stop(context: &Context, request: StopRequest) -> Result<(), Failure> {
    require_whole_cluster(context, "stop")?;
    let mut inventory = context.inventory()?;
    inventory.set_extra("k3sup_power_off", request.power_off);
    let hosts = if request.power_off { ", and switch its hosts off" } else { "" };
    let question =
        format!("Stop ALL applications and nodes of cluster {}{hosts}?", inventory.cluster_name);
    OperationRequest::new(context, OperationSpec::STOP, &inventory)
        .run(async |operation| {
            if operation.envelope.lacks_cluster() {
                return Err(Failure::new(
                    ExitCode::BadInput,
                    "no server has a node, so there is no cluster to stop",
                )
                .hint("check that this is the right inventory; nothing was changed"));
            }
            operation.begin(&question).await?;
            let playbook = PlaybookRun::of(OperationSpec::STOP, "stop.yml").without_quorum_check();
            playbook.on(inventory).run_to_success(operation.context).await.map(drop)
        })
        .await
}

/// Starts the nodes with the files that they have, and waits for the applications that [`stop`] has ended.
pub async fn start(context: &Context) -> Result<(), Failure> {
    require_whole_cluster(context, "start")?;
    let inventory = context.inventory()?;
    OperationRequest::new(context, OperationSpec::START, &inventory)
        .run(async |operation| {
            operation.begin("").await?;
            let playbook = PlaybookRun::of(OperationSpec::START, "start.yml");
            playbook.on(inventory).run_to_success(operation.context).await.map(drop)
        })
        .await
}

fn require_whole_cluster(context: &Context, command: &str) -> Result<(), Failure> {
    let options = &context.options;
    if options.limit.is_none() && options.tags.is_empty() && options.skip_tags.is_empty() {
        return Ok(());
    }
    let message =
        format!("`{command}` acts on the whole cluster, so it takes neither --limit nor tags");
    Err(Failure::new(ExitCode::BadInput, message)
        .hint("`restart`, `reboot` and `up` take --limit; nothing was changed"))
}
