//! The `apt_repository` module: manages apt's package sources.

use k3sup_rs_protocol::{Change, Read, ReadResult};
use serde::Deserialize;

use super::apt_lists;
use crate::modules::args::State;
use crate::modules::files::edit::{EditArgs, EditableFile, ensure_final_newline, file_read, lines};
use crate::modules::host_commands::{observe_any_change, run};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

/// The main apt sources list.
const SOURCES: &str = "/etc/apt/sources.list";

pub(crate) static APT_REPOSITORY: ModuleSpec = module_spec(
    "apt_repository",
    &[
        "repo",
        "state",
        "mode",
        "update_cache",
        "update-cache",
        "filename",
        "install_python_apt",
        "validate_certs",
        "update_cache_retries",
        "update_cache_retry_max_delay",
    ],
    &["repo"],
    observe_any_change,
    plan,
);

#[derive(Deserialize)]
struct Args {
    repo: String,
    #[serde(default)]
    state: State,
    #[serde(alias = "update-cache")]
    update_cache: Option<bool>,
    filename: Option<String>,
}

/// Parses a line of a sources list into whether it is enabled and the source with normalized
/// whitespace.
fn source(line: &str) -> Option<(bool, String)> {
    let line = line.trim();
    let (enabled, line) = match line.strip_prefix('#') {
        Some(rest) => (false, rest),
        None => (true, line),
    };
    let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
    matches!(words.first(), Some(&"deb" | &"deb-src")).then(|| (enabled, words.join(" ")))
}

/// Returns the file name that Ansible uses for a source: its URL, reduced to letters and digits.
fn list_file_name(source: &str) -> String {
    let source = match (source.find('['), source.find(']')) {
        (Some(from), Some(to)) if from < to => {
            let rest = source.get(to + 1..).unwrap_or_default();
            format!("{}{rest}", source.get(..from).unwrap_or_default())
        }
        _ => source.to_owned(),
    };
    let address = source.split_whitespace().find(|word| !matches!(*word, "deb" | "deb-src"));
    let address = address.unwrap_or_default();
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    let address = address.split_once('@').map_or(address, |(_, rest)| rest);
    let words = address.split(|c: char| !c.is_ascii_alphanumeric());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_")
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let present = args.state == State::Present;
    let mut plan = ModulePlan::default();
    plan.set_result("repo", args.repo.as_str());
    plan.set_result("state", if present { "present" } else { "absent" });
    let lists = lists(host_state)?;
    if let Some(name) = args.repo.strip_prefix("ppa:") {
        let exists = lists.iter().any(|(_, text)| {
            text.lines().filter_map(source).any(|(enabled, line)| enabled && line.contains(name))
        });
        if exists != present {
            let remove = if present { &[][..] } else { &["--remove"] };
            let argv =
                [&["add-apt-repository", "--yes", "--no-update"], remove, &[args.repo.as_str()]]
                    .concat();
            plan.change(
                run(&argv),
                format!("{} is {}present", args.repo, if exists { "" } else { "not " }),
            );
        }
        let unused = ["filename", "mode", "validate_certs"];
        plan.warn_unused(input, &unused, "add-apt-repository manages a PPA");
    } else {
        plan_source(input, host_state, &args, &lists, &mut plan)?;
    }
    let paths = |is_removed: bool| -> Vec<String> {
        let changed = plan.changes.iter().filter_map(|change| match change {
            Change::Remove { path } if is_removed => Some(path),
            Change::PutFile { path, .. }
                if !is_removed && lists.iter().all(|(old, _)| old != path) =>
            {
                Some(path)
            }
            _ => None,
        });
        changed.cloned().collect()
    };
    let (added, removed) = (paths(false), paths(true));
    plan.set_result("sources_added", added.clone());
    plan.set_result("sources_removed", removed);
    if !plan.changes.is_empty() && args.update_cache.unwrap_or(true) {
        plan.changes.push(apt_lists::update(input, &added)?);
    }
    Ok(plan)
}

/// Adds the changes to `lists` that make a `deb` line present or absent.
fn plan_source(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    lists: &[(String, String)],
    plan: &mut ModulePlan,
) -> Result<(), PlanError> {
    let present = args.state == State::Present;
    let Some((_, wanted)) = source(&args.repo).filter(|(enabled, _)| *enabled) else {
        let reason =
            format!("`{}` is not a valid source: expected `deb URL SUITE COMPONENT…`", args.repo);
        return Err(PlanError::failed(reason));
    };
    let matching_source = |line: &str| source(line).filter(|(_, source)| *source == wanted);
    let mut is_listed = false;
    for (path, text) in lists {
        let mut lines: Vec<String> = Vec::new();
        for line in text.lines() {
            match matching_source(line) {
                Some(_) if present => {
                    is_listed = true;
                    lines.push(wanted.clone());
                }
                Some((true, _)) => {}
                _ => lines.push(line.to_owned()),
            }
        }
        let enabled = text.lines().filter_map(matching_source).all(|(enabled, _)| enabled);
        if (present && !enabled) || (!present && lines.len() != text.lines().count()) {
            if lines.is_empty() && path != SOURCES {
                plan.change(
                    Change::Remove { path: path.clone() },
                    format!("{path} contains the source"),
                );
                continue;
            }
            let after: Vec<String> = lines.iter().map(|line| format!("{line}\n")).collect();
            let file_plan = EditableFile::open(host_state, path)?.plan_write(
                input,
                host_state,
                &EditArgs::for_path(path),
                after.concat(),
            )?;
            plan.merge(file_plan);
        }
    }
    if present && !is_listed {
        let name = args.filename.clone().unwrap_or_else(|| list_file_name(&wanted));
        let path = if name.starts_with('/') { name } else { format!("{SOURCES}.d/{name}") };
        let path = format!("{}.list", path.trim_end_matches(".list"));
        let file = EditableFile::open(host_state, &path)?;
        let mut lines = lines(file.content.as_deref().unwrap_or_default());
        ensure_final_newline(&mut lines);
        let after = format!("{}{wanted}\n", lines.concat());
        let file_plan = file.plan_write(input, host_state, &EditArgs::for_path(&path), after)?;
        plan.merge(file_plan);
    }
    Ok(())
}

/// Returns the path and content of every sources list.
fn lists(host_state: &HostState) -> Result<Vec<(String, String)>, PlanError> {
    let pattern = format!("{SOURCES}.d/*.list");
    let names = match host_state.get(&Read::Glob { pattern })? {
        ReadResult::Names(names) => names.clone().unwrap_or_default(),
        other => return Err(unexpected_response(other)),
    };
    let paths: Vec<String> = std::iter::once(SOURCES.to_owned()).chain(names).collect();
    host_state.require_reads(paths.iter().map(|path| file_read(path)))?;
    let text = |path: String| match host_state.peek(&file_read(&path)) {
        Some(ReadResult::File(Some(bytes))) => {
            Some((path, String::from_utf8_lossy(bytes).into_owned()))
        }
        _ => None,
    };
    Ok(paths.into_iter().filter_map(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_gets_a_file_named_after_its_address() {
        let docker = "deb [arch=amd64 signed-by=/k.asc]  https://download.docker.com/linux/debian bookworm stable";
        assert_eq!(list_file_name(&source(docker).unwrap().1), "download_docker_com_linux_debian");
        assert_eq!(
            source("# deb http://a b c # off"),
            Some((false, "deb http://a b c".to_owned()))
        );
        assert_eq!(source("# a remark"), None);
    }
}
