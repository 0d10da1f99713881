//! Finds the changes of one object in an API server's audit log.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::access::{ISSUING, NAMESPACE};
use crate::json::text;

/// The number of entries that a search returns. A controller may change an object all the time.
pub const ENTRIES_MAX: usize = 10_000;

/// The names under which a run sends requests. Earlier releases gave none.
const CLIENTS_OF_RUNS: [&str; 3] = ["k3sup-rs", "Helm", ""];

/// A search on one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AuditQuery {
    /// The path of the current log. Earlier ones are beside it.
    pub log: PathBuf,
    /// The API group, which is empty for the core group.
    pub group: String,
    /// The plural name of the kind.
    pub resource: String,
    /// The namespace, unless the object belongs to the whole cluster.
    pub namespace: String,
    /// The name.
    pub name: String,
}

/// A request that has changed the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The time, in RFC 3339.
    pub time: String,
    /// One of `cluster_users`, or any other name of Kubernetes.
    pub user: String,
    /// The verb, and any subresource.
    pub action: String,
    /// The program, as it names itself.
    pub client: String,
    /// The address from which the server got the request.
    pub address: String,
    /// Whether a run of k3sup-rs may have sent it.
    pub may_be_ours: bool,
}

impl AuditQuery {
    /// Returns the latest entries, oldest first, or `None` if the server has no log.
    pub fn search(&self) -> io::Result<Option<Vec<AuditEntry>>> {
        let (files, mut entries) = (files(&self.log)?, VecDeque::new());
        let (resource, name) = (format!("\"{}\"", self.resource), format!("\"{}\"", self.name));
        for path in &files {
            let file = match std::fs::File::open(path) {
                // The API server has deleted an old file meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            for line in BufReader::with_capacity(1 << 16, file).split(b'\n') {
                let line = String::from_utf8_lossy_owned(line?);
                let may_match = line.contains(&resource)
                    && (line.contains(&name) || line.contains("\"deletecollection\""));
                // A power cut may have left half a line.
                let event = may_match.then(|| serde_json::from_str(&line).ok()).flatten();
                entries.extend(event.and_then(|event| self.entry(&event)));
                if entries.len() > ENTRIES_MAX {
                    entries.pop_front();
                }
            }
        }
        Ok((!files.is_empty()).then(|| entries.into()))
    }

    fn entry(&self, event: &Json) -> Option<AuditEntry> {
        let field = |pointer| text(event, pointer);
        let (verb, part, uri) =
            (field("/verb"), field("/objectRef/subresource"), field("/requestURI"));
        // A Namespace is logged as if it were in itself.
        let is_object = field("/objectRef/apiGroup") == self.group
            && field("/objectRef/resource") == self.resource
            && (self.namespace.is_empty() || field("/objectRef/namespace") == self.namespace)
            && (field("/objectRef/name") == self.name || verb == "deletecollection");
        let is_change =
            !["get", "list", "watch"].contains(&verb) || ["exec", "attach"].contains(&part);
        let has_happened = field("/stage") == "ResponseComplete"
            && event
                .pointer("/responseStatus/code")
                .and_then(Json::as_u64)
                .is_some_and(|it| it < 300)
            && !uri.contains("dryRun=");
        if !is_object || !is_change || !has_happened || part == "status" {
            return None;
        }
        let prefix = format!("system:serviceaccount:{NAMESPACE}:");
        let user = field("/user/username").trim_prefix(prefix.as_str());
        let agent = field("/userAgent").split([' ', '/']).next().unwrap_or_default();
        let client =
            if uri.contains(ISSUING) { format!("{agent} kubeconfig") } else { agent.into() };
        Some(AuditEntry {
            time: field("/stageTimestamp").to_owned(),
            user: match field("/impersonatedUser/username") {
                "" => user.to_owned(),
                other => format!("{user} as {}", other.trim_prefix(prefix.as_str())),
            },
            action: format!("{verb} {part}").trim_end().to_owned(),
            address: source(event).to_owned(),
            may_be_ours: user == "system:admin" && CLIENTS_OF_RUNS.contains(&client.as_str()),
            client,
        })
    }
}

/// Returns the first address: the client's, if the request has come through the supervisor or a load balancer.
fn source(event: &Json) -> &str {
    text(event, "/sourceIPs/0")
}

/// Returns the files of the log at `current`, oldest first. Rotated ones have a time before their suffix.
fn files(current: &Path) -> io::Result<Vec<PathBuf>> {
    let prefix = format!("{}-", current.file_stem().unwrap_or_default().display());
    let is_rotated = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let time = name.strip_prefix(&prefix).unwrap_or_default();
        time.starts_with(|c: char| c.is_ascii_digit()) && path.extension() == current.extension()
    };
    if !current.try_exists()? {
        return Ok(Vec::new());
    }
    let entries = std::fs::read_dir(k3sup_rs_core::fs::parent(current))?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(is_rotated);
    files.sort();
    files.push(current.to_owned());
    Ok(files)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn event(verb: &str, name: &str, query: &str, code: u16) -> String {
        let event = json!({
            "stage": "ResponseComplete",
            "verb": verb,
            "requestURI": format!("/api/v1/namespaces/shop/configmaps/{name}{query}"),
            "user": { "username": "system:serviceaccount:k3sup-users:ana" },
            "objectRef": { "resource": "configmaps", "namespace": "shop", "name": name },
            "responseStatus": { "code": code },
        });
        format!("{event}\n")
    }

    #[test]
    fn a_deletion_may_be_of_a_run_unless_it_replaces_a_credential() {
        let search = AuditQuery { resource: "configmaps".into(), ..AuditQuery::default() };
        for (agent, query, client, may_be_ours) in [
            ("k3sup-rs/1.0", "", "k3sup-rs", true),
            ("k3sup-rs/1.0", ISSUING, "k3sup-rs kubeconfig", false),
            ("kubectl/v1.34.3 (linux/amd64)", "fieldManager=k3sup-rs", "kubectl", false),
        ] {
            let line = event("delete", "", &format!("?{query}"), 200);
            let mut event: Json = serde_json::from_str(&line).unwrap();
            event["user"]["username"] = "system:admin".into();
            event["userAgent"] = agent.into();
            let entry = search.entry(&event).unwrap();
            assert_eq!((entry.client.as_str(), entry.may_be_ours), (client, may_be_ours));
        }
    }

    #[test]
    fn only_the_changes_of_the_object_are_found_in_all_files() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("audit.log");
        let (resource, namespace, name) = ("configmaps".into(), "shop".into(), "banner".into());
        let query = AuditQuery { log, resource, namespace, name, group: String::new() };
        assert_eq!(query.search().unwrap(), None);

        let rotated = directory.path().join("audit-2027-01-09T10-00-00.000.log");
        std::fs::write(rotated, event("create", "banner", "", 201) + "{\"configmaps\" \"banner\"")
            .unwrap();
        let lines = [
            event("patch", "banner", "?dryRun=All", 200),
            event("patch", "banner", "", 403),
            event("get", "banner", "", 200),
            event("patch", "other", "", 200),
            event("patch", "banner", "", 200),
            event("deletecollection", "", "", 200),
        ];
        std::fs::write(&query.log, lines.concat()).unwrap();
        let found = query.search().unwrap().unwrap();
        let found: Vec<_> = found.iter().map(|it| format!("{} {}", it.user, it.action)).collect();
        assert_eq!(found, ["ana create", "ana patch", "ana deletecollection"]);
    }
}
