//! Checks one host's disks: free space, writability and speed. The path with `grows` set holds the
//! node's data. A `forceable` failure can be overridden with `--force`. On a simulated lab host, a
//! slow disk is only a warning.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::fs::local_mounts::DeclaredMount;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::DiskSpeed;

use super::cluster_facts::{HostObservation, SpaceObservation};
use super::inspection::HostInspection;
use super::limits::{
    DISK_AMPLE_BYTES, DISK_FULL_PERCENT, DISK_LOW_PERCENT, FSYNC_GOOD_US, FSYNC_REFUSED_US,
    STORE_HEADROOM_BYTES,
};
use super::text::{format_mib, format_ms, format_size, percent};

/// Runs all checks of this module. `data_mount` is the mount point of the data directory's file system.
pub(super) fn check(host: &HostObservation, data_mount: Option<&str>) -> Vec<Problem> {
    let mut findings = check_space(host, data_mount);
    findings.extend(host.disk_speed.as_ref().map(|speed| check_speed(host, speed)));
    findings
}

/// Anything on the file system may have filled it, such as the volume of an application.
fn space_advice(space: &SpaceObservation, mount: Option<&str>) -> Remedy {
    let root = mount.unwrap_or(&space.path);
    let root = if root.contains(' ') { format!("'{root}'") } else { root.to_owned() };
    Remedy::manual(format!(
        "free up space: `du -xh {root} | sort -h | tail -20` shows the largest directories"
    ))
}

fn check_space(host: &HostObservation, data_mount: Option<&str>) -> Vec<Problem> {
    let mut findings: Vec<Problem> = Vec::new();
    let mut previous_error = None;
    for space in &host.spaces {
        let Some(finding) = check_path(space, data_mount.filter(|_| space.grows)) else { continue };
        // Report each file system only once.
        if space.not_writable.is_none() || space.not_writable != previous_error {
            findings.push(finding);
        }
        previous_error.clone_from(&space.not_writable);
    }
    let data_space = host.spaces.iter().find(|space| space.grows);
    if let Some(space) = data_space.filter(|_| findings.is_empty()) {
        findings.push(check_data_growth(host, space, data_mount));
    }
    findings
}

/// Returns a finding if the path is not writable or lacks space.
fn check_path(space: &SpaceObservation, mount: Option<&str>) -> Option<Problem> {
    let path = &space.path;
    if let Some(reason) = &space.not_writable {
        let message = format!("{reason}; {path} cannot be written");
        return Some(Problem::failure(Check::Disk, "not writable", message).advise(format!(
            "make the file system writable: `findmnt -T {path}` names it, and `dmesg` shows \
             disk errors; repair and remount it, or use `become` if only permission is missing"
        )));
    }
    (space.free_bytes < space.needed_bytes).then(|| {
        let free = format_mib(space.free_bytes);
        let message =
            format!("{path} needs {} of space, {free} are free", format_mib(space.needed_bytes));
        Problem::failure(Check::Disk, format!("{free} free"), message)
            .advise(space_advice(space, mount))
    })
}

/// Checks the free space where the data directory grows.
fn check_data_growth(
    host: &HostObservation,
    space: &SpaceObservation,
    mount: Option<&str>,
) -> Problem {
    let free_percent = percent(space.free_bytes, space.total_bytes);
    let value = format!("{} free", format_size(space.free_bytes));
    let action = space_advice(space, mount);
    let is_small = space.free_bytes < DISK_AMPLE_BYTES;
    let message = if is_small
        && free_percent < DISK_FULL_PERCENT
        && space.free_bytes < STORE_HEADROOM_BYTES
    {
        let message = format!("the disk under {} is full: {free_percent}% free", space.path);
        return Problem::failure(Check::Disk, value, message).forceable().advise(action);
    } else if host.is_server() && space.free_bytes < STORE_HEADROOM_BYTES {
        format!(
            "free space is low: {} may grow to {}",
            space.path,
            format_size(STORE_HEADROOM_BYTES)
        )
    } else if is_small && free_percent < DISK_LOW_PERCENT {
        format!("the disk under {} is filling up: {free_percent}% free", space.path)
    } else {
        return Problem::passed(Check::Disk, value);
    };
    Problem::warning(Check::Disk, value, message).advise(action)
}

/// Warns before the kubelet evicts pods, which it does by percentage, however large the disk is.
pub(super) fn check_eviction(host: &HostObservation, mount: Option<&str>) -> Option<Problem> {
    let space = host.spaces.iter().find(|space| space.grows)?;
    let free_percent = percent(space.free_bytes, space.total_bytes);
    (free_percent < DISK_LOW_PERCENT).then(|| {
        let message = format!(
            "the disk under {} has {free_percent}% of its space free, and the kubelet evicts pods \
             below {DISK_FULL_PERCENT}%",
            space.path
        );
        Problem::warning(Check::Disk, format!("{free_percent}% free"), message)
            .advise(space_advice(space, mount))
    })
}

/// The way to make a node do without a disk.
const RELEASE: &str = "it is lost, remove its entry from /etc/fstab or its mount unit, after which its applications start on an empty directory, and run `k3sup-rs doctor` again";

const HIDDEN: &str = "what a pod writes below a missing mount is hidden when the disk returns";

fn attach(host: &str, points: &str) -> Remedy {
    Remedy::manual(format!("attach the disk or share of {points} to {host}, and mount it"))
}

/// Describes a node that does not start until `points` are mounted on its `host`, if there are any.
pub fn check_awaited_mounts(host: &str, points: &[String]) -> Option<Problem> {
    let points = Some(points.join(" and ")).filter(|it| !it.is_empty())?;
    let message = format!("its node waits for {points} to be mounted");
    let remedy = attach(host, &points).or_if(RELEASE);
    let why = "a node that started without the disk would give its applications an empty directory";
    Some(Problem::failure(Check::Disk, "not mounted", message).advise(remedy).with_impact(why))
}

/// Checks the disks without which a node keeps running.
pub(super) fn check_lost_mounts(
    host: &HostObservation,
    inspection: &HostInspection,
) -> Vec<Problem> {
    // `check_mount` has the advice for the disk of the node's own data.
    let lost =
        inspection.lost_mounts.iter().filter(|it| inspection.missing_mount.as_ref() != Some(it));
    let volumes = lost.map(|point| {
        let message = format!(
            "{point} is no longer mounted: a pod that starts now gets the empty directory below it, and after \
             a boot the node waits for it"
        );
        let restart = Remedy::manual("delete the pods that use it").because("they do not see a new mount");
        let remedy = attach(&host.name, point).then(restart).or_if(RELEASE);
        Problem::failure(Check::Disk, "not mounted", message).advise(remedy).with_impact(HIDDEN)
    });
    let is_named = |point: &&String| {
        let all = inspection.lost_mounts.iter().chain(&inspection.awaited_mounts);
        all.chain(&inspection.missing_mount).any(|it| it == *point)
    };
    let snapshots =
        inspection.missing_snapshot_mount.iter().filter(|it| !is_named(it)).map(|point| {
            let message = format!("{point} is not mounted, so no snapshot is saved on that disk");
            let remedy = attach(&host.name, point)
                .or_if("it is lost, change `etcd-snapshot-dir` in `config`");
            Problem::failure(Check::Snapshots, "not mounted", message).advise(remedy)
        });
    volumes
        .chain(snapshots)
        .chain(inspection.mounted_by_hand.iter().map(|it| hand_mount(&host.name, it)))
        .chain(inspection.pods_below_mounts.iter().map(pod_below_mount))
        .collect()
}

/// Describes a disk at `point` that holds files of the node on `host` or of its pods, and that no boot mounts. The
/// remedy makes the boot mount it.
pub fn explain_hand_mount(host: &str, point: &str) -> (String, Remedy) {
    let message = format!(
        "{point} was mounted by hand, so after a boot the node or its pods would lack their files there"
    );
    let declare = format!(
        "give {point} a line in /etc/fstab on {host}, with the option `nofail` and without `noauto`"
    );
    let remedy =
        Remedy::manual(declare).then(Remedy::up().which("makes the node wait for that disk"));
    (message, remedy)
}

fn hand_mount(host: &str, point: &str) -> Problem {
    let (message, remedy) = explain_hand_mount(host, point);
    Problem::warning(Check::Disk, "by hand", message).advise(remedy).with_impact(HIDDEN)
}

fn pod_below_mount([namespace, name, point]: &[String; 3]) -> Problem {
    let message = format!(
        "the pod {namespace}/{name} has started before {point} was mounted, and uses the directory below that disk"
    );
    let remedy = Remedy::manual("copy what you need of its new files out of the pod").then(
        Remedy::delete_object(namespace, "Pod", name).because("only a new pod sees the disk"),
    );
    Problem::failure(Check::Disk, "hidden", message).advise(remedy).with_impact(HIDDEN)
}

/// Checks that the data disk is mounted. Otherwise a server would join again on the disk below it,
/// and the next mount would bring back the data of the member that it has replaced. After a boot, the
/// node also waits for the disks of its volumes.
pub(super) fn check_mount(host: &HostObservation, inspection: &HostInspection) -> Option<Problem> {
    if host.view.is_none() && !inspection.awaited_mounts.is_empty() {
        return check_awaited_mounts(&host.name, &inspection.awaited_mounts);
    }
    let point = inspection.missing_mount.as_ref()?;
    let declared = inspection.missing_data_mount.as_ref();
    let (source, release) = match declared.and_then(|it| it.unit.as_deref()) {
        Some(unit) => (unit, format!("delete /etc/systemd/system/{unit}")),
        None => ("/etc/fstab", "remove its entry from /etc/fstab".to_owned()),
    };
    let (program, arguments) =
        declared.map_or_else(|| ("mount", vec![point.clone()]), DeclaredMount::command);
    let mount = format!("{program} {}", shell_words::join(arguments));
    let message = format!("{source} has a disk for the node's data, but {point} is not mounted");
    Some(if host.disk.is_some() {
        Problem::warning(Check::Disk, "not mounted", message)
            .advise(Remedy::manual(release).because("mounting it would hide the current data"))
    } else {
        let remedy = Remedy::manual(format!("mount it: `{mount}`"));
        let finding = Problem::failure(Check::Disk, "not mounted", message)
            .advise(remedy.or_if(format!("the disk is lost, {release}")));
        // The disk of a node that has been installed may hold its data.
        let is_installed = host.service.as_ref().is_some_and(|it| it.exists);
        if is_installed { finding } else { finding.forceable() }
    })
}

/// Checks the inodes. A file system that allocates them on demand reports a total of zero.
pub(super) fn check_inodes(host: &HostObservation, inspection: &HostInspection) -> Option<Problem> {
    let (total, free) = inspection.inodes?;
    let (path, value) = (&host.data_dir, format!("{free} inodes free"));
    let message =
        |state| format!("the disk under {path} is {state}: {free} of {total} inodes are free");
    let finding = match percent(free, total) {
        0 => Problem::failure(Check::Disk, value, message("full")),
        1..DISK_LOW_PERCENT => Problem::warning(Check::Disk, value, message("filling up")),
        _ => return None,
    };
    Some(finding.advise(format!(
        "free up inodes by deleting unneeded files: `df -i {path}` names the file system"
    )))
}

/// Warns if the next snapshot, which may be as large as the store, does not fit.
pub(super) fn check_snapshot_space(
    host: &HostObservation,
    inspection: &HostInspection,
) -> Option<Problem> {
    let (path, free) = inspection.snapshot_space.as_ref()?;
    let needed = host.view.as_ref()?.members.iter().filter_map(|member| member.db_bytes).max()?;
    (*free < needed).then(|| {
        let (free, needed) = (format_size(*free), format_size(needed));
        let message = format!("{path} has {free} free, but a snapshot may need {needed}");
        Problem::warning(Check::Snapshots, format!("{free} free"), message)
            .advise(format!("free up space: `df -h {path}` shows the usage"))
    })
}

fn check_speed(host: &HostObservation, speed: &Result<DiskSpeed, String>) -> Problem {
    let speed = match speed {
        Ok(speed) => speed,
        Err(reason) => return Problem::unknown(Check::DiskSpeed, reason.clone()),
    };
    let value = format!("p99 {}", format_ms(speed.p99_us));
    if speed.p99_us <= FSYNC_GOOD_US {
        return Problem::passed(Check::DiskSpeed, value);
    }
    let message = format!(
        "p99 fsync latency is {} (median {}, maximum {}); it should be under {}",
        format_ms(speed.p99_us),
        format_ms(speed.p50_us),
        format_ms(speed.max_us),
        format_ms(FSYNC_GOOD_US),
    );
    let finding = if speed.p99_us <= FSYNC_REFUSED_US || host.is_lab() {
        Problem::warning(Check::DiskSpeed, value, message)
    } else {
        Problem::failure(Check::DiskSpeed, value, message).forceable()
    };
    finding.advise(format!(
        "put {} on an SSD with power-loss protection, or on a dedicated disk",
        host.data_dir
    ))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;
    use k3sup_rs_protocol::Facts;
    use k3sup_rs_protocol::layout::Role;
    use k3sup_rs_protocol::view::{ClusterView, DiskView, MemberView};

    use super::*;
    use crate::checks::limits::MIB;

    const GIB: u64 = 1024 * MIB;

    fn space(path: &str, needed_bytes: u64, free_bytes: u64) -> SpaceObservation {
        let total_bytes = 100 * GIB;
        SpaceObservation {
            path: path.to_owned(),
            needed_bytes,
            free_bytes,
            total_bytes,
            ..SpaceObservation::default()
        }
    }

    fn server(spaces: Vec<SpaceObservation>) -> HostObservation {
        HostObservation {
            role: Some(Role::Server),
            data_dir: "/var/lib/k3sup".to_owned(),
            spaces,
            ..HostObservation::default()
        }
    }

    #[test]
    fn the_snapshot_directory_needs_room_for_the_store() {
        let member = MemberView { db_bytes: Some(3 * MIB), ..MemberView::default() };
        let view = ClusterView { members: vec![member], ..ClusterView::default() };
        let host = HostObservation { view: Some(view), ..server(Vec::new()) };
        let is_reported = |free| {
            let snapshot_space = Some(("/backups".to_owned(), free));
            let inspection = HostInspection { snapshot_space, ..HostInspection::default() };
            check_snapshot_space(&host, &inspection).is_some()
        };
        assert_eq!([MIB, 4 * MIB].map(is_reported), [true, false]);
    }

    #[test]
    fn a_missing_data_disk_stops_only_a_node_without_data() {
        let inspection =
            HostInspection { missing_mount: Some("/data".to_owned()), ..HostInspection::default() };
        let stops = |disk| {
            let host = HostObservation { disk, ..server(Vec::new()) };
            check_mount(&host, &inspection).unwrap().stops(false)
        };
        assert_eq!([None, Some(DiskView::default())].map(stops), [true, false]);
    }

    #[test]
    fn a_data_disk_with_dependencies_is_mounted_through_systemd() {
        let inspection = HostInspection {
            missing_mount: Some("/data".to_owned()),
            missing_data_mount: DeclaredMount::from_entry(
                "/pool /data none bind,x-systemd.after=pool.service",
            ),
            ..HostInspection::default()
        };
        let host = HostObservation { disk: None, ..server(Vec::new()) };
        let finding = format!("{:?}", check_mount(&host, &inspection).unwrap());
        assert!(finding.contains("`systemctl start /data`"), "{finding}");
    }

    #[test]
    fn each_disk_that_a_running_node_has_lost_is_named_once() {
        let checks = |snapshots: &str| {
            let inspection = HostInspection {
                lost_mounts: vec!["/usb".to_owned()],
                missing_snapshot_mount: Some(snapshots.to_owned()),
                ..HostInspection::default()
            };
            let findings = check_lost_mounts(&server(Vec::new()), &inspection);
            findings.iter().map(|it| it.check).collect::<Vec<_>>()
        };
        assert_eq!(checks("/usb"), [Check::Disk]);
        assert_eq!(checks("/nas"), [Check::Disk, Check::Snapshots]);
    }

    #[test]
    fn unwritable_file_system_is_reported_once() {
        let read_only = |path: &str| SpaceObservation {
            not_writable: Some("/etc is on a read-only file system".to_owned()),
            ..space(path, 0, 40 * GIB)
        };
        let host = server(vec![
            space("/var/lib/k3sup", 128 * MIB, MIB),
            read_only("/etc/k3sup"),
            read_only("/etc/systemd/system/k3sup.service"),
            space("/usr/local/bin/k3sup-rs", 30 * MIB, MIB),
        ]);
        let messages: Vec<String> =
            check(&host, None).into_iter().map(|finding| finding.message).collect();
        assert_eq!(
            messages,
            [
                "/var/lib/k3sup needs 128 MiB of space, 1 MiB are free",
                "/etc is on a read-only file system; /etc/k3sup cannot be written",
                "/usr/local/bin/k3sup-rs needs 30 MiB of space, 1 MiB are free",
            ]
        );
    }

    #[test]
    fn the_advice_for_a_full_disk_searches_its_whole_file_system() {
        for needed in [0, GIB] {
            let host =
                server(vec![SpaceObservation { grows: true, ..space("/srv/k3sup", needed, MIB) }]);
            let action = check(&host, Some("/srv")).remove(0).remedy.to_string();
            assert!(action.contains("`du -xh /srv |"), "{action}");
        }
    }

    #[test]
    fn a_disk_that_fills_up_is_warned_of_before_it_is_full() {
        for (role, free, total, expected) in [
            (Role::Server, 50 * GIB, 100 * GIB, Severity::Good),
            (Role::Server, 5 * GIB, 100 * GIB, Severity::Warning),
            (Role::Server, 30 * GIB, 4000 * GIB, Severity::Good),
            (Role::Server, GIB, 4 * GIB, Severity::Warning),
            (Role::Agent, GIB, 4 * GIB, Severity::Good),
            (Role::Server, GIB, 100 * GIB, Severity::Bad),
            (Role::Agent, GIB, 100 * GIB, Severity::Bad),
        ] {
            let seen = SpaceObservation {
                grows: true,
                total_bytes: total,
                ..space("/var/lib/k3sup", 0, free)
            };
            let host = HostObservation {
                role: Some(role),
                spaces: vec![seen],
                ..HostObservation::default()
            };
            let findings = check(&host, None);
            assert_eq!(findings.len(), 1);
            assert_eq!(findings[0].severity, expected, "{role:?} {}", findings[0].message);
        }
    }

    #[test]
    fn a_slow_disk_is_warned_of_and_a_very_slow_one_refused_without_force() {
        let of = |p99_us: u64, lab: bool| {
            let mut host = server(Vec::new());
            host.disk_speed =
                Some(Ok(DiskSpeed { writes: 1000, p50_us: 400, p99_us, max_us: 40_000 }));
            let lab_root = lab.then(|| "/lab/s1".to_owned());
            host.facts = Some(Facts { lab_root, ..Facts::default() });
            check(&host, None).remove(0)
        };
        assert_eq!(of(10_000, false).severity, Severity::Good);
        assert_eq!(of(10_001, false).severity, Severity::Warning);
        assert_eq!(of(25_000, false).severity, Severity::Warning);
        let refused = of(25_001, false);
        assert!(refused.stops(false) && !refused.stops(true));
        assert_eq!(
            refused.message,
            "p99 fsync latency is 25.0 ms (median 0.4 ms, maximum 40.0 ms); it should be \
                 under 10.0 ms"
        );
        assert_eq!(
            of(90_000, true).severity,
            Severity::Warning,
            "a slow disk in a lab is only a warning"
        );
        let mut host = server(Vec::new());
        host.disk_speed = Some(Err("no space left".to_owned()));
        assert_eq!(check(&host, None)[0].severity, Severity::Unknown);
    }
}
