//! Reads the inventory's files, manifests and charts as `up` does, but goes on after an error.

use std::io::{ErrorKind, Seek as _, Write as _};
use std::path::Path;
use std::process::{Command, Output};

use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Vars, detection};
use serde_json::json;

use super::charts::Chart;
use super::manifests::read_manifests;
use super::{files, kernel, nodes, releases, sources, volumes};
use crate::Run;
use crate::observe::ClusterRun as _;
use crate::preview::validation::Validation;

pub(crate) async fn validate(run: &mut Run<'_>, found: &mut Validation) {
    found.errors.extend(kernel::prepare(run).err().map(|failure| failure.message));
    let (engine, mut hosts) = (&run.context.engine, run.hosts_with_vars());
    hosts.retain(|(host, _)| matches!(host.role, Some(Role::Server | Role::Agent)));
    let mut sources = files::SourceCache::default();
    for (host, vars) in &hosts {
        found.errors.extend(files::read(&run.context, vars, "", &mut sources).err());
        found.errors.extend(nodes::metadata(engine, vars, host.name).err());
        found.errors.extend(volumes::settings(engine, vars).err().map(|failure| failure.message));
    }
    if !run.cluster.has_kubernetes() {
        return;
    }
    let servers = hosts.iter().filter(|(host, _)| host.role == Some(Role::Server));
    let servers: Vec<&Vars> = servers.map(|(_, vars)| vars).collect();
    let mut note = |reason| {
        found.errors.push(reason);
        Ok(())
    };
    match read_manifests(run, &servers, &mut note).await {
        Ok(set) => {
            let is_own =
                |origin: &str| run.cluster.own_manifests.iter().any(|it| origin.contains(it));
            found.objects = set.manifests.iter().filter(|it| !is_own(&it.origin)).count();
        }
        Err(reason) => found.errors.push(reason),
    }
    if let Some(vars) = servers.iter().find(|vars| vars.get("charts").is_some()) {
        let vars = &detection::with_other_braces_kept(engine, vars);
        // `read_manifests` has reported a list that cannot be read.
        let (charts, is_secret) = Chart::list(engine, vars).unwrap_or_default();
        for chart in &charts {
            render(run, vars, chart, is_secret, found);
        }
    }
}

/// Renders a local chart with the control node's Helm.
fn render(run: &Run<'_>, vars: &Vars, chart: &Chart, is_secret: bool, found: &mut Validation) {
    let name = &chart.name;
    if !releases::is_local(chart) || run.provisioner().installs_charts() {
        return found.unchecked.push(format!("the chart of {name}, which is in a repository"));
    }
    let Ok(path) = sources::find(&run.context.engine, vars, "chart", &chart.location) else {
        return;
    };
    let version = k3sup_rs_inventory::NodeSettings::of(vars).kubernetes_version();
    match helm_template(chart, &path, version) {
        Ok(output) if output.status.success() => found.charts += 1,
        Ok(output) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            let reason = errors.lines().take_while(|line| !line.starts_with("Use --debug"));
            let reason = reason.map(str::trim).collect::<Vec<_>>().join(" ");
            // Helm may quote a value in any form, but never before it has named the place.
            let reason = if is_secret {
                reason.split(['"', '\'']).next().unwrap_or_default()
            } else {
                &reason
            };
            found
                .errors
                .push(format!("`charts`: {name}: {}", reason.trim_prefix("Error: ").trim()));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            found.unchecked.push(format!(
                "the templates of the chart of {name}, because `helm` is not in PATH"
            ));
        }
        Err(error) => found.errors.push(format!("`charts`: {name}: cannot run helm: {error}")),
    }
}

fn helm_template(chart: &Chart, path: &Path, version: Option<String>) -> std::io::Result<Output> {
    let mut values = tempfile::tempfile()?;
    write!(values, "{}", json!(chart.values.clone().unwrap_or_default()))?;
    values.rewind()?;
    let mut helm = Command::new("helm");
    helm.args(["template", "--values=-", &format!("--namespace={}", chart.namespace())]);
    helm.args(version.map(|version| format!("--kube-version={version}")));
    helm.args(["--", &chart.name]).arg(Path::new(".").join(path)).stdin(values).output()
}
