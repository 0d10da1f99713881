//! Executes a play: waves of hosts, tasks in lockstep, and handlers at the end. A wave is one
//! `serial` batch, passed around as host indices.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{FutureExt, LocalBoxFuture};
use k3sup_rs_ansible::playbook::program::{HostFlow, PlayProgram, ProgramStep, TaskStep};
use k3sup_rs_ansible::playbook::{HostOrder, Play, SpannedText, VarLayer};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_template::{Var, Vars};
use serde_json::json;

use super::gathering::Gathering;
use super::pending;
use super::play_keywords::ResolvedKeywords;
use super::play_setup::LOCALHOST;
use super::selection::wave_sizes;
use crate::event::Event;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::run::Run;
use crate::variables::vars::{PlayVars, VarScope};
use crate::variables::vars_files::has_templated_vars_files;

/// The modules after which the name of a file in `vars_files` may be a different one.
pub(super) const HOST_VARIABLE_MODULES: [&str; 4] =
    ["setup", "gather_facts", "group_by", "add_host"];

/// The overall outcome of a play.
pub(crate) enum PlayEnd {
    /// The next play can start.
    Continue,
    /// So many hosts failed that the run ends.
    Stop,
}

/// The state of a play in progress.
pub struct PlayState<'a> {
    /// The play.
    pub play: &'a Play,
    /// Its variables.
    pub vars: PlayVars,
    /// The play's handlers, followed by those added by includes.
    pub handlers: PlayProgram,
    /// The notifications that have been matched against the handlers.
    pub(crate) checked_notifications: BTreeSet<String>,
    /// Whether handlers also run on failed hosts.
    pub(crate) force_handlers: bool,
    max_fail_percentage: f64,
    /// The hosts of the current wave.
    pub batch: Vec<usize>,
    /// Whether the hosts of the wave proceed without waiting for each other.
    pub(super) is_free: bool,
    /// The hosts that match the play, but failed or were lost before it.
    pub(crate) failed_earlier: Vec<usize>,
    /// Whether `meta: end_play` has ended the play for the remaining hosts.
    pub(crate) has_ended: bool,
    /// The warnings that have been shown.
    warnings: BTreeSet<String>,
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Runs `play` on those of its hosts that are still in the run.
    pub(crate) async fn run_play(&mut self, play: &Play) -> Result<PlayEnd, Failure> {
        let has_open_hosts = !self.context.conventions.has_fixed_hosts;
        if has_open_hosts {
            self.use_variable_files_of(play)?;
        }
        H::before_play(self, play).await?;
        let vars = self.play_vars(play, &[])?;
        let keywords = self.resolve_keywords(play, &vars)?;
        let pattern = self.host_pattern(play, &vars)?;
        let names = self.hosts_matching(play, &pattern)?;
        H::enlist(self, play, &vars, &names).await?;
        let mut hosts: Vec<usize> = self.active_hosts(&names);
        if has_open_hosts {
            self.report_pattern_mismatch(play, &pattern, hosts.is_empty())?;
        }
        if hosts.is_empty() {
            if has_open_hosts {
                self.context.warn(format!(
                    "play {}: no host is left for it: none matches, or all matching hosts \
                     have failed",
                    keywords.name
                ));
            }
            return Ok(PlayEnd::Continue);
        }
        let mut play_state = PlayState {
            play,
            vars,
            handlers: PlayProgram::handlers(play, &play.handlers),
            checked_notifications: BTreeSet::new(),
            force_handlers: keywords.force_handlers,
            max_fail_percentage: keywords.max_fail_percentage,
            batch: Vec::new(),
            // Changes to servers are checked for all of them together, so servers must run in
            // lockstep.
            is_free: keywords.is_free
                && self.start_at.is_none()
                && self.server_count == 0
                && !self.context.options.check,
            failed_earlier: self.hosts_that_are_out(&names),
            has_ended: false,
            warnings: BTreeSet::new(),
        };
        let mut gathering = Gathering::default();
        if has_open_hosts {
            let gathers = keywords.gather_facts;
            gathering = self.observe_play_hosts(play, &play_state.vars, gathers, &hosts).await;
        }
        if keywords.order == HostOrder::Rolling {
            hosts.retain(|host_index| !self.is_out(*host_index));
        }
        self.begin_play(&mut play_state, names, &hosts)?;
        self.sort_hosts(keywords.order, &mut hosts);
        H::sort_hosts(self, play, &pattern, &keywords, &mut hosts);
        let end = self.run_waves(play_state, &keywords, &gathering, hosts).await;
        if !self.context.is_interrupted() {
            H::after_play(self).await;
        }
        end
    }

    /// Runs the play on `hosts`, one wave after the other.
    async fn run_waves(
        &mut self,
        mut play_state: PlayState<'_>,
        keywords: &ResolvedKeywords,
        gathering: &Gathering,
        mut hosts: Vec<usize>,
    ) -> Result<PlayEnd, Failure> {
        let count = hosts.len();
        for size in wave_sizes(&keywords.serial, count) {
            if keywords.order == HostOrder::Rolling {
                let is_first_wave = hosts.len() == count;
                H::sort_rolling(self, &mut hosts, is_first_wave).await?;
            }
            let wave: Vec<usize> = hosts.drain(..size.min(hosts.len())).collect();
            let names = self.host_names(&wave);
            play_state.vars.begin_wave(names.clone());
            let name = match keywords.order {
                HostOrder::Rolling => format!("{}: {}", keywords.name, names.join(", ")),
                _ => keywords.name.clone(),
            };
            self.context.emit(&Event::Play { name, hosts: names });
            self.run_wave(&mut play_state, gathering, &wave).await?;
            if wave.iter().all(|host_index| self.is_out(*host_index))
                || self.too_many_failed(&play_state, &wave)
            {
                return Ok(PlayEnd::Stop);
            }
            H::after_wave(self).await?;
            if play_state.has_ended {
                break;
            }
        }
        Ok(PlayEnd::Continue)
    }

    /// Resets the hosts at `host_indices` for a play that matches the hosts `names`.
    fn begin_play(
        &mut self,
        play_state: &mut PlayState<'_>,
        names: Vec<String>,
        host_indices: &[usize],
    ) -> Result<(), Failure> {
        let (play, has_open_hosts) = (play_state.play, !self.context.conventions.has_fixed_hosts);
        self.update_hosts(host_indices, |host| {
            if !host.is_out {
                host.flow = HostFlow::default();
            }
            (host.ended_play, host.stopped) = (false, false);
            host.notified.clear();
            host.due_handlers.clear();
            host.play = has_open_hosts.then(|| format!("{}\0{}", play.place.directory, play.name));
            pending::restore_pending(host, play_state.handlers.tasks());
        });
        let remaining = self.host_names(host_indices);
        play_state.vars.begin(if has_open_hosts { names } else { remaining.clone() }, remaining);
        self.reload_vars_files(play_state, host_indices)
    }

    /// Runs the play on the hosts of `wave`.
    async fn run_wave(
        &mut self,
        play_state: &mut PlayState<'_>,
        gathering: &Gathering,
        wave: &[usize],
    ) -> Result<(), Failure> {
        play_state.batch = wave.to_vec();
        self.report_gathering(play_state, gathering).await?;
        if wave.iter().any(|host_index| self.is_out(*host_index)) {
            let fatal = play_state.play.inherited.any_errors_fatal.as_ref();
            let fatal = self.play_keyword(fatal, false, &play_state.vars);
            if fatal.unwrap_or(true) || self.too_many_failed(play_state, wave) {
                self.update_hosts(wave, |host| {
                    host.stopped = !host.flow.is_dead();
                    host.flow.leave();
                });
            }
            self.update_remaining_hosts(play_state);
        }
        let mut program = PlayProgram::from_play(play_state.play);
        if play_state.is_free {
            self.run_free_strategy(play_state, &program, wave).await
        } else {
            self.run_steps(play_state, &mut program, wave, false).await
        }
    }

    /// Loads the play's `vars_files` for the hosts at `host_indices`, if their names are templates.
    fn reload_vars_files(
        &self,
        play_state: &mut PlayState<'_>,
        host_indices: &[usize],
    ) -> Result<(), Failure> {
        if has_templated_vars_files(play_state.play) {
            let mut host_indices = host_indices.to_vec();
            host_indices.retain(|host_index| !self.is_out(*host_index));
            for warning in
                self.load_vars_files(play_state.play, &mut play_state.vars, &host_indices)?
            {
                self.warn_once(play_state, warning);
            }
        }
        Ok(())
    }

    /// Shows `warning` unless the play has already done so.
    pub fn warn_once(&self, play_state: &mut PlayState<'_>, warning: String) {
        if play_state.warnings.insert(warning.clone()) {
            self.context.warn(warning);
        }
    }

    /// Executes `program`, which grows as its tasks include others.
    pub fn run_steps<'s>(
        &'s mut self,
        play_state: &'s mut PlayState<'_>,
        program: &'s mut PlayProgram,
        wave: &'s [usize],
        is_handler: bool,
    ) -> LocalBoxFuture<'s, Result<(), Failure>> {
        async move {
            let mut next = 0;
            while let Some(step) = program.steps.get(next).cloned() {
                if self.context.is_interrupted() && !self.was_sent_ahead(&step) {
                    return Err(self.report_interruption(program, next));
                }
                next += 1;
                self.begin_step(wave);
                self.run_step(play_state, program, next, &step, wave, is_handler).await?;
                if let ProgramStep::Task(step) = &step {
                    self.stop_other_hosts(play_state, program, step, wave);
                }
                let is_out = |host_index: &&usize| self.is_out(**host_index);
                let failed_count = wave.iter().filter(is_out).count();
                if failed_count == wave.len()
                    && !self.has_work_for_failed_hosts(play_state, program, next, wave)
                {
                    break;
                }
                if failed_count > 0 {
                    self.update_remaining_hosts(play_state);
                }
            }
            Ok(())
        }
        .boxed_local()
    }

    /// Executes `step`, which precedes index `next` in `program`. A task with `later` set is an
    /// include that is expanded only now.
    pub(crate) async fn run_step(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        next: usize,
        step: &ProgramStep,
        wave: &[usize],
        is_handler: bool,
    ) -> Result<(), Failure> {
        let ProgramStep::Task(step) = step else {
            let is_last = next == program.steps.len();
            return self.flush_after_section(play_state, program, wave, is_last).await;
        };
        if !is_handler && (!self.is_tagged(step) || self.is_before_start(step)) {
            return Ok(());
        }
        H::before_step(self, step, &play_state.vars, wave).await?;
        if step.task.later.is_some() {
            self.include(play_state, program, next, step, wave, is_handler);
            return Ok(());
        }
        if step.task.module.name == "meta" {
            return self.run_meta_task(play_state, program, step, wave, is_handler).await;
        }
        if H::drives(self, step) {
            return H::drive(self, play_state, program, step, wave, is_handler).await;
        }
        let adds_control_node = self.lacks_control_node(step);
        if adds_control_node {
            self.hosts.push(HostRun::implicit(self.fleet.distribution));
        }
        let result = self.run_task(play_state, program, step, wave, is_handler).await;
        if adds_control_node {
            self.hosts.pop();
        }
        result?;
        if HOST_VARIABLE_MODULES.contains(&step.task.module.name) {
            self.resolve_inventory_changes()?;
            let hosts = self.active_hosts(play_state.vars.remaining_hosts());
            self.reload_vars_files(play_state, &hosts)?;
        }
        self.check_notifications(play_state, step, wave)
    }

    /// Returns whether `step` of a built-in playbook runs on the control node. That host joins the run
    /// only for the task, because the checks of a cluster take every host for one of its own.
    fn lacks_control_node(&self, step: &TaskStep) -> bool {
        let is = |keyword: &Option<SpannedText>, text| {
            keyword.as_ref().is_some_and(|it| it.text == text)
        };
        (is(&step.inherited.delegate_to, LOCALHOST) || is(&step.inherited.connection, "local"))
            && self.context.conventions.has_fixed_hosts
            && self.hosts.iter().all(|host| host.name() != LOCALHOST)
    }

    /// Returns whether failed hosts still have work to do: an `always` section or forced handlers.
    fn has_work_for_failed_hosts(
        &self,
        play_state: &PlayState<'_>,
        program: &PlayProgram,
        next: usize,
        wave: &[usize],
    ) -> bool {
        let hosts: Vec<_> = wave
            .iter()
            .filter_map(|host_index| self.hosts.get(*host_index))
            .filter(|it| !it.is_out)
            .collect();
        let force = play_state.force_handlers;
        program.steps.iter().skip(next).any(|step| match step {
            ProgramStep::Task(step) => hosts.iter().any(|host| host.flow.runs(step)),
            ProgramStep::Flush => force && hosts.iter().any(|host| host.has_notifications()),
        })
    }

    /// Returns whether so many hosts of `wave` failed that the whole run ends.
    pub(crate) fn too_many_failed(&self, play_state: &PlayState<'_>, wave: &[usize]) -> bool {
        let failed_count = wave.iter().filter(|host_index| self.is_out(**host_index)).count();
        #[expect(clippy::cast_precision_loss, reason = "numbers of hosts are small")]
        let percent = failed_count as f64 * 100.0 / wave.len().max(1) as f64;
        percent > play_state.max_fail_percentage
    }

    /// Reports the steps left undone by an interruption before step `next`, and returns the
    /// failure.
    pub(crate) fn report_interruption(&self, program: &PlayProgram, next: usize) -> Failure {
        let steps = program.steps.iter().skip(next).filter_map(|step| match step {
            // The variables of a built-in task mean nothing to the user.
            ProgramStep::Task(step) => Some(step.task.name.clone())
                .filter(|name| !self.context.conventions.reports_progress || !name.contains("{{")),
            ProgramStep::Flush => None,
        });
        let remaining_plays = self.remaining_plays.iter().map(|name| format!("play {name}"));
        self.context.emit(&Event::Undone { steps: steps.chain(remaining_plays).collect() });
        Failure::new(ExitCode::Interrupted, "interrupted")
            .hint("run the same command again to complete the remaining steps")
    }

    /// Returns the sources of the variables that tasks with the play's `vars` see now.
    pub fn scope<'v>(&self, vars: &'v PlayVars) -> VarScope<'v> {
        let mut cache = self.hostvars_cache.borrow_mut();
        let own_vars = || H::host_vars(self);
        let (hosts, others) = cache.current(&self.fleet, &self.hosts, &self.cluster, &own_vars);
        VarScope {
            hosts,
            others,
            play: vars,
            state_names: H::STATE_VARIABLES,
            run: Arc::clone(&self.special_vars),
            extra: Arc::clone(&self.fleet.extra),
        }
    }

    /// Returns the variables of a play that do not depend on a host.
    pub(crate) fn vars_of_play(&self, play: &PlayVars) -> Vars {
        let groups = VarLayer::from([("groups".to_owned(), Var::Plain(json!(self.fleet.groups)))]);
        self.scope(play).without_host().with(groups).with_outside(self.fleet.outside.clone())
    }
}
