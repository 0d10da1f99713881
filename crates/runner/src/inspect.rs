//! Validates a run before any host is contacted or anything is stored: the playbook, its templates,
//! its host patterns and `--limit`. The `place` of a play or task is the location where it is
//! defined, against which file names are resolved.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{
    DeferredError, Play, Playbook, SpannedText, Task, UnguardedTask, load_vars, parse_deferring,
};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition, report};
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::Value as Json;

use crate::Options;
use crate::execution::play_setup::{LOCAL_HOST_NAMES, select};
use crate::files::library::{Library, LibraryFile};
use crate::hosts::fleet::Fleet;

/// Checks everything that a run of `playbook` on `fleet` would read on the control node.
///
/// # Errors
/// Returns all problems found, each with its file, line and column.
pub fn inspect(
    library: &Library,
    playbook: &str,
    fleet: &Fleet,
    limit: Option<&str>,
) -> Result<(), Failure> {
    let options = Options { limit: limit.map(str::to_owned), ..Options::default() };
    inspect_run(library, playbook, fleet, &options).map(drop)
}

/// Like [`inspect`], for a run with `options`. Returns warnings about the tasks that fail if they
/// run, but that may be skipped or have their failure handled.
///
/// # Errors
/// Returns all problems that are certain to fail the run, each with its file, line and column.
pub fn inspect_run(
    library: &Library,
    playbook: &str,
    fleet: &Fleet,
    options: &Options,
) -> Result<Vec<String>, Failure> {
    let library = &library.for_run(fleet, &options.plays.config);
    let has_open_hosts = !library.conventions.has_fixed_hosts;
    limited_hosts(fleet, options.limit.as_deref(), has_open_hosts)?;
    let (_, playbook, deferred) = read_deferring(library, fleet.distribution, playbook)?;
    let mut findings = Findings::new(library, &playbook, options, deferred);
    // Once a task can write to the control node, a missing file may still be created later.
    let mut writes_locally =
        has_open_hosts && fleet.hosts.iter().any(|host| is_local_host(&host.vars));
    for play in &playbook.plays {
        writes_locally |=
            has_open_hosts && LOCAL_HOST_NAMES.iter().any(|name| play.hosts.text.contains(name));
        files(library, play, writes_locally, &mut findings);
        writes_locally |= has_open_hosts
            && PlayProgram::ahead(play).tasks().any(|step| may_create_local_files(step));
        // A templated pattern is only known at run time.
        if !play.hosts.text.contains("{{")
            && let Err(error) = select(fleet, &play.hosts.text, has_open_hosts)
        {
            findings.errors.push(play.hosts.mark.finding(error.to_string()));
        }
    }
    findings.into_warnings()
}

/// The problems of a playbook, divided into those that are certain to fail a run and the rest.
struct Findings<'a> {
    /// The tasks whose errors reject the playbook, or `None` for all: an operation on a cluster
    /// must not fail halfway.
    unguarded: Option<Vec<UnguardedTask<'a>>>,
    errors: Vec<SourceDiagnostic>,
    warnings: BTreeSet<SourceDiagnostic>,
}

impl<'a> Findings<'a> {
    fn new(
        library: &Library,
        playbook: &'a Playbook,
        options: &Options,
        deferred: Vec<DeferredError>,
    ) -> Self {
        let unguarded = (!library.conventions.is_self_contained).then(|| {
            let mut tasks = playbook.unguarded_tasks(&|tags| options.selects_tags(tags));
            if let Some(start) = &options.plays.start_at {
                let first = tasks.iter().position(|unguarded| unguarded.task.name == *start);
                tasks.drain(..first.unwrap_or(tasks.len()));
            }
            tasks
        });
        let mut findings = Self { unguarded, errors: Vec::new(), warnings: BTreeSet::new() };
        for error in deferred {
            findings.add(error.diagnostic.clone(), |task| task.fails_with(&error));
        }
        findings
    }

    /// Adds `diagnostic` as an error if an unguarded task `fails` with it, or else as a warning.
    fn add(&mut self, diagnostic: SourceDiagnostic, fails: impl Fn(&UnguardedTask<'_>) -> bool) {
        if self.unguarded.as_ref().is_none_or(|tasks| tasks.iter().any(fails)) {
            self.errors.push(diagnostic);
        } else {
            self.warnings.insert(diagnostic);
        }
    }

    /// Adds a problem with the source file of `task`.
    fn add_for(&mut self, task: &Task, diagnostic: SourceDiagnostic) {
        self.add(diagnostic, |it| it.task.mark == task.mark && it.cannot_recover());
    }

    fn into_warnings(self) -> Result<Vec<String>, Failure> {
        if !self.errors.is_empty() {
            return Err(bad_input(report(&self.errors)));
        }
        let to_text = |warning| format!("{}; a task that needs this will fail", report(&[warning]));
        Ok(self.warnings.into_iter().map(to_text).collect())
    }
}

/// Reads the playbook `name` for a run with `options`.
pub fn read(
    library: &Library,
    distribution: Distribution,
    name: &str,
    options: &Options,
) -> Result<(LibraryFile, Playbook), Failure> {
    let (library_file, playbook, deferred) = read_deferring(library, distribution, name)?;
    Findings::new(library, &playbook, options, deferred).into_warnings()?;
    Ok((library_file, playbook))
}

fn read_deferring(
    library: &Library,
    distribution: Distribution,
    name: &str,
) -> Result<(LibraryFile, Playbook, Vec<DeferredError>), Failure> {
    let library_file = library.playbook_for(distribution, name)?;
    let (playbook, deferred) = parse_deferring(&library_file.file, library)
        .map_err(|diagnostics| bad_input(report(&diagnostics)))?;
    Ok((library_file, playbook, deferred))
}

/// Checks the later playbooks of `options` and appends their plays to `playbook`. Returns the index
/// of the first play of each.
pub(super) fn append_playbooks(
    playbook: &mut Playbook,
    library: &Library,
    fleet: &Fleet,
    options: &Options,
) -> Result<Vec<usize>, Failure> {
    let name = "the command line";
    let mut starts = Vec::new();
    for path in &options.plays.later_playbooks {
        let path = std::path::absolute(path).map_err(|error| bad_input(error.to_string()))?;
        let import = serde_json::json!([{ "import_playbook": path.to_string_lossy() }]);
        let library = library.clone().with_playbook(name, import.to_string());
        inspect_run(&library, name, fleet, options)?;
        starts.push(playbook.plays.len());
        playbook.plays.extend(read(&library, fleet.distribution, name, options)?.1.plays);
    }
    Ok(starts)
}

/// Returns the hosts that `--limit` selects, which must be at least one. With `has_open_hosts`,
/// the inventory may be empty, because the playbook may target only the control node.
pub(super) fn limited_hosts(
    fleet: &Fleet,
    limit: Option<&str>,
    has_open_hosts: bool,
) -> Result<Vec<String>, Failure> {
    let hosts = match limit {
        None => fleet.hosts.iter().map(|host| host.name.clone()).collect(),
        Some(pattern) => {
            fleet.select(pattern).map_err(|reason| bad_input(format!("--limit: {reason}")))?
        }
    };
    match (hosts.as_slice(), limit) {
        ([], Some(pattern)) => {
            Err(bad_input(format!("no host is left to work on: --limit {pattern:?} selects none")))
        }
        ([], None) if !has_open_hosts => Err(bad_input("the inventory has no hosts".to_owned())),
        _ => Ok(hosts),
    }
}

/// Checks that the `--start-at-task` task is one that the run reaches.
pub(super) fn check_start_task(playbook: &Playbook, options: &Options) -> Result<(), Failure> {
    let Some(start) = &options.plays.start_at else { return Ok(()) };
    let is_start_task = |step: &TaskStep| {
        options.selects_tags(&step.inherited.tags)
            && crate::execution::selection::is_named(step, start)
    };
    if playbook
        .plays
        .iter()
        .any(|play| PlayProgram::from_play(play).tasks().any(|step| is_start_task(step)))
    {
        return Ok(());
    }
    Err(bad_input(format!("--start-at-task: no task is called {start:?}"))
        .hint("--list-tasks shows the tasks that a run can start at"))
}

fn bad_input(reason: String) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}

/// Returns whether a host is the control node.
pub(super) fn is_local_host(vars: &Vars) -> bool {
    has_connection(vars, "local")
}

/// Returns whether a host's `ansible_connection` is literally `kind`.
pub(crate) fn has_connection(vars: &Vars, kind: &str) -> bool {
    let connection = vars.get("ansible_connection");
    matches!(connection, Some(Var::Template(Json::String(text)) | Var::Plain(Json::String(text))) if text == kind)
}

/// Returns whether `step` may create files on the control node.
fn may_create_local_files(step: &TaskStep) -> bool {
    let may_be_local = |text: &SpannedText| {
        text.text.contains("{{") || LOCAL_HOST_NAMES.contains(&text.text.as_str())
    };
    matches!(step.task.module.name, "fetch" | "synchronize")
        || step.inherited.delegate_to.as_ref().is_some_and(may_be_local)
        || step.inherited.connection.as_ref().is_some_and(|text| text.text.contains("local"))
}

/// Checks that the files that a play names exist and that its templates are valid. If
/// `writes_locally` is set, missing files may still be created by tasks.
fn files(library: &Library, play: &Play, writes_locally: bool, findings: &mut Findings<'_>) {
    let mut writes_locally = writes_locally;
    for files in &play.vars_files {
        // The first existing file of several is used. A templated name is only known later.
        let is_templated = |text: &SpannedText| text.text.contains("{{");
        if files.iter().any(is_templated) {
            continue;
        }
        let library_file =
            files.iter().find_map(|file| library.vars_at(&file.text, &play.place).ok());
        match (library_file, files.first()) {
            (Some(library_file), _) => {
                let vars = load_vars(&library_file.file, library.parse_settings().outside.as_ref());
                findings.errors.extend(vars.err().unwrap_or_default());
            }
            (None, Some(file)) => {
                let reason = library.vars_at(&file.text, &play.place).err().unwrap_or_default();
                findings.errors.push(file.mark.finding(reason));
            }
            (None, None) => {}
        }
    }
    let program = PlayProgram::from_play(play);
    let handlers = PlayProgram::handlers(play, &play.handlers);
    let engine = Engine::new();
    for step in program.tasks().chain(handlers.tasks()) {
        let task = &step.task;
        // A task that may never run does not need its file to exist.
        writes_locally |= !library.conventions.is_self_contained && may_create_local_files(step);
        let must_exist = library.conventions.is_self_contained
            || (step.inherited.when.is_empty() && !writes_locally);
        let Some(src) = task.args.get("src").and_then(Json::as_str) else { continue };
        if src.contains("{{") {
            continue;
        }
        if task.module.name == "copy" && !task.args.contains_key("remote_src") {
            let exists = library.path_at("files", src, &task.place).is_some();
            if let Err(reason) = library.file(src)
                && must_exist
                && !exists
            {
                findings.add_for(task, task.mark.finding(reason));
            }
            continue;
        }
        if task.module.name != "template" {
            continue;
        }
        match library.template_at(src, &task.place) {
            // A template with custom delimiters is checked when it is rendered.
            Ok(library_file) if library_file.file.text.starts_with("#jinja2:") => {}
            Ok(_) if task.args.keys().any(|key| key.ends_with("_string")) => {}
            Ok(library_file) => {
                if let Err(error) = engine.check_text(&library_file.file.text) {
                    let mark = SourcePosition::new(
                        library_file.file.name.as_str(),
                        error.line.unwrap_or(1),
                        1,
                    );
                    findings.add_for(task, mark.finding(format!("bad template: {error}")));
                }
            }
            Err(reason) if must_exist => findings.add_for(task, task.mark.finding(reason)),
            Err(_) => {}
        }
    }
}
