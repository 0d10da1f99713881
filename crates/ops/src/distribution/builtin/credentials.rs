//! The client bundle of the built-in node, and its CA rotation in three stages: trust the new CAs,
//! sign with them, and drop the old ones.
//!
//! `outcome.reach` is the connector to the hosts of a playbook run.

use async_trait::async_trait;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::supervisor::rotation::CaRolloverStage;

use super::{Builtin, key_rotation, rotation_marker};
use crate::certificate::{CaRotation, RotateCaRequest, RotationScope};
use crate::distribution::credentials::Credentials;
use crate::operation::{Operation, OperationSpec};
use crate::playbook_run::{PlaybookOutcome, PlaybookRun};
use crate::up::ClientCredentials;
use crate::{Context, bundle, cluster_state, kubeconfig, kubernetes};

const CHECK: &str = "certificate-rotate-ca-check.yml";
const TRUST: &str = "certificate-rotate-ca-trust.yml";
const SIGN: &str = "certificate-rotate-ca-sign.yml";
const DROP: &str = "certificate-rotate-ca-drop.yml";

#[async_trait(?Send)]
impl Credentials for Builtin {
    async fn store_credentials(
        &self,
        outcome: &PlaybookOutcome,
    ) -> Result<ClientCredentials, Failure> {
        // Even if nothing changed: the stored bundle may predate another operator's rotation.
        let PlaybookOutcome { inventory, reach, .. } = outcome;
        let mut server = crate::server::find_active(inventory, reach).await?;
        let bundle = bundle::refresh_from(inventory, &mut server).await;
        if !kubernetes::is_enabled(inventory) {
            return bundle.map(|()| ClientCredentials::EtcdBundle);
        }
        let path = kubeconfig::save_from(inventory, reach, &mut server).await;
        bundle.and(path).map(ClientCredentials::Kubeconfig)
    }

    async fn members_changed(&self, outcome: &PlaybookOutcome) -> Result<(), Failure> {
        // The bundle lists the endpoints of all members.
        self.store_credentials(outcome).await.map(drop)
    }

    async fn certificates_rotated(&self, outcome: &PlaybookOutcome) -> Result<(), Failure> {
        refresh(outcome).await
    }

    async fn rotate_ca(
        &self,
        operation: &Operation<'_>,
        inventory: &Inventory,
        request: &RotateCaRequest,
        scope: RotationScope,
    ) -> Result<CaRotation, Failure> {
        if request.ca_dir.is_some() {
            let message =
                "--path requires `distribution: k3s`: the built-in node generates its own CAs";
            return Err(Failure::new(ExitCode::BadInput, message));
        }
        let context = operation.context;
        let check = PlaybookRun::of(OperationSpec::ROTATE_CA, CHECK).validation_only();
        let checked = check.run_to_success(context).await.map_err(|failure| {
            failure
                .hint("no key was changed; all nodes must take part, so remove those that are gone")
        })?;
        key_rotation::check_servers(context).await?;
        let cluster = &inventory.cluster_name;
        if let Some(interrupted) = rotation_marker::read(&checked).await? {
            require_same_rotation(request, scope, interrupted)?;
            context.observer().notice(
                "\nAn earlier rotation stopped in its last stage. This command completes it, and generates no new keys.",
            )?;
            if context.options.check {
                return Err(Failure::new(ExitCode::WouldChange, "a run would drop the old CAs"));
            }
            operation.begin(&format!("Stop trusting the old CAs of cluster {cluster}?")).await?;
            return drop_old_cas(context, &checked).await;
        }
        if context.options.check {
            PlaybookRun::maintenance(TRUST).run_to_success(context).await?;
            return Ok(CaRotation::Checked);
        }
        if scope == RotationScope::CasAndServiceAccountKey {
            operation.begin(&format!(
                "Replace the CAs and the service account key of cluster {cluster}? Tokens that were \
                 copied out of the cluster stop working"
            )).await?;
            key_rotation::add_service_account_key(context).await?;
        } else {
            operation.begin(&format!("Replace the CAs of cluster {cluster}?")).await?;
        }
        run_stage(context, TRUST).await?;
        let ca = cluster_state::directory(cluster)?.join("ca.crt");
        let ca = ca.display();
        context.observer().notice(&format!(
            "\nAll nodes now trust both the old and the new CAs. {ca} contains both."
        ))?;
        if request.until == Some(CaRolloverStage::Trust) {
            return Ok(CaRotation::StoppedAfterTrust);
        }
        context.confirm(&format!(
            "Do all clients of {cluster} have the new {ca}? They need it from the next \
                 stage on"
        ))?;
        run_stage(context, SIGN).await?;
        key_rotation::renew_tokens(context).await?;
        context
            .observer()
            .notice("\nAll servers now present certificates signed by the new CAs.")?;
        if request.until == Some(CaRolloverStage::Sign) {
            return Ok(CaRotation::StoppedAfterSign);
        }
        context.confirm(&format!(
            "Do all clients of {cluster} have certificates signed by the new CA? The next \
                 stage stops trusting the old ones"
        ))?;
        rotation_marker::write(&checked, scope).await?;
        drop_old_cas(context, &checked).await
    }
}

/// Refuses options that the last stage of an `interrupted` rotation would not honour.
fn require_same_rotation(
    request: &RotateCaRequest,
    scope: RotationScope,
    interrupted: RotationScope,
) -> Result<(), Failure> {
    let option = if request.until.is_some_and(|stage| stage != CaRolloverStage::Drop) {
        "--until"
    } else if scope != interrupted && scope == RotationScope::CasAndServiceAccountKey {
        "--service-account-key"
    } else {
        return Ok(());
    };
    let remedy =
        Remedy::run("certificate rotate-ca").to(&format!("complete it first, without {option}"));
    Err(Problem::new("an earlier CA rotation stopped in its last stage", remedy.then_again())
        .into())
}

/// Runs the last stage.
async fn drop_old_cas(context: &Context, cluster: &PlaybookOutcome) -> Result<CaRotation, Failure> {
    run_stage(context, DROP).await?;
    key_rotation::finish(context).await?;
    rotation_marker::remove(cluster).await?;
    Ok(CaRotation::OldCasDropped)
}

/// Runs one stage on all nodes, and fetches the resulting client bundle.
async fn run_stage(context: &Context, playbook: &str) -> Result<(), Failure> {
    let outcome = PlaybookRun::maintenance(playbook).run_to_success(context).await?;
    refresh(&outcome).await
}

/// Fetches the client bundle and the kubeconfig again.
async fn refresh(outcome: &PlaybookOutcome) -> Result<(), Failure> {
    bundle::refresh(&outcome.inventory, &outcome.reach).await?;
    if kubernetes::is_enabled(&outcome.inventory) {
        kubeconfig::save_to_state_dir(&outcome.inventory, &outcome.reach).await?;
    }
    Ok(())
}
