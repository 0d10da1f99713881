//! Applies a playbook's connection settings: `remote_user`, `port`, `become`, and connection
//! variables from plays, tasks and `set_fact`.

use k3sup_rs_ansible::inventory::CONNECTION_VARIABLES;
use k3sup_rs_ansible::plan::{check_become_method, keywords};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Inherited, Play, VarLayer};
use k3sup_rs_ansible::template::{Engine, ErrorKind, TemplateError, Var, Vars};
use serde_json::Value as Json;

use super::fleet::FleetHost;
use crate::Run;
use crate::variables::vars::PlayVars;

impl Run<'_> {
    /// Switches the hosts at `host_indices` to the connection settings of `play`.
    pub(crate) fn log_in_for_play(&mut self, play: &Play, vars: &PlayVars, host_indices: &[usize]) {
        let scope = self.scope(vars);
        for &host_index in host_indices {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            let vars = scope.task(host, &serde_json::Map::new(), VarLayer::new());
            host.log_in(login(&self.context.engine, &host.fleet, &play.inherited, &vars));
        }
    }

    /// Switches the hosts at `host_indices` to the connection settings of `step`, unless it runs
    /// elsewhere.
    pub(crate) fn log_in_for_task(
        &mut self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) {
        let inherited = &step.inherited;
        let is_local =
            inherited.connection.as_ref().is_some_and(|value| value.text.ends_with("local"));
        if !self.context.library.is_user_playbook() || inherited.delegate_to.is_some() || is_local {
            return;
        }
        let scope = self.scope(vars);
        for &host_index in host_indices {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            let vars = scope.step(host, step, &VarLayer::new(), VarLayer::new());
            host.log_in(login(&self.context.engine, &host.fleet, inherited, &vars));
        }
    }
}

/// Returns the connection variables that differ from the inventory's. As in Ansible, a variable
/// overrides a keyword.
fn login(engine: &Engine, host: &FleetHost, inherited: &Inherited, vars: &Vars) -> VarLayer {
    let text = |inherited| keywords::text(engine, inherited, vars).ok().flatten();
    let port = keywords::eval_keyword(engine, inherited.port.as_ref(), 0, vars)
        .ok()
        .filter(|port| *port > 0);
    let keywords = [
        ("user", text(inherited.remote_user.as_ref())),
        ("port", port.map(|port| port.to_string())),
        ("connection", text(inherited.connection.as_ref())),
        (
            "become_method",
            text(inherited.become_method.as_ref())
                .filter(|it| !it.ends_with("sudo") && check_become_method(it).is_ok()),
        ),
    ];
    let mut login = VarLayer::new();
    for (suffix, value) in keywords {
        let Some(value) = value else { continue };
        let name = format!("ansible_{suffix}");
        if host.vars.get(&name).or(vars.get(&format!("ansible_ssh_{suffix}"))).is_none() {
            login.insert(name, Var::Plain(value.trim_start_matches("ansible.builtin.").into()));
        }
    }
    for name in CONNECTION_VARIABLES {
        let Some(var) = vars.get(name) else { continue };
        let equals =
            |text: &str| matches!(var, Var::Plain(value) | Var::Template(value) if value == text);
        let is_unchanged = match (name, host.vars.get(name)) {
            // These only select among the sessions of one login.
            ("ansible_become" | "ansible_become_user", _) => true,
            ("ansible_host", None) => equals(&host.name),
            ("ansible_connection", None) => equals("ssh"),
            (_, inventory_var) => inventory_var == Some(var),
        };
        if !is_unchanged {
            let value = engine.evaluate(&Json::String(format!("{{{{ {name} }}}}")), vars);
            // A value that cannot be rendered is reported when it is used to connect.
            let var = value.map_or_else(|_| var.clone(), |it| Var::data(it.value, it.secret));
            login.insert(name.to_owned(), var);
        }
    }
    login
}

/// Returns the user that tasks run as, or `None` for the login user. Variables override keywords
/// here too, but for a task delegated from another host only inventory variables apply.
pub(crate) fn user(
    engine: &Engine,
    host: &FleetHost,
    inherited: &Inherited,
    vars: &Vars,
) -> Result<Option<String>, TemplateError> {
    let value = |name: &str| {
        let is_set = vars.host() == Some(&host.name) && vars.get(name).is_some();
        let value = || engine.evaluate(&Json::String(format!("{{{{ {name} }}}}")), vars);
        is_set
            .then(value)
            .transpose()
            .map(|evaluated| evaluated.map(|it| it.value).filter(|it| !it.is_null()))
    };
    let becomes = value("ansible_become")?.as_ref().and_then(keywords::KeywordValue::of);
    let becomes = match becomes.or(host.become_) {
        Some(becomes) => becomes,
        None => keywords::eval_keyword(engine, inherited.become_.as_ref(), false, vars)?,
    };
    if !becomes {
        return Ok(None);
    }
    if host.vars.get("ansible_become_method").is_none()
        && value("ansible_become_method")?.is_none()
        && let Some(method) = keywords::text(engine, inherited.become_method.as_ref(), vars)?
    {
        check_become_method(&method).map_err(|message| TemplateError {
            kind: ErrorKind::Other,
            line: None,
            message,
        })?;
    }
    let user = match value("ansible_become_user")? {
        Some(Json::String(user)) => Some(user),
        _ => keywords::text(engine, inherited.become_user.as_ref(), vars)?,
    };
    Ok(Some(user.unwrap_or_else(|| host.become_user.clone())))
}
