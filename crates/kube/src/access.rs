//! Gives each of the inventory's `cluster_users` a service account with role bindings.
//!
//! Kubernetes cannot revoke a client certificate. A token names the UID of its account, so it ends with
//! that account, and no later account of the same name revives it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::client::{is_transient, with_query};
use crate::discovery::{ObjectName, cluster_path, object_path};
use crate::json::text;
use crate::manifests::{apply_path, recorded_names};
use crate::{Client, escape, retry};

/// The namespace of the accounts.
pub const NAMESPACE: &str = "k3sup-users";

/// The label with the name of the user to whom an account or a binding belongs.
const USER_LABEL: &str = "k3sup-rs/user";

/// The annotation with the time at which an account's newest token expires.
const EXPIRY: &str = "k3sup-rs/expires";

/// Marks the requests of [`issue`] in the audit log, because they belong to no run. The API server ignores it.
pub(crate) const ISSUING: &str = "k3sup-rs=kubeconfig";

const RBAC: &str = "rbac.authorization.k8s.io/v1";
const ACCOUNT: &str = "ServiceAccount";

/// The start of the names of the roles and bindings.
const PREFIX: &str = "k3sup-users:";
const CLUSTER_VIEW: &str = "k3sup-users:cluster-view";
const METRICS: &str = "k3sup-users:metrics";

const DEFAULT_VALID_DAYS: u64 = 90;

/// An entry of `cluster_users`. One person may have several.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The name.
    pub name: String,
    role: Role,
    /// `None` stands for the whole cluster.
    namespaces: Option<Vec<String>>,
    valid_days: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    View,
    Edit,
    Admin,
    Metrics,
}

impl User {
    /// Returns why the entry cannot be honoured.
    pub fn problem(&self) -> Option<&'static str> {
        match (self.role, &self.namespaces) {
            (Role::Metrics, Some(_)) => {
                Some("the role `metrics` has no namespaces; remove that key")
            }
            (_, Some(namespaces)) if namespaces.is_empty() => Some(
                "`namespaces` is empty; list some, or remove that key to give the role for the whole cluster",
            ),
            _ => None,
        }
    }

    /// Returns the namespace in which kubectl should start.
    pub fn first_namespace(&self) -> Option<&str> {
        self.namespaces.as_ref()?.first().map(String::as_str)
    }

    /// Returns the roles to bind, each with its namespace unless it is for the whole cluster.
    fn roles(&self) -> Vec<(&'static str, Option<&str>)> {
        let (in_namespace, in_cluster): (_, &[_]) = match self.role {
            Role::View => ("view", &["view", CLUSTER_VIEW]),
            Role::Edit => ("edit", &["edit", CLUSTER_VIEW]),
            Role::Admin => ("admin", &["cluster-admin"]),
            Role::Metrics => (METRICS, &[METRICS]),
        };
        match &self.namespaces {
            Some(all) => all.iter().map(|namespace| (in_namespace, Some(&**namespace))).collect(),
            None => in_cluster.iter().map(|role| (*role, None)).collect(),
        }
    }
}

/// Returns how long a credential of `name` lasts, if that is one of the `users`.
pub fn lifetime(users: &[User], name: &str) -> Option<Duration> {
    let mut entries = users.iter().filter(|user| user.name == name).peekable();
    entries.peek()?;
    let days = entries.filter_map(|user| user.valid_days).min().unwrap_or(DEFAULT_VALID_DAYS);
    Some(Duration::from_hours(24 * days))
}

fn account(name: &str) -> Json {
    let metadata = json!({ "name": name, "namespace": NAMESPACE, "labels": { USER_LABEL: name } });
    json!({ "apiVersion": "v1", "kind": ACCOUNT, "metadata": metadata, "automountServiceAccountToken": false })
}

fn account_path(name: &str) -> String {
    object_path("v1", ACCOUNT, NAMESPACE, name)
}

/// A binding's role cannot be changed, so its name includes the role.
fn binding(user: &str, role: &str, namespace: Option<&str>) -> Json {
    let name = format!("{PREFIX}{user}:{}", role.trim_prefix(PREFIX));
    let labels = json!({ USER_LABEL: user });
    let (kind, metadata) = match namespace {
        Some(it) => ("RoleBinding", json!({ "name": name, "namespace": it, "labels": labels })),
        None => ("ClusterRoleBinding", json!({ "name": name, "labels": labels })),
    };
    json!({
        "apiVersion": RBAC,
        "kind": kind,
        "metadata": metadata,
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
        "subjects": [{ "kind": ACCOUNT, "name": user, "namespace": NAMESPACE }],
    })
}

/// Returns the definition of the role `name`, unless Kubernetes has it.
fn own_role(name: &str) -> Option<Json> {
    let read = |group: &str, resources: &[&str]| json!({ "apiGroups": [group], "resources": resources, "verbs": ["get", "list", "watch"] });
    let rules = match name {
        // Kubernetes's `view` is meant for namespaces, so `kubectl get nodes` would fail.
        CLUSTER_VIEW => json!([
            read("", &["nodes", "persistentvolumes"]),
            read("apiextensions.k8s.io", &["customresourcedefinitions"]),
            read("networking.k8s.io", &["ingressclasses"]),
            read("storage.k8s.io", &["storageclasses"]),
        ]),
        METRICS => json!([
            { "nonResourceURLs": ["/metrics", "/metrics/*"], "verbs": ["get"] },
            { "apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"] },
            read("metrics.k8s.io", &["nodes", "pods"]),
        ]),
        _ => return None,
    };
    Some(
        json!({ "apiVersion": RBAC, "kind": "ClusterRole", "metadata": { "name": name }, "rules": rules }),
    )
}

/// Returns the objects that give `users` their access.
pub fn objects(users: &[User]) -> Vec<Json> {
    let grants = users.iter().flat_map(|user| {
        user.roles().into_iter().map(|(role, namespace)| (&*user.name, role, namespace))
    });
    let grants: BTreeSet<_> = grants.collect();
    let (names, roles): (BTreeSet<_>, BTreeSet<_>) =
        grants.iter().map(|(name, role, _)| (*name, *role)).unzip();
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
    let mut objects = Vec::from_iter((!users.is_empty()).then_some(namespace));
    objects.extend(roles.into_iter().filter_map(own_role));
    objects.extend(names.into_iter().map(account));
    objects
        .extend(grants.into_iter().map(|(user, role, namespace)| binding(user, role, namespace)));
    objects
}

/// Returns whether `object` is an account or a binding of [`objects`].
pub(crate) fn is_grant(object: &ObjectName) -> bool {
    match object.kind.as_str() {
        ACCOUNT => object.namespace == NAMESPACE,
        "RoleBinding" | "ClusterRoleBinding" => object.name.starts_with(PREFIX),
        _ => false,
    }
}

/// A new credential.
pub struct Token {
    /// The bearer token.
    pub token: Secret,
    /// Its end, in RFC 3339.
    pub expires: String,
}

/// Issues a token for the user `name`, if the cluster has that account. `replaces` revokes all earlier ones.
pub async fn issue(
    client: &Client,
    name: &str,
    lifetime: Duration,
    replaces: bool,
) -> Result<Option<Token>, ApiError> {
    let path = account_path(name);
    if retry(|| client.find::<Json>(&path)).await?.is_none() {
        return Ok(None);
    }
    let marked = |path: &str| with_query(path, ISSUING);
    if replaces {
        crate::instructions::delete(client, &marked(&path)).await?;
        let (path, account) = (marked(&apply_path(&path)), account(name));
        retry(|| client.apply(&path, &account)).await?;
    }
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": { "expirationSeconds": lifetime.as_secs() },
    });
    let tokens = marked(&format!("{path}/token"));
    let response = retry(|| client.write(ApiVerb::Create, &tokens, &request)).await?;
    let expires = text(&response, "/status/expirationTimestamp").to_owned();
    let annotate = |account: &mut Json| {
        if let Some(metadata) = account.get_mut("metadata").and_then(Json::as_object_mut)
            && let Some(all) = metadata.entry("annotations").or_insert(json!({})).as_object_mut()
        {
            all.insert(EXPIRY.to_owned(), expires.as_str().into());
        }
    };
    // `up` would remove a field of its own manager, because the account's manifest lacks it.
    client.update(&marked(&format!("{path}?fieldManager=k3sup-rs-kubeconfig")), annotate).await?;
    Ok(Some(Token { token: Secret::new(text(&response, "/status/token")), expires }))
}

/// Returns the time at which the newest token of each user expires.
pub async fn expiries(client: &Client) -> Result<BTreeMap<String, SystemTime>, ApiError> {
    let expiry = |account: &Json| {
        let time = account.pointer("/metadata/annotations")?.get(EXPIRY)?.as_str()?;
        Some((text(account, "/metadata/name").to_owned(), humantime::parse_rfc3339(time).ok()?))
    };
    Ok(labelled(client, "v1", ACCOUNT).await?.iter().filter_map(expiry).collect())
}

async fn labelled(client: &Client, version: &str, kind: &str) -> Result<Vec<Json>, ApiError> {
    let path = format!("{}?labelSelector={}", cluster_path(version, kind), escape(USER_LABEL));
    client.list_if_served(&path).await
}

/// Returns whether the store keeps one of the users' bindings at `key`.
pub fn is_binding_key(key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key);
    match key.split('/').collect::<Vec<_>>()[..] {
        ["", "registry", "clusterrolebindings", name]
        | ["", "registry", "rolebindings", _, name] => name.starts_with(PREFIX),
        _ => false,
    }
}

/// The access that a cluster gives at one time.
#[derive(Debug, Default)]
pub struct Grants {
    /// The UID of each user's account.
    accounts: BTreeMap<String, String>,
    /// The user and the manifest of each binding, by its path.
    bindings: BTreeMap<String, (String, Json)>,
}

impl Grants {
    /// Lists the accounts and bindings.
    pub async fn read(client: &Client) -> Result<Self, ApiError> {
        let (accounts, in_cluster, in_namespaces) = futures::try_join!(
            labelled(client, "v1", ACCOUNT),
            labelled(client, RBAC, "ClusterRoleBinding"),
            labelled(client, RBAC, "RoleBinding"),
        )?;
        let mut grants = Self::default();
        for account in accounts.iter().filter(|it| text(it, "/metadata/namespace") == NAMESPACE) {
            let (name, uid) = (text(account, "/metadata/name"), text(account, "/metadata/uid"));
            grants.accounts.insert(name.to_owned(), uid.to_owned());
        }
        for live in in_cluster.iter().chain(&in_namespaces) {
            let (name, user) =
                (text(live, "/metadata/name"), text(live, "/metadata/labels/k3sup-rs~1user"));
            let namespace = Some(text(live, "/metadata/namespace")).filter(|it| !it.is_empty());
            let path = match namespace {
                Some(namespace) => object_path(RBAC, "RoleBinding", namespace, name),
                None => format!("{}/{}", cluster_path(RBAC, "ClusterRoleBinding"), escape(name)),
            };
            let manifest = binding(user, text(live, "/roleRef/name"), namespace);
            grants.bindings.insert(path, (user.to_owned(), manifest));
        }
        Ok(grants)
    }

    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty() && self.bindings.is_empty()
    }

    /// Leaves a restored cluster with the access that both it and these grants give.
    ///
    /// `note_loss` gets each user before the loss, because a call that repeats a failed or cancelled one cannot see it.
    pub async fn revoke_others(
        &self,
        client: &Client,
        note_loss: impl Fn(&str),
    ) -> Result<(), ApiError> {
        let restored = Self::read(client).await?;
        let is_valid = |user: &String| {
            self.accounts.get(user).is_some_and(|uid| restored.accounts.get(user) == Some(uid))
        };
        // An API server trusts a token for ten seconds after its account has gone, so the bindings go first.
        for (path, (user, _)) in &restored.bindings {
            if !(is_valid(user) && self.bindings.contains_key(path)) {
                note_loss(user);
                client.delete(path).await?;
            }
        }
        for user in restored.accounts.keys().filter(|user| !is_valid(user)) {
            note_loss(user);
            client.delete(&account_path(user)).await?;
        }
        // The built-in node restores no binding. One that the restored ledger lacks would never be pruned.
        let mut missing = Vec::from_iter(&self.bindings);
        missing
            .retain(|(path, (user, _))| is_valid(user) && !restored.bindings.contains_key(*path));
        if !missing.is_empty() {
            let recorded = recorded_names(client).await?;
            missing.retain(|(_, (_, manifest))| recorded.contains(&ObjectName::of(manifest)));
        }
        for (path, (user, manifest)) in missing {
            match client.apply(&apply_path(path), manifest).await {
                Err(error) if is_transient(&error) => return Err(error),
                // Its namespace may be on its way out.
                Err(_) => note_loss(user),
                Ok(_) => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(entries: Json) -> Vec<User> {
        serde_json::from_value(entries).unwrap()
    }

    #[test]
    fn a_role_in_namespaces_gives_nothing_in_the_cluster() {
        let users = users(json!([
            { "name": "ana", "role": "admin", "namespaces": ["shop", "shop"] },
            { "name": "ana", "role": "view", "valid_days": 2 },
        ]));
        let names: Vec<_> = objects(&users).iter().map(ObjectName::of).collect();
        let grants: Vec<_> =
            names.iter().filter(|it| is_grant(it)).map(ToString::to_string).collect();
        let expected = [
            "ServiceAccount k3sup-users/ana",
            "RoleBinding shop/k3sup-users:ana:admin",
            "ClusterRoleBinding k3sup-users:ana:cluster-view",
            "ClusterRoleBinding k3sup-users:ana:view",
        ];
        assert_eq!(grants, expected);
        assert_eq!(lifetime(&users, "ana"), Some(Duration::from_hours(48)));
        assert_eq!(lifetime(&users, "ben"), None);
    }

    #[test]
    fn an_empty_list_of_namespaces_does_not_mean_all() {
        let users = users(json!([{ "name": "ana", "role": "edit", "namespaces": [] }]));
        assert!(users[0].problem().is_some() && users[0].roles().is_empty());
    }
}
