//! Decisions about a node's configuration file.

/// The minutes between the scheduled snapshots of two servers.
const STAGGER_MINUTES: usize = 10;

/// Returns whether two K3s configuration files are equal apart from labels and taints, which need
/// no restart.
pub fn differs_only_in_labels(current: &str, wanted: &str) -> bool {
    without_labels(current).trim() == without_labels(wanted).trim()
}

fn without_labels(text: &str) -> String {
    let mut is_label = false;
    let lines = text.split_inclusive('\n').filter(|line| {
        if !line.starts_with([' ', '-']) {
            is_label = line.starts_with("node-label:") || line.starts_with("node-taint:");
        }
        !is_label
    });
    lines.collect()
}

/// Shifts a cron schedule with a fixed minute, so that the `servers` take snapshots in turn.
pub fn staggered(schedule: &str, servers: &[String], server: &str) -> String {
    let position = servers.iter().take_while(|name| *name != server).count();
    let mut fields: Vec<String> = schedule.split_whitespace().map(str::to_owned).collect();
    if let Some(field) = fields.first_mut()
        && let Ok(minute) = field.parse::<u16>()
    {
        *field = ((usize::from(minute) + STAGGER_MINUTES * position) % 60).to_string();
    }
    fields.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_other_setting_needs_a_restart() {
        let current = "node-label:\n- a=1\n  - b=2\ntls-san:\n- x\n";
        assert!(differs_only_in_labels(current, "tls-san:\n- x\nnode-taint: [t]"));
        assert!(!differs_only_in_labels(current, &current.replace('x', "y")));
        assert!(!differs_only_in_labels("", current));
    }

    #[test]
    fn only_a_fixed_minute_is_shifted() {
        let servers = ["a", "b", "c"].map(str::to_owned);
        assert_eq!(staggered("05  */6 * * *", &servers, "a"), "5 */6 * * *");
        assert_eq!(staggered("45 3 * * *", &servers, "c"), "5 3 * * *");
        for schedule in ["*/5 * * * *", "@every 6h", "CRON_TZ=UTC 0 3 * * *"] {
            assert_eq!(staggered(schedule, &servers, "b"), schedule);
        }
    }
}
