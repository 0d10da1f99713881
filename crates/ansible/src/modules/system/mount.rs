//! The `mount` module: mounts a file system, now and at boot.

use k3sup_rs_protocol::{Change, ReadResult};
use serde::Deserialize;

use crate::modules::files::edit::{EditArgs, EditableFile, file_read};
use crate::modules::host_commands::{observe_any_change, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

/// The default table of the file systems to mount at boot.
const FSTAB: &str = "/etc/fstab";

pub(crate) static MOUNT: ModuleSpec = module_spec(
    "mount",
    &[
        "path", "name", "src", "fstype", "opts", "dump", "passno", "state", "fstab", "boot",
        "backup",
    ],
    &["path|name", "state"],
    observe_any_change,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "name")]
    path: String,
    src: Option<String>,
    fstype: Option<String>,
    opts: Option<String>,
    dump: Option<String>,
    passno: Option<String>,
    state: State,
    fstab: Option<String>,
    boot: Option<bool>,
    #[serde(default)]
    backup: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum State {
    Present,
    Mounted,
    Unmounted,
    Absent,
    AbsentFromFstab,
    Remounted,
    Ephemeral,
}

/// A line of fstab(5) or the kernel's mount table: source, mount point, type and options.
struct MountEntry {
    fields: Vec<String>,
}

impl MountEntry {
    fn parse(line: &str) -> Option<Self> {
        let line = line.trim();
        let fields: Vec<String> = line.split_whitespace().map(unescape_field).collect();
        (!line.starts_with('#') && fields.len() >= 3).then_some(Self { fields })
    }

    fn field(&self, index: usize) -> &str {
        self.fields.get(index).map_or("", String::as_str)
    }
}

/// Decodes the octal escapes for spaces, tabs and backslashes.
fn unescape_field(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\")
}

fn escape_field(text: &str) -> String {
    text.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011")
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let path = host_state.expand_user(input, &args.path)?;
    let mount_point = if path.len() > 1 { path.trim_end_matches('/') } else { &path };
    let fstype = args.fstype.clone().unwrap_or_default();
    let in_fstab = matches!(args.state, State::Present | State::Mounted);
    if (in_fstab || args.state == State::Ephemeral) && (args.src.is_none() || fstype.is_empty()) {
        return Err(PlanError::failed(
            "the states `present`, `mounted` and `ephemeral` require `src` and `fstype`",
        ));
    }
    let table = match host_state.get(&file_read("/proc/mounts"))? {
        ReadResult::File(bytes) => text(bytes.as_deref().unwrap_or_default()),
        other => return Err(unexpected_response(other)),
    };
    let mut mounts = table.lines().filter_map(MountEntry::parse);
    let mounted = mounts.rfind(|line| line.field(1) == mount_point);
    let mut options = args.opts.clone().unwrap_or_else(|| "defaults".to_owned());
    if !args.boot.unwrap_or(true) && !options.split(',').any(|option| option == "noauto") {
        options.push_str(",noauto");
    }
    let src = args.src.clone().unwrap_or_default();
    let mut plan = ModulePlan::default();
    let fstab = &host_state.expand_path(input, args.fstab.as_deref().unwrap_or(FSTAB))?;
    if in_fstab || matches!(args.state, State::Absent | State::AbsentFromFstab) {
        let file = EditableFile::open(host_state, fstab)?;
        let before = file.content.clone().unwrap_or_default();
        let dump = args.dump.as_deref().unwrap_or("0");
        let passno = args.passno.as_deref().unwrap_or("0");
        let wanted =
            [&src, mount_point, &fstype, &options, dump, passno].map(escape_field).join(" ");
        let after = edit_fstab(&before, &src, mount_point, &fstype, in_fstab.then_some(&*wanted));
        if after != before {
            let edit_args = EditArgs { backup: args.backup, ..EditArgs::for_path(fstab) };
            plan = file.plan_write(input, host_state, &edit_args, after)?;
        }
    }
    plan.set_result("name", mount_point);
    plan.set_result("src", src.as_str());
    plan.set_result("fstype", fstype.as_str());
    plan.set_result("opts", options.as_str());
    plan.set_result("fstab", fstab.as_str());
    let mount = DesiredMount { src: &src, mount_point, fstype: &fstype, options: &options, fstab };
    mount.plan(host_state, &mut plan, args.state, mounted.as_ref())?;
    Ok(plan)
}

/// The file system that a task describes.
struct DesiredMount<'a> {
    src: &'a str,
    mount_point: &'a str,
    fstype: &'a str,
    options: &'a str,
    fstab: &'a str,
}

impl DesiredMount<'_> {
    /// Adds the changes of the kernel's mounts to `plan`, which holds those of fstab. `mounted` is
    /// what is mounted at the mount point now.
    fn plan(
        &self,
        host_state: &HostState,
        plan: &mut ModulePlan,
        state: State,
        mounted: Option<&MountEntry>,
    ) -> Result<(), PlanError> {
        let Self { src, mount_point, fstype, options, .. } = *self;
        let fstab_changed = !plan.changes.is_empty();
        let unmount = |plan: &mut ModulePlan| {
            if mounted.is_some() {
                plan.change(run(&["umount", mount_point]), format!("{mount_point} is mounted"));
            }
        };
        match (state, mounted) {
            (State::Unmounted, _) => unmount(plan),
            (State::Mounted | State::Ephemeral, None) => {
                let mount = if state == State::Ephemeral || fstab_changed {
                    run(&["mount", "-t", fstype, "-o", options, src, mount_point])
                } else {
                    self.mount_from_fstab(&[])
                };
                // Mount first: an entry in fstab that does not work can keep the host from booting.
                plan.changes.insert(0, mount);
                plan.reasons.push(format!("{mount_point} is not mounted"));
                if host_state.path(mount_point, false)?.is_none() {
                    let path = mount_point.to_owned();
                    let create = Change::MakeDirectory {
                        path,
                        mode: 0o755 | Change::INHERIT_SETGID,
                        owner: None,
                        group: None,
                    };
                    plan.changes.insert(0, create);
                }
            }
            (State::Mounted, Some(_)) if fstab_changed && fstype != "swap" => {
                let reason = format!("{mount_point} is mounted with its old settings");
                plan.change(self.mount_from_fstab(&["-o", "remount"]), reason);
            }
            (State::Ephemeral, Some(mounted)) if !self.has_source_of(host_state, mounted)? => {
                let other = mounted.field(0);
                let reason =
                    format!("{mount_point} is mounted from {other}, not {src}; unmount it first");
                return Err(PlanError::Failed(reason));
            }
            (State::Remounted | State::Ephemeral, _) => {
                let options = match options {
                    "defaults" => "remount".to_owned(),
                    options => format!("remount,{options}"),
                };
                plan.change(self.mount_from_fstab(&["-o", &options]), "a remount was requested");
            }
            // A mount or directory that fstab does not list is left alone.
            (State::Absent, _) if fstab_changed => {
                unmount(plan);
                if mount_point.starts_with('/') && host_state.path(mount_point, false)?.is_some() {
                    // Remove the directory only if it is empty.
                    plan.change(
                        run(&["rmdir", "--", mount_point]),
                        format!("{mount_point} exists"),
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn mount_from_fstab(&self, options: &[&str]) -> Change {
        let table: &[&str] = if self.fstab == FSTAB { &[] } else { &["-T", self.fstab] };
        run(&[&["mount"], table, options, &[self.mount_point]].concat())
    }

    /// Returns whether `mounted` may come from `src`. The kernel lists the device behind a bind
    /// mount, an image file, a label or a UUID, so those cannot be compared.
    fn has_source_of(
        &self,
        host_state: &HostState,
        mounted: &MountEntry,
    ) -> Result<bool, PlanError> {
        let source = mounted.field(0);
        let is_indirect = self.options.contains("bind")
            || self.src.contains('=')
            || source.starts_with("/dev/loop");
        if is_indirect || source == self.src {
            return Ok(true);
        }
        let are_paths = self.src.starts_with("/dev/") && source.starts_with("/dev/");
        Ok(are_paths
            && host_state.resolve_links(self.src, false)?.0
                == host_state.resolve_links(source, false)?.0)
    }
}

/// Returns `text` with the line for `mount_point` set to `wanted`, or removed. Swap has no mount
/// point and is matched by its source.
fn edit_fstab(
    text: &str,
    src: &str,
    mount_point: &str,
    fstype: &str,
    wanted: Option<&str>,
) -> String {
    let is_target_entry = |line: &str| {
        MountEntry::parse(line).is_some_and(|line| {
            line.field(1) == mount_point
                && (fstype != "swap" || mount_point != "none" || line.field(0) == src)
        })
    };
    let mut found = false;
    let mut out = String::new();
    for line in text.lines() {
        if !is_target_entry(line) {
            out.push_str(line);
        } else if let Some(wanted) = wanted {
            found = true;
            let fields: Vec<&str> = line.split_whitespace().collect();
            let mut padded_fields = fields.clone();
            padded_fields.extend(["0"; 2].iter().take(6_usize.saturating_sub(fields.len())));
            // Keep the original formatting of an equivalent line.
            out.push_str(if padded_fields.join(" ") == wanted { line } else { wanted });
        } else {
            continue;
        }
        out.push('\n');
    }
    if let Some(wanted) = wanted.filter(|_| !found) {
        out.push_str(wanted);
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mount_point_has_one_fstab_line() {
        let text = "# disks\nUUID=1  /  ext4  defaults  0 1\n/dev/b /data ext4 defaults 0 0\n";
        let line = "/dev/c /data xfs noatime 0 0";
        let set =
            |mount_point: &str, line: Option<&str>| edit_fstab(text, "", mount_point, "", line);
        assert_eq!(set("/data", Some(line)), text.replace("/dev/b /data ext4 defaults 0 0", line));
        assert_eq!(set("/data", None), "# disks\nUUID=1  /  ext4  defaults  0 1\n");
        assert_eq!(set("/", Some("UUID=1 / ext4 defaults 0 1")), text);
        assert_eq!(
            set("/new", Some("/dev/d /new ext4 ro 0 0")),
            format!("{text}/dev/d /new ext4 ro 0 0\n")
        );
        assert_eq!(escape_field("/a b"), "/a\\040b");
    }
}
