//! The supported keywords, and the Ansible keywords that are explicitly rejected.

/// Keywords specific to plays.
pub(super) const PLAY: &[&str] = &[
    "name",
    "hosts",
    "serial",
    "order",
    "vars_files",
    "vars_prompt",
    "roles",
    "pre_tasks",
    "tasks",
    "post_tasks",
    "handlers",
    "gather_facts",
    "gather_subset",
    "gather_timeout",
    "fact_path",
    "force_handlers",
    "max_fail_percentage",
    "strategy",
    "user",
];

/// Keywords that plays, blocks, roles and tasks share.
pub(super) const INHERITED: &[&str] = &[
    "when",
    "vars",
    "environment",
    "tags",
    "become",
    "become_user",
    "become_method",
    "become_flags",
    "become_exe",
    "remote_user",
    "connection",
    "port",
    "ignore_errors",
    "ignore_unreachable",
    "no_log",
    "check_mode",
    "diff",
    "run_once",
    "delegate_to",
    "delegate_facts",
    "throttle",
    "timeout",
    "any_errors_fatal",
    "module_defaults",
    "collections",
    "debugger",
];

/// Keywords specific to blocks.
pub(super) const BLOCK: &[&str] = &["name", "block", "rescue", "always", "notify"];

/// Keywords specific to tasks.
pub(super) const TASK: &[&str] = &[
    "name",
    "register",
    "loop",
    "loop_control",
    "notify",
    "listen",
    "retries",
    "delay",
    "until",
    "changed_when",
    "failed_when",
    "async",
    "poll",
    "args",
    "action",
    "local_action",
];

/// The keywords that an include takes besides a loop. Those for its tasks go into `apply`.
pub(super) const INCLUDE: &[&str] = &[
    "name",
    "action",
    "args",
    "collections",
    "debugger",
    "ignore_errors",
    "listen",
    "loop_control",
    "no_log",
    "register",
    "run_once",
    "tags",
    "timeout",
    "vars",
    "when",
];

/// The task keywords that the tasks of an import do not inherit.
pub(super) const NOT_INHERITED: &[&str] =
    &["listen", "retries", "delay", "until", "changed_when", "failed_when", "async", "poll"];

/// Keywords of an entry of `vars_prompt`.
pub(super) const PROMPT: &[&str] =
    &["name", "prompt", "default", "private", "confirm", "encrypt", "salt", "salt_size", "unsafe"];

/// Keywords of `loop_control`.
pub(super) const LOOP_CONTROL: &[&str] =
    &["loop_var", "index_var", "label", "extended", "extended_allitems", "pause", "break_when"];

/// The `with_` loop keywords.
pub(super) const LOOKUPS: &[&str] = &[
    "with_items",
    "with_list",
    "with_flattened",
    "with_indexed_items",
    "with_dict",
    "with_together",
    "with_nested",
    "with_cartesian",
    "with_subelements",
    "with_sequence",
    "with_random_choice",
    "with_fileglob",
    "with_filetree",
    "with_first_found",
    "with_file",
    "with_lines",
    "with_inventory_hostnames",
    "with_env",
    "with_vars",
    "with_varnames",
    "with_template",
    "with_pipe",
    "with_url",
    "with_ini",
    "with_csvfile",
    "with_password",
    "with_config",
    "with_unvault",
];

/// Unsupported Ansible keywords, each with an alternative to suggest.
pub(super) const UNSUPPORTED: &[(&str, &str)] = &[
    ("debugger", "the task debugger is not available: use -v and the debug module"),
    ("include", "use import_tasks or include_tasks, as Ansible requires since 2.16"),
];

/// Returns whether a task keyword defines a loop. A lookup from a collection includes the
/// collection's name.
pub(super) fn is_loop(key: &str) -> bool {
    let is_collection_lookup = key.strip_prefix("with_").is_some_and(|name| name.contains('.'));
    key == "loop" || is_collection_lookup || LOOKUPS.contains(&key)
}
