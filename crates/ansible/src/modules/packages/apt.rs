//! The `apt` module: manages packages on Debian and its derivatives.

use k3sup_rs_protocol::{Change, CommandSpec, DownloadTarget, HttpRequest, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::package::{PackageArgs, conclude, is_changed};
use super::{apt_lists, dpkg};
use crate::modules::coerce::CoercingDeserializer;
use crate::modules::host_commands::{change_command, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

/// Runs apt. The first argument is `1` if the package lists were just updated. Otherwise it updates
/// them and retries after a failure: a new host has no lists yet, and stale lists name packages
/// that the mirror has dropped.
const SCRIPT: &str = r#"
updated=$1; shift
"$@" && exit 0
code=$?
[ "$updated" = 1 ] && exit $code
apt-get --quiet update >/dev/null 2>&1 && exec "$@"
exit $code
"#;

/// Where a package that `deb` names by URL is kept until it is installed.
const DOWNLOAD_PATH: &str = "/var/cache/apt/k3sup-rs-download.deb";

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
            "fail_on_autoremove",
        ],
        &[],
        observe,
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
    upgrade: Option<Upgrade>,
    #[serde(default)]
    fail_on_autoremove: bool,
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

/// The kind of system upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Upgrade {
    #[serde(alias = "False", alias = "false")]
    No,
    #[serde(alias = "yes", alias = "True", alias = "true")]
    Safe,
    #[serde(alias = "full")]
    Dist,
}

impl Args {
    /// Returns the `apt-get` command line with the options common to all operations.
    fn base_argv(&self) -> Vec<String> {
        let mut words = vec!["apt-get".to_owned(), "--quiet".to_owned(), "--yes".to_owned()];
        let mut option = |text: String| words.extend(["-o".to_owned(), text]);
        let dpkg_options = self.dpkg_options.as_deref().unwrap_or(DPKG_OPTIONS).split(',');
        for dpkg_option in dpkg_options.map(str::trim).filter(|name| !name.is_empty()) {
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
            (self.fail_on_autoremove, "--no-remove"),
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

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let request = PackageArgs::<State>::deserialize(CoercingDeserializer(args.clone().into()));
    request.map_or_else(|_| Vec::new(), |request| reads(&named_packages(&request)).collect())
}

fn reads(names: &[&str]) -> impl Iterator<Item = Read> + use<> {
    let packages = (!names.is_empty()).then(|| [dpkg::query(names), dpkg::automatic_query()]);
    apt_lists::reads().chain(packages.into_iter().flatten())
}

/// Returns the packages of `request` without `*`, which stands for those that are installed.
fn named_packages(request: &PackageArgs<State>) -> Vec<&str> {
    request.names().into_iter().filter(|name| *name != "*").collect()
}

/// Builds the `apt-get` commands of a task.
struct AptPlan<'a> {
    input: &'a ModuleInput,
    host_state: &'a HostState,
    args: &'a Args,
    lists_updated: bool,
    plan: ModulePlan,
}

impl AptPlan<'_> {
    fn run(&mut self, subcommand: &[&str], names: &[&str], reason: impl Into<String>) {
        let base = self.args.base_argv();
        let base: Vec<&str> = base.iter().map(String::as_str).collect();
        let script = ["/bin/sh", "-c", SCRIPT, "apt", if self.lists_updated { "1" } else { "0" }];
        let command = change_command(&[&script[..], &base, subcommand, names].concat());
        let frontend = ("DEBIAN_FRONTEND".to_owned(), "noninteractive".to_owned());
        let env = [&command.env[..], &[frontend], &self.input.environment].concat();
        self.plan.change(Change::Run(CommandSpec { env, ..command }), reason);
    }

    /// Like [`Self::run`], where only apt knows whether anything would change. Check mode asks it.
    fn run_if_needed(
        &mut self,
        subcommand: &[&str],
        names: &[&str],
        reason: impl Into<String>,
    ) -> Result<(), PlanError> {
        if self.input.check {
            let base = self.args.base_argv();
            let base: Vec<&str> = base.iter().map(String::as_str).collect();
            let argv = [&base[..], &["--simulate"], subcommand, names].concat();
            // On a slow host it takes longer than the timeout of a query.
            let read = Read::Command(CommandSpec { strict: false, ..change_command(&argv) });
            let output = self.host_state.output(&read)?;
            // A failure counts as a change: an earlier task may add the repository.
            if output.status == 0 && is_changed(&text(&output.stdout)) == Some(false) {
                return Ok(());
            }
        }
        self.run(subcommand, names, reason);
        Ok(())
    }

    fn install_file(&mut self, deb: &str) -> Result<(), PlanError> {
        if deb.contains("://") {
            let path = DOWNLOAD_PATH.to_owned();
            let request = HttpRequest {
                url: deb.to_owned(),
                method: "GET".to_owned(),
                follow: "all".to_owned(),
                use_proxy: true,
                env: self.input.environment.clone(),
                save: Some(DownloadTarget {
                    path: path.clone(),
                    statuses: vec![200],
                    ..DownloadTarget::default()
                }),
                ..HttpRequest::default()
            };
            // An earlier download must not be installed if this one fails.
            self.plan
                .changes
                .extend([Change::Remove { path: path.clone() }, Change::Http(Box::new(request))]);
            self.run(&["install"], &[DOWNLOAD_PATH], format!("{deb} may not be installed"));
            self.plan.changes.push(Change::Remove { path });
            return Ok(());
        }
        let path = self.host_state.expand_path(self.input, deb)?;
        if !dpkg::is_deb_installed(self.host_state, &path)? {
            self.run(&["install"], &[&path], format!("{deb} is not installed"));
        }
        Ok(())
    }

    fn set_state(&mut self, names: &[&str], state: State) -> Result<(), PlanError> {
        if let Some(name) = names.iter().find(|name| name.contains(">=")) {
            return Err(PlanError::failed(format!(
                "`{name}`: a minimum version is not supported; name a version with `=`, or use `state: latest`"
            )));
        }
        let entries = dpkg::installed(self.host_state, names)?;
        let has = |name: &str, status| entries.iter().any(|entry| entry.matches(name, status));
        let mut names = names.to_vec();
        match state {
            State::Present if !self.args.only_upgrade => {
                // Only apt knows whether a pattern matches further packages.
                let is_pattern =
                    |name: &str| name.split('=').next().is_some_and(|name| name.contains('*'));
                names.retain(|name| !has(name, "installed") || is_pattern(name));
                if !names.is_empty() {
                    let reason = format!("{} is not installed", names.join(", "));
                    self.run_if_needed(&["install"], &names, reason)?;
                }
            }
            State::Present | State::Latest => {
                self.run_if_needed(
                    &["install"],
                    &names,
                    "a newer version of the packages may be available",
                )?;
            }
            State::BuildDep => {
                self.run_if_needed(&["build-dep"], &names, "build dependencies may be missing")?;
            }
            State::Fixed => {
                self.run_if_needed(
                    &["--fix-broken", "install"],
                    &names,
                    "dependencies may be broken",
                )?;
            }
            State::Absent => {
                names.retain(|name| {
                    has(name, "installed") || (self.args.purge && has(name, "config-files"))
                });
                if !names.is_empty() {
                    self.run(&["remove"], &names, format!("{} is installed", names.join(", ")));
                }
            }
        }
        Ok(())
    }
}

pub(crate) fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let request: PackageArgs<State> = input.decode()?;
    let state = request.state.unwrap_or(State::Present);
    let names = named_packages(&request);
    if args.deb.is_some() && state != State::Present {
        return Err(PlanError::failed("deb only supports state=present"));
    }
    host_state.require_reads(reads(&names))?;
    let now = host_state.facts()?.clock_unix_ms / 1000;
    let updated_at = apt_lists::updated_at(host_state)?;
    let update = match args.cache_valid_time {
        0 => request.update_cache,
        seconds => updated_at + seconds <= now,
    };
    let mut apt = AptPlan {
        input,
        host_state,
        args: &args,
        lists_updated: update,
        plan: ModulePlan::default(),
    };
    let upgrades_all = state == State::Latest && request.names().contains(&"*");
    let upgrade = args
        .upgrade
        .filter(|upgrade| *upgrade != Upgrade::No)
        .or(upgrades_all.then_some(Upgrade::Safe));
    match upgrade {
        Some(Upgrade::Dist) => {
            apt.run_if_needed(&["dist-upgrade"], &[], "packages may be outdated")?;
        }
        Some(_) => {
            apt.run_if_needed(&["upgrade", "--with-new-pkgs"], &[], "packages may be outdated")?;
        }
        None => {}
    }
    if let Some(deb) = &args.deb {
        apt.install_file(deb)?;
    }
    if !names.is_empty() {
        apt.set_state(&names, state)?;
    } else if state == State::Fixed {
        apt.run_if_needed(&["--fix-broken", "install"], &[], "dependencies may be broken")?;
    } else if args.autoremove {
        apt.run_if_needed(&["autoremove"], &[], "some packages may no longer be needed")?;
    }
    if args.clean || args.autoclean {
        let subcommand = if args.clean { "clean" } else { "autoclean" };
        apt.run(&[subcommand], &[], "the cache may contain downloaded packages");
    }
    let mut plan = apt.plan;
    // Updating the lists counts as a change only if the task asks for nothing else.
    let is_incidental =
        plan.changes.is_empty() && (!names.is_empty() || args.deb.is_some() || upgrade.is_some());
    if matches!(state, State::Present | State::Latest) && !names.is_empty() && !input.check {
        // Otherwise `autoremove` could remove a package that the task asks for. As in Ansible,
        // that is not a change.
        let automatic = dpkg::automatic(host_state, &names)?;
        if !automatic.is_empty() {
            plan.changes.insert(0, run(&[&["apt-mark", "manual"], &automatic[..]].concat()));
            plan.changed = is_incidental.then_some(false);
        }
    }
    if update && !(is_incidental && input.check) {
        plan.changes.insert(0, apt_lists::update(input, &[])?);
        plan.reasons.insert(0, "the package lists may be outdated".to_owned());
        plan.changed = is_incidental.then_some(false);
    }
    plan.set_result("cache_updated", update);
    plan.set_result("cache_update_time", if update { now } else { updated_at });
    Ok(plan)
}
