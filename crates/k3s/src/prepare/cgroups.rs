//! Refuses to give a cgroup v1 host a kubelet that does not start there.
//!
//! The kubelet's `failCgroupV1` exists since Kubernetes 1.31 and is on by default since 1.35
//! (KEP-5573).

use k3sup_rs_cluster::checks::requirements::accepts_cgroup_v1;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::{RunHost, RunState};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::{CommandSpec, Read, ReadResult};
use k3sup_rs_template::Var;

use super::ReleasePlanner;

/// The first release whose kubelet refuses cgroup v1 by default.
const FIRST_REFUSING: &str = "v1.35.0";

/// The timeout for searching a host's settings, in milliseconds.
const SEARCH_TIMEOUT_MS: u64 = 30_000;

impl ReleasePlanner<'_> {
    /// Checks every host that first gets K3s 1.35 or later now. `applies_settings` says whether the
    /// run also writes the inventory's settings. Otherwise only the settings on the host count.
    ///
    /// # Errors
    /// Returns an error, before anything is changed, if a kubelet would not start.
    pub(crate) async fn refuse_cgroup_v1(&mut self, applies_settings: bool) -> Result<(), Failure> {
        let search = |host| self.cgroup_v1_upgrade(host).map(settings_search).into_iter().collect();
        let searches: Vec<Vec<Read>> = self.run.hosts().into_iter().map(search).collect();
        if searches.iter().all(Vec::is_empty) {
            return Ok(());
        }
        self.run.read_hosts(searches).await;
        let is_refused = |host: &RunHost<'_>| {
            let Some(layout) = self.cgroup_v1_upgrade(*host) else { return false };
            let settings = installed_settings(self.run, host.name, layout);
            let is_accepted = settings.iter().any(|text| accepts_cgroup_v1(text))
                || (applies_settings && NodeSettings::of(host.inventory_vars).accepts_cgroup_v1());
            !is_accepted
        };
        let refused: Vec<&str> =
            self.run.hosts().into_iter().filter(is_refused).map(|host| host.name).collect();
        if refused.is_empty() {
            return Ok(());
        }
        let message = format!(
            "{}: the kubelet of K3s 1.35 and later does not start on cgroup v1",
            refused.join(", ")
        );
        let boot = Remedy::manual(
            "boot the host with `systemd.unified_cgroup_hierarchy=1` to use cgroup v2",
        );
        let stay = Remedy::manual("add `fail-cgroupv1=false` to `kubelet-arg` in `config`")
            .then(Remedy::up().which("applies it before any upgrade"))
            .then_again()
            .to("stay on cgroup v1");
        Err(Problem::new(message, boot.then_again()).or(stay).nothing_changed().into())
    }

    /// Returns the layout of `host` if it has a kubelet on cgroup v1 that is new, or crosses 1.35,
    /// in this run.
    fn cgroup_v1_upgrade<'h>(&self, host: RunHost<'h>) -> Option<&'h Layout> {
        host.facts?.cgroups.filter(|cgroups| cgroups.version == 1)?;
        host.k3s.filter(|node| node.has_kubelet)?;
        let Var::Plain(source) = self.run.prepared_var(host.name, "k3s_source")? else {
            return None;
        };
        let target = Version::parse(source.get("version")?.as_str()?)?;
        let current = self.current_k3s(host.name).and_then(|version| Version::parse(&version));
        let first_refusing = Version::parse(FIRST_REFUSING)?;
        let is_first = !host.is_read_only && current.is_none_or(|current| current < first_refusing);
        (is_first && target >= first_refusing).then_some(host.layout?)
    }
}

/// Returns the read that finds the setting in K3s's and the kubelet's configuration files.
fn settings_search(layout: &Layout) -> Read {
    let mut argv = ["grep", "-rhsiE", "fail-?cgroupv1"].map(str::to_owned).to_vec();
    argv.extend([
        layout.config_file.clone(),
        format!("{}.d", layout.config_file),
        format!("{}/agent/etc/kubelet.conf.d", layout.data_dir),
    ]);
    Read::Command(CommandSpec { argv, timeout_ms: SEARCH_TIMEOUT_MS, ..CommandSpec::default() })
}

/// Returns the result of [`settings_search`] and the kubelet arguments of the host's service.
fn installed_settings(run: &dyn RunState, host: &str, layout: &Layout) -> Vec<String> {
    let installations =
        run.host(host).and_then(|host| host.facts).into_iter().flat_map(|facts| &facts.k3s);
    let service_installations =
        installations.filter(|installed| installed.service == layout.service);
    let mut settings: Vec<String> = service_installations
        .filter_map(|installed| installed.settings.get("kubelet-arg"))
        .flatten()
        .cloned()
        .collect();
    if let Some(ReadResult::Output(output)) = run.observed(host, &settings_search(layout)) {
        settings.push(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    settings
}
