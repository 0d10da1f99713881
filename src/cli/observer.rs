//! Shows the progress of operations on the terminal and prompts the user.
//!
//! `Purpose::Own` is a user's playbook, which is shown in full (`Verbosity::Whole`). Built-in
//! playbooks use the compact output unless `--verbose` is given.

mod interrupts;

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::future::BoxFuture;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault::Vault;
use k3sup_rs_ops::Observer;
use k3sup_rs_ops::playbook_run::{PlaybookStart, Purpose};
use k3sup_rs_ops::restore::RestoreEvent;
use k3sup_rs_ops::snapshot::SnapshotEvent;
use k3sup_rs_runner::event::{ChangePlan, Event, EventSink, Status};
use k3sup_rs_runner::reach::LoginOptions;

use super::ansible_cfg::AnsibleConfig;
use super::output::{self, Format};
use super::prompt::{self, Passwords};
use super::vault::VaultArgs;
use crate::report::kubernetes_messages::shorten;
use crate::report::sink::{JsonSink, TextSink, Verbosity};
use crate::report::style::Style;
use crate::report::text::Detail;

/// The observer that reports to the terminal.
#[derive(Default)]
pub(super) struct Terminal {
    pub(super) format: Format,
    /// Shows a playbook only if it changes something or fails.
    pub(super) quiet: bool,
    /// The command only shows what it would do.
    pub(super) is_check: bool,
    /// The command has `-v`, and it is not given.
    pub(super) is_brief: bool,
    pub(super) passwords: Passwords,
    pub(super) vault: VaultArgs,
    pub(super) ansible: AnsibleConfig,
}

impl Observer for Terminal {
    fn progress(&self, message: &str) -> Result<(), Failure> {
        match self.format {
            Format::Text => output::line(message),
            Format::Json => Ok(()),
        }
    }

    fn warning(&self, message: &str) {
        if self.is_brief {
            output::error(&shorten(message));
        } else {
            output::error(message);
        }
    }

    fn playbook_started(&self, start: &PlaybookStart<'_>) -> Box<dyn EventSink> {
        if self.format == Format::Json && !start.is_ad_hoc && !start.is_validation {
            return Box::new(JsonSink::new(std::io::stdout()));
        }
        let style = Style { colour: output::supports_colour(&std::io::stdout()) };
        let quiet = self.quiet || start.is_validation;
        let verbosity = start.options.verbosity;
        let detail = Detail { diff: start.options.diff, verbosity, style };
        let output_level = if start.is_ad_hoc {
            Verbosity::Warnings
        } else if start.purpose == Purpose::Own || verbosity > 0 {
            // Authors of playbooks expect the output of `ansible-playbook`.
            Verbosity::Whole
        } else {
            Verbosity::Short { width: output::size().map(|(columns, _)| columns), quiet }
        };
        let live = std::io::stderr().is_terminal() && !quiet;
        let sink = TextSink::new(std::io::stdout(), &output_level, detail, live)
            .with_heartbeat()
            .with_step(start.options.past_fence);
        let settings =
            [("DISPLAY_SKIPPED_HOSTS", Status::Skipped), ("default.display_ok_hosts", Status::Ok)];
        let hidden = settings.into_iter().filter(|(name, _)| !self.ansible.plays.config.flag(name));
        Box::new(ResultFilter {
            sink,
            hidden: hidden.map(|(_, status)| status).collect(),
            fields: None,
        })
    }

    fn restore_event(&self, event: &RestoreEvent<'_>) -> Result<(), Failure> {
        super::restore::show_event(event, self.format, self.is_check)
    }

    fn snapshot_event(&self, event: &SnapshotEvent<'_>) -> Result<(), Failure> {
        super::snapshot::show_event(event, self.format)
    }

    fn bundle_passphrase(&self, is_new: bool) -> Result<Secret, Failure> {
        prompt::new_secret("passphrase of the bundle", is_new)
    }

    fn watch_interrupts(&self, interrupted: Arc<AtomicBool>) -> BoxFuture<'static, ()> {
        Box::pin(interrupts::defer_to(interrupted))
    }

    fn confirm(&self, question: &str) -> Result<(), Failure> {
        prompt::confirm(question, false)
    }

    fn login(&self) -> Result<LoginOptions, Failure> {
        Ok(self.ansible.login(self.passwords.ask()?))
    }

    fn vault(&self) -> Result<Vault, Failure> {
        self.vault.vault()
    }

    fn notice(&self, message: &str) -> Result<(), Failure> {
        output::line(message)
    }

    fn goal_reached(&self, message: &str) {
        if self.format == Format::Text && !self.quiet {
            output::set_last_line(message);
        }
    }
}

/// Passes on all events except the task results with a `hidden` status.
struct ResultFilter<S> {
    sink: S,
    hidden: Vec<Status>,
    /// The fields of the next result, which are dropped with it.
    fields: Option<(serde_json::Value, bool)>,
}

impl<S: EventSink> EventSink for ResultFilter<S> {
    fn event(&mut self, event: &Event) {
        let fields = self.fields.take();
        if !matches!(event, Event::Result(result) if self.hidden.contains(&result.status)) {
            if let Some((fields, is_message)) = fields {
                self.sink.result_fields(&fields, is_message);
            }
            self.sink.event(event);
        }
    }

    fn task_tags(&mut self, tags: &[String]) {
        self.sink.task_tags(tags);
    }

    fn result_fields(&mut self, fields: &serde_json::Value, is_message: bool) {
        self.fields = Some((fields.clone(), is_message));
    }

    fn waiting(&mut self, host: &str, reason: &str) {
        self.sink.waiting(host, reason);
    }

    fn plan(&mut self, plan: &ChangePlan) {
        self.sink.plan(plan);
    }

    fn aborted(&mut self) {
        self.sink.aborted();
    }

    fn ask(&mut self, question: &str, echo: bool) -> Option<String> {
        self.sink.ask(question, echo)
    }
}
