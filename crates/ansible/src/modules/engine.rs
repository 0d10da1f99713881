//! What the run itself does: variables, groups and hosts that a playbook makes, and tasks that stand
//! for others. These have arguments and no plan: no host is asked or changed.

use super::types::{Input, ModulePlan, PlanError, Spec, World, nothing_to_see, plain};

/// An entry for a module that the run carries out.
const fn of_run(
    name: &'static str,
    keys: &'static [&'static str],
    required: &'static [&'static str],
) -> Spec {
    plain(name, keys, required, nothing_to_see, nothing)
}

const ROLE: &[&str] = &[
    "name",
    "role",
    "tasks_from",
    "vars_from",
    "defaults_from",
    "handlers_from",
    "allow_duplicates",
    "public",
    "rolespec_validate",
    "apply",
];

/// Opened by the playbook's reader; never reaches a host.
pub(super) static IMPORT_TASKS: Spec =
    Spec { free_form: Some("file"), ..of_run("import_tasks", &["file"], &["file"]) };

/// Entered when a host comes to it.
pub(super) static INCLUDE_TASKS: Spec =
    Spec { free_form: Some("file"), ..of_run("include_tasks", &["file", "apply"], &["file"]) };

/// Like [`IMPORT_TASKS`].
pub(super) static IMPORT_ROLE: Spec = of_run("import_role", ROLE, &["name|role"]);

/// Like [`INCLUDE_TASKS`].
pub(super) static INCLUDE_ROLE: Spec = of_run("include_role", ROLE, &["name|role"]);

/// Variables from files of the control machine.
pub(super) static INCLUDE_VARS: Spec = Spec {
    free_form: Some("file"),
    ..of_run(
        "include_vars",
        &[
            "file",
            "dir",
            "name",
            "depth",
            "files_matching",
            "ignore_files",
            "extensions",
            "ignore_unknown_extensions",
            "hash_behaviour",
        ],
        &["file|dir"],
    )
};

/// A host for later plays.
pub(super) static ADD_HOST: Spec =
    Spec { any_key: true, ..of_run("add_host", &[], &["name|hostname|host"]) };

/// A group for later plays, with the hosts that come here.
pub(super) static GROUP_BY: Spec = of_run("group_by", &["key", "parents"], &["key"]);

/// Values that the run shows at its end.
pub(super) static SET_STATS: Spec =
    of_run("set_stats", &["data", "per_host", "aggregate"], &["data"]);

/// Whether a role is given what it says that it needs.
pub(super) static VALIDATE_ARGUMENT_SPEC: Spec = of_run(
    "validate_argument_spec",
    &["argument_spec", "provided_arguments", "validate_args_context"],
    &["argument_spec"],
);

#[expect(clippy::unnecessary_wraps, reason = "the table's type")]
fn nothing(_: &Input, _: &World) -> Result<ModulePlan, PlanError> {
    Ok(ModulePlan::default())
}
