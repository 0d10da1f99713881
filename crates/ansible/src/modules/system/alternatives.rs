//! The `alternatives` module: selects which of several programs a command name links to.

use serde::Deserialize;

use crate::modules::host_commands::{observe_any_change, run};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static ALTERNATIVES: ModuleSpec = module_spec(
    "alternatives",
    &["name", "path", "link", "priority", "state", "subcommands", "slaves"],
    &["name"],
    observe_any_change,
    plan,
);

#[derive(Deserialize)]
struct Args {
    name: String,
    path: Option<String>,
    link: Option<String>,
    priority: Option<i64>,
    state: Option<State>,
    #[serde(alias = "slaves", default)]
    subcommands: Vec<Subcommand>,
}

#[derive(Deserialize)]
struct Subcommand {
    name: String,
    path: String,
    link: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Selected,
    Present,
    Auto,
    Absent,
}

/// The parsed output of `update-alternatives --display`.
#[derive(Default)]
struct AlternativesStatus {
    manual: bool,
    path: Option<String>,
    link: Option<String>,
    /// Paths with their priorities.
    choices: Vec<(String, i64)>,
    /// The subcommands of the choices: the choice's path, the name and the target.
    subcommands: Vec<[String; 3]>,
}

impl AlternativesStatus {
    fn parse(text: &str) -> Self {
        let mut current = Self::default();
        for line in text.lines() {
            let trimmed = line.trim();
            if let Some(path) = trimmed.strip_prefix("link currently points to ") {
                current.path = Some(path.to_owned());
            } else if let Some((_, link)) =
                trimmed.strip_prefix("link ").and_then(|rest| rest.split_once(" is "))
            {
                current.link = Some(link.to_owned());
            } else if line.starts_with('/')
                && let Some((path, priority)) = line.split_once(" - ")
            {
                let priority = priority.rsplit(' ').next().and_then(|number| number.parse().ok());
                current.choices.push((path.to_owned(), priority.unwrap_or_default()));
            } else if let Some(rest) =
                ["slave ", "follower "].iter().find_map(|word| trimmed.strip_prefix(word))
                && let Some((name, target)) = rest.split_once(": ")
                && let Some((path, _)) = current.choices.last()
            {
                current.subcommands.push([path.as_str(), name, target].map(str::to_owned));
            } else if trimmed.ends_with("manual mode") || trimmed.ends_with("status is manual.") {
                current.manual = true;
            }
        }
        current
    }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let name = args.name.as_str();
    let state = args.state.unwrap_or(State::Selected);
    let output = host_state.command_stdout(&["update-alternatives", "--display", name])?;
    let current = AlternativesStatus::parse(&output.unwrap_or_default());
    let mut plan = ModulePlan::default();
    let Some(path) = args.path.as_deref() else {
        if state != State::Auto {
            return Err(PlanError::failed("argument `path` is missing"));
        }
        if current.manual {
            plan.change(
                run(&["update-alternatives", "--auto", name]),
                format!("{name} is in manual mode"),
            );
        }
        return Ok(plan);
    };
    let choice = current.choices.iter().find(|(current, _)| current == path);
    if state == State::Absent {
        if choice.is_some() {
            plan.change(
                run(&["update-alternatives", "--remove", name, path]),
                format!("{path} is an alternative for {name}"),
            );
        }
        return Ok(plan);
    }
    let priority = args.priority.or(choice.map(|(_, priority)| *priority)).unwrap_or(50);
    let is_missing = |subcommand: &Subcommand| {
        !current
            .subcommands
            .contains(&[path, &subcommand.name, &subcommand.path].map(str::to_owned))
    };
    let link_differs = matches!((&args.link, &current.link), (Some(a), Some(b)) if a != b);
    if choice.is_none_or(|(_, current)| *current != priority)
        || link_differs
        || args.subcommands.iter().any(is_missing)
    {
        if host_state.path(path, false)?.is_none() {
            return Err(PlanError::failed(format!("{path} does not exist")));
        }
        let Some(link) = args.link.as_ref().or(current.link.as_ref()) else {
            return Err(PlanError::failed(format!("`link` is required: {name} has no link yet")));
        };
        let priority = priority.to_string();
        let mut argv = vec!["update-alternatives", "--install", link, name, path, &priority];
        for subcommand in &args.subcommands {
            argv.extend(["--slave", &subcommand.link, &subcommand.name, &subcommand.path]);
        }
        plan.change(
            run(&argv),
            format!("{path} is not an alternative for {name}, or has different settings"),
        );
    }
    if state == State::Selected && current.path.as_deref() != Some(path) {
        let set = run(&["update-alternatives", "--set", name, path]);
        plan.change(
            set,
            format!(
                "the selected alternative for {name} is {}",
                current.path.as_deref().unwrap_or("not set")
            ),
        );
    }
    if state == State::Auto && current.manual {
        plan.change(
            run(&["update-alternatives", "--auto", name]),
            format!("{name} is in manual mode"),
        );
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_output_is_parsed() {
        let current = AlternativesStatus::parse(
            "iptables - manual mode\n  link best version is /usr/sbin/iptables-nft\n  \
             link currently points to /usr/sbin/iptables-legacy\n  link iptables is /usr/sbin/iptables\n\
             /usr/sbin/iptables-legacy - priority 10\n/usr/sbin/iptables-nft - priority 20\n",
        );
        assert!(current.manual);
        assert_eq!(current.path.as_deref(), Some("/usr/sbin/iptables-legacy"));
        assert_eq!(current.link.as_deref(), Some("/usr/sbin/iptables"));
        assert_eq!(current.choices.last(), Some(&("/usr/sbin/iptables-nft".to_owned(), 20)));
    }
}
