//! Checks that each machine has a unique host name, machine ID and address. A `forceable` failure
//! can be overridden with `--force`.

use std::collections::BTreeMap;

use k3sup_rs_core::problem::{Check, Problem};

use super::cluster_facts::{ClusterFacts, HostObservation};

/// Returns one finding for each value that a host shares, or a passing finding if it shares none.
pub(super) fn check(cluster: &ClusterFacts) -> Vec<Problem> {
    let address = |host: &HostObservation| host.node_ip.clone();
    let machine =
        |host: &HostObservation| host.facts.as_ref().map(|facts| facts.machine_id.clone());
    let hostname = |host: &HostObservation| host.facts.as_ref().map(|facts| facts.hostname.clone());
    let mut findings = find_duplicates(cluster, &address, |value, others| {
        let message = format!("its address {value} is also used by {others}");
        Problem::failure(Check::Identity, value, message).forceable().advise(
            "set `node_ip` to each host's own address, or remove one host from the inventory",
        )
    });
    findings.extend(find_duplicates(cluster, &machine, |value, others| {
        let short = value.get(..8).unwrap_or(value);
        let message = format!("its machine id {short}… is also used by {others}: they are clones");
        let action = "generate a new machine ID with `rm /etc/machine-id && systemd-machine-id-setup`, \
             then reboot";
        Problem::failure(Check::Identity, format!("id {short}"), message)
            .forceable()
            .advise(action)
    }));
    findings.extend(find_duplicates(cluster, &hostname, |value, others| {
        let message = format!("its host name {value} is also used by {others}");
        Problem::warning(Check::Identity, value, message).advise(
            "give each host a unique name with `hostnamectl set-hostname`; nodes are \
                 named as in the inventory",
        )
    }));
    for host in cluster.hosts.iter().filter(|host| host.facts.is_some()) {
        let is_unique = !findings.iter().any(|finding| finding.host() == Some(&host.name));
        if is_unique {
            findings.push(Problem::passed(Check::Identity, "unique").on(&host.name));
        }
    }
    findings
}

/// Returns a finding for each host that shares a value with another host. Empty values are ignored.
fn find_duplicates(
    cluster: &ClusterFacts,
    value_of: &dyn Fn(&HostObservation) -> Option<String>,
    make_finding: impl Fn(&str, &str) -> Problem,
) -> Vec<Problem> {
    let mut owners: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for host in &cluster.hosts {
        if let Some(value) = value_of(host).filter(|value| !value.is_empty()) {
            owners.entry(value).or_default().push(&host.name);
        }
    }
    let mut findings = Vec::new();
    for (value, names) in owners.iter().filter(|(_, names)| names.len() > 1) {
        for name in names {
            let others: Vec<&str> = names.iter().filter(|other| *other != name).copied().collect();
            findings.push(make_finding(value, &others.join(", ")).on(name));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;
    use k3sup_rs_protocol::Facts;

    use super::*;

    fn host(name: &str, hostname: &str, machine_id: &str, address: &str) -> HostObservation {
        HostObservation {
            name: name.to_owned(),
            node_ip: Some(address.to_owned()),
            facts: Some(Facts {
                hostname: hostname.to_owned(),
                machine_id: machine_id.to_owned(),
                ..Facts::default()
            }),
            ..HostObservation::default()
        }
    }

    fn summarize(hosts: Vec<HostObservation>) -> Vec<(String, Severity, String)> {
        let findings = check(&ClusterFacts { hosts, ..ClusterFacts::default() });
        let summarize =
            |found: Problem| (found.host().unwrap().to_owned(), found.severity, found.message);
        findings.into_iter().map(summarize).collect()
    }

    #[test]
    fn unique_machines_pass_even_without_an_id() {
        let found =
            summarize(vec![host("s1", "a", "", "10.0.0.1"), host("s2", "b", "", "10.0.0.2")]);
        assert!(found.iter().all(|(_, severity, _)| *severity == Severity::Good), "{found:?}");
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn shared_values_are_reported_on_every_affected_host() {
        let found = summarize(vec![
            host("s1", "a", "id000001", "10.0.0.1"),
            host("s2", "a", "id000001", "10.0.0.1"),
            host("s3", "c", "id3", "10.0.0.3"),
        ]);
        let of = |name: &str| -> Vec<(Severity, &str)> {
            let own = found.iter().filter(|(host, ..)| host == name);
            own.map(|(_, severity, message)| (*severity, message.as_str())).collect()
        };
        assert_eq!(
            of("s1"),
            [
                (Severity::Bad, "its address 10.0.0.1 is also used by s2"),
                (Severity::Bad, "its machine id id000001… is also used by s2: they are clones"),
                (Severity::Warning, "its host name a is also used by s2"),
            ]
        );
        assert_eq!(of("s2").len(), 3);
        assert_eq!(of("s3"), [(Severity::Good, "")]);
    }
}
