//! Renders a self-contained HTML report about a cluster. Performs no I/O.

mod draw;
mod html;

use std::time::{Duration, UNIX_EPOCH};

use html::{escaped, table};
use k3sup_rs_core::quorum::{fault_tolerance, quorum};
use k3sup_rs_ops::status::Overview;
use k3sup_rs_ops::units::{age, bytes};
use k3sup_rs_protocol::view::{CertificateView, ClusterView};
use k3sup_rs_runner::history::{RunRecord, RunStatus};
use serde::Deserialize;

use super::checks::count;
use super::cluster::api_servers;

/// Certificates that expire in fewer days than this are highlighted.
const CERTIFICATE_WARN_DAYS: u64 = 30;

/// The first time that RFC 3339 cannot express.
const YEAR_10000_UNIX_S: u64 = 253_402_300_800;

const STYLE: &str = include_str!("style.css");

/// The data shown in the report.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The time of collection, in Unix seconds.
    pub(crate) at_unix_s: u64,
    /// The cluster as a server sees it.
    pub(crate) view: ClusterView,
    /// Load balancers: name and address.
    pub(crate) balancers: Vec<(String, String)>,
    /// Certificates by host.
    pub(crate) certificates: Vec<(String, CertificateView)>,
    /// The hosts that did not respond, with the reasons.
    pub(crate) silent: Vec<(String, String)>,
    /// The most recent runs, newest first.
    pub(crate) runs: Vec<RunRecord>,
    /// The last failure drill.
    pub(crate) drill: Option<Drill>,
}

/// The stored results of a failure drill.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Drill {
    /// The end time, in Unix seconds.
    pub(crate) at_unix_s: u64,
    /// The failures in their order.
    pub(crate) failures: Vec<Outage>,
    /// The number of acknowledged writes.
    #[serde(default)]
    pub(crate) acknowledged: u64,
    /// Keys of acknowledged writes that were lost.
    #[serde(default)]
    pub(crate) lost: Vec<String>,
}

/// One failure injected by the drill.
#[derive(Debug, Default, Deserialize)]
#[expect(clippy::struct_field_names, reason = "they are the keys of the stored drill")]
pub(crate) struct Outage {
    /// The kind of failure, such as `killed`.
    pub(crate) failure: String,
    /// The affected hosts.
    pub(crate) hosts: Vec<String>,
    /// Whether an affected host was the leader.
    #[serde(default)]
    pub(crate) led: bool,
    /// The longest time without an acknowledged write.
    pub(crate) outage_ms: Option<u64>,
}

impl Page {
    /// Renders the report as HTML, with the API servers and the problems of `overview`.
    pub(crate) fn html(&self, overview: &Overview) -> String {
        let name = escaped(&self.cluster);
        let parts = [
            self.head(overview),
            section("Map", &draw::topology(&self.view, &self.balancers)),
            section("Nodes", &self.nodes()),
            section("Certificates", &self.certificates()),
            section("Snapshots", &self.snapshots()),
            section("Last runs from this machine", &self.runs()),
            section("Failure drill", &self.drill()),
        ];
        format!(
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>{name}</title>\n\
             <style>\n{STYLE}</style>\n</head>\n<body>\n{}\n</body>\n</html>\n",
            parts.join("\n")
        )
    }

    /// Renders the header: the cluster's name and fault tolerance.
    fn head(&self, overview: &Overview) -> String {
        let voters = self.view.members.iter().filter(|member| member.voter);
        let (voter_count, healthy) = voters.fold((0, 0), |(voter_count, healthy), member| {
            (voter_count + 1, healthy + usize::from(member.healthy))
        });
        let (class, state) = match fault_tolerance(voter_count, healthy) {
            _ if voter_count == 0 && self.view.ready => {
                ("ok", "running, with an external datastore".to_owned())
            }
            Some(0) => {
                ("warn", "running, but cannot survive the loss of another server".to_owned())
            }
            Some(more) => {
                ("ok", format!("running, and survives the loss of {}", count(more, "server")))
            }
            None => (
                "bad",
                format!(
                    "quorum lost: {healthy} of {voter_count} voters answer, {} are needed",
                    quorum(voter_count)
                ),
            ),
        };
        let alarms = self.view.alarms.iter().map(|alarm| format!("alarm {alarm}"));
        let unreachable =
            self.silent.iter().map(|(host, reason)| format!("{host} does not answer: {reason}"));
        let notes: Vec<String> = alarms
            .chain(unreachable)
            .chain(overview.problems.iter().cloned())
            .map(|note| format!("<p class=\"bad\">{}</p>", escaped(&note)))
            .chain(api_servers(overview).map(|line| format!("<p>{}</p>", escaped(&line))))
            .collect();
        format!(
            "<header>\n<h1>{}</h1>\n<p class=\"{class}\">{}</p>\n{}<p class=\"dim\">{}, by k3sup-rs {}</p>\n</header>",
            escaped(&self.cluster),
            escaped(&state),
            notes.concat(),
            date(self.at_unix_s),
            escaped(k3sup_rs_core::version::current_version())
        )
    }

    fn nodes(&self) -> String {
        let member = |name: &str| {
            self.view
                .members
                .iter()
                .find(|member| k3sup_rs_cluster::safety::node_of(&member.name) == name)
        };
        let rows = self.view.nodes.iter().map(|node| {
            let size = member(&node.name).and_then(|member| member.db_bytes);
            vec![
                node.name.clone(),
                if node.ready { "ready" } else { "!not ready" }.to_owned(),
                if node.roles.is_empty() { "agent".to_owned() } else { node.roles.join(", ") },
                node.version.clone(),
                node.internal_ip.clone(),
                node.os_image.clone(),
                node.kernel.clone(),
                age(self.at_unix_s.saturating_sub(node.created_unix_s)),
                size.map_or_else(String::new, bytes),
            ]
        });
        table(
            &["Node", "State", "Role", "Version", "Address", "System", "Kernel", "Age", "Store"],
            rows,
        )
    }

    /// Renders the certificates, earliest expiry first.
    fn certificates(&self) -> String {
        let mut certificates: Vec<&(String, CertificateView)> = self.certificates.iter().collect();
        certificates.sort_by_key(|(host, view)| (view.not_after_unix_s, host.clone()));
        let rows = certificates.into_iter().map(|(host, view)| {
            let remaining = view.not_after_unix_s.saturating_sub(self.at_unix_s);
            let expires_soon = remaining / 86_400 < CERTIFICATE_WARN_DAYS;
            let remaining = if remaining == 0 { "expired".to_owned() } else { age(remaining) };
            vec![
                host.clone(),
                view.file.clone(),
                view.subject.clone(),
                date(view.not_after_unix_s),
                if expires_soon { format!("!{remaining}") } else { remaining },
            ]
        });
        table(&["Host", "File", "Subject", "Until", "Left"], rows)
    }

    fn snapshots(&self) -> String {
        let format_time = |time: Option<u64>| time.map_or_else(|| "–".to_owned(), date);
        let rows = self.view.snapshots.iter().map(|snapshot_status| {
            let problem = snapshot_status.warnings().join("; ");
            vec![
                snapshot_status.node.clone(),
                snapshot_status.last.clone().unwrap_or_else(|| "none".to_owned()),
                format_time(snapshot_status.last_unix_s),
                format_time(snapshot_status.uploaded_unix_s),
                format_time(snapshot_status.next_unix_s),
                snapshot_status.schedule.clone(),
                if problem.is_empty() { problem } else { format!("!{problem}") },
            ]
        });
        table(&["Server", "Last good one", "Taken", "In S3", "Next", "Schedule", ""], rows)
    }

    fn runs(&self) -> String {
        let rows = self.runs.iter().map(|run| {
            let result = match (run.outcome, &run.message) {
                (RunStatus::Ok, _) => "ok".to_owned(),
                (RunStatus::Running, _) => "running".to_owned(),
                (RunStatus::Died, _) => "!died".to_owned(),
                (RunStatus::Failed, Some(message)) => {
                    format!("!{}", message.lines().next().unwrap_or_default())
                }
                (RunStatus::Failed, None) => "!failed".to_owned(),
            };
            let duration_ms = run.last_unix_ms.saturating_sub(run.began_unix_ms);
            vec![
                date(run.began_unix_ms / 1000),
                run.beginning.what.clone(),
                run.beginning.by.clone(),
                format!("{}.{} s", duration_ms / 1000, duration_ms % 1000 / 100),
                result,
            ]
        });
        let rows = table(&["Began", "What", "By", "Took", "Result"], rows);
        format!("{}{rows}", draw::timeline(&self.runs))
    }

    fn drill(&self) -> String {
        let Some(drill) = &self.drill else {
            return "<p class=\"dim\">None yet: <code>k3sup-rs verify</code> stops and kills servers in turn while clients write.</p>"
                .to_owned();
        };
        let lost = drill.lost.len();
        format!(
            "{}<p class=\"{}\">{}: {} writes acknowledged, {lost} lost</p>",
            draw::outages(&drill.failures),
            if lost == 0 { "dim" } else { "bad" },
            date(drill.at_unix_s),
            drill.acknowledged
        )
    }
}

fn section(title: &str, body: &str) -> String {
    format!("<section>\n<h2>{title}</h2>\n{body}\n</section>")
}

/// Formats a UTC time like `2026-11-21 10:45`.
fn date(unix_s: u64) -> String {
    // A host may report any number, and formatting a later year panics.
    let time =
        UNIX_EPOCH.checked_add(Duration::from_secs(unix_s)).filter(|_| unix_s < YEAR_10000_UNIX_S);
    let text = time.map(|at| humantime::format_rfc3339_seconds(at).to_string());
    text.map_or_else(
        || "?".to_owned(),
        |text| text.chars().take(16).collect::<String>().replace('T', " "),
    )
}

#[cfg(test)]
mod tests;
