//! The variables of k3s-io/k3s-ansible and timothystewart6/k3s-ansible that have no effect here,
//! with what to do instead. `inventory::k3s_ansible` translates the others.

/// Variables that have no effect.
pub(super) struct Unsupported {
    /// The names. A final `*` matches any ending.
    pub(super) names: &'static [&'static str],
    /// The values that ask for what happens anyway.
    pub(super) harmless: &'static [&'static str],
    /// Whether the variable matters even if another variable's template reads it.
    pub(super) is_always_reported: bool,
    pub(super) advice: &'static str,
}

const fn unsupported(names: &'static [&'static str], advice: &'static str) -> Unsupported {
    Unsupported { names, harmless: &[], is_always_reported: false, advice }
}

impl Unsupported {
    const fn unless(self, harmless: &'static [&'static str]) -> Self {
        Self { harmless, ..self }
    }

    const fn always(self) -> Self {
        Self { is_always_reported: true, ..self }
    }
}

pub(super) const UNSUPPORTED: &[Unsupported] = &[
    unsupported(
        &["k3s_server_location"],
        "the data is in /var/lib/rancher/k3s; mount the file system there, or make that path a \
         symbolic link",
    )
    .unless(&["/var/lib/rancher/k3s"])
    .always(),
    unsupported(&["systemd_dir"], "units are written to /etc/systemd/system")
        .unless(&["/etc/systemd/system"]),
    unsupported(
        &["server_group", "group_name_master"],
        "make that group a child of the group `servers`",
    )
    .unless(&["server", "servers", "master"])
    .always(),
    unsupported(&["agent_group"], "make that group a child of the group `agents`")
        .unless(&["agent", "agents", "node"])
        .always(),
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
    unsupported(&["opt_tls_san"], "set `tls_san`").unless(&["[]"]),
    unsupported(&["apiserver_endpoint"], "nothing holds this address; set `api_vip` to it")
        .always(),
    unsupported(
        &["kube_vip_*"],
        "kube-vip is not installed; put the output of `k3sup-rs render kube-vip` in \
         `extra_manifests`, and see `kube_vip_image` and `loadbalancer_interface`",
    )
    .unless(&["false", "[]", "null"]),
    unsupported(
        &["metal_lb_*"],
        "MetalLB is not installed; put its manifests in `extra_manifests`",
    ),
    unsupported(
        &["calico_iface", "cilium_iface"],
        "Calico and Cilium are not installed, so without flannel the nodes have no pod network; \
         put their manifests in `extra_manifests`",
    )
    .always(),
    unsupported(
        &["calico_*", "cilium_*", "bpf_lb_*", "enable_bpf_masquerade", "kube_proxy_replacement"],
        "Calico and Cilium are not installed; put their manifests in `extra_manifests`",
    )
    .unless(&["false", "[]"]),
    unsupported(&["k3s_node_ip"], "set `node_ip`"),
    unsupported(&["flannel_iface"], "set `flannel-iface` in `config`"),
    unsupported(&["cluster_cidr"], "set `cluster-cidr` in `config`"),
    unsupported(&["k3s_master_taint"], "set `dedicated_control_plane` or `node_taints`")
        .unless(&["false"]),
    unsupported(&["extra_args", "server_init_args"], "put these settings in `config`")
        .unless(&[""]),
    unsupported(&["proxy_env"], "set `k3s_env`"),
    unsupported(&["retry_count"], "set `k3s_start_timeout`"),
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
        &["system_timezone", "secure_path", "disable_swap", "proxmox_lxc_*"],
        "prepare the hosts with a playbook of your own, and `k3sup-rs play`",
    )
    .unless(&["false", "Your/Timezone"]),
];

/// Returns the index and the entry for the variable `name`.
pub(super) fn find(name: &str) -> Option<(usize, &'static Unsupported)> {
    let matches = |pattern: &&str| {
        pattern.strip_suffix('*').map_or(*pattern == name, |prefix| name.starts_with(prefix))
    };
    UNSUPPORTED.iter().enumerate().find(|(_, entry)| entry.names.iter().any(matches))
}
