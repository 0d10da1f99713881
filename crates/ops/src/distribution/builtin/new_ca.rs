//! Reconnects DNS after a restore onto servers that have other CAs than the snapshot's cluster had.
//!
//! A snapshot does not contain the CAs, but it does contain the copy that pods read at their start.

use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_kube::Client;
use k3sup_rs_protocol::ApiError;
use k3sup_rs_runner::waiter::Waiter;
use serde_json::{Value as Json, json};

use crate::kubernetes;
use crate::playbook_run::PlaybookOutcome;
use crate::restore::job::RestoreJob;
use crate::restore::server::RestoreServer;

/// The time that the controller manager gets to publish a new CA to pods.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(120);

/// A restore raises the revision by more than this, and far fewer writes have followed it.
const REVISION_GAP: u64 = 1_000_000;

const DNS: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";
const PUBLISHED_CA: &str =
    "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dkube-root-ca.crt";

/// Restarts DNS and tells the user, unless the snapshot's pods trust the CA of `server`.
pub(super) async fn announce(
    job: &RestoreJob<'_>,
    server: &mut RestoreServer,
    outcome: &PlaybookOutcome,
) -> Result<(), Failure> {
    let ca = server
        .client
        .read_file(server.data_path("server/tls/server-ca.crt"))
        .await?
        .unwrap_or_default();
    let ca = String::from_utf8_lossy(&ca);
    let client = kubernetes::connect(&outcome.inventory, &outcome.reach).await?;
    let restart = match wait_for_publication(job.context, &client, &ca).await {
        Ok(list) if is_from_snapshot(&list) => return Ok(()),
        Ok(_) => restart_dns(&client, &ca).await,
        Err(error) => Err(error),
    };
    if let Err(error) = restart {
        job.report_notice("dns", &format!("cannot restart CoreDNS: {error}"))?;
    }
    job.report_notice(
        "ca",
        "the cluster has new CAs since the snapshot: restart the pods that use the Kubernetes API, \
         such as ingress controllers and operators, and renew kubeconfigs with `k3sup-rs kubeconfig`",
    )
}

/// Waits until new pods trust `ca`, and returns a list with the `ConfigMap` from which they read it.
async fn wait_for_publication(
    context: &crate::Context,
    client: &Client,
    ca: &str,
) -> Result<Json, ApiError> {
    let mut waiter = Waiter::new("CoreDNS", PUBLICATION_TIMEOUT, Duration::from_millis(500));
    loop {
        if let Ok(list) = client.get::<Json>(PUBLISHED_CA).await
            && let Some(Json::String(published)) = list.pointer("/items/0/data/ca.crt")
            && published.contains(ca.trim())
        {
            return Ok(list);
        }
        let reason = "the controller manager has not published the new CA";
        if !waiter.retry(context, reason).await.unwrap_or(false) {
            return Err(ApiError::other(reason));
        }
    }
}

/// Returns whether the only item of `list` is unchanged since the restore.
fn is_from_snapshot(list: &Json) -> bool {
    let revision = |path| list.pointer(path)?.as_str()?.parse::<u64>().ok();
    let revisions =
        revision("/metadata/resourceVersion").zip(revision("/items/0/metadata/resourceVersion"));
    revisions.is_some_and(|(now, changed)| now.saturating_sub(changed) > REVISION_GAP)
}

/// Replaces the pods of the cluster's DNS, if it has any.
async fn restart_dns(client: &Client, ca: &str) -> Result<(), ApiError> {
    if client.find::<Json>(DNS).await?.is_none() {
        return Ok(());
    }
    let annotate = |deployment: &mut Json| {
        if let Some(Json::Object(metadata)) = deployment.pointer_mut("/spec/template/metadata")
            && let Json::Object(annotations) = metadata.entry("annotations").or_insert(json!({}))
        {
            annotations.insert("k3sup-rs/ca-hash".to_owned(), ca_hash(ca).into());
        }
    };
    client.update(DNS, annotate).await
}
