//! Queries the dpkg database.

use k3sup_rs_protocol::Read;
use wildmatch::WildMatch;

use crate::modules::host_commands::{query_command, text};
use crate::modules::types::{HostState, PlanError};

/// A package's entry in the dpkg database.
pub(super) struct DpkgPackage {
    status: String,
    name: String,
    architecture: String,
    version: String,
}

impl DpkgPackage {
    /// Returns whether the package has `status` and matches `wanted`, a name with an optional
    /// architecture and version.
    pub(super) fn matches(&self, wanted: &str, status: &str) -> bool {
        let (name, version) = wanted.split_once('=').unwrap_or((wanted, "*"));
        let (name, architecture) = name.split_once(':').map_or((name, None), |(a, b)| (a, Some(b)));
        self.status == status
            && WildMatch::new(name).matches(&self.name)
            && architecture.is_none_or(|wanted| wanted == self.architecture)
            && WildMatch::new(version).matches(&self.version)
    }
}

/// Returns the read that lists the entries for `names`.
pub(super) fn query(names: &[&str]) -> Read {
    let format = "--showformat=${db:Status-Status}\\t${Package}\\t${Architecture}\\t${Version}\\n";
    let unversioned = names.iter().map(|name| name.split('=').next().unwrap_or_default());
    let argv: Vec<&str> =
        ["dpkg-query", "--show", format, "--"].into_iter().chain(unversioned).collect();
    query_command(&argv)
}

/// Returns the entries for `names`.
pub(super) fn installed(
    host_state: &HostState,
    names: &[&str],
) -> Result<Vec<DpkgPackage>, PlanError> {
    // A non-zero exit status only means that a package is unknown.
    let output = text(&host_state.output(&query(names))?.stdout);
    let packages = output.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split('\t').collect();
        let [status, name, architecture, version] = fields.as_slice() else { return None };
        let [status, name, architecture, version] =
            [status, name, architecture, version].map(|field| (*field).to_owned());
        Some(DpkgPackage { status, name, architecture, version })
    });
    Ok(packages.collect())
}

/// Returns whether the package file at `path` is installed in the same version.
pub(super) fn is_deb_installed(host_state: &HostState, path: &str) -> Result<bool, PlanError> {
    let format = "--showformat=${Package}=${Version}";
    let Some(name) = host_state.command_stdout(&["dpkg-deb", "--show", format, path])? else {
        return Ok(false);
    };
    Ok(installed(host_state, &[&name])?.iter().any(|package| package.matches(&name, "installed")))
}

/// Returns the read that lists the packages which apt installed only as dependencies.
pub(super) fn automatic_query() -> Read {
    // `apt-mark showauto` would load all package lists.
    let script = "/^Package: /h; /^Auto-Installed: 1/{g;s/^Package: //p;}";
    query_command(&["sed", "-n", script, "/var/lib/apt/extended_states"])
}

/// Returns the installed packages among `names` that are only dependencies, without versions.
pub(super) fn automatic<'a>(
    host_state: &HostState,
    names: &[&'a str],
) -> Result<Vec<&'a str>, PlanError> {
    let listed = text(&host_state.output(&automatic_query())?.stdout);
    let mut packages = installed(host_state, names)?;
    packages.retain(|package| listed.lines().any(|name| name == package.name));
    let is_automatic = |name: &&str| packages.iter().any(|it| it.matches(name, "installed"));
    let names = names.iter().copied().filter_map(|name| name.split('=').next());
    Ok(names.filter(|name| !name.contains('*')).filter(is_automatic).collect())
}
