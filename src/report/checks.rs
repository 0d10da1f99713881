//! Renders check findings as a table, as plain lines, or as explanations of the problems. Performs
//! no I/O.

use std::fmt::Write as _;

use k3sup_rs_cluster::checks::{ACKNOWLEDGED, Finding};
use k3sup_rs_core::problem::{Check, Severity};
use k3sup_rs_terminal::table::{render, table_of};

use super::style::{Paint, Style};

/// The host label for cluster-wide findings.
const CLUSTER: &str = "(cluster)";

/// The table columns: each header and the checks that it covers.
const COLUMNS: &[(&str, &[Check])] = &[
    ("SYSTEM", &[Check::Reach, Check::System]),
    ("CPUS", &[Check::Processors]),
    ("MEMORY", &[Check::ControlGroups, Check::Memory]),
    ("DISK", &[Check::Disk]),
    ("FSYNC", &[Check::DiskSpeed]),
    ("CLOCK", &[Check::Clock]),
    ("IDENTITY", &[Check::Identity]),
    ("PORTS", &[Check::Ports]),
    ("NETWORK", &[Check::Network]),
    ("RTT", &[Check::RoundTrip]),
    ("ROUTE", &[Check::Route]),
    ("DATA", &[Check::Data]),
];

/// Renders a table for a terminal, with a row per host, a column per check and the worst value in
/// each cell, followed by the cluster-wide findings.
pub(crate) fn table(findings: &[Finding], style: Style) -> String {
    let headers: Vec<&str> =
        ["HOST"].into_iter().chain(COLUMNS.iter().map(|column| column.0)).collect();
    let mut rows = table_of(&headers);
    for host in hosts(findings) {
        let cells = COLUMNS.iter().map(|(_, checks)| {
            let host_findings = findings.iter().filter(|finding| {
                finding.host.as_deref() == Some(host) && checks.contains(&finding.check)
            });
            // Ties go to the last finding: the system description is more useful than reachability.
            host_findings
                .max_by_key(|finding| finding.severity)
                .map_or_else(|| "-".to_owned(), cell)
        });
        let row: Vec<String> = [host.to_owned()].into_iter().chain(cells).collect();
        rows.add_row(row);
    }
    let mut text = render(&mut rows);
    for finding in findings.iter().filter(|finding| finding.host.is_none()) {
        let _ = write!(
            text,
            "\n{} {}: {}",
            mark(finding.severity, style),
            finding.check.name(),
            finding.value
        );
    }
    text
}

/// Returns the hosts in the order of the findings.
fn hosts(findings: &[Finding]) -> Vec<&str> {
    let mut hosts: Vec<&str> =
        findings.iter().filter_map(|finding| finding.host.as_deref()).collect();
    hosts.dedup();
    hosts
}

/// Formats a value with a severity mark that is visible without colour.
fn cell(finding: &Finding) -> String {
    match finding.severity {
        Severity::Good => finding.value.clone(),
        Severity::Unknown => format!("{} ?", finding.value),
        Severity::Warning => format!("{} !", finding.value),
        Severity::Bad => format!("{} ✗", finding.value),
    }
}

fn mark(severity: Severity, style: Style) -> String {
    let paint = match severity {
        Severity::Good => Paint::Ok,
        Severity::Unknown => Paint::Skipped,
        Severity::Warning => Paint::Changed,
        Severity::Bad => Paint::Failed,
    };
    style.paint(paint, severity.word())
}

/// Renders one line per finding, for pipes: severity, host, check, value and message.
pub(crate) fn lines(findings: &[Finding]) -> String {
    let width = hosts(findings).iter().map(|host| host.len()).max().unwrap_or(0).max(CLUSTER.len());
    let line = |finding: &Finding| {
        let host = finding.host.as_deref().unwrap_or(CLUSTER);
        let (severity, check) = (finding.severity.word(), finding.check.name());
        let line = format!("{severity:<8} {host:<width$}  {check:<13} {}", finding.value);
        if finding.message.is_empty() { line } else { format!("{line}: {}", finding.message) }
    };
    findings.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Renders the problems, worst first, each with its host, description, impact and suggested action.
pub(crate) fn problems(findings: &[Finding], style: Style) -> String {
    groups(findings).iter().map(|group| render_group(group, style)).collect::<Vec<_>>().join("\n")
}

/// Returns the number of problems of `severity` that [`problems`] shows. Hosts may share one.
pub(crate) fn shown_count(findings: &[Finding], severity: Severity) -> usize {
    let mut groups = groups(findings);
    groups.retain(|group| group.iter().all(|finding| finding.severity == severity));
    groups.iter().map(|group| hosts_by(group, |finding| &finding.message).len()).sum()
}

/// Groups the problems that are alike, worst first.
fn groups(findings: &[Finding]) -> Vec<Vec<&Finding>> {
    let mut problems: Vec<&Finding> =
        findings.iter().filter(|finding| finding.severity >= Severity::Warning).collect();
    problems.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let mut groups: Vec<Vec<&Finding>> = Vec::new();
    for finding in problems {
        let is_similar_group =
            |group: &&mut Vec<&Finding>| group.iter().all(|other| is_similar(finding, other));
        match groups.iter_mut().find(is_similar_group) {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    groups
}

/// Returns whether two hosts have the same finding, apart from the numbers that were measured.
fn is_similar(first: &Finding, other: &Finding) -> bool {
    let key = |finding: &Finding| {
        let text = finding.message.replace(|character: char| character.is_ascii_digit(), "");
        (finding.severity, finding.check, text, finding.action.clone(), finding.host.is_some())
    };
    first.host != other.host && key(first) == key(other)
}

/// Renders findings that are alike: a line for each distinct message, then what they share.
fn render_group(group: &[&Finding], style: Style) -> String {
    let Some(first) = group.first() else { return String::new() };
    let mut text = String::new();
    for (hosts, message) in hosts_by(group, |finding| &finding.message) {
        let hosts = if hosts.is_empty() { hosts } else { format!("{hosts}: ") };
        let _ = writeln!(text, "{}: {hosts}{message}", mark(first.severity, style));
    }
    let values = match hosts_by(group, |finding| &finding.value).as_slice() {
        [(_, value)] => (*value).to_owned(),
        several => {
            let labelled_values = several.iter().map(|(hosts, value)| format!("{value} ({hosts})"));
            labelled_values.collect::<Vec<_>>().join(", ")
        }
    };
    let _ = write!(text, "    {}: {values}\n    why: {}", first.check.name(), first.why);
    if let Some(action) = &first.action {
        let _ = write!(text, "\n    now: {action}");
    }
    text
}

/// Returns each distinct text of a group with the hosts that have it, in the group's order.
fn hosts_by<'a>(group: &[&'a Finding], text: fn(&Finding) -> &String) -> Vec<(String, &'a str)> {
    let mut distinct: Vec<(String, &str)> = Vec::new();
    for finding in group {
        let host = finding.host.as_deref().unwrap_or_default();
        match distinct.iter_mut().find(|(_, existing)| existing == text(finding)) {
            Some((hosts, _)) => *hosts = format!("{hosts}, {host}"),
            None => distinct.push((host.to_owned(), text(finding))),
        }
    }
    distinct
}

/// Renders the output of `doctor`: the problems, what could not be checked, and a summary line.
pub(crate) fn diagnosis(findings: &[Finding], style: Style) -> String {
    let [bad, warnings] = [Severity::Bad, Severity::Warning].map(|it| shown_count(findings, it));
    let checked = count(findings.len(), "check");
    let unknown = match findings.iter().filter(|it| it.severity == Severity::Unknown).count() {
        0 => String::new(),
        unknown_count => format!(", {unknown_count} could not be measured"),
    };
    let unknown = match findings.iter().filter(|it| it.message.starts_with(ACKNOWLEDGED)).count() {
        0 => unknown,
        acknowledged => format!(", {acknowledged} acknowledged{unknown}"),
    };
    let summary = if bad + warnings == 0 {
        format!("{}: {checked} done, no problems found{unknown}", mark(Severity::Good, style))
    } else {
        let (bad, warnings) = (count(bad, "bad finding"), count(warnings, "warning"));
        format!("{checked} done: {bad}, {warnings}{unknown}")
    };
    let unchecked: Vec<String> = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Unknown)
        .map(|finding| {
            format!("not checked ({}): {}", finding.check.name(), finding.problem.line())
        })
        .collect();
    let mut sections = vec![problems(findings, style), unchecked.join("\n"), summary];
    sections.retain(|section| !section.is_empty());
    sections.join("\n\n")
}

/// Formats a count with its noun: `1 warning`, `2 warnings`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Problem;

    use super::*;

    fn finding(
        check: Check,
        host: Option<&str>,
        severity: Severity,
        value: &str,
        message: &str,
    ) -> Finding {
        let mut problem = Problem::failure(check, value, message).rated(severity);
        if !message.is_empty() {
            problem = problem.advise("do this");
        }
        Finding::new(host.into_iter().fold(problem, Problem::on), "")
    }

    fn findings() -> Vec<Finding> {
        use Severity::{Bad, Good, Unknown, Warning};
        vec![
            finding(
                Check::Servers,
                None,
                Warning,
                "even-servers",
                "2 servers survive no more than 1",
            ),
            finding(Check::Reach, Some("server1"), Good, "yes", ""),
            finding(Check::System, Some("server1"), Good, "debian 12 x86_64", ""),
            finding(Check::DiskSpeed, Some("server1"), Bad, "p99 31.2 ms", "its disk is slow"),
            finding(Check::Identity, Some("server1"), Good, "unique", ""),
            finding(Check::Reach, Some("server2"), Bad, "no", "it cannot be reached"),
            finding(Check::DiskSpeed, Some("server2"), Unknown, "-", "no space left"),
        ]
    }

    #[test]
    fn a_table_has_the_worst_value_of_each_host_and_check() {
        insta::assert_snapshot!(table(&findings(), Style::default()));
    }

    #[test]
    fn a_pipe_gets_a_line_for_each_finding() {
        insta::assert_snapshot!(lines(&findings()));
    }

    #[test]
    fn what_is_wrong_is_told_with_why_and_what_to_do_the_worst_first() {
        insta::assert_snapshot!(diagnosis(&findings(), Style::default()));
        let fine = [finding(Check::Reach, Some("server1"), Severity::Good, "yes", "")];
        assert_eq!(diagnosis(&fine, Style::default()), "ok: 1 check done, no problems found");
        let painted = problems(&findings(), Style { colour: true });
        assert!(painted.starts_with("\u{1b}[31mbad\u{1b}[0m: "), "{painted}");
    }

    #[test]
    fn a_finding_that_several_hosts_share_is_shown_once() {
        let slow = |host, ms: u32| {
            let (value, message) = (format!("{ms} ms"), format!("a write takes {ms} ms"));
            finding(Check::DiskSpeed, Some(host), Severity::Warning, &value, &message)
        };
        let text = diagnosis(&[slow("s1", 12), slow("s2", 30), slow("s3", 12)], Style::default());
        assert!(text.ends_with("3 checks done: 0 bad findings, 2 warnings"), "{text}");
        let expected = "warning: s1, s3: a write takes 12 ms\nwarning: s2: a write takes 30 ms\n    \
                        fsync: 12 ms (s1, s3), 30 ms (s2)\n";
        assert!(text.starts_with(expected), "{text}");
        assert_eq!((text.matches("why:").count(), text.matches("now:").count()), (1, 1));
    }
}
