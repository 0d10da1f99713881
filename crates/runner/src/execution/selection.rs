//! Selects which tasks run, and how many hosts each wave (`serial` batch) has.

use k3sup_rs_ansible::playbook::WaveSize;
use k3sup_rs_ansible::playbook::program::TaskStep;

use crate::context::Options;
use crate::hooks::Hooks;
use crate::run::Run;

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns whether `--tags` and `--skip-tags` select this task.
    pub fn is_tagged(&self, step: &TaskStep) -> bool {
        self.context.options.selects_tags(&step.inherited.tags)
    }

    /// Returns whether `step` precedes the `--start-at-task` task. Always returns `false` once that
    /// task has been reached.
    pub(crate) fn is_before_start(&mut self, step: &TaskStep) -> bool {
        self.start_at.take_if(|start| is_named(step, start));
        self.start_at.is_some()
    }
}

/// Returns the size of each wave for a play on `count` hosts with these `serial` sizes, of which the
/// last one repeats.
pub(crate) fn wave_sizes(serial: &[Option<WaveSize>], count: usize) -> Vec<usize> {
    let mut sizes = serial.iter().copied();
    let mut size = None;
    let mut remaining = count;
    let mut waves = Vec::new();
    while remaining > 0 {
        size = sizes.next().unwrap_or(size);
        let wave = match size {
            None => remaining,
            Some(WaveSize::Hosts(hosts)) => hosts,
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                clippy::cast_precision_loss,
                reason = "the result is between 0 and the number of hosts"
            )]
            Some(WaveSize::Percent(percent)) => (count as f64 * percent / 100.0) as usize,
        };
        let wave = wave.clamp(1, remaining);
        waves.push(wave);
        remaining -= wave;
    }
    waves
}

impl Options {
    /// Returns whether `--tags` and `--skip-tags` select an item with these tags.
    pub(crate) fn selects_tags(&self, tags: &[String]) -> bool {
        let has_tag = |tag_name: &str| tags.iter().any(|tag| tag == tag_name);
        let matches_any = |wanted: &[String]| {
            let is_requested = |tag_name: &str| wanted.iter().any(|tag| tag == tag_name);
            tags.iter().any(|tag| is_requested(tag))
                || (is_requested("tagged") && !tags.is_empty() && !has_tag("never"))
                || (is_requested("untagged") && tags.is_empty())
                || (is_requested("all") && !has_tag("never"))
        };
        let wanted = if self.tags.is_empty() {
            has_tag("always") || !has_tag("never")
        } else {
            has_tag("always") || matches_any(&self.tags)
        };
        let skipped = self.skip_tags.iter().any(|tag| match tag.as_str() {
            "all" => !has_tag("always"),
            "tagged" => !tags.is_empty(),
            "untagged" => tags.is_empty(),
            tag => has_tag(tag),
        });
        wanted && !skipped
    }
}

/// Returns whether `name`, which may contain wildcards, matches the name of `step` with or without
/// its role prefix.
pub(crate) fn is_named(step: &TaskStep, name: &str) -> bool {
    let task_name = &step.task.name;
    let matches_name = |pattern: glob::Pattern| {
        let mut roles = step.role().into_iter().flat_map(|role| [&role.name, &role.full_name]);
        pattern.matches(task_name)
            || roles.any(|role| pattern.matches(&format!("{role} : {task_name}")))
    };
    step.is_called(name) || glob::Pattern::new(name).is_ok_and(matches_name)
}
