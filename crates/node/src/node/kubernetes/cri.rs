//! The few calls of the Container Runtime Interface that the node makes itself.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use super::process::CHECK_TIMEOUT;

/// The longest grace period at a shutdown, in seconds. systemd gives other processes as long.
const GRACE_SECONDS_MAX: u64 = 90;

/// The timeout of a call, in addition to any grace period.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time that [`sandbox_ids`] and [`stop_pods`] take.
pub(super) const STOP_PODS_TIMEOUT: Duration =
    Duration::from_secs(GRACE_SECONDS_MAX + 4 * CALL_TIMEOUT.as_secs());

/// The length of the compression flag and the size that precede a gRPC message.
const PREFIX_BYTES: usize = 5;

/// The shared fields of `ListContainersResponse` and `ListPodSandboxResponse`.
#[derive(Message)]
struct ListResponse {
    #[prost(message, repeated, tag = "1")]
    items: Vec<ListItem>,
}

/// A `Container`, or the ID of a `PodSandbox`.
#[derive(Message)]
struct ListItem {
    #[prost(string, tag = "1")]
    id: String,
    /// The ID of a container's sandbox. A sandbox has a message in this field.
    #[prost(bytes = "vec", tag = "2")]
    sandbox: Vec<u8>,
    /// A container's image. A sandbox has labels in this field.
    #[prost(bytes = "vec", tag = "5")]
    image: Vec<u8>,
    #[prost(map = "string, string", tag = "9")]
    annotations: HashMap<String, String>,
}

/// A `StopContainerRequest` or, without a timeout, a `StopPodSandboxRequest`.
#[derive(Message)]
struct StopRequest {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(uint64, tag = "2")]
    timeout: u64,
}

/// A `ListPodSandboxRequest`.
#[derive(Message)]
struct SandboxRequest {
    #[prost(message, required, tag = "1")]
    filter: SandboxFilter,
}

/// A `PodSandboxFilter`. An empty `PodSandboxStateValue` selects the sandboxes that are ready.
#[derive(Message)]
struct SandboxFilter {
    #[prost(message, optional, tag = "2")]
    state: Option<()>,
    #[prost(map = "string, string", tag = "3")]
    labels: HashMap<String, String>,
}

/// An `ImageStatusRequest`.
#[derive(Message)]
struct ImageRequest {
    /// An `ImageSpec`, whose first field is the image.
    #[prost(message, required, tag = "1")]
    image: String,
    #[prost(bool, tag = "2")]
    verbose: bool,
}

/// The verbose part of an `ImageStatusResponse`.
#[derive(Message)]
struct ImageResponse {
    #[prost(map = "string, string", tag = "2")]
    info: HashMap<String, String>,
}

/// A container, with what its image and its pod say about it.
pub(super) struct Container {
    pub(super) id: String,
    /// containerd's description of the image, as JSON.
    pub(super) image: Option<String>,
    pub(super) annotations: HashMap<String, String>,
}

/// Returns all containers.
pub(super) async fn containers(socket: &Path) -> io::Result<Vec<Container>> {
    let describe = async |ListItem { id, image, annotations, .. }| {
        let request =
            ImageRequest { image: String::from_utf8_lossy(&image).into_owned(), verbose: true };
        let method = "ImageService/ImageStatus";
        let response = call(socket, method, &request.encode_to_vec(), CALL_TIMEOUT).await?;
        Ok(Container {
            id,
            image: ImageResponse::decode(response)?.info.remove("info"),
            annotations,
        })
    };
    try_join_all(list(socket, "ListContainers", &[]).await?.into_iter().map(describe)).await
}

impl ListItem {
    /// Returns the pod's grace period, which the kubelet records on each container.
    fn grace_seconds(&self) -> u64 {
        let seconds = self.annotations.get("io.kubernetes.pod.terminationGracePeriod");
        seconds.and_then(|seconds| seconds.parse().ok()).unwrap_or(30).min(GRACE_SECONDS_MAX)
    }
}

/// Checks that the runtime has loaded its state and responds.
pub(super) async fn check(socket: &Path) -> io::Result<()> {
    call(socket, "RuntimeService/Version", &[], CHECK_TIMEOUT).await.map(drop)
}

/// Stops the sandboxes with these `ids`, and first their containers, each with its own stop signal and grace period.
pub(super) async fn stop_pods(socket: &Path, ids: &[String]) -> io::Result<()> {
    let mut containers = list(socket, "ListContainers", &[]).await?;
    containers.retain(|it| ids.iter().any(|id| id.as_bytes() == it.sandbox));
    join_all(containers.iter().map(|it| stop(socket, "StopContainer", &it.id, it.grace_seconds())))
        .await;
    join_all(ids.iter().map(|id| stop_sandbox(socket, id))).await;
    Ok(())
}

/// Returns the IDs of all sandboxes, including stopped ones.
pub(super) async fn sandbox_ids(socket: &Path) -> io::Result<Vec<String>> {
    Ok(list(socket, "ListPodSandbox", &[]).await?.into_iter().map(|it| it.id).collect())
}

/// Returns the IDs of the running sandboxes whose pods have all `labels`.
pub(super) async fn ready_sandbox_ids(
    socket: &Path,
    labels: &[(&str, &str)],
) -> io::Result<Vec<String>> {
    let labels = labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
    let request = SandboxRequest { filter: SandboxFilter { state: Some(()), labels } };
    let sandboxes = list(socket, "ListPodSandbox", &request.encode_to_vec()).await?;
    Ok(sandboxes.into_iter().map(|it| it.id).collect())
}

/// Stops a sandbox, and kills its containers.
pub(super) async fn stop_sandbox(socket: &Path, id: &str) {
    stop(socket, "StopPodSandbox", id, 0).await;
}

async fn list(socket: &Path, method: &str, request: &[u8]) -> io::Result<Vec<ListItem>> {
    Ok(ListResponse::decode(
        call(socket, &format!("RuntimeService/{method}"), request, CALL_TIMEOUT).await?,
    )?
    .items)
}

async fn stop(socket: &Path, method: &str, id: &str, seconds: u64) {
    let request = StopRequest { id: id.to_owned(), timeout: seconds }.encode_to_vec();
    let timeout = CALL_TIMEOUT + Duration::from_secs(seconds);
    if let Err(error) = call(socket, &format!("RuntimeService/{method}"), &request, timeout).await {
        tracing::warn!("containerd: cannot stop {id}: {error}");
    }
}

async fn call(socket: &Path, method: &str, message: &[u8], timeout: Duration) -> io::Result<Bytes> {
    let size = u32::try_from(message.len()).map_err(io::Error::other)?.to_be_bytes();
    let request = http::Request::post(format!("http://localhost/runtime.v1.{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(Bytes::from([&[0], size.as_slice(), message].concat())))
        .map_err(io::Error::other)?;
    let exchange = async {
        let stream = TokioIo::new(tokio::net::UnixStream::connect(socket).await?);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        // The connection ends once the sender is dropped.
        tokio::spawn(connection);
        let (head, body) =
            sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        if body.len() < PREFIX_BYTES {
            let reason = head.headers.get("grpc-message").and_then(|text| text.to_str().ok());
            return Err(io::Error::other(reason.unwrap_or("the response is empty").to_owned()));
        }
        Ok(body.slice(PREFIX_BYTES..))
    };
    tokio::time::timeout(timeout, exchange).await.map_err(|_| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no response within {timeout:?}"))
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_gets_its_pods_grace_period_up_to_a_limit() {
        for (given, expected) in [("7", 7), ("3600", 90), ("", 30)] {
            let annotation = ("io.kubernetes.pod.terminationGracePeriod".into(), given.into());
            let container = ListItem { annotations: [annotation].into(), ..ListItem::default() };
            assert_eq!(container.grace_seconds(), expected);
        }
    }
}
