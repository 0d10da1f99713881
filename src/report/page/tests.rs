//! Tests the contents of the report and its HTML escaping.

use k3sup_rs_protocol::view::{MemberView, NodeView};
use k3sup_rs_runner::JournalHeader;

use super::*;

fn page() -> Page {
    let node = |name: &str, roles: &[&str], ready| NodeView {
        name: name.into(),
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        ready,
        version: "1.2.3".into(),
        internal_ip: "10.0.0.1".into(),
        ..NodeView::default()
    };
    let member = |name: &str| MemberView {
        id: name.into(),
        name: format!("{name}-12345678"),
        voter: true,
        healthy: true,
        ..MemberView::default()
    };
    let run = |at, outcome, message: Option<&str>| RunRecord {
        beginning: JournalHeader { what: "up".into(), ..JournalHeader::default() },
        began_unix_ms: at,
        last_unix_ms: at + 2500,
        outcome,
        exit: None,
        message: message.map(str::to_owned),
        check: false,
        damaged: 0,
    };
    Page {
        cluster: "<b>prod</b>".into(),
        at_unix_s: 1_800_000_000,
        view: ClusterView {
            leader_id: Some("s1".into()),
            members: vec![member("s1"), member("s2"), member("s3")],
            nodes: vec![
                node("s1", &["control-plane", "etcd"], true),
                node("s2", &["control-plane", "etcd"], false),
                node("a1", &[], true),
            ],
            ..ClusterView::default()
        },
        balancers: vec![("lb1".into(), "10.0.0.9".into())],
        certificates: vec![(
            "s1".into(),
            CertificateView {
                file: "tls/a.crt".into(),
                not_after_unix_s: 1_800_086_400,
                ..CertificateView::default()
            },
        )],
        silent: vec![("a2".into(), "no <route>".into())],
        runs: vec![
            run(1_799_999_000_000, RunStatus::Failed, Some("failed on s2")),
            run(1_799_990_000_000, RunStatus::Ok, None),
        ],
        drill: serde_json::from_str(
            r#"{"at_unix_s": 1799999999, "acknowledged": 900, "failures": [
                {"failure": "killed", "hosts": ["s1"], "led": true, "outage_ms": 1530},
                {"failure": "load-balancer", "hosts": ["lb1"], "outage_ms": null}]}"#,
        )
        .unwrap(),
    }
}

#[test]
fn report_shows_state_and_problems() {
    let html = page().html(&Overview::default());
    for part in [
        "<title>&lt;b&gt;prod&lt;/b&gt;</title>",
        "survives the loss of 1 server",
        "a2 does not answer: no &lt;route&gt;",
        "10.0.0.1, leader",
        "<td class=\"bad\">not ready</td>",
        "<td class=\"bad\">24h</td>",
        "<td class=\"bad\">failed on s2</td>",
        "killed s1 (leader)",
        "1.53 s",
        "not seen by any client",
        "900 writes acknowledged, 0 lost",
    ] {
        assert!(html.contains(part), "{part}: {html}");
    }
    assert!(
        !html.contains("<b>") && !html.contains("http"),
        "unescaped markup or an external resource"
    );
}

#[test]
fn an_empty_cluster_has_a_page_too() {
    let html = Page { cluster: "x".into(), ..Page::default() }.html(&Overview::default());
    assert!(html.contains("quorum lost") && html.contains("None yet"), "{html}");
}

#[test]
fn host_data_is_escaped_and_cannot_panic() {
    let markup = || "\"><script>".to_owned();
    let mut page = page();
    for node in &mut page.view.nodes {
        (node.name, node.version, node.internal_ip) = (markup(), markup(), markup());
        (node.os_image, node.kernel, node.roles) = (markup(), markup(), vec![markup()]);
    }
    for (_, certificate) in &mut page.certificates {
        (certificate.file, certificate.subject) = (markup(), markup());
        certificate.not_after_unix_s = 1 << 40;
    }
    page.runs[0].message = Some(markup());
    let html = page.html(&Overview::default());
    assert!(!html.contains("<script") && html.contains("<td>?</td>"), "{html}");
}
