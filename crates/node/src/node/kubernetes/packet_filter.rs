//! Keeps the iptables rules that pods and Services need.

use std::path::Path;
use std::time::Duration;

use super::health::Health;
use super::process::output;
use super::worker::KUBE_PROXY;

/// The comment that marks the node's rules.
const COMMENT: &str = "k3sup-pods";

/// The chains through which packets reach the rules of Services.
const SERVICE_CHAINS: [&str; 4] = ["PREROUTING", "OUTPUT", "POSTROUTING", "KUBE-SERVICES"];

/// The interval at which routes and rules that something else has removed are restored.
pub(super) const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

async fn iptables(line: &str) -> Result<String, String> {
    let arguments: Vec<&str> = ["-w"].into_iter().chain(line.split(' ')).collect();
    output(Path::new("iptables"), &arguments).await
}

/// Admits the traffic of the network `pods` where Docker or a firewall drops forwarded packets, and
/// gives traffic that leaves it the node's address.
pub(super) async fn ensure_pod_rules(pods: &str) -> Result<(), String> {
    let (forward, comment) =
        (iptables("-S FORWARD").await?, format!("-m comment --comment {COMMENT}"));
    for selector in ["-d", "-s"].map(|flag| format!("{flag} {pods}")) {
        if let Some(position) = missing_position(&forward, &selector) {
            iptables(&format!("-I FORWARD {position} {selector} {comment} -j ACCEPT")).await?;
        }
    }
    let masquerade = format!("POSTROUTING {comment} -s {pods} ! -d {pods} -j MASQUERADE");
    if iptables(&format!("-t nat -C {masquerade}")).await.is_err() {
        iptables(&format!("-t nat -A {masquerade}")).await?;
    }
    Ok(())
}

/// Returns where to insert the rule with `selector`, unless it is in effect: before the first rule
/// that refuses everything, and so after the user's specific rules and network policies.
fn missing_position(listing: &str, selector: &str) -> Option<usize> {
    let refuses_all = |rule: &str| {
        let words = shell_words::split(rule).unwrap_or_default();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (["-m", "comment", "--comment", _, rest @ ..] | rest) = words.as_slice();
        matches!(rest, ["-j", "REJECT" | "DROP", ..])
    };
    let rules = listing.lines().filter_map(|line| line.strip_prefix("-A FORWARD "));
    let reachable: Vec<&str> = rules.take_while(|rule| !refuses_all(rule)).collect();
    let exists = reachable.iter().any(|rule| rule.starts_with(selector) && rule.contains(COMMENT));
    (!exists).then_some(reachable.len() + 1)
}

/// Restarts kube-proxy when rules that it has written disappear, and never ends. kube-proxy itself
/// notices only that its chains were deleted, not that they were flushed.
pub(super) async fn watch_service_rules(health: &Health) {
    let (mut had_rules, mut delay) = (false, Duration::from_millis(500));
    loop {
        health.wait_until(KUBE_PROXY, true).await;
        let mut has_rules = true;
        for chain in SERVICE_CHAINS {
            let line = format!("-t nat -S {chain}");
            has_rules = has_rules && iptables(&line).await.is_ok_and(|it| it.contains("-j KUBE-"));
        }
        if std::mem::replace(&mut had_rules, has_rules) && !has_rules {
            health.request_restart(KUBE_PROXY, "its iptables rules were deleted");
        }
        // The first checks come sooner, because only rules that have been seen can be missed.
        delay = REPAIR_INTERVAL.min(delay * 2);
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_follows_specific_rules_and_precedes_a_final_reject() {
        let ours = "-s 10.42.0.0/16 -m comment --comment k3sup-pods -j ACCEPT";
        let (specific, reject) =
            ("-d 10.9.0.0/16 -j DROP", "-j REJECT --reject-with icmp-host-prohibited");
        for (rules, expected) in [
            (&[specific][..], Some(2)),
            (&[specific, reject, ours], Some(2)),
            (&["-m comment --comment \"the rest\" -j DROP", ours], Some(1)),
            (&[specific, ours, reject], None),
        ] {
            let listing = [&["-P FORWARD DROP"], rules].concat().join("\n-A FORWARD ");
            assert_eq!(missing_position(&listing, "-s 10.42.0.0/16"), expected, "{listing}");
        }
    }
}
