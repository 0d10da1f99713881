//! `sysctl` and `node_packages` on a real host. The machines share one kernel, so these steps set
//! only parameters of a machine's own network namespace, and load no module.

use crate::fleet::Fleet;
use crate::support::shown;

const FILE: &str = "/etc/sysctl.d/90-k3sup.conf";

/// Gives apt a local repository with the package `k3sup-test`, and saves dpkg's database.
const ADD_REPOSITORY: &str = r#"set -e
mkdir -p /run/packages && cd /run/packages
mkdir -p -m 755 source/DEBIAN state/lists/partial cache/archives/partial none
printf '%s\n' 'Package: k3sup-test' 'Version: 1' 'Architecture: all' 'Maintainer: none' \
    'Description: none' >source/DEBIAN/control
dpkg-deb --build source test.deb
{ cat source/DEBIAN/control; echo 'Filename: ./test.deb'; echo "Size: $(wc -c <test.deb)"
    echo "SHA256: $(sha256sum test.deb | cut -d ' ' -f 1)"; } >Packages
echo 'deb [trusted=yes] file:/run/packages ./' >sources.list
printf '%s\n' 'Dir::State "/run/packages/state";' 'Dir::State::status "/var/lib/dpkg/status";' \
    'Dir::Cache "/run/packages/cache";' 'Dir::Etc::sourcelist "/run/packages/sources.list";' \
    'Dir::Etc::sourceparts "/run/packages/none";' '#clear DPkg::Pre-Install-Pkgs;' \
    >/etc/apt/apt.conf.d/99test
cp -a /var/lib/dpkg ."#;

/// Leaves the host's files as they were, because the test later compares them.
const REMOVE_REPOSITORY: &str = "rm -r /etc/apt/apt.conf.d/99test /var/lib/dpkg && \
                                 cp -a /run/packages/dpkg /var/lib/ && rm -r /run/packages";

/// Installs a package that the host lacks, beside the virtual package `awk`.
fn agents_get_their_packages(fleet: &mut Fleet) {
    fleet.on("agent1", ADD_REPOSITORY);
    fleet.vars.insert("agents", "{node_packages: [k3sup-test, awk]}".to_owned());
    fleet.ok("up", &["--yes"]);
    assert!(fleet.on("agent1", "dpkg-query --status k3sup-test").contains("ok installed"));
    fleet.ok("up", &["--check"]);
    fleet.on("agent1", REMOVE_REPOSITORY);
}

fn set(fleet: &mut Fleet, sysctl: &str) {
    fleet.vars.insert("agents", format!("{{node_packages: [procps], sysctl: {{{sysctl}}}}}"));
}

fn keepalive_time(fleet: &Fleet, host: &str) -> String {
    fleet.on(host, "cat /proc/sys/net/ipv4/tcp_keepalive_time")
}

/// Leaves the agents with a parameter, which must then outlast a reboot and leave with `reset`.
pub fn agents_get_their_kernel_settings(fleet: &mut Fleet) {
    agents_get_their_packages(fleet);
    set(fleet, "net.ipv4.tcp_keepalive_time: 601");
    let said = fleet.ok("up", &["--yes", "--diff"]);
    assert!(said.contains("+net.ipv4.tcp_keepalive_time = 601"), "{said}");
    assert_ne!(keepalive_time(fleet, "server1"), "601");
    let file = fleet.on("agent1", &format!("cat {FILE}"));
    for (entry, expected) in [
        ("net.ipv4.tcp_keepalive_probse: 3", "Did you mean `net.ipv4.tcp_keepalive_probes`?"),
        ("net.ipv4.tcp_keepalive_probes: many", "the kernel refuses the value"),
    ] {
        set(fleet, &format!("net.ipv4.tcp_keepalive_time: 602, {entry}"));
        let output = fleet.run(&["up", "-i", &fleet.inventory(), "--yes"]);
        let text = shown(&output);
        assert!(!output.status.success() && text.contains(expected), "{text}");
        assert_eq!(keepalive_time(fleet, "agent1"), "601");
        assert_eq!(fleet.on("agent1", &format!("cat {FILE}")), file);
    }
    set(fleet, "net.ipv4.tcp_keepalive_time: 601");
    fleet.on("agent1", "echo 603 >/proc/sys/net/ipv4/tcp_keepalive_time");
    let said = fleet.ok("up", &["--yes"]);
    assert!(
        said.contains("on agent1: net.ipv4.tcp_keepalive_time is 603, should be 601"),
        "{said}"
    );
    assert_eq!(keepalive_time(fleet, "agent1"), "601");
}
