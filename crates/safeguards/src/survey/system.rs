//! Inspects the parts of a host's operating system that pods depend on.

use k3sup_rs_cluster::checks::FirewallInspection;
use k3sup_rs_cluster::checks::requirements::{KubeletInspection, Prerequisite, accepts_cgroup_v1};
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::ReadResult;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::variables::vars::PlayVars;

use super::reader::Reader;
use crate::address::NodeLocation;
use crate::distribution::node_reads;
use crate::node::settings_of;
use crate::phases::has_phase;
use crate::{Phase, Run};

/// Prints the name of the active firewall, and then its rules.
const FIREWALL_SCRIPT: &str = r#"export LC_ALL=C
rules=$(ufw status verbose)
case $rules in "Status: active"*) printf 'ufw\n%s\n' "$rules"; exit ;; esac
firewall-cmd --state >/dev/null && echo firewalld && firewall-cmd --get-active-zones"#;

/// Prints what Alpine and SUSE lack, one fact a line.
const SYSTEM_SCRIPT: &str = r#"
if [ -x /usr/sbin/transactional-update ] && grep -qE '^[^ ]+ / [^ ]+ ro[ ,]' /proc/mounts; then echo read-only; fi
[ -e /usr/share/selinux/packages/k3s.pp ] || echo no-policy
[ ! -e /usr/sbin/keepalived ] || exit 0
echo no-keepalived
if [ -e /etc/apk/repositories ] && ! grep -qs '^[^#]*/community' /etc/apk/repositories /etc/apk/repositories.d/*; then
    [ -n "$(apk search --exact keepalived 2>/dev/null)" ] || echo no-community
fi
"#;

/// Inspects a built-in node for its installed release if that `is_kept`, or else for the
/// inventory's.
pub(super) fn inspect_kubelet(
    run: &Run<'_>,
    host: &HostRun,
    location: &NodeLocation,
    is_kept: bool,
    reader: &mut Reader<'_>,
) -> KubeletInspection {
    let no_play = PlayVars::default();
    let vars = run.scope(&no_play).host(host);
    let settings = NodeSettings::of(&vars);
    let config = &location.layout.config_file;
    let drop_ins = format!("{}/agent/etc/kubelet.conf.d", location.layout.data_dir);
    let paths: [&str; 3] = [config, &format!("{config}.d"), &drop_ins];
    let output = reader.script(include_str!("requirements.sh"), &paths);
    let mut kubelet = parse_requirements(&output.unwrap_or_default());
    let link = node_reads(location).installed_release().and_then(|read| reader.get(read));
    if let Some(ReadResult::Path(Some(link))) = link {
        kubelet.installed = link.target.as_deref().and_then(Version::parse);
    }
    let configured = settings.kubernetes_version().as_deref().and_then(Version::parse);
    kubelet.target = kubelet.installed.filter(|_| is_kept).or(configured);
    // An upgrade does not write the inventory's settings.
    if !has_phase(run, Phase::ResolveRelease) || has_phase(run, Phase::CheckBootstrap) {
        kubelet.accepts_cgroup_v1 |= settings.accepts_cgroup_v1();
    }
    if settings.container_runtime_endpoint().is_some() {
        kubelet.containerd = None;
        kubelet.missing.retain(|part| *part != Prerequisite::Containerd);
    }
    // The user's own build may be static. `up` runs it before it changes a node.
    if vars.get("kubernetes_bin_dir").is_some() || vars.get("kubernetes_artifact_url").is_some() {
        kubelet.missing.retain(|part| *part != Prerequisite::Glibc);
    }
    kubelet
}

/// Returns what the inventory needs of the host's system, and `up` cannot provide there.
pub(super) fn unmet_prerequisites(
    run: &Run<'_>,
    host: &HostRun,
    location: &NodeLocation,
    reader: &mut Reader<'_>,
) -> Vec<Prerequisite> {
    let Some(facts) = host.facts() else { return Vec::new() };
    let is_like = |name: &str| facts.os_id.contains(name) || facts.os_like.contains(name);
    if is_like("debian") && facts.selinux == "enforcing" && run.cluster.has_kubelet(host.name()) {
        return vec![Prerequisite::PermissiveSelinux];
    }
    let is_suse = is_like("suse");
    if !is_suse && facts.os_id != "alpine" {
        return Vec::new();
    }
    let has_selinux = !facts.selinux.is_empty();
    let needs = Needs {
        virtual_ip: host.is_server() && settings_of(host).api_vip().is_some(),
        policy: is_suse && has_selinux && location.k3s.is_some() && settings_of(host).k3s_selinux(),
        has_selinux,
    };
    if !needs.virtual_ip && !needs.policy {
        return Vec::new();
    }
    needs.unmet(&reader.script(SYSTEM_SCRIPT, &[]).unwrap_or_default())
}

/// What the inventory asks of a host's operating system.
#[derive(Clone, Copy)]
struct Needs {
    virtual_ip: bool,
    /// K3s's policy for SELinux.
    policy: bool,
    has_selinux: bool,
}

impl Needs {
    /// Compares the needs with the `output` of [`SYSTEM_SCRIPT`].
    fn unmet(self, output: &str) -> Vec<Prerequisite> {
        let has = |fact: &str| output.lines().any(|line| line == fact);
        let is_read_only = self.virtual_ip && has("read-only");
        let all = [
            (self.virtual_ip && has("no-community"), Prerequisite::CommunityRepository),
            (is_read_only && self.has_selinux, Prerequisite::WritableScriptDirectory),
            (is_read_only && !self.has_selinux && has("no-keepalived"), Prerequisite::Keepalived),
            (self.policy && has("no-policy"), Prerequisite::SelinuxPolicy),
        ];
        all.into_iter().filter_map(|(is_unmet, it)| is_unmet.then_some(it)).collect()
    }
}

pub(super) fn inspect_firewall(
    is_managed: bool,
    reader: &mut Reader<'_>,
) -> Option<FirewallInspection> {
    let output = reader.script(FIREWALL_SCRIPT, &[])?;
    let (program, rules) = output.split_once('\n')?;
    let mut firewall = FirewallInspection::default();
    program.clone_into(&mut firewall.program);
    rules.clone_into(&mut firewall.rules);
    firewall.is_managed = is_managed;
    Some(firewall)
}

fn parse_requirements(output: &str) -> KubeletInspection {
    let mut kubelet = KubeletInspection::default();
    for fact in output.lines().filter_map(|line| line.split_once(' ')) {
        match fact {
            ("setting", line) => kubelet.accepts_cgroup_v1 |= accepts_cgroup_v1(line),
            ("containerd", version) => {
                let mut numbers = version.trim_start_matches('v').split('.');
                let mut next = || numbers.next()?.parse::<u64>().ok();
                kubelet.containerd = next().zip(next());
            }
            ("missing", "containerd") => kubelet.missing.push(Prerequisite::Containerd),
            ("missing", "plugins") => kubelet.missing.push(Prerequisite::CniPlugins),
            ("missing", "glibc") => kubelet.missing.push(Prerequisite::Glibc),
            ("missing", "br_netfilter") => kubelet.missing.push(Prerequisite::BridgeFilter),
            _ => {}
        }
    }
    kubelet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_lacks_only_what_the_inventory_needs() {
        let plain = Needs { virtual_ip: false, policy: false, has_selinux: false };
        let with_address = Needs { virtual_ip: true, ..plain };
        let confined = Needs { policy: true, has_selinux: true, ..with_address };
        let (alpine, micro_os) =
            ("no-keepalived\nno-community", "read-only\nno-policy\nno-keepalived");
        assert!(plain.unmet(alpine).is_empty() && plain.unmet(micro_os).is_empty());
        assert!(confined.unmet("no-keepalived").is_empty());
        assert_eq!(with_address.unmet(alpine), [Prerequisite::CommunityRepository]);
        assert_eq!(with_address.unmet(micro_os), [Prerequisite::Keepalived]);
        assert_eq!(
            confined.unmet(micro_os),
            [Prerequisite::WritableScriptDirectory, Prerequisite::SelinuxPolicy]
        );
    }

    #[test]
    fn the_versions_of_programs_and_packages_are_parsed() {
        for (version, expected) in [
            ("1.6.20~ds1 1.6.20~ds1-1+b1", Some((1, 6))),
            ("v2.1.4 75cb2b7", Some((2, 1))),
            ("1.7.28-0ubuntu1~24.04.1", Some((1, 7))),
            ("(none)", None),
        ] {
            assert_eq!(parse_requirements(&format!("containerd {version}")).containerd, expected);
        }
    }
}
