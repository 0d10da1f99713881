//! Evaluates the keywords that control how one item of a task runs.

use std::time::Duration;

use k3sup_rs_ansible::plan::keywords::{eval_keyword, eval_seconds};
use k3sup_rs_ansible::playbook::{Inherited, Setting, Task};
use k3sup_rs_template::{Engine, OMIT, TemplateError, Vars, plain_text};
use serde_json::Value as Json;

/// The number of retries for `until` if `retries` is omitted.
const RETRIES_DEFAULT: u32 = 3;

/// The time between attempts if `delay` is omitted.
const DELAY_DEFAULT: Duration = Duration::from_secs(5);

/// The evaluated task keywords for an item.
#[derive(Clone, Debug, Default)]
pub(crate) struct EvaluatedKeywords {
    pub(crate) ignore_errors: bool,
    pub(crate) ignore_unreachable: bool,
    pub(crate) no_log: bool,
    /// The number of attempts after the first.
    pub(crate) retries: u32,
    pub(crate) delay: Duration,
    pub(crate) notify: Vec<String>,
    /// The error in `notify`, which matters only if the item changes something.
    pub(crate) notify_error: Option<TemplateError>,
    /// The time limit of `async`, in seconds.
    pub(crate) async_limit: Option<u32>,
    /// Whether the task has `async` and is not waited for (`poll: 0`).
    pub(crate) is_detached: bool,
    /// The time limit of `timeout`, in seconds.
    pub(crate) timeout: Option<u32>,
}

impl EvaluatedKeywords {
    /// Evaluates the keywords that also apply if the item is skipped or its templates are invalid.
    /// [`Self::complete`] reports their errors.
    pub(super) fn for_any_outcome(engine: &Engine, inherited: &Inherited, vars: &Vars) -> Self {
        let flag =
            |setting: &Option<Setting<bool>>| eval_keyword(engine, setting.as_ref(), false, vars);
        Self {
            ignore_errors: flag(&inherited.ignore_errors).unwrap_or(false),
            ignore_unreachable: flag(&inherited.ignore_unreachable).unwrap_or(false),
            no_log: flag(&inherited.no_log).unwrap_or(true),
            ..Self::default()
        }
    }

    /// Evaluates the remaining keywords, for an item that runs.
    pub(super) fn complete(
        &mut self,
        engine: &Engine,
        task: &Task,
        inherited: &Inherited,
        vars: &Vars,
    ) -> Result<(), TemplateError> {
        for flag in [
            &inherited.ignore_errors,
            &inherited.ignore_unreachable,
            &inherited.no_log,
            &inherited.delegate_facts,
            &inherited.any_errors_fatal,
            &inherited.run_once,
        ] {
            eval_keyword(engine, flag.as_ref(), false, vars)?;
        }
        let count = |setting| eval_keyword(engine, setting, 0_u32, vars);
        let limit = |setting| count(setting).map(|seconds| Some(seconds).filter(|it| *it > 0));
        let (seconds, poll) = task.background.as_ref().map(|(limit, poll)| (limit, poll)).unzip();
        count(inherited.throttle.as_ref())?;
        self.async_limit = limit(seconds)?;
        self.is_detached = self.async_limit.is_some() && count(poll)? == 0;
        self.timeout = limit(inherited.timeout.as_ref())?;
        let retries_default = if task.until.is_empty() { 0 } else { RETRIES_DEFAULT };
        self.retries = eval_keyword(engine, task.retries.as_ref(), retries_default, vars)?;
        self.delay = eval_seconds(engine, Some(&task.delay), DELAY_DEFAULT, vars)?;
        for name in &task.notify {
            match engine.evaluate(&name.as_str().into(), vars) {
                Ok(evaluated) => add_handler_names(&mut self.notify, &evaluated.value),
                Err(error) => self.notify_error = Some(error),
            }
        }
        Ok(())
    }

    /// Returns the number of seconds after which the item's work on the host is terminated.
    pub(crate) fn time_limit(&self) -> Option<u32> {
        self.timeout.into_iter().chain(self.async_limit).min()
    }
}

fn add_handler_names(names: &mut Vec<String>, value: &Json) {
    match value {
        Json::Array(items) => items.iter().for_each(|item| add_handler_names(names, item)),
        Json::Null => {}
        name => names.extend(Some(plain_text(name)).filter(|it| !it.is_empty() && it != OMIT)),
    }
}
