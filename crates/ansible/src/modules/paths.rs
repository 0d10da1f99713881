//! Expands user-written paths: `~`, `~user`, `$HOME` and `..` are resolved before a path is sent to
//! a host.

use super::types::{Input, PlanError, World};

/// The source of the home directory for `~`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Home {
    /// The `HOME` environment variable, as programs see it.
    Environment,
    /// The user's account entry.
    Account,
}

impl World {
    /// Expands `path` as a program on the host would.
    pub(super) fn place(&self, input: &Input, path: &str) -> Result<String, PlanError> {
        self.full(input, path, Home::Environment)
    }

    /// Expands `path` for transfers from the control node: `~` is the home directory in the login
    /// user's account, regardless of the environment.
    pub(super) fn place_of_login(&self, input: &Input, path: &str) -> Result<String, PlanError> {
        self.full(input, path, Home::Account)
    }

    fn full(&self, input: &Input, path: &str, whose: Home) -> Result<String, PlanError> {
        let path = if path.contains('$') { self.with_variables(input, path)? } else { path.into() };
        let Some(rest) = path.strip_prefix('~') else { return Ok(without_parents(path)) };
        let (name, rest) = match rest.find('/') {
            Some(at) => rest.split_at(at),
            None => (rest, ""),
        };
        let home = match (name, &input.user) {
            ("", None) => {
                let machine = &self.facts()?.machine;
                let set = machine.env.iter().find(|(name, _)| name == "HOME");
                match set.filter(|_| whose == Home::Environment) {
                    Some((_, home)) => home.clone(),
                    None => machine.home.clone(),
                }
            }
            ("", Some(user)) => self.home_of(user)?,
            (name, _) => self.home_of(name)?,
        };
        Ok(without_parents(format!("{}{rest}", home.trim_end_matches('/'))))
    }

    fn home_of(&self, name: &str) -> Result<String, PlanError> {
        match self.user(name)? {
            Some(user) => Ok(user.home.clone()),
            None => Err(PlanError::failed(format!(
                "cannot expand `~{name}`: user {name} does not exist"
            ))),
        }
    }

    fn with_variables(&self, input: &Input, path: &str) -> Result<String, PlanError> {
        let env = &self.facts()?.machine.env;
        let known = |name: &str| {
            let own = input.environment.iter().chain(env).find(|(known, _)| known == name);
            own.map(|(_, value)| value.clone())
        };
        Ok(k3sup_rs_cluster::protocol::expand_variables(path, known))
    }
}

/// Returns `path` without `..`, `.` and double slashes, keeping a trailing slash.
pub(super) fn without_parents(path: String) -> String {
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
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

/// Returns whether `path`, appended to a directory, lexically stays inside it.
pub(super) fn stays_below(path: &str) -> bool {
    !path.split('/').any(|part| part == "..")
}

/// Returns the parent directory of `path`.
pub(super) fn parent(path: &str) -> &str {
    match path.trim_end_matches('/').rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}

/// Returns the last component of `path`.
pub(super) fn file_name(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{Facts, Observed, Read, UserFacts};

    use super::*;

    #[test]
    fn a_home_is_that_of_who_the_task_runs_as() {
        let mut world = World::default();
        let mut facts = Facts::default();
        facts.machine.env = vec![("HOME".into(), "/tmp/h".into()), ("APP".into(), "web".into())];
        facts.machine.home = "/home/ada".into();
        world.insert(Read::Facts, Ok(Observed::Facts(Box::new(facts))));
        let bob = UserFacts { home: "/srv/bob".into(), ..UserFacts::default() };
        world.insert(Read::User { name: "bob".into() }, Ok(Observed::User(Some(bob))));
        world.insert(Read::User { name: "eve".into() }, Ok(Observed::User(None)));
        let login = Input::default();
        let bob = Input { user: Some("bob".into()), ..Input::default() };
        for (input, path, full) in [
            (&login, "~/a", "/tmp/h/a"),
            (&bob, "~/a/", "/srv/bob/a/"),
            (&login, "~bob", "/srv/bob"),
            (&login, "/opt/$APP/../${APP}-2", "/opt/web-2"),
            (&login, "/a//b", "/a//b"),
        ] {
            assert_eq!(world.place(input, path).unwrap(), full, "{path}");
        }
        assert_eq!(world.place_of_login(&login, "~/a").unwrap(), "/home/ada/a");
        assert!(matches!(world.place(&login, "~eve/x"), Err(PlanError::Failed(_))));
        assert_eq!((parent("/a/b/"), parent("/a"), file_name("/a/b/")), ("/a", "/", "b"));
    }
}
