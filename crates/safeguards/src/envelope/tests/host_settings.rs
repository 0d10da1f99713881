//! `sysctl`, `kernel_modules` and `node_packages` in `up`. The hosts are lab hosts, which get only
//! the files; the tests of the module `k3sup_kernel` cover the running kernel.

use super::*;

const SYSCTL_FILE: &str = "etc/sysctl.d/90-k3sup.conf";
const MODULES_FILE: &str = "etc/modules-load.d/k3sup.conf";

/// Returns the lines of a host's file, without its header.
fn entries(project: &Project, host: &str, path: &str) -> Option<Vec<String>> {
    let file = project.world().hosts[host].files.get(&format!("/lab/{host}/{path}")).cloned()?;
    Some(String::from_utf8_lossy(&file.content?).lines().skip(1).map(str::to_owned).collect())
}

#[test]
fn the_hosts_follow_the_kernel_settings_of_their_groups_without_a_restart() {
    let site = "node_packages: [open-iscsi]\nkernel_modules: [dm_crypt]\n\
                sysctl: {net.ipv4.ip_forward: yes, net.ipv4.tcp_congestion_control: cubic}\n";
    for distribution in DISTRIBUTIONS {
        let mut project = Project::new(distribution, &["s1", "a1"]);
        project.write(SITE, site);
        project.write("group_vars/agents.yaml", "kernel_modules: [nvme_tcp]\n");
        project.up().unwrap();
        assert!(project.has_warning("`node_packages` is not applied to lab hosts"));
        assert!(project.world().hosts["s1"].packages.is_empty());
        assert!(!format!("{:?}", project.world().ran).contains("modprobe"));
        assert_eq!(entries(&project, "s1", MODULES_FILE).unwrap(), ["dm_crypt"]);
        assert_eq!(entries(&project, "a1", MODULES_FILE).unwrap(), ["nvme_tcp"]);
        assert_eq!(entries(&project, "a1", SYSCTL_FILE).unwrap()[0], "net.ipv4.ip_forward = 1");
        assert!(!project.up().unwrap().changed);

        project
            .world()
            .hosts
            .get_mut("a1")
            .unwrap()
            .files
            .remove(&format!("/lab/a1/{SYSCTL_FILE}"));
        assert!(project.up().unwrap().changed);
        assert_eq!(project.screen.plan, [format!("on a1: /lab/a1/{SYSCTL_FILE} does not exist")]);

        let started = project.world().started.len();
        project.edit(SITE, "cubic", "bbr");
        assert!(project.up().unwrap().changed);
        assert_eq!(project.screen.plan, ["sysctl.net.ipv4.tcp_congestion_control: cubic → bbr"]);
        project.write(SITE, "{}\n");
        project.up().unwrap();
        assert!(project.has_warning("`dm_crypt` leaves"), "{:?}", project.screen.warnings);
        assert_eq!(entries(&project, "s1", SYSCTL_FILE), None);
        assert_eq!(entries(&project, "a1", MODULES_FILE).unwrap(), ["nvme_tcp"]);
        assert_eq!(project.world().started.len(), started);
    }
}

#[test]
fn a_value_that_would_break_the_cluster_is_refused_before_any_change() {
    for (site, expected) in [
        ("sysctl: {net.ipv4.conf.cni0.forwarding: 0}", "would cut the pods off"),
        ("sysctl: {net.ipv4.ip_forward: 0}", "`net.ipv4.ip_forward: 0` would cut the pods off"),
        ("sysctl: {net/ipv4/conf/all/forwarding: no}", "would cut the pods off"),
        ("sysctl: {'-net.ipv4.conf.*.forwarding': '0'}", "would cut the pods off"),
        ("sysctl: [net.bridge.bridge-nf-call-iptables=0]", "off from Services"),
        (
            "sysctl: {net.ipv6.conf.all.disable_ipv6: 1}\nconfig: {cluster-cidr: '10.42.0.0/16,fd00::/56'}\nnode_ip: '10.0.0.1,fd01::1'",
            "would delete the IPv6 addresses",
        ),
        (
            "sysctl: {kernel.panic: 5}\nconfig: {protect-kernel-defaults: true}",
            "only if `kernel.panic` is 10",
        ),
        ("sysctl: {net.ipv4.tcp_rmem: [1, 2, 3]}", "must be a single value"),
    ] {
        let mut project = Project::new(Distribution::K3s, &["s1"]);
        project.write(SITE, site);
        let failure = project.up().expect_err(site);
        let has_place = failure.message.contains("site.yaml:1:");
        assert!(has_place && failure.message.contains(expected), "{site}: {failure:?}");
        assert_eq!((failure.code, project.world().changes), (ExitCode::BadInput, 0));
    }
}

#[test]
fn a_value_that_the_node_replaces_draws_a_warning() {
    let site = "sysctl: {kernel.panic: 5, net.netfilter.nf_conntrack_max: 9, net.ipv6.conf.all.disable_ipv6: 1}";
    let project = Project::running(Distribution::K3s, &["s1"], site);
    assert!(project.has_warning("the kubelet sets `kernel.panic` to 10"));
    assert!(project.has_warning("may replace `net.netfilter.nf_conntrack_max`"));
    assert_eq!(entries(&project, "s1", MODULES_FILE).unwrap(), ["nf_conntrack"]);
}

#[test]
fn variables_of_the_users_own_playbooks_are_left_alone() {
    for sysctl in ["[{name: net.ipv4.ip_forward, value: 0}]", "{enabled: true}", "{vm: {a: 1}}"] {
        let site = format!("sysctl: {sysctl}\nkernel_modules: [{{name: nfs}}]\n");
        let project = Project::running(Distribution::K3s, &["s1"], &site);
        for (name, path) in [("sysctl", SYSCTL_FILE), ("kernel_modules", MODULES_FILE)] {
            assert!(project.has_warning(&format!("`{name}` is not applied, because")), "{sysctl}");
            assert_eq!(entries(&project, "s1", path), None);
        }
    }
}
