//! Renders the result of `adopt`.

use k3sup_rs_k3s::adopted::AdoptedNode;
use k3sup_rs_ops::adopt::AdoptOutcome;

/// Returns a summary of the cluster, the omitted settings and the commands to run next. `unseen`
/// lists the nodes whose hosts could not be inspected.
pub(crate) fn summary(file: &str, outcome: &AdoptOutcome) -> String {
    let AdoptOutcome { cluster, adopted, token_file } = outcome;
    let count = |is_server: bool, noun: &str| {
        let count = cluster.nodes.iter().filter(|node| node.is_server == is_server).count();
        format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
    };
    let mut lines = vec![format!(
        "{file}: {} and {} of K3s {}",
        count(true, "server"),
        count(false, "agent"),
        versions(&cluster.nodes)
    )];
    lines.push(format!("the token is in {}", token_file.display()));
    lines.extend(cluster.unseen.iter().map(|(name, reason)| {
        format!(
            "not inspected: {name} ({reason}). Pass this host's address to `adopt`, or \
             correct the address in {file}"
        )
    }));
    if !adopted.secrets.is_empty() {
        let names: Vec<&str> = adopted.secrets.iter().map(String::as_str).collect();
        lines.push(format!(
            "secrets that stay on the hosts: {}. Before you add a server, set them in \
                 `config` with `-e @file`",
            names.join(", ")
        ));
    }
    let omitted = adopted.omitted_settings(&cluster.nodes);
    if !omitted.is_empty() {
        lines.push(
            "settings that stay on their hosts and are not in the inventory; a new node does not get them:"
                .to_owned(),
        );
        lines.extend(omitted.iter().map(|(name, nodes)| format!("  {name}: {}", nodes.join(", "))));
    }
    if cluster.external {
        lines.push(
            "the cluster's data is in an external datastore; before you add a server, set \
                 `datastore_endpoint` with `-e @file`"
                .to_owned(),
        );
    }
    let quoted = shell_words::quote(file);
    lines.push(format!(
        "\nNext:\n  k3sup-rs up -i {quoted} --check    # nothing to change\n  k3sup-rs status -i {quoted}"
    ));
    lines.join("\n")
}

fn versions(nodes: &[AdoptedNode]) -> String {
    let mut versions: Vec<&str> = nodes.iter().map(|node| node.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();
    versions.join(", ")
}
