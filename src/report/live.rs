//! The transient progress display of a run: a line with the current step, its hosts and elapsed
//! time, and a bar for each upload.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar, ProgressState, ProgressStyle};
use k3sup_rs_runner::event::Event;
use k3sup_rs_terminal::output::progress_display;

use super::short::host_list;
use super::text::clean;

/// The redraw interval.
const TICK: Duration = Duration::from_millis(200);

/// The state of the progress display.
#[derive(Default)]
pub(super) struct LiveProgress {
    uploads: BTreeMap<String, ProgressBar>,
    /// Drawn from the first connection to the recap.
    line: Option<ProgressBar>,
    is_finished: bool,
    /// The hosts that have not connected yet.
    connecting: BTreeSet<String>,
    /// The hosts of the play's batch.
    batch: Vec<String>,
}

impl LiveProgress {
    /// Updates the display from `event`.
    pub(super) fn event(&mut self, event: &Event) {
        match event {
            Event::Upload { host, done_bytes, total_bytes } => {
                self.upload(host, *done_bytes, *total_bytes);
            }
            Event::Connect { host, stage } => {
                if stage == "connected" {
                    self.connecting.remove(host);
                } else {
                    self.connecting.insert(host.clone());
                }
                // During a play, the current step takes priority.
                if self.batch.is_empty() {
                    self.set_message(&match self.connecting.len() {
                        0 => "inspecting the hosts".to_owned(),
                        _ => format!("connecting to {}", self.connecting_hosts()),
                    });
                }
            }
            // An upload that fails never reaches its total.
            Event::Result(result) => self.end_upload(&result.host),
            Event::Play { hosts, .. } => self.batch.clone_from(hosts),
            Event::Task { name, .. } => {
                self.set_message(&format!("{}: {name}", host_list(&self.batch)));
                self.line.iter().for_each(ProgressBar::reset_elapsed);
            }
            Event::Retry { host, task, left } => {
                self.set_message(&format!("{host}: {task}, {left} more tries"));
            }
            Event::Recap { .. } => {
                self.is_finished = true;
                self.line.take().iter().for_each(ProgressBar::finish_and_clear);
            }
            _ => {}
        }
    }

    fn connecting_hosts(&self) -> String {
        host_list(&self.connecting.iter().cloned().collect::<Vec<_>>())
    }

    fn set_message(&mut self, text: &str) {
        if self.is_finished {
            return;
        }
        let start_spinner = || {
            let line = progress_display().add(ProgressBar::new_spinner());
            if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}") {
                line.set_style(style);
            }
            line.enable_steady_tick(TICK);
            line
        };
        self.line.get_or_insert_with(start_spinner).set_message(clean(text));
    }

    fn upload(&mut self, host: &str, done_bytes: u64, total_bytes: u64) {
        let bar = self.uploads.entry(host.to_owned()).or_insert_with(|| {
            let bar = progress_display().add(ProgressBar::new(total_bytes));
            let template = "{prefix:20} {bar:30} {bytes:>10}/{total_bytes} {rate}";
            if let Ok(style) = ProgressStyle::with_template(template) {
                bar.set_style(style.with_key("rate", write_rate));
            }
            bar.set_prefix(clean(host));
            bar
        });
        bar.set_length(total_bytes);
        bar.set_position(done_bytes);
        if done_bytes >= total_bytes {
            self.end_upload(host);
        }
    }

    fn end_upload(&mut self, host: &str) {
        self.uploads.remove(host).iter().for_each(ProgressBar::finish_and_clear);
    }
}

fn write_rate(state: &ProgressState, text: &mut dyn std::fmt::Write) {
    if let Some(rate) = rate(state.pos(), state.elapsed()) {
        // The text is in memory.
        let _ = write!(text, "{}/s", HumanBytes(rate));
    }
}

/// Returns the bytes per second. The first part is counted before it has left, so a shorter time gives any rate.
fn rate(bytes: u64, elapsed: Duration) -> Option<u64> {
    let milliseconds = u64::try_from(elapsed.as_millis()).ok().filter(|count| *count >= 1000)?;
    Some(bytes.saturating_mul(1000) / milliseconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_shown_once_it_has_been_measured_for_a_second() {
        assert_eq!(rate(4 << 20, Duration::from_millis(1)), None);
        assert_eq!(rate(4 << 20, Duration::from_secs(2)), Some(2 << 20));
    }
}
