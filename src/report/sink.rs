//! Event sinks: human-readable text, with live progress on a terminal, or JSON lines.

use std::io::{IsTerminal as _, Write};
use std::time::Instant;

use k3sup_rs_runner::event::{ChangePlan, Event, EventSink, HostRecap};
use k3sup_rs_terminal::output::{progress_display, with_progress_hidden};

use super::heartbeat::{self, Heartbeat};
use super::live::LiveProgress;
use super::short::CompactOutput;
use super::terminal::printable;
use super::text::{Detail, ResultFields, lines};

/// The line of a plan that installs no Kubernetes.
const STORE_ONLY: &str = "only the store: the inventory selects neither K3s nor Kubernetes";

/// The level of detail at which a run is shown.
pub(crate) enum Verbosity {
    /// Every result, as ansible-playbook shows it.
    Whole,
    /// Only changes, long waits and failures, wrapped to the terminal width if there is a terminal.
    Short {
        /// The terminal width.
        width: Option<usize>,
        /// Whether to print nothing unless something changed or failed.
        quiet: bool,
    },
    /// Only warnings, because the results are shown separately.
    Warnings,
}

/// Converts events to lines.
enum LineFormatter {
    Whole {
        /// The headers of the play or task that has no result yet. Deferring them avoids an empty
        /// header for a task that was skipped on all hosts of the batch.
        pending: Vec<String>,
    },
    Short(Box<CompactOutput>),
    /// Compact output, buffered until the recap shows whether anything changed or failed.
    Quiet(Box<CompactOutput>, Vec<String>),
    Warnings,
}

/// Prints events as text, with live progress on a terminal.
pub(crate) struct TextSink<W: Write + Send> {
    out: W,
    detail: Detail,
    formatter: LineFormatter,
    live: Option<LiveProgress>,
    heartbeat: Option<Heartbeat>,
    started_at: Instant,
    /// The fields of the next result.
    fields: Option<ResultFields>,
}

impl<W: Write + Send> TextSink<W> {
    /// Creates a sink that writes to `out`. If `live` is set, progress is drawn on standard error.
    pub(crate) fn new(out: W, verbosity: &Verbosity, detail: Detail, live: bool) -> Self {
        let formatter = match verbosity {
            Verbosity::Whole => LineFormatter::Whole { pending: Vec::new() },
            Verbosity::Short { width, quiet } => {
                let compact = Box::new(CompactOutput::new(detail, *width));
                if *quiet {
                    LineFormatter::Quiet(compact, Vec::new())
                } else {
                    LineFormatter::Short(compact)
                }
            }
            Verbosity::Warnings => LineFormatter::Warnings,
        };
        let live = live.then(LiveProgress::default);
        Self {
            out,
            detail,
            formatter,
            live,
            heartbeat: None,
            started_at: Instant::now(),
            fields: None,
        }
    }

    /// Reports long steps on standard error, unless a live line shows them or the run is quiet.
    pub(crate) fn with_heartbeat(mut self) -> Self {
        if self.live.is_none()
            && matches!(self.formatter, LineFormatter::Whole { .. } | LineFormatter::Short(_))
        {
            self.heartbeat =
                Some(Heartbeat::start(heartbeat::INTERVAL, k3sup_rs_terminal::output::error));
        }
        self
    }

    /// Omits the recap unless a host fails, if the playbook `is_step` of a longer procedure.
    pub(crate) fn with_step(mut self, is_step: bool) -> Self {
        if let LineFormatter::Short(compact) = &mut self.formatter {
            compact.is_step = is_step;
        }
        self
    }

    fn print(&mut self, lines: &[String]) {
        if lines.is_empty() {
            return;
        }
        let (out, colour) = (&mut self.out, self.detail.style.colour);
        progress_display().suspend(|| {
            for line in lines {
                // A closed pipe (`| head`) must not abort the run.
                let _ = writeln!(out, "{}", printable(line, colour));
            }
            let _ = out.flush();
        });
    }
}

/// Returns whether a host changed, failed or was unreachable.
fn has_changes_or_failures(host: &HostRecap) -> bool {
    host.changed + host.failed + host.unreachable > 0
}

/// Returns the Ansible-style lines for `event`, preceded by any deferred headers.
fn full_lines(pending: &mut Vec<String>, event: &Event, detail: Detail) -> Vec<String> {
    match event {
        Event::Play { .. } => *pending = lines(event, detail),
        Event::Task { .. } => {
            // A play's header is kept until its first task has a result.
            pending.truncate(2);
            if pending.get(1).is_some_and(|line| !line.starts_with("PLAY [")) {
                pending.clear();
            }
            pending.extend(lines(event, detail));
        }
        _ => {
            let mut output = match event {
                Event::Result(_) | Event::Retry { .. } => std::mem::take(pending),
                _ => Vec::new(),
            };
            output.extend(lines(event, detail));
            return output;
        }
    }
    Vec::new()
}

impl<W: Write + Send> EventSink for TextSink<W> {
    fn event(&mut self, event: &Event) {
        let with_fields = self.fields.take().and_then(|fields| fields.added_to(event));
        let output = match &mut self.formatter {
            // The command's error reports a refusal.
            _ if matches!(event, Event::Safety { refuses: true, .. }) => Vec::new(),
            LineFormatter::Whole { pending } => {
                full_lines(pending, with_fields.as_ref().unwrap_or(event), self.detail)
            }
            LineFormatter::Short(compact) => compact.event(event, self.started_at.elapsed()),
            LineFormatter::Quiet(compact, buffered) => {
                buffered.extend(compact.event(event, self.started_at.elapsed()));
                match event {
                    Event::Recap { hosts, .. } if hosts.iter().any(has_changes_or_failures) => {
                        std::mem::take(buffered)
                    }
                    _ => Vec::new(),
                }
            }
            LineFormatter::Warnings => match event {
                Event::Warning { .. } => lines(event, self.detail),
                _ => Vec::new(),
            },
        };
        if let Some(live) = &mut self.live {
            live.event(event);
        }
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.event(event);
        }
        self.print(&output);
    }

    fn result_fields(&mut self, fields: &serde_json::Value, is_message: bool) {
        self.fields = Some(ResultFields::new(fields, is_message));
    }

    fn waiting(&mut self, host: &str, reason: &str) {
        if self.live.is_some() || self.heartbeat.is_some() {
            let mut line = format!("  {host}: still waiting: {}", super::text::clean(reason));
            if matches!(self.formatter, LineFormatter::Short(_)) {
                line = super::kubernetes_messages::shorten(&line);
            }
            k3sup_rs_terminal::output::error(&line);
        }
    }

    fn plan(&mut self, plan: &ChangePlan) {
        if let LineFormatter::Short(compact) | LineFormatter::Quiet(compact, _) =
            &mut self.formatter
        {
            compact.new_hosts = plan.new_hosts().to_vec();
        }
        let note = plan.installs_only_store().then(|| STORE_ONLY.to_owned());
        let changes = plan.lines().into_iter().chain(note).map(|line| format!("  {line}"));
        let lines: Vec<String> = ["Plan".to_owned()].into_iter().chain(changes).collect();
        match &mut self.formatter {
            LineFormatter::Quiet(_, buffered) => buffered.extend(lines),
            _ => self.print(&lines),
        }
    }

    fn aborted(&mut self) {
        if let LineFormatter::Short(compact) | LineFormatter::Quiet(compact, _) =
            &mut self.formatter
        {
            compact.is_aborted = true;
        }
    }

    fn ask(&mut self, question: &str, echo: bool) -> Option<String> {
        if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
            return None;
        }
        if let LineFormatter::Whole { pending } = &mut self.formatter {
            let pending = std::mem::take(pending);
            self.print(&pending);
        }
        with_progress_hidden(|| {
            // The prompt is drawn again after the answer, which works only for one line.
            let question = question.rsplit_once('\n').map_or(question, |(context, question)| {
                let _ = writeln!(std::io::stderr(), "{context}");
                question
            });
            if echo {
                let prompt = dialoguer::Input::new().with_prompt(question).allow_empty(true);
                return prompt.interact_text().ok();
            }
            let prompt = dialoguer::Password::new().with_prompt(question);
            prompt.allow_empty_password(true).interact().ok()
        })
    }
}

/// Writes each event as a line of JSON.
pub(crate) struct JsonSink<W: Write + Send> {
    out: W,
}

impl<W: Write + Send> JsonSink<W> {
    /// Creates a sink that writes to `out`.
    pub(crate) fn new(out: W) -> Self {
        Self { out }
    }

    fn write(&mut self, value: &impl serde::Serialize) {
        if let Ok(text) = serde_json::to_string(value) {
            // A closed pipe must not abort the run.
            let _ = writeln!(self.out, "{}", printable(&text, false));
            let _ = self.out.flush();
        }
    }
}

impl<W: Write + Send> EventSink for JsonSink<W> {
    fn event(&mut self, event: &Event) {
        self.write(event);
    }

    fn plan(&mut self, plan: &ChangePlan) {
        self.write(plan);
    }
}
