//! Renders the cluster state as tables for `status` and `nodes`. Performs no I/O.

use std::fmt::Write as _;

use k3sup_rs_core::quorum::{fault_tolerance, quorum};
use k3sup_rs_ops::status::Overview;
use k3sup_rs_ops::units::{age, bytes};
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use k3sup_rs_protocol::view::{ClusterView, MemberView, NodeView};
use k3sup_rs_terminal::table::{render, table_of};

use super::checks::count;
use super::short::{host_list, wrapped};

/// Certificates that expire in fewer days than this are highlighted.
const CERTIFICATE_WARN_DAYS: u64 = 30;

/// The width into which the tables of `status` fit.
const WIDTH: usize = 80;

const NODE_HEADER: [&str; 5] = ["NAME", "STATUS", "ROLES", "AGE", "VERSION"];

/// The options for the text of `status`.
#[derive(Clone, Copy, Default)]
pub(crate) struct StatusLayout {
    /// Whether to show the certificates and all columns.
    pub(crate) is_verbose: bool,
    /// The width at which sentences are wrapped. In a pipe, each stays on one line.
    pub(crate) terminal_width: Option<usize>,
}

/// Renders the output of `status`: verdict, summary, members, nodes, snapshots and warnings.
pub(crate) fn full_status(overview: &Overview, now_unix_s: u64, layout: StatusLayout) -> String {
    let (view, warnings) = (&overview.view, warnings(overview, now_unix_s));
    let width = if layout.is_verbose { usize::MAX } else { WIDTH };
    let labelled = |label: &str, text: &str| {
        format!("{label}{}", wrapped(text, label.len(), layout.terminal_width))
    };
    let mut lines = vec![verdict(overview, warnings.len()), String::new(), summary(view)];
    for (build, hosts) in &overview.builds {
        lines
            .push(labelled("build   ", &format!("{} on {}", short_build(build), host_list(hosts))));
    }
    let expiry = view.certificates.iter().map(|certificate| certificate.not_after_unix_s).min();
    lines.extend(expiry.map(|expiry| match expiry.checked_sub(now_unix_s) {
        Some(remaining) => format!("certs   the first expires in {}", age(remaining)),
        None => "certs   one has EXPIRED".to_owned(),
    }));
    lines.extend(view.kubernetes.iter().map(|it| format!("Kubernetes {}", it.version)));
    lines.extend(api_servers(overview).map(|line| labelled("", &line)));
    let mut sections = vec![lines.join("\n")];
    if !view.members.is_empty() {
        sections.push(members(view, width));
    }
    let rows = node_rows(overview, now_unix_s, false);
    sections.push(fitted(&NODE_HEADER, rows, &["AGE", "ROLES"], width));
    if layout.is_verbose && !view.certificates.is_empty() {
        sections.push(certificates(view, now_unix_s));
    }
    if !view.snapshots.is_empty() {
        sections.push(snapshots(view, now_unix_s, width));
    }
    if !warnings.is_empty() {
        let lines: Vec<String> = warnings.iter().map(|it| labelled("warning: ", it)).collect();
        sections.push(lines.join("\n"));
    }
    sections.join("\n\n")
}

/// Says in one sentence whether the cluster works.
fn verdict(overview: &Overview, warnings: usize) -> String {
    let (view, api_servers) = (&overview.view, &overview.api_servers);
    let is_unready = |node: &NodeView| overview.node_status(node).starts_with("NotReady");
    let failed_apis = api_servers.iter().filter(|it| it.ready == Some(false)).count();
    let state = if view.leader_id.is_none() {
        "is down: its store has no leader".to_owned()
    } else if !view.alarms.is_empty() {
        "is failing: its store has an alarm".to_owned()
    } else if overview.lacks_api() {
        "is down: no API server is ready".to_owned()
    } else if warnings > 0 {
        format!("needs attention: {} below", count(warnings, "warning"))
    } else if failed_apis > 0 || view.nodes.iter().any(is_unready) {
        "needs attention: a node is not ready".to_owned()
    } else if let Some(node) = overview.kubernetes_nodes.iter().flatten().find(|it| it.is_cordoned)
    {
        format!("runs, but {} is cordoned", node.name)
    } else {
        "is healthy".to_owned()
    };
    match overview.cluster_name.as_str() {
        "" => format!("The cluster {state}."),
        name => format!("Cluster {name} {state}."),
    }
}

/// Renders a table, and omits its `optional` columns in this order until it fits into `width`.
fn fitted(header: &[&str], mut rows: Vec<Vec<String>>, optional: &[&str], width: usize) -> String {
    let (mut header, mut optional) = (header.to_vec(), optional.iter());
    loop {
        let mut table = table_of(&header);
        table.add_rows(rows.clone());
        let text = render(&mut table);
        let next = optional.next().and_then(|name| header.iter().position(|it| it == name));
        match next {
            Some(column) if text.lines().any(|line| line.chars().count() > width) => {
                header.remove(column);
                for row in &mut rows {
                    row.remove(column);
                }
            }
            _ => return text,
        }
    }
}

/// Renders the compact output of `status --watch`: the fast-changing state and the hosts' `loads`.
pub(crate) fn compact_status(overview: &Overview, loads: &str, now_unix_s: u64) -> String {
    let (view, warnings) = (&overview.view, warnings(overview, now_unix_s));
    let mut text = format!("{}\n{}", verdict(overview, warnings.len()), summary(view));
    text.extend(api_servers(overview).map(|line| format!("\n{line}")));
    if !view.members.is_empty() {
        let _ = write!(text, "\n\n{}", members(view, WIDTH));
    }
    let _ = write!(text, "\n\n{loads}");
    let first = view.certificates.iter().min_by_key(|certificate| certificate.not_after_unix_s);
    if let Some(first) = first {
        let remaining = age(first.not_after_unix_s.saturating_sub(now_unix_s));
        let _ = write!(text, "\n\nthe first certificate expires in {remaining}: {}", first.file);
    }
    for warning in warnings {
        let _ = write!(text, "\nwarning: {warning}");
    }
    text
}

fn summary(view: &ClusterView) -> String {
    // Only K3s can be ready without store members.
    if view.members.is_empty() && view.ready {
        let kind = "SQLite or an external datastore: it has no members here";
        return format!("ID      {}\nstore   {kind}", view.cluster_id);
    }
    let voters = view.members.iter().filter(|member| member.voter).count();
    let healthy = view.members.iter().filter(|member| member.voter && member.healthy).count();
    let state = match fault_tolerance(voters, healthy) {
        Some(1) => "survives 1 more failure".to_owned(),
        Some(0) => "survives no further failure".to_owned(),
        Some(more) => format!("survives {more} more failures"),
        None => "QUORUM LOST, so writes fail".to_owned(),
    };
    let needed = quorum(voters);
    let leader = view.leader_id.as_deref().map_or("none", |id| member_name(view, id));
    format!(
        "ID      {}  term {}  revision {}\nleader  {leader}\nquorum  {healthy} of {voters} voters \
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

fn members(view: &ClusterView, width: usize) -> String {
    let header =
        ["MEMBER", "ID", "ROLE", "HEALTHY", "TERM", "LAG", "DB SIZE", "VERSION", "CLIENT URL"];
    let mut rows = Vec::new();
    for member in &view.members {
        rows.push(vec![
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
    fitted(&header, rows, &["TERM", "CLIENT URL", "VERSION", "ID"], width)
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
pub(crate) fn node_table(overview: &Overview, now_unix_s: u64, wide: bool) -> String {
    let mut header = NODE_HEADER.to_vec();
    if wide {
        header.extend(["INTERNAL-IP", "OS-IMAGE", "KERNEL-VERSION"]);
    }
    fitted(&header, node_rows(overview, now_unix_s, wide), &[], usize::MAX)
}

fn node_rows(overview: &Overview, now_unix_s: u64, wide: bool) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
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
        rows.push(row);
    }
    rows
}

fn certificates(view: &ClusterView, now_unix_s: u64) -> String {
    let mut rows = table_of(&["CERTIFICATE", "SUBJECT", "ISSUER", "EXPIRES IN"]);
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

fn snapshots(view: &ClusterView, now_unix_s: u64, width: usize) -> String {
    let header = ["SNAPSHOTS OF", "LAST SAVED", "AGE", "IN S3", "NEXT IN", "SCHEDULE"];
    let mut rows = Vec::new();
    let ago = |time: Option<u64>| {
        time.map_or("-".to_owned(), |time| age(now_unix_s.saturating_sub(time)))
    };
    for snapshot_status in &view.snapshots {
        let next = snapshot_status.next_unix_s.map(|next| next.saturating_sub(now_unix_s));
        rows.push(vec![
            snapshot_status.node.clone(),
            snapshot_status.last.clone().unwrap_or_else(|| "none".to_owned()),
            ago(snapshot_status.last_unix_s),
            ago(snapshot_status.uploaded_unix_s),
            next.map_or("-".to_owned(), age),
            if snapshot_status.schedule.is_empty() { "none" } else { &snapshot_status.schedule }
                .to_owned(),
        ]);
    }
    fitted(&header, rows, &["SCHEDULE", "NEXT IN", "LAST SAVED"], width)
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
    use k3sup_rs_protocol::view::CertificateView;

    use super::*;

    fn store_overview(view: ClusterView) -> Overview {
        Overview { view, kubernetes_nodes: Some(Vec::new()), ..Overview::default() }
    }

    fn status(view: &ClusterView, now_unix_s: u64) -> String {
        full_status(&store_overview(view.clone()), now_unix_s, StatusLayout::default())
    }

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
    fn status_starts_with_a_verdict_and_fits_80_columns() {
        let mut overview = store_overview(view());
        "prod".clone_into(&mut overview.cluster_name);
        for member in &mut overview.view.members {
            member.name.insert_str(0, "control-plane-in-the-first-rack-");
        }
        let layout = StatusLayout { is_verbose: false, terminal_width: Some(WIDTH) };
        let text = full_status(&overview, 100, layout);
        assert!(text.starts_with("Cluster prod needs attention: 2 warnings below.\n"), "{text}");
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        let text = full_status(&overview, 100, StatusLayout { is_verbose: true, ..layout });
        assert!(text.contains("CLIENT URL") && text.contains("CERTIFICATE"), "{text}");

        assert_eq!(verdict(&overview, 0), "Cluster prod is healthy.");
        let mut cordoned = k3sup_rs_protocol::health::NodeState::default();
        (cordoned.name, cordoned.is_cordoned) = ("a1".to_owned(), true);
        overview.kubernetes_nodes = Some(vec![cordoned]);
        assert_eq!(verdict(&overview, 0), "Cluster prod runs, but a1 is cordoned.");
        overview.view.leader_id = None;
        assert_eq!(verdict(&overview, 0), "Cluster prod is down: its store has no leader.");
    }

    #[test]
    fn watch_output_fits_a_small_terminal() {
        let text = compact_status(&store_overview(view()), "HOST   LOAD\na      0.5", 100);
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
