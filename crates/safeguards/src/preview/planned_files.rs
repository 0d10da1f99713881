//! Derives the files that a playbook writes from its `template`, `copy` and `file` tasks, without
//! running it.

use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Playbook, VarLayer};
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::execution::items::loop_iterations;
use k3sup_rs_runner::files::library::LibraryFile;
use k3sup_rs_runner::files::local_files::LocalContent;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::{Engine, ErrorKind, EvaluatedValue, RenderedText, TemplateError, Vars};
use serde_json::Value as Json;

use crate::Run;

/// One iteration of a task that writes a file or creates a directory.
pub(super) struct PlannedFile<'a, 'run> {
    pub(super) host: &'a HostRun,
    pub(super) step: &'a TaskStep,
    pub(super) path: String,
    /// Whether the task is known to run. Its conditions may need the result of an earlier task.
    pub(super) is_certain: bool,
    context: &'a RunContext<'run>,
    vars: Vars,
}

/// Calls `visit` for each file and directory of `playbook` on the selected hosts, in the order
/// of the tasks. `overrides` take precedence over all other variables.
pub(super) fn visit_planned_files(
    run: &Run<'_>,
    playbook: &Playbook,
    is_selected: &dyn Fn(&HostRun) -> bool,
    overrides: &VarLayer,
    visit: &mut dyn FnMut(&PlannedFile<'_, '_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for play in &playbook.plays {
        let indices = run.active_hosts(&run.hosts_of(play)?);
        let play_vars = run.play_vars(play, &indices)?;
        let scope = run.scope(&play_vars);
        let hosts = indices.iter().filter_map(|index| run.hosts.get(*index));
        let hosts: Vec<&HostRun> = hosts.filter(|host| is_selected(host)).collect();
        let program = PlayProgram::from_play(play);
        for step in program.tasks().filter(|step| run.is_tagged(step)) {
            let Some(path) = destination(step) else { continue };
            for host in &hosts {
                let vars_with =
                    |item| scope.step(host, step, &VarLayer::new(), item).with(overrides.clone());
                let iterations = loop_iterations(&run.context, step, &vars_with(VarLayer::new()));
                for iteration in iterations.unwrap_or_default() {
                    let vars = vars_with(iteration.vars);
                    let Some(is_certain) = may_run(&run.context, step, &vars) else { continue };
                    let evaluated = run.context.engine.evaluate(path, &vars);
                    if let Ok(EvaluatedValue { value: Json::String(path), .. }) = evaluated {
                        visit(&PlannedFile {
                            host,
                            step,
                            path,
                            is_certain,
                            context: &run.context,
                            vars,
                        })?;
                    }
                }
            }
        }
    }
    Ok(())
}

/// Returns `None` if `step` is skipped, or else whether all its conditions could be evaluated.
fn may_run(context: &RunContext<'_>, step: &TaskStep, vars: &Vars) -> Option<bool> {
    step.inherited.when.iter().try_fold(true, |is_certain, condition| {
        match context.engine.condition(&condition.text, vars) {
            Ok(holds) => holds.then_some(is_certain),
            Err(_) => Some(false),
        }
    })
}

/// Returns the argument that names the file or directory that `step` creates on its own host.
fn destination(step: &TaskStep) -> Option<&Json> {
    let args = &step.task.args;
    match step.task.module.name {
        _ if step.inherited.delegate_to.is_some() || args.contains_key("remote_src") => None,
        "template" | "copy" => args.get("dest"),
        "file" if args.get("state").is_some_and(|state| state == "directory") => args.get("path"),
        _ => None,
    }
}

/// The reason that the content of a planned file is not available.
pub(super) struct ContentError {
    pub(super) message: String,
    /// Whether a variable is missing, which an earlier task may still set.
    pub(super) is_undefined: bool,
}

impl From<TemplateError> for ContentError {
    fn from(error: TemplateError) -> Self {
        Self {
            is_undefined: matches!(error.kind, ErrorKind::Undefined | ErrorKind::NotYetKnown),
            message: error.message,
        }
    }
}

impl From<String> for ContentError {
    fn from(message: String) -> Self {
        Self { message, is_undefined: false }
    }
}

impl PlannedFile<'_, '_> {
    pub(super) fn is_directory(&self) -> bool {
        self.step.task.module.name == "file"
    }

    /// Returns whether the content is that of a file on the control node.
    pub(super) fn is_copy_of_local_file(&self) -> bool {
        self.step.task.module.name == "copy" && self.step.task.args.contains_key("src")
    }

    /// Returns whether the task generates the file that `private-registry` in `config` names.
    pub(super) fn is_private_registry(&self) -> bool {
        let setting = Json::from("{{ config['private-registry'] }}");
        let path = || self.context.engine.evaluate(&setting, &self.vars);
        // This runs for every file of every host, and most hosts have no `config`.
        self.vars.get("config").is_some()
            && !self.is_copy_of_local_file()
            && path().is_ok_and(|it| it.value == *self.path)
    }

    /// Evaluates the task's argument `name` as text.
    pub(super) fn argument(&self, name: &str) -> Result<Option<RenderedText>, ContentError> {
        let Some(argument) = self.step.task.args.get(name) else { return Ok(None) };
        let EvaluatedValue { value, secret } =
            self.context.engine.evaluate(argument, &self.vars)?;
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Ok(Some(RenderedText { text, secret }))
    }

    /// Returns the file's content, or `None` for a local file that is large or not text.
    pub(super) fn content(&self) -> Result<Option<RenderedText>, ContentError> {
        let Some(source) = self.argument("src")? else { return self.argument("content") };
        let (library, location) = (&self.context.library, &self.step.task.place);
        if !self.is_copy_of_local_file() {
            let template = library.template_at(&source.text, location)?;
            return Ok(Some(render_template(&self.context.engine, &template, &self.vars)?));
        }
        let LocalContent::Short(bytes) = library.file_at(&source.text, location)? else {
            return Ok(None);
        };
        let secret = self.step.inherited.no_log.is_some();
        Ok(String::from_utf8(bytes).ok().map(|text| RenderedText { text, secret }))
    }
}

/// Renders a template of a built-in playbook. An error names the template and the line.
pub(super) fn render_template(
    engine: &Engine,
    template: &LibraryFile,
    vars: &Vars,
) -> Result<RenderedText, TemplateError> {
    engine.render(&template.file.text, vars).map_err(|error| {
        let line = error.line.map_or_default(|line| format!(":{line}"));
        TemplateError { message: format!("{}{line}: {error}", template.file.name), ..error }
    })
}
