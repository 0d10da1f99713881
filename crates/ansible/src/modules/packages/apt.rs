//! The `apt` module: manages packages on Debian and its derivatives.

use k3sup_rs_cluster::protocol::{Change, CommandSpec};
use serde::Deserialize;

use super::package::{PackageArgs, conclude};
use crate::modules::host_commands::{change_command, query_command, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads, path_read,
};

/// Runs apt, updating the package lists first if the first argument is `1`. Otherwise it updates
/// them and retries only after a failure: a new host has no lists yet, and stale lists name
/// packages that the mirror has dropped.
const SCRIPT: &str = r#"
update=$1; shift
if [ "$update" = 1 ]; then apt-get --quiet update || exit 1; fi
"$@" && exit 0
code=$?
[ "$update" = 1 ] && exit $code
apt-get --quiet update >/dev/null 2>&1 && exec "$@"
exit $code
"#;

/// The default dpkg options for locally modified configuration files.
const DPKG_OPTIONS: &str = "force-confdef,force-confold";

pub(crate) static APT: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "apt",
        &[
            "name",
            "pkg",
            "package",
            "state",
            "update_cache",
            "update-cache",
            "cache_valid_time",
            "purge",
            "deb",
            "default_release",
            "default-release",
            "install_recommends",
            "install-recommends",
            "force",
            "upgrade",
            "dpkg_options",
            "autoremove",
            "autoclean",
            "clean",
            "only_upgrade",
            "force_apt_get",
            "allow_unauthenticated",
            "allow-unauthenticated",
            "allow_downgrade",
            "allow-downgrade",
            "allow_downgrades",
            "allow-downgrades",
            "allow_change_held_packages",
            "lock_timeout",
            "update_cache_retries",
            "update_cache_retry_max_delay",
            "auto_install_module_deps",
            "use",
        ],
        &[],
        no_reads,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    cache_valid_time: u64,
    #[serde(default)]
    purge: bool,
    deb: Option<String>,
    #[serde(alias = "default-release")]
    default_release: Option<String>,
    #[serde(alias = "install-recommends")]
    install_recommends: Option<bool>,
    #[serde(default)]
    force: bool,
    upgrade: Option<String>,
    dpkg_options: Option<String>,
    #[serde(default)]
    autoremove: bool,
    #[serde(default)]
    autoclean: bool,
    #[serde(default)]
    clean: bool,
    #[serde(default)]
    only_upgrade: bool,
    #[serde(alias = "allow-unauthenticated", default)]
    allow_unauthenticated: bool,
    #[serde(
        alias = "allow_downgrades",
        alias = "allow-downgrade",
        alias = "allow-downgrades",
        default
    )]
    allow_downgrade: bool,
    #[serde(default)]
    allow_change_held_packages: bool,
    lock_timeout: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    #[serde(alias = "installed")]
    Present,
    #[serde(alias = "removed")]
    Absent,
    Latest,
    BuildDep,
    Fixed,
}

impl Args {
    /// Returns the `apt-get` command line with the options common to all operations.
    fn base_argv(&self) -> Vec<String> {
        let mut words = vec!["apt-get".to_owned(), "--quiet".to_owned(), "--yes".to_owned()];
        let mut option = |text: String| words.extend(["-o".to_owned(), text]);
        for dpkg_option in self.dpkg_options.as_deref().unwrap_or(DPKG_OPTIONS).split(',') {
            option(format!("Dpkg::Options::=--{dpkg_option}"));
        }
        option(format!("DPkg::Lock::Timeout={}", self.lock_timeout.unwrap_or(60)));
        let flags = [
            (self.install_recommends == Some(true), "--install-recommends"),
            (self.install_recommends == Some(false), "--no-install-recommends"),
            (self.force || self.allow_unauthenticated, "--allow-unauthenticated"),
            (self.force || self.allow_downgrade, "--allow-downgrades"),
            (self.force || self.allow_change_held_packages, "--allow-change-held-packages"),
            (self.only_upgrade, "--only-upgrade"),
            (self.autoremove, "--auto-remove"),
            (self.purge, "--purge"),
        ];
        words.extend(
            flags.iter().filter(|(enabled, _)| *enabled).map(|(_, flag)| (*flag).to_owned()),
        );
        if let Some(release) = &self.default_release {
            words.extend(["--target-release".to_owned(), release.clone()]);
        }
        words
    }
}

pub(crate) fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let request: PackageArgs<State> = input.decode()?;
    let state = request.state.unwrap_or(State::Present);
    let update = request.update_cache && !is_cache_fresh(host_state, args.cache_valid_time)?;
    let mut plan = ModulePlan::default();
    let mut lists_updated = false;
    let mut run = |plan: &mut ModulePlan, subcommand: &[&str], names: &[String], reason: String| {
        let mut argv = args.base_argv();
        argv.extend(subcommand.iter().map(ToString::to_string));
        argv.extend(names.iter().cloned());
        // Update the package lists only once.
        let update_flag = if update && !lists_updated { "1" } else { "0" };
        lists_updated = true;
        plan.change(apt_change(input, update_flag, &argv), reason);
    };
    if let Some(upgrade) =
        args.upgrade.as_deref().filter(|upgrade| !matches!(*upgrade, "no" | "False"))
    {
        let subcommand: &[&str] = match upgrade {
            "dist" | "full" => &["dist-upgrade"],
            _ => &["upgrade", "--with-new-pkgs"],
        };
        run(&mut plan, subcommand, &[], "packages may be outdated".to_owned());
    }
    if let Some(deb) = &args.deb {
        let names = [deb.clone()];
        if !is_deb_installed(host_state, deb)? {
            run(&mut plan, &["install"], &names, format!("{deb} is not installed"));
        }
    }
    let names: Vec<String> = request.names().into_iter().map(str::to_owned).collect();
    let has_no_names = names.is_empty();
    if !has_no_names {
        let installed = installed(host_state, &names)?;
        let is_installed =
            |name: &String| installed.iter().any(|package| package.matches(name, "installed"));
        match state {
            State::Present => {
                let missing: Vec<String> =
                    names.into_iter().filter(|name| !is_installed(name)).collect();
                if !missing.is_empty() {
                    let reason = format!("{} is not installed", missing.join(", "));
                    run(&mut plan, &["install"], &missing, reason);
                }
            }
            State::Latest => {
                run(
                    &mut plan,
                    &["install"],
                    &names,
                    "a newer version of the packages may be available".to_owned(),
                );
            }
            State::BuildDep => {
                run(
                    &mut plan,
                    &["build-dep"],
                    &names,
                    "build dependencies may be missing".to_owned(),
                );
            }
            State::Fixed => {
                run(
                    &mut plan,
                    &["--fix-broken", "install"],
                    &names,
                    "dependencies may be broken".to_owned(),
                );
            }
            State::Absent => {
                let has_leftover_config = |name: &String| {
                    args.purge
                        && installed.iter().any(|package| package.matches(name, "config-files"))
                };
                let to_remove: Vec<String> = names
                    .into_iter()
                    .filter(|name| is_installed(name) || has_leftover_config(name))
                    .collect();
                if !to_remove.is_empty() {
                    let reason = format!("{} is installed", to_remove.join(", "));
                    run(&mut plan, &["remove"], &to_remove, reason);
                }
            }
        }
    } else if args.autoremove {
        run(&mut plan, &["autoremove"], &[], "some packages may no longer be needed".to_owned());
    }
    if args.clean || args.autoclean {
        let subcommand = if args.clean { "clean" } else { "autoclean" };
        run(&mut plan, &[subcommand], &[], "the cache may contain downloaded packages".to_owned());
    }
    if update && has_no_names && plan.changes.is_empty() {
        let argv = ["apt-get", "--quiet", "update"].map(str::to_owned);
        plan.change(apt_change(input, "0", &argv), "the package lists may be outdated");
    }
    plan.set_result("cache_updated", update && !plan.changes.is_empty());
    Ok(plan)
}

fn apt_change(input: &ModuleInput, update: &str, words: &[String]) -> Change {
    let mut argv = vec!["/bin/sh", "-c", SCRIPT, "apt", update];
    argv.extend(words.iter().map(String::as_str));
    let command = change_command(&argv);
    let defaults =
        [("DEBIAN_FRONTEND", "noninteractive")].map(|(name, value)| (name.into(), value.into()));
    let env = command
        .env
        .iter()
        .cloned()
        .chain(defaults)
        .chain(input.environment.iter().cloned())
        .collect();
    Change::Run(CommandSpec { env, ..command })
}

/// Returns whether the package lists were updated less than `seconds` ago.
fn is_cache_fresh(host_state: &HostState, seconds: u64) -> Result<bool, PlanError> {
    if seconds == 0 {
        return Ok(false);
    }
    let now = host_state.facts()?.clock_unix_ms / 1000;
    let paths = ["/var/lib/apt/periodic/update-success-stamp", "/var/lib/apt/lists"];
    host_state.require_reads(paths.iter().map(|path| path_read(path, false)))?;
    for path in paths {
        if let Some(facts) = host_state.path(path, false)? {
            let updated_at =
                u64::try_from(facts.inode.modified_ns / 1_000_000_000).unwrap_or_default();
            return Ok(updated_at + seconds > now);
        }
    }
    Ok(false)
}

/// A package's entry in the dpkg database.
struct DpkgPackage {
    status: String,
    name: String,
    architecture: String,
    version: String,
}

impl DpkgPackage {
    /// Returns whether the package has `status` and matches `wanted`, a name with an optional
    /// architecture and version.
    fn matches(&self, wanted: &str, status: &str) -> bool {
        let (name, version) = wanted.split_once('=').map_or((wanted, "*"), |pair| pair);
        let (name, architecture) = name.split_once(':').map_or((name, None), |(a, b)| (a, Some(b)));
        self.status == status
            && wildcard_matches(name, &self.name)
            && architecture.is_none_or(|wanted| wanted == self.architecture)
            && wildcard_matches(version, &self.version)
    }
}

/// Returns whether `text` matches `pattern`, in which `*` matches any string.
fn wildcard_matches(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == text };
    let Some(rest) = text.strip_prefix(head) else { return false };
    if tail.is_empty() {
        return true;
    }
    rest.char_indices()
        .any(|(index, _)| rest.get(index..).is_some_and(|rest| wildcard_matches(tail, rest)))
}

fn installed(host_state: &HostState, names: &[String]) -> Result<Vec<DpkgPackage>, PlanError> {
    let format = "--showformat=${db:Status-Status}\\t${Package}\\t${Architecture}\\t${Version}\\n";
    let unversioned = names.iter().map(|name| name.split('=').next().unwrap_or_default());
    let argv: Vec<&str> =
        ["dpkg-query", "--show", format, "--"].into_iter().chain(unversioned).collect();
    // A non-zero exit status only means that a package is unknown.
    let output = text(&host_state.output(&query_command(&argv))?.stdout);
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
fn is_deb_installed(host_state: &HostState, path: &str) -> Result<bool, PlanError> {
    let format = "--showformat=${Package}=${Version}";
    let Some(name) = host_state.command_stdout(&["dpkg-deb", "--show", format, path])? else {
        return Ok(false);
    };
    Ok(installed(host_state, std::slice::from_ref(&name))?
        .iter()
        .any(|package| package.matches(&name, "installed")))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{Change, Output, Read, ReadResult};
    use serde_json::{Value as Json, json};

    use crate::modules::tests::{input, plan_with};

    fn command(args: Json) -> Option<String> {
        let output = "installed\tcurl\tamd64\t7.88.1-10\nconfig-files\tvim\tamd64\t9\n";
        let plan = plan_with("apt", &input(args), |read| match read {
            Read::Command(_) => ReadResult::Output(Output {
                stdout: output.as_bytes().to_vec().into(),
                ..Output::default()
            }),
            other => panic!("{other:?}"),
        });
        let plan = plan.unwrap();
        let Some(Change::Run(spec)) = plan.changes.first() else { return None };
        let words: Vec<&str> = spec.argv.iter().map(String::as_str).collect();
        let plain = words.iter().skip(4).filter(|word| !word.contains("::") && **word != "-o");
        Some(plain.copied().collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn only_missing_packages_are_installed() {
        let apt = |rest: &str| Some(format!("0 apt-get --quiet --yes {rest}"));
        for (args, wanted) in [
            (json!({"name": "curl"}), None),
            (json!({"name": ["curl", "vim"]}), apt("install vim")),
            (json!({"name": "curl=7.88*"}), None),
            (json!({"name": "curl=8.0"}), apt("install curl=8.0")),
            (json!({"name": "curl", "state": "absent"}), apt("remove curl")),
            (json!({"name": "vim", "state": "absent"}), None),
            (json!({"name": "vim", "state": "absent", "purge": true}), apt("--purge remove vim")),
            (json!({"name": "curl", "state": "latest"}), apt("install curl")),
            (json!({"upgrade": "dist"}), apt("dist-upgrade")),
            (json!({"update_cache": true}), Some("0 apt-get --quiet update".to_owned())),
        ] {
            assert_eq!(command(args.clone()), wanted, "{args}");
        }
    }
}
