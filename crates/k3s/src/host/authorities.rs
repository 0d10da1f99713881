//! New CAs for K3s, made on the server: their keys never leave the cluster.

use std::fs;
use std::path::Path;

use k3sup_rs_executor::files::rename;
use k3sup_rs_core::pki::successor::successor;
use k3sup_rs_core::pki::{KeyPairPem, files};
use k3sup_rs_cluster::protocol::HostError;
use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_core::secret::Secret;

/// K3s's CAs, as their files below `server/tls` begin.
const KINDS: [&str; 5] = ["server", "client", "request-header", "etcd/peer", "etcd/server"];

/// Makes [`k3sup_rs_cluster::protocol::Change::MakeK3sAuthorities`]. Blocks.
pub fn make(data_dir: &str, path: &str) -> HostResult<()> {
    let present = Path::new(data_dir).join("server/tls");
    let read = |name: &str| {
        let path = present.join(name);
        fs::read_to_string(&path).map_err(|error| HostError::io("read", path.display(), &error))
    };
    // Older releases of K3s want this key beside the CAs, also when it stays.
    let mut made = vec![("service.key".to_owned(), Secret::new(read("service.key")?))];
    for kind in KINDS {
        let (certificate, key) = (format!("{kind}-ca.crt"), format!("{kind}-ca.key"));
        let old = KeyPairPem { certificate: read(&certificate)?, key: Secret::new(read(&key)?) };
        let refused = |why: String| {
            HostError::other(format!("{}: {why}", present.join(&certificate).display()))
                .hint("make the new CAs yourself, and name their directory with --path")
        };
        let new = successor(&kind.replace('/', "-"), &old)
            .map_err(|error| refused(error.to_string()))?
            .ok_or_else(|| refused("K3s did not make this CA".to_owned()))?;
        made.extend([(certificate, Secret::new(new.certificate)), (key, new.key)]);
    }
    let part = format!("{path}.part");
    let tls = Path::new(&part).join("tls");
    let failed = |error| HostError::io("write", &part, &error);
    files::private_directory(&tls.join("etcd")).map_err(failed)?;
    for (name, text) in made {
        files::write_private(&tls.join(name), text.expose().as_bytes()).map_err(failed)?;
    }
    rename(&part, path)
}
