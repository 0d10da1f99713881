//! Upgrades of K3s, from a file, a release or a channel.

use std::path::Path;

use async_trait::async_trait;
use k3sup_rs_cluster::rolling::skew;
use k3sup_rs_cluster::rolling::skew::{SkewDatastore, Version};
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Inventory, has_extra};
use k3sup_rs_k3s::{PinnedK3s, pinned_k3s, resolve_k3s_channel};
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::{CommandSpec, HostErrorKind};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::k3s_versions;
use k3sup_rs_template::{Engine, TemplateError, Var};
use serde_json::Value as Json;

use super::K3s;
use crate::Context;
use crate::client::{ClientResult, HostClient};
use crate::distribution::upgrade::{Upgrade, UpgradeTarget};
use crate::failures::bad_input;
use crate::membership::refused;
use crate::preflight::{WarningSink, read_only_job};
use crate::upgrade::FollowUp;

const VERSION_TIMEOUT_MS: u64 = 60_000;

/// The K3s release channels, other than the per-minor ones such as `v1.36`.
const CHANNELS: [&str; 3] = ["stable", "latest", "testing"];

/// The advice for a path in `--to` that is not a K3s binary.
const PASS_A_RELEASE: &str =
    "nothing was changed; pass the file `k3s` of a release, or its version";

#[async_trait(?Send)]
impl Upgrade for K3s {
    async fn resolve_target(
        &self,
        context: &Context,
        inventory: &mut Inventory,
        to: Option<&str>,
    ) -> Result<UpgradeTarget, Failure> {
        let sources = ["k3s_version", "k3s_binary", "k3s_bin_dir"];
        let is_pinned =
            sources.iter().any(|name| !matches!(eval_server_var(inventory, name), Ok(Json::Null)));
        if to.is_some() && has_stale_airgap_images(inventory) {
            context.warning(
                "warning: the inventory's air-gap images may not match the K3s that this command \
                 installs; to copy the matching images too, add `-e k3s_airgap_images=FILE`",
            );
        }
        let version = select_release(inventory, to).await?;
        Ok(UpgradeTarget {
            kubernetes: version.clone(),
            version,
            follow_up: is_pinned.then_some(FollowUp::UpdateInventory),
        })
    }

    async fn installed_release(
        &self,
        client: &mut HostClient<'_>,
        layout: &Layout,
    ) -> ClientResult<Option<String>> {
        let argv = vec![layout.binary.clone(), "--version".to_owned()];
        let command =
            CommandSpec { argv, timeout_ms: VERSION_TIMEOUT_MS, ..CommandSpec::default() };
        match client.command_output(command).await {
            Err(error) if error.kind() == Some(&HostErrorKind::NotFound) => Ok(None),
            output => Ok(k3sup_rs_core::version::k3s_binary_version(&output?)),
        }
    }

    fn release_after_restore(
        &self,
        inventory: &Inventory,
        installed: Option<&str>,
    ) -> Option<String> {
        let lookup =
            |name: &str| eval_server_var(inventory, name).map_err(|error| error.to_string());
        match pinned_k3s(lookup, std::env::consts::ARCH).ok()? {
            PinnedK3s::File(version) => version,
            PinnedK3s::Release(version) => Some(version),
            PinnedK3s::Nothing => installed.map(str::to_owned),
        }
    }

    fn datastore(&self, inventory: &Inventory) -> SkewDatastore {
        if matches!(eval_server_var(inventory, "datastore_endpoint"), Ok(Json::Null)) {
            SkewDatastore::Etcd
        } else {
            SkewDatastore::Other
        }
    }

    async fn check_joining_version(
        &self,
        context: &Context,
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<(), Failure> {
        let job = read_only_job(inventory, None, connector);
        let (store, nodes) = k3s_versions(job, &mut WarningSink(context)).await?;
        skew::check_version_skew(store, &nodes)
            .map_err(|finding| refused(&finding).hint("nothing was changed"))
    }
}

/// Returns whether the inventory has air-gap images that the command line does not replace.
fn has_stale_airgap_images(inventory: &Inventory) -> bool {
    if ["k3s_airgap_images", "k3s_bin_dir"].iter().any(|name| has_extra(inventory, name)) {
        return false;
    }
    let has_archive = |directory: &str| {
        let mut files = std::fs::read_dir(directory).into_iter().flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().starts_with("k3s-airgap-images"))
    };
    let value = |name| eval_server_var(inventory, name).unwrap_or_default();
    !value("k3s_airgap_images").is_null() || value("k3s_bin_dir").as_str().is_some_and(has_archive)
}

/// Evaluates the variable `name` for the first server. Extra variables take precedence.
fn eval_server_var(inventory: &Inventory, name: &str) -> Result<Json, TemplateError> {
    if let Some(Var::Plain(value)) = inventory.extra.get(name) {
        return Ok(value.clone());
    }
    let Some(host) = inventory.servers().next() else { return Ok(Json::Null) };
    let template = Json::from(format!("{{{{ {name} | default(none) }}}}"));
    let evaluated = Engine::new().evaluate(&template, &host.vars);
    evaluated.map(|evaluated| evaluated.value)
}

/// Selects K3s from a file, a version, a channel or the inventory, and returns its version if
/// known.
async fn select_release(
    inventory: &mut Inventory,
    to: Option<&str>,
) -> Result<Option<String>, Failure> {
    let Some(to) = to else { return resolve_inventory_version(inventory).await };
    if Path::new(to).is_file() {
        let path =
            std::fs::canonicalize(to).map_err(|error| bad_input(format!("{to}: {error}")))?;
        let path =
            path.to_str().ok_or_else(|| bad_input(format!("{to}: the path is not UTF-8")))?;
        for variable in ["k3s_version", "k3s_channel", "k3s_bin_dir", "k3s_download"] {
            inventory.set_extra(variable, Json::Null);
        }
        inventory.set_extra("k3s_binary", path);
        let bytes = std::fs::read(path).map_err(|error| bad_input(format!("{to}: {error}")))?;
        if !bytes.starts_with(b"\x7fELF") && !bytes.starts_with(b"#!") {
            return Err(bad_input(format!("{to} is not a program")).hint(PASS_A_RELEASE));
        }
        return Ok(k3sup_rs_core::version::k3s_binary_version(&bytes));
    }
    let minor = to.strip_prefix('v').and_then(|rest| rest.split_once('.'));
    let is_minor = minor
        .is_some_and(|(major, minor)| major.parse::<u32>().is_ok() && minor.parse::<u32>().is_ok());
    let is_channel = is_minor || CHANNELS.contains(&to);
    if Version::parse(to).is_none() && !is_channel {
        if Path::new(to).is_dir() {
            return Err(bad_input(format!("{to} is a directory, but K3s is a single program"))
                .hint(PASS_A_RELEASE));
        }
        return Err(bad_input(format!("{to} is neither a file nor a version of K3s")).hint(
            "a version looks like v1.36.3+k3s1; a channel is `stable`, `latest` or a \
                 minor version such as `v1.36`",
        ));
    }
    for variable in ["k3s_binary", "k3s_channel"] {
        inventory.set_extra(variable, Json::Null);
    }
    if is_channel {
        for variable in ["k3s_bin_dir", "k3s_version"] {
            inventory.set_extra(variable, Json::Null);
        }
        inventory.set_extra("k3s_channel", to);
        return resolve_inventory_version(inventory).await;
    }
    inventory.set_extra("k3s_version", to);
    Ok(Some(to.to_owned()))
}

/// Returns the version that the inventory specifies, or else the newest of its channel, which is
/// then pinned for all nodes.
async fn resolve_inventory_version(inventory: &mut Inventory) -> Result<Option<String>, Failure> {
    let lookup = |name: &str| match name {
        // The control node resolves the channel, regardless of who downloads.
        "k3s_download" => Ok(Json::Null),
        _ => eval_server_var(inventory, name).map_err(|error| error.to_string()),
    };
    // The hosts' architecture is not known yet; the binary for it has the same version.
    match pinned_k3s(lookup, std::env::consts::ARCH) {
        Ok(PinnedK3s::File(version)) => return Ok(version),
        Ok(PinnedK3s::Release(version)) => return Ok(Some(version)),
        Ok(PinnedK3s::Nothing) => {}
        Err(_) => return Ok(None),
    }
    let version = resolve_k3s_channel(lookup).await?;
    inventory.set_extra("k3s_channel", Json::Null);
    inventory.set_extra("k3s_version", version.as_str());
    Ok(Some(version))
}
