//! The variable `charts`, for a cluster whose servers run Helm themselves.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use k3sup_rs_core::vault::is_encrypted;
use k3sup_rs_kube::manifests::{encode_chart_file, release_digest};
use k3sup_rs_protocol::{ApiBody, HelmRelease, HelmReleaseSet};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_template::{Engine, Vars};
use serde_json::Value as Json;

use super::charts::Chart;
use super::variables::{omissions, value};
use super::{helmignore, sources};

/// The limit for the files of a chart. Helm stores them compressed, in a Secret of at most 1 MiB.
const CHART_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Files that differ between control nodes, and that no chart needs.
const IGNORED_FILES: [&str; 2] = [".git", ".DS_Store"];

/// Returns the releases of all `servers`, each as the first that lists it has it.
pub(super) fn read_releases(
    context: &RunContext<'_>,
    servers: &[&Vars],
) -> Result<HelmReleaseSet, String> {
    let (engine, mut set) = (&context.engine, HelmReleaseSet::default());
    for vars in servers {
        let (mut charts, is_secret) = Chart::list(engine, vars)?;
        charts.sort_by_key(|chart| chart.bootstrap != Some(true));
        for chart in &charts {
            let id = (chart.name.as_str(), chart.namespace());
            let invalid = |reason: String| format!("`charts`: {}: {reason}", chart.name);
            if charts.iter().filter(|it| (it.name.as_str(), it.namespace()) == id).count() > 1 {
                return Err(invalid("the release is listed twice".to_owned()));
            }
            if set.releases.iter().any(|it| (it.name.as_str(), it.namespace.as_str()) == id) {
                continue;
            }
            if chart.failure_policy.as_ref().is_some_and(|policy| policy != "retry") {
                let effect = "`failure_policy` needs K3s; here, each `up` retries a failed release";
                context.warn(invalid(effect.to_owned()));
            }
            validate(chart).map_err(|reason| invalid(reason.to_owned()))?;
            set.releases.push(release(engine, vars, chart, is_secret).map_err(invalid)?);
        }
    }
    set.empty_sources = omissions(engine, servers, "charts");
    if let Some(vars) = servers.first().filter(|_| !set.releases.is_empty())
        && let Json::Object(variables) = value(engine, vars, "service_environment")?
    {
        for (name, value) in variables {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            set.environment.insert(name, ApiBody(text));
        }
    }
    Ok(set)
}

pub(super) fn is_local(chart: &Chart) -> bool {
    chart.repo.is_none() && !sources::is_url(&chart.location)
}

fn validate(chart: &Chart) -> Result<(), &'static str> {
    let is_label = |text: &str| {
        (1..=63).contains(&text.len())
            && text.trim_matches('-') == text
            && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    if chart.name.len() > 53 || !chart.name.split('.').all(is_label) {
        Err("`name` must have at most 53 lower-case letters, digits and inner hyphens or dots")
    } else if !is_label(chart.namespace()) {
        Err("`namespace` must have at most 63 lower-case letters, digits and inner hyphens")
    } else if chart.repo.iter().chain([&chart.location]).any(|url| sources::has_login(url)) {
        Err("a login in a URL would show in the server's process list: download the chart with \
             `helm pull`, and set `chart` to its path")
    } else if chart.adopt == Some(true) && chart.install_once == Some(true) {
        Err(
            "`install_once` leaves an existing release alone, and `adopt` takes it over: remove one",
        )
    } else if chart.version.is_some() && is_local(chart) {
        Err("`version` needs `repo`, or an oci:// URL in `chart`")
    } else {
        Ok(())
    }
}

fn release(
    engine: &Engine,
    vars: &Vars,
    chart: &Chart,
    is_secret: bool,
) -> Result<HelmRelease, String> {
    let mut values = Json::Object(chart.values.clone().unwrap_or_default());
    values.sort_all_objects();
    let mut release = HelmRelease::default();
    release.name.clone_from(&chart.name);
    chart.namespace().clone_into(&mut release.namespace);
    release.chart.clone_from(&chart.location);
    release.repo.clone_from(&chart.repo);
    release.version.clone_from(&chart.version);
    release.values = ApiBody(values.to_string());
    release.is_secret = is_secret;
    release.adopt = chart.adopt.unwrap_or_default();
    release.install_once = chart.install_once.unwrap_or_default();
    if is_local(chart) {
        let path = sources::find(engine, vars, "chart", &chart.location)
            .map_err(|reason| format!("{reason}; a chart in a repository needs `repo`"))?;
        if path.is_dir() && !path.join("Chart.yaml").is_file() {
            return Err(format!("{} has no Chart.yaml", path.display()));
        }
        // The path differs between control nodes, and must not count as a change.
        "./chart".clone_into(&mut release.chart);
        if add_files(&mut release.files, &path, "chart", "", &mut 0).is_ok() {
            release.former_digest = Some(release_digest(&release));
        }
        release.files.clear();
        let rules = std::fs::read_to_string(path.join(helmignore::FILE_NAME)).unwrap_or_default();
        let rules = format!("{rules}\n{}", helmignore::DEFAULT_RULE);
        add_files(&mut release.files, &path, "chart", &rules, &mut 0)?;
    }
    Ok(release)
}

/// Adds the file or directory at `path` under `name`, and its size to `total`, unless the `rules`
/// of `.helmignore` exclude it.
fn add_files(
    files: &mut BTreeMap<String, ApiBody>,
    path: &Path,
    name: &str,
    rules: &str,
    total: &mut u64,
) -> Result<(), String> {
    if name
        .split_once('/')
        .is_some_and(|(_, inner)| helmignore::is_ignored(rules, inner, path.is_dir()))
    {
        return Ok(());
    }
    let unreadable = |error: io::Error| format!("cannot read {}: {error}", path.display());
    let metadata = path.metadata().map_err(unreadable)?;
    *total += metadata.len();
    if *total > CHART_BYTES_MAX {
        return Err(format!("the chart has more than {CHART_BYTES_MAX} bytes: use `helm package`"));
    }
    if metadata.is_file() {
        let content = std::fs::read(path).map_err(unreadable)?;
        if is_encrypted(&content) {
            return Err(format!("Helm cannot decrypt {}: put secrets in `values`", path.display()));
        }
        files.insert(name.to_owned(), encode_chart_file(&content));
        return Ok(());
    }
    for entry in std::fs::read_dir(path).map_err(unreadable)? {
        let child = entry.map_err(unreadable)?.file_name();
        if !IGNORED_FILES.iter().any(|ignored| child == *ignored) {
            add_files(
                files,
                &path.join(&child),
                &format!("{name}/{}", child.display()),
                rules,
                total,
            )?;
        }
    }
    Ok(())
}
