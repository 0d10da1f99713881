//! Brings a cluster up, from whatever state its hosts are in.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::RunSummary;

use crate::playbook_run::{PlaybookOutcome, PlaybookRun, Purpose, ensure_success};
use crate::snapshot::s3_checks;
use crate::token::TokenStore;
use crate::{Context, cluster_state, distribution, saved_plan};

/// The playbook that brings a cluster up.
pub const PLAYBOOK: &str = "site.yml";

/// A cluster that is up.
pub struct UpOutcome {
    /// Its inventory.
    pub inventory: Inventory,
    /// The credentials stored on the control node; `None` in check mode.
    pub credentials: Option<ClientCredentials>,
    /// Whether the control node had no such credentials before.
    pub is_first: bool,
}

/// The credentials with which clients on the control node reach a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCredentials {
    /// The administrator's kubeconfig at this path.
    Kubeconfig(PathBuf),
    /// Certificates and an `etcdctl.env` in the cluster's state directory.
    EtcdBundle,
}

/// Brings the cluster up and stores the credentials for its clients.
pub async fn up(context: &Context) -> Result<UpOutcome, Failure> {
    let inventory = context.inventory()?;
    let file = if crate::kubernetes::is_enabled(&inventory) { "kubeconfig" } else { "etcdctl.env" };
    let is_first = !cluster_state::directory(&inventory.cluster_name)?.join(file).exists();
    let mut reviewer = None;
    if let Some(path) = &context.options.plan {
        reviewer = Some(Box::pin(saved_plan::confirm(context, &inventory, path)).await?);
    }
    if let Some(path) = &context.options.save_plan {
        Box::pin(saved_plan::save(context, &inventory, path)).await?;
        return Ok(UpOutcome { inventory, credentials: None, is_first });
    }
    Box::pin(s3_checks::before_up(context, &inventory)).await?;
    let run = PlaybookRun::new(PLAYBOOK, Purpose::Up).on(inventory.clone()).keeping_sessions();
    let outcome = match run.with_reviewer(reviewer).run(context).await {
        Err(failure) if failure.code == ExitCode::HostFailed && !context.options.check => {
            // The advice for an application that does not serve needs the kubeconfig of a new cluster.
            drop(Box::pin(store_after_failure(context, inventory)).await);
            return Err(failure);
        }
        outcome => outcome?,
    };
    ensure_success(&outcome.summary, context.options.check)?;
    let credentials = if context.options.check {
        None
    } else {
        if let Some(former_name) = &context.options.from_cluster {
            // Older snapshots need the tokens of their time.
            let store = TokenStore::of(&outcome.inventory.cluster_name)?;
            for token in TokenStore::of(former_name)?.all()? {
                store.keep(&token)?;
            }
        }
        Some(
            distribution::select(outcome.inventory.distribution)
                .store_credentials(&outcome)
                .await?,
        )
    };
    Ok(UpOutcome { inventory: outcome.inventory, credentials, is_first })
}

async fn store_after_failure(context: &Context, inventory: Inventory) -> Result<(), Failure> {
    if cluster_state::directory(&inventory.cluster_name)?.join("kubeconfig").exists() {
        return Ok(());
    }
    let (summary, reach) = (RunSummary::default(), context.connector(&inventory)?);
    let distribution = distribution::select(inventory.distribution);
    distribution.store_credentials(&PlaybookOutcome { summary, inventory, reach }).await.map(drop)
}
