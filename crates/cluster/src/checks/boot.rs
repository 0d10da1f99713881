//! The kernel's command line on a Raspberry Pi, which keeps the memory control group off.

use crate::protocol::Facts;

/// What turns the memory control group on. The first word is the kernel's own (`cgroup_enable` of the
/// Raspberry Pi's kernel), the second that of its older ones.
pub const MEMORY_CONTROL_GROUP: &str = "cgroup_enable=memory cgroup_memory=1";

/// What keeps it off: in the file, or added by the firmware, which comes first and loses.
const OFF: &str = "cgroup_disable=memory";

/// Where the command line may be, the first one that is there: of Ubuntu 25.10 and later, of Debian 12 and
/// later and of Ubuntu, and of older systems.
pub const COMMAND_LINES: [&str; 3] =
    ["/boot/firmware/current/cmdline.txt", "/boot/firmware/cmdline.txt", "/boot/cmdline.txt"];

/// Whether the firmware reads the kernel's command line from one of [`COMMAND_LINES`].
pub fn is_raspberry_pi(facts: &Facts) -> bool {
    facts.model.starts_with("Raspberry Pi")
}

/// The file's `text` with the memory control group on; `None` when it is so already. The firmware reads
/// one line.
pub fn with_memory_control_group(text: &str) -> Option<String> {
    let line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let before: Vec<&str> = line.split_whitespace().collect();
    let mut words: Vec<&str> = before.iter().copied().filter(|word| *word != OFF).collect();
    for word in MEMORY_CONTROL_GROUP.split(' ') {
        if !words.contains(&word) {
            words.push(word);
        }
    }
    (words != before).then(|| format!("{}\n", words.join(" ")))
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
