//! Compares the running kernel with the inventory, and plans the modules to load and the values to set.

use std::collections::BTreeSet;

use k3sup_rs_core::yaml::did_you_mean;
use k3sup_rs_protocol::{Change, CommandSpec, Read};

use super::{Args, MODULES_FILE, SYSCTL_FILE, is_managed};
use crate::modules::diff::{Diff, DiffSide};
use crate::modules::host_commands::{change_command, query_command, run, text};
use crate::modules::system::sysctl::{pair, proc_path};
use crate::modules::types::{HostState, ModuleInput, ModulePlan, PlanError};

/// Prints `SUBJECT|STATE|DETAIL` for each argument, which is a module or a path below `/proc/sys`,
/// and for what would undo the settings at boot. The modprobe of `BusyBox` has `-D`, but no dry run.
const QUERY_SCRIPT: &str = r#"
is_loaded() {
    plain=$(echo "$1" | tr - _)
    [ -d "/sys/module/$plain" ] || grep -qs "^$plain " /proc/modules ||
        tr - _ <"/lib/modules/$(uname -r)/modules.builtin" | grep -q "/$plain\.ko"
}
for name; do
    detail=
    if [ "${name#/}" = "$name" ]; then
        # For an alias, this names the module itself.
        file=$(modprobe -D "$name" | tail -n 1)
        real=${file%.ko*}
        case $file in insmod*) state=available ;; builtin*) state=loaded ;; *) state=missing ;; esac
        if is_loaded "$name" || { [ $state = available ] && is_loaded "${real##*/}"; }; then state=loaded; fi
        [ $state != missing ] || [ -d /sys/module ] || [ -e /proc/modules ] || state=unknown
    elif [ -f "$name" ]; then
        state=read-only detail=$(cat "$name")
        [ ! -w "$name" ] || state=writable
    else
        state=missing detail=$(ls "${name%/*}")
    fi
    printf '%s|%s|%s\n' "$name" "$state" "$(printf %s "$detail" | tr '\t\n' '  ')"
done
grep -sH = /usr/lib/sysctl.d/*.conf /etc/sysctl.d/*.conf /etc/sysctl.conf | sed 's/:/|sets|/'
for service in modules sysctl; do
    ls /etc/runlevels/*/$service >/dev/null || echo "$service|disabled|"
done
"#;

/// Sets the parameters on its standard input, whose lines are `NAME PATH VALUE`. If the kernel
/// refuses one, it restores the earlier ones.
const SET_SCRIPT: &str = r#"
undo=
while read -r name path value; do
    if [ -f "$path" ]; then
        undo=$(printf '%s %s\n%s' "$path" "$(cat "$path" 2>/dev/null)" "$undo")
        { printf '%s\n' "$value" >"$path"; } 2>/dev/null && continue
        problem="the kernel refuses the value of \`$name\`"
    else
        problem="the kernel has no parameter \`$name\`, even with \`kernel_modules\` loaded"
    fi
    [ "${name#-}" = "$name" ] || continue
    printf '%s\n' "$undo" | while read -r path value; do
        [ -z "$path" ] || printf '%s\n' "$value" >"$path"
    done 2>/dev/null
    echo "\`sysctl\`: $problem. This host keeps its previous values; correct the entry and run the command again" >&2
    exit 1
done
"#;

/// The output of [`QUERY_SCRIPT`].
struct Report(String);

impl Report {
    fn rows(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.0.lines().filter_map(|line| {
            let mut fields = line.splitn(3, '|');
            Some((fields.next()?, fields.next()?, fields.next()?.trim()))
        })
    }

    /// Returns the state and the detail of `subject`.
    fn get(&self, subject: &str) -> (&str, &str) {
        let row = self.rows().find(|row| row.0 == subject);
        row.map_or(("missing", ""), |(_, state, detail)| (state, detail))
    }
}

/// Returns the path of a parameter. As in sysctl.d(5), a leading `-` marks it as optional.
fn path_of(name: &str) -> String {
    proc_path(name.trim_start_matches('-'))
}

/// Returns the parameters without the patterns, which systemd applies at boot.
fn plain_parameters(args: &Args) -> impl Iterator<Item = (&str, String)> {
    args.parameters().filter(|(name, _)| !name.contains(['*', '?', '[']))
}

fn is_same_value(first: &str, second: &str) -> bool {
    first.split_whitespace().eq(second.split_whitespace())
        || number_set(first).is_some_and(|it| number_set(second) == Some(it))
}

/// Parses a list such as `80,8080-8082`. The kernel sorts such a list, and joins its ranges.
fn number_set(list: &str) -> Option<BTreeSet<u16>> {
    let mut numbers = BTreeSet::new();
    for item in list.split(',').map(str::trim) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        numbers.extend(first.parse::<u16>().ok()?..=last.parse().ok()?);
    }
    Some(numbers)
}

/// Returns the read of the kernel's state, unless `args` ask for nothing.
pub(super) fn query(args: &Args) -> Option<Read> {
    let mut subjects = args.modules_for(|_| true);
    subjects.extend(plain_parameters(args).map(|(name, _)| path_of(name)));
    let mut argv = vec!["sh", "-c", QUERY_SCRIPT, "sh"];
    argv.extend(subjects.iter().map(String::as_str));
    (!subjects.is_empty()).then(|| query_command(&argv))
}

pub(super) fn plan(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
) -> Result<ModulePlan, PlanError> {
    let (mut plan, facts) = (ModulePlan::default(), host_state.facts()?);
    // A lab host shares the kernel of the machine that runs the lab.
    let Some(read) = query(args).filter(|_| facts.lab_root.is_none()) else { return Ok(plan) };
    let report = Report(text(&host_state.output(&read)?.stdout));
    for module in args.modules_for(|name| report.get(&path_of(name)).0 == "missing") {
        match report.get(&module).0 {
            "loaded" => {}
            "unknown" => plan.warn(format!(
                "this host shows no kernel modules, so `{module}` was neither checked nor loaded. If it \
                 is a container, load the module on the machine that runs it"
            )),
            "missing" if !args.awaits_packages => {
                return Err(PlanError::failed(format!(
                    "the kernel {} has no module `{module}` that modprobe may load. Correct \
                     `kernel_modules`, or add the module's package to `node_packages`. For a \
                     container, load the module on the machine that runs it",
                    facts.kernel
                )));
            }
            _ => plan.change(run(&["modprobe", &module]), format!("{module} is not loaded")),
        }
    }
    plan_parameters(&mut plan, input, args, &report)?;
    warn_about_boot(&mut plan, args, &report, facts.service_manager == "openrc");
    if args.announce
        && !is_managed(&args.open(host_state, MODULES_FILE)?)
        && !is_managed(&args.open(host_state, SYSCTL_FILE)?)
    {
        let changes =
            if plan.reasons.is_empty() { "none".to_owned() } else { plan.reasons.join("; ") };
        plan.warn(format!(
            "`sysctl` and `kernel_modules` apply to this running host for the first time, at once and \
             at each boot. Differences to correct: {changes}"
        ));
    }
    Ok(plan)
}

/// Adds the change that sets the values which differ. `plan` has the modules that are loaded first.
fn plan_parameters(
    plan: &mut ModulePlan,
    input: &ModuleInput,
    args: &Args,
    report: &Report,
) -> Result<(), PlanError> {
    let (loads_modules, is_secret) = (!plan.changes.is_empty(), input.is_secret("sysctl"));
    let mut argv = vec!["sh", "-c", SET_SCRIPT, "sysctl"];
    let (mut stdin, mut before, mut after) = (String::new(), String::new(), String::new());
    for (name, value) in plain_parameters(args) {
        let path = path_of(name);
        let current = match report.get(&path) {
            ("missing", _) if loads_modules => "not available yet",
            ("read-only" | "writable", current) if is_same_value(current, &value) => continue,
            ("writable", current) => current,
            _ if name.starts_with('-') => continue,
            (state, detail) => return Err(obstacle(name, state, detail)),
        };
        plan.reasons.push(if is_secret {
            format!("{name} has another value")
        } else {
            format!("{name} is {current}, should be {value}")
        });
        argv.push(name);
        stdin.extend([name, " ", &path, " ", &value, "\n"]);
        before.extend([name, " = ", current, "\n"]);
        after.extend([name, " = ", &value, "\n"]);
    }
    if stdin.is_empty() {
        return Ok(());
    }
    if input.diff && !is_secret {
        let (before, after) = (DiffSide::Text(before), DiffSide::Text(after));
        plan.diffs.push(Diff { path: "/proc/sys".to_owned(), before, after });
    }
    let command = CommandSpec { stdin: Some(stdin.into()), ..change_command(&argv) };
    plan.changes.push(Change::Run(command));
    Ok(())
}

/// Explains why a parameter cannot be set. For one that is missing, `detail` lists its directory.
fn obstacle(name: &str, state: &str, detail: &str) -> PlanError {
    let problem = if state == "missing" {
        let last = name.rsplit(['.', '/']).next().unwrap_or_default();
        let parent = name.strip_suffix(last).unwrap_or_default();
        let similar = did_you_mean(last, detail.split(' ')).map(|it| format!("{parent}{it}"));
        let advice = match with_dotted_interface(name).or(similar) {
            Some(meant) => format!("Did you mean `{meant}`?"),
            None => "Correct the name, or add its module to `kernel_modules`.".to_owned(),
        };
        format!("the kernel has no parameter `{name}`. {advice}")
    } else {
        format!(
            "`{name}` has another value, and is read-only on this host. For a container, set it on \
             the machine that runs it."
        )
    };
    PlanError::failed(format!("`sysctl`: {problem} To skip it on such hosts, write `-{name}`"))
}

/// Returns `name` with a slash for each dot in its interface, such as `eth0.10`, if that has any.
fn with_dotted_interface(name: &str) -> Option<String> {
    match name.split('.').collect::<Vec<_>>().as_slice() {
        ["net", family, group @ ("conf" | "neigh"), interface @ .., setting]
            if interface.len() > 1 =>
        {
            Some(format!("net.{family}.{group}.{}.{setting}", interface.join("/")))
        }
        _ => None,
    }
}

/// Warns of what would keep the settings from being in effect after a reboot.
fn warn_about_boot(plan: &mut ModulePlan, args: &Args, report: &Report, is_openrc: bool) {
    for (service, ..) in report.rows().filter(|row| is_openrc && row.1 == "disabled") {
        plan.warn(format!(
            "OpenRC applies kernel settings at boot only after `rc-update add {service} boot`"
        ));
    }
    for (name, value) in plain_parameters(args) {
        // The files are applied in the order of their names, whatever their directories.
        let later = report.rows().filter_map(|(file, state, line)| {
            let (other, assigned) = pair(line).filter(|_| state == "sets")?;
            let order = file.rsplit('/').next()?;
            let is_later = Some(order) > SYSCTL_FILE.rsplit('/').next();
            (is_later && path_of(other) == path_of(name)).then_some((order, file, assigned))
        });
        if let Some((_, file, assigned)) = later.max_by_key(|row| row.0)
            && !is_same_value(assigned, &value)
        {
            plan.warn(format!("{file} gives `{name}` another value at boot; delete it there"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_same_value;

    #[test]
    fn a_list_of_ports_equals_the_ranges_that_the_kernel_prints() {
        assert!(is_same_value("80,8080-8082", "8080,8081,8082,80"));
        assert!(!is_same_value("8080-8082", "8080,8082") && !is_same_value("-1", "1"));
    }
}
