//! Tells the user how to use the client bundle.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::cluster_state;

/// Returns the commands to suggest once the cluster `name` is up. `inventory` is the text that
/// follows `-i`.
pub(super) fn usage_hint(inventory: &str, name: &str) -> Result<String, Failure> {
    let env = cluster_state::directory(name)?.join("etcdctl.env");
    let env = env.to_string_lossy();
    let env = shell_words::quote(&env);
    Ok(format!(
        "To inspect the cluster and use its store:\n  k3sup-rs status -i {inventory}\n  \
             k3sup-rs nodes -i {inventory}\n  . {env}\n  k3sup-rs etcdctl member list"
    ))
}
