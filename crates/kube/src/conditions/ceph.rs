//! The health of Ceph, which Rook copies into each `CephCluster` once a minute (rook/rook,
//! `pkg/operator/ceph/cluster/cephstatus.go`).

use std::time::Duration;

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ConditionRequest;
use serde_json::Value as Json;

use super::unmet;
use crate::json::text;
use crate::objects::age;

pub(super) const GROUP: &str = "ceph.rook.io";

/// The age beyond which a status shows that Rook has stopped checking, unless its interval is longer.
const STATUS_AGE_MAX: Duration = Duration::from_secs(600);

/// The warnings that say nothing about redundancy, and that may last for weeks. The two about flags
/// come from `noout`, which Rook and operators set for maintenance.
const HARMLESS_WARNINGS: [&str; 13] = [
    "DAEMON_OLD_VERSION",
    "MANY_OBJECTS_PER_PG",
    "MON_DISK_BIG",
    "MON_DISK_LOW",
    "OSDMAP_FLAGS",
    "OSD_FLAGS",
    "PG_NOT_DEEP_SCRUBBED",
    "PG_NOT_SCRUBBED",
    "POOL_APP_NOT_ENABLED",
    "RECENT_CRASH",
    "RECENT_MGR_MODULE_CRASH",
    "TELEMETRY_CHANGED",
    "TOO_MANY_PGS",
];

/// The warnings about insecure authentication last as long as a client or kernel needs it.
fn is_harmless(code: &str) -> bool {
    code.starts_with("AUTH_INSECURE_") || HARMLESS_WARNINGS.contains(&code)
}

/// Returns the problems of `clusters`, or `None` if the nodes hold the data of none.
pub(super) fn problems(clusters: &[Json], request: &ConditionRequest) -> Option<Vec<Problem>> {
    let is_local = |it: &&Json| it.pointer("/spec/external/enable") != Some(&Json::Bool(true));
    let local: Vec<&Json> = clusters.iter().filter(is_local).collect();
    (!local.is_empty()).then(|| local.iter().flat_map(|it| problems_of(it, request)).collect())
}

fn problems_of(cluster: &Json, request: &ConditionRequest) -> Vec<Problem> {
    let name = text(cluster, "/metadata/name");
    let subject = format!("CephCluster {}/{name}", text(cluster, "/metadata/namespace"));
    let problem = |name: &str, what: &str| unmet(name, format!("{subject} {what}")).transient();
    let health = text(cluster, "/status/ceph/health");
    let details = cluster.pointer("/status/ceph/details").and_then(Json::as_object);
    let mut problems = Vec::new();
    match (health, details.filter(|it| !it.is_empty())) {
        // Muted checks are listed too.
        ("HEALTH_OK", _) => {}
        ("", _) => problems.push(problem(name, "does not report Ceph's health")),
        (_, None) => problems.push(problem(name, &format!("has {health}"))),
        (_, Some(details)) => {
            for (code, check) in details {
                if health != "HEALTH_WARN" || !is_harmless(code) {
                    let message = text(check, "/message");
                    problems.push(problem(code, &format!("has {health}: {code} ({message})")));
                }
            }
        }
    }
    let age = age(cluster.pointer("/status/ceph/lastChecked").and_then(Json::as_str));
    let interval = text(cluster, "/spec/healthCheck/daemonHealth/status/interval");
    let interval = humantime::parse_duration(interval).unwrap_or_default();
    if age > STATUS_AGE_MAX.max(interval.saturating_mul(2)) {
        let minutes = age.as_secs() / 60;
        problems.push(problem(name, &format!("was last checked by Rook {minutes} minutes ago")));
    } else if request.status_age_max_ms.is_some_and(|ms| age > Duration::from_millis(ms)) {
        problems.push(problem(name, "has not been checked since the previous node returned"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;

    use super::*;

    /// Returns the names of the problems of a status that is `age_s` old.
    fn names(health: &str, codes: &[&str], age_s: u64, status_age_max_ms: Option<u64>) -> String {
        let time = SystemTime::now() - Duration::from_secs(age_s);
        let details: serde_json::Map<String, Json> =
            codes.iter().map(|code| ((*code).to_owned(), json!({ "message": "" }))).collect();
        let checked = humantime::format_rfc3339_seconds(time).to_string();
        let ceph = json!({ "health": health, "details": details, "lastChecked": checked });
        let cluster = json!({ "metadata": { "name": "main" }, "status": { "ceph": ceph } });
        let request = ConditionRequest { status_age_max_ms, ..ConditionRequest::default() };
        let found = problems(&[cluster], &request).unwrap();
        found.iter().map(|it| it.value.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_harmless_warnings_pass() {
        assert_eq!(names("HEALTH_OK", &["MON_DOWN"], 0, None), "");
        assert_eq!(names("HEALTH_WARN", &["RECENT_CRASH", "OSDMAP_FLAGS"], 0, None), "");
        assert_eq!(names("HEALTH_WARN", &["RECENT_CRASH", "PG_DEGRADED"], 0, None), "PG_DEGRADED");
        let keys = ["AUTH_INSECURE_CLIENT_KEY_TYPE", "AUTH_INSECURE_GLOBAL_ID_RECLAIM"];
        assert_eq!(names("HEALTH_WARN", &keys, 0, None), "");
        assert_eq!(names("HEALTH_ERR", &["error"], 0, None), "error");
        assert_eq!(names("HEALTH_WARN", &[], 0, None), "main");
        assert_eq!(names("", &[], 0, None), "main");
        let external = json!({ "spec": { "external": { "enable": true } } });
        assert_eq!(problems(&[external], &ConditionRequest::default()), None);
    }

    #[test]
    fn a_status_from_before_the_previous_node_returned_does_not_count() {
        assert_eq!(names("HEALTH_OK", &[], 50, None), "");
        assert_eq!(names("HEALTH_OK", &[], 50, Some(5_000)), "main");
        assert_eq!(names("HEALTH_OK", &[], 1, Some(60_000)), "");
        assert_eq!(names("HEALTH_OK", &[], 3600, None), "main");
    }
}
