//! The `firewalld` module: manages the traffic that firewalld zones allow.

use serde::Deserialize;

use super::tools::{ask, run, text};
use super::types::{Input, ModulePlan, PlanError, Spec, World, nothing_to_see, plain};

pub(super) static FIREWALLD: Spec = plain(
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
    nothing_to_see,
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

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let wanted = matches!(args.state, State::Enabled | State::Present);
    let things = [
        ("service", &args.service),
        ("port", &args.port),
        ("protocol", &args.protocol),
        ("source", &args.source),
        ("interface", &args.interface),
        ("rich-rule", &args.rich_rule),
        ("icmp-block", &args.icmp_block),
    ];
    // Each entry is the option name, its value, and whether it should be enabled.
    let mut things: Vec<(&str, Option<&str>, bool)> = things
        .into_iter()
        .filter_map(|(name, value)| value.as_deref().map(|value| (name, Some(value), wanted)))
        .collect();
    if let Some(masquerade) = args.masquerade {
        things.push(("masquerade", None, masquerade == wanted));
    }
    if let Some((_, Some(port), _)) = things.iter().find(|(name, ..)| *name == "port")
        && !port.contains('/')
    {
        return Err(PlanError::failed(format!(
            "`port` must include a protocol, such as {port}/tcp"
        )));
    }
    let mut plan = ModulePlan::default();
    let zone = args.zone.as_ref().map(|zone| format!("--zone={zone}"));
    // A rule that is not permanent takes effect immediately.
    let places = [(args.permanent, "--permanent"), (args.immediate || !args.permanent, "")];
    if things.is_empty() {
        return zones(world, plan, &args);
    }
    for (_, place) in places.iter().filter(|(counts, _)| *counts) {
        let program =
            if args.offline && !place.is_empty() { "firewall-offline-cmd" } else { "firewall-cmd" };
        let place = Some(*place).filter(|place| !place.is_empty() && program == "firewall-cmd");
        let head: Vec<&str> = [program].into_iter().chain(place).chain(zone.as_deref()).collect();
        for (name, value, wanted) in &things {
            let option = |verb: &str| match value {
                Some(value) => format!("--{verb}-{name}={value}"),
                None => format!("--{verb}-{name}"),
            };
            let output = world.output(&ask(&[&head[..], &[&option("query")]].concat()))?;
            // Exit status 1 means "no". A higher status is an error.
            if output.status > 1 {
                return Err(PlanError::Failed(text(&output.stderr)));
            }
            let is = output.status == 0;
            if is == *wanted {
                continue;
            }
            let verb = if *wanted { "add" } else { "remove" };
            let limit = format!("--timeout={}", args.timeout);
            let limit = (args.timeout > 0 && place.is_none() && *wanted).then_some(limit.as_str());
            let shown = value.unwrap_or_default();
            let option = option(verb);
            let argv = [&head[..], &[&option], limit.as_slice()].concat();
            let what = if is { "lets" } else { "does not let" };
            plan.change(run(&argv), format!("the firewall {what} {name} {shown} through"));
        }
    }
    Ok(plan)
}

/// Creates or deletes a zone.
fn zones(world: &World, mut plan: ModulePlan, args: &Args) -> Result<ModulePlan, PlanError> {
    let (Some(zone), State::Present | State::Absent) = (&args.zone, args.state) else {
        return Err(PlanError::failed("no service, port or other firewall rule is specified"));
    };
    let zones = world.said(&["firewall-cmd", "--permanent", "--get-zones"])?.unwrap_or_default();
    let is = zones.split_whitespace().any(|known| known == zone);
    let wanted = args.state == State::Present;
    if is != wanted {
        let option = format!("--{}-zone={zone}", if wanted { "new" } else { "delete" });
        let reason = format!("there is {} zone {zone}", if is { "a" } else { "no" });
        plan.change(run(&["firewall-cmd", "--permanent", &option]), reason);
        plan.changes.push(run(&["firewall-cmd", "--reload"]));
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{Change, Observed, Output, Read};
    use serde_json::json;

    use super::super::tests::{input, plan_with};

    #[test]
    fn a_port_is_opened_now_and_for_good_where_it_is_closed() {
        let args = json!({"port": "6443/tcp", "zone": "internal", "state": "enabled",
                          "permanent": true, "immediate": true});
        let plan = plan_with("firewalld", &input(args), |read| match read {
            Read::Command(spec) => {
                let open = spec.argv.iter().any(|word| word == "--permanent");
                Observed::Output(Output { status: i32::from(!open), ..Output::default() })
            }
            other => panic!("{other:?}"),
        });
        let plan = plan.unwrap();
        let [Change::Run(spec)] = &plan.changes[..] else { panic!("{plan:?}") };
        assert_eq!(spec.argv, ["firewall-cmd", "--zone=internal", "--add-port=6443/tcp"]);
    }
}
