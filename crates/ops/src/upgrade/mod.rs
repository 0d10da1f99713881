//! Upgrades the nodes of a cluster, one server at a time.

mod route;

use k3sup_rs_cluster::rolling::skew;
use k3sup_rs_cluster::rolling::skew::{NodeVersion, SkewDatastore};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::{Host, Inventory, NodeSettings};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::fleet;
use k3sup_rs_safeguards::{Requirement, require_nodes};

use self::route::Step;
use crate::distribution::upgrade::UpgradeTarget;
use crate::membership::refused;
use crate::observer::Discard;
use crate::operation::{Expectation, Operation, OperationRequest, OperationSpec};
use crate::playbook_run::{PlaybookRun, has_work};
use crate::preflight::read_only_job;
use crate::snapshot::{SaveRequest, SaveTarget};
use crate::{Context, distribution, kubernetes, server, snapshot};

const PLAYBOOK: &str = "upgrade.yml";

/// The start of the name of the snapshot that is saved first.
pub(crate) const SNAPSHOT_NAME: &str = "pre-upgrade";

/// The version to upgrade to.
#[derive(Clone, Debug, Default)]
pub struct UpgradeRequest {
    /// A binary on the control node, a version or channel of K3s, or a version or
    /// directory of Kubernetes. `None` selects this program's
    /// own build, or the K3s that the inventory names.
    pub to: Option<String>,
}

/// A step that remains for the user after an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowUp {
    /// The inventory still names the previous version, which `up` would install.
    UpdateInventory,
    /// The nodes run a different version from this program.
    UpdateControlNode {
        /// The version of the nodes.
        version: String,
    },
}

/// Checks the version skew and the APIs in use, asks for confirmation, saves a snapshot, and upgrades the nodes.
pub async fn upgrade(
    context: &Context,
    request: &UpgradeRequest,
) -> Result<Option<FollowUp>, Failure> {
    let inventory = context.inventory()?;
    let via = context.options.upgrade_via.iter().flat_map(|via| ["--via", via]);
    OperationRequest::new(context, OperationSpec::UPGRADE, &inventory)
        .with_arguments(request.to.iter().flat_map(|to| ["--to", to]).chain(via))
        .run(async |operation| upgrade_nodes(operation, &inventory, request).await)
        .await
}

async fn upgrade_nodes(
    operation: &Operation<'_>,
    inventory: &Inventory,
    request: &UpgradeRequest,
) -> Result<Option<FollowUp>, Failure> {
    let context = operation.context;
    let options = &context.options;
    let last = Step::resolve(context, inventory, request.to.as_deref()).await?;
    let earlier = Box::pin(route::steps_before(context, inventory, &last)).await?;
    let names: Vec<&str> = earlier.iter().map(Step::name).collect();
    let through =
        if names.is_empty() { String::new() } else { format!(", through {}", names.join(" and ")) };
    let nodes = options.limit.as_deref().unwrap_or("all nodes");
    let upgrade =
        format!("{nodes} of cluster {} to {}{through}", inventory.cluster_name, last.name());
    let question = format!("Upgrade {upgrade}?");

    for (index, step) in earlier.iter().chain([&last]).enumerate() {
        if !earlier.is_empty() {
            context.progress(&format!(
                "Step {} of {} to upgrade {upgrade}: {}",
                index + 1,
                earlier.len() + 1,
                step.name()
            ))?;
        }
        let start = (index == 0).then_some((&last.target, question.as_str()));
        Box::pin(take_step(operation, step, start)).await?;
    }
    Ok(last.target.follow_up.filter(|_| !options.check && request.to.is_some()))
}

/// Installs one release. The first step gets the `start`: the final target, and the question.
async fn take_step(
    operation: &Operation<'_>,
    Step { inventory, target }: &Step,
    start: Option<(&UpgradeTarget, &str)>,
) -> Result<(), Failure> {
    let context = operation.context;
    let options = &context.options;
    let distribution = distribution::select(inventory.distribution);
    let connector = context.connector(inventory)?;
    let view = server::wait_for_active(context, inventory, &connector)
        .await
        .map_err(|failure| {
            failure
                .hint("`k3sup-rs up` starts stopped servers; an upgrade requires a healthy cluster")
        })?
        .view;
    if let Some(version) = &target.version {
        let nodes = versions(inventory, &view, options.limit.as_deref(), version)?;
        skew::check_version_skew(distribution.datastore(inventory), &nodes)
            .map_err(|finding| refused(&finding))?;
    }
    let settings = kubernetes::server_settings(inventory);
    let checks_apis = settings.is_some_and(NodeSettings::upgrade_check_apis);
    let saves_snapshot = settings.is_some_and(NodeSettings::upgrade_snapshot);
    if let Some(version) =
        start.and_then(|(last, _)| last.kubernetes.as_ref()).filter(|_| checks_apis)
    {
        kubernetes::removed_apis::check(inventory, &connector, version).await?;
    }
    let playbook = PlaybookRun::of(OperationSpec::UPGRADE, PLAYBOOK);
    let has_work = has_work(&playbook, context, inventory, &connector).await?;
    if has_work {
        let job = read_only_job(inventory, options.limit.as_deref(), &connector);
        require_nodes(job, Requirement::Addresses, &mut Discard).await?;
        operation.check_restarts()?;
    }
    // Nothing deletes these snapshots, so a run that cannot start or has nothing to do saves none.
    let needs_snapshot = saves_snapshot && has_work;
    if needs_snapshot
        && (distribution.datastore(inventory) == SkewDatastore::Other || view.members.is_empty())
    {
        let message = "no snapshot is saved of SQLite or an external datastore";
        let backup = Remedy::manual("back up the datastore yourself");
        let remedy = backup.then(Remedy::again_with("--no-snapshot"));
        return Err(Problem::new(message, remedy).nothing_changed().into());
    }
    if !options.check {
        if has_work {
            operation.envelope.require_time_for("the next node")?;
        }
        if let Some((_, question)) = start {
            operation.begin_unchecked(question).await?;
        }
        if needs_snapshot {
            save_snapshot(context).await?;
        }
    }
    operation.expect(expected_release(
        inventory,
        target.version.clone(),
        target.kubernetes.clone(),
    ));
    playbook.on(inventory.clone()).run_to_success(context).await.map(drop)
}

/// Returns the expectation that the nodes run these versions, which are those of the first server.
pub(crate) fn expected_release(
    inventory: &Inventory,
    program: Option<String>,
    kubernetes: Option<String>,
) -> Expectation {
    let release = |host: &Host| {
        let node = host.settings();
        (
            node.k3s_version(),
            node.k3s_channel(),
            node.k3s_binary(),
            node.k3s_bin_dir(),
            node.kubernetes_version(),
        )
    };
    let first = inventory.servers().next().map(release);
    let others = inventory.hosts.iter().filter(|host| Some(release(host)) != first);
    Expectation::Release {
        program,
        kubernetes,
        exempt_hosts: others.map(|it| it.name.clone()).collect(),
    }
}

/// Saves the snapshot that a failed upgrade can be restored from.
async fn save_snapshot(context: &Context) -> Result<(), Failure> {
    let request = SaveRequest { name: SNAPSHOT_NAME.to_owned(), target: SaveTarget::Any };
    snapshot::save_copies(context, &request, snapshot::Copies::Local).await.map(drop).map_err(
        |failure| failure.hint("nothing was upgraded; `--no-snapshot` upgrades without a snapshot"),
    )
}

/// Returns the versions of the ready nodes. Those selected by `--limit` are upgraded to `target`.
fn versions(
    inventory: &Inventory,
    view: &ClusterView,
    limit: Option<&str>,
    target: &str,
) -> Result<Vec<NodeVersion>, Failure> {
    let invalid_limit = |reason| Failure::new(ExitCode::BadInput, format!("--limit: {reason}"));
    let select =
        |pattern| fleet(inventory, Secret::default()).select(pattern).map_err(invalid_limit);
    let limit = limit.map(select).transpose()?;
    let is_selected = |name: &String| limit.as_ref().is_none_or(|names| names.contains(name));
    let ready = view.nodes.iter().filter(|node| node.ready);
    let versions = ready.map(|node| NodeVersion {
        node: node.name.clone(),
        is_server: node.roles.iter().any(|role| role == "control-plane" || role == "etcd"),
        now: Some(node.version.clone()),
        to: is_selected(&node.name).then(|| target.to_owned()),
    });
    Ok(versions.collect())
}
