//! The `dnf` and `yum` modules: manage packages on RHEL, Fedora and their derivatives.

use k3sup_rs_cluster::protocol::{Change, CommandSpec};
use serde::Deserialize;

use super::package::{PackageArgs, State, conclude};
use crate::modules::host_commands::{change_command, query_command, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// Runs `dnf`, or `yum` if `dnf` is not installed.
const SCRIPT: &str = r#"exec "$(command -v dnf || command -v yum || echo dnf)" "$@""#;

const KEYS: &[&str] = &[
    "name",
    "pkg",
    "state",
    "update_cache",
    "expire-cache",
    "enablerepo",
    "disablerepo",
    "exclude",
    "conf_file",
    "disable_gpg_check",
    "autoremove",
    "install_weak_deps",
    "allowerasing",
    "nobest",
    "best",
    "skip_broken",
    "security",
    "bugfix",
    "releasever",
    "installroot",
    "disable_excludes",
    "download_only",
    "cacheonly",
    "validate_certs",
    "sslverify",
    "lock_timeout",
    "allow_downgrade",
    "update_only",
    "use_backend",
    "use",
];

pub(crate) static DNF: ModuleSpec =
    ModuleSpec { conclude, ..module_spec("dnf", KEYS, &[], no_reads, plan) };
pub(crate) static DNF5: ModuleSpec =
    ModuleSpec { conclude, ..module_spec("dnf5", KEYS, &[], no_reads, plan) };
pub(crate) static YUM: ModuleSpec =
    ModuleSpec { conclude, ..module_spec("yum", KEYS, &[], no_reads, plan) };

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    enablerepo: Vec<String>,
    #[serde(default)]
    disablerepo: Vec<String>,
    #[serde(default)]
    exclude: Vec<String>,
    conf_file: Option<String>,
    #[serde(default)]
    disable_gpg_check: bool,
    #[serde(default)]
    autoremove: bool,
    install_weak_deps: Option<bool>,
    #[serde(default)]
    allowerasing: bool,
    #[serde(default)]
    nobest: bool,
    #[serde(default)]
    skip_broken: bool,
    #[serde(default)]
    security: bool,
    #[serde(default)]
    bugfix: bool,
    releasever: Option<String>,
    installroot: Option<String>,
    disable_excludes: Option<String>,
    #[serde(default)]
    download_only: bool,
    #[serde(default)]
    cacheonly: bool,
    sslverify: Option<bool>,
    #[serde(default)]
    allow_downgrade: bool,
    #[serde(default)]
    update_only: bool,
}

impl Args {
    fn options(&self) -> Vec<String> {
        let mut words = vec!["--assumeyes".to_owned()];
        let list = |name: &str, values: &[String]| {
            let values = values.iter().filter(|value| !value.is_empty());
            values.map(|value| format!("--{name}={value}")).collect::<Vec<_>>()
        };
        // Disable first, so that a task can disable `*` and then enable specific repositories.
        words.extend(list("disablerepo", &self.disablerepo));
        words.extend(list("enablerepo", &self.enablerepo));
        words.extend(list("exclude", &self.exclude));
        let texts = [
            ("config", &self.conf_file),
            ("releasever", &self.releasever),
            ("installroot", &self.installroot),
            ("disableexcludes", &self.disable_excludes),
        ];
        words.extend(
            texts.iter().filter_map(|(name, value)| {
                value.as_ref().map(|value| format!("--{name}={value}"))
            }),
        );
        let flags = [
            (self.disable_gpg_check, "--nogpgcheck"),
            (self.install_weak_deps == Some(false), "--setopt=install_weak_deps=False"),
            (self.allowerasing, "--allowerasing"),
            (self.nobest, "--nobest"),
            (self.skip_broken, "--skip-broken"),
            (self.security, "--security"),
            (self.bugfix, "--bugfix"),
            (self.download_only, "--downloadonly"),
            (self.cacheonly, "--cacheonly"),
            (self.sslverify == Some(false), "--setopt=sslverify=False"),
        ];
        words.extend(
            flags.iter().filter(|(enabled, _)| *enabled).map(|(_, flag)| (*flag).to_owned()),
        );
        words
    }
}

pub(crate) fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let request: PackageArgs = input.decode()?;
    let mut plan = ModulePlan::default();
    let run = |plan: &mut ModulePlan, subcommand: &str, names: &[&str], reason: String| {
        let options = args.options();
        let mut argv = vec!["/bin/sh", "-c", SCRIPT, "dnf"];
        argv.extend(options.iter().map(String::as_str));
        argv.push(subcommand);
        argv.extend(names);
        let command = change_command(&argv);
        let env = command.env.iter().chain(&input.environment).cloned().collect();
        plan.change(Change::Run(CommandSpec { env, ..command }), reason);
    };
    let names = request.names();
    // Groups, files and URLs are left to the package manager to check.
    let is_plain =
        |name: &&str| !name.starts_with('@') && !name.contains(['/', '*', '?', '>', '<', '=']);
    let queryable: Vec<&str> = names.iter().copied().filter(is_plain).collect();
    let installed = installed(host_state, &queryable)?;
    let is_installed =
        |name: &&str| is_plain(name) && installed.iter().any(|queryable| queryable == name);
    let state =
        request.state.unwrap_or(if args.autoremove { State::Absent } else { State::Present });
    match state {
        State::Present => {
            let missing: Vec<&str> =
                names.iter().copied().filter(|name| !is_installed(name)).collect();
            if !missing.is_empty() {
                if request.update_cache {
                    run(
                        &mut plan,
                        "makecache",
                        &[],
                        "the package lists may be outdated".to_owned(),
                    );
                }
                let reason = format!("{} is not installed", missing.join(", "));
                let subcommand = if args.update_only { "upgrade" } else { "install" };
                run(&mut plan, subcommand, &missing, reason);
                if args.allow_downgrade && missing.iter().any(|name| name.contains('-')) {
                    plan.reasons.push("an older version may have been requested".to_owned());
                }
            } else if request.update_cache && names.is_empty() {
                run(&mut plan, "makecache", &[], "the package lists may be outdated".to_owned());
                plan.changed = Some(false);
            }
        }
        State::Latest => {
            let to_install: Vec<&str> = names
                .iter()
                .copied()
                .filter(|name| !is_installed(name) && *name != "*" && !args.update_only)
                .collect();
            if !to_install.is_empty() {
                run(
                    &mut plan,
                    "install",
                    &to_install,
                    format!("{} may not be installed", to_install.join(", ")),
                );
            }
            let to_upgrade: Vec<&str> =
                names.iter().copied().filter(|name| !to_install.contains(name)).collect();
            if !to_upgrade.is_empty() {
                let to_upgrade: &[&str] = if to_upgrade.contains(&"*") { &[] } else { &to_upgrade };
                run(
                    &mut plan,
                    "upgrade",
                    to_upgrade,
                    "a newer version of the packages may be available".to_owned(),
                );
            }
        }
        State::Absent => {
            let to_remove: Vec<&str> = names
                .iter()
                .copied()
                .filter(|name| is_installed(name) || !is_plain(name))
                .collect();
            if !to_remove.is_empty() {
                run(
                    &mut plan,
                    "remove",
                    &to_remove,
                    format!("{} is installed", to_remove.join(", ")),
                );
            }
            if args.autoremove {
                run(
                    &mut plan,
                    "autoremove",
                    &[],
                    "some packages may no longer be needed".to_owned(),
                );
            }
        }
    }
    Ok(plan)
}

/// Returns those of `names` that are installed or provided by an installed package.
fn installed(host_state: &HostState, names: &[&str]) -> Result<Vec<String>, PlanError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let argv = [&["rpm", "--query", "--whatprovides", "--"], names].concat();
    let output = text(&host_state.output(&query_command(&argv))?.stdout);
    // rpm prints one line per name, in order: the providing package, or that there is none.
    let is_missing = |name: &&&str| {
        output.lines().any(|line| {
            line == format!("no package provides {name}")
                || line == format!("package {name} is not installed")
        })
    };
    Ok(names.iter().filter(|name| !is_missing(name)).map(ToString::to_string).collect())
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{Change, Output, Read, ReadResult};
    use serde_json::{Value as Json, json};

    use crate::modules::tests::{input, plan_with};

    fn commands(args: Json) -> Vec<String> {
        let output = "curl-7.76.1-26.el9.x86_64\nno package provides vim\n";
        let plan = plan_with("dnf", &input(args), |read| match read {
            Read::Command(_) => ReadResult::Output(Output {
                stdout: output.as_bytes().to_vec().into(),
                ..Output::default()
            }),
            other => panic!("{other:?}"),
        });
        let line = |change: &Change| match change {
            Change::Run(spec) => spec.argv.get(5..).unwrap_or_default().join(" "),
            other => panic!("{other:?}"),
        };
        plan.unwrap().changes.iter().map(line).collect()
    }

    #[test]
    fn only_missing_packages_are_installed() {
        let none: Vec<&str> = Vec::new();
        for (args, wanted) in [
            (json!({"name": "curl"}), none.clone()),
            (json!({"name": "curl,vim"}), vec!["install vim"]),
            (
                json!({"name": "/tmp/a.rpm", "disable_gpg_check": true}),
                vec!["--nogpgcheck install /tmp/a.rpm"],
            ),
            (json!({"name": "vim", "state": "absent"}), none),
            (
                json!({"name": ["curl", "vim"], "state": "latest"}),
                vec!["install vim", "upgrade curl"],
            ),
            (json!({"name": "*", "state": "latest"}), vec!["upgrade"]),
        ] {
            assert_eq!(commands(args.clone()), wanted, "{args}");
        }
    }
}
