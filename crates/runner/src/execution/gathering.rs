//! Gathers facts at the start of a user-defined play. All hosts are observed at once, and each
//! batch then reports that as a task, as Ansible does.

use std::collections::BTreeSet;

use k3sup_rs_ansible::plan::{self, keywords};
use k3sup_rs_ansible::playbook::Play;
use k3sup_rs_ansible::playbook::program::PlayProgram;
use k3sup_rs_core::error::Failure;
use k3sup_rs_template::{Engine, Reference, Vars, plain_text};
use serde_json::{Map, Value as Json};

use super::play::PlayState;
use crate::event::{Event, Status, TaskResult};
use crate::hooks::Hooks;
use crate::hosts::initial_reads::mark_host_lost;
use crate::hosts::login::LoginScope;
use crate::run::Run;
use crate::variables::vars::PlayVars;

/// The hosts of a play for which gathering facts counts as a task.
#[derive(Default)]
pub(crate) struct Gathering {
    gathered: BTreeSet<usize>,
    /// The hosts for which the condition of an `import_playbook` is false.
    skipped: BTreeSet<usize>,
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Observes the hosts of a play: all of them if it `gathers` facts, otherwise only those that
    /// were not reached at the start of the run.
    pub(crate) async fn observe_play_hosts(
        &mut self,
        play: &Play,
        vars: &PlayVars,
        gathers: bool,
        host_indices: &[usize],
    ) -> Gathering {
        self.log_in_for_play(play, vars, host_indices);
        let injects_facts = self.context.options.plays.config.flag("INJECT_FACTS_AS_VARS");
        self.update_hosts(host_indices, |host| host.set_fact_injection(injects_facts));
        let tags = &play.inherited.tags;
        let gathering = if gathers && (tags.is_empty() || self.context.options.selects_tags(tags)) {
            self.gathering_hosts(play, vars, host_indices)
        } else {
            Gathering::default()
        };
        let (scope, context, gathered) = (self.scope(vars), &self.context, &gathering.gathered);
        let host_indices: BTreeSet<usize> = host_indices.iter().copied().collect();
        let hosts = self.hosts.iter_mut().enumerate();
        let hosts = hosts.filter(|(host_index, _)| host_indices.contains(host_index));
        let tasks = hosts.map(async |(host_index, host)| {
            let gathers = gathered.contains(&host_index);
            let vars = scope.host(host);
            let observed = async {
                if !host.run_files.has_paths() {
                    host.gather(context, host.observing_user().as_deref()).await?;
                    host.locate_run_files();
                    host.read_run_files(context).await;
                }
                if gathers {
                    // An invalid user is reported at the first task.
                    let user =
                        LoginScope::new(&context.engine, host, &play.inherited, &vars).user();
                    host.gather(context, user.unwrap_or_default().as_deref()).await?;
                    host.adopt_gathered_facts(environment(&context.engine, play, &vars));
                }
                Ok(())
            };
            let observed = observed.await;
            let ignore_unreachable = play.inherited.ignore_unreachable.as_ref();
            let ignore_unreachable =
                keywords::eval_keyword(&context.engine, ignore_unreachable, false, &vars)
                    .unwrap_or(false);
            match observed {
                Err(error) if gathers && !ignore_unreachable => {
                    mark_host_lost(context, host, "Gathering facts", &error);
                }
                observed => host.connect_error = observed.err(),
            }
        });
        context.for_all_hosts(tasks).await;
        gathering
    }

    fn gathering_hosts(&self, play: &Play, vars: &PlayVars, host_indices: &[usize]) -> Gathering {
        let policy = self.context.options.plays.config.text("DEFAULT_GATHERING");
        let scope = self.scope(vars);
        let mut gathering = Gathering::default();
        for &host_index in host_indices {
            let Some(host) = self.hosts.get(host_index) else { continue };
            if policy.as_deref() == Some("smart") && host.has_adopted_facts() {
                continue;
            }
            let when = &play.inherited.when;
            let is_skipped = !when.is_empty() && {
                let vars = scope.host(host);
                matches!(plan::conditions(&self.context.engine, when, &vars), Ok(Some(_)))
            };
            if is_skipped { &mut gathering.skipped } else { &mut gathering.gathered }
                .insert(host_index);
        }
        gathering
    }

    /// Reports the gathering for the current batch, or runs `setup` if the play has options for it.
    pub(crate) async fn report_gathering(
        &mut self,
        play_state: &PlayState<'_>,
        gathering: &Gathering,
    ) -> Result<(), Failure> {
        let takes_part = |host_index: &usize| {
            gathering.gathered.contains(host_index) || gathering.skipped.contains(host_index)
        };
        let mut hosts: Vec<usize> = play_state.batch.iter().copied().filter(takes_part).collect();
        hosts.retain(|host_index| !self.is_out(*host_index));
        if hosts.is_empty() {
            return Ok(());
        }
        let program = PlayProgram::fact_gathering(play_state.play);
        if let Some(step) = program.tasks().next() {
            return self.run_task(play_state, &program, step, &hosts, false).await;
        }
        let task = "Gathering Facts".to_owned();
        self.context.emit(&Event::Task { name: task.clone(), handler: false });
        for host_index in hosts {
            let is_skipped = gathering.skipped.contains(&host_index);
            let status = if is_skipped { Status::Skipped } else { Status::Ok };
            self.update_recap(host_index, status, false, false);
            let Some(host) = self.hosts.get(host_index) else { continue };
            let (host, task) = (host.name().to_owned(), task.clone());
            self.context.emit_result(TaskResult { host, task, status, ..TaskResult::default() });
        }
        Ok(())
    }
}

/// Returns the play's `environment` as `ansible_env` shows it. As in Ansible, a mapping that needs
/// facts is left out. So is one with secrets, because facts are displayed and cached.
fn environment(engine: &Engine, play: &Play, vars: &Vars) -> Map<String, Json> {
    let needs_facts = |mapping: &Json| {
        Reference::in_value(mapping).iter().any(|it| it.is_to(&["ansible_env", "ansible_facts"]))
    };
    let mappings = play.inherited.environment.iter().cloned().filter_map(|mut mapping| {
        if let Json::Object(values) = &mut mapping {
            values.retain(|_, value| !needs_facts(value));
        }
        Some(mapping).filter(|mapping| !mapping.is_string() || !needs_facts(mapping))
    });
    let mut environment = Map::new();
    for evaluated in mappings.filter_map(|mapping| engine.evaluate(&mapping, vars).ok()) {
        if let (Json::Object(values), false) = (evaluated.value, evaluated.secret) {
            environment.extend(values.into_iter().map(|(name, it)| (name, plain_text(&it).into())));
        }
    }
    environment
}
