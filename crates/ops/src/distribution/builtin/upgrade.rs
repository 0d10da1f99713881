//! Upgrades of the built-in node, which is a build of this program, and of its Kubernetes.

use std::path::Path;

use async_trait::async_trait;
use k3sup_rs_builtin::current_release_path;
use k3sup_rs_cluster::rolling::skew::{SkewDatastore, Version};
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_distribution::release::{ReleaseDownloader, program_version};
use k3sup_rs_inventory::{Inventory, NodeSettings, has_extra};
use k3sup_rs_protocol::layout::Layout;

use super::Builtin;
use crate::client::{ClientResult, HostClient};
use crate::distribution::upgrade::{Upgrade, UpgradeTarget};
use crate::failures::bad_input;
use crate::upgrade::FollowUp;
use crate::{Context, kubernetes};

#[async_trait(?Send)]
impl Upgrade for Builtin {
    async fn resolve_target(
        &self,
        _context: &Context,
        inventory: &mut Inventory,
        to: Option<&str>,
    ) -> Result<UpgradeTarget, Failure> {
        let own_version = k3sup_rs_core::version::current_version();
        let mut kubernetes = kubernetes::version(inventory);
        if let Some(to) = to.filter(|to| kubernetes.is_some() && !Path::new(to).is_file()) {
            let release = select_kubernetes(inventory, to).await?;
            let follow_up =
                (kubernetes.as_ref() != Some(&release)).then_some(FollowUp::UpdateInventory);
            kubernetes = Some(release);
            return Ok(UpgradeTarget {
                version: Some(own_version.to_owned()),
                kubernetes,
                follow_up,
            });
        }
        let version = match to {
            Some(binary) => select_binary(inventory, binary)?,
            None => own_version.to_owned(),
        };
        let follow_up = (version != own_version)
            .then(|| FollowUp::UpdateControlNode { version: version.clone() });
        Ok(UpgradeTarget { version: Some(version), kubernetes, follow_up })
    }

    async fn installed_release(
        &self,
        client: &mut HostClient<'_>,
        layout: &Layout,
    ) -> ClientResult<Option<String>> {
        let target = client.read_link(current_release_path(layout)).await?;
        Ok(target.filter(|name| Version::parse(name).is_some()))
    }

    fn release_after_restore(
        &self,
        inventory: &Inventory,
        installed: Option<&str>,
    ) -> Option<String> {
        // The inventory may lag behind an upgrade.
        let kept = installed.filter(|_| !has_extra(inventory, "kubernetes_version"));
        kept.map(str::to_owned).or_else(|| kubernetes::version(inventory))
    }

    fn datastore(&self, _inventory: &Inventory) -> SkewDatastore {
        SkewDatastore::Own
    }
}

/// Makes the playbook install the Kubernetes release `to`, a version, a minor version or a directory,
/// and returns its version.
async fn select_kubernetes(inventory: &mut Inventory, to: &str) -> Result<String, Failure> {
    let is_name = to.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
    let version = if Path::new(to).is_dir() {
        let dir = std::fs::canonicalize(to).map_err(|error| bad_input(format!("{to}: {error}")))?;
        inventory.set_extra("kubernetes_bin_dir", dir.to_string_lossy());
        let api_server = dir.join("kube-apiserver");
        if !api_server.exists() {
            return Err(bad_input(format!("{to} has no file kube-apiserver"))
                .hint("pass the directory that holds the programs themselves, often named `bin`"));
        }
        program_version(&api_server).ok_or_else(|| {
            bad_input(format!("{to} has no kube-apiserver that runs on this machine"))
                .hint("name the version instead: `--to VERSION -e kubernetes_bin_dir=DIRECTORY`")
        })?
    } else if is_name && Version::parse(to).is_some() {
        format!("v{}", to.trim_start_matches('v'))
    } else if is_name && Version::parse(&format!("{to}.0")).is_some() {
        inventory.set_extra("kubernetes_bin_dir", serde_json::Value::Null);
        newest_release(inventory, to.trim_start_matches('v')).await?
    } else {
        return Err(bad_input(format!(
            "{to} is not a file, a directory or a version such as v1.34.3"
        )));
    };
    inventory.set_extra("kubernetes_version", version.as_str());
    if let Some(other) = local_version(inventory).filter(|it| *it != version) {
        return Err(bad_input(format!(
            "`kubernetes_bin_dir` has the programs of {other}, not {version}"
        ))
        .hint(format!("pass the directory that has {version} to --to"))
        .hint("to download the programs instead, add `-e '{kubernetes_bin_dir: null}'`"));
    }
    Ok(version)
}

/// Returns the newest patch release of `minor`, such as `1.34`.
async fn newest_release(inventory: &Inventory, minor: &str) -> Result<String, Failure> {
    let site = kubernetes::server_settings(inventory)
        .map_or_default(NodeSettings::kubernetes_artifact_url);
    let url = format!("{}/stable-{minor}.txt", site.trim_end_matches('/'));
    let version = async { ReleaseDownloader::new("kubernetes")?.read_version(&url).await };
    version.await.map_err(|error| {
        let message = format!("cannot find the newest Kubernetes {minor}: {}", chain(&error));
        Failure::new(ExitCode::Error, message)
    })
}

/// Returns the version in the first server's `kubernetes_bin_dir`, if its programs run on this machine.
fn local_version(inventory: &Inventory) -> Option<String> {
    let mut vars = inventory.servers().next()?.vars.clone();
    vars.push(inventory.extra.clone());
    let dir = NodeSettings::of(&vars).kubernetes_bin_dir().as_str()?.to_owned();
    Path::new(&dir)
        .is_absolute()
        .then(|| program_version(&Path::new(&dir).join("kube-apiserver")))?
}

/// Makes the playbook install the build at the path `to`, and returns its version.
fn select_binary(inventory: &mut Inventory, to: &str) -> Result<String, Failure> {
    let path = match std::fs::canonicalize(to) {
        Ok(path) => path,
        Err(_) if Version::parse(to).is_some() => {
            return Err(bad_input(format!(
                "cannot download version {to}: the built-in node can only be upgraded \
                     from a local binary"
            ))
            .hint("specify the binary: `--to ./k3sup-rs`"));
        }
        Err(error) => return Err(bad_input(format!("{to}: {error}"))),
    };
    let version = k3sup_rs_core::version::file_version(&path)
        .map_err(|error| bad_input(format!("{to}: {error}")))?
        .ok_or_else(|| bad_input(format!("{to} is not a k3sup-rs binary")))?;
    let path = path.to_str().ok_or_else(|| bad_input(format!("{to}: the path is not UTF-8")))?;
    inventory.set_extra("upgrade_to", path);
    Ok(version)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_inventory::InventoryRequest;

    use super::*;

    #[test]
    fn only_the_command_line_changes_the_version_in_a_restore() {
        let name = "inventory.yaml".to_owned();
        let text = "servers: {hosts: {server1: }, vars: {kubernetes_version: v1.33.4}}";
        // The loader adds the missing `v`.
        for (arguments, expected) in
            [(&[][..], "v1.34.3"), (&["kubernetes_version=1.33.5"], "v1.33.5")]
        {
            let (sources, texts) = (vec![name.clone()], [(name.clone(), text.to_owned())].into());
            let request = InventoryRequest { sources, texts, ..InventoryRequest::default() };
            let inventory = Inventory::read_with_arguments(request, arguments).unwrap();
            let release = Builtin.release_after_restore(&inventory, Some("v1.34.3"));
            assert_eq!(release.as_deref(), Some(expected));
        }
    }
}
