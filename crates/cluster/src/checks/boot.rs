//! The kernel command line on a Raspberry Pi, which disables the memory cgroup by default.

use k3sup_rs_protocol::Facts;

/// The parameters that enable the memory cgroup. The first is for the current Raspberry Pi kernel
/// (`cgroup_enable`), the second for older ones.
pub const MEMORY_CONTROL_GROUP: &str = "cgroup_enable=memory cgroup_memory=1";

/// The parameter that disables the memory cgroup. It is either in the file or prepended by the
/// firmware, in which case later parameters override it.
const DISABLE_MEMORY_CGROUP: &str = "cgroup_disable=memory";

/// Candidate paths of the command line; the first that exists is used. In order: Ubuntu 25.10 and
/// later, Debian 12 and later and other Ubuntu releases, and older systems.
pub const COMMAND_LINES: [&str; 3] =
    ["/boot/firmware/current/cmdline.txt", "/boot/firmware/cmdline.txt", "/boot/cmdline.txt"];

/// Returns whether the firmware reads the kernel command line from one of [`COMMAND_LINES`].
pub fn is_raspberry_pi(facts: &Facts) -> bool {
    facts.model.starts_with("Raspberry Pi")
}

/// Returns the file's `text` with the memory cgroup enabled, or `None` if it already is. The
/// firmware reads only one line.
pub fn with_memory_control_group(text: &str) -> Option<String> {
    let line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let original: Vec<&str> = line.split_whitespace().collect();
    let mut words: Vec<&str> =
        original.iter().copied().filter(|word| *word != DISABLE_MEMORY_CGROUP).collect();
    for word in MEMORY_CONTROL_GROUP.split(' ') {
        if !words.contains(&word) {
            words.push(word);
        }
    }
    (words != original).then(|| format!("{}\n", words.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_control_group_is_turned_on_once() {
        let text = "console=serial0,115200 root=PARTUUID=1-02 rootwait cgroup_disable=memory\n";
        let on = with_memory_control_group(text).unwrap();
        assert_eq!(
            on,
            "console=serial0,115200 root=PARTUUID=1-02 rootwait cgroup_enable=memory cgroup_memory=1\n"
        );
        assert_eq!(with_memory_control_group(&on), None);
        let half = with_memory_control_group("quiet cgroup_memory=1").unwrap();
        assert_eq!(half, "quiet cgroup_memory=1 cgroup_enable=memory\n");
    }
}
