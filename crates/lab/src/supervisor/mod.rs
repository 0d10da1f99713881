//! A small service supervisor that replaces systemd on a lab host.
//!
//! It starts the services defined in `<root>/etc/systemd/system/NAME.service`, waits until they
//! report readiness and restarts them when they exit. It listens on a Unix socket, with one line of
//! JSON per request and per response. Enabled services start with the host.

mod service;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_executor::lab::supervisor_socket;
pub use k3sup_rs_executor::lab::{self as client, Request, Response};
use k3sup_rs_protocol::ServiceFacts;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;

use self::service::Service;
use super::LabError;
use super::paths::{HostPaths, create_private_dir};

/// The supervisor of one host.
pub(super) struct Supervisor {
    paths: HostPaths,
    services: Mutex<HashMap<String, Arc<Service>>>,
}

impl Supervisor {
    pub(super) fn new(paths: HostPaths) -> Arc<Self> {
        Arc::new(Self { paths, services: Mutex::default() })
    }

    /// Starts the enabled services without waiting for readiness.
    pub(super) async fn start_enabled(&self) {
        let wants = self.paths.unit_dir().join("multi-user.target.wants");
        let Ok(entries) = std::fs::read_dir(wants) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            if let Some(name) = name.to_str().and_then(|name| name.strip_suffix(".service")) {
                self.service(name).await.request_start();
            }
        }
    }

    /// Serves the control socket until the process exits.
    pub(super) async fn serve(self: Arc<Self>) -> Result<(), LabError> {
        let socket = supervisor_socket(&self.paths.root);
        // Remove a stale socket left by a killed host.
        let _ = std::fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket).map_err(LabError::io(&socket))?;
        loop {
            let (stream, _) = listener.accept().await.map_err(LabError::io(&socket))?;
            let supervisor = Arc::clone(&self);
            tokio::spawn(async move { supervisor.handle_connection(stream).await });
        }
    }

    /// Handles one request per line until the client disconnects.
    async fn handle_connection(&self, stream: UnixStream) {
        let (reader, mut writer) = stream.into_split();
        let mut lines = BufReader::new(reader).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let response = match serde_json::from_str(&line) {
                Ok(request) => self.handle_request(request).await,
                Err(error) => Response { error: Some(error.to_string()), service: None },
            };
            let mut text = serde_json::to_string(&response).unwrap_or_default();
            text.push('\n');
            if writer.write_all(text.as_bytes()).await.is_err() {
                return;
            }
        }
    }

    async fn handle_request(&self, request: Request) -> Response {
        let (name, result) = match request {
            Request::Status { name } => (name, Ok(())),
            Request::Start { name } => {
                let result = self.service(&name).await.start().await;
                (name, result)
            }
            Request::Stop { name } => {
                self.service(&name).await.stop().await;
                (name, Ok(()))
            }
            Request::Restart { name } => {
                let service = self.service(&name).await;
                service.stop().await;
                let result = service.start().await;
                (name, result)
            }
            Request::ReloadService { name } => {
                let result = self.service(&name).await.reload(&self.paths.unit(&name)).await;
                (name, result)
            }
            Request::Enable { name } => {
                let result = self.enable(&name).map_err(|error| error.to_string());
                (name, result)
            }
            Request::Disable { name } => {
                let result = remove_if_exists(&self.paths.wants_link(&name));
                (name, result.map_err(|error| error.to_string()))
            }
            Request::Reload => return Response::default(),
        };
        let facts = self.facts(&name).await;
        Response { error: result.err(), service: Some(facts) }
    }

    fn enable(&self, name: &str) -> Result<(), LabError> {
        let link = self.paths.wants_link(name);
        if let Some(dir) = link.parent() {
            create_private_dir(dir)?;
        }
        remove_if_exists(&link)?;
        std::os::unix::fs::symlink(self.paths.unit(name), &link).map_err(LabError::io(&link))
    }

    async fn facts(&self, name: &str) -> ServiceFacts {
        let service_handle = self.services.lock().await.get(name).cloned();
        let runtime_facts = service_handle.map_or_default(|service| service.facts());
        ServiceFacts {
            exists: self.paths.unit(name).exists(),
            enabled: self.paths.wants_link(name).is_symlink(),
            ..runtime_facts
        }
    }

    async fn service(&self, name: &str) -> Arc<Service> {
        let mut services = self.services.lock().await;
        let new_service = || Arc::new(Service::new(name, self.paths.clone()));
        Arc::clone(services.entry(name.to_owned()).or_insert_with(new_service))
    }

    /// Stops all services gracefully.
    pub(super) async fn stop_all(&self) {
        let services: Vec<_> = self.services.lock().await.values().cloned().collect();
        futures::future::join_all(services.iter().map(|service| service.stop())).await;
    }
}

fn remove_if_exists(path: &Path) -> Result<(), LabError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(LabError::io(path)(error))
        }
        _ => Ok(()),
    }
}
