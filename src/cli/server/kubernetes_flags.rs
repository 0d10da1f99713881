//! The Kubernetes flags of `server` and `agent`.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use k3sup_rs_node::node::config::NodeCommand;
use k3sup_rs_node::node::config::schema::{NodeFlag, NodeFlagKind, kubernetes_flags};

use super::{CommandLineFlag, repeated_flag};

/// Each flag's name, the name of its value, and its help.
#[rustfmt::skip]
const HELP: [(&str, &str, &str); 22] = [
    ("kubernetes-dir", "DIR", "Run Kubernetes, with the programs of a release in this directory"),
    ("cluster-cidr", "CIDR", "Network of the pods [default: 10.42.0.0/16]"),
    ("service-cidr", "CIDR", "Network of the Services [default: 10.43.0.0/16]"),
    ("cluster-dns", "IP", "Address of the DNS Service [default: the tenth in --service-cidr]"),
    ("cluster-domain", "DOMAIN", "DNS domain of the Services [default: cluster.local]"),
    ("service-node-port-range", "RANGE", "Ports of NodePort Services [default: 30000-32767]"),
    ("disable-agent", "BOOL", "Run no kubelet, and so no pods"),
    ("disable-kube-proxy", "BOOL", "Run no kube-proxy"),
    ("disable", "NAME", "Turn off the add-on local-storage or servicelb; may be repeated"),
    ("disable-network-policy", "BOOL", "Enforce no network policies"),
    ("default-local-storage-path", "DIR", "Directory of new local volumes [default: storage in --data-dir]"),
    ("cni", "bridge|none", "Pod network: a bridge with host routes, or your own plugin [default: bridge]"),
    ("container-runtime-endpoint", "SOCKET", "Use this container runtime instead of running containerd"),
    ("pause-image", "IMAGE", "Image of the pod sandboxes [default: containerd's at the first start]"),
    ("private-registry", "FILE", "Mirrors and credentials of registries, in the format of K3s's registries.yaml"),
    ("snapshotter", "NAME", "Snapshotter of containerd [default: overlayfs]"),
    ("resolv-conf", "FILE", "Upstream name servers of the pods [default: the host's]"),
    ("kube-apiserver-arg", "NAME=VALUE", "Extra argument of kube-apiserver; may be repeated"),
    ("kube-controller-manager-arg", "NAME=VALUE", "Extra argument of kube-controller-manager; may be repeated"),
    ("kube-scheduler-arg", "NAME=VALUE", "Extra argument of kube-scheduler; may be repeated"),
    ("kubelet-arg", "NAME=VALUE", "Extra argument of kubelet; may be repeated"),
    ("kube-proxy-arg", "NAME=VALUE", "Extra argument of kube-proxy; may be repeated"),
];

/// The values of the flags that a server, or else an agent, accepts.
#[derive(Debug, Default)]
pub(crate) struct KubernetesFlags<const IS_SERVER: bool>(Vec<(&'static str, Vec<String>)>);

impl<const IS_SERVER: bool> KubernetesFlags<IS_SERVER> {
    fn flags() -> impl Iterator<Item = &'static NodeFlag> {
        let command = if IS_SERVER { NodeCommand::Server } else { NodeCommand::Agent };
        kubernetes_flags().filter(move |flag| command.has(flag))
    }

    pub(crate) fn flag_values(&self) -> impl Iterator<Item = CommandLineFlag<'_>> {
        self.0.iter().map(|(name, values)| repeated_flag(name, values))
    }
}

fn argument(flag: &NodeFlag) -> Arg {
    let mut argument =
        Arg::new(flag.name).long(flag.name).help_heading("Kubernetes").action(ArgAction::Append);
    if let Some((_, value, help)) = HELP.iter().find(|(name, ..)| *name == flag.name) {
        argument = argument.value_name(value).help(*help);
    }
    match flag.kind {
        NodeFlagKind::Switch => {
            argument.num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        NodeFlagKind::Repeated => argument.allow_hyphen_values(true),
        _ => argument,
    }
}

impl<const IS_SERVER: bool> Args for KubernetesFlags<IS_SERVER> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::flags().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_SERVER: bool> FromArgMatches for KubernetesFlags<IS_SERVER> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = |flag: &NodeFlag| {
            (flag.name, matches.get_many(flag.name).into_iter().flatten().cloned().collect())
        };
        Ok(Self(Self::flags().map(values).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
