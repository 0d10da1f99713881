//! Compares the mounts of a host with those of its running containers.

use k3sup_rs_protocol::layout::Layout;

use super::boot_disks::{check_file, run_with_functions};
use super::reader::Reader;

/// Prints each pod that has a directory which one of the arguments hides, and that argument.
///
/// A mount's origin is its device and the directory in it, as `proc_pid_mountinfo(5)` gives them. `pods_using` prints the
/// namespace and the name of each pod that has a mount from inside the origin $1, unless it sees the whole host.
const COVERED_PODS_SCRIPT: &str = r#"
origin='function origin() { return $3 ($4 == "/" ? "" : $4) }'
sandbox() { grep -o "\"io.kubernetes.cri.sandbox-$1\":\"[^\"]*" "$task/config.json" | cut -d '"' -f 4; }
pods_using() {
    root=$(origins '$5 == "/"' | tail -n 1)
    for task in /run/k3s*/containerd/io.containerd.runtime.v2.task/k8s.io/*; do
        used=$1 root=$root awk "$origin"'
            index(origin() "/", ENVIRON["used"] "/") == 1 { found = 1 }
            origin() == ENVIRON["root"] { sees_all = 1 }
            END { exit !found || sees_all }' "/proc/$(cat "$task/init.pid")/mountinfo" &&
            printf '%s %s\n' "$(sandbox namespace)" "$(sandbox name)"
    done 2>/dev/null | sort -u
}
for path; do
    covered=$(point=$(timeout 2 readlink -f -- "$path" | sed 's/ /\\040/g') awk "$origin"'
        { origins[$1] = origin(); points[$1] = $5 == "/" ? "" : $5 }
        $5 == ENVIRON["point"] { if (!own) parent = $2; own = origin() }
        END {
            below = origins[parent] substr(ENVIRON["point"], length(points[parent]) + 1)
            if (own && index(own "/", below "/") != 1) print below
        }' /proc/self/mountinfo)
    [ "$covered" ] || continue
    pods_using "$covered" | while IFS= read -r pod; do printf '%s %s\n' "$pod" "$path"; done
done
"#;

/// Prints the used points that were mounted well after the boot, and that no boot mounts. $1 is the data directory, and $2
/// the check at boot. What was mounted during the boot returns with the next one, and ZFS, FUSE and autofs have their own services.
const BY_HAND_SCRIPT: &str = r#"
booted=$(systemctl show --value -p FinishTimestampMonotonic) && [ "$booted" -gt 0 ] || exit 0
awk '$3 == "autofs" { automatic[$2 "/"] } { for (above in automatic) if (index($2 "/", above) == 1) next }
    $2 ~ /^\/((dev|proc|run|sys|tmp)(\/|$)|$)|\/(kubelet|containerd|docker)(\/|$)/ { next }
    $3 !~ /^(tmpfs|ramfs|nsfs|squashfs|zfs|fuse\..*)$/ && !seen[$2]++ { print $2 }' /proc/self/mounts |
while IFS= read -r point; do
    path=$(unescape "$point")
    is_automatic "$path" && continue
    unit=$(basename -- "$(unit_of "$path")")
    if [ -f "$(unit_of "$path")" ]; then
        is_recorded "$point" "$2" && continue
    elif ! options_of "$path" >/dev/null; then
        case $(systemctl show --value -p FragmentPath -- "$unit") in '' | /run/systemd/transient/*) ;; *) continue ;; esac
    fi
    [ "$(systemctl show --value -p ActiveEnterTimestampMonotonic -- "$unit")" -gt $((booted + 30000000)) ] || continue
    # A recorded disk counts while its application is stopped, too.
    is_recorded "$point" "$2" || { find_used_paths "$1"; is_used "$path"; } || continue
    printf '%s\n' "$path"
done
"#;

/// Returns the namespace and the name of each pod that has started before one of `points` was mounted, and that point.
pub(super) fn covered_pods(points: &[&str], reader: &mut Reader<'_>) -> Vec<[String; 3]> {
    let fields =
        |line: &str| line.splitn(3, ' ').map(str::to_owned).collect::<Vec<_>>().try_into().ok();
    let output = run_with_functions(COVERED_PODS_SCRIPT, points, reader).unwrap_or_default();
    output.lines().filter_map(fields).collect()
}

/// Returns the mount points that hold the node's data or files of a pod, and that the next boot would not mount.
pub(crate) fn mounted_by_hand(layout: &Layout, reader: &mut Reader<'_>) -> Vec<String> {
    let arguments = [layout.data_dir.as_str(), &check_file(layout)];
    let output = run_with_functions(BY_HAND_SCRIPT, &arguments, reader).unwrap_or_default();
    output.lines().filter(|it| it.starts_with('/')).map(str::to_owned).collect()
}
