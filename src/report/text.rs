//! Renders events as plain lines in Ansible's style. Performs no I/O.

use k3sup_rs_runner::event::{Event, HostRecap, Status, TaskResult};
use serde_json::Value as Json;

use super::style::{Paint, Style};
use super::terminal::is_control;

/// Width of a banner, as Ansible's on a terminal of 80 columns.
const BANNER_WIDTH: usize = 79;

/// Options for the detail shown with results.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Detail {
    /// Whether to show diffs.
    pub(crate) diff: bool,
    /// The verbosity: 0 shows results, and 1 adds reasons and round trips.
    pub(crate) verbosity: u8,
    /// The colour settings.
    pub(crate) style: Style,
}

/// A recap column: its name in Ansible and its value for a host.
type RecapColumn = (&'static str, fn(&HostRecap) -> u32);

/// The columns of the recap, in Ansible's order.
const COUNTS: [RecapColumn; 7] = [
    ("ok", |host| host.ok),
    ("changed", |host| host.changed),
    ("unreachable", |host| host.unreachable),
    ("failed", |host| host.failed),
    ("skipped", |host| host.skipped),
    ("rescued", |host| host.rescued),
    ("ignored", |host| host.ignored),
];

/// Returns the lines for an event. Events that only update the progress display have none. `Undone`
/// lists the work that remains after an interruption or failure, and a `Safety` finding with
/// `refuses` stops the run.
pub(crate) fn lines(event: &Event, detail: Detail) -> Vec<String> {
    let style = detail.style;
    match event {
        Event::Run { check: true, playbook, .. } => {
            vec![style.paint(Paint::Notice, &format!("CHECK MODE: {playbook}, nothing is changed"))]
        }
        Event::Run { id, playbook, .. } if detail.verbosity > 0 => {
            vec![format!("run {id}: {playbook}")]
        }
        Event::Warning { message } | Event::Safety { message, refuses: false, .. } => {
            vec![style.paint(Paint::Changed, &format!("warning: {}", clean(message)))]
        }
        Event::Connect { host, stage } if detail.verbosity > 0 => {
            vec![format!("{host}: {stage}")]
        }
        Event::Play { name, .. } => vec![String::new(), banner(&format!("PLAY [{}]", clean(name)))],
        Event::Task { name, handler } => {
            let kind = if *handler { "RUNNING HANDLER" } else { "TASK" };
            vec![String::new(), banner(&format!("{kind} [{}]", clean(name)))]
        }
        Event::Result(result) => task_result(result, detail),
        Event::Retry { host, task, left } => vec![style.paint(
            Paint::Notice,
            &format!("FAILED - RETRYING: [{host}]: {} ({left} retries left).", clean(task)),
        )],
        Event::Safety { rule, message, refuses: true } => {
            vec![style.paint(Paint::Failed, &format!("refused: {rule}: {}", clean(message)))]
        }
        Event::Undone { steps } => {
            let mut lines = vec![String::new(), banner("NOT DONE")];
            lines.extend(steps.iter().map(|step| clean(step)));
            lines
        }
        Event::Recap { hosts, elapsed_ms } => recap(hosts, *elapsed_ms, detail),
        Event::Run { .. } | Event::Connect { .. } | Event::Upload { .. } => Vec::new(),
    }
}

/// The fields of a result as JSON in Ansible's layout, which users and their scripts know.
pub(super) struct ResultFields {
    text: String,
    /// Whether the fields replace the result's message, instead of following it.
    is_message: bool,
}

impl ResultFields {
    pub(super) fn new(fields: &Json, is_message: bool) -> Self {
        Self { text: json_text(fields, is_message.then_some(0)), is_message }
    }

    /// Returns `event` with the fields in its message, if it is a result.
    pub(super) fn added_to(self, event: &Event) -> Option<Event> {
        let Event::Result(result) = event else { return None };
        let message = match &result.message {
            Some(message) if !self.is_message => format!("{message}\n    {}", self.text),
            _ => self.text,
        };
        Some(Event::Result(Box::new(TaskResult { message: Some(message), ..(**result).clone() })))
    }
}

/// Formats `value` with sorted keys: on one line, or indented for the nesting level `depth`.
fn json_text(value: &Json, depth: Option<usize>) -> String {
    let inner = |value| json_text(value, depth.map(|depth| depth + 1));
    let (open, entries, close): (char, Vec<String>, char) = match value {
        Json::Array(items) if !items.is_empty() => ('[', items.iter().map(inner).collect(), ']'),
        Json::Object(map) if !map.is_empty() => {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by_key(|(key, _)| *key);
            let entry =
                |(key, item): (&String, _)| format!("{}: {}", Json::from(&**key), inner(item));
            ('{', entries.into_iter().map(entry).collect(), '}')
        }
        other => return other.to_string(),
    };
    let Some(depth) = depth else { return format!("{open}{}{close}", entries.join(", ")) };
    let margin = "    ".repeat(depth);
    let entries = entries.join(&format!(",\n{margin}    "));
    format!("{open}\n{margin}    {entries}\n{margin}{close}")
}

fn banner(title: &str) -> String {
    let stars = BANNER_WIDTH.saturating_sub(title.chars().count() + 1).max(3);
    format!("{title} {}", "*".repeat(stars))
}

fn task_result(result: &TaskResult, detail: Detail) -> Vec<String> {
    let (paint, label) = match result.status {
        Status::Ok => (Paint::Ok, "ok"),
        Status::Changed => (Paint::Changed, "changed"),
        Status::Skipped => (Paint::Skipped, "skipping"),
        Status::Failed | Status::Unreachable => (Paint::Failed, "fatal"),
        Status::Unknown => (Paint::Notice, "unknown"),
    };
    let mut line = format!("{label}: [{}]", result.host);
    if result.status == Status::Failed {
        line.push_str(": FAILED!");
    } else if result.status == Status::Unreachable {
        line.push_str(": UNREACHABLE!");
    }
    if let Some(item) = &result.item {
        line.extend([" => (item=", &clean(item), ")"]);
    }
    if let Some(message) = &result.message {
        line.extend([" => ", &clean(message)]);
    }
    let mut lines: Vec<String> = line.lines().map(|line| detail.style.paint(paint, line)).collect();
    if detail.verbosity > 0 {
        lines.extend(result.reasons.iter().map(|reason| format!("    because {}", clean(reason))));
    }
    if let Some(diff) = result.diff.as_deref().filter(|_| detail.diff) {
        lines.extend(diff.lines().map(|line| diff_line(line, detail.style)));
    }
    if let Some(hint) = &result.hint {
        lines.push(detail.style.paint(Paint::Notice, &format!("hint: {}", clean(hint))));
    }
    if result.ignored {
        lines.push(detail.style.paint(Paint::Notice, "...ignoring"));
    }
    lines
}

pub(super) fn diff_line(line: &str, style: Style) -> String {
    let paint = match line.as_bytes().first() {
        Some(b'+') => Paint::Ok,
        Some(b'-') => Paint::Failed,
        Some(b'@') => Paint::Skipped,
        _ => return clean(line),
    };
    style.paint(paint, &clean(line))
}

fn recap(hosts: &[HostRecap], elapsed_ms: u64, detail: Detail) -> Vec<String> {
    let mut lines = vec![String::new(), banner("PLAY RECAP")];
    let width = hosts.iter().map(|host| host.host.chars().count()).max().unwrap_or(0);
    for host in hosts {
        lines.push(recap_line(host, width, detail));
    }
    lines.push(String::new());
    lines.push(format!("{}.{} s", elapsed_ms / 1000, elapsed_ms % 1000 / 100));
    lines
}

fn recap_line(host: &HostRecap, width: usize, detail: Detail) -> String {
    let mut line = format!("{} : {}", recap_name(host, width, detail.style), counts(host));
    if detail.verbosity > 0 {
        line.extend(["    round_trips=", &host.round_trips.to_string()]);
    }
    line
}

/// Returns the host's name, coloured by its outcome.
pub(super) fn recap_name(host: &HostRecap, width: usize, style: Style) -> String {
    let paint = if host.failed + host.unreachable > 0 {
        Paint::Failed
    } else if host.changed > 0 {
        Paint::Changed
    } else {
        Paint::Ok
    };
    style.paint(paint, &format!("{:<width$}", host.host))
}

/// Formats the columns for a host, like `ok=2    changed=1`.
fn counts(host: &HostRecap) -> String {
    let counts = COUNTS.iter().map(|(name, count)| format!("{name}={:<4}", count(host)));
    counts.collect::<Vec<_>>().join(" ").trim_end().to_owned()
}

/// Replaces control characters in text from a host with `?`, so that it cannot move the cursor or
/// change colours. Newlines and tabs are preserved.
pub(super) fn clean(text: &str) -> String {
    text.chars().map(|c| if is_control(c) { '?' } else { c }).collect()
}
