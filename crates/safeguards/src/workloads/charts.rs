//! The entries of the variable `charts`.

use k3sup_rs_core::yaml;
use k3sup_rs_template::{Engine, Vars, sops};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Chart {
    pub(super) name: String,
    #[serde(rename = "chart")]
    pub(super) location: String,
    pub(super) repo: Option<String>,
    pub(super) version: Option<String>,
    namespace: Option<String>,
    pub(super) values: Option<Map<String, Json>>,
    pub(super) bootstrap: Option<bool>,
    pub(super) failure_policy: Option<String>,
    pub(super) adopt: Option<bool>,
    pub(super) install_once: Option<bool>,
}

impl Chart {
    /// Evaluates the variable. Also returns whether it holds a secret.
    pub(super) fn list(engine: &Engine, vars: &Vars) -> Result<(Vec<Self>, bool), String> {
        let (mut charts, is_secret) = super::variables::list::<Self>(engine, vars, "charts")?;
        for chart in &mut charts {
            // The metadata at the top of the values makes no operator decrypt them.
            let mut values = chart.values.iter().flatten().filter(|(key, _)| *key != "sops");
            if values.any(|(_, value)| sops::has_stray_value(&value.to_string())) {
                return Err(format!(
                    "`charts`: the values of {} are SOPS ciphertext; read their file with the lookup `community.sops.sops`",
                    chart.name
                ));
            }
            // Helm takes a registry only as a part of the chart's URL.
            if let Some(registry) = chart.repo.take_if(|repo| repo.starts_with("oci://")) {
                chart.location = format!("{}/{}", registry.trim_end_matches('/'), chart.location);
            }
        }
        Ok((charts, is_secret))
    }

    pub(super) fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("kube-system")
    }
}

/// Returns the object for which K3s's Helm controller installs `chart`.
pub(super) fn helm_chart(chart: &Chart) -> Result<Json, String> {
    let values =
        chart.values.clone().map(|values| yaml::to_text(&Json::Object(values))).transpose()?;
    let fields = [
        ("chart", json!(chart.location)),
        ("repo", json!(chart.repo)),
        ("version", json!(chart.version)),
        ("targetNamespace", json!(chart.namespace)),
        (
            "createNamespace",
            json!(chart.namespace.as_ref().filter(|name| *name != "kube-system").map(|_| true)),
        ),
        ("valuesContent", json!(values)),
        ("bootstrap", json!(chart.bootstrap)),
        // The controller's default uninstalls a release whose upgrade has failed.
        ("failurePolicy", json!(chart.failure_policy.as_deref().unwrap_or("abort"))),
    ];
    let spec: Map<String, Json> = fields
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
    Ok(json!({
        "apiVersion": "helm.cattle.io/v1",
        "kind": "HelmChart",
        "metadata": { "name": chart.name, "namespace": "kube-system" },
        "spec": spec,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_release_is_uninstalled_only_on_request() {
        for (given, expected) in [(None, "abort"), (Some("reinstall"), "reinstall")] {
            let entry = json!({ "name": "a", "chart": "b", "failure_policy": given });
            let object = helm_chart(&serde_json::from_value(entry).unwrap()).unwrap();
            assert_eq!(object["spec"]["failurePolicy"], expected);
        }
    }

    #[test]
    fn an_encrypted_file_is_not_used_as_values() {
        let value = format!("{}a]", sops::CIPHERTEXT_PREFIX);
        let values = json!({ "password": value, "sops": { "mac": value } });
        let mut vars = Vars::new();
        let charts = json!([{ "name": "a", "chart": "b", "values": values }]);
        vars.set("charts", k3sup_rs_template::Var::Plain(charts));
        let error = Chart::list(&Engine::new(), &vars).err().unwrap();
        assert!(error.contains("SOPS ciphertext"), "{error}");
    }
}
