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
    let env = cluster_state::directory(name)?.join("etcdctl.env");
    let env = env.to_string_lossy();
    let inventory = inventory_file.to_string_lossy();
    let (env, inventory) = (shell_words::quote(&env), shell_words::quote(&inventory));
    Ok(format!(
        "To inspect the cluster and use its store:\n  k3sup-rs status -i {inventory}\n  \
             k3sup-rs nodes -i {inventory}\n  . {env} && etcdctl member list"
    ))
}
