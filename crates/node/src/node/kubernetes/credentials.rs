//! Issues the components' certificates, and writes them and their kubeconfigs.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::pki::tree::{NODE_GROUP, NODE_PREFIX};
use k3sup_rs_core::pki::{Authority, CertificatePurpose, KeyPairPem, LeafSpec, PkiError, files};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::KubernetesApi;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ClusterKeys;
use crate::node::config::{ClusterNetwork, NodeConfig};
use crate::node::keys::ServerKeys;

/// A node's request for the certificates of its worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WorkerRequest {
    /// The public key of all three certificates, as PEM.
    public_key: String,
    addresses: Vec<String>,
}

impl WorkerRequest {
    /// Returns the request of `node`, and its private key.
    pub(crate) fn generate(node: &NodeConfig) -> Result<(Self, Secret), String> {
        let (key, public_key) =
            k3sup_rs_core::pki::authority::generate_key().map_err(|error| error.to_string())?;
        Ok((
            Self { public_key, addresses: node.ips.iter().map(ToString::to_string).collect() },
            key,
        ))
    }

    /// Returns a requested name with which the kubelet of the agent `name` could pose as that of a
    /// server: one of the `reserved` addresses, or any DNS name but its own.
    pub(crate) fn foreign_address<'a>(
        &'a self,
        name: &'a str,
        reserved: &[IpAddr],
    ) -> Option<&'a str> {
        self.addresses.iter().map(String::as_str).chain([name]).find(|address| {
            address
                .parse::<IpAddr>()
                .map_or(*address != name, |ip| reserved.contains(&ip.to_canonical()))
        })
    }
}

/// The response to a [`WorkerRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WorkerCertificates {
    pub(super) kubelet_client: String,
    pub(super) kubelet_serving: String,
    pub(super) kube_proxy: String,
    pub(super) server_cas: String,
    pub(super) client_cas: String,
    pub(super) network: ClusterNetwork,
}

impl WorkerCertificates {
    pub(super) fn issue(
        server: &ServerKeys,
        cluster: &ClusterKeys,
        network: &ClusterNetwork,
        name: &str,
        request: &WorkerRequest,
    ) -> Result<Self, PkiError> {
        let (authorities, trusted) = (server.authorities(), server.trusted_cas());
        let client =
            |leaf: LeafSpec| authorities.client.issue_for_public_key(&leaf, &request.public_key);
        let names = [vec![name.to_owned()], request.addresses.clone()].concat();
        let kubelet_ca = Authority::from_pem(cluster.kubelet_ca.pair())?;
        Ok(Self {
            kubelet_client: client(client_leaf(&format!("{NODE_PREFIX}{name}"), Some(NODE_GROUP)))?,
            kubelet_serving: kubelet_ca
                .issue_for_public_key(&serving_leaf(name, names), &request.public_key)?,
            kube_proxy: client(client_leaf("system:kube-proxy", None))?,
            server_cas: trusted.server.clone(),
            client_cas: trusted.client.clone(),
            network: network.clone(),
        })
    }
}

pub(super) fn client_leaf(user: &str, group: Option<&str>) -> LeafSpec {
    let (common_name, organization) = (user.to_owned(), group.map(str::to_owned));
    LeafSpec { common_name, organization, sans: Vec::new(), purpose: CertificatePurpose::Client }
}

pub(super) fn serving_leaf(name: &str, sans: Vec<String>) -> LeafSpec {
    LeafSpec {
        common_name: name.to_owned(),
        organization: None,
        sans,
        purpose: CertificatePurpose::Server,
    }
}

/// The private directory of the components' files.
pub(super) struct ComponentFiles(PathBuf);

impl ComponentFiles {
    pub(super) fn open(data_dir: &Path) -> Result<Self, String> {
        let directory =
            std::path::absolute(data_dir.join("kubernetes")).map_err(|error| error.to_string())?;
        files::create_private_directory(&directory).map_err(|error| error.to_string())?;
        Ok(Self(directory))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns a client with the kubeconfig that was written under `name`.
    pub(super) fn client(&self, name: &str) -> Client {
        let kubeconfig = self.path(&format!("{name}.kubeconfig")).to_string_lossy().into_owned();
        Client::new(LocalTransport::open(&KubernetesApi { kubeconfig, k3s: None }))
    }

    /// Writes a file, and returns its path.
    pub(super) fn write(&self, name: &str, content: &str) -> Result<PathBuf, String> {
        let path = self.path(name);
        files::write_private(&path, content.as_bytes()).map_err(|error| error.to_string())?;
        Ok(path)
    }

    /// Writes a certificate followed by its key. Components accept that file for both.
    pub(super) fn write_pair(&self, name: &str, pair: &KeyPairPem) -> Result<PathBuf, String> {
        let text = Secret::new(format!("{}{}", pair.certificate, pair.key.expose()));
        self.write(&format!("{name}.pem"), text.expose())
    }

    pub(super) fn write_kubeconfig(
        &self,
        name: &str,
        endpoint: &str,
        cas: &str,
        pair: &KeyPairPem,
    ) -> Result<PathBuf, String> {
        let cluster = json!({ "server": format!("https://{endpoint}"), "certificate-authority-data": STANDARD.encode(cas) });
        let user = json!({
            "client-certificate-data": STANDARD.encode(&pair.certificate),
            "client-key-data": STANDARD.encode(pair.key.expose()),
        });
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "default", "cluster": cluster }],
            "users": [{ "name": "default", "user": user }],
            "contexts": [{ "name": "default", "context": { "cluster": "default", "user": "default" } }],
            "current-context": "default",
        });
        self.write(&format!("{name}.kubeconfig"), Secret::new(format!("{config:#}\n")).expose())
    }
}
