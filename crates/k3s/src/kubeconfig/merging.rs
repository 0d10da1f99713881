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
/// Fails if `existing` is not a kubeconfig.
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
/// entries and the current context into the first file that exists. A cluster or user of `new` gets
/// a suffix, such as `-2`, if the context of another cluster uses its name.
pub fn split_among(files: &[Json], new: &Json, switch: bool) -> Vec<Map<String, Json>> {
    let new = &with_free_names(files, new);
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

/// Renames the cluster and the user of `new`, which has one context, if their names are taken.
fn with_free_names(files: &[Json], new: &Json) -> Json {
    let mut renamed = new.clone();
    for (list, key) in [("clusters", "cluster"), ("users", "user")] {
        let pointers = [format!("/{list}/0/name"), format!("/contexts/0/context/{key}")];
        let Some(name) = new.pointer(&pointers[0]).and_then(Json::as_str) else { continue };
        let (mut free, mut suffix) = (Json::from(name), 1);
        while is_taken(files, new, key, &free) {
            suffix += 1;
            free = format!("{name}-{suffix}").into();
        }
        for pointer in &pointers {
            renamed.pointer_mut(pointer).into_iter().for_each(|it| it.clone_from(&free));
        }
    }
    renamed
}

/// Returns whether an entry of `new` called `name` would redirect the context of another cluster, or
/// replace its credentials. `key` is `cluster` or `user`.
fn is_taken(files: &[Json], new: &Json, key: &str, name: &Json) -> bool {
    let all = |list| files.iter().flat_map(move |file| entries(file, list));
    let find = |list, name: Option<&Json>| all(list).find(|it| it.get("name") == name);
    let uses_name = |context: &Json| context.pointer(&format!("/context/{key}")) == Some(name);
    let own = find("contexts", new.pointer("/contexts/0/name")).filter(|it| uses_name(it));
    let is_of_other_cluster = |context: &Json| {
        let used = context.pointer("/context/cluster");
        own.is_none_or(|own| own.pointer("/context/cluster") != used)
            && find("clusters", used).is_some_and(|cluster| is_other_cluster(cluster, new))
    };
    all("contexts").any(|context| uses_name(context) && is_of_other_cluster(context))
}

/// Returns the name and the server of the context in `files` that has the name of the one in `new`,
/// if it leads to another cluster.
pub fn foreign_context<'a>(files: &'a [Json], new: &Json) -> Option<(&'a str, &'a str)> {
    let find = |list, name: Option<&Json>| {
        files.iter().flat_map(|file| entries(file, list)).find(|entry| entry.get("name") == name)
    };
    let context = find("contexts", new.pointer("/contexts/0/name"))?;
    let cluster = find("clusters", context.pointer("/context/cluster"))?;
    let names = (context.get("name")?.as_str()?, cluster.pointer("/cluster/server")?.as_str()?);
    is_other_cluster(cluster, new).then_some(names)
}

/// A cluster that was created again keeps its address, and one that has moved keeps its CA.
fn is_other_cluster(cluster: &Json, new: &Json) -> bool {
    ["server", "certificate-authority-data"].iter().all(|setting| {
        cluster.pointer(&format!("/cluster/{setting}"))
            != new.pointer(&format!("/clusters/0/cluster/{setting}"))
    })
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

    fn config(context: &str, cluster: &str, server: &str, ca: &str) -> Json {
        let settings = json!({ "server": server, "certificate-authority-data": ca });
        json!({
            "clusters": [{ "name": cluster, "cluster": settings }],
            "users": [{ "name": "home", "user": { "token": ca } }],
            "contexts": [{ "name": context, "context": { "cluster": cluster, "user": "home" } }],
        })
    }

    fn names(config: &Json) -> String {
        let context = &config["contexts"][0]["context"];
        assert_eq!(context["cluster"], config["clusters"][0]["name"]);
        assert_eq!(context["user"], config["users"][0]["name"]);
        format!("{} {}", context["cluster"], context["user"]).replace('"', "")
    }

    #[test]
    fn the_entries_of_another_cluster_are_not_replaced() {
        let new = config("home", "home", "https://a", "A");
        for (case, existing, expected) in [
            ("the same names", config("work", "home", "https://b", "B"), "home-2 home-2"),
            ("the same user name", config("work", "work", "https://b", "B"), "home home-2"),
            ("a renamed context, moved", config("mine", "home", "https://b", "A"), "home home"),
            ("a renamed context, new CA", config("mine", "home", "https://a", "B"), "home home"),
            ("a cluster created again", config("home", "home", "https://b", "B"), "home home"),
        ] {
            let first = with_free_names(&[Json::Null, existing.clone()], &new);
            assert_eq!(names(&first), expected, "{case}");
            let merged = merge(&existing, &first, false).unwrap();
            assert_eq!(with_free_names(&[merged], &new), first, "{case}, merged again");
        }
    }

    #[test]
    fn a_context_is_found_in_another_file_than_its_cluster() {
        let mut clusters = config("work", "home", "https://b", "B");
        let contexts = json!({ "contexts": clusters["contexts"].take() });
        let parts = split_among(&[contexts, clusters], &config("home", "home", "a", "A"), false);
        assert_eq!(names(&parts[0].clone().into()), "home-2 home-2");
        assert!(parts[1].is_empty());
    }
}
