//! Prints a periodic progress line during long steps when the output is not a terminal.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use k3sup_rs_runner::event::Event;

use super::short::host_list;
use super::text::clean;

/// Time between two lines about the same step.
pub(super) const INTERVAL: Duration = Duration::from_secs(30);

/// Reports the current step from a dedicated thread, because a run emits no event while it waits.
pub(super) struct Heartbeat {
    /// Sends the description of each step as it starts, or `None` while no step runs.
    steps: Sender<Option<String>>,
    /// The hosts of the play's batch.
    batch: Vec<String>,
}

impl Heartbeat {
    /// Starts the thread, which passes its lines to `print` and ends when this value is dropped.
    pub(super) fn start(interval: Duration, print: impl Fn(&str) + Send + 'static) -> Self {
        let (steps, receiver) = mpsc::channel();
        std::thread::spawn(move || report(&receiver, interval, print));
        Self { steps, batch: Vec::new() }
    }

    /// Updates the current step from `event`.
    pub(super) fn event(&mut self, event: &Event) {
        let step = match event {
            Event::Play { hosts, .. } => {
                self.batch.clone_from(hosts);
                None
            }
            Event::Task { name, .. } => {
                Some(format!("{}: still waiting for \"{}\"", host_list(&self.batch), clean(name)))
            }
            Event::Recap { .. } => None,
            _ => return,
        };
        // If the thread is gone, only progress lines are lost.
        let _ = self.steps.send(step);
    }
}

fn report(steps: &Receiver<Option<String>>, interval: Duration, print: impl Fn(&str)) {
    let (mut step, mut waited) = (None, Duration::ZERO);
    loop {
        match steps.recv_timeout(interval) {
            Ok(next) => (step, waited) = (next, Duration::ZERO),
            Err(RecvTimeoutError::Timeout) => {
                waited += interval;
                if let Some(step) = &step {
                    print(&format!("  {step} ({}s)", waited.as_secs()));
                }
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_step_is_reported_repeatedly_with_its_hosts() {
        let (printer, lines) = mpsc::channel();
        let print = move |line: &str| drop(printer.send(line.to_owned()));
        let mut heartbeat = Heartbeat::start(Duration::from_millis(1), print);
        heartbeat.event(&Event::Play { name: "Servers".into(), hosts: vec!["s1".into()] });
        heartbeat.event(&Event::Task { name: "Ready".into(), handler: false });
        for _ in 0..2 {
            let line = lines.recv().unwrap();
            assert!(line.starts_with("  s1: still waiting for \"Ready\" ("), "{line}");
        }
    }
}
