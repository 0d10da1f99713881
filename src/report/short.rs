//! A run in few lines: what was changed, what took long, what failed, and what hosts have to say. The rest is
//! counted at the end. Pure: it gives text and is told the time.

use std::time::Duration;

use k3sup_rs_runner::event::{Event, HIDDEN, HostRecap, Status, TaskResult};

use super::style::Paint;
use super::text::{self, COUNTS, Count, Detail, clean};

/// A step's time is told when it took so long.
const LONG: Duration = Duration::from_secs(2);

/// A step that changed nothing is told of when it took so long.
const WAIT: Duration = Duration::from_secs(10);

/// Least columns that a text is broken into.
const ROOM_MIN: usize = 20;

/// Most hosts that are named in a line.
const NAMED_MAX: usize = 5;

/// Most hosts that have a line of the recap each. Of more, those that went well alike share one.
const RECAP_MAX: usize = 10;

/// A step of the playbook, on the hosts of a batch.
#[derive(Clone, Debug, Default)]
struct Step {
    name: String,
    handler: bool,
    begun: Duration,
    took: Duration,
    /// Where it changed something.
    changed: Vec<String>,
}

/// What is known of a run so far.
#[derive(Clone, Debug)]
pub struct Short {
    detail: Detail,
    /// Columns of the terminal; without one no line is broken.
    width: Option<usize>,
    check: bool,
    /// The run was refused or interrupted.
    pub(super) is_aborted: bool,
    /// The play's name, until it is shown.
    title: Option<String>,
    play: String,
    batch: Vec<String>,
    step: Option<Step>,
    /// What will be told in one line for each group of hosts.
    steps: Vec<Step>,
}

impl Short {
    /// Nothing happened yet.
    pub fn new(detail: Detail, width: Option<usize>) -> Self {
        Self {
            detail,
            width,
            check: false,
            is_aborted: false,
            title: None,
            play: String::new(),
            batch: Vec::new(),
            step: None,
            steps: Vec::new(),
        }
    }

    /// Takes in an event, `at` so long after the beginning; gives the lines that can be shown now.
    pub fn event(&mut self, event: &Event, at: Duration) -> Vec<String> {
        let style = self.detail.style;
        match event {
            Event::Run { check, .. } => {
                self.check = *check;
                let said = style.paint(Paint::Notice, "This is a check: nothing is changed.");
                if *check { vec![said] } else { Vec::new() }
            }
            Event::Play { name, hosts } => {
                let said = self.told(at);
                // Plays whose batches have an order of their own name each batch.
                let name = name.strip_suffix(&format!(": {}", hosts.join(", "))).unwrap_or(name);
                if self.play != name {
                    name.clone_into(&mut self.play);
                    self.title = Some(name.to_owned());
                }
                self.batch.clone_from(hosts);
                said
            }
            Event::Task { name, handler } => {
                self.end_step(at);
                let (name, handler) = (name.clone(), *handler);
                self.step = Some(Step { name, handler, begun: at, ..Step::default() });
                Vec::new()
            }
            Event::Result(result) => self.result(result, at),
            Event::Warning { .. } | Event::Safety { .. } | Event::Undone { .. } => {
                let mut said = self.told(at);
                said.extend(text::lines(event, self.detail));
                said
            }
            Event::Recap { hosts, elapsed_ms } => {
                let mut said = self.told(at);
                said.extend(self.recap(hosts, *elapsed_ms));
                said
            }
            Event::Connect { .. } | Event::Upload { .. } | Event::Retry { .. } => Vec::new(),
        }
    }

    fn result(&mut self, result: &TaskResult, at: Duration) -> Vec<String> {
        let handler = self.step.as_ref().is_some_and(|step| step.handler);
        match result.status {
            Status::Failed | Status::Unreachable => {
                let mut said = self.told(at);
                said.extend(self.failure(result));
                said
            }
            Status::Changed if self.detail.diff && result.diff.is_some() => {
                let mut said = self.told(at);
                said.push(self.line(&result.host, &what(result)));
                let diff = result.diff.iter().flat_map(|diff| diff.lines());
                said.extend(diff.map(|line| text::diff_line(line, self.detail.style)));
                said
            }
            Status::Changed => {
                if let Some(step) = &mut self.step
                    && !step.changed.contains(&result.host)
                {
                    step.changed.push(result.host.clone());
                }
                Vec::new()
            }
            // What a handler says in the place of another is for those who read playbooks.
            Status::Ok if !handler => match &result.message {
                Some(message) if message != HIDDEN => {
                    let mut said = self.told(at);
                    said.push(self.line(&result.host, message));
                    said
                }
                _ => Vec::new(),
            },
            Status::Ok | Status::Skipped | Status::Unknown => Vec::new(),
        }
    }

    /// All that is known of a failure.
    fn failure(&self, result: &TaskResult) -> Vec<String> {
        let style = self.detail.style;
        let word = match result.status {
            Status::Unreachable => "UNREACHABLE",
            _ if result.ignored => "failed, and ignored:",
            _ => "FAILED",
        };
        let message = result.message.as_deref().map(clean).unwrap_or_default();
        let told = format!("{word} {}: {}", result.host, what(result));
        let told = if message.is_empty() { told } else { format!("{told}: {message}") };
        let paint = if result.ignored { Paint::Changed } else { Paint::Failed };
        let mut lines: Vec<String> = told.lines().map(|line| style.paint(paint, line)).collect();
        if let Some(diff) = result.diff.as_deref().filter(|_| self.detail.diff) {
            lines.extend(diff.lines().map(|line| text::diff_line(line, style)));
        }
        if let Some(hint) = &result.hint {
            lines.push(style.paint(Paint::Notice, &format!("hint: {}", clean(hint))));
        }
        lines
    }

    /// The step under way is over.
    fn end_step(&mut self, at: Duration) {
        let Some(mut step) = self.step.take() else { return };
        step.took = at.saturating_sub(step.begun);
        if step.changed.is_empty() && step.took >= WAIT {
            step.changed.clone_from(&self.batch);
        }
        if !step.changed.is_empty() {
            self.steps.push(step);
        }
    }

    /// What was done and is not told yet: a line for each group of hosts on which the same was done.
    fn told(&mut self, at: Duration) -> Vec<String> {
        let under_way = self.step.as_ref().map(|step| (step.name.clone(), step.handler));
        self.end_step(at);
        // More results of it may follow.
        self.step =
            under_way.map(|(name, handler)| Step { name, handler, begun: at, ..Step::default() });
        let steps = std::mem::take(&mut self.steps);
        let mut groups: Vec<(&[String], Vec<String>)> = Vec::new();
        for step in &steps {
            let name = match step.took {
                took if took >= LONG => format!("{} ({}s)", clean(&step.name), took.as_secs()),
                _ => clean(&step.name),
            };
            match groups.iter_mut().find(|(hosts, _)| *hosts == step.changed) {
                Some((_, names)) => names.push(name),
                None => groups.push((&step.changed, vec![name])),
            }
        }
        groups.iter().map(|(hosts, names)| self.line(&named(hosts), &names.join(", "))).collect()
    }

    /// `host: text`, below the play's name if that was not shown yet.
    fn line(&mut self, hosts: &str, said: &str) -> String {
        let style = self.detail.style;
        let title = self.title.take().map(|title| format!("{}\n", style.strong(&clean(&title))));
        let indent = hosts.chars().count() + 4;
        let said = wrapped(&clean(said), indent, self.width);
        format!("{}  {}: {said}", title.unwrap_or_default(), style.paint(Paint::Changed, hosts))
    }

    fn recap(&self, hosts: &[HostRecap], elapsed_ms: u64) -> Vec<String> {
        let rows = rows(hosts);
        let width = rows.iter().map(|row| row.host.chars().count()).max().unwrap_or(0);
        // Columns of which all hosts have none are left out.
        let is_shown = |(name, count): &&Count| {
            ["ok", "changed"].contains(name) || hosts.iter().any(|host| count(host) > 0)
        };
        let columns: Vec<&Count> = COUNTS.iter().filter(is_shown).collect();
        let mut lines = vec![String::new()];
        for host in &rows {
            let name = text::recap_name(host, width, self.detail.style);
            lines.push(format!("{name} : {}", text::counts(host, &columns)));
        }
        let of = |is: fn(&HostRecap) -> bool| hosts.iter().filter(|host| is(host)).count();
        let changed = of(|host| host.changed > 0);
        let failed = of(|host| host.failed + host.unreachable > 0);
        let all = hosts.len();
        let would = if self.check { "would change" } else { "changed" };
        let ended = match (changed, failed) {
            // The run did not get far enough to know that there is nothing to change.
            (0, 0) if self.is_aborted => return Vec::new(),
            (0, 0) => "nothing to change".to_owned(),
            (_, 0) => format!("{would} {changed} of {all} hosts"),
            _ => format!("{would} {changed} of {all} hosts, failed on {failed}"),
        };
        lines.push(format!("{ended}, {}.{} s", elapsed_ms / 1000, elapsed_ms % 1000 / 100));
        lines
    }
}

/// The lines of a recap. Each host that failed has its own.
fn rows(hosts: &[HostRecap]) -> Vec<HostRecap> {
    let counts = |host: &HostRecap| COUNTS.map(|(_, count)| count(host));
    let mut rows: Vec<(&HostRecap, usize)> = Vec::new();
    for host in hosts {
        let shares = hosts.len() > RECAP_MAX && host.failed + host.unreachable == 0;
        match rows.iter_mut().find(|(first, _)| shares && counts(first) == counts(host)) {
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

/// The step that a result is of, with the loop's item.
fn what(result: &TaskResult) -> String {
    match &result.item {
        Some(item) => clean(&format!("{} ({item})", result.task)),
        None => clean(&result.task),
    }
}

/// Names of hosts, the first ones when there are many.
pub(super) fn named(hosts: &[String]) -> String {
    if hosts.len() <= NAMED_MAX {
        return hosts.join(", ");
    }
    let first = hosts.iter().take(NAMED_MAX - 1).map(String::as_str).collect::<Vec<_>>().join(", ");
    format!("{first} and {} more", hosts.len() + 1 - NAMED_MAX)
}

/// `text` in lines of `width` columns, the first of which begins at `indent`, and so do all others.
fn wrapped(text: &str, indent: usize, width: Option<usize>) -> String {
    // Where next to nothing is left, the terminal may break it.
    let room = width.and_then(|width| width.checked_sub(indent)).filter(|room| *room >= ROOM_MIN);
    let room = room.unwrap_or(usize::MAX);
    let mut lines = Vec::new();
    for paragraph in text.lines() {
        let mut line = String::new();
        let mut columns = 0;
        for word in paragraph.split(' ') {
            let more = word.chars().count() + 1;
            if columns > 0 && columns + more > room {
                lines.push(std::mem::take(&mut line));
                columns = 0;
            }
            if columns > 0 {
                line.push(' ');
            }
            line.push_str(word);
            columns += more;
        }
        lines.push(line);
    }
    lines.join(&format!("\n{}", " ".repeat(indent)))
}
