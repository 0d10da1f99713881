//! Tracks whether the user wrote a host's `ssh` arguments, which can name commands that run on the
//! control node.

use k3sup_rs_template::{Engine, Trust, Var, Vars};
use serde_json::Value as Json;

use super::login::{LoginScope, reference};

/// The variables that hold `ssh` arguments.
pub(crate) const VARIABLES: [&str; 3] =
    ["ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args"];

/// Like [`Var::derived`], but a value from a vault keeps its trust too.
pub(crate) fn derived(value: Json, is_secret: bool, trust: Trust) -> Var {
    match Var::derived(value, false, trust) {
        Var::Template(value) if is_secret => Var::Sensitive { value, template: true },
        Var::Plain(value) => Var::data(value, is_secret),
        var => var,
    }
}

/// Evaluates the variable `name` for a task, and keeps its trust.
pub(super) fn evaluate(scope: &LoginScope<'_>, name: &str) -> Option<Var> {
    let (engine, mut vars) = (scope.engine, scope.host_vars.clone());
    // No host can influence this path.
    if let Some(Var::Plain(path)) = scope.task_vars.get("playbook_dir").cloned() {
        vars.set("playbook_dir", Var::derived(path, false, Trust::Trusted));
    }
    let (evaluated, trust) = engine.evaluate_with_trust(&reference(name), &vars).ok()?;
    Some(derived(evaluated.value, evaluated.secret, trust))
}

/// Returns `vars` without the arguments that are computed from untrusted data.
pub(crate) fn only_trusted(vars: &Vars) -> Vars {
    let mut trusted = vars.clone();
    for name in VARIABLES.into_iter().filter(|name| vars.get(name).is_some()) {
        let evaluated = Engine::new().evaluate_with_trust(&reference(name), vars);
        if !matches!(evaluated, Ok((_, Trust::Trusted))) {
            trusted.set(name, Var::Plain(Json::Null));
        }
    }
    trusted
}
