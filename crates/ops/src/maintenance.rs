//! Rolling maintenance: restarts, reboots and package upgrades, one server at a time.

use k3sup_rs_core::error::Failure;

use crate::Context;
use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::{PlaybookRun, has_work};

/// Options for rebooting hosts.
#[derive(Clone, Copy, Debug, Default)]
pub struct RebootRequest {
    /// Also reboots hosts that do not need it.
    pub all: bool,
}

/// Options for upgrading the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsUpgradeRequest {
    /// Reboots no host, even if its new packages require it.
    pub no_reboot: bool,
}

/// Restarts the nodes, the leader last.
pub async fn restart(context: &Context) -> Result<(), Failure> {
    let inventory = context.inventory()?;
    let targets = context.options.limit.as_deref().unwrap_or("all nodes");
    let question = format!("Restart {targets} of cluster {}?", inventory.cluster_name);
    let playbook = PlaybookRun::of(OperationSpec::RESTART, "restart.yml");
    OperationRequest::new(context, OperationSpec::RESTART, &inventory)
        .run(async |operation| {
            operation.begin(&question).await?;
            playbook.on(inventory).run_to_success(operation.context).await.map(drop)
        })
        .await
}

/// Reboots the hosts that need it.
pub async fn reboot(context: &Context, request: RebootRequest) -> Result<(), Failure> {
    let mut inventory = context.inventory()?;
    inventory.set_extra("reboot_all", request.all);
    // Without `--all` there may be nothing to reboot, which needs no server.
    let (playbook, qualifier) = if request.all {
        (PlaybookRun::of(OperationSpec::REBOOT, "reboot.yml"), "")
    } else {
        (PlaybookRun::maintenance("reboot.yml"), " that need it")
    };
    let (targets, name) =
        (context.options.limit.as_deref().unwrap_or("the hosts"), &inventory.cluster_name);
    let question = format!("Reboot {targets} of cluster {name}{qualifier}, one after another?");
    OperationRequest::new(context, OperationSpec::REBOOT, &inventory)
        .with_arguments(request.all.then_some("--all"))
        .run(async |operation| {
            let context = operation.context;
            if has_work(&playbook, context, &inventory, &context.connector(&inventory)?).await? {
                operation.check_restarts()?;
            }
            operation.begin_unchecked(&question).await?;
            playbook.on(inventory).run_to_success(context).await.map(drop)
        })
        .await
}

/// Upgrades the packages and kernels of the hosts.
pub async fn upgrade_os(context: &Context, request: OsUpgradeRequest) -> Result<(), Failure> {
    let mut inventory = context.inventory()?;
    inventory.set_extra("reboot_never", request.no_reboot);
    let (targets, name) =
        (context.options.limit.as_deref().unwrap_or("the hosts"), &inventory.cluster_name);
    let reboot = if request.no_reboot { "" } else { ", with reboots where they are needed" };
    let question = format!("Upgrade all packages of {targets} of cluster {name}{reboot}?");
    let playbook = PlaybookRun::of(OperationSpec::OS_UPGRADE, "os-upgrade.yml");
    OperationRequest::new(context, OperationSpec::OS_UPGRADE, &inventory)
        .with_arguments(request.no_reboot.then_some("--no-reboot"))
        .run(async |operation| {
            if !request.no_reboot {
                operation.check_restarts()?;
                has_work(&playbook, operation.context, &inventory, &context.connector(&inventory)?)
                    .await?;
            }
            operation.begin_unchecked(&question).await?;
            playbook.on(inventory).run_to_success(operation.context).await.map(drop)
        })
        .await
}
