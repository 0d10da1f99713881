//! Expands user-written paths: `~`, `~user`, `$HOME`, `..` and relative paths are resolved before a
//! path is sent to a host.

use k3sup_rs_protocol::{Change, CommandSpec, PathFacts, Read};

use crate::modules::types::{HostState, ModuleInput, ModulePlan, PlanError};

/// The bit of `Inode::allowed` for read access.
pub(crate) const READ: u8 = 4;

/// The bit of `Inode::allowed` for running a file or entering a directory.
pub(crate) const EXECUTE: u8 = 1;

/// The link to the executor's working directory, which is where the login started.
const WORKING_DIRECTORY_LINK: &str = "/proc/self/cwd";

/// The source of the home directory for `~`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HomeSource {
    /// The `HOME` environment variable, as programs see it.
    Environment,
    /// The user's account entry.
    Account,
}

impl HostState {
    /// Returns the absolute form of `path`, expanded as a program on the host would.
    pub(crate) fn expand_path(&self, input: &ModuleInput, path: &str) -> Result<String, PlanError> {
        self.absolute_path(input, &self.expand_user(input, path)?)
    }

    /// Expands `~` and environment variables in `path`. A relative path stays relative.
    pub(crate) fn expand_user(&self, input: &ModuleInput, path: &str) -> Result<String, PlanError> {
        self.expand_with_home(input, path, HomeSource::Environment)
    }

    /// Like [`Self::expand_path`], for transfers from the control node: `~` is the home directory in
    /// the login user's account, regardless of the environment.
    pub(crate) fn expand_login_path(
        &self,
        input: &ModuleInput,
        path: &str,
    ) -> Result<String, PlanError> {
        self.absolute_path(input, &self.expand_with_home(input, path, HomeSource::Account)?)
    }

    /// Resolves `path` against the task's working directory. An empty path stays empty, so that an
    /// empty variable never names a directory.
    pub(crate) fn absolute_path(
        &self,
        input: &ModuleInput,
        path: &str,
    ) -> Result<String, PlanError> {
        if path.is_empty() || path.starts_with('/') {
            return Ok(normalize_path(path.to_owned()));
        }
        Ok(resolve_dots(&format!("{}/{path}", self.working_directory(input)?)))
    }

    /// Returns the playbook's directory on the control node, and the login's directory on any other
    /// host. As in Ansible, a user who cannot read the latter works in their own home.
    fn working_directory(&self, input: &ModuleInput) -> Result<String, PlanError> {
        if let Some(directory) = &input.working_directory {
            return Ok(directory.clone());
        }
        let link = self.accessible(WORKING_DIRECTORY_LINK, READ)?;
        link.and_then(|link| link.real.clone()).map_or_else(|| self.expand_user(input, "~/"), Ok)
    }

    /// Makes the commands of `plan` that name no directory run in the task's working directory,
    /// unless the task becomes a user who cannot enter it.
    pub(crate) fn set_working_directory(
        &self,
        input: &ModuleInput,
        plan: &mut ModulePlan,
    ) -> Result<(), PlanError> {
        let Some(directory) = &input.working_directory else { return Ok(()) };
        for change in &mut plan.changes {
            if let Change::Run(CommandSpec { cwd: cwd @ None, .. }) = change
                && (input.user.as_deref().is_none_or(|user| user == "root")
                    || self.accessible(directory, EXECUTE)?.is_some())
            {
                *cwd = Some(directory.clone());
            }
        }
        Ok(())
    }

    /// Returns the metadata of `path` if it exists and the task's user has the `access` to it.
    fn accessible(&self, path: &str, access: u8) -> Result<Option<&PathFacts>, PlanError> {
        match self.path(path, false) {
            Ok(facts) => Ok(facts.filter(|facts| facts.inode.allowed & access != 0)),
            Err(PlanError::Failed(_)) => Ok(None),
            Err(missing) => Err(missing),
        }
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
        let task_home = input.environment.iter().rfind(|(name, _)| name == "HOME");
        let task_home = task_home.filter(|_| name.is_empty() && source == HomeSource::Environment);
        if let Some((_, home)) = task_home {
            return Ok(normalize_path(format!("{}{rest}", home.trim_end_matches('/'))));
        }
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
        Ok(k3sup_rs_protocol::expand_variables(path, known))
    }
}

/// Returns the `reads` of a path argument, for a module's `observe` function.
///
/// A path that has to be expanded on the host may name any file. It gets a read that every change
/// to a file invalidates, so that the items of a loop are planned one after the other.
pub(crate) fn observe_path(path: Option<&str>, reads: impl Fn(&str) -> Vec<Read>) -> Vec<Read> {
    match path {
        None => Vec::new(),
        Some(path) if path.starts_with('/') && !path.contains('$') => {
            reads(&normalize_path(path.to_owned()))
        }
        Some(_) => [false, true]
            .map(|follow| Read::Path {
                path: WORKING_DIRECTORY_LINK.to_owned(),
                follow,
                hash: false,
            })
            .into(),
    }
}

/// Resolves the `.` and `..` components of an absolute `path`. Returns a relative path, or one
/// without such components, unchanged.
pub(crate) fn normalize_path(path: String) -> String {
    let has_dots = path.split('/').any(|part| matches!(part, "." | ".."));
    if path.starts_with('/') && has_dots { resolve_dots(&path) } else { path }
}

/// Returns the absolute `path` without `.`, `..` and double slashes. A trailing slash is kept.
fn resolve_dots(path: &str) -> String {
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

/// Returns `path` without trailing slashes.
pub(crate) fn trim_trailing_slashes(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" if !path.is_empty() => "/",
        path => path,
    }
}

/// Returns the path of `name` in `directory`, or `directory` itself if `name` is empty.
pub(crate) fn join(directory: &str, name: &str) -> String {
    match name {
        "" => trim_trailing_slashes(directory).to_owned(),
        name => format!("{}/{name}", directory.trim_end_matches('/')),
    }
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
    use std::assert_matches;

    use k3sup_rs_protocol::{Facts, ReadResult, UserFacts};

    use super::*;
    use crate::modules::types::path_read;

    #[test]
    fn relative_paths_start_at_the_working_directory() {
        let mut host_state = HostState::default();
        let mut link = PathFacts { real: Some("/home/ada".into()), ..PathFacts::default() };
        link.inode.allowed = 7;
        host_state
            .insert(path_read(WORKING_DIRECTORY_LINK, false), Ok(ReadResult::Path(Some(link))));
        let remote = ModuleInput::default();
        let local = ModuleInput { working_directory: Some("/play".into()), ..remote.clone() };
        for (input, path, full) in [
            (&remote, "build", "/home/ada/build"),
            (&remote, "./a/", "/home/ada/a/"),
            (&remote, "../bob/x", "/home/bob/x"),
            (&local, ".", "/play"),
            (&local, "a//b", "/play/a/b"),
            (&local, "", ""),
        ] {
            assert_eq!(host_state.expand_path(input, path).unwrap(), full, "{path}");
        }
    }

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
        assert_matches!(host_state.expand_path(&login, "~eve/x"), Err(PlanError::Failed(_)));
        assert_eq!((parent("/a/b/"), parent("/a"), file_name("/a/b/")), ("/a", "/", "b"));
    }
}
