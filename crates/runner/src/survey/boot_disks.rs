//! Finds the disks without which a host would not finish its next boot, or its node does not start.

use std::path::Path;

use k3sup_rs_cluster::layout::Layout;
use k3sup_rs_cluster::protocol::{Read, ReadResult};
use k3sup_rs_core::fs::fstab;

use super::reader::Reader;

/// The options with which systemd does not require a file system at boot (systemd.mount(5)).
const OPTIONAL: [&str; 4] = ["nofail", "noauto", "_netdev", "x-systemd.automount"];

/// Prints the first argument that is not mounted, unless the node has started since the boot.
const UNMOUNTED_SCRIPT: &str = r#"
[ ! -e /run/k3sup-mounts-passed ] || exit 0
for path; do
    grep -qF " $(readlink -f -- "$path" | sed 's/ /\\040/g') " /proc/self/mounts || { printf '%s\n' "$path"; exit; }
done
"#;

/// Returns the mount point for which the check of `playbooks/plays/required-mounts.yml` holds the node back.
pub(super) fn awaited(layout: &Layout, reader: &mut Reader<'_>) -> Option<String> {
    let check = reader.text(&format!("{}.d/k3sup-mounts.sh", layout.unit_file))?;
    let points = required_by(&check, &reader.text("/etc/fstab")?);
    let arguments: Vec<&str> = points.iter().map(String::as_str).collect();
    Some(reader.script(UNMOUNTED_SCRIPT, &arguments)?.lines().next()?.to_owned())
}

/// Returns the mount points that the comments of the `check` list, and `table` still has.
fn required_by(check: &str, table: &str) -> Vec<String> {
    let listed = fstab::mount_points(table);
    let points = check.lines().filter_map(|line| line.strip_prefix("# "));
    let points = points.map(|point| point.replace("\\040", " "));
    points.filter(|point| listed.iter().any(|it| it == Path::new(point))).collect()
}

/// Returns the mount points of `/etc/fstab` whose devices are absent. systemd would enter its emergency mode.
pub(super) fn absent(reader: &mut Reader<'_>) -> Vec<String> {
    let [table, mounts] = ["/etc/fstab", "/proc/mounts"].map(|path| reader.text(path));
    let Some((table, mounts)) = table.zip(mounts) else { return Vec::new() };
    let mut points = Vec::new();
    for (path, point) in required_and_unmounted(&table, &mounts) {
        if let Some(ReadResult::Path(None)) =
            reader.get(Read::Path { path, follow: true, hash: false })
        {
            points.push(point.to_owned());
        }
    }
    points
}

/// Returns the device file and the mount point of each such entry of `table`.
fn required_and_unmounted<'a>(table: &'a str, mounts: &str) -> Vec<(String, &'a str)> {
    let is_mounted = |point: &str| {
        let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        points.any(|it| it.trim_end_matches('/') == point.trim_end_matches('/'))
    };
    let entry = |line: &'a str| {
        let mut fields = line.split_whitespace();
        let (source, point, options) =
            (fields.next()?, fields.next()?, fields.nth(1).unwrap_or_default());
        let device = match source.split_once('=') {
            Some((tag @ ("UUID" | "LABEL" | "PARTUUID" | "PARTLABEL"), value)) => {
                format!("/dev/disk/by-{}/{}", tag.to_lowercase(), value.trim_matches('"'))
            }
            _ if source.starts_with("/dev/") => source.to_owned(),
            _ => return None,
        };
        let is_required =
            point.starts_with('/') && !options.split(',').any(|it| OPTIONAL.contains(&it));
        (is_required && !is_mounted(point)).then_some((device, point))
    };
    table.lines().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_for_the_recorded_mounts_that_the_table_still_has() {
        let check = "# Written by k3sup-rs.\n# /my\\040data\n# /mnt/lost\n\necho /mnt/other\n";
        let table = "LABEL=a /my\\040data ext4\n#LABEL=b /mnt/lost ext4\nLABEL=c /mnt/other ext4";
        assert_eq!(required_by(check, table), ["/my data"]);
    }

    #[test]
    fn only_a_local_disk_that_the_boot_waits_for_counts() {
        let table = "UUID=a / ext4 defaults\nUUID=b /mnt/usb ext4 defaults 0 2\n/dev/sdc1 /mnt/spare ext4 rw,nofail\n\
                     #/dev/sdd1 /old ext4 defaults\nUUID=e none swap sw\nnas:/x /mnt/nas nfs defaults";
        let found = required_and_unmounted(table, "/dev/root / ext4 rw 0 0");
        assert_eq!(found, [("/dev/disk/by-uuid/b".to_owned(), "/mnt/usb")]);
    }
}
