//! Keywords that tasks inherit from plays and blocks.

use std::sync::Arc;

use serde_json::{Map, Value as Json};

use super::types::{Setting, SpannedText};

/// The keywords that tasks inherit from a play or block. A task's own keywords take precedence.
#[derive(Clone, Debug, Default)]
pub struct Inherited {
    /// The conditions, outermost first. All must be true.
    pub when: Vec<SpannedText>,
    /// Variables. Inner scopes take precedence.
    pub vars: Map<String, Json>,
    /// Command environments: mappings, or templates that evaluate to one. Inner scopes take
    /// precedence.
    pub environment: Vec<Json>,
    /// The combined tags of all levels.
    pub tags: Vec<String>,
    /// Whether to run as another user.
    pub become_: Option<Setting<bool>>,
    /// The user to become. Defaults to root.
    pub become_user: Option<SpannedText>,
    /// The login user, unless the inventory sets one.
    pub remote_user: Option<SpannedText>,
    /// The connection type. `local` runs the task on the control node.
    pub connection: Option<SpannedText>,
    /// The SSH port, unless a variable sets one.
    pub port: Option<Setting<u32>>,
    /// `sudo`, `doas` or `su`, unless a variable sets the method.
    pub become_method: Option<SpannedText>,
    /// The command that replaces the become method's program.
    pub become_exe: Option<SpannedText>,
    /// The options for the become method's program.
    pub become_flags: Option<SpannedText>,
    /// The outer keywords, if a template overrides one of them. They apply if it yields `omit`.
    pub outer: Option<Arc<Inherited>>,
    /// The number of seconds after which a command is terminated.
    pub timeout: Option<Setting<u32>>,
    /// Whether to continue after a failure.
    pub ignore_errors: Option<Setting<bool>>,
    /// Whether to continue if the host is unreachable.
    pub ignore_unreachable: Option<Setting<bool>>,
    /// Whether to hide arguments and results.
    pub no_log: Option<Setting<bool>>,
    /// Forces check mode on (`true`) or off (`false`).
    pub check_mode: Option<Setting<bool>>,
    /// Whether to show file diffs.
    pub diff: Option<Setting<bool>>,
    /// Whether one host runs the task on behalf of all.
    pub run_once: Option<Setting<bool>>,
    /// The host that runs the task instead.
    pub delegate_to: Option<SpannedText>,
    /// Whether facts are assigned to the delegate host.
    pub delegate_facts: Option<Setting<bool>>,
    /// The maximum number of hosts that run the task concurrently.
    pub throttle: Option<Setting<u32>>,
    /// Whether a failure on one host ends the run for all hosts.
    pub any_errors_fatal: Option<Setting<bool>>,
    /// The handlers to run if a task changed something.
    pub notify: Option<Vec<String>>,
}

/// Overrides each listed field with the value from `inner`, if that is set.
macro_rules! override_if_set {
    ($all:ident, $inner:ident, $($field:ident),* $(,)?) => {
        $(if $inner.$field.is_some() {
            $all.$field.clone_from(&$inner.$field);
        })*
    };
}

impl Inherited {
    /// Merges `inner` into these keywords. Its values override or extend the outer ones.
    pub fn merged_with(&self, inner: &Inherited) -> Inherited {
        let mut merged = self.clone();
        if self.is_overridden_by_template(inner) {
            merged.outer = Some(Arc::new(self.clone()));
        }
        merged.when.extend(inner.when.iter().cloned());
        merged.vars.extend(inner.vars.clone());
        merged.environment.extend(inner.environment.iter().cloned());
        merged.tags.extend(inner.tags.iter().cloned());
        override_if_set!(
            merged,
            inner,
            become_,
            become_user,
            remote_user,
            connection,
            port,
            become_method,
            become_exe,
            become_flags,
            timeout,
            ignore_errors,
            ignore_unreachable,
            no_log,
            check_mode,
            diff,
            run_once,
            delegate_to,
            delegate_facts,
            throttle,
            any_errors_fatal,
            notify,
        );
        merged
    }
}
