//! Rolling maintenance: restarts, reboots and package upgrades, one server at a time.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::{Phase, RestartKind, require_files};

use crate::Context;
use crate::observer::Discard;
use crate::playbook_run::{PlaybookRun, has_work};
use crate::preflight::read_only_job;

/// The phases of an operation that restarts every targeted node.
pub(crate) const RESTART_PHASES: &[Phase] = &[
    Phase::ObserveCluster,
    Phase::FindToken,
    Phase::PlanRollout,
    Phase::CheckConfiguration,
    Phase::RequireServers,
    Phase::RequireAddresses,
    Phase::RequireFiles,
];

/// Unlike a restart, a reboot may give a host its address back.
const REBOOT_PHASES: &[Phase] = &[
    Phase::ObserveCluster,
    Phase::FindToken,
    Phase::PlanRollout,
    Phase::CheckConfiguration,
    Phase::RequireServers,
];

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
    if !context.options.check {
        let inventory = context.inventory()?;
        let targets = context.options.limit.as_deref().map_or("all nodes", |limit| limit);
        let question = format!("Restart {targets} of cluster {}?", inventory.cluster_name);
        context.confirm(&question)?;
    }
    PlaybookRun::with_phases("restart.yml", RESTART_PHASES).run_to_success(context).await.map(drop)
}

/// Reboots the hosts that need it.
pub async fn reboot(context: &Context, request: RebootRequest) -> Result<(), Failure> {
    let mut inventory = context.inventory()?;
    inventory.set_extra("reboot_all", request.all);
    let phases = if request.all { REBOOT_PHASES } else { Phase::MAINTENANCE };
    let playbook = PlaybookRun::with_phases("reboot.yml", phases);
    if let Err(refusal) = check_files(context, &inventory, RestartKind::Reboot).await
        && has_work(&playbook, context, &inventory, &context.connector(&inventory)?).await?
    {
        return Err(refusal);
    }
    if !context.options.check {
        let targets = context.options.limit.as_deref().unwrap_or("hosts");
        let qualifier = if request.all { "" } else { " that need it" };
        let name = &inventory.cluster_name;
        let question =
            format!("Reboot the {targets} of cluster {name}{qualifier}, one after another?");
        context.confirm(&question)?;
    }
    playbook.on(inventory).run_to_success(context).await.map(drop)
}

/// Upgrades the packages and kernels of the hosts.
pub async fn upgrade_os(context: &Context, request: OsUpgradeRequest) -> Result<(), Failure> {
    let mut inventory = context.inventory()?;
    if !request.no_reboot {
        check_files(context, &inventory, RestartKind::Reboot).await?;
    }
    if !context.options.check {
        let targets = context.options.limit.as_deref().unwrap_or("hosts");
        let reboot = if request.no_reboot { "" } else { ", with reboots where they are needed" };
        let name = &inventory.cluster_name;
        let question = format!("Upgrade all packages of the {targets} of cluster {name}{reboot}?");
        context.confirm(&question)?;
    }
    inventory.set_extra("reboot_never", request.no_reboot);
    PlaybookRun::maintenance("os-upgrade.yml").on(inventory).run_to_success(context).await.map(drop)
}

/// Fails if a working node within `--limit` would not start again.
pub(crate) async fn check_files(
    context: &Context,
    inventory: &Inventory,
    kind: RestartKind,
) -> Result<(), Failure> {
    let connector = context.connector(inventory)?;
    let job = read_only_job(inventory, context.options.limit.as_deref(), &connector);
    require_files(job, kind, &mut Discard).await
}
