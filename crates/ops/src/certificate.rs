//! Lists and rotates the certificates and CAs of a cluster.

use futures::future::join_all;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_node::node::supervisor::rotation::CaRolloverStage;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::view::CertificateView;
use k3sup_rs_runner::reach::InventoryConnector;

use crate::client::{ClientResult, HostClient};
use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::{PlaybookRun, ensure_success};
use crate::{Context, distribution, kubernetes};

/// The certificates of several hosts.
#[derive(Debug, Default)]
pub struct CertificateListing {
    /// Each certificate with the name of its host.
    pub certificates: Vec<(String, CertificateView)>,
    /// Each host that could not be read, with the reason.
    pub unreachable: Vec<(String, String)>,
}

/// Options for replacing the CAs.
#[derive(Clone, Debug, Default)]
pub struct RotateCaRequest {
    /// Stops after this stage. Only the built-in node has stages.
    pub until: Option<CaRolloverStage>,
    /// A directory with custom CAs on the first server. Only K3s accepts them.
    pub ca_dir: Option<String>,
    /// Also replaces the key that signs the tokens of service accounts. Only the built-in node can.
    pub service_account_key: bool,
}

/// The keys that a CA rotation replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RotationScope {
    /// All CAs.
    Cas,
    /// Also the key that signs the tokens of service accounts. Only the built-in node supports it.
    CasAndServiceAccountKey,
}

/// The point that a CA rotation reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaRotation {
    /// Check mode found nothing to change.
    Checked,
    /// The nodes trust both the old and the new CAs.
    StoppedAfterTrust,
    /// The servers present certificates of the new CAs, and still trust the old ones.
    StoppedAfterSign,
    /// The rotation is complete, and the old CAs are no longer trusted.
    OldCasDropped,
    /// The rotation is complete: all nodes were restarted with cross-signed CAs.
    NodesRestarted,
}

/// Lists the certificates of all servers and agents.
pub async fn list(context: &Context) -> Result<CertificateListing, Failure> {
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    let is_node = |host: &&Host| matches!(host.role(), Some(Role::Server | Role::Agent));
    Ok(list_on(&inventory, &connector, inventory.hosts.iter().filter(is_node)).await)
}

/// Lists the certificates of `hosts` in parallel.
pub async fn list_on(
    inventory: &Inventory,
    connector: &InventoryConnector,
    hosts: impl Iterator<Item = &Host>,
) -> CertificateListing {
    let mut listing = CertificateListing::default();
    let reads = hosts.map(async |host| (&host.name, read(inventory, connector, host).await));
    for (name, result) in join_all(reads).await {
        match result {
            Ok(views) => {
                listing.certificates.extend(views.into_iter().map(|view| (name.clone(), view)));
            }
            Err(error) => listing.unreachable.push((name.clone(), error.cause.to_string())),
        }
    }
    listing
}

async fn read(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> ClientResult<Vec<CertificateView>> {
    let (mut client, data_dir) = connect(inventory, connector, host).await?;
    client.certificates(data_dir).await
}

/// Returns a client of `host`, with the data directory of its node.
pub(crate) async fn connect(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> ClientResult<(HostClient<'static>, String)> {
    let mut client = HostClient::connect(connector, host).await?;
    let facts = client.facts().await?;
    let role = host.role().unwrap_or(Role::Server);
    Ok((client, Layout::on_host(inventory.distribution, role, &facts).data_dir))
}

/// Issues new certificates to all nodes.
pub async fn rotate(context: &Context) -> Result<(), Failure> {
    let (spec, inventory) = (OperationSpec::ROTATE_CERTIFICATES, context.inventory()?);
    let distribution = distribution::select(inventory.distribution);
    OperationRequest::new(context, spec, &inventory)
        .run(async |operation| {
            operation.begin("Issue new certificates?").await?;
            let playbook = PlaybookRun::of(spec, "certificate-rotate.yml").on(inventory);
            let outcome = playbook.run(operation.context).await?;
            let result = ensure_success(&outcome.summary, context.options.check);
            if context.options.check {
                return result;
            }
            // Some servers may have new certificates although the run has failed.
            result.and(distribution.certificates_rotated(&outcome).await)
        })
        .await
}

/// Replaces the CAs of the running cluster.
pub async fn rotate_ca(
    context: &Context,
    request: &RotateCaRequest,
) -> Result<CaRotation, Failure> {
    let with_key = request.service_account_key;
    let scope = if with_key { RotationScope::CasAndServiceAccountKey } else { RotationScope::Cas };
    context.refuse_selection("a node that is left out would not trust the others")?;
    let inventory = context.inventory()?;
    reject_pinned_ca(&inventory)?;
    if with_key && !kubernetes::is_enabled(&inventory) {
        let message = "--service-account-key does not apply: the cluster runs no Kubernetes";
        return Err(Failure::new(ExitCode::BadInput, message).hint("omit it"));
    }
    let distribution = distribution::select(inventory.distribution);
    OperationRequest::new(context, OperationSpec::ROTATE_CA, &inventory)
        .with_arguments(with_key.then_some("--service-account-key"))
        .with_arguments(request.ca_dir.iter().flat_map(|path| ["--path", path]))
        .run(async |operation| distribution.rotate_ca(operation, &inventory, request, scope).await)
        .await
}

fn reject_pinned_ca(inventory: &Inventory) -> Result<(), Failure> {
    let Some(token) = &inventory.token else { return Ok(()) };
    if Token::parse(token.expose()).is_ok_and(|token| token.ca_hash.is_some()) {
        let message = "cannot rotate the CA: the inventory has the token in its full form, which \
                 pins the hash of the current CA";
        return Err(Failure::new(ExitCode::BadInput, message).hint(
            "keep only the part after `::server:` in the inventory; the prefix is added \
                 automatically",
        ));
    }
    Ok(())
}
