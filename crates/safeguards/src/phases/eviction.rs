//! Refuses a threshold of memory with which a kubelet would evict all pods as soon as it starts.
//!
//! A rollback would come too late for the images that such a kubelet deletes.

use k3sup_rs_cluster::protocol::{MeasureRequest, MeasureResult, Read, ReadResult};
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;
use k3sup_rs_kube::workloads::part_of;

use crate::Run;
use crate::survey::components::kubelet_settings;

const SETTINGS: [&str; 2] = ["eviction-hard", "eviction-soft"];

/// A pod may use up the memory at any time, so only a threshold above half of it is suspect.
pub(super) async fn check_eviction_thresholds(run: &mut Run<'_>) -> Result<(), Failure> {
    let context = &run.context;
    // A restore must finish.
    if context.options.past_fence {
        return Ok(());
    }
    let mut lines = Vec::new();
    for host in &mut run.hosts {
        let has_kubelet = run.cluster.has_kubelet(host.name());
        let total = host.facts().map_or(0, |facts| facts.memory_bytes);
        if !has_kubelet || host.observe_only || host.is_out || total == 0 {
            continue;
        }
        let kubelet = kubelet_settings(context, host);
        for setting in SETTINGS {
            let threshold = kubelet.entry(setting, "memory.available");
            let Some(threshold) = threshold.filter(|it| exceeds(it, total / 2, total)) else {
                continue;
            };
            let (user, read) = (host.observing_user(), Read::Measure(MeasureRequest::Vitals));
            if let Ok(Ok(ReadResult::Measured(MeasureResult::Vitals(vitals)))) =
                host.read_uncached(context, user.as_deref(), read).await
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
        return Ok(());
    }
    let message = format!("the kubelet would evict all pods\n{}", lines.join("\n"));
    let remedy = Remedy::manual("set the amount of memory that must stay free, such as 200Mi");
    Err(Refusal::new(message, remedy.then_again()).into())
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
