//! Renders the cluster state as tables for `status` and `nodes`. Performs no I/O.

use std::fmt::Write as _;

use comfy_table::Table;
use k3sup_rs_cluster::snapshots::ServerSnapshotStatus;
use k3sup_rs_cluster::view::{ClusterView, MemberView, NodeView};
use k3sup_rs_core::quorum::{fault_tolerance, quorum};
use k3sup_rs_terminal::table::{render, table};

#[doc(hidden)]
pub use crate::compat::report_cluster::*;
use crate::ops::status::Overview;
use crate::ops::units::{age, bytes};

/// Certificates that expire in fewer days than this are highlighted.
const CERTIFICATE_WARN_DAYS: u64 = 30;

/// Renders the output of `status`: summary, members, nodes, certificates and warnings.
pub fn status(view: &ClusterView, now_unix_s: u64) -> String {
    full_status(&store_overview(view.clone()), now_unix_s)
}

/// Returns an overview that has nothing but `view`.
fn store_overview(view: ClusterView) -> Overview {
    let mut overview = Overview::default();
    (overview.view, overview.kubernetes_nodes) = (view, Some(Vec::new()));
    overview
}

/// Like [`status`], with Kubernetes' view.
pub(crate) fn full_status(overview: &Overview, now_unix_s: u64) -> String {
    let view = &overview.view;
    let mut text = summary(view);
    if let Some(kubernetes) = &view.kubernetes {
        let _ = write!(text, "\nKubernetes {}", kubernetes.version);
    }
    text.extend(api_servers(overview).map(|line| format!("\n{line}")));
    for (build, hosts) in &overview.builds {
        let _ = write!(text, "\nbuild   {} on {}", short_build(build), hosts.join(", "));
    }
    if !view.members.is_empty() {
        let _ = write!(text, "\n\n{}", members(view));
    }
    let _ = write!(text, "\n\n{}", node_table(overview, now_unix_s, false));
    if !view.certificates.is_empty() {
        let _ = write!(text, "\n\n{}", certificates(view, now_unix_s));
    }
    if !view.snapshots.is_empty() {
        let _ = write!(text, "\n\n{}", snapshots(view, now_unix_s));
    }
    for warning in warnings(overview, now_unix_s) {
        let _ = write!(text, "\nwarning: {warning}");
    }
    text
}

/// Renders the compact output of `status --watch`: the fast-changing state and the hosts' `loads`.
pub fn watch_status(view: &ClusterView, loads: &str, now_unix_s: u64) -> String {
    compact_status(&store_overview(view.clone()), loads, now_unix_s)
}

/// Like [`watch_status`], with Kubernetes' view.
pub(crate) fn compact_status(overview: &Overview, loads: &str, now_unix_s: u64) -> String {
    let view = &overview.view;
    let mut text = summary(view);
    text.extend(api_servers(overview).map(|line| format!("\n{line}")));
    if !view.members.is_empty() {
        let _ = write!(text, "\n\n{}", members(view));
    }
    let _ = write!(text, "\n\n{loads}");
    let first = view.certificates.iter().min_by_key(|certificate| certificate.not_after_unix_s);
    if let Some(first) = first {
        let remaining = age(first.not_after_unix_s.saturating_sub(now_unix_s));
        let _ = write!(text, "\n\nthe first certificate expires in {remaining}: {}", first.file);
    }
    for warning in warnings(overview, now_unix_s) {
        let _ = write!(text, "\nwarning: {warning}");
    }
    text
}

fn summary(view: &ClusterView) -> String {
    // Only K3s can be ready without store members.
    if view.members.is_empty() && view.ready {
        let kind = "SQLite or an external datastore: it has no members here";
        return format!("cluster {}\nstore   {kind}", view.cluster_id);
    }
    let voters = view.members.iter().filter(|member| member.voter).count();
    let healthy = view.members.iter().filter(|member| member.voter && member.healthy).count();
    let state = match fault_tolerance(voters, healthy) {
        Some(1) => "survives 1 more failure".to_owned(),
        Some(0) => "survives no further failure".to_owned(),
        Some(more) => format!("survives {more} more failures"),
        None => "QUORUM LOST: writes and linearizable reads fail".to_owned(),
    };
    let needed = quorum(voters);
    let leader = view.leader_id.as_deref().map_or("none", |id| member_name(view, id));
    format!(
        "cluster {}  term {}  revision {}\nleader  {leader}\nquorum  {healthy} of {voters} voters \
         healthy, {needed} needed: {state}",
        view.cluster_id, view.term, view.revision
    )
}

/// Abbreviates the SHA-256 of a program.
pub(crate) fn short_build(sha256: &str) -> &str {
    sha256.get(..12).unwrap_or(sha256)
}

/// Summarizes the API servers in one line, if the cluster has any.
pub(crate) fn api_servers(overview: &Overview) -> Option<String> {
    let servers = &overview.api_servers;
    let hosts = |ready: Option<bool>| -> Vec<&str> {
        servers.iter().filter(|it| it.ready == ready).map(|it| it.host.as_str()).collect()
    };
    let mut line = format!("API servers  {} of {} ready", hosts(Some(true)).len(), servers.len());
    for (label, hosts) in [("NOT READY", hosts(Some(false))), ("not checked", hosts(None))] {
        if !hosts.is_empty() {
            let _ = write!(line, "; {label}: {}", hosts.join(", "));
        }
    }
    (!servers.is_empty()).then_some(line)
}

fn member_name<'a>(view: &'a ClusterView, id: &'a str) -> &'a str {
    let member = view.members.iter().find(|member| member.id == id);
    member.map(|member| member.name.as_str()).filter(|name| !name.is_empty()).unwrap_or(id)
}

fn members(view: &ClusterView) -> String {
    let mut rows = table([
        "MEMBER",
        "ID",
        "ROLE",
        "HEALTHY",
        "TERM",
        "LAG",
        "DB SIZE",
        "VERSION",
        "CLIENT URL",
    ]);
    for member in &view.members {
        rows.add_row([
            if member.name.is_empty() { "<unstarted>" } else { &member.name }.to_owned(),
            member.hex_id().unwrap_or("-").to_owned(),
            role(view, member).to_owned(),
            if member.healthy { "yes" } else { "NO" }.to_owned(),
            if member.healthy { view.term.to_string() } else { "-".to_owned() },
            member.lag.map_or("-".to_owned(), |lag| lag.to_string()),
            member.db_bytes.map_or("-".to_owned(), bytes),
            member.version.clone().unwrap_or_else(|| "-".to_owned()),
            member.client_urls.join(","),
        ]);
    }
    render(&mut rows)
}

fn role(view: &ClusterView, member: &MemberView) -> &'static str {
    if view.leader_id.as_ref() == Some(&member.id) {
        "leader"
    } else if member.voter {
        "voter"
    } else {
        "learner"
    }
}

/// Renders the nodes like `kubectl get nodes`, or like `-o wide` if `wide` is set.
pub fn nodes(nodes: &[NodeView], now_unix_s: u64, wide: bool) -> String {
    let view = ClusterView { nodes: nodes.to_vec(), ..ClusterView::default() };
    node_table(&store_overview(view), now_unix_s, wide)
}

/// Like [`nodes`], with Kubernetes' view.
pub(crate) fn node_table(overview: &Overview, now_unix_s: u64, wide: bool) -> String {
    let mut rows =
        if wide { wide_header() } else { table(["NAME", "STATUS", "ROLES", "AGE", "VERSION"]) };
    for node in &overview.kubernetes_view().nodes {
        let mut row = vec![
            node.name.clone(),
            overview.node_status(node),
            if node.roles.is_empty() { "<none>".to_owned() } else { node.roles.join(",") },
            age(now_unix_s.saturating_sub(node.created_unix_s)),
            node.version.clone(),
        ];
        if wide {
            row.extend([node.internal_ip.clone(), node.os_image.clone(), node.kernel.clone()]);
        }
        rows.add_row(row);
    }
    render(&mut rows)
}

fn wide_header() -> Table {
    let header =
        ["NAME", "STATUS", "ROLES", "AGE", "VERSION", "INTERNAL-IP", "OS-IMAGE", "KERNEL-VERSION"];
    table(header)
}

fn certificates(view: &ClusterView, now_unix_s: u64) -> String {
    let mut rows = table(["CERTIFICATE", "SUBJECT", "ISSUER", "EXPIRES IN"]);
    for certificate in &view.certificates {
        let remaining = certificate.not_after_unix_s.checked_sub(now_unix_s);
        rows.add_row([
            certificate.file.clone(),
            certificate.subject.clone(),
            certificate.issuer.clone(),
            remaining.map_or("EXPIRED".to_owned(), age),
        ]);
    }
    render(&mut rows)
}

fn snapshots(view: &ClusterView, now_unix_s: u64) -> String {
    let mut rows = table(["SNAPSHOTS OF", "LAST SAVED", "AGE", "IN S3", "NEXT IN", "SCHEDULE"]);
    let ago = |time: Option<u64>| {
        time.map_or("-".to_owned(), |time| age(now_unix_s.saturating_sub(time)))
    };
    for snapshot_status in &view.snapshots {
        let next = snapshot_status.next_unix_s.map(|next| next.saturating_sub(now_unix_s));
        rows.add_row([
            snapshot_status.node.clone(),
            snapshot_status.last.clone().unwrap_or_else(|| "none".to_owned()),
            ago(snapshot_status.last_unix_s),
            ago(snapshot_status.uploaded_unix_s),
            next.map_or("-".to_owned(), age),
            if snapshot_status.schedule.is_empty() { "none" } else { &snapshot_status.schedule }
                .to_owned(),
        ]);
    }
    render(&mut rows)
}

fn warnings(overview: &Overview, now_unix_s: u64) -> Vec<String> {
    let view = &overview.view;
    let mut warnings: Vec<String> =
        view.alarms.iter().map(|alarm| format!("alarm {alarm}")).collect();
    let problem = view.kubernetes.as_ref().and_then(|kubernetes| kubernetes.problem.as_ref());
    warnings.extend(overview.problems.iter().cloned());
    let problem = problem.filter(|problem| !warnings.iter().any(|line| line.ends_with(*problem)));
    warnings.extend(problem.map(|problem| format!("Kubernetes on {}: {problem}", view.node_name)));
    let voters = view.members.iter().filter(|member| member.voter).count();
    if voters > 0 && voters.is_multiple_of(2) {
        warnings.push(format!(
            "{voters} voters survive no more failures than {}; use an odd number of voters",
            voters - 1
        ));
    }
    warnings.extend(view.snapshots.iter().flat_map(ServerSnapshotStatus::warnings));
    for member in view.members.iter().filter(|member| !member.healthy) {
        let name = if member.name.is_empty() { &member.id } else { &member.name };
        warnings.push(format!("member {name} does not answer, or has no contact with the leader"));
    }
    for node in view.nodes.iter().filter(|node| !node.ready) {
        warnings.push(format!("node {} is not ready", node.name));
    }
    for certificate in &view.certificates {
        let left_days = certificate.not_after_unix_s.saturating_sub(now_unix_s) / 86_400;
        if left_days < CERTIFICATE_WARN_DAYS {
            warnings.push(format!("{} expires in {left_days} days", certificate.file));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::view::CertificateView;

    use super::*;

    fn member(name: &str, id: &str, healthy: bool) -> MemberView {
        MemberView {
            id: id.into(),
            name: name.into(),
            client_urls: vec![format!("https://{id}:2379")],
            voter: true,
            healthy,
            lag: healthy.then_some(3),
            db_bytes: healthy.then_some(2048),
            version: healthy.then(|| "0.1.0".into()),
            ..MemberView::default()
        }
    }

    fn view() -> ClusterView {
        ClusterView {
            cluster_id: "c1".into(),
            term: 4,
            revision: 77,
            leader_id: Some("b".into()),
            members: vec![
                member("s1-x", "a", true),
                member("s2-x", "b", true),
                member("s3-x", "c", false),
            ],
            nodes: vec![NodeView { name: "agent1".into(), ready: true, ..NodeView::default() }],
            certificates: vec![CertificateView {
                file: "server/tls/x.crt".into(),
                not_after_unix_s: 86_400,
                ..CertificateView::default()
            }],
            ..ClusterView::default()
        }
    }

    #[test]
    fn status_says_what_a_person_needs() {
        insta::assert_snapshot!(status(&view(), 100));
    }

    #[test]
    fn watch_output_fits_a_small_terminal() {
        let text = watch_status(&view(), "HOST   LOAD\na      0.5", 100);
        assert!(text.contains("MEMBER") && text.contains("a      0.5"), "{text}");
        assert!(text.contains("the first certificate expires in"), "{text}");
        assert!(!text.contains("CERTIFICATE") && text.lines().count() < 20, "{text}");
    }

    #[test]
    fn a_store_without_members_has_lost_no_quorum() {
        let view = ClusterView { members: Vec::new(), ready: true, ..view() };
        let text = status(&view, 100);
        assert!(text.contains("store   SQLite or an external datastore"), "{text}");
        assert!(!text.contains("quorum") && !text.contains("MEMBER"), "{text}");
    }

    #[test]
    fn lost_quorum_is_prominent() {
        let mut view = view();
        view.leader_id = None;
        for member in &mut view.members {
            member.healthy = member.id == "a";
        }
        assert!(
            summary(&view)
                .contains("leader  none\nquorum  1 of 3 voters healthy, 2 needed: QUORUM LOST")
        );
    }
}
