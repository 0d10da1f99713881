//! Plans symbolic and hard links.

use k3sup_rs_protocol::{Change, PathFacts, PathKind};

use super::paths::{file_name, join, parent};
use super::results::state_name;
use crate::modules::args::Attributes;
use crate::modules::types::{HostState, ModulePlan, PlanError};

/// Plans the symbolic link `path`. Only with `force` may it replace a file or have no target.
pub(crate) fn plan_symlink(
    host_state: &HostState,
    plan: &mut ModulePlan,
    path: &str,
    target: &str,
    force: bool,
) -> Result<(), PlanError> {
    let existing = host_state.path(path, false)?;
    if !force && !points_to(existing, target) {
        if existing.is_some_and(|existing| existing.kind != PathKind::Link) {
            return Err(PlanError::failed(format!(
                "refusing to convert from {} to symlink for {path}; set `force: true` to replace it",
                state_name(existing)
            )));
        }
        // Only the host can tell where `..` leads if the link's directory is itself linked.
        let target_path = resolve_link_target(path, target);
        if !target.contains("..") && host_state.path(&target_path, false)?.is_none() {
            return Err(PlanError::failed(format!(
                "src file does not exist: {target_path}; set `force: true` to create the link anyway"
            )));
        }
    }
    plan_replacing_link(host_state, plan, path, target, existing)
}

/// Plans the symbolic link `path` in place of `existing`, unless that is a non-empty directory.
pub(crate) fn plan_replacing_link(
    host_state: &HostState,
    plan: &mut ModulePlan,
    path: &str,
    target: &str,
    existing: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let reason = match existing.map(|existing| (existing.kind, &existing.target)) {
        None => format!("{path} does not exist"),
        Some((_, Some(current))) if current == target => return Ok(()),
        Some((_, Some(current))) => format!("{path} points to {current}, should point to {target}"),
        Some((kind, None)) => {
            if kind == PathKind::Directory && host_state.tree(path, false)?.len() > 1 {
                return Err(PlanError::failed(format!(
                    "the directory {path} is not empty, refusing to convert it to a link"
                )));
            }
            plan.changes.push(Change::Remove { path: path.to_owned() });
            format!("{path} is not a link")
        }
    };
    plan.change(Change::Link { path: path.to_owned(), target: target.to_owned() }, reason);
    Ok(())
}

/// Plans the owner and group of the link from `path` to `target` itself.
pub(crate) fn plan_link_owner(
    plan: &mut ModulePlan,
    attributes: &Attributes,
    path: &str,
    target: &str,
    existing: Option<&PathFacts>,
) {
    let (owner, group) = (attributes.owner(), attributes.group());
    if let Some(existing) = existing.filter(|_| points_to(existing, target)) {
        attributes.plan_correction(plan, path, existing);
    } else if owner.is_some() || group.is_some() {
        plan.changes.push(Change::SetAttributes {
            path: path.to_owned(),
            mode: None,
            owner,
            group,
        });
    }
}

fn points_to(existing: Option<&PathFacts>, target: &str) -> bool {
    existing.is_some_and(|existing| existing.target.as_deref() == Some(target))
}

/// Resolves `target` relative to a link at `path`.
pub(crate) fn resolve_link_target(path: &str, target: &str) -> String {
    if target.starts_with('/') { target.to_owned() } else { join(parent(path), target) }
}

/// Plans `path` as a hard link to `target`, whose metadata is `file`. Only with `force` may it
/// replace another file.
pub(crate) fn plan_hard_link(
    host_state: &HostState,
    plan: &mut ModulePlan,
    path: &str,
    (target, file): (&str, &PathFacts),
    force: bool,
) -> Result<(), PlanError> {
    let identity = |facts: &PathFacts| (facts.inode.device, facts.inode.number);
    let reason = match host_state.path(path, false)? {
        None => format!("{path} does not exist"),
        Some(existing) if identity(existing) == identity(file) => return Ok(()),
        Some(existing) if existing.kind != PathKind::Link && !force => {
            return Err(PlanError::failed(format!(
                "Cannot link, a different file exists at destination {path}; set `force: true` to \
                 replace it"
            )));
        }
        Some(_) => format!("{path} is not the same file as {}", file_name(target)),
    };
    plan.change(Change::HardLink { path: path.to_owned(), target: target.to_owned() }, reason);
    Ok(())
}
