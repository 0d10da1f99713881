//! Applies `doctor_acknowledged`, the list of the warnings that the user has accepted.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};

use crate::health::OUTAGES;

/// The start of the message of an acknowledged warning.
pub const ACKNOWLEDGED: &str = "acknowledged: ";

/// Returns whether `message` has `text`, and not only as the start of a longer name.
fn has_phrase(message: &str, text: &str) -> bool {
    let is_in_name = |it: char| it.is_alphanumeric() || it == '-';
    !text.ends_with(is_in_name) && message.contains(text)
        || message.split(text).skip(1).any(|rest| !rest.starts_with(is_in_name))
}

/// Splits an entry into the name of a check, and a part of a message.
fn split(entry: &str) -> (&str, &str) {
    let (check, text) = entry.split_once(' ').unwrap_or((entry, ""));
    (check, text.trim())
}

/// Returns the problem with `entry`, if it names no check.
pub fn acknowledgement_problem(entry: &str) -> Option<String> {
    let (name, checks) = (split(entry).0, || Check::ALL.iter().map(|check| check.name()));
    let names = || checks().collect::<Vec<_>>().join(", ");
    checks()
        .all(|it| it != name)
        .then(|| format!("`{name}` is not a check; the checks are {}", names()))
}

/// Lets `finding` pass if it is a warning that one of `entries` matches. A bad finding stays.
pub fn acknowledge<'a>(finding: &mut Problem, mut entries: impl Iterator<Item = &'a str>) {
    let matches = |(check, text): (&str, &str)| {
        // An entry for a mere risk must not hide that the application is down.
        let hides_outage = OUTAGES.iter().any(|it| finding.value == *it && !text.contains(it));
        check == finding.check.name() && has_phrase(&finding.message, text) && !hides_outage
    };
    if finding.severity == Severity::Warning && entries.any(|entry| matches(split(entry))) {
        (finding.severity, finding.remedy) = (Severity::Good, Remedy::default());
        finding.alternatives.clear();
        finding.message.insert_str(0, ACKNOWLEDGED);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_hides_only_the_warnings_that_it_matches() {
        for (entry, severity, expected) in [
            ("workloads", Severity::Warning, Severity::Good),
            ("workloads shop/db", Severity::Warning, Severity::Good),
            ("workloads shop/web", Severity::Warning, Severity::Warning),
            ("workloads shop/d", Severity::Warning, Severity::Warning),
            ("volumes", Severity::Warning, Severity::Warning),
            ("workloads", Severity::Bad, Severity::Bad),
        ] {
            let mut finding =
                Problem::warning(Check::Workloads, "", "shop/db is alone").rated(severity);
            acknowledge(&mut finding, [entry].into_iter());
            assert_eq!(finding.severity, expected, "{entry}");
        }
        for (entry, expected) in [
            ("workloads shop/db", Severity::Warning),
            ("workloads shop/db has no ready pod", Severity::Good),
        ] {
            let mut outage = Problem::warning(
                Check::Workloads,
                "no ready pod",
                "Deployment shop/db has no ready pod",
            );
            acknowledge(&mut outage, [entry].into_iter());
            assert_eq!(outage.severity, expected, "{entry}");
        }
        assert!(acknowledgement_problem("workload").is_some());
    }
}
