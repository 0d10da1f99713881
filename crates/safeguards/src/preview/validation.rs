//! Makes those checks of `up` that need no host.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::reach::fleet;
use k3sup_rs_runner::{Job, Library, Options, inspect};

use super::config_check::check_planned_configuration;
use super::{Offline, Warnings, assume_facts};
use crate::cluster_variables::complete_cluster_variables;
use crate::observe::ClusterRun as _;
use crate::policy::new_run;
use crate::{Run, envelope, workloads};

const PLAYBOOK: &str = "site.yml";

/// The result of a validation. It has no secrets.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct Validation {
    /// What `up` would refuse.
    pub errors: Vec<String>,
    /// What `up` would warn of.
    pub warnings: Vec<String>,
    /// What was not checked, and why.
    pub unchecked: Vec<String>,
    /// The number of objects that were read.
    pub objects: usize,
    /// The number of charts that were rendered.
    pub charts: usize,
    /// Whether an error has kept the files, manifests and charts from being read.
    #[serde(skip)]
    pub has_stopped: bool,
}

/// Validates `inventory` for hosts with assumed facts. With `accepts_slips`, what only looks like a mistake passes.
pub fn validate(
    inventory: &Inventory,
    library: Library,
    accepts_slips: bool,
) -> LocalBoxFuture<'_, Validation> {
    Box::pin(async move {
        let job = Job {
            playbook: PLAYBOOK,
            library,
            fleet: fleet(inventory, inventory.token.clone().unwrap_or_default()),
            options: Options { check: true, ..Options::default() },
            connector: &Offline,
            id: String::new(),
            stamp: "0".to_owned(),
            journal: None,
            interrupted: Arc::default(),
        };
        let (mut found, mut warnings) = (Validation::default(), Warnings::default());
        let result = async {
            let mut run = new_run(job, &mut warnings)?;
            check(&mut run, &mut found).await?;
            let (slips, empty_lookups) = envelope::slips_without_hosts(&run, inventory);
            found.errors.extend(slips.into_iter().filter(|_| !accepts_slips));
            found
                .unchecked
                .extend(empty_lookups.iter().map(|it| format!("{it}, which has no value here")));
            for text in &mut found.errors {
                *text = run.context.masker.mask(text);
            }
            Ok(())
        };
        if let Err(Failure { message, .. }) = result.await {
            found.errors.extend(message.lines().map(str::to_owned));
            found.has_stopped = true;
        }
        Validation { warnings: warnings.0, ..found }
    })
}

async fn check(run: &mut Run<'_>, found: &mut Validation) -> Result<(), Failure> {
    let context = &run.context;
    let (_, playbook) =
        inspect::read(&context.library, run.fleet.distribution, PLAYBOOK, &context.options)?;
    assume_facts(run, "", "systemd");
    complete_cluster_variables(run)?;
    run.prepare_distribution().await?;
    run.refuse_differing_settings()?;
    // The hosts are assumed to be empty, which is no obstacle.
    drop(run.cluster.plan_bootstrap(&run.hosts));
    Box::pin(workloads::validation::validate(run, found)).await;
    found.errors.extend(check_planned_configuration(run, &playbook).err().map(|it| it.message));
    Ok(())
}
