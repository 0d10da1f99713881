//! The file of a saved plan: Markdown, which ends with the fingerprint in a comment. `docs/storage.md` has the format.
//!
//! The text that people read is itself compared, so it cannot show another plan than the one that is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::yaml;
use k3sup_rs_safeguards::envelope::{Fingerprint, Review};
use regex::Regex;
use serde::{Deserialize, Serialize};

use super::steps::Steps;
use crate::failures::bad_input;

const TITLE: &str = "# Plan of k3sup-rs";
const CHANGES: &str = "## Changes";
const STEPS: &str = "## Steps";
const TRAILER: &str = "<!-- k3sup-rs plan ";
const FORMAT: &str = "1";
const BYTES_MAX: u64 = 256 << 20;

/// What differs between any two checks: the keys and checksums that a chart generates, and the time in a backup's name.
static GENERATED: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"[A-Za-z0-9+/]{32,}=*|\b[12][0-9]{9}\b").ok());

/// Who has saved a plan, and for what.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) cluster: String,
    pub(super) by: String,
    pub(super) unix_s: u64,
    pub(super) commit: Option<String>,
    /// The ID of the newest run in the cluster's history.
    pub(super) last_operation: Option<String>,
}

impl Origin {
    pub(super) fn time(&self) -> String {
        time(self.unix_s)
    }
}

pub(super) fn time(unix_s: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(unix_s.min(u32::MAX.into()));
    humantime::format_rfc3339_seconds(time).to_string()
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Document {
    #[serde(flatten)]
    pub(super) origin: Origin,
    #[serde(flatten)]
    fingerprint: Fingerprint,
    #[serde(skip)]
    changes: Vec<String>,
    #[serde(skip)]
    steps: Vec<String>,
}

impl Document {
    pub(super) fn new(origin: Origin, review: &Review, steps: &Steps) -> Self {
        let (fingerprint, changes) = (review.fingerprint.clone(), changes_of(review));
        Self { origin, fingerprint, changes, steps: steps.lines() }
    }

    /// Returns whether a file with these `bytes` is a plan.
    pub(super) fn is_one(bytes: &[u8]) -> bool {
        yaml::decode(bytes).trim_start().starts_with(TITLE)
    }

    pub(super) fn to_markdown(&self, warnings: &[String]) -> String {
        let Origin { cluster, by, commit, .. } = &self.origin;
        let mut origin =
            vec![format!("cluster: {cluster}"), format!("saved:   {} by {by}", self.origin.time())];
        origin.extend(commit.iter().map(|commit| format!("commit:  {commit}")));
        let mut text = String::new();
        let sections = [
            (TITLE, "text", &*origin),
            (CHANGES, "text", &self.changes),
            ("## Warnings", "text", warnings),
            (STEPS, "diff", &self.steps),
        ];
        for (heading, language, lines) in sections.into_iter().filter(|it| !it.2.is_empty()) {
            let body = lines.join("\n");
            // No text of the user's can end a fence that is longer than its own runs of backticks.
            let longest = body.split(|c| c != '`').map(str::len).max().unwrap_or_default();
            let fence = "`".repeat(longest.max(2) + 1);
            let _ = write!(text, "{heading}\n\n{fence}{language}\n{body}\n{fence}\n\n");
        }
        if self.changes.is_empty() && self.steps.is_empty() {
            text.push_str("Nothing changes.\n\n");
        }
        let data = serde_json::json!(self).to_string().replace('>', "\\u003e");
        format!("{text}{TRAILER}{FORMAT} {data} -->\n")
    }

    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let invalid = |reason: &str| {
            bad_input(format!("{}: {reason}", path.display()))
                .hint("pass the whole file that --save-plan has written")
        };
        if path.metadata().is_ok_and(|it| it.len() > BYTES_MAX || !it.is_file()) {
            return Err(invalid(&format!("it is not a file of at most {BYTES_MAX} bytes")));
        }
        let bytes = std::fs::read(path).map_err(|error| invalid(&error.to_string()))?;
        Self::parse(&yaml::decode(&bytes)).map_err(invalid)
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let (mut sections, mut heading, mut trailer) = (BTreeMap::new(), "", None);
        let mut lines = text.lines();
        while let Some(line) = lines.next().map(str::trim_end) {
            if line.starts_with("```") {
                let fence = line.trim_end_matches(|c| c != '`');
                let body = lines.by_ref().take_while(|it| it.trim_end() != fence);
                let section: &mut Vec<_> = sections.entry(heading).or_default();
                section.extend(body.map(str::to_owned));
            } else if line.starts_with('#') {
                heading = line;
            } else if let Some(rest) = line.strip_circumfix(TRAILER, " -->") {
                trailer = rest.split_once(' ');
            }
        }
        let trailer = trailer.ok_or("it is not a saved plan, or its last line is missing")?;
        let (FORMAT, data) = trailer else {
            return Err("another release of k3sup-rs has saved this plan");
        };
        let document: Self = serde_json::from_str(data).map_err(|_| "its last line is damaged")?;
        let mut section = |heading| sections.remove(heading).unwrap_or_default();
        Ok(Self { changes: section(CHANGES), steps: section(STEPS), ..document })
    }

    /// Describes how the plan in `review`, or what that depends on, differs from this one.
    pub(super) fn differences(&self, review: &Review) -> Vec<String> {
        let (saved, now) = (&self.fingerprint.inputs, &review.fingerprint.inputs);
        let names: BTreeSet<&String> = saved.keys().chain(now.keys()).collect();
        let inputs = names.into_iter().filter(|name| saved.get(*name) != now.get(*name));
        let mut lines = compare(&self.changes, &changes_of(review));
        lines.extend(
            self.changed_objects(review).map(|name| format!("{name} has changed in the cluster")),
        );
        lines.extend(inputs.map(|name| format!("{name} differs")));
        lines
    }

    /// Returns the objects that this plan changes, and that are no longer what they were.
    pub(super) fn changed_objects<'a>(
        &'a self,
        review: &'a Review,
    ) -> impl Iterator<Item = &'a str> {
        let now = &review.fingerprint.objects;
        let objects = self.fingerprint.objects.iter();
        objects
            .filter(|(name, digest)| now.get(*name) != Some(*digest))
            .map(|(name, _)| name.as_str())
    }

    /// Describes how the tasks' changes differ, such as those of files that somebody has edited on a host.
    pub(super) fn differing_steps(&self, steps: &Steps) -> Vec<String> {
        compare(&without_context(&self.steps), &without_context(&steps.lines()))
    }
}

fn changes_of(review: &Review) -> Vec<String> {
    review.plan.complete_lines().join("\n").lines().map(str::to_owned).collect()
}

/// Returns the lines of a diff that say what changes, each after the heading of its task.
fn without_context(lines: &[String]) -> Vec<String> {
    let (mut heading, mut changes) = ("", Vec::new());
    for line in lines.iter().filter(|it| !it.trim().is_empty() && !it.starts_with([' ', '@'])) {
        match line.strip_prefix("# ").filter(|rest| !rest.starts_with(' ')) {
            Some(task) => {
                heading = task;
                changes.push(task.to_owned());
            }
            None => changes.push(format!("{heading}: {}", line.trim_prefix("#   "))),
        }
    }
    let blank = |line: String| match &*GENERATED {
        Some(pattern) => pattern.replace_all(&line, "…").into_owned(),
        None => line,
    };
    changes.into_iter().map(blank).collect()
}

/// Names the lines that one list has more often than the other.
fn compare(saved: &[String], now: &[String]) -> Vec<String> {
    let mut surplus: BTreeMap<&str, i64> = BTreeMap::new();
    for (lines, weight) in [(saved, -1), (now, 1)] {
        for line in lines {
            *surplus.entry(line.trim_end()).or_default() += weight;
        }
    }
    let describe = |(line, count): (&str, i64)| match count {
        1.. => Some(format!("it would also have: {line}")),
        ..0 => Some(format!("it would no longer have: {line}")),
        0 => None,
    };
    surplus.into_iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_runner::event::{Event, EventSink as _, Status, TaskResult};

    use super::*;

    fn review(deleted: &[&str]) -> Review {
        let mut review = Review::default();
        review.plan.objects.insert("delete", deleted.iter().map(ToString::to_string).collect());
        review.fingerprint.inputs.insert("the file /etc/-->".into(), "01".into());
        review
    }

    fn steps(diff: &str) -> Steps {
        let (host, task, diff) = ("server1".into(), "Write".into(), Some(diff.to_owned()));
        let result =
            TaskResult { host, task, diff, status: Status::Changed, ..TaskResult::default() };
        let mut steps = Steps::default();
        steps.event(&Event::Result(Box::new(result)));
        steps
    }

    #[test]
    fn the_text_of_users_stays_text_and_other_line_ends_change_nothing() {
        let steps = steps("+```\n ```\n+## Changes\n+<!-- k3sup-rs plan 1 {} -->\n");
        let document = Document::new(Origin::default(), &review(&["Job a"]), &steps);
        let text = document.to_markdown(&["```".to_owned()]);
        assert!(
            text.contains("\n````diff\n")
                && text.lines().last().unwrap().matches("-->").count() == 1
        );
        assert_eq!(Document::parse(&text.replace('\n', "\r\n")).unwrap(), document);
        assert!(Document::parse(text.trim_end().rsplit_once('\n').unwrap().0).is_err());
    }

    #[test]
    fn every_deletion_counts_but_no_context_and_no_generated_key() {
        let names: Vec<String> = (0..30).map(|number| format!("Job {number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let diff = |replicas: u8, key: &str, text: &str| {
            steps(&format!(
                "@@ -{replicas} @@\n replicas: {replicas}\n+key: {}\n+text: {text}\n",
                key.repeat(40)
            ))
        };
        let saved = Document::new(Origin::default(), &review(&names[..29]), &diff(1, "a", "sale"));
        assert_eq!(saved.differences(&review(&names)), ["it would also have: delete Job 29"]);
        assert_eq!(saved.differing_steps(&diff(2, "b", "sale")), [""; 0]);
        assert_eq!(saved.differing_steps(&diff(1, "a", "closed")).len(), 2);
    }

    #[test]
    fn a_plan_of_format_1_is_read() {
        let document = Document::parse(include_str!("fixtures/plan.md")).unwrap();
        assert_eq!(document.changes, ["update ConfigMap banner"]);
        assert!(
            document.fingerprint.objects.contains_key("ConfigMap banner")
                && !document.steps.is_empty()
        );
    }
}
