//! Adapts a server's kubeconfig for remote use, and merges it into the user's kubeconfig. Performs
//! no I/O.

mod merging;

use serde_json::{Map, Value as Json, json};

pub use self::merging::{foreign_context, merge, parse, split_among};

/// The fields of a cluster or user that are copied from a server. They contain only inline data.
const INLINE_FIELDS: [&str; 6] = [
    "certificate-authority-data",
    "client-certificate-data",
    "client-key-data",
    "password",
    "token",
    "username",
];

/// Fields that make kubectl run a program, read a local file or contact another host. K3s never
/// writes them.
const REFUSED_FIELDS: [&str; 8] = [
    "auth-provider",
    "certificate-authority",
    "client-certificate",
    "client-key",
    "exec",
    "insecure-skip-tls-verify",
    "proxy-url",
    "tokenFile",
];

/// Adapts the kubeconfig that K3s writes on a server (`server: https://127.0.0.1:6443`; cluster,
/// user and context named `default`), using `server` as the address and `name` for the cluster,
/// user and context. Only inline certificates and credentials are copied.
///
/// # Errors
/// Fails if an entry is missing or a field is unsafe to use. The message names it.
pub fn adapt_for_remote_use(
    server_config: &Json,
    name: &str,
    server: &str,
) -> Result<Json, String> {
    let first_entry = |list: &str, key: &str| {
        let section =
            server_config.get(list).and_then(|list| list.get(0)).and_then(|entry| entry.get(key));
        let section = section.and_then(Json::as_object);
        inline_fields(
            section.ok_or_else(|| format!("the server's kubeconfig has no `{list}[0].{key}`"))?,
        )
    };
    let mut cluster = first_entry("clusters", "cluster")?;
    let user = first_entry("users", "user")?;
    cluster.insert("server".to_owned(), server.into());
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": name, "cluster": cluster }],
        "users": [{ "name": name, "user": user }],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
        "current-context": name,
        "preferences": {},
    }))
}

/// Returns the fields of a server's cluster or user entry that are safe to use on another machine.
fn inline_fields(entry: &Map<String, Json>) -> Result<Map<String, Json>, String> {
    if let Some(field) = REFUSED_FIELDS.iter().find(|field| entry.contains_key(**field)) {
        return Err(format!(
            "the server's kubeconfig has `{field}`, which K3s does not write and which is unsafe \
             to use on this machine; find out who changed the file, then restart K3s to rewrite it"
        ));
    }
    let inline = entry
        .iter()
        .filter(|(name, value)| INLINE_FIELDS.contains(&name.as_str()) && value.is_string());
    Ok(inline.map(|(name, value)| (name.clone(), value.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> Json {
        json!({
            "apiVersion": "v1",
            "clusters": [{ "name": "default", "cluster": {
                "certificate-authority-data": "Q0E=", "server": "https://127.0.0.1:6443" } }],
            "contexts": [{ "name": "default", "context": { "cluster": "default", "user": "default" } }],
            "current-context": "default",
            "kind": "Config",
            "users": [{ "name": "default", "user": { "client-key-data": "S0VZ" } }],
        })
    }

    #[test]
    fn server_kubeconfig_is_adapted_for_remote_use() {
        let adapted = adapt_for_remote_use(&own(), "prod", "https://lb:6443").unwrap();
        assert_eq!(adapted["clusters"][0]["cluster"]["server"], "https://lb:6443");
        assert_eq!(adapted["clusters"][0]["cluster"]["certificate-authority-data"], "Q0E=");
        assert_eq!(
            adapted["contexts"][0],
            json!({ "name": "prod", "context": { "cluster": "prod",
            "user": "prod" } })
        );
        assert_eq!(adapted["users"][0]["user"]["client-key-data"], "S0VZ");
        assert!(
            super::adapt_for_remote_use(&json!({}), "x", "y")
                .unwrap_err()
                .contains("clusters[0].cluster")
        );
    }

    #[test]
    fn a_server_cannot_make_kubectl_run_programs_or_read_files() {
        for (list, key, fields) in [
            ("users", "user", "exec auth-provider tokenFile client-key client-certificate"),
            ("clusters", "cluster", "proxy-url certificate-authority insecure-skip-tls-verify"),
        ] {
            for field in fields.split(' ') {
                let mut own = own();
                own[list][0][key][field] = "x".into();
                let error = adapt_for_remote_use(&own, "prod", "https://lb:6443").unwrap_err();
                assert!(error.contains(&format!("has `{field}`")), "{error}");
            }
            let mut other = own();
            other[list][0][key]["Exec"] = json!({ "command": "x" });
            other[list][0][key]["extensions"] = json!([]);
            assert_eq!(
                adapt_for_remote_use(&other, "a", "b"),
                adapt_for_remote_use(&own(), "a", "b")
            );
        }
    }

    #[test]
    fn merge_replaces_entries_by_name() {
        let new = adapt_for_remote_use(&own(), "prod", "https://lb:6443").unwrap();
        let mine = json!({
            "kind": "Config",
            "clusters": [{ "name": "mine", "cluster": { "server": "https://a" } },
                         { "name": "prod", "cluster": { "server": "https://old" } }],
            "users": null,
            "current-context": "mine",
            "extensions": ["kept"],
        });
        let merge = super::merge(&mine, &new, false).unwrap();
        assert_eq!(merge["clusters"].as_array().unwrap().len(), 2);
        assert_eq!(merge["clusters"][0]["name"], "mine");
        assert_eq!(merge["clusters"][1]["cluster"]["server"], "https://lb:6443");
        assert_eq!(merge["users"][0]["name"], "prod");
        assert_eq!(merge["current-context"], "mine");
        assert_eq!(merge["extensions"], json!(["kept"]));
        assert_eq!(super::merge(&mine, &new, true).unwrap()["current-context"], "prod");
        assert_eq!(super::merge(&merge, &new, false).unwrap(), merge, "merging is idempotent");
    }

    #[test]
    fn merge_handles_empty_and_invalid_files() {
        let new = adapt_for_remote_use(&own(), "prod", "https://lb:6443").unwrap();
        assert_eq!(merge(&Json::Null, &new, false).unwrap()["current-context"], "prod");
        assert!(merge(&json!([1]), &new, false).is_err());
        assert!(merge(&json!({ "kind": "Pod" }), &new, false).unwrap_err().contains("kind"));
        assert!(merge(&json!({ "users": 3 }), &new, false).unwrap_err().contains("users"));
    }
}
