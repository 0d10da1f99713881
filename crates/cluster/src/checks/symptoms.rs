//! Uses earlier findings as the likely causes of later ones.

use k3sup_rs_core::problem::{Check, Problem, Severity};

/// The checks whose failure can slow a member down or cause leader loss.
pub(super) const SLOWDOWN_CAUSES: &[Check] = &[
    Check::Reach,
    Check::Disk,
    Check::DiskSpeed,
    Check::Network,
    Check::RoundTrip,
    Check::Processors,
    Check::Memory,
];

/// The checks whose failure can keep a node from running.
pub(super) const OUTAGE_CAUSES: &[Check] =
    &[Check::Certificates, Check::Disk, Check::Ports, Check::Clock, Check::Network, Check::Memory];

/// Findings that may be causes.
pub(super) struct Symptoms<'a>(pub(super) &'a [Problem]);

impl Symptoms<'_> {
    /// Joins the messages of the problems that `checks` found on `host`. Returns `None` if there
    /// are none.
    pub(super) fn causes_on(&self, host: &str, checks: &[Check]) -> Option<String> {
        let is_cause = |finding: &&Problem| {
            finding.severity >= Severity::Warning
                && checks.contains(&finding.check)
                && finding.host() == Some(host)
        };
        let texts: Vec<&str> =
            self.0.iter().filter(is_cause).map(|finding| finding.message.as_str()).collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }
}

/// Returns `; likely because …`, or an empty string if no cause is known.
pub(super) fn cause_suffix(cause: Option<&str>) -> String {
    cause.map_or_else(String::new, |cause| format!("; likely because {cause}"))
}
