//! Selects which tasks run, and how many hosts each `serial` wave has.

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Setting, WaveSize};
use serde_json::Value as Json;

use super::play::PlayState;
use crate::{Options, Run};

impl Run<'_> {
    /// Returns whether `step` or its template mentions `variable`.
    pub(crate) fn mentions(&self, step: &TaskStep, variable: &str) -> bool {
        let is_mentioned_in = |text: &str| text.contains(variable);
        let task = &step.task;
        let args = Json::Object(task.args.clone()).to_string();
        let vars = Json::Object(step.inherited.vars.clone()).to_string();
        let template = task.args.get("src").and_then(Json::as_str).is_some_and(|src| {
            let found = || self.context.library.template_at(src, &task.place);
            task.module.name == "template" && found().is_ok_and(|it| is_mentioned_in(&it.file.text))
        });
        let delegate = step.inherited.delegate_to.as_ref();
        is_mentioned_in(&args)
            || is_mentioned_in(&vars)
            || template
            || step.inherited.when.iter().chain(delegate).any(|text| is_mentioned_in(&text.text))
    }

    /// Returns whether `--tags` and `--skip-tags` select this task.
    pub(crate) fn is_tagged(&self, step: &TaskStep) -> bool {
        self.context.options.is_wanted(&step.inherited.tags)
    }

    /// Returns whether `step` precedes the `--start-at-task` task. Always returns `false` once that
    /// task has been reached.
    pub(crate) fn is_before_start(&mut self, step: &TaskStep) -> bool {
        self.start_at.take_if(|start| is_named(step, start));
        self.start_at.is_some()
    }

    /// Returns the size of each wave for a play on `count` hosts.
    pub(crate) fn wave_sizes(&self, playing: &PlayState<'_>, count: usize) -> Vec<usize> {
        let resolve_size = |setting: &Setting<WaveSize>| match setting {
            Setting::Is(size) => Some(*size),
            Setting::Asked(text) => {
                let vars = self.vars_of_play(&playing.vars);
                let value = self.context.engine.evaluate(&Json::String(text.text.clone()), &vars);
                value.ok().and_then(|evaluated| WaveSize::read(&evaluated.value))
            }
        };
        // An invalid size, such as 0, means all remaining hosts.
        let sizes: Vec<Option<WaveSize>> = playing.play.serial.iter().map(resolve_size).collect();
        let mut sizes = sizes.into_iter();
        let mut size = None;
        let mut rest = count;
        let mut waves = Vec::new();
        while rest > 0 {
            size = sizes.next().unwrap_or(size);
            let wave = match size {
                None => rest,
                Some(WaveSize::Hosts(hosts)) => hosts,
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    clippy::cast_precision_loss,
                    reason = "the result is between 0 and the number of hosts"
                )]
                Some(WaveSize::Percent(percent)) => (count as f64 * percent / 100.0) as usize,
            };
            let wave = wave.clamp(1, rest);
            waves.push(wave);
            rest -= wave;
        }
        waves
    }
}

impl Options {
    /// Returns whether `--tags` and `--skip-tags` select an item with these tags.
    pub(crate) fn is_wanted(&self, tags: &[String]) -> bool {
        let has = |word: &str| tags.iter().any(|tag| tag == word);
        let named = |wanted: &[String]| {
            let is = |word: &str| wanted.iter().any(|tag| tag == word);
            tags.iter().any(|tag| is(tag))
                || (is("tagged") && !tags.is_empty() && !has("never"))
                || (is("untagged") && tags.is_empty())
                || (is("all") && !has("never"))
        };
        let wanted = if self.tags.is_empty() {
            has("always") || !has("never")
        } else {
            has("always") || named(&self.tags)
        };
        let skipped = self.skip_tags.iter().any(|tag| match tag.as_str() {
            "all" => !has("always"),
            "tagged" => !tags.is_empty(),
            "untagged" => tags.is_empty(),
            tag => has(tag),
        });
        wanted && !skipped
    }
}

/// Returns whether `name`, which may contain wildcards, matches the name of `step` with or without
/// its role prefix.
pub(crate) fn is_named(step: &TaskStep, name: &str) -> bool {
    let own = &step.task.name;
    let fits =
        |pattern: glob::Pattern| pattern.matches(own) || pattern.matches(&step.full_name(own));
    step.is_called(name) || glob::Pattern::new(name).is_ok_and(fits)
}
