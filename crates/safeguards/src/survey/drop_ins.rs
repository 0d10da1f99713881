//! Finds the drop-in files on a host that replace settings of the inventory.

use k3sup_rs_core::yaml;
use k3sup_rs_protocol::k3s::installed::is_list;
use k3sup_rs_protocol::layout::{Distribution, Layout, is_skipped_drop_in};
use k3sup_rs_runner::hosts::host::HostRun;
use serde_json::Value as Json;

use super::reader::Reader;
use crate::Run;
use crate::node::settings_of;
use crate::phases::repair::process::{process_age_s, process_read};

/// The drop-ins of the configuration that `up` writes.
const OWN_DROP_INS: [&str; 4] =
    ["bootstrap.yaml", "labels.yaml", "loadbalancer.yaml", "snapshot-s3.yaml"];

/// Returns the drop-ins of the configuration, in the order in which the node reads them.
pub(super) fn of_configuration(
    run: &Run<'_>,
    layout: &Layout,
    reader: &mut Reader<'_>,
) -> Vec<String> {
    let mut paths = reader.files_in(&format!("{}.d", layout.config_file), &[".yaml", ".yml"]);
    if run.fleet.distribution == Distribution::Embedded {
        paths.retain(|path| !is_skipped_drop_in(file_name(path)));
    }
    paths.sort();
    paths
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Returns whether `up` neither writes nor removes the drop-in at `path`.
pub(super) fn is_foreign(path: &str) -> bool {
    let name = file_name(path);
    !OWN_DROP_INS.contains(&name) && !name.contains("k3sup")
}

/// One of the user's own drop-ins, with which the running node has not started.
pub(crate) struct UntriedDropIn {
    pub(crate) path: String,
    /// A free path beside it, which no node reads.
    pub(crate) rejected_path: String,
    /// Its settings, unless it belongs to the unit or cannot be parsed.
    pub(crate) settings: Option<Json>,
    /// The settings of the main configuration file.
    pub(crate) base: Json,
}

pub(super) fn untried(
    run: &Run<'_>,
    layout: &Layout,
    reader: &mut Reader<'_>,
) -> Vec<UntriedDropIn> {
    let mut paths = of_configuration(run, layout, reader);
    paths.extend(reader.files_in(&format!("{}.d", layout.unit_file), &[".conf"]));
    paths.extend(reader.files_in(&format!("{}/agent/etc/containerd", layout.data_dir), &[".tmpl"]));
    paths.retain(|path| is_foreign(path));
    let paths = changed_since_start(&paths, &layout.service, reader).unwrap_or_default();
    let siblings = reader.files_in(&format!("{}.d", layout.config_file), &[""]);
    let mut read = |path: &str| parse(path, &reader.text(path)?);
    let describe = |path: String| UntriedDropIn {
        settings: read(&path).filter(|_| path.starts_with(&layout.config_file)),
        base: read(&layout.config_file).unwrap_or_default(),
        rejected_path: rejected_path(&path, &siblings),
        path,
    };
    paths.into_iter().map(describe).collect()
}

/// Returns the first of `PATH.rejected`, `PATH.rejected.2` and so on that is not `taken`.
fn rejected_path(path: &str, taken: &[String]) -> String {
    let (mut candidate, mut number) = (format!("{path}.rejected"), 1);
    while taken.contains(&candidate) {
        number += 1;
        candidate = format!("{path}.rejected.{number}");
    }
    candidate
}

/// Returns those of `paths` that were written after the start of the running `service`.
pub(super) fn changed_since_start(
    paths: &[String],
    service: &str,
    reader: &mut Reader<'_>,
) -> Option<Vec<String>> {
    const SCRIPT: &str = r#"start=$(($(date +%s) - $1)); shift
for file; do [ "$(stat -L -c %Y "$file")" -le $((start + 1)) ] || echo "$file"; done"#;
    paths.first()?;
    let pid = reader.service(service)?.pid?;
    let age = process_age_s(reader.get(process_read(pid))?)?.to_string();
    let arguments: Vec<&str> = [&age].into_iter().chain(paths).map(String::as_str).collect();
    let output = reader.script(SCRIPT, &arguments)?;
    Some(paths.iter().filter(|path| output.lines().any(|it| it == *path)).cloned().collect())
}

/// Returns the last of a unit's drop-ins, given with their text, if it makes systemd kill more than the main
/// process. The containers' shims are in the same control group (systemd.kill(5)).
pub(crate) fn killing_pods(mut files: Vec<(String, String)>) -> Option<String> {
    let mode = |line: &str| {
        let (_, value) = line.split_once('=').filter(|(key, _)| key.trim() == "KillMode")?;
        Some(value.trim().to_owned())
    };
    files.sort();
    let (path, mode) = files
        .into_iter()
        .rev()
        .find_map(|(path, text)| Some((path, text.lines().rev().find_map(mode)?)))?;
    (!["process", "none"].contains(&mode.as_str())).then_some(path)
}

/// Describes each setting that `up` has written, and to which a later file gives another value.
pub(super) fn overrides(run: &Run<'_>, layout: &Layout, reader: &mut Reader<'_>) -> Vec<String> {
    let paths = of_configuration(run, layout, reader);
    if !paths.iter().any(|path| is_foreign(path)) {
        return Vec::new();
    }
    let files: Vec<_> =
        paths.into_iter().filter_map(|path| Some((reader.text(&path)?, path))).collect();
    let written = reader.text(&layout.config_file);
    let written = written.and_then(|text| parse(&layout.config_file, &text));
    written.map_or_default(|settings| compare(&settings, &files))
}

/// Describes each setting that the run changes on `host`, and to which something on the host gives another value.
pub(crate) fn overridden_changes(
    run: &Run<'_>,
    host: &HostRun,
    layout: &Layout,
    reader: &mut Reader<'_>,
) -> Vec<String> {
    let Some(planned) = run.policy.planned_files.get(host.name()) else { return Vec::new() };
    let mut changes = serde_json::Map::new();
    for (path, text) in planned.iter().filter(|it| it.0.starts_with(&layout.config_file)) {
        let current = reader.text(path).and_then(|text| parse(path, &text)).unwrap_or_default();
        let Some(Json::Object(settings)) = parse(path, text) else { continue };
        changes.extend(settings.into_iter().filter(|(key, value)| current.get(key) != Some(value)));
    }
    let installed = host.facts().into_iter().flat_map(|facts| &facts.k3s);
    let flags = installed.flat_map(|it| it.flags.iter().map(|flag| (flag, &it.command.0)));
    // K3s adds the items of a list on its command line to those of its files.
    let mut found: Vec<String> = flags
        .filter(|(flag, _)| changes.contains_key(*flag) && !is_list(flag))
        .map(|(flag, path)| describe_override(path, flag))
        .collect();
    let paths = of_configuration(run, layout, reader);
    let files: Vec<_> =
        paths.into_iter().filter_map(|path| Some((reader.text(&path)?, path))).collect();
    found.extend(compare(&changes.into(), &files));
    found.extend(overridden_variables(host, layout, reader));
    found
}

/// Describes each environment variable that the run changes, and that a later `EnvironmentFile` of the unit sets.
/// `Environment` cannot replace it (systemd.exec(5)).
fn overridden_variables(host: &HostRun, layout: &Layout, reader: &mut Reader<'_>) -> Vec<String> {
    let mut units = reader.files_in(&format!("{}.d", layout.unit_file), &[".conf"]);
    units.retain(|path| is_foreign(path));
    let units: Vec<String> = units.iter().filter_map(|path| reader.text(path)).collect();
    let later = units.iter().filter_map(|unit| assigned(unit, "EnvironmentFile"));
    let wanted = settings_of(host).environment();
    let mut found = Vec::new();
    for path in later.map(|path| path.trim_prefix('-')) {
        let [own, other] = [&layout.env_file, path].map(|it| reader.text(it).unwrap_or_default());
        for (name, value) in &wanted {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if assigned(&own, name) != Some(&value)
                && assigned(&other, name).is_some_and(|it| it != value)
            {
                found.push(describe_override(path, name));
            }
        }
    }
    found
}

/// Returns the last value that the lines of `text` give to `name`.
fn assigned<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once('='));
    Some(pairs.rfind(|(key, _)| key.trim() == name)?.1.trim().trim_matches(['"', '\'']))
}

fn describe_override(path: &str, key: &str) -> String {
    format!("{path} overrides `{key}`, so the inventory's value has no effect")
}

/// `files` has the text and the path of each drop-in. A key that ends in `+` appends, so it replaces nothing.
fn compare(config: &Json, files: &[(String, String)]) -> Vec<String> {
    let files: Vec<_> =
        files.iter().filter_map(|(text, path)| Some((parse(path, text)?, path))).collect();
    let describe = |(key, wanted): (&String, &Json)| {
        let (actual, path) =
            files.iter().rev().find_map(|(it, path)| Some((it.get(key)?, path)))?;
        (is_foreign(path) && !wanted.is_null() && arguments(actual) != arguments(wanted))
            .then(|| describe_override(path, key))
    };
    let settings = config.as_object().into_iter().flatten();
    settings.filter(|(key, _)| !key.ends_with('+')).filter_map(describe).collect()
}

/// Returns the settings in a file, unless it is damaged, which is a finding of its own.
pub(crate) fn parse(path: &str, text: &str) -> Option<Json> {
    Some(yaml::parse(path, text).ok()?.root().to_json())
}

/// Returns a value as the node passes it on: `1`, `"1"` and `[1]` are the same.
pub(crate) fn arguments(value: &Json) -> Vec<String> {
    match value {
        Json::Array(items) => items.iter().flat_map(arguments).collect(),
        Json::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_earlier_rejected_file_is_kept() {
        let taken = ["a.yaml", "a.yaml.rejected", "a.yaml.rejected.2"].map(str::to_owned);
        assert_eq!(rejected_path("a.yaml", &taken[..1]), "a.yaml.rejected");
        assert_eq!(rejected_path("a.yaml", &taken), "a.yaml.rejected.3");
    }

    #[test]
    fn the_last_kill_mode_decides() {
        for (first, last, expected) in [
            ("KillMode = mixed", "# KillMode=process", Some("a.conf")),
            ("KillMode=mixed", "KillMode=process", None),
            ("TimeoutStopSec=5", "", None),
        ] {
            let files = [("b.conf", last), ("a.conf", first)]
                .map(|(path, text)| (path.into(), text.into()));
            assert_eq!(killing_pods(files.into()).as_deref(), expected, "{first} {last}");
        }
    }

    #[test]
    fn only_the_last_file_that_replaces_a_value_overrides_it() {
        let config = json!({ "kubelet-arg": ["v=2"] });
        for (first, (last, name), expected) in [
            ("kubelet-arg: [v=4]", ("debug: true", "b.yaml"), 1),
            ("kubelet-arg: [v=4]", ("kubelet-arg: v=2", "b.yaml"), 0),
            ("kubelet-arg+: [v=4]", ("[", "b.yaml"), 0),
            ("kubelet-arg: [v=4]", ("kubelet-arg: [v=2, x=1]", "zz-k3sup-rs.yaml"), 0),
        ] {
            let files = [(first, "a.yaml"), (last, name)];
            let files = files.map(|(text, path)| (text.to_owned(), path.to_owned()));
            assert_eq!(compare(&config, &files).len(), expected, "{files:?}");
        }
    }
}
