//! Modules that the runner implements itself: those that create variables, groups and hosts, and
//! those that include other tasks. They declare arguments but have no plan, and never read or
//! change a host.

use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// Returns the spec of a module that the runner implements.
const fn runner_module(
    name: &'static str,
    keys: &'static [&'static str],
    required: &'static [&'static str],
) -> ModuleSpec {
    module_spec(name, keys, required, no_reads, empty_plan)
}

/// The arguments of `include_role`.
const INCLUDE_ROLE_KEYS: &[&str] = &[
    "apply",
    "name",
    "role",
    "tasks_from",
    "vars_from",
    "defaults_from",
    "handlers_from",
    "allow_duplicates",
    "public",
    "rolespec_validate",
];

/// The arguments of `import_role`, which has no `apply`.
const IMPORT_ROLE_KEYS: &[&str] = INCLUDE_ROLE_KEYS.split_at(1).1;

/// Expanded by the playbook parser; never reaches a host.
pub(crate) static IMPORT_TASKS: ModuleSpec =
    ModuleSpec { free_form: Some("file"), ..runner_module("import_tasks", &["file"], &["file"]) };

/// Expanded when a host reaches the task.
pub(crate) static INCLUDE_TASKS: ModuleSpec = ModuleSpec {
    free_form: Some("file"),
    ..runner_module("include_tasks", &["file", "apply"], &["file"])
};

/// Like [`IMPORT_TASKS`].
pub(crate) static IMPORT_ROLE: ModuleSpec =
    runner_module("import_role", IMPORT_ROLE_KEYS, &["name|role"]);

/// Like [`INCLUDE_TASKS`].
pub(crate) static INCLUDE_ROLE: ModuleSpec =
    runner_module("include_role", INCLUDE_ROLE_KEYS, &["name|role"]);

/// Loads variables from files on the control node.
pub(crate) static INCLUDE_VARS: ModuleSpec = ModuleSpec {
    free_form: Some("file"),
    ..runner_module(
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

/// Adds a host for later plays.
pub(crate) static ADD_HOST: ModuleSpec =
    ModuleSpec { any_key: true, ..runner_module("add_host", &[], &["name|hostname|host"]) };

/// Adds the hosts that run the task to a group for later plays.
pub(crate) static GROUP_BY: ModuleSpec = runner_module("group_by", &["key", "parents"], &["key"]);

/// Sets values that are shown at the end of the run.
pub(crate) static SET_STATS: ModuleSpec =
    runner_module("set_stats", &["data", "per_host", "aggregate"], &["data"]);

/// Validates a role's arguments against its specification.
pub(crate) static VALIDATE_ARGUMENT_SPEC: ModuleSpec = runner_module(
    "validate_argument_spec",
    &["argument_spec", "provided_arguments", "validate_args_context"],
    &["argument_spec"],
);

#[expect(clippy::unnecessary_wraps, reason = "the module table requires this signature")]
fn empty_plan(_: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    Ok(ModulePlan::default())
}
