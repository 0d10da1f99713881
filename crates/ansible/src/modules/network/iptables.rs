//! The `iptables` module: manages a rule of the kernel's packet filter.

use serde::Deserialize;

use crate::modules::args::State;
use crate::modules::host_commands::{observe_any_change, query_command, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static IPTABLES: ModuleSpec = module_spec(
    "iptables",
    &[
        "table",
        "state",
        "action",
        "ip_version",
        "chain",
        "rule_num",
        "protocol",
        "wait",
        "source",
        "to_source",
        "destination",
        "to_destination",
        "match",
        "tcp_flags",
        "jump",
        "log_prefix",
        "log_level",
        "goto",
        "in_interface",
        "out_interface",
        "source_port",
        "destination_port",
        "destination_ports",
        "to_ports",
        "comment",
        "ctstate",
        "src_range",
        "dst_range",
        "match_set",
        "match_set_flags",
        "limit",
        "limit_burst",
        "uid_owner",
        "gid_owner",
        "reject_with",
        "icmp_type",
        "syn",
        "flush",
        "policy",
        "chain_management",
        "numeric",
    ],
    &["chain|flush"],
    observe_any_change,
    plan,
);

#[derive(Deserialize)]
struct Args {
    table: Option<String>,
    state: Option<State>,
    action: Option<RulePosition>,
    ip_version: Option<IpVersion>,
    chain: Option<String>,
    rule_num: Option<String>,
    protocol: Option<String>,
    wait: Option<String>,
    source: Option<String>,
    to_source: Option<String>,
    destination: Option<String>,
    to_destination: Option<String>,
    #[serde(rename = "match", default)]
    matches: Vec<String>,
    tcp_flags: Option<TcpFlags>,
    jump: Option<String>,
    log_prefix: Option<String>,
    log_level: Option<String>,
    goto: Option<String>,
    in_interface: Option<String>,
    out_interface: Option<String>,
    source_port: Option<String>,
    destination_port: Option<String>,
    #[serde(default)]
    destination_ports: Vec<String>,
    to_ports: Option<String>,
    comment: Option<String>,
    #[serde(default)]
    ctstate: Vec<String>,
    src_range: Option<String>,
    dst_range: Option<String>,
    match_set: Option<String>,
    match_set_flags: Option<String>,
    limit: Option<String>,
    limit_burst: Option<String>,
    uid_owner: Option<String>,
    gid_owner: Option<String>,
    reject_with: Option<String>,
    icmp_type: Option<String>,
    syn: Option<Syn>,
    #[serde(default)]
    flush: bool,
    policy: Option<String>,
    #[serde(default)]
    chain_management: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Syn {
    Ignore,
    Match,
    Negate,
}

#[derive(Deserialize)]
struct TcpFlags {
    #[serde(default)]
    flags: Vec<String>,
    #[serde(default)]
    flags_set: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RulePosition {
    Append,
    Insert,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum IpVersion {
    Ipv4,
    Ipv6,
    Both,
}

/// The arguments of a rule in the order that iptables(8) requires: each match module precedes its
/// options.
struct IptablesRule(Vec<String>);

impl IptablesRule {
    /// Appends an option with a value. A leading `!` in the value negates the option.
    #[expect(clippy::ref_option, reason = "callers pass the argument fields directly")]
    fn push_option(&mut self, option: &str, value: &Option<String>) -> &mut Self {
        if let Some(value) = value {
            let (negation, value) = match value.strip_prefix('!') {
                Some(rest) => (Some("!".to_owned()), rest.trim_start()),
                None => (None, value.as_str()),
            };
            self.0.extend(negation);
            self.0.extend([option.to_owned(), value.to_owned()]);
        }
        self
    }

    /// Appends a match module if it is `needed` and not already in `explicit_modules`.
    fn push_match_module(
        &mut self,
        explicit_modules: &[String],
        name: &str,
        needed: bool,
    ) -> &mut Self {
        if needed && !explicit_modules.iter().any(|module_name| module_name == name) {
            self.0.extend(["-m".to_owned(), name.to_owned()]);
        }
        self
    }

    fn push_list(&mut self, option: &str, values: &[String]) -> &mut Self {
        let value = (!values.is_empty()).then(|| values.join(","));
        self.push_option(option, &value)
    }
}

impl Args {
    fn rule(&self, version: IpVersion) -> Vec<String> {
        let mut rule = IptablesRule(Vec::new());
        let explicit_modules = &self.matches;
        rule.push_option("-p", &self.protocol)
            .push_option("-s", &self.source)
            .push_option("-d", &self.destination);
        for name in explicit_modules {
            rule.push_option("-m", &Some(name.clone()));
        }
        if let Some(flags) = &self.tcp_flags {
            let flags = [flags.flags.join(","), flags.flags_set.join(",")];
            rule.0.push("--tcp-flags".to_owned());
            rule.0.extend(flags);
        }
        let logs = self.log_prefix.is_some() || self.log_level.is_some();
        let jump = match (&self.jump, &self.reject_with) {
            (None, Some(_)) => Some("REJECT".to_owned()),
            (None, None) if logs => Some("LOG".to_owned()),
            (jump, _) => jump.clone(),
        };
        rule.push_option("-i", &self.in_interface)
            .push_option("-o", &self.out_interface)
            .push_match_module(explicit_modules, "multiport", !self.destination_ports.is_empty())
            .push_list("--dports", &self.destination_ports)
            .push_option("--source-port", &self.source_port)
            .push_option("--destination-port", &self.destination_port);
        match self.syn {
            Some(Syn::Match) => rule.0.push("--syn".to_owned()),
            Some(Syn::Negate) => rule.0.extend(["!".to_owned(), "--syn".to_owned()]),
            Some(Syn::Ignore) | None => {}
        }
        let uses_state_module = explicit_modules.iter().any(|name| name == "state");
        rule.push_match_module(
            explicit_modules,
            "conntrack",
            !self.ctstate.is_empty() && !uses_state_module,
        )
        .push_list(if uses_state_module { "--state" } else { "--ctstate" }, &self.ctstate)
        .push_match_module(
            explicit_modules,
            "iprange",
            self.src_range.is_some() || self.dst_range.is_some(),
        )
        .push_option("--src-range", &self.src_range)
        .push_option("--dst-range", &self.dst_range)
        .push_match_module(explicit_modules, "set", self.match_set.is_some())
        .push_option("--match-set", &self.match_set);
        rule.0.extend(self.match_set_flags.clone());
        rule.push_match_module(
            explicit_modules,
            "limit",
            self.limit.is_some() || self.limit_burst.is_some(),
        )
        .push_option("--limit", &self.limit)
        .push_option("--limit-burst", &self.limit_burst)
        .push_match_module(
            explicit_modules,
            "owner",
            self.uid_owner.is_some() || self.gid_owner.is_some(),
        )
        .push_option("--uid-owner", &self.uid_owner)
        .push_option("--gid-owner", &self.gid_owner)
        .push_option(
            if version == IpVersion::Ipv6 { "--icmpv6-type" } else { "--icmp-type" },
            &self.icmp_type,
        )
        .push_match_module(explicit_modules, "comment", self.comment.is_some())
        .push_option("--comment", &self.comment)
        .push_option("-j", &jump)
        .push_option("--log-prefix", &self.log_prefix)
        .push_option("--log-level", &self.log_level)
        .push_option("--to-destination", &self.to_destination)
        .push_option("--to-source", &self.to_source)
        .push_option("--to-ports", &self.to_ports)
        .push_option("--reject-with", &self.reject_with)
        .push_option("-g", &self.goto);
        rule.0
    }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if args.flush && args.policy.is_some() {
        return Err(PlanError::failed("`flush` and `policy` are mutually exclusive"));
    }
    let present = args.state != Some(State::Absent);
    let table = args.table.as_deref().unwrap_or("filter");
    let chain = args.chain.as_deref().unwrap_or_default();
    let versions: &[IpVersion] = match args.ip_version.unwrap_or(IpVersion::Ipv4) {
        IpVersion::Both => &[IpVersion::Ipv4, IpVersion::Ipv6],
        IpVersion::Ipv4 => &[IpVersion::Ipv4],
        IpVersion::Ipv6 => &[IpVersion::Ipv6],
    };
    let mut plan = ModulePlan::default();
    if args.action != Some(RulePosition::Insert) {
        plan.warn_unused(input, &["rule_num"], "it needs `action: insert`");
    }
    for version in versions {
        let program = if *version == IpVersion::Ipv6 { "ip6tables" } else { "iptables" };
        let wait = args.wait.as_deref().map_or(vec!["-w"], |wait| vec!["-w", wait]);
        let base_argv = [&[program], &wait[..], &["-t", table]].concat();
        let build_argv = |command: &str, rest: &[&str]| -> Vec<String> {
            let chain = Some(chain).filter(|chain| !chain.is_empty());
            let all = base_argv
                .iter()
                .chain([&command])
                .copied()
                .chain(chain)
                .chain(rest.iter().copied());
            all.map(str::to_owned).collect()
        };
        let mut add_change = |command: &str, rest: &[&str], reason: String| {
            let build_argv = build_argv(command, rest);
            plan.change(run(&build_argv.iter().map(String::as_str).collect::<Vec<_>>()), reason);
        };
        let query = |command: &str, rest: &[&str]| -> Result<Option<String>, PlanError> {
            let build_argv = build_argv(command, rest);
            let output = host_state.output(&query_command(
                &build_argv.iter().map(String::as_str).collect::<Vec<_>>(),
            ))?;
            Ok((output.status == 0).then(|| text(&output.stdout)))
        };
        let rule = args.rule(*version);
        let rule: Vec<&str> = rule.iter().map(String::as_str).collect();
        if args.flush {
            add_change("-F", &[], "a flush was requested".to_owned());
        } else if let Some(policy) = &args.policy {
            let current_rules = query("-S", &[])?.unwrap_or_default();
            if !current_rules.lines().any(|line| line == format!("-P {chain} {policy}")) {
                add_change("-P", &[policy], format!("the chain {chain} has a different policy"));
            }
        } else if rule.is_empty() {
            let exists = query("-S", &[])?.is_some();
            if exists != present && args.chain_management {
                let command = if present { "-N" } else { "-X" };
                add_change(
                    command,
                    &[],
                    format!("there is {} chain {chain}", if exists { "a" } else { "no" }),
                );
            }
        } else if query("-C", &rule)?.is_some() != present {
            let number = args.rule_num.as_deref();
            let (command, rest) = match (present, args.action) {
                (false, _) => ("-D", rule),
                (true, Some(RulePosition::Insert)) => ("-I", [number.as_slice(), &rule].concat()),
                (true, _) => ("-A", rule),
            };
            let status = if present { "does not exist" } else { "exists" };
            add_change(command, &rest, format!("the rule {status}"));
        }
    }
    plan.set_result("table", table);
    plan.set_result("chain", chain);
    plan.set_result("rule", args.rule(IpVersion::Ipv4).join(" "));
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{Change, Output, Read, ReadResult};
    use serde_json::json;

    use crate::modules::tests::{input, plan_with};

    #[test]
    fn a_rule_is_added_where_it_is_missing() {
        let command = |args, status| {
            let plan = plan_with("iptables", &input(args), |read| match read {
                Read::Command(_) => ReadResult::Output(Output { status, ..Output::default() }),
                Read::Path { .. } => ReadResult::Path(None),
                other => panic!("{other:?}"),
            });
            let changes = plan.unwrap().changes;
            let line = |change: &Change| match change {
                Change::Run(spec) => spec.argv.join(" "),
                other => panic!("{other:?}"),
            };
            changes.iter().map(line).collect::<Vec<_>>()
        };
        let args = json!({"chain": "INPUT", "protocol": "tcp", "destination_port": 22,
                          "ctstate": "NEW,ESTABLISHED", "jump": "ACCEPT", "source": "!10.0.0.1"});
        let rule = "INPUT -p tcp ! -s 10.0.0.1 --destination-port 22 -m conntrack \
                    --ctstate NEW,ESTABLISHED -j ACCEPT";
        assert_eq!(command(args.clone(), 1), [format!("iptables -w -t filter -A {rule}")]);
        assert!(command(args, 0).is_empty());
        let flush = json!({"table": "nat", "flush": true});
        assert_eq!(command(flush, 0), ["iptables -w -t nat -F"]);
    }
}
