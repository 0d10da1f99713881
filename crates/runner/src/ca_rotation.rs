//! Finds a CA rotation that was begun and not completed.

use k3sup_rs_cluster::checks::{Check, Finding, Severity};
use k3sup_rs_cluster::protocol::{Read, ReadResult};

use crate::Run;
use crate::hosts::host::HostRun;

/// The paths that exist only during a rotation: in the built-in node's three stages, and on K3s.
const MARKERS: [&str; 4] =
    ["server/tls/next", "server/tls/previous", "server/tls/last-stage", "server/k3sup-next-ca"];

impl Run<'_> {
    /// Returns `doctor`'s warning about an unfinished rotation.
    pub(crate) async fn unfinished_ca_rotation(&mut self) -> Option<Finding> {
        self.read_all(self.hosts.iter().map(|host| self.rotation_reads(host)).collect()).await;
        let has_marker = |host: &&HostRun| {
            let exists = |it| matches!(host.host_state.peek(&it), Some(ReadResult::Path(Some(_))));
            self.rotation_reads(host).into_iter().any(exists)
        };
        let servers: Vec<&str> = self.hosts.iter().filter(has_marker).map(HostRun::name).collect();
        (!servers.is_empty()).then(|| Finding {
            check: Check::Certificates,
            host: None,
            severity: Severity::Warning,
            value: "unfinished rotation".to_owned(),
            message: format!("a CA rotation is unfinished on {}", servers.join(", ")),
            why: "until it is complete, nodes may still use or trust the old CAs",
            action: Some("run `k3sup-rs certificate rotate-ca`".to_owned()),
            forceable: false,
            fixable: false,
        })
    }

    fn rotation_reads(&self, host: &HostRun) -> Vec<Read> {
        let location = self.cluster.locations.get(host.name()).filter(|_| host.is_server());
        let Some(location) = location else { return Vec::new() };
        let paths = MARKERS.map(|marker| format!("{}/{marker}", location.layout.data_dir));
        paths.map(|path| Read::Path { path, follow: false, hash: false }).into()
    }
}
