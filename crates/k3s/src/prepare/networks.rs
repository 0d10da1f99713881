//! Refuses networks of pods and Services that exclude the addresses that the cluster has assigned.
//!
//! A rolling restart does not notice such a change. Only the controller manager that holds the
//! lease fails, and it takes K3s with it, so every server looks healthy until the last one has
//! restarted.

use std::net::IpAddr;

use ipnet::IpNet;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::{RunHost, RunState};
use k3sup_rs_protocol::{ApiAnswer, ApiQuery, Read, ReadResult};
use k3sup_rs_template::Var;
use serde_json::Value as Json;

/// The maximum size of K3s's configuration file.
const CONFIG_BYTES_MAX: u64 = 1024 * 1024;

/// A setting of K3s, and the objects that have an address from it.
struct Network {
    key: &'static str,
    default: &'static str,
    objects: &'static str,
    address: &'static str,
}

const NETWORKS: [Network; 2] = [
    Network {
        key: "cluster-cidr",
        default: "10.42.0.0/16",
        objects: "/api/v1/nodes",
        address: "/spec/podCIDR",
    },
    Network {
        key: "service-cidr",
        default: "10.43.0.0/16",
        objects: "/api/v1/services",
        address: "/spec/clusterIP",
    },
];

/// A server's setting that differs from the inventory.
struct Difference {
    server: String,
    wanted: Vec<IpNet>,
    /// The file that has the setting, if the inventory has lost it rather than never had it.
    origin: Option<Read>,
    objects: Read,
}

/// Asks the API only if a setting changes. Its objects decide, so a mistake can be taken back.
pub(crate) async fn check_unchanged(run: &mut dyn RunState) -> Result<(), Failure> {
    for network in &NETWORKS {
        let differences: Vec<Option<Difference>> =
            run.hosts().into_iter().map(|host| network.difference(run, host)).collect();
        if differences.iter().all(Option::is_none) {
            continue;
        }
        let reads = |it: &Difference| it.origin.iter().chain([&it.objects]).cloned().collect();
        run.read_hosts(
            differences.iter().map(|it| it.as_ref().map_or_else(Vec::new, reads)).collect(),
        )
        .await;
        if let Some(failure) = differences.iter().flatten().find_map(|it| network.refusal(run, it))
        {
            return Err(failure);
        }
    }
    Ok(())
}

impl Network {
    fn difference(&self, run: &dyn RunState, host: RunHost<'_>) -> Option<Difference> {
        let node = host.k3s.filter(|node| node.is_server && !host.is_read_only)?;
        let installed = host.facts?.k3s.iter().find(|installed| installed.is_server)?;
        let (Var::Plain(config) | Var::Template(config) | Var::Sensitive { value: config, .. }) =
            run.prepared_var(host.name, "k3s_config")?
        else {
            return None;
        };
        let given = config.get(self.key).or_else(|| config.get(format!("{}+", self.key)));
        // An adopted node keeps the settings that the inventory lacks.
        if given.is_none() && !installed.is_own {
            return None;
        }
        let wanted = self.parse(given.unwrap_or(&Json::Null));
        let current = self.parse(&Json::from(installed.settings.get(self.key).cloned()));
        let origin =
            Read::File { path: installed.config_file.clone(), bytes_max: CONFIG_BYTES_MAX };
        (wanted != current).then(|| Difference {
            server: host.name.to_owned(),
            wanted,
            origin: given.is_none().then_some(origin),
            objects: Read::Kubernetes {
                api: node.api(),
                query: ApiQuery::Get(self.objects.to_owned()),
            },
        })
    }

    /// Parses a setting: a text or a list of texts, each with networks that commas separate.
    fn parse(&self, value: &Json) -> Vec<IpNet> {
        let texts = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let networks = texts.iter().filter_map(Json::as_str).flat_map(|text| text.split(','));
        let networks: Vec<IpNet> = networks.filter_map(|it| it.trim().parse().ok()).collect();
        if networks.is_empty() { Vec::from_iter(self.default.parse()) } else { networks }
    }

    fn refusal(&self, run: &dyn RunState, difference: &Difference) -> Option<Failure> {
        let (key, observed) = (self.key, |read| run.observed(&difference.server, read));
        if let Some(origin) = &difference.origin {
            // Otherwise the setting is in a file of the user's, which stays.
            let ReadResult::File(Some(text)) = observed(origin)? else { return None };
            String::from_utf8_lossy(text).lines().find(|line| line.starts_with(key))?;
        }
        let ReadResult::Kubernetes(ApiAnswer::Response(Ok(body))) = observed(&difference.objects)?
        else {
            return None;
        };
        let objects: Json = serde_json::from_str(&body.0).ok()?;
        let (name, address) = self.excluded(&objects, &difference.wanted)?;
        let wanted: Vec<String> = difference.wanted.iter().map(IpNet::to_string).collect();
        let message = format!(
            "`{key}` cannot change to {}: the cluster has assigned {address} to {name}",
            wanted.join(",")
        );
        Some(Failure::new(ExitCode::BadInput, message).hint(format!(
            "keep the previous `{key}` in `config`; another network needs a new cluster. Nothing was \
             changed"
        )))
    }

    /// Returns the name and the address of an object that is outside all of `networks`.
    fn excluded<'a>(&self, list: &'a Json, networks: &[IpNet]) -> Option<(&'a str, &'a str)> {
        list.get("items")?.as_array()?.iter().find_map(|object| {
            let text = object.pointer(self.address)?.as_str()?;
            let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()?;
            let name = object.pointer("/metadata/name")?.as_str()?;
            (!networks.iter().any(|network| network.contains(&address))).then_some((name, text))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_network_may_grow_but_must_keep_the_assigned_addresses() {
        let [pods, services] = &NETWORKS;
        let object = |spec| json!({ "metadata": { "name": "a" }, "spec": spec });
        let list = json!({ "items": [
            object(json!({ "clusterIP": "None" })),
            object(json!({ "podCIDR": "10.42.1.0/24", "clusterIP": "10.43.0.1" })),
        ] });
        let excluded =
            |network: &Network, setting| network.excluded(&list, &network.parse(&setting));
        assert_eq!(excluded(pods, json!("10.99.0.0/16")), Some(("a", "10.42.1.0/24")));
        assert_eq!(excluded(services, json!(["10.99.0.0/16"])), Some(("a", "10.43.0.1")));
        for setting in [Json::Null, json!("10.40.0.0/14"), json!("fd00::/56, 10.42.0.0/16")] {
            assert_eq!(excluded(pods, setting), None);
        }
    }
}
