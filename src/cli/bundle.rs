//! Tells the user how to use the client bundle.

use std::path::Path;

use k3sup_rs_core::error::Failure;

#[doc(hidden)]
pub use crate::compat::cli_bundle::*;
#[doc(hidden)]
pub use crate::ops::bundle::{fetch, refresh};
use crate::ops::cluster_state;

/// Returns the commands to suggest once the cluster `name` is up.
pub fn usage_hint(inventory_file: &Path, name: &str) -> Result<String, Failure> {
    usage_hint_for(&shell_words::quote(&inventory_file.to_string_lossy()), name)
}

/// Like [`usage_hint`], where `inventory` is the text that follows `-i`.
pub(super) fn usage_hint_for(inventory: &str, name: &str) -> Result<String, Failure> {
    let env = cluster_state::directory(name)?.join("etcdctl.env");
    let env = env.to_string_lossy();
    let env = shell_words::quote(&env);
    Ok(format!(
        "To inspect the cluster and use its store:\n  k3sup-rs status -i {inventory}\n  \
             k3sup-rs nodes -i {inventory}\n  . {env}\n  k3sup-rs etcdctl member list"
    ))
}
