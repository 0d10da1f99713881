//! Expands user-written paths: `~`, `~user`, `$HOME` and `..` are resolved before a path is sent to
//! a host.

use crate::modules::types::{HostState, ModuleInput, PlanError};

/// The source of the home directory for `~`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HomeSource {
    /// The `HOME` environment variable, as programs see it.
    Environment,
    /// The user's account entry.
    Account,
}

impl HostState {
    /// Expands `path` as a program on the host would.
    pub(crate) fn expand_path(&self, input: &ModuleInput, path: &str) -> Result<String, PlanError> {
        self.expand_with_home(input, path, HomeSource::Environment)
    }

    /// Expands `path` for transfers from the control node: `~` is the home directory in the login
    /// user's account, regardless of the environment.
    pub(crate) fn expand_login_path(
        &self,
        input: &ModuleInput,
        path: &str,
    ) -> Result<String, PlanError> {
        self.expand_with_home(input, path, HomeSource::Account)
    }

    fn expand_with_home(
        &self,
        input: &ModuleInput,
        path: &str,
        source: HomeSource,
    ) -> Result<String, PlanError> {
        let path =
            if path.contains('$') { self.expand_env_variables(input, path)? } else { path.into() };
        let Some(rest) = path.strip_prefix('~') else { return Ok(normalize_path(path)) };
        let (name, rest) = match rest.find('/') {
            Some(index) => rest.split_at(index),
            None => (rest, ""),
        };
        let home = match (name, &input.user) {
            ("", None) => {
                let machine = &self.facts()?.machine;
                let home_variable = machine.env.iter().find(|(name, _)| name == "HOME");
                match home_variable.filter(|_| source == HomeSource::Environment) {
                    Some((_, home)) => home.clone(),
                    None => machine.home.clone(),
                }
            }
            ("", Some(user)) => self.home_of(user)?,
            (name, _) => self.home_of(name)?,
        };
        Ok(normalize_path(format!("{}{rest}", home.trim_end_matches('/'))))
    }

    fn home_of(&self, name: &str) -> Result<String, PlanError> {
        match self.user(name)? {
            Some(user) => Ok(user.home.clone()),
            None => Err(PlanError::failed(format!(
                "cannot expand `~{name}`: user {name} does not exist"
            ))),
        }
    }

    fn expand_env_variables(&self, input: &ModuleInput, path: &str) -> Result<String, PlanError> {
        let env = &self.facts()?.machine.env;
        let known = |name: &str| {
            let variable = input.environment.iter().chain(env).find(|(known, _)| known == name);
            variable.map(|(_, value)| value.clone())
        };
        Ok(k3sup_rs_cluster::protocol::expand_variables(path, known))
    }
}

/// Resolves the `..` components of an absolute `path`, also dropping `.` and double slashes but
/// keeping a trailing slash. Returns a relative path, or one without `..`, unchanged.
pub(crate) fn normalize_path(path: String) -> String {
    if !path.starts_with('/') || !path.split('/').any(|part| part == "..") {
        return path;
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let trailing_slash = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{trailing_slash}", parts.join("/"))
}

/// Returns whether `path`, appended to a directory, lexically stays inside it.
pub(crate) fn stays_below(path: &str) -> bool {
    !path.split('/').any(|part| part == "..")
}

/// Returns the parent directory of `path`.
pub(crate) fn parent(path: &str) -> &str {
    match path.trim_end_matches('/').rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}

/// Returns the last component of `path`.
pub(crate) fn file_name(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{Facts, Read, ReadResult, UserFacts};

    use super::*;

    #[test]
    fn tilde_expands_to_the_task_users_home() {
        let mut host_state = HostState::default();
        let mut facts = Facts::default();
        facts.machine.env = vec![("HOME".into(), "/tmp/h".into()), ("APP".into(), "web".into())];
        facts.machine.home = "/home/ada".into();
        host_state.insert(Read::Facts, Ok(ReadResult::Facts(Box::new(facts))));
        let bob = UserFacts { home: "/srv/bob".into(), ..UserFacts::default() };
        host_state.insert(Read::User { name: "bob".into() }, Ok(ReadResult::User(Some(bob))));
        host_state.insert(Read::User { name: "eve".into() }, Ok(ReadResult::User(None)));
        let login = ModuleInput::default();
        let bob = ModuleInput { user: Some("bob".into()), ..ModuleInput::default() };
        for (input, path, full) in [
            (&login, "~/a", "/tmp/h/a"),
            (&bob, "~/a/", "/srv/bob/a/"),
            (&login, "~bob", "/srv/bob"),
            (&login, "/opt/$APP/../${APP}-2", "/opt/web-2"),
            (&login, "/a//b", "/a//b"),
        ] {
            assert_eq!(host_state.expand_path(input, path).unwrap(), full, "{path}");
        }
        assert_eq!(host_state.expand_login_path(&login, "~/a").unwrap(), "/home/ada/a");
        assert!(matches!(host_state.expand_path(&login, "~eve/x"), Err(PlanError::Failed(_))));
        assert_eq!((parent("/a/b/"), parent("/a"), file_name("/a/b/")), ("/a", "/", "b"));
    }
}
