//! Finds the disks without which a host would not finish its next boot, or its node does not start.

use std::path::Path;

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_cluster::checks::HostInspection;
use k3sup_rs_core::fs::local_mounts::{DeclaredMount, first_missing};
use k3sup_rs_core::fs::mounts::Mounts;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::{Read, ReadResult};

use super::reader::Reader;
use super::used_mounts;
use crate::distribution::embedded_files;

/// The options with which systemd does not require a file system at boot (systemd.mount(5)).
const OPTIONAL: [&str; 4] = ["nofail", "noauto", "_netdev", "x-systemd.automount"];

/// The shell functions that `up` and the check at boot use too. They are plain text.
const FUNCTIONS: [&str; 2] = ["templates/mounts.sh.j2", "templates/used-mounts.sh.j2"];

/// Prints the further arguments that the host is still meant to mount and has not, and then whether the node has started
/// since the boot. $1 is the check at boot.
const UNMOUNTED_SCRIPT: &str = r#"
check=$1; shift
for path; do
    options_of "$path" >/dev/null && ! has_file_system "$path" && printf '%s\n' "$path"
done
[ ! -e /run/k3sup-mounts-passed ] || echo started
"#;

/// Returns the path of the check at boot.
pub(super) fn check_file(layout: &Layout) -> String {
    format!("{}.d/k3sup-mounts.sh", layout.unit_file)
}

/// Notes the mount points that the check of `playbooks/plays/required-mounts.yml` requires, and that are not mounted,
/// or were mounted too late for a pod.
pub(super) fn inspect(layout: &Layout, reader: &mut Reader<'_>, inspection: &mut HostInspection) {
    let path = check_file(layout);
    let check = reader.text(&path);
    let Some(points) = check.as_deref().map(required_by).filter(|it| !it.is_empty()) else {
        return;
    };
    let arguments: Vec<&str> = points.iter().map(String::as_str).collect();
    let output =
        run_with_functions(UNMOUNTED_SCRIPT, &[&[path.as_str()], &arguments[..]].concat(), reader)
            .unwrap_or_default();
    let unmounted = output.lines().filter(|it| it.starts_with('/')).map(str::to_owned).collect();
    if output.lines().last() == Some("started") {
        inspection.lost_mounts = unmounted;
        inspection.pods_below_mounts = used_mounts::covered_pods(&arguments, reader);
    } else {
        inspection.awaited_mounts = unmounted;
    }
}

/// Runs `script` with the shell [`FUNCTIONS`].
pub(super) fn run_with_functions(
    script: &str,
    arguments: &[&str],
    reader: &mut Reader<'_>,
) -> Option<String> {
    let functions = embedded_files().filter(|(path, _)| FUNCTIONS.contains(path)).map(|it| it.1);
    reader.script(&functions.chain([script]).collect::<String>(), arguments)
}

/// Returns a mount that would hold `directory`, also through a link, but is missing.
pub(crate) fn missing_above(
    directory: &str,
    reader: &mut Reader<'_>,
) -> Result<Option<DeclaredMount>, ReadError> {
    let (table, mounts) = (reader.text("/etc/fstab"), reader.mounts());
    let output = run_with_functions(r#"target_and_units "$1""#, &[directory], reader);
    let (target, units) =
        output.as_deref().and_then(|it| it.split_once('\n')).unwrap_or((directory, ""));
    let of_unit = |line: &str| {
        Some(DeclaredMount::of_unit(
            line.split(' ').next()?,
            DeclaredMount::from_entry(line)?.point,
        ))
    };
    let entries =
        table.as_deref().unwrap_or_default().lines().filter_map(DeclaredMount::from_entry);
    first_missing(units.lines().filter_map(of_unit).chain(entries), &mounts, Path::new(target))
}

/// Returns the mount points for which a node is waiting. `read` asks its host, and gives `None` if that fails.
pub(crate) async fn awaited(
    layout: &Layout,
    mut read: impl AsyncFnMut(Read) -> Option<ReadResult>,
) -> Option<Vec<String>> {
    let (mut state, mut inspection) = (HostState::default(), HostInspection::default());
    loop {
        let mut reader = Reader::new(&state);
        inspect(layout, &mut reader, &mut inspection);
        let Some(next) = reader.into_wanted().pop() else { return Some(inspection.awaited_mounts) };
        let answer = read(next.clone()).await?;
        state.insert(next, Ok(answer));
    }
}

/// Returns the mount points that the comments of the `check` list.
fn required_by(check: &str) -> Vec<String> {
    let points = check.lines().filter_map(|line| line.strip_prefix("# "));
    points.filter(|it| it.starts_with('/')).map(|point| point.replace("\\040", " ")).collect()
}

/// Returns the mount points of `/etc/fstab` whose devices are absent. systemd would enter its emergency mode.
pub(super) fn absent(reader: &mut Reader<'_>) -> Vec<String> {
    let (table, mounts) = (reader.text("/etc/fstab"), reader.mounts());
    let Some(table) = table else { return Vec::new() };
    let Some(mounts) = reader.noted(mounts.into_known().map(Some)) else { return Vec::new() };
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
fn required_and_unmounted<'a>(table: &'a str, mounts: &Mounts) -> Vec<(String, &'a str)> {
    let is_mounted = |point: &str| {
        let point = point.replace("\\040", " ");
        mounts.all().iter().any(|mount| mount.point == Path::new(&point))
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
    fn the_comments_of_the_check_list_its_mount_points() {
        let check = "# Written by k3sup-rs.\n# /my\\040data\n# /mnt/lost\n\necho /mnt/other\n";
        assert_eq!(required_by(check), ["/my data", "/mnt/lost"]);
    }

    #[test]
    fn only_a_local_disk_that_the_boot_waits_for_counts() {
        let table = "UUID=a / ext4 defaults\nUUID=b /mnt/usb ext4 defaults 0 2\n/dev/sdc1 /mnt/spare ext4 rw,nofail\n\
                     #/dev/sdd1 /old ext4 defaults\nUUID=e none swap sw\nnas:/x /mnt/nas nfs defaults";
        let found = required_and_unmounted(
            table,
            Mounts::parse(b"/dev/root / ext4 rw 0 0").known().unwrap(),
        );
        assert_eq!(found, [("/dev/disk/by-uuid/b".to_owned(), "/mnt/usb")]);
    }
}
