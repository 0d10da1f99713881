//! Says who has changed an object, from the audit logs of all servers and the record of our own runs.

use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_kube::audit::{AuditEntry, AuditQuery, ENTRIES_MAX};
use k3sup_rs_kube::discovery::Discovery;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::envelope::OperationRecord;
use serde::Serialize;
use serde_json::json;

use crate::client::HostClient;
use crate::failures::bad_input;
use crate::{Context, kubernetes, operation};

/// How far the clocks of an operator and a server may differ, in seconds, beyond the rounding of both.
const CLOCK_SLACK_S: u64 = 1;

/// One change of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ObjectEvent {
    /// The time, in RFC 3339.
    pub time: String,
    /// A user of Kubernetes, or the operator of a run.
    pub by: String,
    /// The verb of the request.
    pub action: String,
    /// The client, or the command of a run.
    pub with: String,
    /// The client's address, as far as the server knows it.
    pub address: Option<String>,
    /// The server that has logged the request.
    pub server: Option<String>,
    /// The ID of the run.
    pub run: Option<String>,
    /// The Git commit of the run's inventory.
    pub commit: Option<String>,
}

/// The changes of an object.
#[derive(Clone, Debug)]
pub struct ObjectHistory {
    /// The object.
    pub object: ObjectRef,
    /// Its changes, oldest first.
    pub events: Vec<ObjectEvent>,
    /// The time from which `events` are complete, if a server has logged more than a search returns.
    pub complete_since: Option<String>,
    /// The servers that keep no audit log.
    pub without_log: Vec<String>,
    /// Why the logs of other servers are missing.
    pub failures: Vec<Failure>,
}

/// Returns the changes of `object`, whose kind may be any word that kubectl accepts.
pub async fn audit(context: &Context, object: &ObjectRef) -> Result<ObjectHistory, Failure> {
    let context = &context.without_silent_servers();
    let inventory = &context.inventory()?;
    if !kubernetes::is_enabled(inventory) {
        return Err(bad_input("this cluster has no Kubernetes objects")
            .hint("`k3sup-rs runs ls` lists its changes"));
    }
    let connector = &context.connector(inventory)?;
    let (object, query) = locate(inventory, connector, object).await?;
    let servers: Vec<&Host> = kubernetes::api_servers(inventory).collect();
    let searches = join_all(servers.iter().map(|host| search(connector, host, query.clone())));
    let (results, records) = futures::join!(searches, operation::records(context, inventory));

    let complete_since = complete_since(results.iter().flatten().flatten());
    let (mut entries, mut without_log, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (host, result) in servers.iter().zip(results) {
        match result {
            Ok(Some(found)) => entries.extend(found.into_iter().map(|it| (host.name.as_str(), it))),
            Ok(None) => without_log.push(host.name.clone()),
            Err(failure) => failures.push(failure),
        }
    }
    let events = merge(&object, entries, &records?.operations);
    Ok(ObjectHistory { object, events, complete_since, without_log, failures })
}

/// Returns the latest time before which one of the servers' `lists` was cut off.
fn complete_since<'a>(lists: impl Iterator<Item = &'a Vec<AuditEntry>>) -> Option<String> {
    let cut = lists.filter(|entries| entries.len() >= ENTRIES_MAX);
    cut.filter_map(|entries| Some(entries.first()?.time.clone())).max()
}

/// Returns the name that plans have for `object`, and the search for it.
async fn locate(
    inventory: &Inventory,
    connector: &InventoryConnector,
    object: &ObjectRef,
) -> Result<(ObjectRef, AuditQuery), Failure> {
    let client = kubernetes::connect(inventory, connector).await?;
    let resolved = Discovery::new(&client).resolve(&object.kind).await.map_err(|error| {
        Failure::new(ExitCode::HostFailed, format!("cannot list the cluster's kinds: {error}"))
    })?;
    let (group, resource) = resolved.ok_or_else(|| {
        bad_input(format!("the cluster has no kind `{}`", object.kind))
            .hint("`kubectl api-resources` lists the kinds")
    })?;
    let namespace = match object.namespace.as_str() {
        _ if !resource.namespaced => "",
        "" => "default",
        given => given,
    };
    let object = ObjectRef::new(&resource.kind, namespace, &object.name);
    let (namespace, name) = (object.namespace.clone(), object.name.clone());
    let query =
        AuditQuery { group, resource: resource.name, namespace, name, ..AuditQuery::default() };
    Ok((object, query))
}

async fn search(
    connector: &InventoryConnector,
    host: &Host,
    mut query: AuditQuery,
) -> Result<Option<Vec<AuditEntry>>, Failure> {
    let Some(path) = host.settings().audit_log_path() else { return Ok(None) };
    let mut client = HostClient::connect(connector, host).await?;
    let root = client.facts().await?.lab_root.unwrap_or_default();
    query.log = format!("{root}{}", path.trim_prefix(root.as_str())).into();
    Ok(client.task("audit", &json!(query), false).await?)
}

/// Puts the `entries` of each server in order. Our requests carry the administrator's name, so they get that
/// of the run during which they were made. A run without such a request counts if its plan names `object`.
fn merge(
    object: &ObjectRef,
    entries: Vec<(&str, AuditEntry)>,
    runs: &[OperationRecord],
) -> Vec<ObjectEvent> {
    let of_run = |run: &OperationRecord| ObjectEvent {
        by: run.by.clone(),
        with: format!("k3sup-rs {}", run.command_line),
        run: Some(run.id.clone()),
        commit: run.commit.clone(),
        ..ObjectEvent::default()
    };
    let mut events = Vec::new();
    for (server, entry) in entries {
        let time = humantime::parse_rfc3339(&entry.time).unwrap_or(UNIX_EPOCH);
        let unix_s = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let distance = |run: &&OperationRecord| {
            run.started_unix_s.saturating_sub(unix_s) + unix_s.saturating_sub(run.ended_unix_s)
        };
        let is_possible =
            |run: &&OperationRecord| entry.may_be_ours && distance(run) <= CLOCK_SLACK_S;
        let rank = |run: &&OperationRecord| (planned_action(run, object).is_none(), distance(run));
        let own = ObjectEvent { by: entry.user, with: entry.client, ..ObjectEvent::default() };
        let event = runs.iter().filter(is_possible).min_by_key(rank).map_or(own, of_run);
        let (address, server) = (Some(entry.address), Some(server.to_owned()));
        events.push((time, ObjectEvent { action: entry.action, address, server, ..event }));
    }
    for run in runs {
        if let Some(action) = planned_action(run, object)
            && !events.iter().any(|(_, event)| event.run.as_ref() == Some(&run.id))
            && let Some(time) =
                UNIX_EPOCH.checked_add(Duration::from_secs(run.started_unix_s.min(u32::MAX.into())))
        {
            let action =
                if run.exit == Some(0) { action.to_owned() } else { format!("{action} (planned)") };
            events.push((time, ObjectEvent { action, ..of_run(run) }));
        }
    }
    events.sort_by_key(|(time, _)| *time);
    let with_time = |(time, event)| ObjectEvent {
        time: humantime::format_rfc3339_seconds(time).to_string(),
        ..event
    };
    events.into_iter().map(with_time).collect()
}

/// Returns what the plan of `run` says about `object`. Objects of the default namespace may lack it there.
fn planned_action<'a>(run: &'a OperationRecord, object: &ObjectRef) -> Option<&'a str> {
    let is_object = |name: &str| {
        let named = ObjectRef::from(name.split(" and ").next().unwrap_or(name));
        named == *object
            || (object.is(&named.kind, "default", &named.name) && named.namespace.is_empty())
    };
    let mut lines = run.changes.iter().filter_map(|line| line.split_once(' '));
    lines.find(|(_, names)| names.split(", ").any(is_object)).map(|(action, _)| action)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(id: &str, started_unix_s: u64, change: &str) -> OperationRecord {
        let mut run = OperationRecord::default();
        (run.id, run.by, run.exit) = (id.to_owned(), format!("{id}@ci"), Some(0));
        (run.started_unix_s, run.ended_unix_s) = (started_unix_s, started_unix_s + 10);
        run.changes = vec![change.to_owned()];
        run
    }

    fn entry(time: &str, user: &str, may_be_ours: bool) -> (&'static str, AuditEntry) {
        let (time, user) = (format!("1970-01-01T00:{time}.000000Z"), user.to_owned());
        (
            "server1",
            AuditEntry { time, user, may_be_ours, action: "patch".into(), ..AuditEntry::default() },
        )
    }

    #[test]
    fn a_list_at_the_limit_is_complete_only_from_its_first_entry() {
        let list = |time, length| vec![entry(time, "ana", false).1; length];
        let lists = [list("09:00", 1), list("02:00", ENTRIES_MAX), list("01:00", ENTRIES_MAX)];
        assert_eq!(complete_since(lists.iter()).unwrap(), "1970-01-01T00:02:00.000000Z");
        assert_eq!(complete_since(lists.iter().take(1)), None);
    }

    #[test]
    fn a_run_gets_its_own_requests_but_not_those_that_others_make_meanwhile() {
        let runs = [
            run("first", 0, "create Service shop/web, ConfigMap shop/banner and 3 more"),
            run("other", 30, "update ConfigMap shop/banner2"),
            run("second", 60, "update ConfigMap shop/banner"),
        ];
        let entries = vec![entry("01:06", "ana", false), entry("01:05", "system:admin", true)];
        let events = merge(&"ConfigMap shop/banner".into(), entries, &runs);
        let events: Vec<_> = events.iter().map(|it| format!("{} {}", it.by, it.action)).collect();
        assert_eq!(events, ["first@ci create", "second@ci patch", "ana patch"]);
    }
}
