//! Checks one host's operating system, CPUs, memory, ports and default route. A `forceable` finding
//! can be overridden with `--force`, and a `fixable` one is fixed by `preflight --fix`.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::Role;

use super::boot::{MEMORY_CONTROL_GROUP, is_raspberry_pi};
use super::cluster_facts::{ClusterFacts, HostObservation};
use super::limits::{
    AGENT_MEMORY_BYTES, LOAD_PER_CPU_MILLI, MEMORY_AVAILABLE_MIN_BYTES, SERVER_CPUS,
    SERVER_MEMORY_BYTES,
};
use super::text::format_size;
use crate::profile::Profile;
use crate::rolling::skew::Version;

/// The architectures for which binaries are built.
const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];

/// Runs all checks of this module.
pub(super) fn check(cluster: &ClusterFacts, host: &HostObservation) -> Vec<Problem> {
    let mut findings = Vec::new();
    if let Some(facts) = &host.facts {
        findings.push(check_system(facts));
        if host.role != Some(Role::LoadBalancer) {
            findings.push(check_processors(host, facts));
            findings.push(check_memory(host, facts));
            if Profile::of(cluster.distribution).needs_cgroups {
                findings.extend(check_cgroups(cluster, host, facts, host.k3s_version));
            }
        }
        findings.push(check_default_route(cluster, facts));
    }
    findings.extend(ports(host));
    findings
}

fn check_system(facts: &Facts) -> Problem {
    let os = format!("{} {}", facts.os_id, facts.os_version);
    let value = format!("{} {}", os.trim(), facts.architecture);
    if facts.service_manager == "none" {
        let message = "neither systemd nor OpenRC is running, so the node cannot be started";
        return Problem::failure(Check::System, value, message)
            .advise("use a machine that was booted with systemd or OpenRC, not a plain container");
    }
    if !ARCHITECTURES.contains(&facts.architecture.as_str()) {
        let message = format!("the architecture {} is untested", facts.architecture);
        return Problem::warning(Check::System, value, message)
            .advise("use a machine with x86_64 or aarch64");
    }
    Problem::passed(Check::System, value)
}

fn check_processors(host: &HostObservation, facts: &Facts) -> Problem {
    let load = host.vitals.map(|vitals| vitals.load_milli);
    let value = match load {
        Some(load) => format!("{}, load {}.{}", facts.cpus, load / 1000, load % 1000 / 100),
        None => facts.cpus.to_string(),
    };
    if host.is_server() && facts.cpus < SERVER_CPUS {
        let message =
            format!("a server needs {SERVER_CPUS} CPUs, but this host has {}", facts.cpus);
        return Problem::warning(Check::Processors, value, message)
            .advise("add a CPU to the machine");
    }
    if is_overloaded(host) {
        let message = "the CPUs are overloaded";
        return Problem::warning(Check::Processors, value, message)
            .advise("`top` shows the busy processes; move them, or add CPUs to the machine");
    }
    Problem::passed(Check::Processors, value)
}

/// Returns whether the load exceeds what the host's CPUs can handle.
pub(super) fn is_overloaded(host: &HostObservation) -> bool {
    let (Some(facts), Some(vitals)) = (&host.facts, host.vitals) else { return false };
    vitals.load_milli > LOAD_PER_CPU_MILLI * u64::from(facts.cpus.max(1))
}

fn check_memory(host: &HostObservation, facts: &Facts) -> Problem {
    let available = host.vitals.map(|vitals| vitals.memory_available_bytes);
    let value = format_size(facts.memory_bytes);
    let (required_bytes, requirement) = match host.role {
        Some(Role::Server) => (SERVER_MEMORY_BYTES, "a server needs 2 GiB"),
        _ => (AGENT_MEMORY_BYTES, "an agent needs 512 MiB"),
    };
    if facts.memory_bytes < required_bytes {
        let message = format!("{requirement} of memory, but this host has {value}");
        return Problem::warning(Check::Memory, value, message)
            .advise("give the machine more memory");
    }
    if let Some(available) = available.filter(|available| *available < MEMORY_AVAILABLE_MIN_BYTES) {
        let message = format!("only {} of memory are left", format_size(available));
        return Problem::warning(
            Check::Memory,
            format!("{} left", format_size(available)),
            message,
        )
        .advise("free up memory: `ps aux --sort -rss | head` shows the largest processes");
    }
    Problem::passed(Check::Memory, value)
}

/// Checks the cgroups for a `version` of Kubernetes. Lab hosts run no kubelet, so they are skipped.
pub(super) fn check_cgroups(
    cluster: &ClusterFacts,
    host: &HostObservation,
    facts: &Facts,
    version: Option<Version>,
) -> Option<Problem> {
    let cgroups = facts.cgroups?;
    if host.is_lab() {
        return None;
    }
    let value = format!("v{}", cgroups.version);
    if !cgroups.memory {
        let message = "the memory cgroup is disabled in the kernel, so containers cannot start";
        let cgroups = Problem::failure(Check::ControlGroups, "no memory", message);
        return Some(if is_raspberry_pi(facts) {
            let fix = Remedy::run("preflight --fix");
            let action = if host.view.is_some() {
                fix.which("enables it")
                    .then(Remedy::run(&format!("reboot --all --limit {}", host.name)))
            } else {
                fix.which("enables it and reboots the machine")
            };
            cgroups.advise(action).fixable()
        } else {
            cgroups.advise(format!(
                "add `{MEMORY_CONTROL_GROUP}` to the kernel command line, and reboot the \
                     machine"
            ))
        });
    }
    // A new host gets the cluster's version. The warning comes one minor version before it matters.
    let newest = || cluster.hosts.iter().filter_map(|host| host.k3s_version).max();
    let version = version.or_else(newest);
    let is_old_version = version.is_some() && version < Version::parse("1.34.0");
    if cgroups.version == 1 && !is_old_version {
        let message = "the host uses cgroup v1, on which Kubernetes 1.35 and later does not start";
        return Some(Problem::warning(Check::ControlGroups, value, message).advise(
            "boot the host with `systemd.unified_cgroup_hierarchy=1` on the kernel \
                 command line, or use a newer system. If it must stay on cgroup v1, set \
                 `kubelet_config: {failCgroupV1: false}` and apply that before any upgrade",
        ));
    }
    Some(Problem::passed(Check::ControlGroups, value))
}

fn check_default_route(cluster: &ClusterFacts, facts: &Facts) -> Problem {
    if facts.default_address.is_some() {
        let interface = facts.default_interface.as_deref().unwrap_or("yes");
        return Problem::passed(Check::Route, interface);
    }
    let message = "there is no default route";
    let action = "add a default route to the host's network configuration, so that every boot sets it; \
         without a router, use any free address of the node's network as the gateway";
    if Profile::of(cluster.distribution).needs_default_route {
        return Problem::failure(Check::Route, "none", message).forceable().advise(action);
    }
    Problem::warning(Check::Route, "none", message)
        .advise("set `node_ip` for this host if its detected address is not the right one")
}

fn ports(host: &HostObservation) -> Vec<Problem> {
    let Some(ports) = &host.ports else { return Vec::new() };
    let mut findings: Vec<Problem> = Vec::new();
    for observation in ports {
        let Some(holder) = &observation.taken_by else { continue };
        let message = format!("port {} is taken by {holder}", observation.port);
        if !findings.iter().any(|finding| finding.message == message) {
            let value = format!("{} taken", observation.port);
            let action = format!(
                "stop that process on {} (`ss -ltnp 'sport = :{}'` identifies it)",
                host.name, observation.port
            );
            findings.push(Problem::failure(Check::Ports, value, message).advise(action));
        }
    }
    if findings.is_empty() {
        let mut numbers: Vec<u16> = ports.iter().map(|observation| observation.port).collect();
        numbers.sort_unstable();
        numbers.dedup();
        findings.push(Problem::passed(Check::Ports, format!("{} free", numbers.len())));
    }
    findings
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;
    use k3sup_rs_protocol::layout::Distribution;
    use k3sup_rs_protocol::{Cgroups, Vitals};

    use super::*;
    use crate::checks::cluster_facts::PortObservation;
    use crate::checks::limits::MIB;

    fn host() -> HostObservation {
        let facts = Facts {
            os_id: "debian".to_owned(),
            os_version: "12".to_owned(),
            architecture: "x86_64".to_owned(),
            service_manager: "systemd".to_owned(),
            cpus: 2,
            memory_bytes: 2048 * MIB,
            default_address: Some("10.0.0.1".to_owned()),
            default_interface: Some("eth0".to_owned()),
            ..Facts::default()
        };
        HostObservation {
            role: Some(Role::Server),
            facts: Some(facts),
            ..HostObservation::default()
        }
    }

    fn with(change: impl FnOnce(&mut Facts)) -> HostObservation {
        let mut host = host();
        change(host.facts.as_mut().unwrap());
        host
    }

    /// Returns the severity, value and message of the finding for one check.
    fn finding_for(
        cluster: &ClusterFacts,
        host: &HostObservation,
        wanted: Check,
    ) -> (Severity, String, String) {
        let found =
            check(cluster, host).into_iter().find(|finding| finding.check == wanted).unwrap();
        (found.severity, found.value, found.message)
    }

    #[test]
    fn healthy_machine_passes_all_checks() {
        let findings = check(&ClusterFacts::default(), &host());
        assert!(findings.iter().all(|finding| finding.severity == Severity::Good), "{findings:?}");
        let values: Vec<&str> = findings.iter().map(|finding| finding.value.as_str()).collect();
        assert_eq!(values, ["debian 12 x86_64", "2", "2.0 GiB", "eth0"]);
    }

    #[test]
    fn requirements_depend_on_the_role() {
        let cluster = ClusterFacts::default();
        let severity = |host: &HostObservation, check| finding_for(&cluster, host, check).0;
        let cases = vec![
            (with(|facts| facts.cpus = 1), Check::Processors, Severity::Warning),
            (with(|facts| facts.memory_bytes = 1799 * MIB), Check::Memory, Severity::Warning),
            (with(|facts| facts.memory_bytes = 1800 * MIB), Check::Memory, Severity::Good),
            (
                with(|facts| "none".clone_into(&mut facts.service_manager)),
                Check::System,
                Severity::Bad,
            ),
            (
                with(|facts| "openrc".clone_into(&mut facts.service_manager)),
                Check::System,
                Severity::Good,
            ),
            (
                with(|facts| "riscv64".clone_into(&mut facts.architecture)),
                Check::System,
                Severity::Warning,
            ),
            (with(|facts| facts.default_address = None), Check::Route, Severity::Warning),
        ];
        for (host, check, expected) in cases {
            assert_eq!(severity(&host, check), expected, "{check:?}");
        }
        let mut agent = with(|facts| (facts.cpus, facts.memory_bytes) = (1, 512 * MIB));
        agent.role = Some(Role::Agent);
        assert_eq!(severity(&agent, Check::Processors), Severity::Good);
        assert_eq!(severity(&agent, Check::Memory), Severity::Good);
        let k3s = ClusterFacts { distribution: Distribution::K3s, ..ClusterFacts::default() };
        let unrouted = with(|facts| facts.default_address = None);
        assert_eq!(finding_for(&k3s, &unrouted, Check::Route).0, Severity::Bad);
    }

    #[test]
    fn without_the_memory_control_group_no_kubelet_starts() {
        let with = |version, check_memory, model: &str| {
            with(|facts| {
                facts.cgroups = Some(Cgroups { version, memory: check_memory });
                model.clone_into(&mut facts.model);
            })
        };
        let k3s = ClusterFacts { distribution: Distribution::K3s, ..ClusterFacts::default() };
        let pi = "Raspberry Pi 4 Model B Rev 1.2";
        let off = with(2, false, pi);
        let found = check(&k3s, &off);
        let found = found.iter().find(|found| found.check == Check::ControlGroups).unwrap();
        assert!(found.stops(true), "it cannot be forced");
        assert!(found.is_fixable && found.remedy.to_string().contains("--fix"), "{found:?}");
        let other = check(&k3s, &with(2, false, ""));
        let other = other.iter().find(|found| found.check == Check::ControlGroups).unwrap();
        assert!(!other.is_fixable, "its boot loader is not known: {other:?}");
        let severity = |host: &HostObservation| finding_for(&k3s, host, Check::ControlGroups).0;
        assert_eq!(severity(&with(2, true, pi)), Severity::Good);
        assert_eq!(severity(&with(1, true, "")), Severity::Warning);
        let own = check(&ClusterFacts::default(), &off);
        assert!(own.iter().all(|found| found.check != Check::ControlGroups), "no kubelets there");
    }

    #[test]
    fn high_load_and_low_memory_are_reported() {
        let mut host = host();
        let vitals = |load_milli, memory_available_bytes| {
            Some(Vitals { load_milli, memory_available_bytes, ..Vitals::default() })
        };
        host.vitals = vitals(4000, 1024 * MIB);
        assert_eq!(
            finding_for(&ClusterFacts::default(), &host, Check::Processors).0,
            Severity::Good
        );
        host.vitals = vitals(4100, 99 * MIB);
        let found = finding_for(&ClusterFacts::default(), &host, Check::Processors);
        assert_eq!(found.1, "2, load 4.1");
        assert_eq!(found.0, Severity::Warning);
        let found = finding_for(&ClusterFacts::default(), &host, Check::Memory);
        assert_eq!(found.2, "only 99 MiB of memory are left");
    }

    #[test]
    fn a_taken_port_is_named_once() {
        let mut host = host();
        let seen = |port, taken_by: Option<&str>| PortObservation {
            port,
            taken_by: taken_by.map(Into::into),
        };
        host.ports = Some(vec![seen(2379, None), seen(2379, None), seen(2380, None)]);
        assert_eq!(finding_for(&ClusterFacts::default(), &host, Check::Ports).1, "2 free");
        let nginx = Some("nginx (pid 8)");
        host.ports = Some(vec![seen(2379, nginx), seen(2379, nginx), seen(2380, None)]);
        let found = check(&ClusterFacts::default(), &host);
        let found: Vec<&Problem> =
            found.iter().filter(|found| found.check == Check::Ports).collect();
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].message, "port 2379 is taken by nginx (pid 8)");
        assert!(found[0].stops(true), "a taken port cannot be forced");
    }

    #[test]
    fn cgroup_v1_is_a_warning_only_near_the_version_that_refuses_it() {
        let severity = |version: &str| {
            let v1 = Some(Cgroups { version: 1, memory: true });
            let k3s_version = Version::parse(version);
            let host = HostObservation { k3s_version, ..with(|facts| facts.cgroups = v1) };
            let cluster =
                ClusterFacts { distribution: Distribution::K3s, ..ClusterFacts::default() };
            check_cgroups(&cluster, &host, host.facts.as_ref().unwrap(), k3s_version)
                .unwrap()
                .severity
        };
        assert_eq!(severity("v1.21.3+k3s1"), Severity::Good);
        assert_eq!(["v1.34.1+k3s1", "unknown"].map(severity), [Severity::Warning; 2]);
    }
}
