//! Finds the variables that a task reads and that its author has not defined.

use std::collections::BTreeSet;
use std::path::Path;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Setting, SpannedText, VarLayer};
use k3sup_rs_core::vault::is_encrypted;
use k3sup_rs_template::{Reference, Syntax, Var, Vars};
use serde_json::Value as Json;

use super::vars::{PlayVars, VarScope};
use crate::execution::items::loop_iterations;
use crate::files::module_content::syntax;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::run::Run;

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns the variables that `step` expects from the run on the hosts at `host_indices`. The
    /// author's own variables and template files are replaced by what they refer to.
    pub fn free_variables(
        &self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) -> Vec<Reference> {
        let mut pending = direct_references(step);
        let scope = self.scope(vars);
        let with_vars =
            |host| (host, scope.step(host, step, &VarLayer::new(), VarLayer::new()).speculative());
        let hosts = host_indices.iter().filter_map(|index| self.hosts.get(*index));
        let task =
            TaskScope { run: self, step, scope: &scope, hosts: hosts.map(with_vars).collect() };
        let (mut seen, mut free, mut files) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
        while let Some(reference) = pending.pop() {
            if !seen.insert(reference.clone()) {
                continue;
            }
            let mut definitions = Vec::new();
            match &reference {
                Reference::Variable(name, _) => definitions = task.definitions(name),
                Reference::HostVariable(name, _) => definitions = self.host_definitions(name),
                Reference::IndirectVariable(name) => {
                    let names = task.evaluate(name).into_iter();
                    pending.extend(names.map(|name| Reference::Variable(name, None)));
                }
                Reference::File(name) => {
                    for name in task.evaluate(name) {
                        pending.extend(task.read_file(&name, &mut files).unwrap_or_default());
                    }
                }
            }
            definitions.dedup_by_key(|var| var.map(std::ptr::from_ref));
            for definition in definitions {
                match definition {
                    Some(Var::Template(value) | Var::Sensitive { value, template: true }) => {
                        pending.extend(Reference::in_value(value));
                    }
                    Some(_) => {}
                    None => free.push(reference.clone()),
                }
            }
        }
        free
    }

    /// Returns the author's definitions of `name` in `hostvars`, or one `None` if there are none.
    fn host_definitions(&self, name: &str) -> Vec<Option<&Var>> {
        let listed = self.fleet.hosts.iter().map(|host| host.vars.get(name));
        let running = self.hosts.iter().map(|host| self.host_definition(host, name));
        let definitions: Vec<_> = listed.chain(running).flatten().map(Some).collect();
        if definitions.is_empty() { vec![None] } else { definitions }
    }

    fn host_definition<'v>(&'v self, host: &'v HostRun, name: &str) -> Option<&'v Var> {
        let layers =
            [&self.fleet.extra, &host.registered_vars, &host.included_vars, &host.module_facts];
        layers.into_iter().find_map(|layer| layer.get(name)).or_else(|| host.fleet.vars.get(name))
    }
}

/// A task with its variables on each host.
struct TaskScope<'a, 'run, H: Hooks<'run>> {
    run: &'a Run<'run, H>,
    step: &'a TaskStep,
    scope: &'a VarScope<'a>,
    hosts: Vec<(&'a HostRun, Vars)>,
}

impl<'run, H: Hooks<'run>> TaskScope<'_, 'run, H> {
    /// Returns the author's definition of `name` for each host.
    fn definitions(&self, name: &str) -> Vec<Option<&Var>> {
        if loop_variables(self.step).any(|variable| variable == name) {
            return Vec::new();
        }
        let definitions = self.hosts.iter().map(|(host, vars)| {
            let var = vars.get(name)?;
            // The run puts its own variables among the host's, which the play may override.
            let of_host = self.scope.hosts.get(host.name()).and_then(|vars| vars.get(name));
            let is_of_host = of_host.is_some_and(|of_host| std::ptr::eq(of_host, var));
            if is_of_host { self.run.host_definition(host, name) } else { Some(var) }
        });
        definitions.collect()
    }

    /// Returns the names that `template` yields on all hosts and loop items, as far as is known.
    fn evaluate(&self, template: &str) -> BTreeSet<String> {
        let (context, template) = (&self.run.context, Json::from(template));
        let evaluate = |vars: &Vars| match context.engine.evaluate(&template, vars) {
            Ok(evaluated) => strings(&evaluated.value).map(str::to_owned).collect(),
            Err(_) => BTreeSet::new(),
        };
        if Reference::in_value(&template).is_empty() {
            return evaluate(&Vars::new());
        }
        let mut names = BTreeSet::new();
        for (_, vars) in &self.hosts {
            for iteration in loop_iterations(context, self.step, vars).unwrap_or_default() {
                names.append(&mut evaluate(&vars.clone().with(iteration.vars)));
            }
        }
        names
    }

    /// Returns the references of the template file `name`, and adds its path to `files`. It may be
    /// next to one of those.
    fn read_file(&self, name: &str, files: &mut BTreeSet<String>) -> Option<Vec<Reference>> {
        let task = &self.step.task;
        let find = |name: &str| self.run.context.library.template_at(name, &task.place).ok();
        let find_next_to = |file: &String| {
            find(std::path::absolute(Path::new(file).parent()?.join(name)).ok()?.to_str()?)
        };
        let mut file = find(name).or_else(|| files.iter().find_map(find_next_to))?.file;
        files.insert(file.name);
        if is_encrypted(file.text.as_bytes()) {
            let plain = self.run.fleet.outside.as_ref()?.open_vault_bytes(&file.text).ok()?;
            file.text = String::from_utf8(plain).ok()?;
        }
        Some(Reference::in_template(&file.text, syntax(&task.args).unwrap_or_default()))
    }
}

/// Returns the names that the loop of `step` defines.
pub fn loop_variables(step: &TaskStep) -> impl Iterator<Item = &String> {
    step.task.loop_.iter().flat_map(|it| std::iter::once(&it.variable).chain(&it.index_variable))
}

/// Returns the references in the arguments and keywords of `step`.
fn direct_references(step: &TaskStep) -> Vec<Reference> {
    let (task, keywords, control) = (&step.task, &step.inherited, step.task.loop_.as_ref());
    let mut values: Vec<&Json> = task.args.values().chain(&keywords.environment).collect();
    values.extend(control.map(|it| &it.items));
    let mut references: Vec<_> = values.into_iter().flat_map(Reference::in_value).collect();

    let templates = [
        task.more_args.as_ref(),
        keywords.delegate_to.as_ref(),
        keywords.become_user.as_ref(),
        control.and_then(|it| it.label.as_ref()),
        template_of(task.retries.as_ref()),
        template_of(keywords.throttle.as_ref()),
        template_of(keywords.run_once.as_ref()),
        template_of(keywords.ignore_errors.as_ref()),
    ];
    for text in templates.into_iter().flatten().map(|it| &it.text).chain([&task.name]) {
        references.extend(Reference::in_template(text, Syntax::default()));
    }

    let arguments = task.module.expressions.iter().filter_map(|name| task.args.get(*name));
    let conditions = keywords.when.iter().map(|it| it.text.as_str());
    references
        .extend(conditions.chain(arguments.flat_map(strings)).flat_map(Reference::in_expression));
    let result_conditions = [
        Some(&task.until),
        task.changed_when.as_ref(),
        task.failed_when.as_ref(),
        control.map(|it| &it.break_when),
    ];
    for condition in result_conditions.into_iter().flatten().flatten() {
        let found = Reference::in_expression(&condition.text).into_iter();
        references.extend(found.filter(|it| !it.is_to(task.register.as_deref().as_slice())));
    }

    let source = task.args.get("src").filter(|_| task.module.name == "template");
    let looked_up = control.filter(|it| it.with.as_deref() == Some("template")).map(|it| &it.items);
    let files = source.into_iter().chain(looked_up).flat_map(strings);
    references.extend(files.map(|name| Reference::File(name.to_owned())));
    references
}

fn template_of<T>(setting: Option<&Setting<T>>) -> Option<&SpannedText> {
    match setting? {
        Setting::Asked(text) => Some(text),
        Setting::Is(_) => None,
    }
}

/// Returns the string `value`, or the strings in the list `value`.
fn strings(value: &Json) -> impl Iterator<Item = &str> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().filter_map(Json::as_str)
}
