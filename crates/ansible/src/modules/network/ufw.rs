//! The `ufw` module: manages the rules of the Uncomplicated Firewall.

use k3sup_rs_protocol::{Change, ChangeResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::host_commands::{change_command, outputs, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// A script that runs ufw with its arguments and reports whether the state or the rules changed.
const SCRIPT: &str = r#"
look() {
  ufw status verbose
  cat /etc/ufw/user.rules /etc/ufw/user6.rules /lib/ufw/user.rules /lib/ufw/user6.rules 2>/dev/null | grep '^### tuple'
}
command -v ufw >/dev/null || { echo "ufw is not installed on the host" >&2; exit 1; }
before=$(look)
said=$(ufw "$@" 2>&1) || { echo "$said" >&2; exit 1; }
if [ "$(look)" = "$before" ]; then echo unchanged; else echo changed; fi
"#;

pub(crate) static UFW: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "ufw",
        &[
            "state",
            "default",
            "policy",
            "logging",
            "direction",
            "delete",
            "route",
            "insert",
            "rule",
            "interface",
            "if",
            "interface_in",
            "if_in",
            "interface_out",
            "if_out",
            "log",
            "from_ip",
            "from",
            "src",
            "from_port",
            "to_ip",
            "dest",
            "to",
            "to_port",
            "port",
            "proto",
            "protocol",
            "name",
            "app",
            "comment",
        ],
        &["state|default|policy|logging|rule"],
        no_reads,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    state: Option<State>,
    #[serde(alias = "policy")]
    default: Option<String>,
    logging: Option<String>,
    direction: Option<String>,
    #[serde(default)]
    delete: bool,
    #[serde(default)]
    route: bool,
    insert: Option<u32>,
    rule: Option<String>,
    #[serde(alias = "if")]
    interface: Option<String>,
    #[serde(alias = "if_in")]
    interface_in: Option<String>,
    #[serde(alias = "if_out")]
    interface_out: Option<String>,
    #[serde(default)]
    log: bool,
    #[serde(alias = "from", alias = "src")]
    from_ip: Option<String>,
    from_port: Option<String>,
    #[serde(alias = "dest", alias = "to")]
    to_ip: Option<String>,
    #[serde(alias = "port")]
    to_port: Option<String>,
    #[serde(alias = "protocol")]
    proto: Option<String>,
    #[serde(alias = "app")]
    name: Option<String>,
    comment: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Enabled,
    Disabled,
    Reloaded,
    Reset,
}

fn plan(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan::default();
    let mut add_change = |words: &[&str]| {
        let argv = [&["/bin/sh", "-c", SCRIPT, "ufw"], words].concat();
        plan.change(Change::Run(change_command(&argv)), format!("ufw {}", words.join(" ")));
    };
    if let Some(level) = &args.logging {
        // YAML reads `on` and `off` as booleans.
        let level = match level.as_str() {
            "True" => "on",
            "False" => "off",
            level => level,
        };
        add_change(&["logging", level]);
    }
    if let Some(policy) = &args.default {
        let direction = args.direction.as_deref();
        add_change(&[&["default", policy.as_str()], direction.as_slice()].concat());
    }
    if let Some(rule) = &args.rule {
        let words = rule_args(&args, rule);
        add_change(&words.iter().map(String::as_str).collect::<Vec<_>>());
    }
    match args.state {
        Some(State::Enabled) => add_change(&["--force", "enable"]),
        Some(State::Disabled) => add_change(&["disable"]),
        Some(State::Reloaded) => add_change(&["reload"]),
        Some(State::Reset) => add_change(&["--force", "reset"]),
        None => {}
    }
    Ok(plan)
}

/// Reports a change if any command did, or if the firewall was reloaded or reset.
fn conclude(input: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let state = input.decode::<Args>().ok().and_then(|args| args.state);
    let changed = matches!(state, Some(State::Reloaded | State::Reset))
        || outputs(change_results).any(|output| text(&output.stdout) == "changed");
    result.insert("changed".to_owned(), changed.into());
}

/// Builds the arguments of a rule in ufw's full syntax (ufw(8)).
fn rule_args(args: &Args, rule: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut push = |new_words: &[&str]| words.extend(new_words.iter().map(ToString::to_string));
    if args.route {
        push(&["route"]);
    }
    if args.delete {
        push(&["delete"]);
    } else if let Some(position) = args.insert {
        push(&["insert", &position.to_string()]);
    }
    push(&[rule]);
    push(args.direction.as_deref().as_slice());
    for (words, name) in [
        (&["on"][..], &args.interface),
        (&["in", "on"], &args.interface_in),
        (&["out", "on"], &args.interface_out),
    ] {
        if let Some(name) = name {
            push(words);
            push(&[name]);
        }
    }
    if args.log {
        push(&["log"]);
    }
    push(&["from", args.from_ip.as_deref().unwrap_or("any")]);
    let mut push_pair = |word: &str, value: &Option<String>| {
        if let Some(value) = value {
            push(&[word, value]);
        }
    };
    push_pair("port", &args.from_port);
    push_pair("to", &Some(args.to_ip.clone().unwrap_or_else(|| "any".to_owned())));
    push_pair("port", &args.to_port);
    push_pair("proto", &args.proto);
    push_pair("app", &args.name);
    push_pair("comment", &args.comment);
    words
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::Change;
    use serde_json::json;

    use crate::modules::tests::{input, plan_with};

    #[test]
    fn rules_use_ufw_syntax() {
        for (args, words) in [
            (
                json!({"rule": "allow", "port": 6443, "proto": "tcp"}),
                "allow from any to any port 6443 proto tcp",
            ),
            (json!({"rule": "allow", "src": "10.0.0.0/8"}), "allow from 10.0.0.0/8 to any"),
            (
                json!({"rule": "deny", "direction": "in", "interface": "eth0", "delete": "yes"}),
                "delete deny in on eth0 from any to any",
            ),
            (json!({"state": "enabled"}), "--force enable"),
            (json!({"default": "deny", "direction": "incoming"}), "default deny incoming"),
        ] {
            let plan = plan_with("ufw", &input(args), |read| panic!("{read:?}")).unwrap();
            let [Change::Run(spec)] = &plan.changes[..] else { panic!("{plan:?}") };
            assert_eq!(spec.argv[4..].join(" "), words);
        }
    }
}
