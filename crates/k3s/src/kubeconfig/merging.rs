//! Merges a cluster's entries into the user's kubeconfig, and preserves everything else.

use k3sup_rs_core::yaml::{self, Node, Value};
use serde_json::{Map, Value as Json};

const CURRENT_CONTEXT: &str = "current-context";

/// The lists of a kubeconfig, the key of an entry's settings, and the settings that a merge
/// replaces. Those are the address, the CA and the credentials in all of their forms, because
/// kubectl refuses or misreads an entry that has two forms.
const LISTS: [(&str, &str, &[&str]); 3] = [
    (
        "clusters",
        "cluster",
        &[
            "server",
            "certificate-authority",
            "certificate-authority-data",
            "insecure-skip-tls-verify",
        ],
    ),
    (
        "users",
        "user",
        &[
            "auth-provider",
            "client-certificate",
            "client-certificate-data",
            "client-key",
            "client-key-data",
            "exec",
            "password",
            "token",
            "tokenFile",
            "username",
        ],
    ),
    ("contexts", "context", &["cluster", "user"]),
];

/// Parses the kubeconfig `text` from the file `name` as kubectl does.
///
/// # Errors
/// Fails if the text is not valid YAML.
pub fn parse(name: &str, text: &str) -> Result<Json, String> {
    if text.trim().is_empty() {
        return Ok(Json::Null);
    }
    let document = yaml::parse(name, text).map_err(|diagnostics| yaml::report(&diagnostics))?;
    Ok(to_json(document.root(), &text.lines().collect::<Vec<_>>()))
}

/// Converts `node`. Unlike Ansible, kubectl reads an unquoted `y` or `n` as a boolean, and `1e3` as
/// a number. `lines` is the source, which shows whether a string is quoted.
fn to_json(node: &Node, lines: &[&str]) -> Json {
    match &node.value {
        Value::Seq(items) => items.iter().map(|item| to_json(item, lines)).collect(),
        Value::Map(entries) => {
            entries.iter().map(|it| (it.key.to_string(), to_json(&it.value, lines))).collect()
        }
        Value::String(text) => {
            let line = lines.get(node.mark.line.saturating_sub(1)).copied().unwrap_or_default();
            let is_unquoted =
                || line.chars().nth(node.mark.column.saturating_sub(1)) == text.chars().next();
            let other_type = match text.as_str() {
                "y" | "Y" => Some(Json::Bool(true)),
                "n" | "N" => Some(Json::Bool(false)),
                _ => text.parse().ok().map(Json::Number),
            };
            other_type.filter(|_| is_unquoted()).unwrap_or_else(|| node.to_json())
        }
        _ => node.to_json(),
    }
}

/// Merges the entries of `new` into `existing`. An entry with the same name gets the new address,
/// CA and credentials, and keeps its other settings. The current context is taken from `new` if
/// `switch` is set or none exists.
///
/// # Errors
/// Fails if `existing` is not a kubeconfig, or uses the names of `new` for another cluster.
pub fn merge(existing: &Json, new: &Json, switch: bool) -> Result<Json, String> {
    let mut result = match existing {
        Json::Null => Map::from_iter([
            ("apiVersion".to_owned(), "v1".into()),
            ("kind".to_owned(), "Config".into()),
        ]),
        Json::Object(map) => map.clone(),
        _ => return Err("it is not a mapping".to_owned()),
    };
    if result.get("kind").and_then(Json::as_str).is_some_and(|kind| kind != "Config") {
        return Err("the file's `kind` is not `Config`".to_owned());
    }
    entries(new, "clusters").try_for_each(|cluster| check_name_is_free(existing, cluster))?;
    for (list, key, replaced) in LISTS {
        for entry in entries(new, list) {
            let known = result.entry(list).or_insert(Json::Null);
            if known.is_null() {
                *known = Json::Array(Vec::new());
            }
            let known = known.as_array_mut().ok_or_else(|| format!("`{list}` is not a list"))?;
            match known.iter_mut().find(|known| known.get("name") == entry.get("name")) {
                Some(known) => renew(known, entry, key, replaced),
                None => known.push(entry.clone()),
            }
        }
    }
    if (switch || !has_current_context(existing))
        && let Some(context) = new.get(CURRENT_CONTEXT)
    {
        result.insert(CURRENT_CONTEXT.to_owned(), context.clone());
    }
    Ok(Json::Object(result))
}

/// Refuses to redirect another cluster's context, or to replace its credentials, with the entries
/// that are named like `cluster`. An earlier merge has left a context of that name.
fn check_name_is_free(existing: &Json, cluster: &Json) -> Result<(), String> {
    let name = cluster.get("name");
    let find =
        |list, name: Option<&Json>| entries(existing, list).find(|it| it.get("name") == name);
    let is_of_other_cluster = |context: &&Json| {
        let [used, user] = ["/context/cluster", "/context/user"].map(|it| context.pointer(it));
        let differs = |other: &Json| {
            let settings = ["/cluster/server", "/cluster/certificate-authority-data"];
            settings.iter().all(|it| other.pointer(it) != cluster.pointer(it))
        };
        (used == name || user == name) && find("clusters", used).is_some_and(differs)
    };
    let other = entries(existing, "contexts").find(is_of_other_cluster);
    match (other.and_then(|it| it.get("name")), name, find("contexts", name)) {
        (Some(other), Some(name), None) => Err(format!(
            "the context {other} uses the name {name} for another cluster or its user; rename \
             that entry, or choose another name with the option `--context`"
        )),
        _ => Ok(()),
    }
}

/// Replaces the `replaced` settings under `key` in `entry` with those of `new`.
fn renew(entry: &mut Json, new: &Json, key: &str, replaced: &[&str]) {
    let (Some(entry), Some(Json::Object(new))) = (entry.as_object_mut(), new.get(key)) else {
        return;
    };
    let mut settings = entry.get(key).and_then(Json::as_object).cloned().unwrap_or_default();
    settings.retain(|name, _| new.contains_key(name) || !replaced.contains(&name.as_str()));
    settings.extend(new.clone());
    entry.insert(key.to_owned(), settings.into());
}

/// Splits `new` into the part to [`merge`] into each of `files`, the contents of the files in
/// `KUBECONFIG`, with null for a missing one.
///
/// kubectl uses the first definition of a name, so that one is renewed. Like kubectl, this puts new
/// entries and the current context into the first file that exists.
pub fn split_among(files: &[Json], new: &Json, switch: bool) -> Vec<Map<String, Json>> {
    let first = files.iter().position(|file| !file.is_null()).unwrap_or_default();
    let part = |index: usize| {
        let mut part = Map::new();
        for (list, ..) in LISTS {
            let belongs_here = |entry: &&Json| {
                let defines =
                    |file| entries(file, list).any(|it| it.get("name") == entry.get("name"));
                files.iter().position(defines).unwrap_or(first) == index
            };
            let own: Vec<Json> = entries(new, list).filter(belongs_here).cloned().collect();
            if !own.is_empty() {
                part.insert(list.to_owned(), own.into());
            }
        }
        if index == first && (switch || !files.iter().any(has_current_context)) {
            part.extend(
                new.get(CURRENT_CONTEXT).map(|it| (CURRENT_CONTEXT.to_owned(), it.clone())),
            );
        }
        part
    };
    (0..files.len()).map(part).collect()
}

fn entries<'a>(config: &'a Json, list: &str) -> impl Iterator<Item = &'a Json> + use<'a> {
    config.get(list).and_then(Json::as_array).into_iter().flatten()
}

fn has_current_context(config: &Json) -> bool {
    config.get(CURRENT_CONTEXT).and_then(Json::as_str).is_some_and(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_context_of_another_cluster_is_not_redirected() {
        let config = |context: &str, name: &str, server: &str, ca: &str| {
            let cluster = json!({ "server": server, "certificate-authority-data": ca });
            json!({
                "clusters": [{ "name": name, "cluster": cluster }],
                "contexts": [{ "name": context, "context": { "cluster": name, "user": "home" } }],
            })
        };
        let new = config("home", "home", "https://a", "A");
        for (case, existing, is_merged) in [
            ("the same cluster name", config("work", "home", "https://b", "B"), false),
            ("the same user name", config("work", "work", "https://b", "B"), false),
            ("a renamed context, after a move", config("mine", "home", "https://b", "A"), true),
            ("a renamed context, with a new CA", config("mine", "home", "https://a", "B"), true),
            ("a cluster that was created again", config("home", "home", "https://b", "B"), true),
        ] {
            assert_eq!(merge(&existing, &new, false).is_ok(), is_merged, "{case}");
        }
    }
}
