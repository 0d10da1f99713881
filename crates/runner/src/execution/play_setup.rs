//! Sets up a play: selects its hosts and builds its variables. A play's `place` is the location of
//! its playbook, against which relative file names are resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_ansible::inventory::PatternError;
use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::{Play, Playbook, SpannedText, VarLayer, layer, read_vars};
use k3sup_rs_ansible::template::{ErrorKind, OMIT, Var, Vars};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::report;
use serde_json::{Value as Json, json};

use crate::Run;
use crate::hosts::fleet::Fleet;
use crate::hosts::initial_reads::mark_host_lost;
use crate::hosts::login;
use crate::variables::vars::PlayVars;

/// The name of the implicit control node host, used if the inventory has no host with this name.
pub(crate) const LOCALHOST: &str = "localhost";

/// All names that refer to the control node.
pub(crate) const LOCAL_HOST_NAMES: [&str; 3] = [LOCALHOST, "127.0.0.1", "::1"];

/// Returns the hosts that match `pattern`. In a user-defined playbook, an unknown group is empty
/// and `localhost` always exists.
pub(crate) fn select<'a>(
    fleet: &'a Fleet,
    pattern: &str,
    is_user_defined: bool,
) -> Result<Vec<&'a str>, PatternError> {
    let mut hosts = fleet.select_among(pattern, is_user_defined)?;
    let is_in_inventory = |name: &str| fleet.hosts.iter().any(|host| host.name == name);
    let is_local = |part: &str| LOCAL_HOST_NAMES.contains(&part) && !is_in_inventory(part);
    if is_user_defined
        && (pattern == "::1" || pattern.split([',', ':']).map(str::trim).any(is_local))
    {
        hosts.push(LOCALHOST);
    }
    Ok(hosts)
}

impl Run<'_> {
    /// Returns the names of the hosts of `play`, restricted by `--limit`.
    pub(crate) fn hosts_of(&self, play: &Play) -> Result<Vec<String>, Failure> {
        let bad_input = |reason: String| {
            Failure::new(ExitCode::BadInput, format!("{}: {reason}", play.hosts.mark))
        };
        let mut pattern = play.hosts.text.clone();
        if pattern.contains("{{") {
            let groups = Var::Plain(json!(self.fleet.groups));
            let vars = Vars::new()
                .with(BTreeMap::from([("groups".to_owned(), groups)]))
                .with(layer(&play.vars))
                .with(Arc::clone(&self.fleet.extra));
            let value = self.context.engine.evaluate(&Json::String(pattern), &vars);
            pattern = match value.map_err(|error| bad_input(error.to_string()))?.value {
                Json::Array(names) => {
                    names.iter().filter_map(Json::as_str).collect::<Vec<_>>().join(":")
                }
                Json::String(text) => text,
                other => other.to_string(),
            };
        }
        let is_user_defined = self.context.library.is_user_playbook();
        let names = select(&self.fleet, &pattern, is_user_defined);
        let names = names.map_err(|error| bad_input(error.to_string()))?;
        let is_within_limit = |name: &&str| {
            self.limit.contains(*name)
                || (*name == LOCALHOST && self.context.options.limit.is_none())
        };
        Ok(names.into_iter().filter(is_within_limit).map(str::to_owned).collect())
    }

    /// Builds a play's variables for the hosts at `host_indices`.
    pub(crate) fn play_vars(
        &self,
        play: &Play,
        host_indices: &[usize],
    ) -> Result<PlayVars, Failure> {
        let roles: Vec<&str> = play.roles.iter().map(|role| role.name.as_str()).collect();
        let mut names = VarLayer::from([
            ("ansible_play_name".to_owned(), Var::Plain(play.name.as_str().into())),
            ("ansible_play_role_names".to_owned(), Var::Plain(json!(roles))),
            ("ansible_role_names".to_owned(), Var::Plain(json!(roles))),
            ("role_names".to_owned(), Var::Plain(json!(roles))),
        ]);
        if self.context.library.is_user_playbook() {
            let directory = std::path::absolute(&play.place.directory).unwrap_or_default();
            names.insert("playbook_dir".to_owned(), Var::Plain(json!(directory)));
        }
        let defaults = play.roles.iter().map(|role| Arc::clone(&role.defaults)).collect();
        let play_layers =
            self.prompted_vars(play).into_iter().chain([Arc::new(layer(&play.vars))]).collect();
        let mut vars = PlayVars::new(names, defaults, play_layers);
        for files in &play.vars_files {
            let is_templated = |text: &SpannedText| text.text.contains("{{");
            if !files.iter().any(is_templated) && vars.files.is_empty() {
                let loaded = self.load_vars_file(play, files, &Vars::new())?;
                vars.vars.extend(loaded.map(Arc::new));
                continue;
            }
            let scope = self.scope(&vars);
            let mut loaded = Vec::new();
            for host in host_indices.iter().filter_map(|host_index| self.hosts.get(*host_index)) {
                let host_vars = scope.task(host, &serde_json::Map::new(), BTreeMap::new());
                let file_vars = self.load_vars_file(play, files, &host_vars)?;
                loaded.extend(file_vars.map(|file_vars| (host.name().to_owned(), file_vars)));
            }
            for (name, file_vars) in loaded {
                let host_file_vars = vars.files.entry(name).or_default();
                Arc::make_mut(host_file_vars).extend(file_vars);
            }
        }
        vars.roles = play.roles.iter().map(|role| Arc::clone(&role.vars)).collect();
        Ok(vars)
    }

    /// Loads the variables from the first of `files` that exists.
    fn load_vars_file(
        &self,
        play: &Play,
        files: &[SpannedText],
        vars: &Vars,
    ) -> Result<Option<VarLayer>, Failure> {
        let mut missing = None;
        for file in files {
            let bad_input = |reason: String| {
                Failure::new(ExitCode::BadInput, format!("{}: {reason}", file.mark))
            };
            let name = match self.context.engine.render(&file.text, vars) {
                Ok(rendered) if rendered.text == OMIT => continue,
                Ok(rendered) => rendered.text,
                // As in Ansible, skip a file whose name depends on missing facts.
                Err(error) if error.kind == ErrorKind::Undefined => {
                    self.context
                        .warn(format!("{}: skipped this `vars_files` entry: {error}", file.mark));
                    continue;
                }
                Err(error) => return Err(bad_input(error.to_string())),
            };
            match self.context.library.vars_at(&name, &play.place) {
                Ok(loaded) => {
                    let map = read_vars(&loaded.file);
                    let map = map.map_err(|diagnostics| {
                        Failure::new(ExitCode::BadInput, report(&diagnostics))
                    })?;
                    return Ok(Some(layer(&map)));
                }
                Err(reason) => missing = missing.or(Some(bad_input(reason))),
            }
        }
        missing.map_or(Ok(None), Err)
    }

    /// Sets each host's initial connection settings from the first play that targets it.
    pub(crate) fn set_initial_logins(&mut self, playbook: &Playbook) {
        if !self.context.library.is_user_playbook() {
            return;
        }
        let mut seen = BTreeSet::new();
        for play in &playbook.plays {
            let mut host_indices = self.active_hosts(&self.hosts_of(play).unwrap_or_default());
            host_indices.retain(|host_index| seen.insert(*host_index));
            if let Ok(vars) = self.play_vars(play, &[]) {
                self.log_in_for_play(play, &vars, &host_indices);
            }
        }
    }

    /// Returns whether `play` belongs to a user-defined playbook and starts by gathering facts.
    pub(crate) fn gathers_facts(&self, play: &Play, vars: &PlayVars) -> bool {
        let vars = self.vars_of_play(vars);
        let gather_facts =
            keywords::eval_keyword(&self.context.engine, play.gather_facts.as_ref(), true, &vars);
        let tags = &play.inherited.tags;
        let is_tagged = tags.is_empty() || self.context.options.selects_tags(tags);
        self.context.library.is_user_playbook() && is_tagged && gather_facts.unwrap_or(true)
    }

    /// Observes the hosts of a user-defined play: all of them if it gathers facts, otherwise only
    /// those that were not reached at the start of the run.
    pub(crate) async fn observe_play_hosts(
        &mut self,
        play: &Play,
        host_indices: &[usize],
    ) -> Result<(), Failure> {
        let vars = self.play_vars(play, &[])?;
        self.log_in_for_play(play, &vars, host_indices);
        let (gathers, scope) = (self.gathers_facts(play, &vars), self.scope(&vars));
        let host_indices: BTreeSet<usize> = host_indices.iter().copied().collect();
        let context = &self.context;
        let hosts = self
            .hosts
            .iter_mut()
            .enumerate()
            .filter(|(host_index, _)| host_indices.contains(host_index));
        let tasks = hosts.map(async |(_, host)| {
            let vars = scope.task(host, &serde_json::Map::new(), VarLayer::new());
            let observed = async {
                if !host.run_files.has_paths() {
                    host.gather(context, host.observing_user().as_deref()).await?;
                    host.locate_run_files();
                    host.read_run_files(context).await;
                }
                if gathers {
                    // An invalid user is reported at the first task.
                    let user = login::user(&context.engine, &host.fleet, &play.inherited, &vars);
                    host.gather(context, user.unwrap_or_default().as_deref()).await?;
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
        Ok(())
    }
}
