//! The modes and owners that Ansible's `copy` sets if the source is on the host (`remote_src`).
//!
//! | Path | Mode before the argument `mode` applies |
//! |---|---|
//! | A new file | 0666 without the login's umask |
//! | A file that is replaced | The source's |
//! | A path that is written in the copy of a directory | The source's; `mode` applies only to the top |
//! | Any other | Unchanged |

use k3sup_rs_protocol::{Change, PathFacts};

use super::mode::Mode;
use super::paths::{parent, trim_trailing_slashes};
use super::tree::{self, TreeCopyOptions, TreeSource};
use crate::modules::args::{Attributes, UserOrGroup};
use crate::modules::types::{HostState, ModuleInput, ModulePlan, PlanError};

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;

/// Completes the task's `attributes` for a file that is about to be written to `path`.
pub(super) fn file_attributes(
    input: &ModuleInput,
    host_state: &HostState,
    mut attributes: Attributes,
    path: &str,
    source_mode: u32,
) -> Result<Attributes, PlanError> {
    let is_new = host_state.path(path, true)?.is_none();
    if !matches!(attributes.mode, Some(Mode::Bits(_))) {
        let bits = if is_new {
            0o666 & !host_state.login_umask()?
        } else if attributes.owner.is_some() || attributes.group.is_some() {
            // A change of the owner clears these bits.
            source_mode & !(SETUID | SETGID)
        } else {
            source_mode
        };
        let bits = attributes.mode.as_ref().map_or(bits, |mode| mode.apply(bits, false));
        attributes.mode = Some(Mode::Bits(bits));
    }
    if is_new {
        return Ok(attributes);
    }
    // The replacement belongs to the user who makes it, not to the owner of the old file.
    let name = host_state.task_user(input)?;
    if let Some(user) = host_state.user(name)? {
        let (_, directory) = host_state.resolve_links(parent(path), false)?;
        let inherited = directory.filter(|directory| directory.mode & SETGID != 0);
        let gid = inherited.map_or(user.gid, |directory| directory.inode.gid);
        attributes.owner.get_or_insert_with(|| UserOrGroup(name.to_owned()));
        attributes.group.get_or_insert_with(|| UserOrGroup(gid.to_string()));
    }
    Ok(attributes)
}

/// Plans the copy of a directory to `root`, which is the argument `dest` or a directory in it.
pub(super) fn plan_directory(
    input: &ModuleInput,
    host_state: &HostState,
    mut options: TreeCopyOptions<'_>,
    mut source: TreeSource,
    dest: &str,
    root: &str,
) -> Result<ModulePlan, PlanError> {
    let source_mode = source.root_mode();
    let mode = options.attributes.mode.take();
    let directory_mode = options.directory_mode.take();
    options.keeps_existing_modes = true;
    let names_directory = dest.ends_with('/');
    let (dest, root) = (trim_trailing_slashes(dest), trim_trailing_slashes(root));
    let mut plan = ModulePlan::default();
    let mut top = (root.to_owned(), source_mode);
    if host_state.path(dest, true)?.is_none() && (names_directory || dest != root) {
        let bits = 0o777 & !host_state.login_umask()?;
        let directory_mode = directory_mode.filter(|_| names_directory);
        let bits = directory_mode.map_or(bits, |mode| mode.apply(bits, true));
        if dest == root {
            source.set_root_mode(bits);
        } else {
            let parent = Attributes { mode: Some(Mode::Bits(bits)), ..options.attributes.clone() };
            plan.change(parent.make_directory(dest), format!("{dest} does not exist"));
        }
        if dest == root || !names_directory {
            top = (dest.to_owned(), bits);
        }
    }
    plan.merge(tree::plan(input, host_state, &options, &source, root)?);
    plan.set_result("dest", format!("{}/", root.trim_end_matches('/')));
    let Some(mode) = mode else { return Ok(plan) };
    let (path, current) = match host_state.resolve_links(root, true)? {
        (_, Some(_)) if options.keeps_existing => return Ok(plan),
        (path, Some(PathFacts { mode, .. })) => (path, *mode),
        (_, None) => top,
    };
    let wanted = if mode == Mode::Preserve { source_mode } else { mode.apply(current, true) };
    // This comes last, because the mode may forbid entering the directory.
    if wanted != current {
        let reason = format!("{path}: mode is {current:04o}, should be {wanted:04o}");
        let change = Change::SetAttributes { path, mode: Some(wanted), owner: None, group: None };
        plan.change(change, reason);
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{Read, ReadResult, UserFacts};
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{file_facts, input, plan_with};

    /// Returns the mode, owner and group with which `ada` copies a file of mode 0640 to `dest`.
    fn written(dest: &str, umask: u32, ones_own: bool) -> String {
        let args = input(json!({"src": "/source", "dest": dest, "remote_src": true}));
        let input = ModuleInput { ones_own, user: Some("ada".into()), ..args };
        let plan = plan_with("copy", &input, |read| match read {
            Read::Path { path, .. } => ReadResult::Path(match path.as_str() {
                "/source" => Some(file_facts("aa", 0o640)),
                "/old" => Some(file_facts("bb", 0o666)),
                _ => None,
            }),
            Read::User { .. } => {
                ReadResult::User(Some(UserFacts { gid: 7, ..UserFacts::default() }))
            }
            Read::File { .. } => ReadResult::File(None),
            other => {
                assert_eq!(*other, Read::LoginUmask);
                ReadResult::Umask(umask)
            }
        });
        match &plan.unwrap().changes[..] {
            [Change::PutFile { mode, owner, group, .. }] => format!("{mode:o} {owner:?} {group:?}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_new_file_follows_the_logins_umask() {
        assert_eq!(written("/new", 0o022, true), "644 None None");
        assert_eq!(written("/new", 0o077, true), "600 None None");
    }

    #[test]
    fn a_replacement_has_the_sources_mode_and_belongs_to_the_tasks_user() {
        assert_eq!(written("/old", 0o022, true), r#"640 Some("ada") Some("7")"#);
    }

    #[test]
    fn built_in_playbooks_keep_the_modes_of_the_source_and_the_old_file() {
        assert_eq!(written("/new", 0o022, false), "640 None None");
        assert_eq!(written("/old", 0o022, false), "666 None None");
    }
}
