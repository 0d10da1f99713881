//! The failure drill: stops and kills servers one at a time while clients write, measures the
//! outages, and proves that no acknowledged write was lost.

mod clients;
mod endpoints;
mod timeline;
mod verdict;
mod virtual_ip;

use std::sync::Arc;
use std::time::Duration;

use clients::Clients;
pub(crate) use clients::DrillState;
pub(crate) use endpoints::Endpoints;
use k3sup_rs_cluster::drill;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum;
use k3sup_rs_inventory::{Connection, Host, Inventory};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_template::Var;
use parking_lot::Mutex;
use timeline::{Recorder, Timeline};
pub use verdict::{DRILL_FILE, MemberHashes, Verdict};
pub use virtual_ip::VirtualIpFailover;
use virtual_ip::VirtualIpProbe;

use crate::distribution::verify::Workload;
use crate::operation::{Operation, OperationRequest, OperationSpec, records};
use crate::playbook_run::{PlaybookRun, Purpose};
use crate::{Context, distribution, kubernetes, server};

/// The time that a cluster without a leader gets to elect one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The failures to inject.
#[derive(Clone, Copy, Debug)]
pub struct VerifyRequest {
    /// Stops enough servers at once to lose the quorum, instead of the other failures.
    pub quorum_loss: bool,
    /// The duration of each failure, in seconds.
    pub seconds: u64,
}

impl VerifyRequest {
    fn playbook(self) -> PlaybookRun<'static> {
        if self.quorum_loss {
            PlaybookRun::new("verify-quorum.yml", Purpose::LoseQuorum)
        } else {
            PlaybookRun::of(OperationSpec::VERIFY, "verify.yml")
        }
    }
}

/// The result of a drill whose writes could be checked.
#[derive(Debug)]
pub struct VerifyOutcome {
    /// The measurements.
    pub verdict: Verdict,
    /// The result of the playbook. The verdict is valid even if it failed or was interrupted.
    pub playbook: Result<(), Failure>,
}

impl VerifyOutcome {
    /// Returns an error if the cluster failed the drill, or else if the playbook failed.
    pub fn into_result(self) -> Result<(), Failure> {
        match self.verdict.violation() {
            Some(violation) => Err(Failure::new(ExitCode::Error, violation).hint(
                "to investigate, leave the data directories as they are and keep the \
                     journal: k3sup-rs runs show last",
            )),
            None => self.playbook,
        }
    }
}

/// Runs the drill and stores its verdict with the cluster's state. Returns `None` in check mode.
pub async fn verify(
    context: &Context,
    request: VerifyRequest,
) -> Result<Option<VerifyOutcome>, Failure> {
    let context = &with_drill_vars(context, request)?;
    let inventory = context.inventory()?;
    let context = &context.with_options(|options| options.assume_yes |= is_lab(&inventory));
    OperationRequest::new(context, OperationSpec::VERIFY, &inventory)
        .run(async |operation| run_drill(operation, inventory, request).await)
        .await
}

async fn run_drill(
    operation: &Operation<'_>,
    inventory: Inventory,
    request: VerifyRequest,
) -> Result<Option<VerifyOutcome>, Failure> {
    let context = operation.context;
    let connector = context.connector(&inventory)?;
    Box::pin(require_quorum(context, &inventory, &connector)).await?;
    if context.options.check {
        return request.playbook().run_to_success(context).await.map(|_| None);
    }
    operation.begin(&question(request, &inventory)).await?;
    let view = server::current_view(context, &inventory, &connector).await?;
    let workload = distribution::select(inventory.distribution)
        .open_workload(&inventory, &view, &connector)
        .await?;
    let drill = Drill {
        context,
        inventory: &inventory,
        connector: &connector,
        workload: workload.as_ref(),
    };

    let clients = Clients::start(&drill).await?;
    let probe = VirtualIpProbe::start(&drill, clients.state().clone()).await;
    let (playbook, failures) = drill.inject_failures(request, clients.state()).await;
    let writes = clients.stop().await;

    match (verdict::evaluate_drill(&drill, &failures, writes).await, playbook) {
        (Ok(mut verdict), playbook) => {
            if let Some(probe) = probe {
                verdict.virtual_ip = Some(probe.finish(&failures).await);
            }
            // The operation succeeds with any verdict, and its caller fails.
            let violation = verdict.violation().map(|it| Failure::new(ExitCode::Error, it));
            if let Some(failure) = violation.as_ref().or(playbook.as_ref().err()) {
                crate::journal::end(context, Some(failure));
            }
            verdict.store().map(|()| Some(VerifyOutcome { verdict, playbook }))
        }
        (Err(failure), Ok(())) => Err(failure),
        (Err(verdict_failure), Err(failure)) => Err(failure.hint(format!(
            "cannot determine whether writes were lost: {}",
            verdict_failure.message
        ))),
    }
}

/// Refuses a cluster without a quorum, on which the clients would wait for their first write.
/// Servers that do not respond at all fail the drill later.
async fn require_quorum(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<(), Failure> {
    let mut waiter = Waiter::new("the servers", ELECTION_TIMEOUT, POLL_INTERVAL);
    let message = loop {
        let active = server::find_active(inventory, connector).await;
        let Some(server::ActiveServer { view, .. }) =
            context.or_warn(active, "it is unknown whether the cluster has a quorum")
        else {
            return Ok(());
        };
        let voters = view.members.iter().filter(|member| member.voter).count();
        let healthy = view.members.iter().filter(|member| member.voter && member.healthy).count();
        if voters == 0 || (view.leader_id.is_some() && healthy >= quorum::quorum(voters)) {
            return Ok(());
        }
        let message = format!("the cluster has no quorum: {healthy} of {voters} voters respond");
        if !waiter.retry(context, &message).await? {
            break message;
        }
    };
    // A drill starts the servers that a killed one has left stopped.
    let last = records(context, inventory).await.unwrap_or_default().operations.pop();
    if last.is_some_and(|it| it.command == OperationSpec::VERIFY.command && it.exit.is_none()) {
        return Ok(());
    }
    Err(Problem::new(message, Remedy::up().which("starts the servers").then_again())
        .or(Remedy::run("recover").when("too many are permanently lost"))
        .unchanged("nothing was stopped")
        .into())
}

/// Validates the options, and returns a context with the variables that the playbooks read.
fn with_drill_vars(context: &Context, request: VerifyRequest) -> Result<Context, Failure> {
    if context.options.limit.is_some() || !context.options.tags.is_empty() {
        let message = "--limit and --tags are not supported: a drill covers the whole cluster";
        return Err(Failure::new(ExitCode::BadInput, message));
    }
    let inventory = context.inventory()?;
    let servers: Vec<String> =
        kubernetes::store_servers(&inventory).map(|host| host.name.clone()).collect();
    let stop_count = (servers.len() + 1).saturating_sub(quorum::quorum(servers.len()));
    let stopped: Vec<&String> = servers.iter().take(stop_count).collect();
    let vars = serde_json::json!({ "verify_seconds": request.seconds, "verify_stopped": stopped });
    Ok(context.with_options(|options| options.extra_vars.push(vars.to_string())))
}

/// A drill in progress.
struct Drill<'a> {
    context: &'a Context,
    inventory: &'a Inventory,
    connector: &'a InventoryConnector,
    workload: &'a dyn Workload,
}

impl Drill<'_> {
    /// Runs the playbook, and starts what it stopped if it fails. Returns its result and the
    /// failures that it injected.
    async fn inject_failures(
        &self,
        request: VerifyRequest,
        state: &DrillState,
    ) -> (Result<(), Failure>, Vec<drill::InjectedFailure>) {
        let recorder = Recorder { timeline: Timeline::default(), state: state.clone() };
        let recorder = Arc::new(Mutex::new(recorder));
        let run = request.playbook().on(self.inventory.clone()).with_listener(recorder.clone());
        let result = run.run_to_success(self.context).await.map(drop);
        if result.is_err() {
            recorder.lock().timeline.recovery_started(state.elapsed_ms());
            self.start_stopped_services().await;
        }
        let failures = recorder.lock().timeline.failures().to_vec();
        (result, failures)
    }

    async fn start_stopped_services(&self) {
        let context = self.context.for_internal_step(None);
        context.warning("starting the services that the drill stopped");
        let run = PlaybookRun::maintenance("verify-restore.yml").on(self.inventory.clone());
        if let Err(failure) = run.run_to_success(&context).await {
            let inventory = context.options.quoted_inventories();
            context.warning(&format!(
                "{failure}\nhint: start the remaining services: k3sup-rs up -i {inventory}"
            ));
        }
    }
}

fn is_lab(inventory: &Inventory) -> bool {
    let is_lab_host = |host: &Host| {
        let is_marked_lab = matches!(host.vars.get("lab"), Some(Var::Plain(value) | Var::Template(value)) if *value == true);
        is_marked_lab || matches!(host.connection(), Connection::Lab { .. })
    };
    inventory.hosts.iter().all(is_lab_host)
}

fn question(request: VerifyRequest, inventory: &Inventory) -> String {
    let action = if request.quorum_loss {
        "Break the QUORUM of"
    } else {
        "Stop and KILL every server in turn, and stop the load balancers, in"
    };
    let name = &inventory.cluster_name;
    format!("{action} the cluster {name}, which is not marked as a lab?")
}
