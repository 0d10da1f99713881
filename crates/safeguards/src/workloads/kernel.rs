//! The variables `sysctl` and `kernel_modules`: whether they are meant for `up`, and whether the
//! cluster can live with them.

use std::collections::BTreeSet;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_inventory::variables::validation_problem;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Engine, Var, Vars, plain_text};
use serde_json::{Map, Value as Json, json};

use crate::Run;
use crate::observe::ClusterRun as _;

/// The clusters that a value harms.
#[derive(Clone, Copy)]
enum Scope {
    Kubernetes,
    /// Those with the distribution's own pod network.
    Bridge,
    Ipv6Pods,
    /// Those whose hosts or pods use IPv6.
    Ipv6,
}

const NO_FORWARDING: &str = "would cut the pods off from the network";
const NO_CONTAINERS: &str = "would keep containers from starting";

/// The parameters with the value that breaks a running cluster, and its consequence.
const HARMFUL_VALUES: [(&str, i64, Scope, &str); 15] = [
    ("net.ipv4.ip_forward", 0, Scope::Kubernetes, NO_FORWARDING),
    ("net.ipv4.conf.all.forwarding", 0, Scope::Kubernetes, NO_FORWARDING),
    ("net.ipv4.conf.default.forwarding", 0, Scope::Kubernetes, NO_FORWARDING),
    ("net.ipv6.conf.all.forwarding", 0, Scope::Ipv6Pods, NO_FORWARDING),
    ("net.ipv6.conf.default.forwarding", 0, Scope::Ipv6Pods, NO_FORWARDING),
    ("net.ipv6.conf.all.disable_ipv6", 1, Scope::Ipv6, "would delete the IPv6 addresses in use"),
    ("net.ipv6.conf.default.disable_ipv6", 1, Scope::Ipv6Pods, "would leave pods without IPv6"),
    ("net.bridge.bridge-nf-call-iptables", 0, Scope::Bridge, "would cut pods off from Services"),
    ("kernel.modules_disabled", 1, Scope::Kubernetes, "would keep the node from loading modules"),
    ("vm.overcommit_memory", 2, Scope::Kubernetes, "would deny memory to running pods"),
    ("user.max_ipc_namespaces", 0, Scope::Kubernetes, NO_CONTAINERS),
    ("user.max_mnt_namespaces", 0, Scope::Kubernetes, NO_CONTAINERS),
    ("user.max_net_namespaces", 0, Scope::Kubernetes, NO_CONTAINERS),
    ("user.max_pid_namespaces", 0, Scope::Kubernetes, NO_CONTAINERS),
    ("user.max_uts_namespaces", 0, Scope::Kubernetes, NO_CONTAINERS),
];

/// The values that the kubelet sets when it starts or, with `protect-kernel-defaults`, requires
/// (Kubernetes, `setupKernelTunables`).
const KUBELET_VALUES: [(&str, i64); 6] = [
    ("vm.overcommit_memory", 1),
    ("vm.panic_on_oom", 0),
    ("kernel.panic", 10),
    ("kernel.panic_on_oops", 1),
    ("kernel.keys.root_maxkeys", 1_000_000),
    ("kernel.keys.root_maxbytes", 25_000_000),
];

/// The parameters that K3s or kube-proxy set when they start (K3s, `pkg/agent/syssetup`).
const CONNTRACK_PARAMETERS: [&str; 3] = [
    "net.netfilter.nf_conntrack_max",
    "net.netfilter.nf_conntrack_tcp_timeout_established",
    "net.netfilter.nf_conntrack_tcp_timeout_close_wait",
];

/// Checks the variables of each node.
struct KernelCheck<'a> {
    engine: &'a Engine,
    has_kubernetes: bool,
    has_bridge: bool,
    has_ipv6_nodes: bool,
    has_ipv6_logins: bool,
    /// The interface of the default route of the host that is being checked.
    uplink: Option<String>,
    warnings: BTreeSet<String>,
}

/// Sets each node's `k3sup_kernel_settings` to the arguments of the module `k3sup_kernel`.
pub(super) fn prepare(run: &mut Run<'_>) -> Result<(), Failure> {
    let engine = &run.context.engine;
    let mut hosts = run.hosts_with_vars();
    hosts.retain(|(host, _)| matches!(host.role, Some(Role::Server | Role::Agent)));
    let is_used = hosts.iter().any(|(_, vars)| vars.get("sysctl").is_some());
    let any_has = |texts: fn(NodeSettings<'_>) -> Vec<String>, part: &str| {
        let mut all = hosts.iter().flat_map(|(_, vars)| texts(NodeSettings::of(vars)));
        is_used && all.any(|text| text.to_lowercase().contains(part))
    };
    let has_kubernetes = run.cluster.has_kubernetes();
    let mut check = KernelCheck {
        engine,
        has_kubernetes,
        has_bridge: has_kubernetes
            && !any_has(
                |node| node.cni().into_iter().chain(node.flannel_backend()).collect(),
                "none",
            ),
        has_ipv6_nodes: any_has(|node| [node.node_ip(), node.cluster_cidr()].concat(), ":"),
        has_ipv6_logins: any_has(|node| Vec::from_iter(node.ansible_host()), ":"),
        uplink: None,
        warnings: BTreeSet::new(),
    };
    let mut host_vars = Vec::new();
    for (host, vars) in hosts.iter().filter(|(host, _)| !host.is_read_only) {
        let Some(facts) = host.facts else { continue };
        check.uplink.clone_from(&facts.default_interface);
        let settings = check.settings(vars).map_err(|(variable, reason)| {
            let inventory = run.policy.participation.map(|it| &it.envelope().inventory);
            let mark = inventory.and_then(|it| it.host(host.name)?.marks.get(variable));
            let place = mark.map_or_default(|mark| format!("{mark}: "));
            let message = format!("{place}`{variable}` of {}: {reason}", host.name);
            Failure::new(ExitCode::BadInput, run.context.masker.mask(&message))
                .hint("correct or delete the entry; nothing was changed")
        })?;
        host_vars.push((host.name.to_owned(), settings));
        for name in ["kernel_modules", "node_packages", "sysctl"] {
            if facts.lab_root.is_some() && vars.get(name).is_some() {
                check.warnings.insert(format!(
                    "`{name}` is not applied to lab hosts, which share this machine's kernel and packages"
                ));
            }
        }
    }
    for warning in check.warnings {
        run.context.warn(warning);
    }
    for (host, settings) in host_vars {
        let vars = run.cluster.extra_host_vars.entry(host).or_default();
        vars.insert("k3sup_kernel_settings".to_owned(), settings);
    }
    Ok(())
}

fn has_parameter(value: &Json) -> bool {
    value.as_object().is_some_and(|map| map.keys().any(|key| key.contains(['.', '/'])))
}

/// Returns whether `key`, in any notation of sysctl.d(5), sets the parameter `name`.
fn sets(key: &str, name: &str) -> bool {
    let key = key.trim_start_matches('-').replace('/', ".");
    match key.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => key == name,
    }
}

impl KernelCheck<'_> {
    /// Returns a host's `k3sup_kernel_settings`, or the variable to refuse with the reason.
    fn settings(&mut self, vars: &Vars) -> Result<Var, (&'static str, String)> {
        let (mut settings, mut is_secret) = (Map::new(), false);
        for (name, key, empty) in
            [("kernel_modules", "modules", json!([])), ("sysctl", "sysctl", json!({}))]
        {
            let read = self.read(vars, name, empty).map_err(|reason| (name, reason))?;
            if let Some((value, has_secret)) = read {
                settings.insert(key.to_owned(), value);
                is_secret |= has_secret;
            } else {
                self.warnings.insert(format!(
                    "`{name}` is not applied, because it has another form than docs/guide/host-settings.md describes"
                ));
            }
        }
        let node = NodeSettings::of(vars);
        let is_on = |text: &str| ["true", "t", "1"].contains(&text.to_lowercase().as_str());
        let field = node.kubelet_config().get("protectKernelDefaults").map_or_default(plain_text);
        let is_protected =
            self.has_kubernetes && (is_on(&node.protect_kernel_defaults()) || is_on(&field));
        for (key, value) in settings.get("sysctl").and_then(Json::as_object).into_iter().flatten() {
            self.check_parameter(vars, key, value, is_protected).map_err(|it| ("sysctl", it))?;
        }
        let retained = KUBELET_VALUES.iter().filter(|_| is_protected).map(|(name, _)| *name);
        settings.insert("retain".to_owned(), retained.collect());
        Ok(Var::data(settings.into(), is_secret))
    }

    /// Returns the value of the variable `name`, and whether it holds a secret. Returns `None` if
    /// its form shows that it belongs to the user's own playbooks.
    fn read(&self, vars: &Vars, name: &str, empty: Json) -> Result<Option<(Json, bool)>, String> {
        let Some(var) = vars.get(name) else { return Ok(Some((empty, false))) };
        if let Some(problem) = validation_problem(vars, name) {
            let is_meant = name == "sysctl"
                && matches!(var, Var::Plain(value) | Var::Template(value) | Var::Sensitive { value, .. }
                    if has_parameter(value));
            return if is_meant { Err(problem.to_owned()) } else { Ok(None) };
        }
        let template = json!(format!("{{{{ {name} | default(none) }}}}"));
        let evaluated = self.engine.evaluate(&template, vars).map_err(|it| it.to_string())?;
        let value = if evaluated.value.is_null() { empty.clone() } else { evaluated.value };
        let is_meant = value == empty || name != "sysctl" || has_parameter(&value);
        Ok(is_meant.then_some((value, evaluated.secret)))
    }

    /// Fails if the value would harm the cluster, and warns if the node would replace it.
    fn check_parameter(
        &mut self,
        vars: &Vars,
        key: &str,
        value: &Json,
        is_protected: bool,
    ) -> Result<(), String> {
        let parse = |text: &str| text.trim().trim_start_matches("0x").parse::<i64>().ok();
        let number = value.as_i64().or_else(|| parse(value.as_str()?));
        for (name, harmful, scope, consequence) in HARMFUL_VALUES {
            let applies = match scope {
                Scope::Kubernetes => self.has_kubernetes,
                Scope::Bridge => self.has_bridge,
                Scope::Ipv6Pods => self.has_kubernetes && self.has_ipv6_nodes,
                Scope::Ipv6 => self.has_ipv6_nodes || self.has_ipv6_logins,
            };
            if applies && sets(key, name) && number == Some(harmful) {
                return Err(format!("`{key}: {harmful}` {consequence}"));
            }
        }
        if !self.has_kubernetes {
            return Ok(());
        }
        let mut interfaces = self.uplink.as_deref().into_iter().chain(["cni0", "flannel.1"]);
        if number == Some(0)
            && interfaces.any(|it| sets(key, &format!("net.ipv4.conf.{it}.forwarding")))
        {
            return Err(format!("`{key}: 0` {NO_FORWARDING}"));
        }
        if let Some((_, required)) =
            KUBELET_VALUES.into_iter().find(|it| sets(key, it.0) && number != Some(it.1))
        {
            if is_protected {
                return Err(format!(
                    "with `protect-kernel-defaults`, the kubelet starts only if `{key}` is {required}"
                ));
            }
            self.warnings
                .insert(format!("`sysctl`: the kubelet sets `{key}` to {required} at each start"));
        }
        if CONNTRACK_PARAMETERS.iter().any(|name| sets(key, name))
            && !NodeSettings::of(vars).kube_proxy_arg().concat().contains("conntrack-")
        {
            self.warnings.insert(format!(
                "`sysctl`: the node may replace `{key}` at each start; use the `conntrack-` flags in `config.kube-proxy-arg` instead"
            ));
        }
        Ok(())
    }
}
