//! Accounts for every file that creates warnings or bad findings: a test follows advice of that
//! file, or a line here says why none does.

use super::coverage::{product, sources};

/// The tests that follow the advice of a file, or the reason that there are none.
#[derive(Clone, Copy)]
enum Coverage {
    /// These faults of `tests/hosts/chaos/faults` provoke it, and their test follows it.
    Faults(&'static [&'static str]),
    /// This function in `tests` follows it.
    FollowedIn(&'static str),
    /// It needs another kernel, clock, machine ID or physical link than a container shares with its host.
    NeedsMachine,
    /// It needs load balancers or a virtual IP, which the table of faults does not set up.
    NeedsBalancers,
    /// It needs a firewall or a route of the user's, which the table of faults does not set up.
    NeedsNetwork,
    /// It needs months, or a long history of the cluster.
    NeedsTime,
    /// It needs a Secret that was written past the encryption, or a snapshot or backup that fails.
    NeedsDamage,
    /// The advice is to change the user's applications, the inventory or the hardware.
    NeedsDecision,
    /// The advice is to repeat the user's own command, which the finding does not contain.
    Repeats,
}

use Coverage::{
    Faults, FollowedIn, NeedsBalancers, NeedsDamage, NeedsDecision, NeedsMachine, NeedsNetwork,
    NeedsTime, Repeats,
};

/// The files below `crates`. The tests of a file need not reach each of its findings.
const FILES: &[(&str, Coverage)] = &[
    ("cluster/src/checks/addresses.rs", Faults(&["new-address", "all-new-addresses"])),
    ("cluster/src/checks/balancers.rs", NeedsBalancers),
    ("cluster/src/checks/certificates.rs", NeedsTime),
    ("cluster/src/checks/clock.rs", NeedsMachine),
    ("cluster/src/checks/data.rs", NeedsDecision),
    ("cluster/src/checks/disks.rs", Faults(&["disk-full", "disk-read-only"])),
    ("cluster/src/checks/firewall.rs", NeedsNetwork),
    ("cluster/src/checks/identity.rs", NeedsMachine),
    (
        "cluster/src/checks/installation.rs",
        Faults(&[
            "disabled",
            "unit-missing",
            "binary-missing",
            "config-damaged",
            "certificate-damaged",
        ]),
    ),
    ("cluster/src/checks/leader.rs", NeedsTime),
    ("cluster/src/checks/link.rs", NeedsMachine),
    ("cluster/src/checks/machine.rs", Faults(&["port-taken"])),
    (
        "cluster/src/checks/member_data.rs",
        Faults(&["member-removed", "store-wiped", "store-damaged"]),
    ),
    ("cluster/src/checks/mod.rs", Faults(&["power-cut", "cable-pulled", "sshd-stopped"])),
    ("cluster/src/checks/network.rs", Faults(&["peer-port-blocked", "large-packets-lost"])),
    ("cluster/src/checks/nodes.rs", Faults(&["stopped", "hung", "kubelet-missing"])),
    ("cluster/src/checks/requirements.rs", NeedsMachine),
    (
        "cluster/src/checks/routes.rs",
        FollowedIn("manual_real_k3s_hints_lead_to_a_first_cluster_with_dns"),
    ),
    ("cluster/src/checks/secrets.rs", NeedsDamage),
    ("cluster/src/checks/snapshots.rs", NeedsDamage),
    ("cluster/src/checks/store.rs", Faults(&["nospace-alarm"])),
    ("cluster/src/checks/virtual_ip.rs", NeedsBalancers),
    ("cluster/src/checks/workloads.rs", NeedsDecision),
    (
        "cluster/src/health/control_plane.rs",
        FollowedIn("the_advice_for_a_deleted_binding_restores_it"),
    ),
    ("cluster/src/health/dns.rs", Faults(&["dns-scaled-to-zero", "dns-service-deleted"])),
    (
        "cluster/src/health/network.rs",
        Faults(&["forwarding-off", "service-rules-flushed", "pod-traffic-blocked"]),
    ),
    ("cluster/src/health/nodes.rs", Faults(&["cordoned", "kubelet-port-blocked", "runc-broken"])),
    ("cluster/src/health/objects.rs", FollowedIn("doctor_finds_stale_dns_and_dead_extensions")),
    (
        "cluster/src/health/workloads.rs",
        FollowedIn("the_advice_for_localhost_and_a_missed_edit_opens_the_service"),
    ),
    (
        "ops/src/preflight/backups.rs",
        FollowedIn("a_snapshot_from_before_a_rotation_elsewhere_is_superseded"),
    ),
    ("ops/src/preflight/mod.rs", Repeats),
    ("ops/src/kubeconfig/personal.rs", FollowedIn("doctor_reports_a_credential_that_expires")),
    ("kube/src/conditions/mod.rs", FollowedIn("a_restart_waits_for_storage")),
    ("ops/src/kubernetes/doctor.rs", NeedsDamage),
    ("safeguards/src/transaction/conditions.rs", NeedsDamage),
    (
        "ops/src/preflight/total_loss.rs",
        FollowedIn("a_snapshot_from_before_a_rotation_elsewhere_is_superseded"),
    ),
    ("safeguards/src/envelope/identity/discrepancy.rs", NeedsDecision),
    (
        "safeguards/src/envelope/unfinished.rs",
        FollowedIn("ca_rotation_keeps_clients_working_and_retires_the_old_cas"),
    ),
    ("safeguards/src/token/mod.rs", Faults(&["token-wrong", "inventory-wrong-token"])),
];

/// The ways to create a problem that `doctor` reports.
const CONSTRUCTORS: [&str; 4] =
    ["Problem::warning(", "Problem::failure(", "warning(Aspect::", "bad(Aspect::"];

#[test]
fn the_advice_of_every_file_of_findings_is_followed_or_has_a_reason() {
    let mut files = product();
    files.retain(|_, code| CONSTRUCTORS.iter().any(|it| code.contains(it)));
    let faults = sources("tests/hosts/chaos/faults").into_values().collect::<String>();
    let tests = sources("tests").into_values().collect::<String>();
    let mut problems = Vec::new();
    for (file, coverage) in FILES {
        if files.remove(*file).is_none() {
            problems.push(format!("{file} has no finding"));
        }
        match coverage {
            Faults(names) => {
                let missing =
                    names.iter().filter(|it| !faults.contains(&format!("Fault::new(\"{it}\"")));
                problems.extend(missing.map(|name| format!("no fault {name}")));
            }
            FollowedIn(name) if !tests.contains(&format!("fn {name}(")) => {
                problems.push(format!("no test {name}"));
            }
            _ => {}
        }
    }
    problems.extend(files.keys().map(|file| format!("{file} has findings, and is not listed")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
