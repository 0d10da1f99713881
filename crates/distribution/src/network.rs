//! The addresses that the inventory gives a node, which matter on a host with several networks.

use std::net::IpAddr;

use k3sup_rs_template::{Engine, TemplateError, Var, Vars};
use serde_json::{Value as Json, json};

/// The variables of k3s-ansible from which `config` is derived.
const CONFIG_SOURCES: [&str; 4] =
    ["agent_config_yaml", "extra_agent_args", "extra_server_args", "server_config_yaml"];

/// A node's addresses according to its variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeNetwork {
    /// The node's address: `node-ip` in `config`, or else `node_ip`. Of the two addresses of a
    /// dual-stack node, this is the first, which other nodes use.
    pub node_ip: Option<String>,
    /// `bind-address` in `config`, unless it is a wildcard or a loopback address.
    pub bind_address: Option<String>,
}

impl NodeNetwork {
    /// Reads the addresses from a host's variables.
    ///
    /// # Errors
    /// Fails if a variable cannot be evaluated, for example because `vars` lacks a fact.
    pub fn configured(engine: &Engine, vars: &Vars) -> Result<Self, TemplateError> {
        // The `config` of a k3s-ansible inventory is empty while its sources cannot be evaluated.
        if let Some(Var::Template(Json::String(config))) = vars.get("config") {
            let is_source = |name: &&str| config.contains(*name) && vars.get(name).is_some();
            for name in CONFIG_SOURCES.into_iter().filter(is_source) {
                engine.evaluate(&json!(format!("{{{{ {name} }}}}")), vars)?;
            }
        }
        let setting = |key: &str| -> Result<Option<String>, TemplateError> {
            if may_have_setting(vars, key) {
                first_address(engine, vars, &format!("config.get('{key}')"))
            } else {
                Ok(None)
            }
        };
        let node_ip = match setting("node-ip")? {
            None if vars.get("node_ip").is_some() => first_address(engine, vars, "node_ip")?,
            address => address,
        };
        let is_reachable = |text: &String| {
            text.parse()
                .is_ok_and(|address: IpAddr| !address.is_unspecified() && !address.is_loopback())
        };
        Ok(Self { node_ip, bind_address: setting("bind-address")?.filter(is_reachable) })
    }

    /// Like [`Self::configured`], but falls back to `node_ip` if `config` cannot be evaluated.
    pub fn known(engine: &Engine, vars: &Vars) -> Self {
        Self::configured(engine, vars).unwrap_or_else(|_| Self {
            node_ip: first_address(engine, vars, "node_ip").unwrap_or_default(),
            bind_address: None,
        })
    }
}

fn first_address(
    engine: &Engine,
    vars: &Vars,
    expression: &str,
) -> Result<Option<String>, TemplateError> {
    let template = json!(format!("{{{{ {expression} | first_address }}}}"));
    let address = engine.evaluate(&template, vars)?.value;
    Ok(address.as_str().filter(|text| !text.is_empty()).map(str::to_owned))
}

/// Returns whether the host's `config` can contain `key`, without evaluating it: other settings may
/// use variables that are not known yet. A load balancer runs no node, so it ignores `config`.
fn may_have_setting(vars: &Vars, key: &str) -> bool {
    if let Some(Var::Plain(Json::Array(groups))) = vars.get("group_names")
        && groups.iter().any(|group| group == "loadbalancers")
    {
        return false;
    }
    match vars.get("config") {
        Some(Var::Template(value) | Var::Plain(value) | Var::Sensitive { value, .. }) => {
            value.is_string() || value.get(key).is_some()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(values: &Json) -> Result<NodeNetwork, TemplateError> {
        let mut vars = Vars::new();
        for (name, value) in values.as_object().unwrap() {
            let var = if name == "group_names" { Var::Plain } else { Var::Template };
            vars.set(name, var(value.clone()));
        }
        NodeNetwork::configured(&Engine::new(), &vars)
    }

    #[test]
    fn every_spelling_of_the_node_address_is_understood() {
        for values in [
            json!({ "node_ip": "10.0.0.1" }),
            json!({ "node_ip": "10.0.0.1,fd00::1" }),
            json!({ "node_ip": ["10.0.0.1", "fd00::1"] }),
            json!({ "node_ip": "192.0.2.1", "config": { "node-ip": ["10.0.0.1,fd00::1"] } }),
            json!({ "config": "{{ '--node-ip 10.0.0.1' | k3s_settings }}" }),
            json!({ "node_ip": "10.0.0.1", "config": { "node-label": "{{ unknown }}" } }),
            json!({ "node_ip": "10.0.0.1", "config": { "bind-address": "0.0.0.0" } }),
            json!({ "node_ip": "10.0.0.1", "config": { "node-ip": "10.0.0.2" }, "group_names": ["loadbalancers"] }),
        ] {
            let expected = NodeNetwork { node_ip: Some("10.0.0.1".to_owned()), bind_address: None };
            assert_eq!(network(&values).unwrap(), expected, "{values}");
        }
        assert_eq!(network(&json!({})).unwrap(), NodeNetwork::default());
        assert!(network(&json!({ "node_ip": "{{ ansible_eth1.ipv4.address }}" })).is_err());
    }
}
