//! Sets up a play: selects its hosts and builds its variables. A play's `place` is the location of
//! its playbook, against which relative file names are resolved.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::{Play, Playbook, layer};
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::yaml::report;
use k3sup_rs_template::host_pattern::{PatternError, select_among};
use k3sup_rs_template::plain_text;
use serde_json::{Value as Json, json};

use super::play_keywords::KeywordError;
use crate::hooks::Hooks;
use crate::hosts::fleet::Fleet;
use crate::run::Run;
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
    has_open_hosts: bool,
) -> Result<Vec<&'a str>, PatternError> {
    let mut hosts = fleet.select_among(pattern, has_open_hosts)?;
    let is_in_inventory = |name: &str| fleet.hosts.iter().any(|host| host.name == name);
    let is_local = |part: &str| LOCAL_HOST_NAMES.contains(&part) && !is_in_inventory(part);
    if has_open_hosts
        && (pattern == "::1" || pattern.split([',', ':', ' ']).map(str::trim).any(is_local))
    {
        hosts.push(LOCALHOST);
    }
    Ok(hosts)
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Reports the errors in the hosts, keywords and files of the plays before any host is
    /// contacted, and the input that has no effect.
    pub(crate) fn check_plays(&self, playbook: &Playbook) -> Result<(), Failure> {
        for play in &playbook.plays {
            self.hosts_of(play)?;
            match self.resolve_keywords(play, &self.play_vars(play, &[])?) {
                Err(error) if !error.may_resolve_later => return Err(error.into()),
                _ => {}
            }
        }
        let warnings = playbook.plays.iter().flat_map(|play| &play.warnings);
        for warning in warnings.collect::<BTreeSet<_>>() {
            self.context.warn(report(std::slice::from_ref(warning)));
        }
        Ok(())
    }

    /// Returns the names of the hosts of `play`, restricted by `--limit`. There are none yet if its
    /// pattern depends on what earlier plays do.
    pub fn hosts_of(&self, play: &Play) -> Result<Vec<String>, Failure> {
        let is_templated = play.hosts.text.contains('{');
        let vars = if is_templated { self.play_vars(play, &[])? } else { PlayVars::default() };
        match self.host_pattern(play, &vars) {
            Err(error) if error.may_resolve_later => Ok(Vec::new()),
            pattern => self.hosts_matching(play, &pattern?),
        }
    }

    /// Evaluates the host pattern of `play`.
    pub(crate) fn host_pattern(
        &self,
        play: &Play,
        vars: &PlayVars,
    ) -> Result<String, KeywordError> {
        Ok(match self.evaluate_in_play(&play.hosts, vars)? {
            // An empty list is no error in Ansible.
            Json::String(text) if text.is_empty() && !self.context.conventions.has_fixed_hosts => {
                return Err(KeywordError::empty_hosts(&play.hosts));
            }
            Json::Array(names) => names.iter().map(plain_text).collect::<Vec<_>>().join(","),
            other => plain_text(&other),
        })
    }

    /// Returns the names of the hosts that match `pattern`, the one of `play`, and `--limit`.
    pub(crate) fn hosts_matching(
        &self,
        play: &Play,
        pattern: &str,
    ) -> Result<Vec<String>, Failure> {
        let has_open_hosts = !self.context.conventions.has_fixed_hosts;
        let names = select(&self.fleet, pattern, has_open_hosts);
        let names = names.map_err(|error| KeywordError::invalid(&play.hosts, error))?;
        let is_within_limit = |name: &&str| {
            self.limit.contains(*name)
                || (*name == LOCALHOST && self.context.options.limit.is_none())
        };
        Ok(names.into_iter().filter(is_within_limit).map(str::to_owned).collect())
    }

    /// Reports a part of the `pattern` of a user-defined `play` that matches nothing, as
    /// `host_pattern_mismatch` says. A play without any host (`is_empty`) has its own warning.
    pub(crate) fn report_pattern_mismatch(
        &self,
        play: &Play,
        pattern: &str,
        is_empty: bool,
    ) -> Result<(), Failure> {
        let hosts: Vec<&str> = self.fleet.hosts.iter().map(|host| host.name.as_str()).collect();
        let is_implicit = |part: &str| {
            LOCAL_HOST_NAMES.contains(&part)
                || ["servers", "agents", "loadbalancers"].contains(&part)
        };
        let Err(error) = select_among(pattern, &hosts, &self.fleet.groups, &is_implicit) else {
            return Ok(());
        };
        match self.context.options.plays.config.text("HOST_PATTERN_MISMATCH").as_deref() {
            Some("error") => return Err(KeywordError::invalid(&play.hosts, error).into()),
            Some("ignore") => {}
            _ if is_empty => {}
            _ => self.context.warn(format!("{}: {error}", play.hosts.mark)),
        }
        Ok(())
    }

    /// Builds a play's variables for the hosts at `host_indices`.
    pub fn play_vars(&self, play: &Play, host_indices: &[usize]) -> Result<PlayVars, Failure> {
        let mut vars = PlayVars::new(layer(&play.vars), self.prompted_vars(play));
        if !self.context.conventions.is_self_contained {
            let directory = std::path::absolute(&play.place.directory).unwrap_or_default();
            vars.describe("playbook_dir", json!(directory));
            let sources = self.fleet.origin.as_ref().map(|origin| origin.paths());
            vars.describe("ansible_inventory_sources", json!(sources.unwrap_or_default()));
        }
        vars.add_roles(&play.roles);
        self.load_vars_files(play, &mut vars, host_indices)?;
        vars.describe("ansible_play_name", self.play_name(play, &vars).into());
        Ok(vars)
    }

    /// Sets each host's initial connection settings from the first play that targets it.
    pub fn set_initial_logins(&mut self, playbook: &Playbook) {
        if self.context.conventions.has_fixed_hosts {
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
}
