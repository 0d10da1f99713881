//! Applies a playbook's connection settings: `remote_user`, `port`, `become`, and connection
//! variables from plays, tasks and `set_fact`.

use k3sup_rs_ansible::plan::{check_become_method, keywords};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Inherited, Play, SpannedText, VarLayer};
use k3sup_rs_inventory::{BECOME_VARIABLES, CONNECTION_VARIABLES};
use k3sup_rs_template::{Engine, ErrorKind, TemplateError, Var, Vars};
use serde_json::Value as Json;

use super::host::HostRun;
use super::ssh_arguments;
use crate::context::RunContext;
use crate::hooks::Hooks;
use crate::run::Run;
use crate::variables::vars::PlayVars;

/// Ansible's connection variables that would change how a task runs, but are not supported.
const IGNORED_VARIABLES: [&str; 7] = [
    "ansible_private_key",
    "ansible_shell_executable",
    "ansible_shell_type",
    "ansible_ssh_executable",
    "ansible_ssh_pkcs11_provider",
    "ansible_ssh_private_key",
    "ansible_sudo_chdir",
];

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Switches the hosts at `host_indices` to the connection settings of `play`.
    pub fn log_in_for_play(&mut self, play: &Play, vars: &PlayVars, host_indices: &[usize]) {
        let scope = self.scope(vars);
        for &host_index in host_indices {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            let vars = scope.host(host);
            host.try_log_in(&self.context.engine, &play.inherited, &vars);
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
        if self.context.conventions.has_fixed_hosts || inherited.delegate_to.is_some() || is_local {
            return;
        }
        let scope = self.scope(vars);
        for &host_index in host_indices {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            let vars = scope.step(host, step, &VarLayer::new(), VarLayer::new());
            host.try_log_in(&self.context.engine, inherited, &vars);
        }
    }
}

impl HostRun {
    /// Switches to the given connection settings. If they are invalid or depend on a loop item,
    /// that is left to the task that needs them.
    fn try_log_in(&mut self, engine: &Engine, inherited: &Inherited, vars: &Vars) {
        let inherited = &inherited.without_omitted(engine, vars);
        if let Ok(login) = LoginScope::new(engine, self, inherited, vars).login(false) {
            self.log_in(login);
        }
    }

    /// Names the unsupported connection variables that the playbook sets in `vars`. Those of the
    /// inventory have been named when it was read.
    pub(crate) fn warn_about_ignored_variables(&mut self, context: &RunContext<'_>, vars: &Vars) {
        for name in IGNORED_VARIABLES {
            if vars.get(name).is_some() && self.fleet.vars.get(name).is_none() {
                self.warn_once(context, &format!("`{name}` is not supported and is ignored"));
            }
        }
    }
}

/// The inputs that determine how a task logs in to a host. As in Ansible, a variable overrides a
/// keyword.
pub(crate) struct LoginScope<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) host: &'a HostRun,
    pub(crate) inherited: &'a Inherited,
    /// The variables with which keywords are rendered.
    pub(crate) task_vars: &'a Vars,
    /// The variables of `host`, which differ from `task_vars` if the task is delegated.
    pub(crate) host_vars: &'a Vars,
}

impl<'a> LoginScope<'a> {
    /// Creates the scope of a task that is not delegated.
    pub(crate) fn new(
        engine: &'a Engine,
        host: &'a HostRun,
        inherited: &'a Inherited,
        vars: &'a Vars,
    ) -> Self {
        Self { engine, host, inherited, task_vars: vars, host_vars: vars }
    }

    /// Returns the user that the task runs as, or `None` for the login user.
    pub(crate) fn user(&self) -> Result<Option<String>, TemplateError> {
        let (host, inherited) = (&self.host.fleet, self.inherited);
        let becomes = self.variable("ansible_become")?.map(|value| {
            keywords::KeywordValue::of(&value)
                .ok_or_else(|| invalid("`ansible_become` must be yes or no".to_owned()))
        });
        let becomes = match becomes.transpose()?.or(host.become_) {
            Some(becomes) => becomes,
            None => keywords::eval_keyword(
                self.engine,
                inherited.become_.as_ref(),
                false,
                self.task_vars,
            )?,
        };
        if !becomes {
            return Ok(None);
        }
        // The method's own alias takes precedence. An invalid method is reported at the login.
        let method = match self.variable("ansible_become_method") {
            Ok(Some(Json::String(method))) => Some(method),
            _ => self.keyword(inherited.become_method.as_ref()).ok().flatten(),
        };
        let method = method.as_deref().and_then(|it| it.rsplit('.').next()).unwrap_or("sudo");
        let alias = format!("ansible_{method}_user");
        for name in [alias.as_str(), "ansible_become_user", "ansible_sudo_user", "ansible_su_user"]
        {
            if let Some(Json::String(user)) = self.variable(name)? {
                return Ok(Some(user));
            }
        }
        let user = self.keyword(inherited.become_user.as_ref())?;
        Ok(Some(user.unwrap_or_else(|| host.become_user.clone())))
    }

    /// Returns the connection variables that differ from the inventory's. The settings of privilege
    /// escalation must be valid only if the task `becomes` another user.
    pub(crate) fn login(&self, becomes: bool) -> Result<VarLayer, TemplateError> {
        let mut login = self.keyword_variables(becomes)?;
        let host = &self.host.fleet;
        let is_delegate = self.task_vars.host() != Some(&host.name);
        for name in CONNECTION_VARIABLES.into_iter().chain(BECOME_VARIABLES) {
            let Some(var) = self.host_vars.get(name) else { continue };
            let equals =
                |text: &str| matches!(var, Var::Plain(it) | Var::Template(it) if it == text);
            let is_unchanged = match (name, host.vars.get(name)) {
                // These only select among the sessions of one login.
                ("ansible_become" | "ansible_become_user", _) => true,
                // A play's connection is not meant for the control node as its delegate.
                ("ansible_connection", _) if is_delegate && self.host.implicit => true,
                ("ansible_host", None) => equals(&host.name),
                ("ansible_connection", None) => equals("ssh"),
                (_, inventory_var) => inventory_var == Some(var),
            };
            if !is_unchanged {
                let evaluated = if ssh_arguments::VARIABLES.contains(&name) {
                    ssh_arguments::evaluate(self, name)
                } else {
                    let value = self.engine.evaluate(&reference(name), self.host_vars);
                    value.ok().map(|it| Var::data(it.value, it.secret))
                };
                // A value that cannot be rendered is reported when it is used to connect.
                login.insert(name.to_owned(), evaluated.unwrap_or_else(|| var.clone()));
            }
        }
        Ok(login)
    }

    /// Returns the keywords as connection variables, except those that the inventory overrides.
    fn keyword_variables(&self, becomes: bool) -> Result<VarLayer, TemplateError> {
        let inherited = self.inherited;
        let port = keywords::eval_keyword(self.engine, inherited.port.as_ref(), 0, self.task_vars);
        let method = self.keyword(inherited.become_method.as_ref()).and_then(|method| {
            method.as_deref().map(check_become_method).transpose().map_err(invalid)?;
            Ok(method.filter(|method| !method.ends_with("sudo")))
        });
        let keywords = [
            ("user", self.keyword(inherited.remote_user.as_ref())),
            ("port", port.map(|port| (port > 0).then(|| port.to_string()))),
            ("connection", self.keyword(inherited.connection.as_ref())),
            ("become_method", method),
            ("become_exe", self.keyword(inherited.become_exe.as_ref())),
            ("become_flags", self.keyword(inherited.become_flags.as_ref())),
        ];
        let mut variables = VarLayer::new();
        for (suffix, value) in keywords {
            if matches!(value, Ok(None))
                || (value.is_err() && suffix.starts_with("become") && !becomes)
            {
                continue;
            }
            let name = format!("ansible_{suffix}");
            let alias = self.host_vars.get(&format!("ansible_ssh_{suffix}"));
            if self.host.fleet.vars.get(&name).or(alias).is_none()
                && let Some(value) = value?
            {
                variables
                    .insert(name, Var::Plain(value.trim_start_matches("ansible.builtin.").into()));
            }
        }
        Ok(variables)
    }

    fn keyword(&self, text: Option<&SpannedText>) -> Result<Option<String>, TemplateError> {
        keywords::text(self.engine, text, self.task_vars)
    }

    /// Returns the value of the host's variable `name`, unless it is unset or null.
    fn variable(&self, name: &str) -> Result<Option<Json>, TemplateError> {
        let vars = self.host_vars;
        if vars.host() != Some(self.host.name()) || vars.get(name).is_none() {
            return Ok(None);
        }
        Ok(Some(self.engine.evaluate(&reference(name), vars)?.value).filter(|it| !it.is_null()))
    }
}

/// Returns the template that evaluates to the variable `name`.
pub(super) fn reference(name: &str) -> Json {
    format!("{{{{ {name} }}}}").into()
}

fn invalid(message: String) -> TemplateError {
    TemplateError { kind: ErrorKind::Other, line: None, message }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::LazyLock;

    use k3sup_rs_ansible::playbook::program::PlayProgram;

    use super::*;
    use crate::conventions::Conventions;
    use crate::files::library::BuiltIns;
    use crate::{Fleet, FleetHost, Library};

    static NO_FILES: LazyLock<BuiltIns> = LazyLock::new(|| BuiltIns {
        files: Vec::new(),
        folder_of: |_| None,
        conventions: Conventions::default(),
    });

    #[test]
    fn connection_keywords_become_variables_unless_the_inventory_sets_them() {
        let text = "[{hosts: all, tasks: [{ping: , remote_user: app, port: '{{ 22 + 1 }}', \
                become_method: su, become_exe: sudo su, become_flags: -l}]}]";
        let library = Library::built_in(&NO_FILES).with_playbook("play.yml", text.to_owned());
        let file = library.playbook("play.yml").unwrap().file;
        let playbook = k3sup_rs_ansible::playbook::parse(&file, &library).unwrap();
        let program = PlayProgram::from_play(&playbook.plays[0]);
        let mut fleet_host = FleetHost::new("web1");
        fleet_host.vars.set("ansible_user", Var::Plain("admin".into()));
        let vars = fleet_host.vars.clone();
        let scope = LoginScope {
            engine: &Engine::new(),
            host: &HostRun::new(fleet_host, Fleet::default().distribution, false),
            inherited: &program.tasks().next().unwrap().inherited,
            task_vars: &vars,
            host_vars: &vars,
        };
        let expected = [
            ("ansible_port", "23"),
            ("ansible_become_method", "su"),
            ("ansible_become_exe", "sudo su"),
            ("ansible_become_flags", "-l"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), Var::Plain(value.into())));
        assert_eq!(scope.login(true).unwrap(), BTreeMap::from(expected));
    }
}
