//! The steps that a CA rotation takes inside Kubernetes, between its stages.
//!
//! A client of the API also reaches the supervisor, since both have the same port.

use std::time::Duration;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_kube::{Client, credentials, escape};
use k3sup_rs_node::node::supervisor::kubernetes_keys::KubernetesKeysStatus;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use k3sup_rs_runner::waiter::Waiter;
use serde_json::{Value as Json, json};

use crate::playbook_run::PlaybookRun;
use crate::{Context, kubernetes};

/// The time for kubelets to write new tokens, and for client libraries, which read theirs every
/// minute, to use them.
const TOKEN_RELOAD_TIME: Duration = Duration::from_secs(90);

/// The time that DNS gets to reconnect to the API. Its client waits up to a minute between attempts.
const DNS_TIMEOUT: Duration = Duration::from_secs(150);

/// The number of equal results in a row that counts as the result of all replicas of DNS.
const DNS_LOOKUPS: usize = 10;

const SERVICES: &str = "/api/v1/namespaces/kube-system/services";
const DNS_TEST_LABEL: &str = "k3sup-rs/dns-test";

pub(super) async fn status(client: &Client) -> Result<KubernetesKeysStatus, Failure> {
    let status = client.find("/v1-k3sup/kubernetes-keys").await;
    status.map_err(failed("read the state of the cluster's keys"))?.ok_or_else(|| {
        let message = "the servers run an older release of k3sup-rs, which cannot rotate the keys of Kubernetes";
        Problem::new(message, Remedy::up().which("updates them").then_again()).into()
    })
}

pub(super) fn require_no_problem(status: &KubernetesKeysStatus) -> Result<(), Failure> {
    status.problem.as_ref().map_or(Ok(()), |problem| {
        let remedy = Remedy::up().which("starts the servers and repairs their token files");
        let message = format!("cannot rotate the cluster's keys: {problem}");
        Err(Problem::new(message, remedy.then_again()).into())
    })
}

/// Returns a client, or `None` if the cluster runs no Kubernetes.
async fn connect(context: &Context) -> Result<Option<Client>, Failure> {
    let inventory = context.inventory()?;
    if !kubernetes::is_enabled(&inventory) {
        return Ok(None);
    }
    kubernetes::connect(&inventory, &context.connector(&inventory)?).await.map(Some)
}

/// Checks that all servers can load new keys.
pub(super) async fn check_servers(context: &Context) -> Result<(), Failure> {
    let Some(client) = connect(context).await? else { return Ok(()) };
    require_no_problem(&status(&client).await?)
}

/// Generates the service account key that the stages then put to use.
pub(super) async fn add_service_account_key(context: &Context) -> Result<(), Failure> {
    let Some(client) = connect(context).await? else { return Ok(()) };
    let added = client.write(ApiVerb::Create, "/v1-k3sup/service-account-key", &json!({})).await;
    added.map(drop).map_err(|error| {
        let message = format!("cannot add a service account key: {}", error.message);
        Problem::new(message, Remedy::up().then_again().when("a server is down or outdated"))
            .or(Remedy::run("certificate rotate-ca").to("replace only the CAs"))
            .into()
    })
}

/// Replaces the tokens in pods and Secrets, if the service account key has changed.
pub(super) async fn renew_tokens(context: &Context) -> Result<(), Failure> {
    let Some(client) = connect(context).await? else { return Ok(()) };
    let old_keys = status(&client).await?.previous_service_account_keys;
    if old_keys.is_empty() {
        return Ok(());
    }
    let secrets = credentials::token_secrets(&client, &old_keys).await;
    for secret in secrets.map_err(failed("list the tokens of service accounts"))? {
        context.observer().notice(&format!(
            "{secret} gets a new token. Update its copies outside the cluster."
        ))?;
        let renewed = credentials::renew_token(&client, &secret).await;
        renewed.map_err(failed(&format!("renew the token in {secret}")))?;
    }
    if !has_running_pod(&client, "").await.map_err(failed("list the pods"))? {
        return Ok(());
    }
    // A kubelet caches tokens until it restarts, and its last ones may be from a server that still
    // signed with the old key.
    if context.inventory()?.servers().count() > 1 {
        PlaybookRun::maintenance("certificate-rotate.yml").run_to_success(context).await?;
    }
    context.observer().notice(&format!(
        "Waiting {} s for pods to read their new tokens. Restart any program that reads its token only once.",
        TOKEN_RELOAD_TIME.as_secs()
    ))?;
    tokio::time::sleep(TOKEN_RELOAD_TIME).await;
    Ok(())
}

/// Withdraws the old CAs from extension API servers, and checks that DNS still follows the API.
pub(super) async fn finish(context: &Context) -> Result<(), Failure> {
    let Some(client) = connect(context).await? else { return Ok(()) };
    let withdrawn =
        credentials::withdraw_client_cas(&client, &status(&client).await?.client_cas).await;
    withdrawn.map_err(failed("withdraw the old CAs from extension API servers"))?;
    context.observer().notice(&format!(
        "\nKubeconfigs from before the rotation no longer work. To renew a merged one, run: k3sup-rs kubeconfig -i {}",
        context.options.quoted_inventories()
    ))?;
    if !has_running_pod(&client, "k8s-app=kube-dns").await.map_err(failed("list the pods"))? {
        return Ok(());
    }
    context.progress("Waiting for DNS to resolve a new Service")?;
    match resolves_new_service(context, &client).await {
        Ok(true) => context.progress("DNS resolves a new Service."),
        Ok(false) => {
            let message =
                "the CAs were replaced, but the cluster's DNS does not resolve a new Service";
            Err(Failure::new(ExitCode::HostFailed, message)
                .hint("run `kubectl -n kube-system rollout restart deployment coredns`, then this command again"))
        }
        Err(error) => {
            context.warning(&format!("warning: cannot test the cluster's DNS: {error}"));
            Ok(())
        }
    }
}

async fn has_running_pod(client: &Client, labels: &str) -> Result<bool, ApiError> {
    let query =
        format!("limit=1&fieldSelector=status.phase%3DRunning&labelSelector={}", escape(labels));
    Ok(client.get::<Json>(&format!("/api/v1/pods?{query}")).await?.pointer("/items/0").is_some())
}

/// Creates a Service, looks it up from a server, and deletes it with those of interrupted runs.
async fn resolves_new_service(context: &Context, client: &Client) -> Result<bool, ApiError> {
    let service = json!({
        "metadata": { "generateName": "k3sup-rs-dns-test-", "labels": { DNS_TEST_LABEL: "true" } },
        "spec": { "ports": [{ "port": 80 }] },
    });
    let service = client.write(ApiVerb::Create, SERVICES, &service).await?;
    let name = service.pointer("/metadata/name").and_then(Json::as_str).unwrap_or_default();
    let result = wait_for_name(context, client, name).await;
    client.delete(&format!("{SERVICES}?labelSelector={}", escape(DNS_TEST_LABEL))).await?;
    result
}

async fn wait_for_name(context: &Context, client: &Client, name: &str) -> Result<bool, ApiError> {
    let path = format!("/v1-k3sup/dns?service={}.kube-system", escape(name));
    let mut waiter = Waiter::new("DNS", DNS_TIMEOUT, Duration::from_millis(250));
    let mut results = Vec::new();
    while waiter.retry(context, "it does not resolve a new Service").await.unwrap_or(false) {
        results.push(client.get::<Option<bool>>(&path).await?);
        if results.ends_with(&[Some(true); DNS_LOOKUPS]) {
            return Ok(true);
        }
        // A server that runs no pods has no route to Services.
        if results == [None; DNS_LOOKUPS] {
            return Err(ApiError::other("it does not respond to the server"));
        }
    }
    Ok(false)
}

fn failed(action: &str) -> impl Fn(ApiError) -> Failure {
    move |error| {
        Failure::new(ExitCode::HostFailed, format!("cannot {action}: {error}"))
            .hint("fix the cause, and run the same command again")
    }
}
