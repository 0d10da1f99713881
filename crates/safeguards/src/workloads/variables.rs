//! Reads the list variables, and notices when one may be missing by mistake.

use k3sup_rs_inventory::variables::{intended_setting, validation_problem};
use k3sup_rs_protocol::EmptySource;
use k3sup_rs_template::{Engine, Vars, detection};
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

/// Evaluates the list in the variable `name`. Also returns whether it holds a secret.
pub(crate) fn list<T: DeserializeOwned>(
    engine: &Engine,
    vars: &Vars,
    name: &str,
) -> Result<(Vec<T>, bool), String> {
    if let Some(problem) = validation_problem(vars, name) {
        return Err(format!("`{name}` is invalid: {problem}"));
    }
    if vars.get(name).is_none() {
        return Ok((Vec::new(), false));
    }
    let template = json!(format!("{{{{ {name} | default([]) }}}}"));
    let evaluated =
        engine.evaluate(&template, vars).map_err(|error| {
            match detection::failing_path(engine, vars, name) {
                Some(path) => {
                    format!("`{path}`: {error}; if the text is not Jinja, tag it with `!unsafe`")
                }
                None => format!("`{name}`: {error}"),
            }
        })?;
    // This error could quote a secret.
    let items = serde_json::from_value(evaluated.value)
        .map_err(|_| format!("`{name}` is invalid: see docs/guide/workloads.md"))?;
    Ok((items, evaluated.secret))
}

/// Evaluates the variable `name`, which is null if it is not defined.
pub(super) fn value(engine: &Engine, vars: &Vars, name: &str) -> Result<Json, String> {
    let evaluated = engine.evaluate(&json!(format!("{{{{ {name} | default(none) }}}}")), vars);
    evaluated.map(|evaluated| evaluated.value).map_err(|error| format!("`{name}`: {error}"))
}

pub(super) fn is_defined(engine: &Engine, vars: &Vars, name: &str) -> bool {
    vars.get(name).is_some() && engine.condition(&format!("{name} is defined"), vars) == Ok(true)
}

/// Returns a variable whose name may be a misspelling of `name`.
fn misspelling<'a>(vars: &'a Vars, name: &str) -> Option<&'a str> {
    let is_candidate = |it: &&str| *it != name && it.len().abs_diff(name.len()) <= "k3s_".len();
    let mut candidates = vars.names().into_iter().filter(is_candidate);
    candidates.find(|other| intended_setting(other).as_deref() == Some(name))
}

/// Returns the reasons to doubt that the variable `name` of the `servers` lists everything.
pub(super) fn omissions(engine: &Engine, servers: &[&Vars], name: &str) -> Vec<EmptySource> {
    let without: Vec<_> = servers.iter().filter(|vars| !is_defined(engine, vars, name)).collect();
    let undefined = |scope: &str| {
        EmptySource::new(
            format!("`{name}`{scope}"),
            format!("`{name}` is not defined{scope}; if that is intended, set `{name}: []`"),
        )
    };
    let mut omissions: Vec<EmptySource> = if without.len() == servers.len() {
        vec![undefined("")]
    } else {
        let hosts = without.iter().map(|vars| vars.host().unwrap_or_default());
        hosts.map(|host| undefined(&format!(" for {host}"))).collect()
    };
    if let Some(other) = servers.iter().find_map(|vars| misspelling(vars, name)) {
        let message = format!("`{other}` may be a misspelling of `{name}`; rename it");
        omissions.push(EmptySource::new(format!("`{other}`"), message));
    }
    // The ledger compares the lists of two runs.
    omissions.sort_by(|first, second| first.name.cmp(&second.name));
    omissions
}

#[cfg(test)]
mod tests {
    use k3sup_rs_template::Var;

    use super::*;

    fn host(name: &str, variable: &str) -> Vars {
        let mut vars = Vars::for_host(name);
        vars.set(variable, Var::Plain(json!([])));
        vars
    }

    #[test]
    fn a_variable_may_be_missing_on_all_servers_or_on_one() {
        let names = |first: &str, second: &str| -> Vec<String> {
            let found =
                omissions(&Engine::new(), &[&host("a", first), &host("b", second)], "charts");
            found.into_iter().map(|source| source.name).collect()
        };
        assert!(names("charts", "charts").is_empty());
        assert_eq!(names("site", "site"), ["`charts`"]);
        assert_eq!(names("charts", "chart"), ["`chart`", "`charts` for b"]);
    }
}
