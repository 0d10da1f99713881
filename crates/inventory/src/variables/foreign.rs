//! The variables of k3s-io/k3s-ansible and timothystewart6/k3s-ansible that have no effect here,
//! with what to do instead. `inventory::k3s_ansible` translates the others.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition};
use k3sup_rs_protocol::layout::Role;
use serde_json::Value as Json;

use self::Replacement::{AddressInUse, Manifest, RoleAssigned, Variable};
use super::super::k3s_ansible::text_of;
use super::super::model::{Host, Inventory};
use super::references::template_of;

/// The variables whose address a server has, or leads to.
const ADDRESS_VARIABLES: [&str; 6] = [
    "api_vip",
    "api_endpoint",
    "loadbalancer_vip",
    "loadbalancer_address",
    "ansible_host",
    "inventory_hostname",
];

/// Evidence that an inventory achieves in another way what a variable asks for.
#[derive(Clone, Copy)]
enum Replacement {
    /// This variable is set.
    Variable(&'static str),
    /// A manifest or chart has this word in its name.
    Manifest(&'static str),
    /// One of the [`ADDRESS_VARIABLES`] has the address in this variable.
    AddressInUse(&'static str),
    /// The hosts of the group that the variable names have this role.
    RoleAssigned(Role),
}

/// Variables that have no effect.
pub(super) struct Unsupported {
    /// The names. A final `*` matches any ending.
    pub(super) names: &'static [&'static str],
    /// The values that ask for what happens anyway.
    pub(super) harmless: &'static [&'static str],
    /// Whether the cluster differs without the variable, even if another one's template reads it.
    pub(super) is_essential: bool,
    /// The variable without which k3s-ansible ignores these too.
    switch: Option<&'static str>,
    replacements: &'static [Replacement],
    pub(super) advice: &'static str,
}

const fn unsupported(names: &'static [&'static str], advice: &'static str) -> Unsupported {
    Unsupported {
        names,
        harmless: &[],
        is_essential: false,
        switch: None,
        replacements: &[],
        advice,
    }
}

impl Unsupported {
    const fn unless(self, harmless: &'static [&'static str]) -> Self {
        Self { harmless, ..self }
    }

    const fn essential(self) -> Self {
        Self { is_essential: true, ..self }
    }

    const fn only_with(self, switch: &'static str) -> Self {
        Self { switch: Some(switch), ..self }
    }

    const fn replaced_by(self, replacements: &'static [Replacement]) -> Self {
        Self { replacements, ..self }
    }

    /// Returns whether the cluster lacks what the variable `name` asks for on `host`.
    pub(super) fn is_missed(&self, name: &str, host: &Host, inventory: &Inventory) -> bool {
        let is_on = |switch: &str| {
            host.vars.get(switch).is_some_and(|var| template_of(var).is_none_or(|it| it != false))
        };
        let is_present = |replacement: &Replacement| match *replacement {
            Variable(other) => inventory.hosts.iter().any(|it| it.vars.get(other).is_some()),
            Manifest(word) => installs(inventory, word),
            AddressInUse(variable) => inventory.servers().any(|it| uses_address(it, variable)),
            RoleAssigned(role) => text_of(host, name).is_some_and(|group| {
                let mut members = inventory.hosts.iter().filter(|it| it.groups.contains(&group));
                inventory.groups.contains_key(&group) && members.all(|it| it.role == Some(role))
            }),
        };
        self.switch.is_none_or(is_on) && !self.replacements.iter().any(is_present)
    }
}

fn uses_address(server: &Host, variable: &str) -> bool {
    let Some(address) = text_of(server, variable) else { return false };
    let mut others = ADDRESS_VARIABLES.into_iter().filter_map(|name| text_of(server, name));
    others.any(|other| other.split('/').next() == Some(address.as_str()))
}

/// Returns whether the inventory seems to install the add-on with `word` in its name.
pub(super) fn installs(inventory: &Inventory, word: &str) -> bool {
    let sources = ["manifests", "extra_manifests", "charts", "files"];
    let values = inventory.servers().flat_map(|host| sources.map(|name| host.vars.get(name)));
    values.flatten().filter_map(template_of).map(Json::to_string).any(|text| text.contains(word))
}

pub(super) const UNSUPPORTED: &[Unsupported] = &[
    unsupported(
        &["k3s_server_location"],
        "the data is in /var/lib/rancher/k3s: mount the file system there, or make that path a \
         symbolic link",
    )
    .unless(&["/var/lib/rancher/k3s"])
    .essential(),
    unsupported(&["systemd_dir"], "units are written to /etc/systemd/system")
        .unless(&["/etc/systemd/system"]),
    unsupported(
        &["server_group", "group_name_master"],
        "make that group a child of the group `servers`",
    )
    .unless(&["server", "servers", "master"])
    .replaced_by(&[RoleAssigned(Role::Server)])
    .essential(),
    unsupported(&["agent_group"], "make that group a child of the group `agents`")
        .unless(&["agent", "agents", "node"])
        .replaced_by(&[RoleAssigned(Role::Agent)])
        .essential(),
    unsupported(
        &["user_kubectl"],
        "run `k3sup-rs kubeconfig`, or set `write-kubeconfig-mode` in `config`",
    )
    .unless(&["false"]),
    unsupported(
        &["extra_install_envs"],
        "K3s's installer is not run; set `k3s_env`, `k3s_selinux` or `k3s_artifact_url`",
    )
    .unless(&["{}"]),
    unsupported(&["opt_tls_san"], "set `tls_san`")
        .unless(&["[]"])
        .replaced_by(&[Variable("tls_san")]),
    unsupported(
        &["apiserver_endpoint"],
        "set `api_vip` to the address in `apiserver_endpoint`, or `api_endpoint` if kube-vip \
         already holds it",
    )
    .replaced_by(&[AddressInUse("apiserver_endpoint"), Manifest("kube-vip")])
    .essential(),
    unsupported(&["master_ip"], "set `api_endpoint` to the address in `master_ip`")
        .replaced_by(&[AddressInUse("master_ip")]),
    unsupported(
        &["kube_vip_lb_ip_range", "kube_vip_cloud_provider_*"],
        "add kube-vip and its cloud provider to `manifests` for Services of type LoadBalancer",
    )
    .only_with("kube_vip_lb_ip_range")
    .replaced_by(&[Manifest("kube-vip"), Manifest("metallb")])
    .essential(),
    unsupported(&["kube_vip_*"], "kube-vip is not installed; `api_vip` gives the API a virtual IP")
        .unless(&["false", "[]", "null"])
        .replaced_by(&[
            Variable("api_vip"),
            AddressInUse("apiserver_endpoint"),
            Manifest("kube-vip"),
        ]),
    unsupported(&["metal_lb_*"], "add MetalLB to `charts` for Services of type LoadBalancer")
        .replaced_by(&[Manifest("metallb"), Variable("kube_vip_lb_ip_range")])
        .essential(),
    unsupported(&["calico_*"], "add Calico to `charts`, or a new cluster has no pod network")
        .only_with("calico_iface")
        .replaced_by(&[Manifest("calico"), Manifest("tigera")])
        .essential(),
    unsupported(&["cilium_*"], "add Cilium to `charts`, or a new cluster has no pod network")
        .only_with("cilium_iface")
        .replaced_by(&[Manifest("cilium")])
        .essential(),
    unsupported(
        &["bpf_lb_*", "enable_bpf_masquerade", "kube_proxy_replacement"],
        "set these in the values of Cilium's chart",
    )
    .only_with("cilium_iface"),
    unsupported(&["node_name"], "add `--node-name` to `extra_server_args` or `extra_agent_args`"),
    unsupported(&["k3s_node_ip"], "set `node_ip`").replaced_by(&[Variable("node_ip")]),
    unsupported(&["flannel_iface"], "set `flannel-iface` in `config`"),
    unsupported(&["cluster_cidr"], "set `cluster-cidr` in `config`"),
    unsupported(&["k3s_master_taint"], "set `dedicated_control_plane` or `node_taints`")
        .unless(&["false"])
        .replaced_by(&[Variable("dedicated_control_plane"), Variable("node_taints")]),
    unsupported(
        &["extra_args", "server_init_args", "extra_server_init_args", "config_yaml"],
        "put these settings in `config`",
    )
    .unless(&[""]),
    unsupported(&["proxy_env"], "set `k3s_env: \"{{ proxy_env }}\"`")
        .replaced_by(&[Variable("k3s_env")])
        .essential(),
    unsupported(&["retry_count"], "set `k3s_start_timeout`")
        .replaced_by(&[Variable("k3s_start_timeout")]),
    unsupported(&["download_retries", "download_delay"], "if a download fails, run `up` again"),
    unsupported(&["log_destination"], "`k3sup-rs doctor` shows why a node does not start"),
    unsupported(
        &["k3s_create_kubectl_symlink", "k3s_create_crictl_symlink"],
        "the links are created as by K3s's installer",
    )
    .unless(&["true"]),
    unsupported(&["k3s_kubectl_binary"], "`k3s kubectl` is used").unless(&["k3s kubectl"]),
    unsupported(
        &["custom_reboot_command", "concurrent_reboots", "wait_seconds_after_reboot"],
        "`k3sup-rs reboot` reboots one host at a time; see `reboot_timeout`",
    ),
    unsupported(
        &["system_timezone", "secure_path", "disable_swap"],
        "prepare the hosts with a playbook of your own, and `k3sup-rs play`",
    )
    .unless(&["false", "Your/Timezone"]),
    unsupported(&["proxmox_lxc_*"], "configure the containers with k3s-ansible or by hand")
        .only_with("proxmox_lxc_configure"),
];

/// Returns the index and the entry for the variable `name`.
pub(super) fn find(name: &str) -> Option<(usize, &'static Unsupported)> {
    let matches = |pattern: &&str| {
        pattern.strip_suffix('*').map_or(*pattern == name, |prefix| name.starts_with(prefix))
    };
    UNSUPPORTED.iter().enumerate().find(|(_, entry)| entry.names.iter().any(matches))
}

/// Returns the one warning about all the `variables` that have no effect.
pub(super) fn summary(variables: &[(&str, &SourcePosition)]) -> Option<SourceDiagnostic> {
    let mut groups: BTreeMap<usize, (&Unsupported, BTreeSet<&str>)> = BTreeMap::new();
    for &(name, _) in variables {
        let (index, entry) = find(name)?;
        groups.entry(index).or_insert((entry, BTreeSet::new())).1.insert(name);
    }
    let mut shown: Vec<&str> = Vec::new();
    for (entry, names) in groups.values() {
        match entry.names {
            [pattern] if names.len() > 2 => shown.push(*pattern),
            _ => shown.extend(names.iter().copied()),
        }
    }
    let is_advised = |entry: &&Unsupported| entry.is_essential || groups.len() == 1;
    let entries = groups.values().map(|(entry, _)| *entry);
    let mut advice: Vec<&str> = entries.filter(is_advised).map(|entry| entry.advice).collect();
    if groups.len() > 1 {
        advice.push("see docs/guide/k3s-ansible.md");
    }
    let verb =
        if matches!(shown.as_slice(), [name] if !name.ends_with('*')) { "has" } else { "have" };
    let message = format!("k3s-ansible's `{}` {verb} no effect", shown.join("`, `"));
    let first = variables.iter().map(|(_, mark)| *mark).min()?;
    Some(first.finding(message).hint(advice.join("; ")))
}
