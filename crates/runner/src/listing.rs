//! Lists the hosts, tasks and tags of a playbook, as far as they are known without contacting a
//! host.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::program::PlayProgram;
use k3sup_rs_ansible::playbook::{Play, layer};
use k3sup_rs_core::error::Failure;
use k3sup_rs_template::{Engine, Vars};
use serde::Serialize;

use super::inspect::{inspect_run, limited_hosts, read};
use super::{Fleet, Library, Options};
use crate::execution::play_setup::select;

/// A play as a run would execute it.
#[derive(Debug, Serialize)]
pub struct ListedPlay {
    /// The play's name.
    pub name: String,
    /// The play's host pattern.
    pub pattern: String,
    /// The hosts that match both the pattern and `--limit`.
    pub hosts: Vec<String>,
    /// The play's own tags.
    pub tags: BTreeSet<String>,
    /// The tasks that `--tags` and `--skip-tags` select, excluding dynamically included ones.
    pub tasks: Vec<ListedTask>,
}

/// A task of a [`ListedPlay`].
#[derive(Debug, Serialize)]
pub struct ListedTask {
    /// The task's name, prefixed with its role's name.
    pub name: String,
    /// The task's tags, including inherited ones.
    pub tags: BTreeSet<String>,
}

/// Lists the plays of `playbook`. Hosts are selected by the lenient rules for user-defined
/// playbooks (the `true` arguments), in which an unknown group is empty.
///
/// # Errors
/// Returns any error that would prevent a run from starting.
pub fn list(
    library: &Library,
    playbook: &str,
    fleet: &Fleet,
    options: &Options,
) -> Result<Vec<ListedPlay>, Failure> {
    let limit = options.limit.as_deref();
    let library = &library.for_run(fleet, &options.plays.config);
    inspect_run(library, playbook, fleet, options)?;
    let limited: BTreeSet<String> = limited_hosts(fleet, limit, true)?.into_iter().collect();
    let engine = Engine::new();
    let list_play = |play: &Play| {
        let vars = Vars::default().with(layer(&play.vars)).with(fleet.extra.clone());
        // A pattern that depends on host facts selects no hosts yet.
        let pattern = engine.render(&play.hosts.text, &vars);
        let pattern = pattern.map_or_else(|_| play.hosts.text.clone(), |rendered| rendered.text);
        let hosts = select(fleet, &pattern, true).unwrap_or_default().into_iter();
        let hosts = hosts.filter(|host| limit.is_none() || limited.contains(*host));
        let hosts = hosts.map(str::to_owned).collect();
        let program = PlayProgram::from_play(play);
        let tasks = program.tasks().filter(|step| options.selects_tags(&step.inherited.tags));
        let tasks = tasks.map(|step| ListedTask {
            name: step.full_name(&step.task.name),
            tags: step.inherited.tags.iter().cloned().collect(),
        });
        let tags = play.inherited.tags.iter().cloned().collect();
        ListedPlay { name: play.name.clone(), pattern, hosts, tags, tasks: tasks.collect() }
    };
    Ok(read(library, fleet.distribution, playbook, options)?
        .1
        .plays
        .iter()
        .map(list_play)
        .collect())
}
