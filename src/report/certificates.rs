//! Renders certificates as rows with K3s's field names.

use k3sup_rs_core::pki::tree::RENEW_DAYS;
use k3sup_rs_node::node::snapshots::api::rfc3339;
use k3sup_rs_ops::units::age;
use k3sup_rs_protocol::view::CertificateView;
use k3sup_rs_terminal::table;
use serde::Serialize;

/// The number of seconds in a day.
const DAY_S: u64 = 86_400;

/// A certificate and its host.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Row {
    /// The host, or empty for the local node.
    #[serde(skip_serializing_if = "String::is_empty")]
    host: String,
    filename: String,
    subject: String,
    issuer: String,
    expiry_time: String,
    residual_time: String,
    status: &'static str,
}

impl Row {
    /// Returns the host and file of the certificate if it has expired.
    pub(crate) fn expired_name(&self) -> Option<String> {
        (self.status == "EXPIRED")
            .then(|| format!("{} {}", self.host, self.filename).trim().to_owned())
    }
}

/// Describes a certificate of `host` at the Unix time `now`.
pub(crate) fn row(host: &str, view: CertificateView, now: u64) -> Row {
    let remaining_s = view.not_after_unix_s.saturating_sub(now);
    Row {
        host: host.to_owned(),
        filename: view.file,
        subject: view.subject,
        issuer: view.issuer,
        expiry_time: rfc3339(view.not_after_unix_s),
        residual_time: age(remaining_s),
        status: match remaining_s / DAY_S {
            _ if remaining_s == 0 => "EXPIRED",
            0..RENEW_DAYS => "WARNING",
            _ => "OK",
        },
    }
}

/// Returns a table with one line for each certificate.
pub(crate) fn text(rows: &[Row]) -> String {
    let mut table = table::table(["HOST", "FILE", "SUBJECT", "ISSUER", "UNTIL", "LEFT", "STATE"]);
    for row in rows {
        table.add_row([
            if row.host.is_empty() { "-" } else { &row.host },
            &row.filename,
            &row.subject,
            &row.issuer,
            &row.expiry_time,
            &row.residual_time,
            row.status,
        ]);
    }
    table::render(&mut table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_expiry_that_a_host_reports_can_be_shown() {
        for (not_after_unix_s, expected) in [
            (0, "1970-01-01T00:00:00Z"),
            (253_402_300_800, "+10000-01-01T00:00:00Z"),
            (u64::MAX, ""),
        ] {
            let view = CertificateView { not_after_unix_s, ..CertificateView::default() };
            assert_eq!(row("a", view, 0).expiry_time, expected);
        }
    }
}
