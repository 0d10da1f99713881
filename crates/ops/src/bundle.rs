//! Fetches the client bundle from a server: the certificates and endpoints for connecting to the
//! cluster's store.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;

use crate::client::HostClient;
use crate::{cluster_state, failures, server};

/// The name of each file in the bundle, and its source relative to a server's data directory. The
/// first source that exists is used.
const FILES: [(&str, &str); 4] = [
    ("ca.crt", "server/tls/server-ca-bundle.crt"),
    ("ca.crt", "server/tls/server-ca.crt"),
    ("client.crt", "server/tls/client-admin.crt"),
    ("client.key", "server/tls/client-admin.key"),
];

/// Fetches the bundle from a responding server, with the endpoints of all members.
pub async fn refresh(inventory: &Inventory, connector: &InventoryConnector) -> Result<(), Failure> {
    refresh_from(inventory, &mut server::find_active(inventory, connector).await?).await
}

/// Like [`refresh`], with a server that is connected already.
pub(crate) async fn refresh_from(
    inventory: &Inventory,
    server: &mut server::ActiveServer<'_>,
) -> Result<(), Failure> {
    let mut endpoints: Vec<String> =
        server.view.members.iter().flat_map(|member| member.client_urls.clone()).collect();
    // Only the servers themselves can use 127.0.0.1. Lab hosts also have loopback addresses, but
    // never this one.
    endpoints.retain(|url| !url.starts_with("https://127.0.0.1:"));
    let name = &inventory.cluster_name;
    fetch(name, server.session.as_mut(), &server.layout, &endpoints).await
}

/// Fetches the bundle of `cluster` from a server with `layout` and writes it with an `etcdctl.env` that names `endpoints`.
pub async fn fetch(
    cluster: &str,
    session: &mut dyn Session,
    layout: &Layout,
    endpoints: &[String],
) -> Result<(), Failure> {
    let failed = |failure| failures::prefixed("cannot fetch the client bundle", failure);
    let paths = FILES.map(|(_, source)| format!("{}/{source}", layout.data_dir));
    let responses = HostClient::borrowing(session).read_files(paths.into()).await;
    let responses = responses.map_err(|error| failed(error.into()))?;
    let dir = cluster_state::private_directory(cluster)?;
    let mut written: Vec<&str> = Vec::new();
    for (index, ((name, _), response)) in FILES.iter().zip(responses).enumerate() {
        if written.contains(name) {
            continue;
        }
        match response {
            Some(content) => {
                write(&dir.join(name), &content)?;
                written.push(name);
            }
            None if FILES.iter().skip(index + 1).any(|(other, _)| other == name) => {}
            None => {
                let message = format!("the server has no {name}");
                return Err(failed(Failure::new(ExitCode::Error, message)));
            }
        }
    }
    write(&dir.join("etcdctl.env"), environment(&dir, endpoints).as_bytes())
}

fn write(path: &Path, content: &[u8]) -> Result<(), Failure> {
    files::write_private(path, content).map_err(|error| cluster_state::io_failure(path, &error))
}

/// Returns the shell script `etcdctl.env`, which sets the environment variables of `etcdctl`.
fn environment(dir: &Path, endpoints: &[String]) -> String {
    let file = |name: &str| shell_words::quote(&dir.join(name).to_string_lossy()).into_owned();
    format!(
        "# Written by k3sup-rs. Use it as: . {}\nexport ETCDCTL_API=3\nexport ETCDCTL_ENDPOINTS={}\n\
         export ETCDCTL_CACERT={}\nexport ETCDCTL_CERT={}\nexport ETCDCTL_KEY={}\n",
        file("etcdctl.env"),
        // Quoted because the endpoints come from the servers and a shell sources the file.
        shell_words::quote(&endpoints.join(",")),
        file("ca.crt"),
        file("client.crt"),
        file("client.key"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_shell_quoted() {
        let endpoint = "https://a:2379$(echo ran)";
        let script =
            environment(Path::new("/bundle"), &[endpoint.to_owned()]) + "echo $ETCDCTL_ENDPOINTS";
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), endpoint);
    }
}
