//! Writes the files that users and tools need to reach the cluster from this host: token files, a
//! client bundle in kubeconfig format, and an environment file for etcdctl.

use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::fs;
use k3sup_rs_core::fs::remove_file;
use k3sup_rs_core::limits::CLIENT_PORT;
use k3sup_rs_core::pki::token::{AGENT_USER, SERVER_USER, derive_agent_password};
use k3sup_rs_core::pki::tree::LeafCertificates;
use k3sup_rs_core::pki::{Token, files};
use k3sup_rs_core::secret::Secret;
use serde_json::json;

use super::config::ServerConfig;
use super::identity::DataDir;
use super::join::token_password;

/// The file beside the cluster token with the agent token that is derived from it.
const DERIVED_AGENT_TOKEN: &str = "derived-agent-token";

/// Writes the cluster token. This happens before any other cluster data is written.
pub fn write_token(data: &DataDir, ca: &str, password: &Secret) -> io::Result<()> {
    write_token_file(&data.token(), &Token::full(ca, SERVER_USER, password.clone()))?;
    write_derived_agent_token(data, ca, password)
}

/// Reads the password of the cluster token.
pub(super) fn read_token_password(data: &DataDir) -> io::Result<Option<Secret>> {
    Ok(files::read_private(&data.token())?.map(|text| token_password(&Secret::new(text))))
}

/// Writes the configured agent token. If there is none, links to the derived one instead.
pub fn write_agent_token(data: &DataDir, ca: &str, password: Option<&Secret>) -> io::Result<()> {
    let path = data.agent_token();
    if let Some(password) = password {
        return write_token_file(&path, &Token::full(ca, AGENT_USER, password.clone()));
    }
    // The data directory of an earlier release lacks the link's target.
    if let Some(server_password) = read_token_password(data)? {
        write_derived_agent_token(data, ca, &server_password)?;
    }
    link(Path::new(DERIVED_AGENT_TOKEN), &path)
}

fn write_derived_agent_token(data: &DataDir, ca: &str, server_password: &Secret) -> io::Result<()> {
    let token = Token::full(ca, AGENT_USER, derive_agent_password(server_password));
    write_token_file(&data.token().with_file_name(DERIVED_AGENT_TOKEN), &token)
}

fn write_token_file(path: &Path, token: &Token) -> io::Result<()> {
    files::write_private(path, format!("{}\n", token.text().expose()).as_bytes())
}

/// Removes the agent token file, so that the next start publishes its configured agent token, if
/// any.
pub fn forget_agent_token(data: &DataDir) -> io::Result<()> {
    remove_file(&data.agent_token())
}

/// Writes the remaining user-facing files, at each start and whenever certificates are replaced.
/// `ca_bundle` holds the trusted server CAs.
pub fn write(
    config: &ServerConfig,
    data: &DataDir,
    ca_bundle: &str,
    leaves: &LeafCertificates,
) -> io::Result<()> {
    link(Path::new("token"), &data.path().join("server/node-token"))?;
    files::write_private(&data.tree().ca_bundle_path(), ca_bundle.as_bytes())?;
    files::create_private_directory(&data.credentials())?;
    files::write_private(
        &data.credentials().join("etcdctl.env"),
        etcdctl_env(config, data).as_bytes(),
    )?;
    fs::create_private_dir(fs::parent(&config.bundle_path))?;
    files::write(
        &config.bundle_path,
        kubeconfig(config, ca_bundle, leaves).as_bytes(),
        config.bundle_mode,
    )
}

/// Returns the content of `etcdctl.env`, which configures etcdctl when sourced.
fn etcdctl_env(config: &ServerConfig, data: &DataDir) -> String {
    let tree = data.tree();
    let (certificate, key) = tree.admin_paths();
    let endpoint = config.listen(CLIENT_PORT).first().map_or_default(ToString::to_string);
    let quoted = |path: &Path| {
        let text = path.to_string_lossy().into_owned();
        shell_words::quote(&text).into_owned()
    };
    format!(
        "export ETCDCTL_API=3\nexport ETCDCTL_ENDPOINTS=https://{endpoint}\n\
         export ETCDCTL_CACERT={}\nexport ETCDCTL_CERT={}\nexport ETCDCTL_KEY={}\n",
        quoted(&tree.ca_bundle_path()),
        quoted(&certificate),
        quoted(&key)
    )
}

/// Returns the kubeconfig as JSON, which is also valid YAML.
fn kubeconfig(config: &ServerConfig, ca: &str, leaves: &LeafCertificates) -> String {
    let data = |pem: &str| STANDARD.encode(pem);
    let endpoints: Vec<String> = vec![config.url(CLIENT_PORT)];
    let document = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{
            "name": "default",
            "cluster": {
                "server": config.supervisor_url(),
                "certificate-authority-data": data(ca),
            },
        }],
        "users": [{
            "name": "default",
            "user": {
                "client-certificate-data": data(&leaves.admin.certificate),
                "client-key-data": data(leaves.admin.key.expose()),
            },
        }],
        "contexts": [{ "name": "default", "context": { "cluster": "default", "user": "default" } }],
        "current-context": "default",
        "preferences": {},
        "extensions": [{ "name": "etcd", "extension": { "endpoints": endpoints } }],
    });
    format!("{document:#}\n")
}

/// Creates a symbolic link to `target`, replacing any existing file.
fn link(target: &Path, link_path: &Path) -> io::Result<()> {
    if std::fs::read_link(link_path).is_ok_and(|current_target| current_target == target) {
        return Ok(());
    }
    remove_file(link_path)?;
    symlink(target, link_path)
}
