//! The host tasks that talk to a server's own API.

use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::maintenance::{end_interrupted_drains, resume_applications, stop_applications};
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::{HttpRequest, KubernetesApi};

use crate::cli::output;

/// keepalived ends its check after six seconds.
const CHECK_TIMEOUT_MS: u64 = 5000;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Applications {
    /// The administrator's kubeconfig
    kubeconfig: String,
    /// The seconds to wait for the pods
    timeout: u64,
    /// The K3s whose kubectl serves if the kubeconfig cannot be used directly; empty for the built-in node
    k3s: String,
}

impl Applications {
    fn client(&self) -> Client {
        let k3s = Some(self.k3s.clone()).filter(|it| !it.is_empty());
        let api = KubernetesApi { kubeconfig: self.kubeconfig.clone(), k3s };
        Client::new(LocalTransport::open(&api))
    }

    /// Prints what is left for the nodes to stop, as JSON.
    pub(super) async fn stop(&self) -> Result<(), Failure> {
        let report = stop_applications(&self.client(), Duration::from_secs(self.timeout)).await;
        output::json(&report.map_err(failure)?)
    }

    /// Lifts the cordons that no command is left to lift.
    pub(super) async fn resume_unattended(&self) -> Result<(), Failure> {
        let (client, timeout) = (self.client(), Duration::from_secs(self.timeout));
        let drains = async { end_interrupted_drains(&client, timeout).await.map_err(failure) };
        tokio::try_join!(self.resume(), drains).map(drop)
    }

    /// Prints the applications that are not ready. It fails only if the API does.
    pub(super) async fn resume(&self) -> Result<(), Failure> {
        let missing = resume_applications(&self.client(), Duration::from_secs(self.timeout)).await;
        missing.map_err(failure)?.iter().try_for_each(|text| output::line(text))
    }
}

/// Succeeds if `url` does. It is the host's own server, whose certificate may lack that address.
pub(super) async fn check_api(
    url: String,
    certificate: String,
    key: String,
) -> Result<(), Failure> {
    let request = HttpRequest {
        url,
        method: "GET".to_owned(),
        follow: "none".to_owned(),
        insecure: true,
        client_cert: Some((certificate, Some(key))),
        timeout_ms: CHECK_TIMEOUT_MS,
        ..HttpRequest::default()
    };
    let response = k3sup_rs_executor::http::send(&request).await;
    match response.map_err(|error| failure(error.message))? {
        response if response.status == 200 => Ok(()),
        response => Err(failure(format!("{}: {}", request.url, response.reason))),
    }
}

fn failure(reason: impl std::fmt::Display) -> Failure {
    Failure::new(ExitCode::Error, reason.to_string())
}
