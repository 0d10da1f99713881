//! Keywords that a play or block gives to what is in it.

use serde_json::{Map, Value as Json};

use super::types::{Setting, Text};

/// Keywords that a play or block gives to what is in it; a task's own come first.
#[derive(Clone, Debug, Default)]
pub struct Inherited {
    /// All must be true; the outermost first.
    pub when: Vec<Text>,
    /// Variables; inner ones win.
    pub vars: Map<String, Json>,
    /// Environments of commands, mappings or templates that give one; inner ones win.
    pub environment: Vec<Json>,
    /// Tags, of all levels together.
    pub tags: Vec<String>,
    /// Run as another user.
    pub become_: Option<Setting<bool>>,
    /// Which user; root when not said.
    pub become_user: Option<Text>,
    /// Who logs in, where the inventory does not say.
    pub remote_user: Option<Text>,
    /// `local` runs it on the control machine.
    pub connection: Option<Text>,
    /// The port to log in at, where no variable says.
    pub port: Option<Setting<u32>>,
    /// `sudo` or `doas`, where no variable says.
    pub become_method: Option<Text>,
    /// Seconds after which a command is ended.
    pub timeout: Option<Setting<u32>>,
    /// Go on after a failure.
    pub ignore_errors: Option<Setting<bool>>,
    /// Go on when the host cannot be reached.
    pub ignore_unreachable: Option<Setting<bool>>,
    /// Show neither arguments nor results.
    pub no_log: Option<Setting<bool>>,
    /// Force (`true`) or ignore (`false`) check mode.
    pub check_mode: Option<Setting<bool>>,
    /// Show how files differ.
    pub diff: Option<Setting<bool>>,
    /// One host runs it for all.
    pub run_once: Option<Setting<bool>>,
    /// Another host runs it.
    pub delegate_to: Option<Text>,
    /// Facts are that other host's.
    pub delegate_facts: Option<Setting<bool>>,
    /// Most hosts that run it at the same time.
    pub throttle: Option<Setting<u32>>,
    /// A host's failure ends the run for all.
    pub any_errors_fatal: Option<Setting<bool>>,
}

/// Puts `inner` in the place of what `self` has, where it says something.
macro_rules! inner_wins {
    ($all:ident, $inner:ident, $($field:ident),* $(,)?) => {
        $(if $inner.$field.is_some() {
            $all.$field.clone_from(&$inner.$field);
        })*
    };
}

impl Inherited {
    /// `self` as seen from inside: what `inner` says wins or is added.
    pub fn under(&self, inner: &Inherited) -> Inherited {
        let mut all = self.clone();
        all.when.extend(inner.when.iter().cloned());
        all.vars.extend(inner.vars.clone());
        all.environment.extend(inner.environment.iter().cloned());
        all.tags.extend(inner.tags.iter().cloned());
        inner_wins!(
            all,
            inner,
            become_,
            become_user,
            remote_user,
            connection,
            port,
            become_method,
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
        );
        all
    }
}
