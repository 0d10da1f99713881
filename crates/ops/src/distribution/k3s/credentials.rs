//! The kubeconfig of K3s, and its rotation of CAs and tokens, which restarts all nodes.
//!
//! `outcome.reach` is the connector to the hosts of a playbook run.

use async_trait::async_trait;
use k3sup_rs_cluster::k3s::token::check_new;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::RunSummary;
use serde_json::json;

use super::K3s;
use crate::certificate::{CaRotation, RotateCaRequest, RotationScope};
use crate::distribution::credentials::Credentials;
use crate::operation::{Operation, OperationSpec};
use crate::playbook_run::{PlaybookOutcome, PlaybookRun, ensure_success};
use crate::up::ClientCredentials;
use crate::{Context, cluster_state, kubeconfig, token};

const ROTATE_CA: &str = "certificate-rotate-ca.yml";

#[async_trait(?Send)]
impl Credentials for K3s {
    async fn store_credentials(
        &self,
        outcome: &PlaybookOutcome,
    ) -> Result<ClientCredentials, Failure> {
        kubeconfig::save_to_state_dir(&outcome.inventory, &outcome.reach)
            .await
            .map(ClientCredentials::Kubeconfig)
    }

    async fn certificates_rotated(&self, outcome: &PlaybookOutcome) -> Result<(), Failure> {
        self.store_credentials(outcome).await.map(drop)
    }

    async fn rotate_ca(
        &self,
        operation: &Operation<'_>,
        inventory: &Inventory,
        request: &RotateCaRequest,
        scope: RotationScope,
    ) -> Result<CaRotation, Failure> {
        if scope == RotationScope::CasAndServiceAccountKey {
            let message = "--service-account-key is not supported with `distribution: k3s`";
            return Err(Failure::new(ExitCode::BadInput, message)
                .hint("K3s takes a new key from DIR/tls/service.key, with --path DIR"));
        }
        let context = operation.context;
        let options = &context.options;
        if request.until.is_some() {
            let message = "K3s rotates the CAs of all nodes in a single run";
            return Err(Failure::new(ExitCode::BadInput, message).hint("omit --until"));
        }
        let ca_dir = request.ca_dir.as_ref().map(|path| json!({ "k3s_ca_path": path }).to_string());
        let context = &context.with_options(|options| options.extra_vars.extend(ca_dir));
        operation.check_restarts()?;
        if options.check {
            return run(context, ROTATE_CA).await.map(|_| CaRotation::Checked);
        }
        let cluster = &inventory.cluster_name;
        // This also fails if a node is offline, whose token would still name the old CA.
        let check = PlaybookRun::of(OperationSpec::RESTART, ROTATE_CA);
        check.run_to_success(&preconditions_only(context)).await?;
        let question = format!("Replace the CAs of cluster {cluster} and restart its nodes?");
        operation.begin(&question).await?;
        cluster_state::strip_ca_hash(cluster)?;
        run(context, ROTATE_CA).await?;
        run(context, "restart.yml").await?;
        self.store_credentials(&run(context, "certificate-rotate-ca-end.yml").await?).await?;
        Ok(CaRotation::NodesRestarted)
    }

    async fn check_token_rotation(
        &self,
        context: &Context,
        inventory: &Inventory,
        new_token: Option<&Secret>,
    ) -> Result<(), Failure> {
        let invalid_token =
            |reason: &str| Failure::new(ExitCode::BadInput, format!("invalid new token: {reason}"));
        if let Some(text) = new_token.or(inventory.token.as_ref()) {
            let token =
                Token::parse(text.expose()).map_err(|error| invalid_token(&error.to_string()))?;
            check_new(&token).map_err(invalid_token)?;
        }
        let run = PlaybookRun::maintenance(token::PLAYBOOK).with_token(Secret::default());
        let summary = run.run(&preconditions_only(context)).await?.summary;
        let unreachable_servers: Vec<&str> = inventory
            .servers()
            .map(|server| server.name.as_str())
            .filter(|name| {
                summary.unreachable.iter().any(|unreachable_servers| unreachable_servers == name)
            })
            .collect();
        if !unreachable_servers.is_empty() {
            let message =
                format!("cannot reach {}: nothing was changed", unreachable_servers.join(", "));
            return Err(Failure::new(ExitCode::Unreachable, message).hint(
            "a server that keeps the old token could not start again: bring it back or `remove` it",
        ));
        }
        ensure_success(&RunSummary { unreachable: Vec::new(), ..summary }, false)
    }
}

async fn run(context: &Context, playbook: &str) -> Result<PlaybookOutcome, Failure> {
    PlaybookRun::maintenance(playbook).run_to_success(context).await
}

/// Returns a context in which a playbook runs only the tasks that check its preconditions, which
/// have the tag `ask`.
fn preconditions_only(context: &Context) -> Context {
    context.with_options(|options| options.tags = vec!["ask".to_owned()])
}
