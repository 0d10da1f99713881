//! The `dnf` and `yum` modules: manage packages on RHEL, Fedora and their derivatives.

use k3sup_rs_protocol::ChangeResult;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::package::{self, PackageArgs, State};
use crate::modules::host_commands::{outputs, query_command, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// Runs the program `$0`, or else `dnf` or `yum`, whichever is installed.
const SCRIPT: &str =
    r#"exec "$(command -v "$0" || command -v dnf || command -v yum || echo dnf)" "$@""#;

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
    nobest: Option<bool>,
    best: Option<bool>,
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
    validate_certs: Option<bool>,
    use_backend: Option<Backend>,
    allow_downgrade: Option<bool>,
    #[serde(default)]
    update_only: bool,
}

/// The generation of dnf to run.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Backend {
    #[serde(alias = "dnf", alias = "yum")]
    Auto,
    #[serde(alias = "yum4")]
    Dnf4,
    Dnf5,
}

impl Args {
    fn program(&self) -> &'static str {
        match self.use_backend {
            None | Some(Backend::Auto) => "dnf",
            Some(Backend::Dnf4) => "dnf-3",
            Some(Backend::Dnf5) => "dnf5",
        }
    }

    fn options(&self, names: &[&str]) -> Vec<String> {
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
        let best = self.best.or(self.nobest.map(|nobest| !nobest));
        // `validate_certs` applies only to packages that are named by URL.
        let skips_verification =
            self.validate_certs == Some(false) && names.iter().any(|name| name.contains("://"));
        let flags = [
            (self.disable_gpg_check, "--nogpgcheck"),
            (self.install_weak_deps == Some(false), "--setopt=install_weak_deps=False"),
            (self.allowerasing, "--allowerasing"),
            (best == Some(true), "--best"),
            (best == Some(false), "--nobest"),
            (self.skip_broken, "--skip-broken"),
            (self.security, "--security"),
            (self.bugfix, "--bugfix"),
            (self.download_only, "--downloadonly"),
            (self.cacheonly, "--cacheonly"),
            (self.sslverify == Some(false) || skips_verification, "--setopt=sslverify=False"),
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
    let names = request.names();
    let state =
        request.state.unwrap_or(if args.autoremove { State::Absent } else { State::Present });
    let has_version = |name: &&str| {
        name.split('-').skip(1).any(|part| part.starts_with(|c: char| c.is_ascii_digit()))
    };
    if args.allow_downgrade == Some(false)
        && state != State::Absent
        && names.iter().any(has_version)
    {
        return Err(PlanError::failed(
            "`allow_downgrade: false` is not supported with a version in `name`: dnf installs that version even if it is older",
        ));
    }
    let mut plan = ModulePlan::default();
    plan.warn_unused(input, &["lock_timeout"], "dnf waits until it gets the lock");
    let add = |plan: &mut ModulePlan, subcommand: &str, names: &[&str], reason: &str| {
        let options = args.options(names);
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        let script = ["/bin/sh", "-c", SCRIPT, args.program()];
        plan.change(run(&[&script[..], &options, &[subcommand], names].concat()), reason);
    };
    if request.update_cache && !input.check {
        // `makecache` alone keeps lists that have not expired.
        add(&mut plan, "clean", &["expire-cache"], "the package lists may be outdated");
        if names.is_empty() {
            add(&mut plan, "makecache", &[], "the package lists are needed");
        }
    }
    let update_count = plan.changes.len();
    // Groups, files and URLs are left to the package manager to check.
    let is_plain =
        |name: &&str| !name.starts_with('@') && !name.contains(['/', '*', '?', '>', '<', '=']);
    let queryable: Vec<&str> = names.iter().copied().filter(is_plain).collect();
    let installed = installed(host_state, &args, &queryable)?;
    let is_installed = |name: &&str| installed.iter().any(|queryable| queryable == name);
    let select = |keep: &dyn Fn(&&str) -> bool| -> Vec<&str> {
        names.iter().copied().filter(keep).collect()
    };
    if state == State::Absent {
        let to_remove = select(&|name| is_installed(name) || !is_plain(name));
        if !to_remove.is_empty() {
            add(&mut plan, "remove", &to_remove, &format!("{} is installed", to_remove.join(", ")));
        }
        if args.autoremove {
            add(&mut plan, "autoremove", &[], "some packages may no longer be needed");
        }
    } else {
        let is_latest = state == State::Latest;
        let to_install = select(&|name| {
            !(is_installed(name) || (is_latest && (args.update_only || *name == "*")))
        });
        if !to_install.is_empty() {
            add(
                &mut plan,
                "install",
                &to_install,
                &format!("{} is not installed", to_install.join(", ")),
            );
        }
        let to_upgrade = select(&|name| {
            is_latest && !to_install.contains(name) && (is_installed(name) || !is_plain(name))
        });
        if !to_upgrade.is_empty() {
            let to_upgrade: &[&str] = if to_upgrade.contains(&"*") { &[] } else { &to_upgrade };
            add(
                &mut plan,
                "upgrade",
                to_upgrade,
                "a newer version of the packages may be available",
            );
        }
    }
    if plan.changes.len() == update_count {
        plan.changed = Some(false);
        plan.set_result("msg", "Nothing to do");
    }
    plan.set_result("rc", 0);
    plan.set_result("results", Vec::<Json>::new());
    plan.set_result("failures", Vec::<Json>::new());
    Ok(plan)
}

fn conclude(input: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    package::conclude(input, result, change_results);
    let results = outputs(change_results).flat_map(|output| transaction(&text(&output.stdout)));
    result.insert("results".to_owned(), results.collect());
    result.entry("msg").or_insert_with(|| "".into());
}

/// Returns a line such as `Installed: vim-9.0-1.x86_64` for each package in dnf's transaction table.
fn transaction(output: &str) -> Vec<String> {
    let mut verb = None;
    let mut results = Vec::new();
    for line in output.lines().take_while(|line| !line.starts_with("Transaction Summary")) {
        match (line.starts_with(' '), line.split_whitespace().collect::<Vec<_>>().as_slice()) {
            (false, [heading, ..]) if line.ends_with(':') => {
                verb = Some(if heading.starts_with("Removing") { "Removed" } else { "Installed" });
            }
            (true, [name, architecture, version, _, ..]) if *name != "replacing" => {
                results.extend(verb.map(|verb| format!("{verb}: {name}-{version}.{architecture}")));
            }
            _ => {}
        }
    }
    results
}

/// Returns those of `names` that are installed or provided by an installed package.
fn installed(
    host_state: &HostState,
    args: &Args,
    names: &[&str],
) -> Result<Vec<String>, PlanError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let root = args.installroot.as_deref().unwrap_or("/");
    let argv = [&["rpm", "--root", root, "--query", "--whatprovides", "--"], names].concat();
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
    use k3sup_rs_protocol::{Change, Output, Read, ReadResult};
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
