//! Checks when each host's certificates expire.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::view::CertificateView;

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::installation::restart_remedy;
use super::limits::{CA_EXPIRY_WARNING_DAYS, LEAF_EXPIRY_WARNING_DAYS};

const DAY_S: u64 = 86_400;

/// Returns, for each host, one finding per certificate that expires soon, or else one with the
/// shortest remaining validity.
pub(super) fn check(cluster: &ClusterFacts) -> Vec<Problem> {
    let host_findings = |host: &HostObservation| -> Vec<Problem> {
        let found = host_certificates(cluster, host).into_iter().chain(check_rotation(host));
        found.map(|found| found.on(&host.name)).collect()
    };
    cluster.hosts.iter().flat_map(host_findings).collect()
}

fn host_certificates(cluster: &ClusterFacts, host: &HostObservation) -> Vec<Problem> {
    let on_disk = &host.certificates;
    let certificates = match (&host.view, on_disk.is_empty()) {
        (Some(view), true) => &view.certificates,
        _ => on_disk,
    };
    let Some(earliest_expiry) =
        certificates.iter().map(|certificate| certificate.not_after_unix_s).min()
    else {
        return Vec::new();
    };
    let findings: Vec<Problem> = certificates
        .iter()
        .filter_map(|certificate| check_expiry(cluster, host, certificate))
        .collect();
    if findings.is_empty() {
        let days = earliest_expiry.saturating_sub(cluster.now_unix_s) / DAY_S;
        return vec![Problem::passed(Check::Certificates, format!("{days} days"))];
    }
    findings
}

fn check_expiry(
    cluster: &ClusterFacts,
    host: &HostObservation,
    certificate: &CertificateView,
) -> Option<Problem> {
    let is_ca = certificate.subject == certificate.issuer || certificate.file.ends_with("-ca.crt");
    let remaining_s = certificate.not_after_unix_s.checked_sub(cluster.now_unix_s);
    let remedy = if is_ca {
        Remedy::run("certificate rotate-ca")
    } else {
        // A starting node renews the certificates that have fewer than 120 days left.
        restart_remedy(host)
    };
    let file = format!("{}/{}", host.data_dir, certificate.file);
    let Some(days) = remaining_s.map(|remaining| remaining / DAY_S) else {
        let days_expired = (cluster.now_unix_s - certificate.not_after_unix_s) / DAY_S;
        let message = format!("the certificate {file} expired {days_expired} days ago");
        return Some(Problem::failure(Check::Certificates, "over", message).advise(remedy));
    };
    if days >= if is_ca { CA_EXPIRY_WARNING_DAYS } else { LEAF_EXPIRY_WARNING_DAYS } {
        return None;
    }
    let message = format!("the certificate {file} expires in {days} days");
    Some(Problem::warning(Check::Certificates, format!("{days} days"), message).advise(remedy))
}

/// Warns about the CAs that a rotation keeps between its stages.
fn check_rotation(host: &HostObservation) -> Option<Problem> {
    let is_staged = |file: &str| file.contains("/next/") || file.contains("/previous/");
    host.certificates.iter().any(|certificate| is_staged(&certificate.file)).then(|| {
        let message = "a rotation of the CAs is unfinished, and no server can join until it ends";
        Problem::warning(Check::Certificates, "rotating", message)
            .advise(Remedy::run("certificate rotate-ca"))
    })
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity::{self, Bad, Good, Warning};
    use k3sup_rs_protocol::layout::Distribution;
    use k3sup_rs_protocol::view::ClusterView;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn certificate(file: &str, days: i64) -> CertificateView {
        CertificateView {
            file: file.to_owned(),
            subject: "x".to_owned(),
            issuer: "y".to_owned(),
            not_after_unix_s: NOW.checked_add_signed(days * 86_400).unwrap(),
        }
    }

    fn found(
        distribution: Distribution,
        certificates: Vec<CertificateView>,
    ) -> Vec<(Severity, String)> {
        let host = HostObservation {
            name: "s1".to_owned(),
            data_dir: "/data".to_owned(),
            service_name: "k3sup".to_owned(),
            certificates,
            ..HostObservation::default()
        };
        let cluster = ClusterFacts {
            distribution,
            hosts: vec![host],
            now_unix_s: NOW,
            ..ClusterFacts::default()
        };
        let summarize =
            |found: Problem| (found.severity, format!("{} {}", found.value, found.remedy));
        check(&cluster).into_iter().map(summarize).collect()
    }

    #[test]
    fn each_certificate_is_judged_by_its_kind() {
        for (file, days, expected) in [
            ("server/tls/serving.crt", 365, Good),
            ("server/tls/serving.crt", 30, Good),
            ("server/tls/serving.crt", 29, Warning),
            ("server/tls/serving.crt", 0, Warning),
            ("server/tls/serving.crt", -1, Bad),
            ("server/tls/server-ca.crt", 180, Good),
            ("server/tls/server-ca.crt", 179, Warning),
            ("server/tls/server-ca.crt", -1, Bad),
        ] {
            let found = found(Distribution::Embedded, vec![certificate(file, days)]);
            assert_eq!(found.len(), 1);
            assert_eq!(found[0].0, expected, "{file} {days}");
        }
    }

    #[test]
    fn advice_depends_on_the_certificate_kind() {
        let leaf = || vec![certificate("server/tls/serving.crt", 3)];
        let ca = || vec![certificate("server/tls/server-ca.crt", 3)];
        let action = |distribution, certificates| found(distribution, certificates).remove(0).1;
        assert!(action(Distribution::Embedded, leaf()).contains("`k3sup-rs up`"));
        assert!(action(Distribution::K3s, ca()).contains("rotate-ca"));
        assert!(action(Distribution::Embedded, ca()).contains("rotate-ca"));
    }

    #[test]
    fn reports_all_expiring_certificates_and_falls_back_to_the_node_view() {
        let expiring =
            vec![certificate("a.crt", 1), certificate("b.crt", 400), certificate("c.crt", -9)];
        let severities: Vec<Severity> =
            found(Distribution::Embedded, expiring).iter().map(|found| found.0).collect();
        assert_eq!(severities, [Warning, Bad]);
        assert!(found(Distribution::Embedded, Vec::new()).is_empty());
        let view =
            ClusterView { certificates: vec![certificate("a.crt", 200)], ..ClusterView::default() };
        let host = HostObservation { view: Some(view), ..HostObservation::default() };
        let cluster =
            ClusterFacts { hosts: vec![host], now_unix_s: NOW, ..ClusterFacts::default() };
        assert_eq!(check(&cluster)[0].value, "200 days");
    }
}
