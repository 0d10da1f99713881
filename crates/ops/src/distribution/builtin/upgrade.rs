//! Upgrades of the built-in node, which is a build of this program.

use async_trait::async_trait;
use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::rolling::skew::{SkewDatastore, Version};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::reach::InventoryConnector;

use super::Builtin;
use crate::Context;
use crate::distribution::upgrade::{Upgrade, UpgradeTarget};
use crate::upgrade::FollowUp;

#[async_trait(?Send)]
impl Upgrade for Builtin {
    async fn resolve_target(
        &self,
        _context: &Context,
        inventory: &mut Inventory,
        to: Option<&str>,
    ) -> Result<UpgradeTarget, Failure> {
        let own_version = k3sup_rs_core::version::current_version();
        let version = match to {
            Some(binary) => select_binary(inventory, binary)?,
            None => own_version.to_owned(),
        };
        let follow_up = (version != own_version)
            .then(|| FollowUp::UpdateControlNode { version: version.clone() });
        Ok(UpgradeTarget { version: Some(version), follow_up })
    }

    fn datastore(&self, _inventory: &Inventory) -> SkewDatastore {
        SkewDatastore::Own
    }

    async fn check_joining_version(
        &self,
        _context: &Context,
        _inventory: &Inventory,
        _connector: &InventoryConnector,
    ) -> Result<(), Failure> {
        Ok(())
    }
}

/// Makes the playbook install the build at the path `to`, and returns its version.
fn select_binary(inventory: &mut Inventory, to: &str) -> Result<String, Failure> {
    let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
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
