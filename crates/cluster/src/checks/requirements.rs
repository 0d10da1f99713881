//! Checks that a host has what a release of Kubernetes needs on the built-in node, and what the
//! inventory needs from its operating system.
//!
//! A finding is bad only if the requirement is new to the host, so a working cluster is not refused.

use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_protocol::layout::Distribution;

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::machine::check_cgroups;
use crate::rolling::skew::Version;

/// A major and a minor version.
type Series = (u64, u64);

/// Precedes all releases.
const ALWAYS: Series = (0, 0);

/// The release in which the kubelet's `failCgroupV1` became the default (KEP-5573).
const NEEDS_CGROUP_V2: Series = (1, 35);

/// The last release whose published kubelet is known to be linked against glibc.
const LAST_WITH_GLIBC: Series = (1, 35);

/// From each release on, the oldest containerd with which the kubelet starts. It needs version 1 of
/// the CRI, and later the call `RuntimeConfig` (KEP-4033).
const REQUIRED_CONTAINERD: [(Series, Series); 2] = [((1, 38), (2, 0)), (ALWAYS, (1, 6))];

/// From each release on, the oldest series that containerd's `RELEASES.md` recommends. Its patch
/// levels are ignored, because distributions apply fixes without raising them.
const RECOMMENDED_CONTAINERD: [(Series, Series); 2] = [((1, 36), (2, 2)), ((1, 35), (1, 7))];

/// What a host offers to the built-in node's kubelet.
#[derive(Clone, Debug, Default)]
pub struct KubeletInspection {
    /// The release that the host runs.
    pub installed: Option<Version>,
    /// The release that it is going to run.
    pub target: Option<Version>,
    /// The major and minor version of the containerd that is installed, or that `up` would install.
    pub containerd: Option<(u64, u64)>,
    /// Whether the kubelet's settings let it start on cgroup v1.
    pub accepts_cgroup_v1: bool,
    /// What the host is known to lack, and `up` cannot install.
    pub missing: Vec<Prerequisite>,
}

/// A part of the operating system that the cluster needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prerequisite {
    /// The container runtime.
    Containerd,
    /// The reference CNI plugins.
    CniPlugins,
    /// The dynamic loader that upstream's kubelet names.
    Glibc,
    /// The kernel module `br_netfilter`.
    BridgeFilter,
    /// Alpine's repository `community`, for keepalived.
    CommunityRepository,
    /// keepalived, on a system whose root is read-only.
    Keepalived,
    /// The directory in which SELinux expects the scripts of keepalived.
    WritableScriptDirectory,
    /// K3s's policy for SELinux, on SUSE.
    SelinuxPolicy,
    /// The permissive mode of SELinux on Debian, whose default policy lets no pod start.
    PermissiveSelinux,
}

impl KubeletInspection {
    /// Rates a violation of a requirement that applies from the release `since` on.
    fn rate(&self, finding: Problem, since: Series) -> Problem {
        if self.installed.is_some_and(|installed| installed.major_minor() >= since) {
            return finding.rated(Severity::Warning);
        }
        finding.forceable()
    }
}

/// Returns whether `settings` (flags, YAML or JSON) let a kubelet start on cgroup v1.
pub fn accepts_cgroup_v1(settings: &str) -> bool {
    settings.lines().any(|line| {
        let code = line.split('#').next().unwrap_or_default().replace([' ', '"', '\''], "");
        code.contains("fail-cgroupv1=false") || code.contains("failCgroupV1:false")
    })
}

/// Returns the findings about `host`, of which only the name, the facts and the view are used.
pub fn check(
    cluster: &ClusterFacts,
    host: &HostObservation,
    kubelet: &KubeletInspection,
) -> Vec<Problem> {
    let target = kubelet.target.map_or(ALWAYS, Version::major_minor);
    let mut findings = Vec::from_iter(cgroups(cluster, host, kubelet, target));
    let missing = kubelet.missing.iter().map(|it| kubelet.rate(missing(*it, target), ALWAYS));
    let why = "the built-in node runs pods with the host's own runtime, libraries and kernel";
    findings.extend(missing.chain(containerd(kubelet, target)).map(|it| it.with_impact(why)));
    findings.into_iter().map(|finding| finding.on(&host.name)).collect()
}

fn cgroups(
    cluster: &ClusterFacts,
    host: &HostObservation,
    kubelet: &KubeletInspection,
    target: Series,
) -> Option<Problem> {
    let facts = host.facts.as_ref()?;
    let finding = check_cgroups(cluster, host, facts, kubelet.target)?;
    Some(match facts.cgroups? {
        // Pods without a memory limit may work without it.
        cgroups if !cgroups.memory => kubelet.rate(finding, ALWAYS),
        _ if kubelet.accepts_cgroup_v1 => Problem::passed(finding.check, finding.value),
        cgroups if cgroups.version == 1 && target >= NEEDS_CGROUP_V2 => {
            kubelet.rate(finding.rated(Severity::Bad), NEEDS_CGROUP_V2)
        }
        _ => finding,
    })
}

fn containerd(kubelet: &KubeletInspection, target: Series) -> Option<Problem> {
    let found = kubelet.containerd?;
    let unmet = |table: [(Series, Series); 2]| {
        table.into_iter().find(|(since, oldest)| target >= *since && found < *oldest)
    };
    let (required, recommended) = (unmet(REQUIRED_CONTAINERD), unmet(RECOMMENDED_CONTAINERD));
    let [found, target, advised] = [found, target, recommended.or(required)?.1]
        .map(|(major, minor)| format!("{major}.{minor}"));
    let value = format!("containerd {found}");
    let finding = if let Some((since, _)) = required {
        let message = format!("Kubernetes {target} does not start with {value}");
        kubelet.rate(Problem::failure(Check::System, value, message), since)
    } else {
        let message = format!("{value} is older than recommended for Kubernetes {target}");
        Problem::warning(Check::System, value, message)
    };
    Some(finding.advise(format!(
        "install containerd {advised} or later, from a newer release of the system or as the \
         package containerd.io of Docker's repository"
    )))
}

/// Returns the finding for a host of K3s, which starts without the module.
pub(super) fn missing_bridge_filter() -> Problem {
    missing(Prerequisite::BridgeFilter, ALWAYS).rated(Severity::Warning)
}

/// Returns the finding for a `prerequisite` of the inventory. K3s starts without its policy, and a
/// node that runs is not refused.
pub(super) fn unmet(
    cluster: &ClusterFacts,
    host: &HostObservation,
    prerequisite: Prerequisite,
) -> Problem {
    let finding = missing(prerequisite, ALWAYS);
    // K3s supports SELinux, so the user may have a policy of their own for it.
    let may_work = cluster.distribution == Distribution::K3s
        && matches!(prerequisite, Prerequisite::SelinuxPolicy | Prerequisite::PermissiveSelinux);
    if may_work || host.view.is_some() {
        return finding.rated(Severity::Warning);
    }
    finding.forceable()
}

fn missing(prerequisite: Prerequisite, target: Series) -> Problem {
    let (value, message, action) = match prerequisite {
        Prerequisite::Containerd => (
            "no containerd",
            "containerd is not installed, and no enabled repository has it",
            "save https://download.docker.com/linux/rhel/docker-ce.repo in /etc/yum.repos.d, or \
             set `distribution: k3s`, which includes containerd",
        ),
        Prerequisite::CniPlugins => (
            "no CNI plugins",
            "the CNI plugins are not installed, and no enabled repository has them",
            "unpack a release of https://github.com/containernetworking/plugins in /opt/cni/bin",
        ),
        Prerequisite::Glibc => (
            "no glibc",
            "the host has no glibc, which upstream's kubelet needs at least up to 1.35",
            "install a compatibility layer, such as Alpine's gcompat; or supply a static kubelet in \
             `kubernetes_bin_dir`; or set `distribution: k3s`",
        ),
        Prerequisite::BridgeFilter => (
            "no br_netfilter",
            "the running kernel cannot load the module br_netfilter, which Services need",
            "install kmod and the kernel's modules (kernel-modules-extra on RHEL 10), and reboot if \
             the kernel was upgraded. If the host is a container, load the module outside it",
        ),
        Prerequisite::CommunityRepository => (
            "no keepalived",
            "`api_vip` needs keepalived, and no enabled repository has it",
            "enable the repository `community` in /etc/apk/repositories",
        ),
        Prerequisite::Keepalived => (
            "no keepalived",
            "`api_vip` needs keepalived, which `up` cannot install on a read-only system",
            "run `transactional-update pkg install keepalived` on the host, and reboot it",
        ),
        Prerequisite::WritableScriptDirectory => (
            "read-only /usr",
            "with SELinux, `api_vip` needs a script in /usr/libexec/keepalived, which is read-only",
            "remove `api_vip`, and put a load balancer in front of the servers instead",
        ),
        Prerequisite::SelinuxPolicy => (
            "no k3s-selinux",
            "SELinux is enabled, but K3s's policy is missing, and `up` does not install it on SUSE",
            "install the package k3s-selinux on the host, or set `k3s_selinux: false`",
        ),
        Prerequisite::PermissiveSelinux => (
            "SELinux",
            "SELinux is enforcing, and with this system's default policy no pod starts",
            "run `setenforce 0` on the host, and set `SELINUX=permissive` in /etc/selinux/config",
        ),
    };
    if prerequisite == Prerequisite::Glibc && target > LAST_WITH_GLIBC {
        return Problem::warning(Check::System, value, message).advise(action);
    }
    Problem::failure(Check::System, value, message).advise(action)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{Cgroups, Facts};

    use super::Severity::{Bad, Good, Warning};
    use super::*;

    fn kubelet(installed: Option<u8>, target: u8) -> KubeletInspection {
        let version = |minor| Version::parse(&format!("1.{minor}.0"));
        let (installed, target) = (installed.and_then(version), version(target));
        KubeletInspection { installed, target, ..KubeletInspection::default() }
    }

    fn worst(version: u8, memory: bool, kubelet: &KubeletInspection) -> Severity {
        let facts = Facts { cgroups: Some(Cgroups { version, memory }), ..Facts::default() };
        let host = HostObservation { facts: Some(facts), ..HostObservation::default() };
        check(&ClusterFacts::default(), &host, kubelet).iter().map(|it| it.severity).max().unwrap()
    }

    #[test]
    fn cgroups_refuse_only_a_release_that_newly_needs_them() {
        for (version, memory, installed, target, expected) in [
            (2, false, None, 34, Bad),
            (2, false, Some(33), 34, Warning),
            (2, true, None, 35, Good),
            (1, true, None, 33, Good),
            (1, true, None, 34, Warning),
            (1, true, None, 35, Bad),
            (1, true, Some(34), 35, Bad),
            (1, true, Some(35), 36, Warning),
        ] {
            let kubelet = kubelet(installed, target);
            assert_eq!(worst(version, memory, &kubelet), expected, "v{version} {kubelet:?}");
        }
        let accepting = KubeletInspection { accepts_cgroup_v1: true, ..kubelet(Some(34), 35) };
        assert_eq!(worst(1, true, &accepting), Good);
    }

    #[test]
    fn containerd_is_refused_only_where_the_kubelet_would_not_start() {
        for (series, installed, target, expected) in [
            ((1, 4), None, 32, Bad),
            ((1, 6), None, 34, Good),
            ((1, 6), Some(34), 35, Warning),
            ((1, 7), None, 35, Good),
            ((1, 7), None, 37, Warning),
            ((1, 7), Some(37), 38, Bad),
            ((1, 7), Some(38), 38, Warning),
            ((2, 1), None, 38, Warning),
            ((2, 2), None, 38, Good),
        ] {
            let it = KubeletInspection { containerd: Some(series), ..kubelet(installed, target) };
            assert_eq!(worst(2, true, &it), expected, "{it:?}");
        }
    }

    #[test]
    fn a_missing_part_refuses_only_a_new_node() {
        for (part, installed, target, expected) in [
            (Prerequisite::Containerd, None, 36, Bad),
            (Prerequisite::BridgeFilter, Some(34), 35, Warning),
            (Prerequisite::Glibc, None, 35, Bad),
            (Prerequisite::Glibc, None, 36, Warning),
        ] {
            let it = KubeletInspection { missing: vec![part], ..kubelet(installed, target) };
            assert_eq!(worst(2, true, &it), expected, "{it:?}");
        }
    }

    #[test]
    fn only_a_new_node_is_refused_for_its_system_and_never_for_the_policy() {
        let new = HostObservation::default();
        let view = Some(k3sup_rs_protocol::view::ClusterView::default());
        let running = HostObservation { view, ..HostObservation::default() };
        let [k3s, built_in] = [Distribution::K3s, Distribution::Embedded]
            .map(|distribution| ClusterFacts { distribution, ..ClusterFacts::default() });
        assert!(unmet(&k3s, &new, Prerequisite::Keepalived).stops(false));
        assert!(!unmet(&k3s, &new, Prerequisite::Keepalived).stops(true));
        assert_eq!(unmet(&k3s, &running, Prerequisite::Keepalived).severity, Warning);
        assert_eq!(unmet(&k3s, &new, Prerequisite::SelinuxPolicy).severity, Warning);
        assert_eq!(unmet(&k3s, &new, Prerequisite::PermissiveSelinux).severity, Warning);
        assert!(unmet(&built_in, &new, Prerequisite::PermissiveSelinux).stops(false));
    }

    #[test]
    fn the_setting_is_found_as_a_flag_and_in_a_kubelet_configuration() {
        for (settings, expected) in [
            ("  - fail-cgroupv1=false", true),
            ("failCgroupV1: false # until the reinstall", true),
            (r#"[[], {"failCgroupV1": false}]"#, true),
            ("failCgroupV1: true", false),
            ("# - fail-cgroupv1=false", false),
        ] {
            assert_eq!(accepts_cgroup_v1(settings), expected, "{settings}");
        }
    }
}
