//! Checks whether the link of a node's address keeps going down.

use k3sup_rs_core::problem::{Check, Problem};

use super::text::format_duration;

/// A boot and a new cable each take a link down once.
const LOSSES_TOLERATED: u64 = 2;

const DAY_S: u64 = 86_400;

/// Prints the interface of the address in `$1`, the number of times that it has lost its carrier, and
/// the host's uptime.
pub const LINK_SCRIPT: &str = r#"PATH=$PATH:/usr/sbin:/sbin
name=$(ip -o address show to "$1" | awk '{ print $2; exit }')
echo "$name $(cat "/sys/class/net/$name/carrier_down_count") $(cut -d. -f1 /proc/uptime)""#;

/// The history of a network interface since the host's boot.
#[derive(Clone, Debug)]
pub struct LinkInspection {
    interface: String,
    losses: u64,
    uptime_s: u64,
}

impl LinkInspection {
    /// Parses the output of [`LINK_SCRIPT`].
    pub fn parse(output: &str) -> Option<Self> {
        let mut words = output.split_whitespace();
        let interface = words.next()?.to_owned();
        Some(Self {
            interface,
            losses: words.next()?.parse().ok()?,
            uptime_s: words.next()?.parse().ok()?,
        })
    }
}

/// Warns about a link that goes down more than once a day.
pub(super) fn check(link: &LinkInspection) -> Option<Problem> {
    let LinkInspection { interface, losses, uptime_s } = link;
    (*losses > LOSSES_TOLERATED.max(uptime_s / DAY_S)).then(|| {
        let message = format!(
            "its link {interface} has gone down {losses} times in {}",
            format_duration(*uptime_s)
        );
        let step = format!(
            "check its cable, its switch port and its power saving; `dmesg -T | grep {interface}` \
             shows the times"
        );
        Problem::warning(Check::Network, format!("{losses} link losses"), message).advise(step)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_that_keeps_going_down_is_reported() {
        let is_reported = |output| LinkInspection::parse(output).as_ref().and_then(check).is_some();
        let outputs = ["eth0 8 3600", "eth0 2 60", "eth0 8 8640000", "  3600"];
        assert_eq!(outputs.map(is_reported), [true, false, false, false]);
    }
}
