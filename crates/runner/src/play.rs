//! Executes a play: waves of hosts, tasks in lockstep, and handlers at the end.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::future::{FutureExt, LocalBoxFuture};
use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::program::{Flow, Program, Step};
use k3sup_rs_ansible::playbook::{Opened, Order, Play};
use k3sup_rs_ansible::template::Vars;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::event::{Event, Status, TaskResult};
use super::vars::{PlayVars, Scope};
use super::{Run, pending};

/// The overall outcome of a play.
pub(super) enum PlayEnd {
    /// The next play can start.
    GoOn,
    /// So many hosts failed that the run ends.
    Stop,
}

/// The state of a play in progress.
pub(super) struct Playing<'a> {
    pub(super) play: &'a Play,
    pub(super) vars: PlayVars,
    /// The play's handlers, followed by those added by includes.
    pub(super) handlers: Program,
    /// The role dependencies that have already run, with their parameters.
    pub(super) done: Vec<String>,
    /// Whether `meta: end_play` has ended the play for the remaining hosts.
    pub(super) is_over: bool,
}

impl Playing<'_> {
    /// Adds the handlers and role variables of an include to the rest of the play.
    pub(super) fn gain(&mut self, opened: &Opened) {
        let more = Program::handlers(self.play, &opened.handlers);
        // An include in a loop brings the same handlers each time.
        let known = |step: &Step| match step {
            Step::Task(new) => self.handlers.tasks().any(|old| old.task.mark == new.task.mark),
            Step::Flush => true,
        };
        let new: Vec<Step> = more.steps.into_iter().filter(|step| !known(step)).collect();
        self.handlers.steps.extend(new);
        for role in &opened.roles {
            self.vars.defaults.push(Arc::clone(&role.defaults));
            self.vars.roles.push(Arc::clone(&role.vars));
        }
    }
}

impl Run<'_> {
    /// Runs `play` on those of its hosts that are still in the run.
    pub(super) async fn play(&mut self, play: &Play) -> Result<PlayEnd, Failure> {
        let mut hosts: Vec<usize> = self.left(&self.hosts_of(play)?);
        if hosts.is_empty() {
            if self.context.library.is_ones_own() {
                self.context.warn(format!("play {}: no host is left for it", play.name));
            }
            return Ok(PlayEnd::GoOn);
        }
        if self.context.library.is_ones_own() {
            self.look_at(play, &hosts).await?;
        }
        hosts.retain(|place| !self.is_out(*place));
        self.sort(play, &mut hosts);
        let vars = self.play_vars(play, &hosts)?;
        let handlers = Program::handlers(play, &play.handlers);
        for &place in &hosts {
            let Some(host) = self.hosts.get_mut(place) else { continue };
            host.flow = Flow::default();
            host.ended_play = false;
            host.stopped = false;
            host.notified.clear();
            host.due.clear();
            host.play = self
                .context
                .library
                .is_ones_own()
                .then(|| format!("{}\0{}", play.place.directory, play.name));
            pending::recall(host, &handlers);
        }
        let mut playing = Playing { play, vars, handlers, done: Vec::new(), is_over: false };
        playing.vars.begin(self.names(&hosts));
        let mut rest = hosts.clone();
        for size in self.wave_sizes(&playing, hosts.len()) {
            if play.order == Order::Rolling {
                let first = rest.len() == hosts.len();
                self.sort_rolling(&mut rest, first).await?;
            }
            let wave: Vec<usize> = rest.drain(..size.min(rest.len())).collect();
            let names = self.names(&wave);
            playing.vars.begin_wave(names.clone());
            let name = match play.order {
                Order::Rolling => format!("{}: {}", play.name, names.join(", ")),
                _ => play.name.clone(),
            };
            self.context.emit(&Event::Play { name, hosts: names });
            self.tell_facts(&playing, &wave);
            let mut program = Program::of(play);
            // Changes to servers are checked for all of them together, so servers must run in
            // lockstep.
            let is_free = play.free && self.start_at.is_none();
            if is_free && self.servers == 0 && !self.context.options.check {
                self.free(&mut playing, &program, &wave).await?;
            } else {
                self.steps(&mut playing, &mut program, &wave, false).await?;
            }
            if wave.iter().all(|place| self.is_out(*place)) || self.too_many(&playing, &wave) {
                return Ok(PlayEnd::Stop);
            }
            if playing.is_over {
                break;
            }
        }
        Ok(PlayEnd::GoOn)
    }

    /// Reports fact gathering as a task, as Ansible does.
    fn tell_facts(&mut self, playing: &Playing<'_>, wave: &[usize]) {
        if !self.gathers(playing.play, &playing.vars) {
            return;
        }
        let task = "Gathering Facts".to_owned();
        self.context.emit(&Event::Task { name: task.clone(), handler: false });
        for &place in wave {
            self.count(place, Status::Ok, false, false);
            let Some(host) = self.hosts.get(place) else { continue };
            let host = host.name().to_owned();
            self.context.result(TaskResult { host, task: task.clone(), ..TaskResult::default() });
        }
    }

    /// Executes `program`, which grows as its tasks include others.
    pub(super) fn steps<'s>(
        &'s mut self,
        playing: &'s mut Playing<'_>,
        program: &'s mut Program,
        wave: &'s [usize],
        handler: bool,
    ) -> LocalBoxFuture<'s, Result<(), Failure>> {
        async move {
            let mut next = 0;
            while let Some(step) = program.steps.get(next).cloned() {
                if self.context.is_interrupted() {
                    return Err(self.interrupted(program, next));
                }
                next += 1;
                for place in wave {
                    self.hosts.get_mut(*place).into_iter().for_each(|host| host.failed_now = false);
                }
                self.step(playing, program, next, &step, wave, handler).await?;
                if let Step::Task(step) = &step {
                    self.stop_others(playing, program, step, wave);
                }
                let out = |place: &&usize| self.is_out(**place);
                let failed = wave.iter().filter(out).count();
                if failed == wave.len() && !self.owes(playing, program, next, wave) {
                    break;
                }
                if failed > 0 {
                    let dead = self.hosts.iter().filter(|host| host.flow.is_dead());
                    let dead: HashSet<&str> = dead.map(super::host::HostRun::name).collect();
                    playing.vars.keep(|name| !dead.contains(name));
                }
            }
            Ok(())
        }
        .boxed_local()
    }

    /// Executes `step`, which precedes index `next` in `program`.
    pub(super) async fn step(
        &mut self,
        playing: &mut Playing<'_>,
        program: &mut Program,
        next: usize,
        step: &Step,
        wave: &[usize],
        handler: bool,
    ) -> Result<(), Failure> {
        match step {
            Step::Flush => self.flush(playing, wave).await?,
            Step::Task(step)
                if !handler && (!self.is_tagged(step) || self.is_before_start(step)) => {}
            Step::Task(step) => match &step.task.later {
                Some(later) => {
                    self.include(playing, program, next, step, later, wave);
                }
                None if step.task.module.name == "meta" => {
                    self.meta(playing, program, step, wave).await?;
                }
                None => self.task(playing, program, step, wave, handler).await?,
            },
        }
        Ok(())
    }

    /// Returns whether failed hosts still have work to do: an `always` section or forced handlers.
    fn owes(&self, playing: &Playing<'_>, program: &Program, next: usize, wave: &[usize]) -> bool {
        let hosts: Vec<_> =
            wave.iter().filter_map(|place| self.hosts.get(*place)).filter(|it| !it.out).collect();
        let force = playing.play.force_handlers;
        program.steps.iter().skip(next).any(|step| match step {
            Step::Task(step) => hosts.iter().any(|host| host.flow.runs(step)),
            Step::Flush => force && hosts.iter().any(|host| !host.notified.is_empty()),
        })
    }

    /// Returns whether so many hosts of `wave` failed that the whole run ends.
    pub(super) fn too_many(&self, playing: &Playing<'_>, wave: &[usize]) -> bool {
        let Some(most) = &playing.play.max_fail_percentage else { return false };
        let failed = wave.iter().filter(|place| self.is_out(**place)).count();
        #[expect(clippy::cast_precision_loss, reason = "numbers of hosts are small")]
        let percent = failed as f64 * 100.0 / wave.len().max(1) as f64;
        let vars = self.vars_of_play(&playing.vars);
        percent > keywords::said(&self.context.engine, Some(most), 100.0, &vars).unwrap_or(100.0)
    }

    /// Reports the steps left undone by an interruption before step `next`, and returns the
    /// failure.
    pub(super) fn interrupted(&self, program: &Program, next: usize) -> Failure {
        let steps = program.steps.iter().skip(next).filter_map(|step| match step {
            Step::Task(step) => Some(step.task.name.clone()),
            Step::Flush => None,
        });
        let later = self.plays_left.iter().map(|name| format!("play {name}"));
        self.context.emit(&Event::Undone { steps: steps.chain(later).collect() });
        Failure::new(ExitCode::Interrupted, "interrupted; the step in progress was completed")
            .hint("run the same command again to complete the remaining steps")
    }

    /// Returns the indices of the hosts in `names` that are still in the run. For a user-defined
    /// playbook they are in pattern order, as in Ansible.
    pub(super) fn left(&self, names: &[String]) -> Vec<usize> {
        let left = self.hosts.iter().enumerate().filter(|(_, host)| !host.out);
        let left: HashMap<&str, usize> = left.map(|(place, host)| (host.name(), place)).collect();
        let mut places: Vec<usize> =
            names.iter().filter_map(|name| left.get(name.as_str()).copied()).collect();
        if !self.context.library.is_ones_own() {
            places.sort_unstable();
        }
        places
    }

    /// Sorts the hosts of `play` according to its `order`.
    fn sort(&self, play: &Play, hosts: &mut [usize]) {
        let name = |place: &usize| self.hosts.get(*place).map(|host| host.name().to_owned());
        match play.order {
            Order::Inventory | Order::Rolling => {}
            Order::ReverseInventory => hosts.reverse(),
            Order::Sorted => hosts.sort_by_cached_key(name),
            Order::ReverseSorted => {
                hosts.sort_by_cached_key(name);
                hosts.reverse();
            }
            Order::Shuffle => {
                use rand::seq::SliceRandom as _;
                hosts.shuffle(&mut rand::rng());
            }
        }
    }

    pub(super) fn names(&self, places: &[usize]) -> Vec<String> {
        let hosts = places.iter().filter_map(|place| self.hosts.get(*place));
        hosts.map(|host| host.name().to_owned()).collect()
    }

    pub(super) fn is_out(&self, place: usize) -> bool {
        self.hosts.get(place).is_none_or(|host| host.out || host.flow.is_dead())
    }

    pub(super) fn scope<'v>(&self, vars: &'v PlayVars) -> Scope<'v> {
        let ones_own = self.context.library.is_ones_own();
        let mut kept = self.kept.borrow_mut();
        let (hosts, others) = kept.now(&self.fleet, &self.hosts, &self.cluster, ones_own);
        Scope {
            hosts,
            others,
            play: vars,
            run: Arc::clone(&self.own_vars),
            extra: Arc::clone(&self.fleet.extra),
        }
    }

    /// Returns the variables of a play that do not depend on a host.
    pub(super) fn vars_of_play(&self, play: &PlayVars) -> Vars {
        let mut vars = Vars::new();
        for layer in play.defaults.iter().chain(&play.vars).chain(&play.roles) {
            vars.push(Arc::clone(layer));
        }
        vars.with(Arc::clone(&self.fleet.extra)).with(Arc::clone(&self.own_vars))
    }
}
