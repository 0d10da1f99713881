//! Reads a node's configuration files with the node's own parser, before they are written.

use std::path::Path;

use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::yaml;
use k3sup_rs_node::node::config::{AgentConfig, ConfigValues, NodeCommand, ServerConfig, file};

/// Checks `config.yaml` and its drop-ins, given as path and content.
pub(crate) fn check(role: Role, files: &[(&str, &str)]) -> Result<(), String> {
    let command = if role == Role::Agent { NodeCommand::Agent } else { NodeCommand::Server };
    let mut values = file::parse(files, command).map_err(|errors| yaml::report(&errors))?;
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
