//! Executes a play: waves of hosts, tasks in lockstep, and handlers at the end. A wave is one
//! `serial` batch, passed around as host indices.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::future::{FutureExt, LocalBoxFuture};
use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::program::{HostFlow, PlayProgram, ProgramStep};
use k3sup_rs_ansible::playbook::{HostOrder, IncludedTasks, Play};
use k3sup_rs_ansible::template::Vars;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::pending;
use crate::Run;
use crate::event::{Event, Status, TaskResult};
use crate::variables::vars::{PlayVars, VarScope};

/// The overall outcome of a play.
pub(crate) enum PlayEnd {
    /// The next play can start.
    Continue,
    /// So many hosts failed that the run ends.
    Stop,
}

/// The state of a play in progress.
pub(crate) struct PlayState<'a> {
    pub(crate) play: &'a Play,
    pub(crate) vars: PlayVars,
    /// The play's handlers, followed by those added by includes.
    pub(crate) handlers: PlayProgram,
    /// The role dependencies that have already run, with their parameters.
    pub(crate) completed_roles: Vec<String>,
    /// Whether `meta: end_play` has ended the play for the remaining hosts.
    pub(crate) has_ended: bool,
}

impl PlayState<'_> {
    /// Adds the handlers and role variables of an include to the rest of the play.
    pub(crate) fn add_included(&mut self, included: &IncludedTasks) {
        let included_handlers = PlayProgram::handlers(self.play, &included.handlers);
        // An include in a loop brings the same handlers each time.
        let is_duplicate = |step: &ProgramStep| match step {
            ProgramStep::Task(new) => {
                self.handlers.tasks().any(|old| old.task.mark == new.task.mark)
            }
            ProgramStep::Flush => true,
        };
        let new: Vec<ProgramStep> =
            included_handlers.steps.into_iter().filter(|step| !is_duplicate(step)).collect();
        self.handlers.steps.extend(new);
        for role in &included.roles {
            self.vars.defaults.push(Arc::clone(&role.defaults));
            self.vars.roles.push(Arc::clone(&role.vars));
        }
    }
}

impl Run<'_> {
    /// Runs `play` on those of its hosts that are still in the run.
    pub(crate) async fn run_play(&mut self, play: &Play) -> Result<PlayEnd, Failure> {
        let mut hosts: Vec<usize> = self.active_hosts(&self.hosts_of(play)?);
        if hosts.is_empty() {
            if self.context.library.is_user_playbook() {
                self.context.warn(format!(
                    "play {}: no host is left for it: none matches, or all matching hosts \
                     have failed",
                    play.name
                ));
            }
            return Ok(PlayEnd::Continue);
        }
        if self.context.library.is_user_playbook() {
            self.observe_play_hosts(play, &hosts).await?;
        }
        hosts.retain(|host_index| !self.is_out(*host_index));
        self.sort_hosts(play, &mut hosts);
        let vars = self.play_vars(play, &hosts)?;
        let handlers = PlayProgram::handlers(play, &play.handlers);
        for &host_index in &hosts {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            host.flow = HostFlow::default();
            host.ended_play = false;
            host.stopped = false;
            host.notified.clear();
            host.due_handlers.clear();
            host.play = self
                .context
                .library
                .is_user_playbook()
                .then(|| format!("{}\0{}", play.place.directory, play.name));
            pending::restore_pending(host, &handlers);
        }
        let mut play_state =
            PlayState { play, vars, handlers, completed_roles: Vec::new(), has_ended: false };
        play_state.vars.begin(self.host_names(&hosts));
        let mut remaining_hosts = hosts.clone();
        for size in self.wave_sizes(&play_state, hosts.len()) {
            if play.order == HostOrder::Rolling {
                let is_first_wave = remaining_hosts.len() == hosts.len();
                self.sort_rolling(&mut remaining_hosts, is_first_wave).await?;
            }
            let wave: Vec<usize> =
                remaining_hosts.drain(..size.min(remaining_hosts.len())).collect();
            let names = self.host_names(&wave);
            play_state.vars.begin_wave(names.clone());
            let name = match play.order {
                HostOrder::Rolling => format!("{}: {}", play.name, names.join(", ")),
                _ => play.name.clone(),
            };
            self.context.emit(&Event::Play { name, hosts: names });
            self.report_fact_gathering(&play_state, &wave);
            let mut program = PlayProgram::from_play(play);
            // Changes to servers are checked for all of them together, so servers must run in
            // lockstep.
            let is_free = play.free && self.start_at.is_none();
            if is_free && self.server_count == 0 && !self.context.options.check {
                self.run_free_strategy(&mut play_state, &program, &wave).await?;
            } else {
                self.run_steps(&mut play_state, &mut program, &wave, false).await?;
            }
            if wave.iter().all(|host_index| self.is_out(*host_index))
                || self.too_many_failed(&play_state, &wave)
            {
                return Ok(PlayEnd::Stop);
            }
            if play_state.has_ended {
                break;
            }
        }
        Ok(PlayEnd::Continue)
    }

    /// Reports fact gathering as a task, as Ansible does.
    fn report_fact_gathering(&mut self, play_state: &PlayState<'_>, wave: &[usize]) {
        if !self.gathers_facts(play_state.play, &play_state.vars) {
            return;
        }
        let task = "Gathering Facts".to_owned();
        self.context.emit(&Event::Task { name: task.clone(), handler: false });
        for &host_index in wave {
            self.update_recap(host_index, Status::Ok, false, false);
            let Some(host) = self.hosts.get(host_index) else { continue };
            let host = host.name().to_owned();
            self.context.emit_result(TaskResult {
                host,
                task: task.clone(),
                ..TaskResult::default()
            });
        }
    }

    /// Executes `program`, which grows as its tasks include others.
    pub(crate) fn run_steps<'s>(
        &'s mut self,
        play_state: &'s mut PlayState<'_>,
        program: &'s mut PlayProgram,
        wave: &'s [usize],
        is_handler: bool,
    ) -> LocalBoxFuture<'s, Result<(), Failure>> {
        async move {
            let mut next = 0;
            while let Some(step) = program.steps.get(next).cloned() {
                if self.context.is_interrupted() {
                    return Err(self.report_interruption(program, next));
                }
                next += 1;
                for host_index in wave {
                    self.hosts
                        .get_mut(*host_index)
                        .into_iter()
                        .for_each(|host| host.failed_current_step = false);
                }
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
                    let dead = self.hosts.iter().filter(|host| host.flow.is_dead());
                    let dead: HashSet<&str> = dead.map(crate::hosts::host::HostRun::name).collect();
                    play_state.vars.retain_hosts(|name| !dead.contains(name));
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
        match step {
            ProgramStep::Flush => self.flush_handlers(play_state, wave).await?,
            ProgramStep::Task(step)
                if !is_handler && (!self.is_tagged(step) || self.is_before_start(step)) => {}
            ProgramStep::Task(step) => match &step.task.later {
                Some(dynamic_include) => {
                    self.include(play_state, program, next, step, dynamic_include, wave);
                }
                None if step.task.module.name == "meta" => {
                    self.run_meta_task(play_state, program, step, wave).await?;
                }
                None => self.run_task(play_state, program, step, wave, is_handler).await?,
            },
        }
        Ok(())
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
        let force = play_state.play.force_handlers;
        program.steps.iter().skip(next).any(|step| match step {
            ProgramStep::Task(step) => hosts.iter().any(|host| host.flow.runs(step)),
            ProgramStep::Flush => force && hosts.iter().any(|host| !host.notified.is_empty()),
        })
    }

    /// Returns whether so many hosts of `wave` failed that the whole run ends.
    pub(crate) fn too_many_failed(&self, play_state: &PlayState<'_>, wave: &[usize]) -> bool {
        let Some(max_percentage) = &play_state.play.max_fail_percentage else { return false };
        let failed_count = wave.iter().filter(|host_index| self.is_out(**host_index)).count();
        #[expect(clippy::cast_precision_loss, reason = "numbers of hosts are small")]
        let percent = failed_count as f64 * 100.0 / wave.len().max(1) as f64;
        let vars = self.vars_of_play(&play_state.vars);
        percent
            > keywords::eval_keyword(&self.context.engine, Some(max_percentage), 100.0, &vars)
                .unwrap_or(100.0)
    }

    /// Reports the steps left undone by an interruption before step `next`, and returns the
    /// failure.
    pub(crate) fn report_interruption(&self, program: &PlayProgram, next: usize) -> Failure {
        let steps = program.steps.iter().skip(next).filter_map(|step| match step {
            ProgramStep::Task(step) => Some(step.task.name.clone()),
            ProgramStep::Flush => None,
        });
        let remaining_plays = self.remaining_plays.iter().map(|name| format!("play {name}"));
        self.context.emit(&Event::Undone { steps: steps.chain(remaining_plays).collect() });
        Failure::new(ExitCode::Interrupted, "interrupted; the step in progress was completed")
            .hint("run the same command again to complete the remaining steps")
    }

    /// Returns the indices of the hosts in `names` that are still in the run. For a user-defined
    /// playbook they are in pattern order, as in Ansible.
    pub(crate) fn active_hosts(&self, names: &[String]) -> Vec<usize> {
        let active = self.hosts.iter().enumerate().filter(|(_, host)| !host.is_out);
        let active: HashMap<&str, usize> =
            active.map(|(host_index, host)| (host.name(), host_index)).collect();
        let mut host_indices: Vec<usize> =
            names.iter().filter_map(|name| active.get(name.as_str()).copied()).collect();
        if !self.context.library.is_user_playbook() {
            host_indices.sort_unstable();
        }
        host_indices
    }

    /// Sorts the hosts of `play` according to its `order`.
    fn sort_hosts(&self, play: &Play, hosts: &mut [usize]) {
        let name =
            |host_index: &usize| self.hosts.get(*host_index).map(|host| host.name().to_owned());
        match play.order {
            HostOrder::Inventory | HostOrder::Rolling => {}
            HostOrder::ReverseInventory => hosts.reverse(),
            HostOrder::Sorted => hosts.sort_by_cached_key(name),
            HostOrder::ReverseSorted => {
                hosts.sort_by_cached_key(name);
                hosts.reverse();
            }
            HostOrder::Shuffle => {
                use rand::seq::SliceRandom as _;
                hosts.shuffle(&mut rand::rng());
            }
        }
    }

    pub(crate) fn host_names(&self, host_indices: &[usize]) -> Vec<String> {
        let hosts = host_indices.iter().filter_map(|host_index| self.hosts.get(*host_index));
        hosts.map(|host| host.name().to_owned()).collect()
    }

    pub(crate) fn is_out(&self, host_index: usize) -> bool {
        self.hosts.get(host_index).is_none_or(|host| host.is_out || host.flow.is_dead())
    }

    pub(crate) fn scope<'v>(&self, vars: &'v PlayVars) -> VarScope<'v> {
        let is_user_defined = self.context.library.is_user_playbook();
        let mut cache = self.hostvars_cache.borrow_mut();
        let (hosts, others) =
            cache.current(&self.fleet, &self.hosts, &self.cluster, is_user_defined);
        VarScope {
            hosts,
            others,
            play: vars,
            run: Arc::clone(&self.special_vars),
            extra: Arc::clone(&self.fleet.extra),
        }
    }

    /// Returns the variables of a play that do not depend on a host.
    pub(crate) fn vars_of_play(&self, play: &PlayVars) -> Vars {
        let mut vars = Vars::new();
        for layer in play.defaults.iter().chain(&play.vars).chain(&play.roles) {
            vars.push(Arc::clone(layer));
        }
        vars.with(Arc::clone(&self.fleet.extra)).with(Arc::clone(&self.special_vars))
    }
}
