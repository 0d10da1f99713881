//! Loads the `vars_files` of a play. Their names may depend on the host.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_ansible::playbook::{Play, SpannedText, VarLayer, load_vars};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::report;
use k3sup_rs_template::{ErrorKind, OMIT, Vars};

use super::vars::PlayVars;
use crate::hooks::Hooks;
use crate::run::Run;

/// The files that have been loaded, by their rendered names.
type LoadedFiles = BTreeMap<String, Arc<VarLayer>>;

/// Returns whether the name of one of the `vars_files` of `play` is a template.
pub fn has_templated_vars_files(play: &Play) -> bool {
    play.vars_files.iter().flatten().any(|file| file.text.contains('{'))
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Loads the `vars_files` of `play` into `vars`, for the play itself and for the hosts at
    /// `host_indices`. Returns warnings about the files that a host skips.
    pub(crate) fn load_vars_files(
        &self,
        play: &Play,
        vars: &mut PlayVars,
        host_indices: &[usize],
    ) -> Result<Vec<String>, Failure> {
        let (mut loaded, mut warnings) = (LoadedFiles::new(), Vec::new());
        let is_templated = has_templated_vars_files(play);
        vars.files.clear();
        vars.host_files.clear();
        for alternatives in &play.vars_files {
            let play_vars = if is_templated { self.vars_of_play(vars) } else { Vars::new() };
            match self.load_first(play, alternatives, &play_vars, &mut loaded, &mut Vec::new()) {
                Ok(file) => vars.files.extend(file),
                // With the variables of a host, the name may be a different one.
                Err(_) if alternatives.iter().any(|file| file.text.contains('{')) => {}
                Err(failure) => return Err(failure),
            }
        }
        let hosts = host_indices.iter().filter_map(|host_index| self.hosts.get(*host_index));
        let hosts: Vec<_> = hosts.filter(|_| is_templated).collect();
        vars.host_files.extend(hosts.iter().map(|host| (host.name().to_owned(), Vec::new())));
        for alternatives in play.vars_files.iter().filter(|_| !hosts.is_empty()) {
            let scope = self.scope(vars);
            let mut files = Vec::new();
            for host in &hosts {
                let host_vars = scope.host(host);
                let file =
                    self.load_first(play, alternatives, &host_vars, &mut loaded, &mut warnings);
                files.push(file?);
            }
            for (host, file) in hosts.iter().zip(files) {
                vars.host_files.entry(host.name().to_owned()).or_default().extend(file);
            }
        }
        Ok(warnings)
    }

    /// Loads the variables from the first of `alternatives` that exists.
    fn load_first(
        &self,
        play: &Play,
        alternatives: &[SpannedText],
        vars: &Vars,
        loaded: &mut LoadedFiles,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Arc<VarLayer>>, Failure> {
        let mut missing = None;
        for file in alternatives {
            let bad_input = |reason: String| {
                Failure::new(ExitCode::BadInput, format!("{}: {reason}", file.mark))
            };
            let name = match self.context.engine.render(&file.text, vars) {
                Ok(rendered) if rendered.text == OMIT => continue,
                Ok(rendered) => rendered.text,
                // As in Ansible, skip a file whose name depends on missing facts.
                Err(error) if error.kind == ErrorKind::Undefined => {
                    warnings
                        .push(format!("{}: skipped this `vars_files` entry: {error}", file.mark));
                    continue;
                }
                Err(error) => return Err(bad_input(error.to_string())),
            };
            if let Some(file_vars) = loaded.get(&name) {
                return Ok(Some(Arc::clone(file_vars)));
            }
            match self.context.library.vars_at(&name, &play.place) {
                Ok(found) => {
                    let file_vars = load_vars(&found.file, self.fleet.outside.as_ref())
                        .map_err(|errors| Failure::new(ExitCode::BadInput, report(&errors)))?;
                    return Ok(Some(Arc::clone(loaded.entry(name).or_insert(Arc::new(file_vars)))));
                }
                Err(reason) => missing = missing.or(Some(bad_input(reason))),
            }
        }
        missing.map_or(Ok(None), Err)
    }
}
