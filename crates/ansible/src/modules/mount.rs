//! The `mount` module: mounts a file system, now and at boot.

use k3sup_rs_cluster::protocol::{Change, Observed};
use serde::Deserialize;

use super::edit::{Edited, Text, file_read};
use super::tools::{run, text};
use super::types::{Input, ModulePlan, PlanError, Spec, World, nothing_to_see, odd, plain};

pub(super) static MOUNT: Spec = plain(
    "mount",
    &[
        "path",
        "name",
        "src",
        "fstype",
        "opts",
        "opts_no_log",
        "dump",
        "passno",
        "state",
        "fstab",
        "boot",
        "backup",
    ],
    &["path|name", "state"],
    nothing_to_see,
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
struct Line {
    fields: Vec<String>,
}

impl Line {
    fn parse(line: &str) -> Option<Self> {
        let line = line.trim();
        let fields: Vec<String> = line.split_whitespace().map(plain_field).collect();
        (!line.starts_with('#') && fields.len() >= 3).then_some(Self { fields })
    }

    fn field(&self, at: usize) -> &str {
        self.fields.get(at).map_or("", String::as_str)
    }
}

/// Decodes the octal escapes for spaces, tabs and backslashes.
fn plain_field(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\")
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011")
}

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let path = world.place(input, &args.path)?;
    let place = if path.len() > 1 { path.trim_end_matches('/') } else { &path };
    let kind = args.fstype.clone().unwrap_or_default();
    let in_fstab = matches!(args.state, State::Present | State::Mounted);
    if (in_fstab || args.state == State::Ephemeral) && (args.src.is_none() || kind.is_empty()) {
        return Err(PlanError::failed("this state requires `src` and `fstype`"));
    }
    let table = match world.get(&file_read("/proc/mounts"))? {
        Observed::File(bytes) => text(bytes.as_deref().unwrap_or_default()),
        other => return Err(odd(other)),
    };
    let is_mounted = table.lines().filter_map(Line::parse).any(|line| line.field(1) == place);
    let mut options = args.opts.clone().unwrap_or_else(|| "defaults".to_owned());
    if !args.boot.unwrap_or(true) && !options.split(',').any(|option| option == "noauto") {
        options.push_str(",noauto");
    }
    let src = args.src.clone().unwrap_or_default();
    let mut plan = ModulePlan::default();
    let fstab = args.fstab.as_deref().unwrap_or("/etc/fstab");
    let mut rewritten = false;
    if in_fstab || matches!(args.state, State::Absent | State::AbsentFromFstab) {
        let file = Text::open(world, fstab)?;
        let before = file.content.clone().unwrap_or_default();
        let dump = args.dump.as_deref().unwrap_or("0");
        let passno = args.passno.as_deref().unwrap_or("0");
        let wanted = [&src, place, &kind, &options, dump, passno].map(escaped).join(" ");
        let after = with(&before, &src, place, &kind, in_fstab.then_some(&*wanted));
        rewritten = after != before;
        if rewritten {
            let edited = Edited { backup: args.backup, ..Edited::at(fstab) };
            plan = file.become_text(input, world, &edited, after)?;
        }
    }
    plan.say("name", place);
    plan.say("src", src.as_str());
    plan.say("fstype", kind.as_str());
    plan.say("opts", options.as_str());
    plan.say("fstab", fstab);
    let away = format!("{place} is mounted");
    match args.state {
        State::Unmounted if is_mounted => plan.change(run(&["umount", place]), away),
        State::Present | State::AbsentFromFstab | State::Unmounted => {}
        State::Mounted | State::Ephemeral if is_mounted => {
            if rewritten && kind != "swap" {
                let reason = format!("{place} is mounted with its old settings");
                plan.change(run(&["mount", "-o", "remount", place]), reason);
            }
        }
        State::Mounted | State::Ephemeral => {
            if world.path(place, false)?.is_none() {
                let path = place.to_owned();
                plan.changes.push(Change::MakeDirectory {
                    path,
                    mode: 0o755,
                    owner: None,
                    group: None,
                });
            }
            let reason = format!("{place} is not mounted");
            let change = if args.state == State::Ephemeral {
                run(&["mount", "-t", &kind, "-o", &options, &src, place])
            } else if fstab == "/etc/fstab" {
                run(&["mount", place])
            } else {
                run(&["mount", "-T", fstab, place])
            };
            plan.change(change, reason);
        }
        State::Remounted => {
            plan.change(run(&["mount", "-o", "remount", place]), "a remount was requested");
        }
        State::Absent => {
            if is_mounted {
                plan.change(run(&["umount", place]), away);
            }
            if world.path(place, false)?.is_some() {
                // Remove the directory only if it is empty.
                plan.change(run(&["rmdir", "--", place]), format!("{place} exists"));
            }
        }
    }
    Ok(plan)
}

/// Returns `text` with the line for `place` set to `wanted`, or removed. Swap has no mount point
/// and is matched by its source.
fn with(text: &str, src: &str, place: &str, kind: &str, wanted: Option<&str>) -> String {
    let is_own = |line: &str| {
        Line::parse(line).is_some_and(|line| {
            line.field(1) == place && (kind != "swap" || place != "none" || line.field(0) == src)
        })
    };
    let mut found = false;
    let mut out = String::new();
    for line in text.lines() {
        if !is_own(line) {
            out.push_str(line);
        } else if let Some(wanted) = wanted {
            found = true;
            let is: Vec<&str> = line.split_whitespace().collect();
            let mut full = is.clone();
            full.extend(["0"; 2].iter().take(6_usize.saturating_sub(is.len())));
            // Keep the original formatting of an equivalent line.
            out.push_str(if full.join(" ") == wanted { line } else { wanted });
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
    fn a_place_has_one_line_in_the_table() {
        let text = "# disks\nUUID=1  /  ext4  defaults  0 1\n/dev/b /data ext4 defaults 0 0\n";
        let line = "/dev/c /data xfs noatime 0 0";
        let set = |place: &str, line: Option<&str>| with(text, "", place, "", line);
        assert_eq!(set("/data", Some(line)), text.replace("/dev/b /data ext4 defaults 0 0", line));
        assert_eq!(set("/data", None), "# disks\nUUID=1  /  ext4  defaults  0 1\n");
        assert_eq!(set("/", Some("UUID=1 / ext4 defaults 0 1")), text);
        assert_eq!(
            set("/new", Some("/dev/d /new ext4 ro 0 0")),
            format!("{text}/dev/d /new ext4 ro 0 0\n")
        );
        assert_eq!(escaped("/a b"), "/a\\040b");
    }
}
