//! Reads a node's configuration files with the node's own parser, before they are written.

use std::path::Path;

use k3sup_rs_core::yaml::{self, SourceDiagnostic};
use k3sup_rs_node::node::config::{AgentConfig, ConfigValues, NodeCommand, ServerConfig, file};
use k3sup_rs_protocol::layout::Role;

/// The settings that `up` always writes, and what to do instead of giving them in `config`.
const MANAGED: [(&str, &str); 4] = [
    ("data-dir", "mount the file system on /var/lib/k3sup, or make that path a symbolic link"),
    ("node-name", "a node has the name of its host in the inventory"),
    ("token-file", "set the variable `token`"),
    ("kubernetes-dir", "set `kubernetes_version` or `kubernetes_bin_dir`"),
];

/// Reports `errors`. The user has written a managed setting only once, so it is no duplicate to them.
fn explain(errors: &[SourceDiagnostic]) -> String {
    let report = yaml::report(errors);
    match MANAGED.iter().find(|(key, _)| report.contains(&format!("duplicate key `{key}`"))) {
        Some((key, advice)) => format!("`up` manages `{key}`, so `config` cannot set it: {advice}"),
        None => report,
    }
}

/// Checks `config.yaml` and its drop-ins, given as path and content.
pub(crate) fn check(role: Role, files: &[(&str, &str)]) -> Result<(), String> {
    let command = if role == Role::Agent { NodeCommand::Agent } else { NodeCommand::Server };
    let mut values = file::parse(files, command).map_err(|errors| explain(&errors))?;
    // These files are on the host, and the node would read them here.
    for flag in ["token-file", "agent-token-file"] {
        values.set(flag, Vec::new());
    }
    // The host supplies these values if the files do not.
    let values = values.with_fallback(ConfigValues::from_command_line([
        ("node-name", vec!["localhost"]),
        ("node-ip", vec!["127.0.0.1"]),
        ("server", vec!["https://localhost"]),
    ]));
    if role == Role::Agent {
        return AgentConfig::from_values(&values, true)
            .map(drop)
            .map_err(|error| error.to_string());
    }
    let server =
        ServerConfig::from_values(&values, Path::new("/")).map_err(|error| error.to_string())?;
    if let Some(name) = server.tls_san.iter().find(|name| !name.is_ascii()) {
        return Err(format!(
            "`tls-san`: a certificate cannot hold {name:?}; write the name in Punycode"
        ));
    }
    let (bind, node) = (server.bind_address, server.node.ip());
    if !bind.is_unspecified() && bind != node {
        return Err(format!(
            "the server would listen on {bind} only (`bind-address`), but other nodes connect to \
             {node} (`node_ip`); make them equal, or remove one"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_up_manages_is_not_called_a_duplicate() {
        let error = |text| check(Role::Server, &[("config.yaml", text)]).unwrap_err();
        assert!(error("data-dir: /a\ndata-dir: /b\n").contains("`up` manages `data-dir`"));
        assert!(error("debug: true\ndebug: true\n").contains("duplicate key `debug`"));
    }
}
