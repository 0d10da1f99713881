//! The `modprobe` module: loads or unloads a kernel module, now and at boot.

use bytes::Bytes;
use k3sup_rs_protocol::{Change, FileContent, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, text as argument};
use crate::modules::files::edit::file_read;
use crate::modules::host_commands::{run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

/// The directory that lists the modules to load at boot (modules-load.d(5)).
const MODULES_LOAD_DIR: &str = "/etc/modules-load.d";

/// The directory with module parameters (modprobe.d(5)).
const MODPROBE_DIR: &str = "/etc/modprobe.d";

pub(crate) static MODPROBE: ModuleSpec =
    module_spec("modprobe", &["name", "state", "params", "persistent"], &["name"], observe, plan);

#[derive(Deserialize)]
struct Args {
    name: String,
    state: Option<State>,
    #[serde(default)]
    params: String,
    persistent: Option<Persistent>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Persistent {
    Disabled,
    Present,
    Absent,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let name = argument(args, &["name"]);
    name.map(|_| file_read("/proc/modules")).into_iter().chain([Read::Facts]).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let name = args.name.as_str();
    let absent = args.state == Some(State::Absent);
    let mut plan = ModulePlan::default();
    plan.set_result("name", name);
    plan.set_result("params", args.params.as_str());
    plan.set_result("state", if absent { "absent" } else { "present" });
    let is_loaded = is_loaded(host_state, name)?;
    if absent && is_loaded {
        plan.change(run(&["modprobe", "-r", name]), format!("the module {name} is loaded"));
    } else if !absent && !is_loaded {
        let params = shell_words::split(&args.params)
            .map_err(|error| PlanError::failed(format!("argument `params`: {error}")))?;
        let mut argv = vec!["modprobe", name];
        argv.extend(params.iter().map(String::as_str));
        plan.change(run(&argv), format!("the module {name} is not loaded"));
    }
    match args.persistent {
        Some(Persistent::Present) => plan_persistence(host_state, &mut plan, &args, true)?,
        Some(Persistent::Absent) => plan_persistence(host_state, &mut plan, &args, false)?,
        Some(Persistent::Disabled) | None => {}
    }
    Ok(plan)
}

/// Returns whether the module is loaded or built into the kernel.
fn is_loaded(host_state: &HostState, name: &str) -> Result<bool, PlanError> {
    let read = |path: &str| match host_state.get(&file_read(path))? {
        ReadResult::File(bytes) => Ok(text(bytes.as_deref().unwrap_or_default())),
        other => Err(unexpected_response(other)),
    };
    let line_prefix = format!("{} ", name.replace('-', "_"));
    if read("/proc/modules")?.lines().any(|line| line.starts_with(&line_prefix)) {
        return Ok(true);
    }
    let kernel = &host_state.facts()?.kernel;
    let file = format!("/{name}.ko");
    let built_in = read(&format!("/lib/modules/{kernel}/modules.builtin"))?;
    Ok(built_in.lines().any(|line| line.trim_end().ends_with(&file)))
}

/// Returns the path and content of each file in a directory.
fn read_directory_files(
    host_state: &HostState,
    directory: &str,
) -> Result<Vec<(String, String)>, PlanError> {
    let names = match host_state.get(&Read::Directory { path: directory.to_owned() })? {
        ReadResult::Names(names) => names.clone().unwrap_or_default(),
        other => return Err(unexpected_response(other)),
    };
    let paths: Vec<String> = names.iter().map(|name| format!("{directory}/{name}")).collect();
    host_state.require_reads(paths.iter().map(|path| file_read(path)))?;
    let read = |path: String| match host_state.peek(&file_read(&path)) {
        Some(ReadResult::File(Some(bytes))) => {
            Some((path, String::from_utf8_lossy(bytes).into_owned()))
        }
        _ => None,
    };
    Ok(paths.into_iter().filter_map(read).collect())
}

/// Enables or disables loading the module at boot with its parameters. Conflicting lines in
/// existing files are commented out.
fn plan_persistence(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    load_at_boot: bool,
) -> Result<(), PlanError> {
    let name = args.name.as_str();
    let strip_comment =
        |line: &str| line.split(['#', ';']).next().unwrap_or_default().trim().to_owned();
    let option = |line: &str| {
        let mut words = line.split_whitespace();
        let is_for_module = words.next() == Some("options") && words.next() == Some(name);
        is_for_module.then(|| words.next().unwrap_or_default().to_owned())
    };
    let load_files = read_directory_files(host_state, MODULES_LOAD_DIR)?;
    let options = read_directory_files(host_state, MODPROBE_DIR)?;
    let is_loaded =
        load_files.iter().any(|(_, text)| text.lines().any(|line| strip_comment(line) == name));
    let mut current_params: Vec<String> =
        options.iter().flat_map(|(_, text)| text.lines()).filter_map(option).collect();
    let mut params: Vec<String> = args.params.split_whitespace().map(str::to_owned).collect();
    if !load_at_boot {
        params.clear();
    }
    let write_file = |path: String, text: String| Change::PutFile {
        path,
        content: FileContent::Bytes(Bytes::from(text)),
        mode: 0o644,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    let comment_out = |text: &str, is_for_module: &dyn Fn(&str) -> bool| -> String {
        let line =
            |line: &str| if is_for_module(line) { format!("#{line}") } else { line.to_owned() };
        text.split_inclusive('\n').map(line).collect()
    };
    if load_at_boot && !is_loaded {
        let reason = format!("{name} is not loaded at boot");
        plan.change(
            write_file(format!("{MODULES_LOAD_DIR}/{name}.conf"), format!("{name}\n")),
            reason,
        );
    } else if !load_at_boot && is_loaded {
        for (path, text) in &load_files {
            let new = comment_out(text, &|line| strip_comment(line) == name);
            if new != *text {
                plan.change(write_file(path.clone(), new), format!("{path} loads {name} at boot"));
            }
        }
    }
    current_params.sort();
    params.sort();
    if current_params == params {
        return Ok(());
    }
    for (path, text) in &options {
        let new = comment_out(text, &|line| option(line).is_some());
        if new != *text {
            plan.change(
                write_file(path.clone(), new),
                format!("{path} sets different parameters for {name}"),
            );
        }
    }
    if !params.is_empty() {
        let params = args.params.split_whitespace();
        let lines: Vec<String> = params.map(|param| format!("options {name} {param}\n")).collect();
        let reason = format!("the parameters of {name} differ");
        plan.change(write_file(format!("{MODPROBE_DIR}/{name}.conf"), lines.concat()), reason);
    }
    Ok(())
}
