//! The `firewalld` module: manages the traffic that firewalld zones allow.

use serde::Deserialize;

use crate::modules::host_commands::{query_command, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// The program that edits the permanent configuration while firewalld is not running.
const OFFLINE_PROGRAM: &str = "firewall-offline-cmd";

pub(crate) static FIREWALLD: ModuleSpec = module_spec(
    "firewalld",
    &[
        "service",
        "port",
        "protocol",
        "source",
        "interface",
        "rich_rule",
        "icmp_block",
        "masquerade",
        "zone",
        "state",
        "permanent",
        "immediate",
        "offline",
        "timeout",
    ],
    &["state"],
    no_reads,
    plan,
);

#[derive(Deserialize)]
struct Args {
    service: Option<String>,
    port: Option<String>,
    protocol: Option<String>,
    source: Option<String>,
    interface: Option<String>,
    rich_rule: Option<String>,
    icmp_block: Option<String>,
    masquerade: Option<bool>,
    zone: Option<String>,
    state: State,
    #[serde(default)]
    permanent: bool,
    #[serde(default)]
    immediate: bool,
    #[serde(default)]
    offline: bool,
    #[serde(default)]
    timeout: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Enabled,
    Disabled,
    Present,
    Absent,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let wanted = matches!(args.state, State::Enabled | State::Present);
    let rules = [
        ("service", &args.service),
        ("port", &args.port),
        ("protocol", &args.protocol),
        ("source", &args.source),
        ("interface", &args.interface),
        ("rich-rule", &args.rich_rule),
        ("icmp-block", &args.icmp_block),
    ];
    // Each entry is the option name, its value, and whether it should be enabled.
    let mut rules: Vec<(&str, Option<&str>, bool)> = rules
        .into_iter()
        .filter_map(|(name, value)| value.as_deref().map(|value| (name, Some(value), wanted)))
        .collect();
    if let Some(masquerade) = args.masquerade {
        rules.push(("masquerade", None, masquerade == wanted));
    }
    if let Some((_, Some(port), _)) = rules.iter().find(|(name, ..)| *name == "port")
        && !port.contains('/')
    {
        return Err(PlanError::failed(format!(
            "`port` must include a protocol, such as {port}/tcp"
        )));
    }
    let mut plan = ModulePlan::default();
    let zone = args.zone.as_ref().map(|zone| format!("--zone={zone}"));
    // A rule that is not permanent takes effect immediately.
    let scopes = [(args.permanent, "--permanent"), (args.immediate || !args.permanent, "")];
    if rules.is_empty() {
        return zones(host_state, plan, &args);
    }
    for (_, scope) in scopes.iter().filter(|(applies, _)| *applies) {
        let program =
            if args.offline && !scope.is_empty() { OFFLINE_PROGRAM } else { "firewall-cmd" };
        let scope = Some(*scope).filter(|scope| !scope.is_empty() && program == "firewall-cmd");
        let base_argv: Vec<&str> =
            [program].into_iter().chain(scope).chain(zone.as_deref()).collect();
        for (name, value, wanted) in &rules {
            let option = |action: &str| match value {
                Some(value) => format!("--{action}-{name}={value}"),
                None => format!("--{action}-{name}"),
            };
            let output = host_state
                .output(&query_command(&[&base_argv[..], &[&option("query")]].concat()))?;
            // Exit status 1 means "no". A higher status is an error.
            if output.status > 1 {
                return Err(PlanError::Failed(text(&output.stderr)));
            }
            let is_enabled = output.status == 0;
            if is_enabled == *wanted {
                continue;
            }
            let action = match (*wanted, *name) {
                // An interface belongs to one zone, so it has to be moved.
                (true, "interface") => "change",
                (true, _) => "add",
                (false, _) => "remove",
            };
            let timeout_option = format!("--timeout={}", args.timeout);
            let timeout_option =
                (args.timeout > 0 && scope.is_none() && *wanted).then_some(timeout_option.as_str());
            let display_value = value.unwrap_or_default();
            // For firewall-offline-cmd, `--remove-service` is a legacy option that takes no zone.
            let option = match option(action) {
                option if program == OFFLINE_PROGRAM => {
                    option.replacen("--remove-service=", "--remove-service-from-zone=", 1)
                }
                option => option,
            };
            let argv = [&base_argv[..], &[&option], timeout_option.as_slice()].concat();
            let verdict = if is_enabled { "lets" } else { "does not let" };
            plan.change(
                run(&argv),
                format!("the firewall {verdict} {name} {display_value} through"),
            );
        }
    }
    Ok(plan)
}

/// Creates or deletes a zone.
fn zones(
    host_state: &HostState,
    mut plan: ModulePlan,
    args: &Args,
) -> Result<ModulePlan, PlanError> {
    let (Some(zone), State::Present | State::Absent) = (&args.zone, args.state) else {
        return Err(PlanError::failed("no service, port or other firewall rule is specified"));
    };
    let program: &[&str] =
        if args.offline { &[OFFLINE_PROGRAM] } else { &["firewall-cmd", "--permanent"] };
    let zones =
        host_state.command_stdout(&[program, &["--get-zones"]].concat())?.unwrap_or_default();
    let exists = zones.split_whitespace().any(|existing_zone| existing_zone == zone);
    let wanted = args.state == State::Present;
    if exists != wanted {
        let option = format!("--{}-zone={zone}", if wanted { "new" } else { "delete" });
        let reason = format!("there is {} zone {zone}", if exists { "a" } else { "no" });
        plan.change(run(&[program, &[&option]].concat()), reason);
        plan.changes.extend((!args.offline).then(|| run(&["firewall-cmd", "--reload"])));
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{Change, Output, Read, ReadResult};
    use serde_json::json;

    use crate::modules::tests::{input, plan_with};

    #[test]
    fn port_is_opened_only_in_scopes_where_it_is_closed() {
        let args = json!({"port": "6443/tcp", "zone": "internal", "state": "enabled",
                          "permanent": true, "immediate": true});
        let plan = plan_with("firewalld", &input(args), |read| match read {
            Read::Command(spec) => {
                let open = spec.argv.iter().any(|word| word == "--permanent");
                ReadResult::Output(Output { status: i32::from(!open), ..Output::default() })
            }
            other => panic!("{other:?}"),
        });
        let plan = plan.unwrap();
        let [Change::Run(spec)] = &plan.changes[..] else { panic!("{plan:?}") };
        assert_eq!(spec.argv, ["firewall-cmd", "--zone=internal", "--add-port=6443/tcp"]);
    }
}
