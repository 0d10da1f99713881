//! Refuses a threshold of memory with which a kubelet would evict all pods as soon as it starts.
//!
//! A rollback would come too late for the images that such a kubelet deletes.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_kube::workloads::part_of;
use k3sup_rs_protocol::{MeasureRequest, MeasureResult, Read, ReadResult};

use super::{Intent, Observation, Verdict};
use crate::survey::components::kubelet_settings;

const SETTINGS: [&str; 2] = ["eviction-hard", "eviction-soft"];

/// A pod may use up the memory at any time, so only a threshold above half of it is suspect.
pub(super) fn thresholds_are_met(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let mut lines = Vec::new();
    // A restore must finish.
    for (host, _) in observation.targets().filter(|_| !intent.is_restoring) {
        let total = host.facts().map_or(0, |facts| facts.memory_bytes);
        if total == 0 || !observation.cluster().has_kubelet(host.name()) {
            continue;
        }
        let kubelet = kubelet_settings(host);
        for setting in SETTINGS {
            let threshold = kubelet.entry(setting, "memory.available");
            if let Some(threshold) = threshold.filter(|amount| exceeds(amount, total / 2, total))
                && let ReadResult::Measured(MeasureResult::Vitals(vitals)) =
                    observation.read(host, Read::Measure(MeasureRequest::Vitals))?
                && exceeds(&threshold, vitals.memory_available_bytes, total)
            {
                lines.push(format!(
                    "{}: the kubelet's `{setting}` sets `memory.available` to {threshold}, \
                     but only {} of {} MiB are available",
                    host.name(),
                    vitals.memory_available_bytes >> 20,
                    total >> 20
                ));
            }
        }
    }
    if lines.is_empty() {
        return Ok(Vec::new());
    }
    let message = format!("the kubelet would evict all pods\n{}", lines.join("\n"));
    let remedy = Remedy::manual("set the amount of memory that must stay free, such as 200Mi");
    Ok(vec![Problem::new(message, remedy.then_again())])
}

/// Returns whether `threshold`, a quantity or a percentage of `total`, is more than `bytes`.
#[expect(clippy::cast_precision_loss, reason = "the last bytes do not matter")]
fn exceeds(threshold: &str, bytes: u64, total: u64) -> bool {
    part_of(threshold, total as f64).is_some_and(|threshold| threshold > bytes as f64)
}

#[cfg(test)]
mod tests {
    #[test]
    fn thresholds_are_quantities_or_percentages() {
        let exceeds_half = |threshold| super::exceeds(threshold, 1 << 30, 2 << 30);
        assert_eq!(["500Gi", "1025Mi", "51%"].map(exceeds_half), [true; 3]);
        assert_eq!(["500Mi", "1Gi", "10%", "100%", "much"].map(exceeds_half), [false; 5]);
    }
}
