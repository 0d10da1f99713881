//! The settings of a host that Rust code reads, with their types and the catalog's defaults.
//!
//! The module `stages` validates and resolves each host's values once. This view reads a
//! value only when it is asked for: a lookup may have side effects, and a command must not depend on
//! a setting that it does not use.

use std::net::IpAddr;

use k3sup_rs_cluster::checks::requirements::accepts_cgroup_v1;
use k3sup_rs_cluster::virtual_ip::parse_address;
use k3sup_rs_core::address_range::AddressRange;
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::{Engine, Vars};
use serde_json::{Map, Value as Json, json};

use super::catalog::default_value;

/// The result of an expression that is undefined.
const UNSET: &str = "k3sup_unset";

/// The settings of one host. One that cannot be evaluated, as before its facts are gathered, counts as not set.
#[derive(Clone, Copy)]
pub struct NodeSettings<'a> {
    vars: &'a Vars,
}

/// Declares a method for each setting. Its path is its name, unless the entry has another.
macro_rules! settings {
    (@path $name:ident) => { stringify!($name) };
    (@path $name:ident $path:expr) => { $path };
    ($($name:ident: $type:ty $(= $path:expr)?,)*) => {
        impl NodeSettings<'_> {
            $(
                #[doc = concat!("Returns the setting `", stringify!($name), "`.")]
                pub fn $name(self) -> $type {
                    FromSetting::from_setting(self.value(settings!(@path $name $($path)?)))
                }
            )*
        }

        #[cfg(test)]
        const PATHS: &[&str] = &[$(settings!(@path $name $($path)?)),*];
    };
}

settings! {
    agent_batch: Option<usize>,
    agent_token: Option<String>,
    api_endpoint: Option<String>,
    api_port: Option<u16>,
    api_vip: Option<String>,
    api_vip_router_id: Option<u8>,
    cni: Option<String>,
    config: Map<String, Json>,
    datastore_endpoint: Option<String>,
    doctor_acknowledged: Vec<String>,
    doctor_image: Option<String>,
    drain: bool,
    drain_force: bool,
    drain_grace_period: Option<u64>,
    drain_ready_timeout: Option<u64>,
    drain_selector: Option<String>,
    drain_timeout: Option<String>,
    files: Json,
    helm_artifact_url: String,
    helm_version: String,
    hook_after: Option<String> = "hooks.after",
    hook_before: Option<String> = "hooks.before",
    k3s_bin_dir: Json,
    k3s_binary: Json,
    k3s_channel: Json,
    k3s_env: Map<String, Json>,
    k3s_selinux: bool,
    k3s_version: Json,
    kubelet_config: Map<String, Json>,
    kubernetes_artifact_url: String,
    kubernetes_bin_dir: Json,
    kubernetes_dns: bool,
    kubernetes_version: Option<String>,
    loadbalancer: String,
    loadbalancer_address: Option<String>,
    loadbalancer_bind: String,
    loadbalancer_ports: Vec<u16>,
    loadbalancer_vip: Option<String>,
    maintenance_ignore: Vec<String>,
    maintenance_node_time: Option<u64>,
    maintenance_timeout: Option<u64>,
    manifests_no_wait: Vec<String>,
    manifests_timeout: Option<u64>,
    node_ip: Vec<String>,
    node_packages: Vec<String>,
    pod_check: bool,
    s3_config_secret: Option<String> = "snapshot.s3.config_secret",
    s3_retention: Option<usize> = "snapshot.s3.retention",
    s3_secret_key: Option<String> = "snapshot.s3.secret_key",
    server_role: Option<String>,
    service_addresses: Vec<String>,
    service_environment: Map<String, Json>,
    snapshot_name: Option<String> = "snapshot.name",
    snapshot_retention: Option<usize> = "snapshot.retention",
    snapshot_s3: Json = "snapshot.s3",
    tls_san: Vec<String>,
    upgrade_check_apis: bool,
    upgrade_snapshot: bool,
    volume_restic_url: String,
    volume_restic_version: String,
    volume_restore: bool,
    volume_restore_except: String,

    bind_address: Option<String> = "config.bind-address",
    cluster_cidr: Vec<String> = "config.cluster-cidr",
    cluster_domain: Option<String> = "config.cluster-domain",
    container_runtime_endpoint: Option<String> = "config.container-runtime-endpoint",
    data_dir: Option<String> = "config.data-dir",
    disable_agent: bool = "config.disable-agent",
    disable: Vec<String> = "config.disable",
    disable_network_policy: bool = "config.disable-network-policy",
    etcd_arg: Vec<String> = "config.etcd-arg",
    etcd_s3_retention: Option<usize> = "config.etcd-s3-retention",
    etcd_s3_secret_key: Option<String> = "config.etcd-s3-secret-key",
    etcd_snapshot_dir: Option<String> = "config.etcd-snapshot-dir",
    etcd_snapshot_name: Option<String> = "config.etcd-snapshot-name",
    etcd_snapshot_retention: Option<usize> = "config.etcd-snapshot-retention",
    flannel_backend: Option<String> = "config.flannel-backend",
    flannel_iface: Option<String> = "config.flannel-iface",
    https_listen_port: Option<u16> = "config.https-listen-port",
    kube_apiserver_arg: Vec<String> = "config.kube-apiserver-arg",
    kube_apiserver_arg_additions: Vec<String> = "config.kube-apiserver-arg+",
    kube_proxy_arg: Vec<String> = "config.kube-proxy-arg",
    kubelet_arg: Vec<String> = "config.kubelet-arg",
    lb_server_port: Option<u16> = "config.lb-server-port",
    log_file: Option<String> = "config.log",
    node_name: Option<String> = "config.node-name",
    protect_kernel_defaults: String = "config.protect-kernel-defaults",
    secrets_encryption: bool = "config.secrets-encryption",

    ansible_host: Option<String>,
    ansible_hostname: Option<String>,
    ansible_nodename: Option<String>,
    ansible_ssh_host: Option<String>,
    given_node_name: Option<String> = crate::GIVEN_NODE_NAME,
}

impl<'a> NodeSettings<'a> {
    /// Returns the settings of the host with these variables.
    pub fn of(vars: &'a Vars) -> Self {
        Self { vars }
    }

    /// Returns `key` of `config` as text, for a caller that also reads that key elsewhere. Commas join a list.
    pub fn config_text(self, key: &str) -> Option<String> {
        let items = Vec::<String>::from_setting(self.given(&format!("config.{key}"))?);
        Some(items.join(",")).filter(|text| !text.is_empty())
    }

    /// Returns the port of a server's supervisor.
    pub fn server_port(self) -> u16 {
        // Without an endpoint in front of the built-in servers, `api_port` is their own port.
        let is_own = |_: &u16| self.kubernetes_version().is_some() && self.api_endpoint().is_none();
        let port = self.https_listen_port().or_else(|| self.api_port().filter(is_own));
        port.unwrap_or(SUPERVISOR_PORT)
    }

    /// Returns `node_ip`, or the first of its two addresses on a dual-stack node.
    pub fn first_node_ip(self) -> Option<String> {
        Some(self.node_ip().first()?.split(',').next()?.trim().to_owned())
    }

    /// Returns the servers' virtual IP address.
    pub fn api_vip_address(self) -> Option<IpAddr> {
        parse_address(&self.api_vip()?)
    }

    /// Returns the file of the API server's audit log, if it writes one.
    pub fn audit_log_path(self) -> Option<String> {
        let arguments = [self.kube_apiserver_arg(), self.kube_apiserver_arg_additions()].concat();
        let mut arguments = arguments.iter().rev().map(|it| it.trim_start_matches('-'));
        let path = arguments.find_map(|it| it.strip_prefix("audit-log-path="))?;
        path.starts_with('/').then(|| path.to_owned())
    }

    /// Returns whether kube-proxy runs in IPVS mode.
    pub fn uses_ipvs(self) -> bool {
        self.kube_proxy_arg().iter().any(|argument| argument.ends_with("proxy-mode=ipvs"))
    }

    /// Returns the ranges of `service_addresses`.
    pub fn service_ranges(self) -> Vec<AddressRange> {
        let lists = self.service_addresses();
        lists
            .iter()
            .flat_map(|list| list.split(','))
            .filter_map(|text| text.trim().parse().ok())
            .collect()
    }

    /// Returns the load balancers' virtual IP address, without its prefix length.
    pub fn loadbalancer_vip_address(self) -> Option<String> {
        self.loadbalancer_vip()?.split('/').next().map(str::to_owned)
    }

    /// Returns the address or DNS name of the host `name`. `ansible_ssh_host` counts only if there is
    /// no other, because it is often a public address beside a private one.
    pub fn host_address(self, name: &str) -> String {
        let ssh_host = || self.ansible_ssh_host().filter(|_| name.parse::<IpAddr>().is_err());
        self.ansible_host().or_else(ssh_host).unwrap_or_else(|| name.to_owned())
    }

    /// Returns the environment of the node's service, which has a variable per distribution.
    pub fn environment(self) -> Map<String, Json> {
        Some(self.service_environment())
            .filter(|map| !map.is_empty())
            .unwrap_or_else(|| self.k3s_env())
    }

    /// Returns whether the inventory lets the kubelet start with cgroup v1.
    pub fn accepts_cgroup_v1(self) -> bool {
        accepts_cgroup_v1(&json!([self.kubelet_arg(), self.kubelet_config()]).to_string())
    }

    /// Returns the value at `path`, or else its default, or else null.
    fn value(self, path: &str) -> Json {
        let default = || {
            let [built_in, k3s] = [Distribution::Embedded, Distribution::K3s]
                .map(|distribution| default_value(path, distribution));
            let is_k3s = || self.given("distribution").is_some_and(|name| name == "k3s");
            if built_in != k3s && is_k3s() { k3s } else { built_in }
        };
        self.given(path).or_else(default).unwrap_or_default()
    }

    fn given(self, path: &str) -> Option<Json> {
        let mut names = path.split('.');
        // Most hosts do not define the variable, and there may be many hosts.
        let name = names.next().filter(|name| self.vars.get(name).is_some())?;
        let expression = names.fold(name.to_owned(), |outer, key| format!("{outer}['{key}']"));
        let template = json!(format!("{{{{ {expression} | default('{UNSET}') }}}}"));
        let evaluated = Engine::new().evaluate(&template, self.vars).ok()?;
        Some(evaluated.value).filter(|value| value != UNSET)
    }
}

/// The type of a setting. A value of another form converts like null.
trait FromSetting {
    fn from_setting(value: Json) -> Self;
}

impl FromSetting for Json {
    fn from_setting(value: Json) -> Self {
        value
    }
}

impl FromSetting for Map<String, Json> {
    fn from_setting(value: Json) -> Self {
        if let Json::Object(map) = value { map } else { Self::new() }
    }
}

impl FromSetting for String {
    fn from_setting(value: Json) -> Self {
        match value {
            Json::String(text) => text,
            Json::Number(_) | Json::Bool(_) => value.to_string(),
            _ => Self::new(),
        }
    }
}

/// Converts like the filter `bool`.
impl FromSetting for bool {
    fn from_setting(value: Json) -> Self {
        matches!(&*String::from_setting(value).to_lowercase(), "yes" | "on" | "true" | "1")
    }
}

/// Neither an empty text nor a Boolean, such as `api_vip: false`, gives a value.
impl<T: std::str::FromStr> FromSetting for Option<T> {
    fn from_setting(value: Json) -> Self {
        if value.is_boolean() || value.is_null() {
            return None;
        }
        Some(String::from_setting(value)).filter(|text| !text.is_empty())?.parse().ok()
    }
}

/// Nested lists are flattened, and a single value is a list of one.
impl<T: std::str::FromStr> FromSetting for Vec<T> {
    fn from_setting(value: Json) -> Self {
        if let Json::Array(items) = value {
            return items.into_iter().flat_map(Self::from_setting).collect();
        }
        Option::from_setting(String::from_setting(value).into()).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::k3s::flags;
    use k3sup_rs_template::Var;

    use super::*;
    use crate::variables::catalog::find_path;
    use crate::{CONNECTION_VARIABLES, GIVEN_NODE_NAME};

    fn vars(values: &Json) -> Vars {
        let mut vars = Vars::new();
        for (name, value) in values.as_object().unwrap() {
            vars.set(name, Var::Template(value.clone()));
        }
        vars
    }

    #[test]
    fn every_setting_is_a_variable_of_the_catalog_a_flag_or_a_variable_of_ansible() {
        let others = ["ansible_hostname", "ansible_nodename", GIVEN_NODE_NAME];
        for path in PATHS {
            let is_known = find_path(path).is_some()
                || path.trim_suffix("+").strip_prefix("config.").and_then(flags::find).is_some()
                || CONNECTION_VARIABLES.contains(path)
                || others.contains(path);
            assert!(is_known, "{path}");
        }
    }

    #[test]
    fn a_setting_that_is_missing_or_needs_facts_has_its_default() {
        let vars = vars(&json!({
            "distribution": "k3s",
            "snapshot": { "name": "nightly" },
            "drain_timeout": "{{ ansible_uptime_seconds }}",
            "api_vip": "{{ ansible_eth1.ipv4.address }}",
        }));
        let settings = NodeSettings::of(&vars);
        assert_eq!(settings.snapshot_name().as_deref(), Some("nightly"));
        assert_eq!((settings.snapshot_retention(), settings.s3_retention()), (Some(5), None));
        assert_eq!(settings.drain_timeout().as_deref(), Some("120s"));
        assert_eq!(settings.api_vip(), None);
        assert!(settings.drain() && !settings.drain_force());
        assert_eq!(settings.loadbalancer_ports(), [6443]);
        assert_eq!(NodeSettings::of(&Vars::new()).loadbalancer_ports(), [6443, 2379]);
    }

    #[test]
    fn values_are_converted_from_the_forms_that_inventories_use() {
        let vars = vars(&json!({
            "drain": "no",
            "api_port": "{{ 7000 + 443 }}",
            "kubernetes_version": "v1.34.3",
            "node_packages": "curl",
            "config": { "disable-agent": "Yes", "node-ip": ["10.0.0.1", ["fd00::1"]], "debug": true },
        }));
        let settings = NodeSettings::of(&vars);
        assert!(!settings.drain() && settings.disable_agent());
        assert_eq!(settings.server_port(), 7443);
        assert_eq!(settings.node_packages(), ["curl"]);
        assert_eq!(settings.config_text("node-ip").as_deref(), Some("10.0.0.1,fd00::1"));
        assert_eq!(settings.config_text("debug").as_deref(), Some("true"));
        assert_eq!(settings.config_text("node-name"), None);
    }
}
