//! The compact run output: changes, slow steps, failures and messages from hosts. Everything else
//! is only counted in the recap. Performs no I/O, and the caller supplies the time.
//!
//! On a new host every step makes a change, so it gets one line per play instead of their names.

use std::time::Duration;

use k3sup_rs_runner::event::{Event, HIDDEN, HostRecap, Status, TaskResult};

use super::checks;
use super::kubernetes_messages::shorten;
use super::style::Paint;
use super::text::{self, Detail, clean};

/// Steps that take at least this long are shown with their duration.
const SHOW_DURATION_AFTER: Duration = Duration::from_secs(2);

/// Steps that take at least this long are shown even if they changed nothing.
const SHOW_UNCHANGED_AFTER: Duration = Duration::from_secs(10);

/// The minimum width to which text is wrapped.
const WRAP_WIDTH_MIN: usize = 20;

/// The width of a list of steps if the output is not a terminal.
const LOG_WIDTH: usize = 100;

/// The maximum number of hosts named in a line.
const NAMED_MAX: usize = 5;

/// The maximum number of hosts that each get a recap line. Above it, successful hosts with the
/// same outcome share a line.
const RECAP_MAX: usize = 10;

/// A step of the playbook, on the hosts of a batch.
#[derive(Clone, Debug, Default)]
struct Step {
    name: String,
    handler: bool,
    started_at: Duration,
    duration: Duration,
    /// The hosts on which the step made changes.
    changed: Vec<String>,
}

/// The state of the compact output during a run.
#[derive(Clone, Debug)]
pub(crate) struct CompactOutput {
    detail: Detail,
    /// The terminal width. Without a terminal, lines are not wrapped.
    width: Option<usize>,
    check: bool,
    /// The run was refused or interrupted.
    pub(super) is_aborted: bool,
    /// The run is one step of a command that reports its own result.
    pub(super) is_step: bool,
    /// The hosts that get a new node.
    pub(super) new_hosts: Vec<String>,
    /// The play's name, until it is shown.
    title: Option<String>,
    play: String,
    batch: Vec<String>,
    step: Option<Step>,
    /// The finished steps that are not printed yet.
    steps: Vec<Step>,
    /// The hints for unreachable hosts that have been shown.
    hints: Vec<String>,
}

impl CompactOutput {
    /// Creates the state for a new run.
    pub(crate) fn new(detail: Detail, width: Option<usize>) -> Self {
        Self {
            detail,
            width,
            check: false,
            is_aborted: false,
            is_step: false,
            new_hosts: Vec::new(),
            title: None,
            play: String::new(),
            batch: Vec::new(),
            step: None,
            steps: Vec::new(),
            hints: Vec::new(),
        }
    }

    /// Processes an event that occurred `elapsed` after the start, and returns the lines that are
    /// ready to print.
    pub(crate) fn event(&mut self, event: &Event, elapsed: Duration) -> Vec<String> {
        let style = self.detail.style;
        match event {
            Event::Run { check, .. } => {
                self.check = *check;
                let output = style.paint(Paint::Notice, "This is a check: nothing is changed.");
                if *check { vec![output] } else { Vec::new() }
            }
            Event::Play { name, hosts } => {
                let output = self.flush_steps(elapsed);
                // The time until the first task must not count for a step of the previous play.
                self.step = None;
                // Plays with a custom batch order append the batch's hosts to their name.
                let name = name.strip_suffix(&format!(": {}", hosts.join(", "))).unwrap_or(name);
                if self.play != name {
                    name.clone_into(&mut self.play);
                    self.title = Some(name.to_owned());
                }
                self.batch.clone_from(hosts);
                output
            }
            Event::Task { name, handler } => {
                self.end_step(elapsed);
                let (name, handler) = (name.clone(), *handler);
                self.step = Some(Step { name, handler, started_at: elapsed, ..Step::default() });
                Vec::new()
            }
            Event::Result(result) => self.result(result, elapsed),
            Event::Warning { message } => {
                let mut output = self.flush_steps(elapsed);
                let warning = Event::Warning { message: shorten(message) };
                output.extend(text::lines(&warning, self.detail));
                output
            }
            Event::Safety { .. } | Event::Undone { .. } => {
                let mut output = self.flush_steps(elapsed);
                output.extend(text::lines(event, self.detail));
                output
            }
            Event::Recap { hosts, elapsed_ms } => {
                let mut output = self.flush_steps(elapsed);
                output.extend(self.recap(hosts, *elapsed_ms));
                output
            }
            Event::Connect { .. } | Event::Upload { .. } | Event::Retry { .. } => Vec::new(),
        }
    }

    fn result(&mut self, result: &TaskResult, elapsed: Duration) -> Vec<String> {
        let handler = self.step.as_ref().is_some_and(|step| step.handler);
        match result.status {
            Status::Failed | Status::Unreachable => {
                let mut output = self.flush_steps(elapsed);
                output.extend(self.failure(result));
                output
            }
            Status::Changed if self.detail.diff && result.diff.is_some() => {
                let mut output = self.flush_steps(elapsed);
                output.push(self.line(&result.host, &task_label(result)));
                let diff = result.diff.iter().flat_map(|diff| diff.lines());
                output.extend(diff.map(|line| text::diff_line(line, self.detail.style)));
                output
            }
            Status::Changed => {
                if let Some(step) = &mut self.step
                    && !step.changed.contains(&result.host)
                {
                    step.changed.push(result.host.clone());
                }
                Vec::new()
            }
            // Messages from handlers are only of interest to playbook authors.
            Status::Ok if !handler => match &result.message {
                Some(message) if message != HIDDEN => {
                    let mut output = self.flush_steps(elapsed);
                    output.push(self.line(&result.host, message));
                    output
                }
                _ => Vec::new(),
            },
            Status::Ok | Status::Skipped | Status::Unknown => Vec::new(),
        }
    }

    /// Renders all details of a failure.
    fn failure(&mut self, result: &TaskResult) -> Vec<String> {
        let style = self.detail.style;
        let word = match result.status {
            Status::Unreachable => "UNREACHABLE",
            _ if result.ignored => "failed, and ignored:",
            _ => "FAILED",
        };
        let message = shorten(&result.message.as_deref().map_or_default(clean));
        let (task, is_unreachable) = (task_label(result), result.status == Status::Unreachable);
        let detail = match &self.step {
            _ if message.is_empty() => task,
            // The cause comes first, because the task has nothing to do with it.
            Some(_) if is_unreachable => format!("{message} (during \"{task}\")"),
            None if is_unreachable => message,
            _ => format!("{task}: {message}"),
        };
        let description = format!("{word} {}: {detail}", result.host);
        let paint = if result.ignored { Paint::Changed } else { Paint::Failed };
        let mut lines: Vec<String> =
            description.lines().map(|line| style.paint(paint, line)).collect();
        if let Some(diff) = result.diff.as_deref().filter(|_| self.detail.diff) {
            lines.extend(diff.lines().map(|line| text::diff_line(line, style)));
        }
        if let Some(hint) = result.hint.as_ref().filter(|hint| !self.hints.contains(hint)) {
            lines.push(style.paint(Paint::Notice, &format!("hint: {}", clean(hint))));
            self.hints.extend(is_unreachable.then(|| hint.clone()));
        }
        lines
    }

    /// Finishes the current step.
    fn end_step(&mut self, elapsed: Duration) {
        let Some(mut step) = self.step.take() else { return };
        step.duration = elapsed.saturating_sub(step.started_at);
        self.steps.push(step);
    }

    /// Returns the lines for the finished steps, and forgets them.
    fn flush_steps(&mut self, elapsed: Duration) -> Vec<String> {
        let current_step = self.step.as_ref().map(|step| (step.name.clone(), step.handler));
        self.end_step(elapsed);
        // More results for the current step may follow.
        self.step = current_step.map(|(name, handler)| Step {
            name,
            handler,
            started_at: elapsed,
            ..Step::default()
        });
        let steps = std::mem::take(&mut self.steps);
        let mut lines = self.summaries(&steps);
        lines.extend(self.step_names(&steps));
        lines
    }

    /// Returns whether the steps on `host` are counted instead of named. A preview names them all.
    fn is_summarized(&self, host: &String) -> bool {
        !self.check && self.new_hosts.contains(host)
    }

    /// Returns the number of changes on each new host, and the duration of all `steps`.
    fn summaries(&mut self, steps: &[Step]) -> Vec<String> {
        let duration: Duration = steps.iter().map(|step| step.duration).sum();
        let mut groups: Vec<(usize, Vec<String>)> = Vec::new();
        for host in self.batch.iter().filter(|host| self.is_summarized(host)) {
            let changes = steps.iter().filter(|step| step.changed.contains(host)).count();
            if changes > 0 || duration >= SHOW_DURATION_AFTER {
                add_to_group(&mut groups, changes, host.clone());
            }
        }
        let line = |(changes, hosts): (usize, Vec<String>)| {
            let changes =
                if changes == 0 { "waited".to_owned() } else { checks::count(changes, "change") };
            self.line(&host_list(&hosts), &format!("{changes} ({:.1}s)", duration.as_secs_f64()))
        };
        groups.into_iter().map(line).collect()
    }

    /// Names the `steps` that changed a host or were slow, grouped by their hosts.
    fn step_names(&mut self, steps: &[Step]) -> Vec<String> {
        let mut groups: Vec<(Vec<String>, Vec<String>)> = Vec::new();
        for step in steps {
            let is_slow_wait = step.changed.is_empty() && step.duration >= SHOW_UNCHANGED_AFTER;
            let mut hosts = if is_slow_wait { self.batch.clone() } else { step.changed.clone() };
            hosts.retain(|host| !self.is_summarized(host));
            let name = match step.duration {
                _ if hosts.is_empty() => continue,
                duration if duration >= SHOW_DURATION_AFTER => {
                    format!("{} ({}s)", clean(&step.name), duration.as_secs())
                }
                _ => clean(&step.name),
            };
            add_to_group(&mut groups, hosts, name);
        }
        let mut lines = Vec::new();
        for (hosts, names) in &groups {
            let hosts = host_list(hosts);
            // A terminal gets wrapped lines. In a log, each line names its hosts, for grep.
            let room = self.width.map_or(LOG_WIDTH.saturating_sub(hosts.len() + 4), |_| usize::MAX);
            lines.extend(join_within(names, room).iter().map(|names| self.line(&hosts, names)));
        }
        lines
    }

    /// Formats `host: text`, preceded by the play's name if that has not been shown yet.
    fn line(&mut self, hosts: &str, output: &str) -> String {
        let style = self.detail.style;
        let title = self.title.take().map(|title| format!("{}\n", style.strong(&clean(&title))));
        let indent = hosts.chars().count() + 4;
        let output = wrapped(&clean(output), indent, self.width);
        format!("{}  {}: {output}", title.unwrap_or_default(), style.paint(Paint::Changed, hosts))
    }

    fn recap(&self, hosts: &[HostRecap], elapsed_ms: u64) -> Vec<String> {
        let change_label = if self.check { "would change" } else { "changed" };
        let rows = rows(hosts, change_label);
        let width = rows.iter().map(|row| row.host.chars().count()).max().unwrap_or(0);
        let mut lines = vec![String::new()];
        for host in &rows {
            let name = text::recap_name(host, width, self.detail.style);
            lines.push(format!("{name} : {}", outcome(host, change_label)));
        }
        let count_hosts =
            |predicate: fn(&HostRecap) -> bool| hosts.iter().filter(|host| predicate(host)).count();
        let changed = count_hosts(|host| host.changed > 0);
        let failed = count_hosts(|host| host.failed + host.unreachable > 0);
        let host_count = hosts.len();
        let summary = match (changed, failed) {
            // The run did not get far enough to know that there is nothing to change.
            (0, 0) if self.is_aborted => return Vec::new(),
            (_, 0) if self.is_step => return Vec::new(),
            (0, 0) => "nothing to change".to_owned(),
            (_, 0) => format!("{change_label} {changed} of {host_count} hosts"),
            _ => format!("{change_label} {changed} of {host_count} hosts, failed on {failed}"),
        };
        lines.push(format!("{summary}, {}.{} s", elapsed_ms / 1000, elapsed_ms % 1000 / 100));
        lines
    }
}

/// Adds `member` to the group of `key`. Groups stay in the order of their first members.
fn add_to_group<K: PartialEq>(groups: &mut Vec<(K, Vec<String>)>, key: K, member: String) {
    match groups.iter_mut().find(|(other, _)| *other == key) {
        Some((_, members)) => members.push(member),
        None => groups.push((key, vec![member])),
    }
}

/// Joins `names` with commas into lines of at most `width` bytes, without splitting a name.
pub(super) fn join_within(names: &[String], width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for name in names {
        match lines.last_mut().filter(|line| line.len() + 2 + name.len() <= width) {
            Some(line) => line.extend([", ", name]),
            None => lines.push(name.clone()),
        }
    }
    lines
}

/// The numbers of a built-in operation's steps would tell its user nothing.
fn outcome<'a>(host: &HostRecap, change_label: &'a str) -> &'a str {
    match host {
        HostRecap { unreachable: 1.., .. } => "unreachable",
        HostRecap { failed: 1.., .. } => "failed",
        HostRecap { changed: 1.., .. } => change_label,
        _ => "unchanged",
    }
}

/// Returns the rows of the recap. Each failed host gets its own row.
fn rows(hosts: &[HostRecap], change_label: &str) -> Vec<HostRecap> {
    let outcome = |host: &HostRecap| outcome(host, change_label);
    let mut rows: Vec<(&HostRecap, usize)> = Vec::new();
    for host in hosts {
        let can_share_row = hosts.len() > RECAP_MAX && host.failed + host.unreachable == 0;
        match rows.iter_mut().find(|(first, _)| can_share_row && outcome(first) == outcome(host)) {
            Some((_, more)) => *more += 1,
            None => rows.push((host, 0)),
        }
    }
    let row = |(first, more): (&HostRecap, usize)| match more {
        0 => first.clone(),
        _ => HostRecap { host: format!("{} and {more} more", first.host), ..first.clone() },
    };
    rows.into_iter().map(row).collect()
}

/// Returns the task name of a result, with its loop item.
fn task_label(result: &TaskResult) -> String {
    match &result.item {
        Some(item) => clean(&format!("{} ({item})", result.task)),
        None => clean(&result.task),
    }
}

/// Joins host names, abbreviating a long list.
pub(super) fn host_list(hosts: &[String]) -> String {
    if hosts.len() <= NAMED_MAX {
        return hosts.join(", ");
    }
    let first = hosts.iter().take(NAMED_MAX - 1).map(String::as_str).collect::<Vec<_>>().join(", ");
    format!("{first} and {} more", hosts.len() + 1 - NAMED_MAX)
}

/// Wraps `text` to `width` columns, with every line starting at column `indent`.
pub(super) fn wrapped(text: &str, indent: usize, width: Option<usize>) -> String {
    // If there is too little room, leave the wrapping to the terminal.
    let available_width = width
        .and_then(|width| width.checked_sub(indent))
        .filter(|available_width| *available_width >= WRAP_WIDTH_MIN);
    let options = textwrap::Options::new(available_width.map_or(usize::MAX, |width| width - 1))
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    let lines = textwrap::wrap(text.trim_suffix('\n'), options);
    lines.join(&format!("\n{}", " ".repeat(indent)))
}
